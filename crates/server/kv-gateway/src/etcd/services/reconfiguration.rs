//! etcd's `--strict-reconfig-check`: the voters that have started, and those that are connected,
//! must still be a majority after a change.
//!
//! etcd also demands that a connection is five seconds old. Its clients retry until then, and gain
//! nothing by it.

use etcd_messages::Member;

use crate::etcd::basics::status::{Result, TOO_FEW_STARTED, UNHEALTHY};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Change {
    Add { is_learner: bool },
    Promote,
    Remove(u64),
}

impl Change {
    pub(crate) fn check(
        self,
        members: &[Member],
        is_announced: impl Fn(u64) -> bool,
        is_connected: impl Fn(u64) -> bool,
    ) -> Result<()> {
        let is_leaving = |member: &Member| matches!(self, Self::Remove(id) if id == member.id);
        let staying = || members.iter().filter(|it| !it.is_learner && !is_leaving(it));
        let voters = staying().count();
        // A member that has only just started has no name yet.
        let started = staying().filter(|it| !it.name.is_empty() || !is_announced(it.id)).count();
        let connected = staying().filter(|member| is_connected(member.id)).count();

        match self {
            // Otherwise one member could never become two.
            Self::Add { .. } if voters == 1 => {}
            Self::Add { is_learner } => {
                if !is_learner && !is_majority(started, voters + 1) {
                    return Err(TOO_FEW_STARTED);
                }
                if !is_majority(connected, voters + 1) {
                    return Err(UNHEALTHY);
                }
            }
            Self::Promote => {
                if !is_majority(started + 1, voters + 1) {
                    return Err(TOO_FEW_STARTED);
                }
            }
            Self::Remove(_) if members.iter().any(|it| is_leaving(it) && it.is_learner) => {}
            Self::Remove(id) => {
                if !is_majority(started, voters) {
                    return Err(TOO_FEW_STARTED);
                }
                // Removing a disconnected voter cannot cost the quorum.
                if is_connected(id) && !is_majority(connected, voters) {
                    return Err(UNHEALTHY);
                }
            }
        }
        Ok(())
    }
}

fn is_majority(count: usize, voters: usize) -> bool {
    2 * count > voters
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a member: `v` is up, `d` is down, `n` has never started, `l` is a learner.
    /// `u` has started, but is still unnamed.
    fn check(change: Change, members: &str) -> Result<()> {
        let member = |(id, kind)| {
            let name = if matches!(kind, 'n' | 'u') { "" } else { "name" }.to_owned();
            Member { id, name, is_learner: kind == 'l', ..Member::default() }
        };
        let is_connected = |id| (1..).zip(members.chars()).any(|it| it == (id, 'v'));
        let is_announced = |id| (1..).zip(members.chars()).any(|it| it == (id, 'n'));
        let members: Vec<_> = (1..).zip(members.chars()).map(member).collect();
        change.check(&members, is_announced, is_connected)
    }

    #[test]
    fn a_change_must_leave_a_majority() {
        let [voter, learner] = [false, true].map(|is_learner| Change::Add { is_learner });
        for (change, members, expected) in [
            (voter, "vl", Ok(())),
            (voter, "vvvn", Ok(())),
            (voter, "vn", Err(TOO_FEW_STARTED)),
            (voter, "vvd", Err(UNHEALTHY)),
            (learner, "vvd", Err(UNHEALTHY)),
            (Change::Promote, "vl", Ok(())),
            (Change::Promote, "vuul", Ok(())),
            (Change::Promote, "vnnl", Err(TOO_FEW_STARTED)),
            (Change::Remove(2), "vv", Ok(())),
            (Change::Remove(3), "vvd", Ok(())),
            (Change::Remove(4), "vvdl", Ok(())),
            (Change::Remove(2), "vvd", Err(UNHEALTHY)),
            (Change::Remove(2), "vvn", Err(TOO_FEW_STARTED)),
            (Change::Remove(1), "v", Err(TOO_FEW_STARTED)),
        ] {
            assert_eq!(check(change, members), expected, "{change:?} in {members}");
        }
    }
}
