//! Checks that every response is of a documented kind, and is true.
//!
//! The *single copy* is the reference store in `ledger`, which applies each entry once.

use std::time::Duration;

use kv_proto::auth::AuthError;
use kv_proto::levels::STANDBY_LEVEL;
use kv_proto::{Consistency, FEATURE_LEVEL, LeaseReply, Outcome, RpcError, RpcReply};
use kv_store::Applied;
use raft_core::NodeId;

use super::clients::{Asked, Fate};
use super::ledger::Needs;
use super::node::client_address;
use super::read::{Read, Selection};
use super::request::ClientRequest;
use super::users::Credential;
use super::world::World;
use crate::node::index_of;
use crate::violation::{Checked, Violation, check};

const LINEARIZABLE: &str = "the history of the clients is linearizable";

impl World {
    /// Checks a response, and returns what has become of its request.
    pub(super) fn check_response(
        &mut self,
        asked: &Asked,
        response: &Applied,
    ) -> Result<Fate, Violation> {
        let Err(error) = &response.result else {
            self.check_permitted(asked, response)?;
            return self.check_reply(asked, response).map(|()| Fate::Answered);
        };

        self.check_denial(asked, error)?;
        self.check_pin(asked, error)?;
        match error {
            RpcError::Alarm(_) => self.tally.reach("writes rejected by an alarm"),
            RpcError::QuotaExceeded(_) => self.tally.reach("writes rejected by a full prefix"),
            _ => {}
        }

        if self.ledger.allows(asked.number, response) {
            return Ok(Fate::Failed);
        }
        self.check_failure(asked, error)
    }

    pub(super) fn check_redirect(&self, leader: u64, address: Option<&String>) -> Checked {
        let is_node = (1..=self.nodes.len() as u64).contains(&leader);
        let expected = is_node.then(|| client_address(NodeId::new(leader)));
        let is_valid = is_node && (address.is_none() || address == expected.as_ref());
        check(is_valid, "a redirect leads to a node", || format!("node {leader} at {address:?}"))
    }

    /// Checks the content of a successful response.
    fn check_reply(&mut self, asked: &Asked, response: &Applied) -> Checked {
        let Asked { number, what, .. } = *asked;
        let detail = || format!("#{number} {what:?} is answered with {response:?}");

        match (what, &response.result) {
            (ClientRequest::Status, Ok(RpcReply::Status(_)))
            | (ClientRequest::Time, Ok(RpcReply::Time(_))) => {
                return Ok(());
            }
            (ClientRequest::Login { user, password }, Ok(RpcReply::Admin(_))) => {
                self.tally.reach("logins");
                let mut states =
                    self.ledger.rights().since_revision(asked.base).filter(|it| it.is_enabled);
                let sender = Some((user, Credential::Password(password)));
                let is_right = states.any(|rights| rights.permits(sender, Needs::Login));
                return check(is_right, "only the right password logs in", detail);
            }
            (ClientRequest::Digests, Ok(RpcReply::Digests(digests))) => {
                for point in digests.checkpoints.iter().chain([&digests.applied]) {
                    self.ledger.check_digest(asked.at, (point.index, point.digest))?;
                }
                return Ok(());
            }
            (ClientRequest::Read(read), Ok(RpcReply::Range(reply))) => {
                let revision = read.revision.unwrap_or(response.revision);
                // A copy in progress may add to a revision, even between two slices of a read.
                if self.ledger.standby().incomplete_from(revision) == Some(revision) {
                    return Ok(());
                }

                let is_right = read.selection.is_result(self.ledger.history().at(revision), reply);
                check(is_right, "a read shows one state that there was", detail)?;

                if revision < response.revision {
                    self.tally.reach("old revisions read");
                }
                // A node pins the revision of a list, but the single copy has compacted it.
                if let Read { selection: Selection::Page(_), revision: Some(_), .. } = read
                    && revision < self.ledger.copy().compacted_revision()
                {
                    self.tally.reach("pages read behind a compaction");
                    return Ok(());
                }
                if read.consistency == Consistency::Stale {
                    self.tally.reach("stale reads");
                    return Ok(());
                }
            }
            (ClientRequest::Write(_), Ok(RpcReply::Transaction(reply))) => {
                self.tally.reach(if reply.succeeded { "guards held" } else { "guards failed" });
            }
            (ClientRequest::Renew(id), Ok(RpcReply::Lease(LeaseReply::Renewed { ttl_millis }))) => {
                if self.ledger.copy().clock().is_frozen {
                    self.tally.reach("leases renewed during a freeze");
                }
                self.ledger.promise(number, id, Duration::from_millis(ttl_millis[0]));
            }
            _ if what.changes_members() => self.tally.reach("changes of members accepted"),
            _ => {}
        }

        let (reached, rule) = if what.is_write() {
            ("writes acknowledged", "a write is answered with what it did")
        } else {
            ("linearizable reads", LINEARIZABLE)
        };
        self.tally.reach(reached);
        let is_true = self.ledger.allows(number, response)
            || (self.may_lose_pairs(asked) && self.ledger.allows_without_pairs(number, response));
        check(is_true, rule, detail)
    }

