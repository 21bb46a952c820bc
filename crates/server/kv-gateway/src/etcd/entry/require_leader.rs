//! Calls with etcd's `require-leader` option, which fail on a node that is cut off.
//!
//! etcd's Go client gives up a watch after [`NO_LEADER`], so an ordinary leader change must not
//! cause that error. But even a planned handover leaves each node without a leader for a moment,
//! just when the clients of the stopping leader arrive with their watches. So:
//!
//! * An open stream survives an election.
//! * A new call waits for that election. It fails immediately if the node reaches no majority, or
//!   has been without a leader for as long as a stream survives.

use std::time::Duration;

use kv_proto::Caller;
use kv_report::Report;
use tokio::time::{Instant, sleep, timeout};

use crate::etcd::basics::status::{Code, DEADLINE_EXCEEDED, NO_LEADER, Result, Status, TIMED_OUT};
use crate::etcd::encoding::grpc::CallLimits;
use crate::etcd::state::server::{Etcd, QUORUM_CHECK_INTERVAL, has_lost_quorum};
use crate::node::{Node, QueryError};

/// A stream that needs a leader looks for one once in an election timeout, but no more often than
/// with the default timing of etcd.
const MIN_LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The number of consecutive failed checks that close such a stream. It must survive an election.
const LEADER_CHECKS: u32 = 3;

/// etcd's Go client resumes a watch after this error, but gives it up after [`NO_LEADER`].
const NOT_SERVING: Status =
    Status::new(Code::Unavailable, "the node is starting or leaving, and has no leader");

impl<N: Node> Etcd<N> {
    /// Holds a new call until the node has a leader, and returns what is left of its limits.
    pub(crate) async fn await_election(&self, limits: CallLimits) -> Result<CallLimits> {
        let Some(limit) = limits.timeout else { return self.elected().await.map(|()| limits) };

        let began = Instant::now();
        timeout(limit, self.elected()).await.unwrap_or(Err(DEADLINE_EXCEEDED))?;
        Ok(CallLimits { timeout: Some(limit.saturating_sub(began.elapsed())), ..limits })
    }

    async fn elected(&self) -> Result<()> {
        let node = self.node.for_caller(Caller::Local);
        let patience = self.leader_check_interval().saturating_mul(LEADER_CHECKS);

        loop {
            let report = node.report().await.map_err(unreported)?;
            if report.raft.leader.is_some() {
                return Ok(());
            }
            if !expects_leader(&report, patience) {
                return Err(NO_LEADER);
            }

            // A report costs too much for frequent polling by thousands of watches.
            if timeout(QUORUM_CHECK_INTERVAL, self.calls.leader_known()).await.is_ok() {
                return Ok(());
            }
        }
    }

    /// Waits until an open stream has been without a leader for too long, and returns its error.
    pub(crate) async fn leader_lost(&self) -> Status {
        let mut failed = 0;
        while failed < LEADER_CHECKS {
            sleep(self.leader_check_interval()).await;
            failed = if self.calls.has_leader().await { 0 } else { failed + 1 };
        }
        Box::pin(self.leaderless_status()).await
    }

    /// Returns the error for a stream that needs a leader, and has found none.
    pub(crate) async fn leaderless_status(&self) -> Status {
        // A node that is shutting down makes no report, and its clients must resume elsewhere.
        let report = self.node.for_caller(Caller::Local).report().await;
        if report.is_ok_and(|report| has_lost_leader(&report)) { NO_LEADER } else { NOT_SERVING }
    }

    fn leader_check_interval(&self) -> Duration {
        self.shared.settings.election_timeout.max(MIN_LEADER_CHECK_INTERVAL)
    }
}

/// Returns the status of a call whose node has not said whether it has a leader.
fn unreported(error: QueryError) -> Status {
    match error {
        // The node is overloaded.
        QueryError::TimedOut => TIMED_OUT,
        QueryError::Rejected => NO_LEADER,
    }
}

/// Returns whether the node is probably between two leaders.
fn expects_leader(report: &Report, patience: Duration) -> bool {
    let is_recent = report.raft.leaderless_for.is_some_and(|time| time < patience);
    is_recent && has_lost_leader(report) && !has_lost_quorum(report)
}

/// Returns whether etcd would report a missing leader in this state. etcd serves no client before
/// its first leader, or after its removal.
fn has_lost_leader(report: &Report) -> bool {
    // The leader may disconnect a follower before the follower learns of its removal.
    let is_removed = report.members.is_removed(report.node_id) || report.is_membership_denied;
    report.raft.leader.is_none() && report.raft.leaders_seen > 0 && !is_removed
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use kv_node::admission::Action;
    use kv_proto::{RpcError, RpcRequest};
    use kv_report::PeerReport;

    use super::*;
    use crate::{Responder, Settings, WatchCall};

    /// A node that never gets around to a report.
    #[derive(Default)]
    struct Overloaded(Mutex<Vec<Responder<Report>>>);

    impl Node for Overloaded {
        type Request = ();

        fn report(&self, _: Caller, responder: Responder<Report>) {
            self.0.lock().unwrap().push(responder);
        }

        fn admit(&self, _: Caller, _: RpcRequest<'_>) -> std::result::Result<(), RpcError> {
            Ok(())
        }

        fn admit_action(&self, _: Caller, _: Action) -> std::result::Result<(), RpcError> {
            Ok(())
        }

        fn watch(&self, _: Caller, _: u64, _: WatchCall) -> std::result::Result<(), RpcError> {
            Ok(())
        }

        fn submit(&self, _: Vec<()>) {}
        fn confirm_read(&self, _: Caller, _: Responder<()>) {}
    }

    #[tokio::test]
    async fn a_call_at_an_overloaded_node_times_out() {
        let response_timeout = Duration::from_millis(1);
        let settings = Settings { response_timeout, ..Settings::without_timeouts() };
        let etcd = Etcd::new(Arc::new(Overloaded::default()), settings);

        assert_eq!(etcd.elected().await, Err(TIMED_OUT));
    }

    #[test]
    fn a_follower_that_has_missed_its_removal_reports_no_lost_leader() {
        let mut report = Report::default();
        report.raft.leaders_seen = 1;
        assert!(has_lost_leader(&report));

        report.is_membership_denied = true;
        assert!(!has_lost_leader(&report));
    }

    #[test]
    fn a_call_waits_only_after_a_recent_loss_of_the_leader_and_beside_a_majority() {
        let waits = |seconds: Option<u64>, is_connected| {
            let peer = PeerReport { is_connected, ..PeerReport::default() };
            let mut report =
                Report { peers: vec![peer, PeerReport::default()], ..Report::default() };
            report.raft.leaders_seen = seconds.is_some().into();
            report.raft.leaderless_for = seconds.map(Duration::from_secs);
            expects_leader(&report, Duration::from_secs(3))
        };

        assert!(waits(Some(2), true));
        assert!(!waits(Some(3), true), "the election fails");
        assert!(!waits(Some(0), false), "there is no quorum");
        assert!(!waits(None, true), "the node is starting");
    }
}
