//! [`Removals`]: holds back the response to a removal until the removal is final.
//!
//! Applying the command only records the intent. The member votes until the leader has committed a
//! configuration without it, and an operator who is told "removed" switches its machine off.

use std::time::{Duration, Instant};

use kv_proto::admin::Membership;
use kv_proto::{ClusterCommand, LogCommand, MemberCommand, Outcome, RpcError};
use raft_core::{Entries, Index, Payload};

use crate::clients::{Replies, Reply};
use crate::replica::RequestId;

/// How long a response is held back. The removal continues after that, so its outcome is unknown.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The responses to removals that are recorded, but not final.
#[derive(Debug)]
pub(crate) struct Removals {
    held: Vec<Held>,
    replies: Replies,
}

#[derive(Debug)]
struct Held {
    member: u64,
    since: Instant,
    reply: Reply,
}

impl Removals {
    pub(crate) fn new(replies: Replies) -> Self {
        Self { held: Vec::new(), replies }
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
            if let Payload::Command(command) = &entry.payload
                && let Ok(LogCommand::Cluster(ClusterCommand::Members(change))) =
                    LogCommand::decode(command)
                && let MemberCommand::Remove { id: member } = change
                && let Some((_, waiter)) = waiters.iter().find(|(at, _)| *at == entry.at.index)
                && let Some(at) =
                    batch.iter().rposition(|it| it.request_id == *waiter && it.result.is_ok())
            {
                self.held.push(Held { member, since: Instant::now(), reply: batch.remove(at) });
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
    pub(crate) fn expire(&mut self) {
        self.give_up_after(TIMEOUT);
    }

    fn give_up_after(&mut self, timeout: Duration) {
        for Held { since, reply, .. } in
            self.held.extract_if(.., |it| it.since.elapsed() >= timeout)
        {
            let waited_millis = since.elapsed().as_millis().try_into().unwrap_or(u64::MAX);
            let result = Err(RpcError::Timeout { waited_millis, outcome: Outcome::Unknown });
            self.replies.send(vec![Reply { request_id: reply.request_id, result }]);
        }
    }
}

/// Every request gets a response, also from a node that stops.
impl Drop for Removals {
    fn drop(&mut self) {
        self.give_up_after(Duration::ZERO);
    }
}

/// Returns true if the removal of this node is recorded, and it has left the configuration.
pub(crate) fn has_left(id: u64, membership: &Membership) -> bool {
    membership.records.is_removed(id) && !is_configured(id, membership)
}

fn is_configured(id: u64, membership: &Membership) -> bool {
    membership.voters.contains(&id) || membership.learners.contains(&id)
}
