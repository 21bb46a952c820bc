//! Failures of commands, with the message and the exit code for the user.

use std::fmt;
use std::io::{self, Write};
use std::time::Duration;

use kv_client::kv_proto::standby::Problem;
use kv_client::kv_proto::{ExitCode, RpcError};

use crate::escape;

/// A timeout that outlasts an election with the slowest timing preset, even after a split vote.
const SLOW_ELECTION: Duration = Duration::from_secs(30);

/// Why a command has failed. The variant determines the exit code.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The key, lease or leader that the command asks for does not exist.
    NotFound,
    /// The command is invalid. Contains the problem and the remedy.
    Usage(String),
    /// A read or a status request failed.
    Client(kv_client::Error),
    /// A write failed, or its outcome is unknown.
    Write(kv_client::Error),
    /// A comparison did not hold, so nothing was changed. Contains what was found instead.
    Comparison(String),
    /// A comparison of a transaction did not hold, so its `else` operations were executed.
    ElseBranchRan,
    /// A command has left some keys as they are, for these reasons.
    Incomplete(String),
    /// Another failure, followed by advice: usually how to finish work that was done in part.
    WithAdvice(Box<Failure>, String),
    /// An alarm has rejected a write. Contains the cause of the alarm and its remedy.
    Alarm(Box<Failure>, String),
    /// A migration has failed after it started, so the cluster rejects other writes.
    Unfinished(Box<Failure>),
    /// The cluster can neither read nor write, according to its status.
    NoQuorum,
    /// The bench ran, but some of its requests failed.
    Bench(String, ExitCode),
    /// A program that the command ran has failed with this exit code, and has said why.
    Program(u8),
    /// A lock was lost before the work was done.
    LockLost,
    /// The cluster works, but has a problem that should be fixed. Contains a summary.
    Unhealthy(String),
    /// A deferred signal has stopped the command.
    Interrupted,
    /// The source of a migration is unreadable, or does not match the cluster. Contains the reason
    /// and the remedy.
    Source(String),
    /// A backup was not saved. Contains the reason and the remedy. No partial file is left.
    Save(String),
    /// No node serves the web console. Contains the reason.
    Console(String),
    /// Standard input cannot be read.
    Input(io::Error),
    /// Standard output cannot be written.
    Output(io::Error),
}

impl Failure {
    /// Appends advice to the message, and keeps the exit code.
    pub(crate) fn with_advice(self, advice: impl Into<String>) -> Self {
        Self::WithAdvice(Box::new(self), advice.into())
    }

    /// Suggests a longer timeout if this one may have expired during an election. Nodes do not tell
    /// clients their timing, so the advice names its condition.
    pub(crate) fn with_election_advice(self, timeout: Duration) -> Self {
        use kv_client::Error::{NoAnswer, Unavailable};

        let (Self::Client(error) | Self::Write(error)) = &self else { return self };
        let reason: &str = match error {
            Unavailable { reason, .. } => reason,
            NoAnswer { reason, .. } => reason,
            _ => return self,
        };
        if reason != RpcError::NoLeader.to_string() || timeout >= SLOW_ELECTION {
            return self;
        }

        self.with_advice(format!(
            "if the nodes run with --timing-mode debug or demo, add --timeout {SLOW_ELECTION:?} to \
             outlast an election"
        ))
    }

    /// Reports the failure on standard error and returns the exit code.
    pub(crate) fn report(&self) -> u8 {
        self.report_at("")
    }

    /// As [`report`](Self::report), with the line number of a script.
    pub(crate) fn report_line(&self, number: u64) -> u8 {
        self.report_at(&format!("line {number}: "))
    }

    fn report_at(&self, place: &str) -> u8 {
        match self {
            // The reader has closed the pipe after the first lines, as `head` does.
            Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => 0,
            Self::NotFound if place.is_empty() => {
                print_error(&self.to_string());
                ExitCode::NotFound.code()
            }
            Self::Program(code) => *code,
            _ => {
                print_error(&format!("kv-cli: {place}{self}"));
                self.exit_code().code()
            }
        }
    }

