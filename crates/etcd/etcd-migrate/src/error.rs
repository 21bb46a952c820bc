//! [`Error`]: why a step of a migration has failed.

use kv_client::kv_proto::standby::Problem;

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Each message has the reason and the remedy. It may contain control characters from the source.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The operator must change the command.
    #[error("{0}")]
    Usage(String),
    /// The source is unreadable, or does not match the standby.
    #[error("{1}")]
    Source(Problem, String),
    /// A request to the standby has failed.
    #[error(transparent)]
    Standby(#[from] kv_client::Error),
    /// The standby is not at the expected position, so the step has changed nothing.
    #[error("another 'kv-cli migrate' has changed the standby: see 'kv-cli migrate status'")]
    Moved,
}

impl Error {
    /// Creates an error for which the standby has no specific [`Problem`].
    pub fn other(message: impl Into<String>) -> Self {
        Self::Source(Problem::Other, message.into())
    }

    #[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
    pub(crate) fn temporary_file(why: std::io::Error) -> Self {
        Self::other(format!("cannot use a temporary file ({why}); TMPDIR chooses the disk"))
    }

    /// Creates the error for a source that lacks changes of the standby.
    pub fn went_back(evidence: &str) -> Self {
        let problem = Problem::WentBack;
        let remedy = "The standby keeps its data; to mirror this source, use a new cluster";
        Self::Source(problem, format!("{problem}: {evidence}. {remedy}"))
    }
}