    /// A response that waits for memory reads its pairs from the history at its turn. In the
    /// simulation, it leaves without them only if its node stops, or gives that history up.
    fn may_lose_pairs(&self, asked: &Asked) -> bool {
        let node = &self.nodes[asked.at];
        let Some(process) = &node.process else { return false };
        process.is_stopping
            || process.installed_at >= asked.invoked
            || node.was_small
            || self.plan.policy.memory_bytes.is_some()
    }

    /// Checks that a successful read was permitted. The ledger checks the permissions of writes.
    fn check_permitted(&self, asked: &Asked, response: &Applied) -> Checked {
        let Some(needs) = Needs::of(asked.what).filter(|_| !asked.what.is_write()) else {
            return Ok(());
        };

        let rights = self.ledger.rights();
        let revision = response.revision;
        let in_state = rights.during(revision, revision).any(|it| it.permits(asked.sender, needs));
        let in_time = asked.what.is_local()
            || rights.since(asked.rights).any(|it| it.permits(asked.sender, needs));
        check(in_state && in_time, "nobody reads without the right", || format!("{asked:?}"))
    }

    /// Checks that some state of the permissions which the node may have seen justifies a denial.
    fn check_denial(&mut self, asked: &Asked, error: &RpcError) -> Checked {
        let rights = self.ledger.rights();
        let is_true = match (asked.what, Needs::of(asked.what), error) {
            (ClientRequest::Login { user, password }, _, RpcError::Auth(_)) => {
                let sender = Some((user, Credential::Password(password)));
                rights
                    .since_revision(asked.base)
                    .any(|it| !it.is_enabled || !it.permits(sender, Needs::Login))
            }
            _ if !error.is_denial() => return Ok(()),
            // Leases and write IDs have access rules that this model does not cover.
            (what, Some(needs), RpcError::NotPermitted)
                if what.owner().is_some() || matches!(needs, Needs::Login) =>
            {
                rights.since_revision(asked.base).any(|it| it.is_enabled)
            }
            (what, Some(needs), _) if what.is_local() => {
                rights.since_revision(asked.base).any(|it| !it.permits(asked.sender, needs))
            }
            (_, Some(needs), _) => {
                self.tally.reach("requests not permitted");
                rights.since(asked.rights).any(|it| !it.permits(asked.sender, needs))
            }
            (_, None, _) => rights.since_revision(asked.base).any(|it| it.is_enabled),
        };

        check(is_true, "nobody is denied who has the right", || format!("{asked:?}: {error:?}"))
    }

