//! The failures that several parts of the benchmark report.

use kv_client::kv_proto::ExitCode;

use crate::failure::Failure;

pub(crate) fn unavailable(message: impl Into<String>) -> Failure {
    Failure::Bench(message.into(), ExitCode::Unavailable)
}

/// Reports a violated invariant of the benchmark as an error instead of a panic.
pub(crate) fn internal_error() -> Failure {
    unavailable("internal error in the benchmark: please report it")
}
