//! Runs commands: one from the command line, those of a [`script`], or those typed at the
//! [`prompt`]. All of them go through [`session`].

mod completion;
mod history;
pub(crate) mod prompt;
pub(crate) mod script;
pub(crate) mod session;
