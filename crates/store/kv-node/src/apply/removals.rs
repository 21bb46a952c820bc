//! [`Removals`]: holds back the response to a removal until the removal is final.
//!
//! Applying the command only records the intent. The member votes until the leader has committed a
//! configuration without it, and an operator who is told "removed" switches its machine off.

use std::time::Duration;

use kv_proto::admin::Membership;
use kv_proto::{ClusterCommand, LogCommand, MemberCommand, Outcome, RpcError};
use raft_core::{Entries, Entry, Index, Payload, Time};

use crate::clock::SharedClock;
use crate::replica::RequestId;
use crate::reply::{Replies, Reply};

/// How long a response is held back. The removal continues after that, so its outcome is unknown.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The responses to removals that are recorded, but not final.
#[derive(Debug)]
pub(crate) struct Removals {
    held: Vec<Held>,
    replies: Replies,
    clock: SharedClock,
}

#[derive(Debug)]
struct Held {
    member: u64,
    since: Time,
    reply: Reply,
}

impl Removals {
    pub(crate) fn new(replies: Replies, clock: SharedClock) -> Self {
        Self { held: Vec::new(), replies, clock }
    }

    /// Takes the responses to the successful removals among `entries` out of `batch`.
    #[cold]
    pub(crate) fn hold(
        &mut self,
        entries: &Entries,
        waiters: &[(Index, RequestId)],
        batch: &mut Vec<Reply>,
    ) {
        for entry in entries.iter() {
            if let Some(member) = removed_member(entry)
                && let Some((_, waiter)) = waiters.iter().find(|(at, _)| *at == entry.at.index)
                && let Some(at) =
                    batch.iter().rposition(|it| it.request_id == *waiter && it.result.is_ok())
            {
                self.held.push(Held { member, since: self.clock.now(), reply: batch.remove(at) });
            }
        }
    }

    /// Responds to the removals that are final in this applied membership.
    pub(crate) fn release(&mut self, membership: &Membership) {
        let done = self.held.extract_if(.., |it| !is_configured(it.member, membership));
        let done: Vec<_> = done.map(|it| it.reply).collect();
        if !done.is_empty() {
            self.replies.send(done);
        }
    }

    /// Responds to the removals that have taken too long.
    pub(crate) fn expire(&mut self, now: Time) {
        self.give_up_after(now, TIMEOUT);
    }

    /// Responds to all removals, because the node stops.
    pub(crate) fn give_up(&mut self) {
        self.give_up_after(self.clock.now(), Duration::ZERO);
    }

    fn give_up_after(&mut self, now: Time, timeout: Duration) {
        for held in self.held.extract_if(.., |it| now.since(it.since) >= timeout) {
            let waited_millis = now.since(held.since).as_millis().try_into().unwrap_or(u64::MAX);
            let error = RpcError::Timeout { waited_millis, outcome: Outcome::Unknown };
            self.replies.send(vec![Reply::failed(held.reply.request_id, error)]);
        }
    }
}

impl Drop for Removals {
    fn drop(&mut self) {
        self.give_up();
    }
}

/// Returns the member that an entry removes, if the entry is a removal.
fn removed_member(entry: &Entry) -> Option<u64> {
    let Payload::Command(command) = &entry.payload else { return None };
    match LogCommand::decode(command) {
        Ok(LogCommand::Cluster(ClusterCommand::Members(MemberCommand::Remove { id }))) => Some(id),
        _ => None,
    }
}

/// Returns true if the removal of this node is recorded, and it has left the configuration.
pub(crate) fn has_left(id: u64, membership: &Membership) -> bool {
    membership.records.is_removed(id) && !is_configured(id, membership)
}

fn is_configured(id: u64, membership: &Membership) -> bool {
    membership.voters.contains(&id) || membership.learners.contains(&id)
}
