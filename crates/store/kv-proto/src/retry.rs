//! The retry policy of `kv-client` and of the gateway for etcd's API.
//!
//! [`Retry`] is a state machine without I/O or a clock. Its driver makes an attempt, reports the
//! result, and follows the [`Decision`]. The simulator drives the same code, and checks that:
//!
//! 1. no write is applied twice;
//! 2. a write that is reported as rejected is never applied.
//!
//! The policy does not choose nodes or enforce the deadline. When the deadline passes, the outcome
//! is unknown if the write [is in doubt](Retry::is_in_doubt); otherwise nothing was changed.

use std::time::Duration;

use crate::admin::AdminCall;
use crate::error::{Outcome, RpcError};
use crate::lease::LeaseCommand;
use crate::reply::RpcReply;
use crate::request::Rpc;
use crate::write::Write;
use crate::write_id::WriteOutcome;

/// The pause before the first retry. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(10);

/// An election takes a few hundred milliseconds, and longer pauses would only delay the failover.
const MAX_PAUSE: Duration = Duration::from_millis(100);

/// The retry state of one operation.
#[derive(Clone, Copy, Debug)]
pub struct Retry {
    duplicates: Duplicates,
    can_fail_over: bool,
    stage: RetryStage,
    pause: Duration,
}

/// What happens if an operation is executed twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Duplicates {
    Harmless,
    /// The store recognizes the duplicate by its write ID.
    Detected,
    Harmful,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RetryStage {
    /// No attempt can have taken effect.
    NotApplied,
    /// An attempt may have taken effect, or may still do so.
    InDoubt,
    /// Like `InDoubt`, but the driver requests the outcome instead of resending the write.
    Resolving,
}

/// The result of one attempt.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Attempt<'a> {
    /// The request certainly did not reach a node.
    NotSent,
    /// The request was sent, but no response arrived.
    NoResponse,
    /// A node responded.
    Response(Result<&'a RpcReply, &'a RpcError>),
}

/// What the driver does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Return the result of this attempt.
    Return,
    /// Make another attempt after a [pause](Retry::next_pause). If the policy
    /// [is resolving](Retry::is_resolving), send [`Rpc::Outcome`] instead of the write.
    Retry,
    /// The write ID has expired unused. Request the time, and start over with a new ID.
    NewId,
    /// Report that the outcome of the write is unknown.
    Unknown,
}

impl Retry {
    /// Creates the state for `call`. A driver that `can_fail_over` tries other nodes, so it also
    /// retries when one node is overloaded, out of disk space or shutting down.
    pub fn new(call: &Rpc<'_>, can_fail_over: bool) -> Self {
        let duplicates = match call {
            Rpc::WriteOnce(..) => Duplicates::Detected,
            Rpc::Write(bytes) => match Write::decode(bytes) {
                Ok(Write::Lease(LeaseCommand::Renew { .. })) => Duplicates::Harmless,
                Ok(Write::Transaction(it)) if it.is_read_only() => Duplicates::Harmless,
                _ => Duplicates::Harmful,
            },
            // A second transfer to "any other node" could move the leadership back.
            Rpc::Admin(AdminCall::TransferLeadership { to: None })
            | Rpc::Trace(_)
            | Rpc::Forward(_) => Duplicates::Harmful,
            Rpc::Outcome(_)
            | Rpc::Time
            | Rpc::Range(_)
            | Rpc::Query(_)
            | Rpc::Lease(_)
            | Rpc::Watch(_)
            | Rpc::WatchProgress
            | Rpc::EndWatch
            | Rpc::Status
            | Rpc::Backup(_)
            | Rpc::Log(_)
            | Rpc::Digests
            | Rpc::Auth(_)
            | Rpc::Admin(_) => Duplicates::Harmless,
        };

        let stage =
            if let Rpc::Outcome(_) = call { RetryStage::Resolving } else { RetryStage::NotApplied };
        Self { duplicates, can_fail_over, stage, pause: FIRST_PAUSE }
    }

