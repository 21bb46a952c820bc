//! Sizes, durations and whole numbers as text: what people type, and what the programs print.
//!
//! An error of a parser says what to write instead. It is the second half of a sentence, to which
//! the caller adds the flag or the field, and the value.
//!
//! This crate does not depend on an argument parser, so that a crate without a command line can use
//! it. It is internal: its API may change in any release.

mod duration;
mod size;
mod whole;

pub use duration::{duration, duration_text, time_text};
pub use size::{Size, size_text};
pub use whole::{bare, whole};
