//! The tests of the crate, all through its public API, as one program.

mod codec;
mod frames;
mod timed;
mod transport;
