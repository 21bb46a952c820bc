//! Checks that every response is of a documented kind, and is true.
//!
//! The *single copy* is the reference store in `ledger`, which applies each entry once.

use std::time::Duration;

use kv_proto::auth::AuthError;
use kv_proto::{Consistency, FEATURE_LEVEL, LeaseReply, Outcome, RpcError, RpcReply};
use kv_store::Applied;
use raft_core::NodeId;

use super::asked::What;
use super::clients::{Asked, Fate};
use super::ledger::Needs;
use super::node::client_address;
use super::read::{Read, Selection};
use super::users::Credential;
use super::world::World;
use crate::violation::{Checked, Violation, check};

const LINEARIZABLE: &str = "the history of the clients is linearizable";

impl World {
    /// Checks a response, and returns what has become of its request.
    pub(super) fn check_response(
        &mut self,
        asked: &Asked,
        answer: &Applied,
    ) -> Result<Fate, Violation> {
        let Err(error) = &answer.result else {
            self.check_permitted(asked, answer)?;
            return self.check_reply(asked, answer).map(|()| Fate::Answered);
        };

        self.check_denial(asked, error)?;
        self.check_pin(asked, error)?;
        if let RpcError::Alarm(_) = error {
            self.tally.reach("writes rejected by an alarm");
        }

        if self.ledger.allows(asked.number, answer) {
            return Ok(Fate::Failed);
        }
        self.check_failure(asked, error)
    }

    pub(super) fn check_redirect(&self, leader: u64, address: Option<&String>) -> Checked {
        let is_node = (1..=self.nodes.len() as u64).contains(&leader);
        let right = is_node.then(|| client_address(NodeId::new(leader)));
        check(
            is_node && (address.is_none() || address == right.as_ref()),
            "a redirect leads to a node",
            || format!("node {leader} at {address:?}"),
        )
    }

