//! [`Readiness`]: what a new node waits for after it has caught up, before it is ready.
//!
//! Whoever sees a ready node takes the next step, so the probes, the service manager and the log
//! all wait for the same things:
//!
//! * A joining voter waits for its vote, because the next restart could otherwise cost the quorum.
//!   A learner does not, because its operator may promote it only once it is ready.
//! * A secure node waits for root's credentials, which the operator's next command may use.
//!
//! Both waits are bounded. Only the leader knows whether a promotion waits for another member, and
//! that member may in turn be started only once this node is ready.

use std::path::PathBuf;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kv_gateway::Gate;
use kv_node::replica::Inspection;
use kv_proto::{NewMember, Wanted};

use crate::config::Settings;
use crate::secure::has_credentials;

/// A node that has caught up is promoted within moments, unless something else holds that up.
const VOTE_TIMEOUT: Duration = Duration::from_secs(30);

/// A node that cannot write root's credentials, as on a full disk, is ready after this time.
const CREDENTIALS_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Readiness {
    gate: Gate,
    data_dir: PathBuf,
    /// The node keeps credentials, and has not been seen with them yet.
    expects_credentials: AtomicBool,
    credentials_wait: BoundedWait,
    vote_wait: BoundedWait,
}

impl Readiness {
    pub(crate) fn new(settings: &Settings, gate: Gate) -> Self {
        Self {
            gate,
            data_dir: settings.data_dir.clone(),
            expects_credentials: settings.credentials().is_some().into(),
            credentials_wait: BoundedWait::new(CREDENTIALS_TIMEOUT),
            vote_wait: BoundedWait::new(VOTE_TIMEOUT),
        }
    }

    /// Looks at the file system, so the apply thread must not call this.
    pub(crate) fn awaits_credentials(&self) -> bool {
        if !self.expects_credentials.load(Ordering::Relaxed) {
            return false;
        }
        if has_credentials(&self.data_dir) {
            self.expects_credentials.store(false, Ordering::Relaxed);
            return false;
        }

        !self.gate.is_open() || self.credentials_wait.continues(Instant::now())
    }

    pub(crate) fn awaits_vote(&self, node: &Inspection<'_>) -> bool {
        let raft = &node.replica.status.raft;
        let wanted = node.store.member_records().0.get(&raft.id.get()).map(|it| it.wanted);
        let is_to_vote =
            matches!(wanted, Some(Wanted::Member(NewMember::Voter | NewMember::ReplacementOf(_))));
        if !is_to_vote || raft.cluster.voters.contains(&raft.id) {
            return false;
        }

        // Receiving the state may take any time, so the wait begins only after that.
        let has_caught_up = self.gate.is_open() && node.is_complete && raft.leader.is_some();
        !has_caught_up || self.vote_wait.continues(Instant::now())
    }
}

/// A wait that begins when it is first asked about.
#[derive(Debug)]
struct BoundedWait {
    limit: Duration,
    began_at: OnceLock<Instant>,
}

impl BoundedWait {
    fn new(limit: Duration) -> Self {
        Self { limit, began_at: OnceLock::new() }
    }

    fn continues(&self, now: Instant) -> bool {
        let began_at = *self.began_at.get_or_init(|| now);
        now.saturating_duration_since(began_at) < self.limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_begins_with_the_first_question_and_expires() {
        let wait = BoundedWait::new(VOTE_TIMEOUT);
        let first = Instant::now() + 2 * VOTE_TIMEOUT;

        assert!(wait.continues(first));
        assert!(wait.continues(first + VOTE_TIMEOUT / 2));
        assert!(!wait.continues(first + VOTE_TIMEOUT));
    }
}
