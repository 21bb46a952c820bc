//! The options of all programs of this workspace. A [`Configuration`] finds their values: on the
//! command line, in variables and in a file. The crate `units` parses sizes, durations and numbers.
//!
//! One rule: **an error says what to write instead.** Standard parsers report "invalid digit found
//! in string" or a number too large for its type, which does not help a user. The messages of this
//! crate are the second half of a sentence. The program's argument parser adds the first half, with
//! the flag and the value:
//!
//! ```text
//! invalid value '9XB' for '--value-size <SIZE>': expected a number of bytes, or a size such as ...
//! ```
//!
//! [`Generated`] are completions for shells and manual pages. [`unhelpful`] finds the flags of a
//! program that violate the rule.
//!
//! What this crate does not do: apart from `--config` and its companions it defines no flags, and
//! it does not check whether several values fit together.
//!
//! This crate is internal: its API may change in any release.

mod bare_number;
mod compressed;
pub mod configuration;
mod directory;
mod generate;
mod markdown;
mod new_path;
mod shell;
mod unhelpful;

pub use compressed::{SIGNATURE_BYTES, check_uncompressed};
pub use configuration::{
    Configuration, ConfigurationError, ConfigurationFlags, Misspelling, Origin, resembles,
};
pub use directory::directory;
pub use generate::Generated;
pub use new_path::NewPath;
pub use shell::{shell_path, shell_word};
pub use unhelpful::unhelpful;