    /// Checks the content of a successful response.
    fn check_reply(&mut self, asked: &Asked, answer: &Applied) -> Checked {
        let Asked { number, what, .. } = *asked;
        let detail = || format!("#{number} {what:?} is answered with {answer:?}");
        match (what, &answer.result) {
            (What::Status, Ok(RpcReply::Status(_))) | (What::Time, Ok(RpcReply::Time(_))) => {
                return Ok(());
            }
            (What::Login { user, password }, Ok(RpcReply::Admin(_))) => {
                self.tally.reach("logins");
                let mut states = self.ledger.rights().from(asked.base).filter(|it| it.is_enabled);
                let is_right = states.any(|it| {
                    it.permit(Some((user, Credential::Password(password))), Needs::Login)
                });
                return check(is_right, "only the right password logs in", detail);
            }
            (What::Digests, Ok(RpcReply::Digests(digests))) => {
                let mut all = digests.checkpoints.iter().chain([&digests.applied]);
                return all
                    .try_for_each(|it| self.ledger.check_digest(asked.at, (it.index, it.digest)));
            }
            (What::Read(read), Ok(RpcReply::Range(reply))) => {
                let revision = read.revision.unwrap_or(answer.revision);
                let is_right = read.selection.is_result(self.ledger.history().at(revision), reply);
                check(is_right, "a read shows one state that there was", detail)?;
                if revision < answer.revision {
                    self.tally.reach("old revisions read");
                }
                // The single copy keeps nothing for the rest of a list.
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
            (What::Write(_), Ok(RpcReply::Transaction(reply))) => {
                self.tally.reach(if reply.succeeded { "guards held" } else { "guards failed" });
            }
            (What::Renew(id), Ok(RpcReply::Lease(LeaseReply::Renewed { ttl_millis }))) => {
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
        check(self.ledger.allows(number, answer), rule, detail)
    }

    /// Checks that a successful read was permitted. The ledger checks the permissions of writes.
    fn check_permitted(&self, asked: &Asked, answer: &Applied) -> Checked {
        let Some(needs) = Needs::of(asked.what).filter(|_| !asked.what.is_write()) else {
            return Ok(());
        };

        let rights = self.ledger.rights();
        let revision = answer.revision;
        let in_state = rights.during(revision, revision).any(|it| it.permit(asked.sender, needs));
        let in_time = asked.what.is_local()
            || rights.since(asked.rights).any(|it| it.permit(asked.sender, needs));
        check(in_state && in_time, "nobody reads without the right", || format!("{asked:?}"))
    }

    /// Checks that some state of the permissions which the node may have seen justifies a denial.
    fn check_denial(&mut self, asked: &Asked, error: &RpcError) -> Checked {
        let rights = self.ledger.rights();
        let is_true = match (asked.what, Needs::of(asked.what), error) {
            (What::Login { user, password }, _, RpcError::Auth(_)) => {
                let sender = Some((user, Credential::Password(password)));
                rights.from(asked.base).any(|it| !it.is_enabled || !it.permit(sender, Needs::Login))
            }
            _ if !error.is_denial() => return Ok(()),
            // Rights are not all that decides about leases, and about the IDs of writes.
            (what, Some(needs), RpcError::NotPermitted)
                if what.owner().is_some() || matches!(needs, Needs::Login) =>
            {
                rights.from(asked.base).any(|it| it.is_enabled)
            }
            (what, Some(needs), _) if what.is_local() => {
                rights.from(asked.base).any(|it| !it.permit(asked.sender, needs))
            }
            (_, Some(needs), _) => {
                self.tally.reach("requests not permitted");
                rights.since(asked.rights).any(|it| !it.permit(asked.sender, needs))
            }
            (_, None, _) => rights.from(asked.base).any(|it| it.is_enabled),
        };
        check(is_true, "nobody is denied who has the right", || format!("{asked:?}: {error:?}"))
    }

    /// A read keeps its revision from one slice or page to the next, unless a snapshot replaces the
    /// state. Otherwise it is "busy" only after it has waited for memory.
    fn check_pin(&self, asked: &Asked, error: &RpcError) -> Checked {
        let (What::Read(_), Some(process)) = (asked.what, &self.nodes[asked.at].process) else {
            return Ok(());
        };

        let waited = self.now.since(asked.since);
        let pinned_since = match error {
            // The rest of a list stays for half a minute.
            RpcError::Compacted { .. } if waited.as_secs() < 15 => asked.pinned_since,
            RpcError::Busy if waited < asked.timeout / 2 => Some(asked.invoked),
            _ => None,
        };

        // A node that is short of space or memory gives its pins up.
        let may_be_lost = pinned_since.is_none_or(|since| process.installed_at >= since)
            || self.nodes[asked.at].was_small
            || self.plan.policy.memory_bytes.is_some();
        check(may_be_lost, "a long read keeps its revision", || format!("{asked:?}: {error:?}"))
    }

    /// The request failed, for a reason that the single copy does not know.
    fn check_failure(&mut self, asked: &Asked, error: &RpcError) -> Result<Fate, Violation> {
        let Asked { number, what, .. } = *asked;
        let is_write = what.is_write();
        let deposed = self.process(asked.at).map_or(0, |it| it.deposed_at) >= asked.invoked;
        let stops = self.process(asked.at).is_some_and(|it| it.is_stopping);
        let is_late = self.now.since(asked.since) >= asked.timeout;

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
            RpcError::Overwritten if is_write || what == What::Time => {
                self.tally.reach("writes overwritten");
                Some(Fate::Refused)
            }
            _ if error.is_denial() => Some(Fate::Refused),
            RpcError::Auth(AuthError::LoginFailed | AuthError::NotEnabled) => {
                self.tally.reach("logins failed");
                matches!(what, What::Login { .. }).then_some(Fate::Refused)
            }
            RpcError::Timeout { outcome: Outcome::NotApplied, .. } if is_late || stops => {
                Some(Fate::Refused)
            }
            RpcError::Timeout { outcome: Outcome::Unknown, .. } if is_write => {
                // The response to a removal waits until that is final, but not for ever.
                let is_held = matches!(what, What::RemoveMember { .. });
                (is_late || stops || deposed || is_held).then_some(Fate::Unknown)
            }
            RpcError::LeadershipLost if is_write && deposed => {
                self.tally.reach("writes unknown: leadership lost");
                Some(Fate::Unknown)
            }
            // Such as too few voters that run.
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