    /// Returns whether an attempt without a response can be retried. If not, the driver should
    /// give the attempt all the remaining time.
    pub fn may_resend(&self) -> bool {
        self.duplicates != Duplicates::Harmful
    }

    /// Returns whether the write may have been applied, although no response has said so.
    pub fn is_in_doubt(&self) -> bool {
        self.stage != RetryStage::NotApplied
    }

    /// Returns whether further attempts must request the outcome of the write.
    pub fn is_resolving(&self) -> bool {
        self.stage == RetryStage::Resolving
    }

    /// Returns the time to wait before the next attempt. `random` shortens it by up to a half, so
    /// that clients which failed together do not retry together.
    pub fn next_pause(&mut self, random: u32) -> Duration {
        let next = MAX_PAUSE.min(2 * self.pause);
        let pause = std::mem::replace(&mut self.pause, next);
        pause.saturating_sub(pause * (random % 51) / 100)
    }

    /// Records the result of an attempt, and decides what follows.
    pub fn after(&mut self, attempt: Attempt<'_>) -> Decision {
        match attempt {
            Attempt::NotSent => Decision::Retry,
            Attempt::NoResponse if self.may_resend() => self.after_loss(),
            Attempt::NoResponse => Decision::Unknown,
            Attempt::Response(Ok(reply)) => self.after_reply(reply),
            Attempt::Response(Err(error)) => self.after_error(error),
        }
    }

    fn after_loss(&mut self) -> Decision {
        if self.duplicates == Duplicates::Detected && !self.is_in_doubt() {
            self.stage = RetryStage::InDoubt;
        }
        Decision::Retry
    }

    fn after_reply(self, reply: &RpcReply) -> Decision {
        match reply {
            _ if self.duplicates != Duplicates::Detected => Decision::Return,
            RpcReply::Outcome(WriteOutcome::Forgotten) if self.is_in_doubt() => Decision::Unknown,
            // The store will never apply this ID, so another one cannot cause a duplicate. Without
            // an earlier attempt, "forgotten" only means that the ID had a very old time.
            RpcReply::Outcome(WriteOutcome::NotApplied | WriteOutcome::Forgotten) => {
                Decision::NewId
            }
            _ => Decision::Return,
        }
    }

    fn after_error(&mut self, error: &RpcError) -> Decision {
        use RpcError as E;
        let has_id = self.duplicates == Duplicates::Detected;
        match error {
            // The error itself tells the caller that the outcome is unknown.
            _ if error.outcome() == Outcome::Unknown && !self.may_resend() => Decision::Return,
            _ if error.outcome() == Outcome::Unknown && has_id => self.after_loss(),
            // A leader change or a lagging node: time helps, on whichever node.
            E::NotLeader { .. }
            | E::NoLeader
            | E::Overwritten
            | E::LeadershipLost
            | E::Timeout { .. } => Decision::Retry,
            // A node that supports write IDs has reported the store's time, so the leader is about
            // to learn of the feature level.
            E::LevelMissing(_) if has_id || self.is_resolving() => Decision::Retry,
            E::ShuttingDown if self.is_in_doubt() && !self.can_fail_over => Decision::Unknown,
            // A problem of one node. It says nothing about an earlier attempt, so it must not be
            // returned while one is in doubt.
            _ if error.is_temporary() || error.outcome() == Outcome::Unknown => {
                if self.can_fail_over || self.is_in_doubt() {
                    Decision::Retry
                } else {
                    Decision::Return
                }
            }
            // A node may reject this attempt although an earlier one was applied, for example
            // because a limit was lowered in between. Only the log knows.
            _ if self.stage == RetryStage::InDoubt => {
                self.stage = RetryStage::Resolving;
                Decision::Retry
            }
            // These reject the query. Any other error is the recorded outcome of the write.
            E::UnsupportedVersion { .. } | E::NotPermitted | E::Auth(_) if self.is_resolving() => {
                Decision::Unknown
            }
            _ => Decision::Return,
        }
    }
}