    /// A read keeps its revision from one slice or page to the next, unless a snapshot replaces the
    /// state. Otherwise it is "busy" only after it has waited for memory.
    fn check_pin(&self, asked: &Asked, error: &RpcError) -> Checked {
        let (ClientRequest::Read(read), Some(process)) =
            (asked.what, &self.nodes[asked.at].process)
        else {
            return Ok(());
        };

        let waited = self.now.since(asked.since);
        let pinned_since = match error {
            // The rest of a list stays for half a minute.
            RpcError::Compacted { .. } if waited.as_secs() < 15 => asked.pinned_since,
            RpcError::Busy if waited < asked.timeout / 2 => Some(asked.invoked),
            _ => None,
        };

        // No pin survives the jump of a standby.
        let revision = read.revision.unwrap_or(asked.base);
        let jump = self.ledger.standby().jumps_from(revision.next()).next();
        if jump.is_some_and(|jump| jump <= self.revision_of(asked.at)) {
            return Ok(());
        }

        // A node that is short of space or memory gives its pins up.
        let may_be_lost = pinned_since.is_none_or(|since| process.installed_at >= since)
            || self.nodes[asked.at].was_small
            || self.plan.policy.memory_bytes.is_some();
        check(may_be_lost, "a long read keeps its revision", || format!("{asked:?}: {error:?}"))
    }

    /// Checks that the node's circumstances justify an error which the single copy did not return.
    fn check_failure(&mut self, asked: &Asked, error: &RpcError) -> Result<Fate, Violation> {
        let Asked { number, what, .. } = *asked;
        let is_write = what.is_write();
        let deposed = self.process(asked.at).map_or(0, |it| it.deposed_at) >= asked.invoked;
        let stops = self.process(asked.at).is_some_and(|it| it.is_stopping);
        let is_late = self.now.since(asked.since) >= asked.timeout;

        if let (ClientRequest::Standby(_), RpcError::NotLeader { leader, .. }) = (what, error) {
            let level = self.nodes[index_of(NodeId::new(*leader))].level;
            let rule = "no step of a mirror is redirected to an older release";
            check(level >= STANDBY_LEVEL, rule, || format!("#{number} goes to node {leader}"))?;
        }

        let fate = match error {
            RpcError::NotLeader { .. } | RpcError::NoLeader | RpcError::Busy => Some(Fate::Refused),
            RpcError::LevelMissing(_) if asked.level < FEATURE_LEVEL => {
                self.tally.reach("writes rejected for their feature level");
                Some(Fate::Refused)
            }
            RpcError::Internal { .. } | RpcError::ShuttingDown
                if !is_write && self.nodes[asked.at].was_damaged =>
            {
                self.tally.reach("reads that met damage");
                Some(Fate::Refused)
            }
            RpcError::ShuttingDown if stops => Some(Fate::Refused),
            RpcError::NoSpace { .. } if is_write => {
                self.tally.reach("writes refused for room");
                Some(Fate::Refused)
            }
            // Also the response of a node that has lacked the permission when it admitted it.
            RpcError::Overwritten if is_write || what == ClientRequest::Time => {
                self.tally.reach("writes overwritten");
                Some(Fate::Refused)
            }
            _ if error.is_denial() => Some(Fate::Refused),
            RpcError::Auth(AuthError::LoginFailed | AuthError::NotEnabled) => {
                self.tally.reach("logins failed");
                matches!(what, ClientRequest::Login { .. }).then_some(Fate::Refused)
            }
            RpcError::Timeout { outcome: Outcome::NotApplied, .. } if is_late || stops => {
                Some(Fate::Refused)
            }
            RpcError::Timeout { outcome: Outcome::Unknown, .. } if is_write => {
                // The response to a removal waits until that is final, but not for ever.
                let is_held = matches!(what, ClientRequest::RemoveMember { .. });
                (is_late || stops || deposed || is_held).then_some(Fate::Unknown)
            }
            RpcError::LeadershipLost if is_write && deposed => {
                self.tally.reach("writes unknown: leadership lost");
                Some(Fate::Unknown)
            }
            // A leader rejects a change if, for example, too few voters would be running.
            RpcError::InvalidArgument { .. } if what.changes_members() => {
                self.tally.reach("changes of members refused");
                Some(Fate::Failed)
            }
            // The single copy has not failed like this, so only a stale read may.
            RpcError::Compacted { .. } | RpcError::FutureRevision { .. } => {
                check(what.is_local(), LINEARIZABLE, || format!("#{number} fails with {error:?}"))?;
                Some(Fate::Failed)
            }
            _ => None,
        };

        let rule = "a failure is of a kind that was promised";
        let detail = format!("#{number} {what:?} fails with {error:?}");
        fate.ok_or(Violation { rule, detail })
    }
}
