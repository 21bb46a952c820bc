//! [`Replays`]: responses that a node may receive again, after a restart or after a similar
//! request. A network that duplicates messages may keep them for longer than a process lives.

use std::mem::discriminant;

use raft_core::{Body, Message};

use crate::rng::Rng;

/// One response of each kind that a node has received.
#[derive(Debug, Default)]
pub(crate) struct Replays(Vec<Message>);

impl Replays {
    /// Records a received message. One response of each kind is kept, not always the latest.
    pub(crate) fn hear(&mut self, message: &Message, rng: &mut Rng) {
        if !is_response(&message.body) {
            return;
        }

        let kind = discriminant(&message.body);
        match self.0.iter_mut().find(|kept| discriminant(&kept.body) == kind) {
            Some(kept) if rng.coin() => *kept = message.clone(),
            Some(_) => {}
            None => self.0.push(message.clone()),
        }
    }

    /// Returns an old response of the kind that this request expects.
    pub(crate) fn response_to(&self, request: &Body) -> Option<&Message> {
        self.0.iter().find(|kept| {
            matches!(
                (request, &kept.body),
                (Body::Recover { .. }, Body::RecoverReply { .. })
                    | (Body::ReadIndex { .. }, Body::ReadIndexReply { .. })
            )
        })
    }

    /// What the node hears once more.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Message> {
        self.0.iter()
    }
}

/// Whether this message is a response, or is triggered by one.
fn is_response(body: &Body) -> bool {
    match body {
        Body::PreVoteReply { .. }
        | Body::VoteReply { .. }
        | Body::TimeoutNow { .. }
        | Body::Appended { .. }
        | Body::AppendRejected { .. }
        | Body::HeartbeatReply { .. }
        | Body::ReadIndexReply { .. }
        | Body::RecoverReply { .. } => true,
        Body::PreVote { .. }
        | Body::Vote { .. }
        | Body::TransferVote { .. }
        | Body::Append { .. }
        | Body::Heartbeat { .. }
        | Body::ReadIndex { .. }
        | Body::Recover { .. }
        | Body::Snapshot(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{Index, NodeId, Term};

    use super::*;

    #[test]
    fn one_answer_of_each_kind_is_kept_and_nothing_else() {
        let message =
            |body| Message { from: NodeId::new(2), to: NodeId::new(1), term: Term::new(3), body };
        let mut replays = Replays::default();
        let mut rng = Rng::new(1, "test");

        for index in 1..=20 {
            let matched = Index::new(index);
            replays.hear(&message(Body::Appended { matched }), &mut rng);
            replays.hear(&message(Body::HeartbeatReply { round: index }), &mut rng);
            replays.hear(&message(Body::Heartbeat { commit: matched, round: index }), &mut rng);
        }

        let kinds: Vec<_> = replays.iter().map(|kept| is_response(&kept.body)).collect();
        assert_eq!(kinds, [true, true]);
    }
}