    /// Returns the exit code. For [`Self::Program`], [`report`](Self::report) returns the program's
    /// own code instead.
    pub(crate) fn exit_code(&self) -> ExitCode {
        match self {
            Self::NotFound => ExitCode::NotFound,
            Self::Usage(_) | Self::Input(_) => ExitCode::Usage,
            // A read changes nothing, so its outcome is never unknown.
            Self::Client(error) if error.exit_code() == ExitCode::Unknown => ExitCode::Unavailable,
            Self::Client(error) | Self::Write(error) => error.exit_code(),
            Self::Comparison(_)
            | Self::ElseBranchRan
            | Self::Incomplete(_)
            | Self::Unhealthy(_) => ExitCode::ComparisonFailed,
            Self::Bench(_, code) => *code,
            Self::Save(_)
            | Self::Console(_)
            | Self::Source(_)
            | Self::NoQuorum
            | Self::LockLost
            | Self::Interrupted => ExitCode::Unavailable,
            Self::WithAdvice(failure, _) | Self::Alarm(failure, _) | Self::Unfinished(failure) => {
                failure.exit_code()
            }
            // The command ran, but the caller cannot see its result.
            Self::Output(_) | Self::Program(_) => ExitCode::Unknown,
        }
    }
}

/// Returns whether a write failed because it names a lease that does not exist.
pub(crate) fn is_lease_missing(error: &kv_client::Error) -> bool {
    matches!(error.rpc_error(), Some(RpcError::LeaseNotFound { .. }))
}

/// Writes to standard error. If that fails, the exit code still tells the result.
fn print_error(message: &str) {
    let _ = writeln!(io::stderr(), "{}", escape::visible(message.as_bytes()));
}

impl From<kv_client::Error> for Failure {
    fn from(error: kv_client::Error) -> Self {
        Self::Client(error)
    }
}

impl From<etcd_migrate::Error> for Failure {
    fn from(error: etcd_migrate::Error) -> Self {
        use etcd_migrate::Error;

        match error {
            Error::Usage(why) | Error::Source(Problem::MoreOpen, why) => Self::Usage(why),
            Error::Source(Problem::OtherCluster | Problem::WentBack, why) => Self::Unhealthy(why),
            Error::Standby(error) => Self::Client(error),
            Error::Source(..) | Error::Moved => Self::Source(error.to_string()),
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotFound => f.write_str("not found"),
            Self::Usage(message)
            | Self::Bench(message, _)
            | Self::Save(message)
            | Self::Source(message)
            | Self::Unhealthy(message) => f.write_str(message),
            Self::Program(code) => write!(f, "the command exited with code {code}"),
            Self::LockLost => f.write_str(
                "the lock was lost: its lease was not renewed in time or was revoked, or its key \
                 was deleted; another process may hold it now",
            ),
            Self::Console(why) => write!(f, "cannot reach the console: {why}"),
            Self::ElseBranchRan => f.write_str("a comparison failed"),
            Self::Incomplete(why) => f.write_str(why),
            Self::WithAdvice(failure, advice) => match &**failure {
                // Omits "nothing was changed", because an earlier step may have changed keys.
                Self::Comparison(found) => write!(f, "{found}; {advice}"),
                Self::Write(error) if error.exit_code() == ExitCode::Unavailable => {
                    write!(f, "{error}; {advice}")
                }
                _ => write!(f, "{failure}; {advice}"),
            },
            Self::Alarm(failure, cause) => write!(f, "{failure}\nCause: {cause}"),
            Self::Unfinished(failure) => write!(
                f,
                "{failure}\nThe import is unfinished, and the cluster rejects other writes. Run \
                 the same command to resume it, or 'kv-cli import --abort' to delete what was \
                 imported."
            ),
            Self::Comparison(found) => write!(f, "nothing was changed: {found}"),
            Self::Write(error) if error.rpc_error() == Some(RpcError::Importing) => write!(
                f,
                "{error}; if it was interrupted, run the same 'kv-cli import' again, or give up \
                 with 'kv-cli import --abort'"
            ),
            Self::Client(error) | Self::Write(error)
                if error.rpc_error().is_some_and(|error| error.needs_login()) =>
            {
                write!(f, "{error}, with 'kv-cli login NAME' or --user")
            }
            Self::Write(error) if error.exit_code() == ExitCode::Unavailable => {
                write!(f, "nothing was changed: {error}")
            }
            Self::Client(error) | Self::Write(error) => error.fmt(f),
            Self::NoQuorum => f.write_str(
                "the cluster cannot serve reads or writes: there is no leader with a quorum",
            ),
            Self::Interrupted => f.write_str("interrupted by a signal"),
            Self::Input(error) => write!(f, "cannot read standard input: {error}"),
            Self::Output(error) => write!(f, "cannot write to standard output: {error}"),
        }
    }
}
