//! [`Failure`]: a message for the user, and the exit code.

use std::fmt;
use std::io;

use kv_client::kv_proto::ExitCode;
use kv_client::kv_proto::log_feed::ProblemCause;

use crate::archive::format::Name;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) code: ExitCode,
    pub(crate) text: String,
    /// What an archiver reports to the cluster.
    pub(crate) cause: ProblemCause,
    /// The object whose absence is the failure. A concurrent pruning may explain that absence.
    pub(crate) missing: Option<Name>,
}

impl Failure {
    pub(crate) fn new(code: ExitCode, text: impl Into<String>) -> Self {
        let cause = match code {
            ExitCode::NotPermitted => ProblemCause::Denied,
            ExitCode::ComparisonFailed => ProblemCause::Damaged,
            _ => ProblemCause::Other,
        };
        Self { code, text: text.into(), cause, missing: None }
    }

    pub(crate) fn usage(text: impl Into<String>) -> Self {
        Self::new(ExitCode::Usage, text)
    }

    /// The archive does not have the requested moment.
    pub(crate) fn not_found(text: impl Into<String>) -> Self {
        Self::new(ExitCode::NotFound, text)
    }

    /// An object is damaged, missing or foreign.
    pub(crate) fn damage(text: impl Into<String>) -> Self {
        Self::new(ExitCode::ComparisonFailed, text)
    }

    /// The same operation may succeed later.
    pub(crate) fn unavailable(text: impl Into<String>) -> Self {
        Self::new(ExitCode::Unavailable, text)
    }

    pub(crate) fn because(self, cause: ProblemCause) -> Self {
        Self { cause, ..self }
    }

    pub(crate) fn is_damage(&self) -> bool {
        self.code == ExitCode::ComparisonFailed
    }

    pub(crate) fn is_temporary(&self) -> bool {
        self.code == ExitCode::Unavailable
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Checks a write to standard output. A reader such as `head` may close it early.
pub(crate) fn written(result: io::Result<()>) -> Result<(), Failure> {
    match result {
        Err(why) if why.kind() != io::ErrorKind::BrokenPipe => {
            Err(Failure::new(ExitCode::Unknown, format!("cannot write to standard output: {why}")))
        }
        _ => Ok(()),
    }
}

/// Escapes control characters other than newlines. Messages quote names and errors of the storage.
pub(crate) fn visible(text: &str) -> String {
    let mut visible = String::with_capacity(text.len());
    for char in text.chars() {
        if char.is_control() && char != '\n' {
            visible.extend(char.escape_default());
        } else {
            visible.push(char);
        }
    }
    visible
}
