//! [`Failure`]: an error message for the user.

use std::fmt;
use std::process::ExitCode;

/// Marks the failure of a test or step that lacks a tool or a privilege, here and in `kv-testkit`.
pub const NOT_RUN: &str = "not run: ";

/// Reason why a command failed: one clear sentence with the value at fault. Callers only print it,
/// so it has no variants to match on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure(String);

impl Failure {
    pub fn new(sentence: impl Into<String>) -> Self {
        Self(sentence.into())
    }

    pub fn not_run(check: &str, needs: &str) -> Self {
        Self(format!("{NOT_RUN}{check} needs {needs}"))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Failure {}

/// Adds to an error what the program was doing.
pub trait Context<T> {
    /// Prepends `doing`, as in "cannot read notes.txt: permission denied".
    fn context(self, doing: impl FnOnce() -> String) -> Result<T, Failure>;
}

impl<T, E: fmt::Display> Context<T> for Result<T, E> {
    fn context(self, doing: impl FnOnce() -> String) -> Result<T, Failure> {
        self.map_err(|error| Failure(format!("{}: {error}", doing())))
    }
}

/// Prints the failure of a command, and returns the exit code for its `main`.
pub fn exit_code(result: Result<(), Failure>) -> ExitCode {
    let Err(failure) = result else { return ExitCode::SUCCESS };
    eprintln!("xtask: {failure}");
    ExitCode::FAILURE
}
