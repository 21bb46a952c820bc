//! Parsing and resolving of network addresses: an [`Address`] is `HOST:PORT`, [`members`] parses
//! the list `1=HOST:PORT,2=HOST:PORT`, and [`resolve`] looks up a name with a timeout.
//!
//! This crate opens no connections, and parsing does not check that a host exists.

#![warn(missing_docs, clippy::missing_errors_doc)]

mod address;
mod look_up;
mod members;
mod password;

pub use address::{Address, AddressError};
pub use look_up::{look_up, resolve};
pub use members::{MembersError, members};
pub use password::hide_password;
