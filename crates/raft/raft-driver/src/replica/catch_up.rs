//! [`CatchUp`]: keeps the log for members that need a snapshot, until they have caught up.
//!
//! Such a member continues with the entries that were written during the transfer. If those were
//! compacted, it would need the next snapshot, and with steady writes that would never end.
//!
//! Rules:
//! 1. During the transfer, the log is kept. The snapshot may exceed its rate limit by as many bytes
//!    as the log grows, because the member is sent no entries meanwhile. So if the network allows
//!    it, the log grows by no more than the size of the snapshot.
//! 2. A transfer that makes progress has no time limit. It is abandoned if the log grows by more
//!    than the *slack* plus [`GROWTH_PER_SENT_BYTE`] times what was sent.
//! 3. After the transfer, the log is kept while the member is gaining: until its backlog exceeds
//!    the smallest one so far by the slack, or it is silent for [`MAX_SILENCE`].
//! 4. The slack is [`LogRetention::bytes`], and at least [`MIN_SLACK_BYTES`]. On a full disk, the
//!    log for a member is limited to [`LogRetention::bytes`].
//!
//! Only the leader keeps this log. After a leader change, the member may need another snapshot.
//!
//! A member whose network or disk is slower than the write rate does not catch up until the load
//! drops. Rules 2 and 3 keep such a member from filling the leader's disk.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_core::{Index, Message, NodeId, PeerStatus, Raft, SendSnapshot, Time};

use super::log_retention::{LogRetention, LogSize, STEP_BYTES};
use super::snapshot_speed::SnapshotSpeed;

/// The minimum slack. A member pauses to verify and install a snapshot, however little log is kept
/// for others.
const MIN_SLACK_BYTES: u64 = 256 << 20;

/// How much the log may grow for each byte of the snapshot. Snapshots are compressed, and to
/// install one takes time in proportion to its size.
const GROWTH_PER_SENT_BYTE: u64 = 4;

/// How long the log is kept for a member that has its snapshot and does not respond.
const MAX_SILENCE: Duration = Duration::from_secs(30);

/// The time between two reviews of the members.
const REVIEW_INTERVAL: Duration = Duration::from_millis(100);

/// The members that are catching up with this leader.
#[derive(Debug, Default)]
pub(super) struct CatchUp {
    members: BTreeMap<NodeId, Member>,
    next_review: Time,
}

#[derive(Debug)]
struct Member {
    /// The entries after this index are kept.
    keep_after: Index,
    stage: CatchUpStage,
}

#[derive(Debug)]
enum CatchUpStage {
    Receiving(Transfer),
    Gaining { min_backlog_bytes: u64 },
}

#[derive(Debug)]
struct Transfer {
    /// [`LogSize::written_bytes`] at the start.
    log_bytes_before: u64,
    sent_bytes: u64,
    /// `sent_bytes` when the core last asked for a snapshot.
    sent_bytes_when_asked: u64,
    is_abandoned: bool,
    speed: SnapshotSpeed,
}

/// How a transfer continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pace {
    Continue {
        /// This many of its bytes are exempt from the rate limit.
        exempt_bytes: u64,
        /// The rate at which it seems to delay nobody.
        bytes_per_second: u64,
    },
    /// The transfer must be cancelled, because the log has grown by this many bytes.
    Abandon(u64),
}

/// The limits for the log of one member.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    pub(super) retention: LogRetention,
    pub(super) is_disk_full: bool,
}

impl Budget {
    /// Returns the maximum size of the log for a member whose progress justifies `earned_bytes`.
    fn max_bytes(self, earned_bytes: u64) -> u64 {
        if self.is_disk_full {
            // Not zero: the cluster may need this member, and only a snapshot brings it back.
            return self.retention.bytes.max(STEP_BYTES);
        }
        self.retention.bytes.max(MIN_SLACK_BYTES).saturating_add(earned_bytes)
    }
}

impl CatchUp {
    /// Notes that the core asks for a snapshot. Returns false if none must be sent, because the
    /// core has only timed out on one that makes progress.
    pub(super) fn begin(&mut self, now: Time, request: &SendSnapshot, log: &LogSize) -> bool {
        if let Some(Member { stage: CatchUpStage::Receiving(transfer), .. }) =
            self.members.get_mut(&request.to)
            && transfer.sent_bytes > transfer.sent_bytes_when_asked
        {
            transfer.sent_bytes_when_asked = transfer.sent_bytes;
            return false;
        }

        let transfer = Transfer {
            log_bytes_before: log.written_bytes(),
            sent_bytes: 0,
            sent_bytes_when_asked: 0,
            is_abandoned: false,
            speed: SnapshotSpeed::new(now),
        };
        let member =
            Member { keep_after: request.at_least, stage: CatchUpStage::Receiving(transfer) };
        self.members.insert(request.to, member);
        true
    }

    /// Returns the members that are being sent a snapshot.
    pub(super) fn receivers(&self) -> impl Iterator<Item = NodeId> {
        let is_receiving = |member: &Member| matches!(member.stage, CatchUpStage::Receiving(_));
        self.members.iter().filter(move |(_, member)| is_receiving(member)).map(|(id, _)| *id)
    }

    /// Notes a message that this node sends or receives.
    pub(super) fn on_message(&mut self, now: Time, message: &Message) {
        for member in self.members.values_mut() {
            if let CatchUpStage::Receiving(transfer) = &mut member.stage {
                transfer.speed.on_message(now, message);
            }
        }
    }

    /// Notes how much of the snapshot for `to` was sent, and returns how it continues. Returns
    /// `None` if it was abandoned before.
    pub(super) fn pace(
        &mut self,
        now: Time,
        to: NodeId,
        sent_bytes: u64,
        raft: &Raft,
        log: &LogSize,
        budget: Budget,
    ) -> Option<Pace> {
        let CatchUpStage::Receiving(transfer) = &mut self.members.get_mut(&to)?.stage else {
            return None;
        };
        if transfer.is_abandoned {
            return None;
        }

        transfer.sent_bytes = sent_bytes;
        let growth = log.written_bytes() - transfer.log_bytes_before;
        let max_bytes = budget.max_bytes(sent_bytes.saturating_mul(GROWTH_PER_SENT_BYTE));
        transfer.is_abandoned = growth > max_bytes;
        if transfer.is_abandoned {
            return Some(Pace::Abandon(growth));
        }

        let bytes_per_second = transfer.speed.observe(now, sent_bytes, raft);
        Some(Pace::Continue { exempt_bytes: growth, bytes_per_second })
    }

    /// Notes the end of a transfer. `arrived` is the last index of the snapshot, if it arrived.
    pub(super) fn end(&mut self, to: NodeId, arrived: Option<Index>, log: &LogSize) {
        self.members.remove(&to);
        if let Some(keep_after) = arrived {
            let stage = CatchUpStage::Gaining { min_backlog_bytes: log.bytes_after(keep_after) };
            self.members.insert(to, Member { keep_after, stage });
        }
    }

    /// Returns true if [`review`](Self::review) is due.
    pub(super) fn is_review_due(&self, now: Time) -> bool {
        !self.members.is_empty() && now >= self.next_review
    }

    /// Follows the progress of the members, and releases the log of those that have reached
    /// `stored`, do not gain, or are not among the `peers` of a leader any more. Returns true if it
    /// has released any.
    pub(super) fn review(
        &mut self,
        now: Time,
        peers: &[PeerStatus],
        stored: Index,
        log: &LogSize,
        budget: Budget,
    ) -> bool {
        self.next_review = now + REVIEW_INTERVAL;

        let count = self.members.len();
        self.members.retain(|id, member| {
            let Some(peer) = peers.iter().find(|peer| peer.id == *id) else { return false };
            member.keep_after = member.keep_after.max(peer.matched);
            let CatchUpStage::Gaining { min_backlog_bytes } = &mut member.stage else {
                return true;
            };

            // After the transfer, the log is kept only while the member is gaining (rule 3).
            let backlog_bytes = log.bytes_after(member.keep_after);
            *min_backlog_bytes = backlog_bytes.min(*min_backlog_bytes);
            peer.matched < stored
                && backlog_bytes <= budget.max_bytes(*min_backlog_bytes)
                && now.since(peer.heard_at) < MAX_SILENCE
        });
        self.members.len() < count
    }

    /// Returns the index after which the log must be kept, if any.
    pub(super) fn keep_after(&self) -> Option<Index> {
        self.members.values().map(|member| member.keep_after).min()
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{
        Body, Boot, ClusterConfig, Command, Config, Message, Position, Raft, RoleKind,
    };

    use super::*;
    use crate::replica::{
        Application, ApplyWork, Call, Effect, Event, Replica, Request, RequestError,
    };

    const MIB: u64 = 1 << 20;
    const LEADER: NodeId = NodeId::new(1);
    const LEARNER: NodeId = NodeId::new(2);
    const RETENTION: LogRetention = LogRetention { entries: 0, bytes: 4 * MIB };

    #[derive(Debug)]
    struct Plain;

    impl Application for Plain {
        type Waiter = ();
        type Query = ();
        type Error = RequestError;
        type Notice = ();

        fn explain(&self, why: RequestError) -> RequestError {
            why
        }
    }

    /// The only voter, whose disk is instant, and a learner that the test plays.
    struct Leader {
        replica: Replica<Plain>,
        now: Time,
        command: Command,
        compacted: Index,
        snapshots: usize,
        round: u64,
        sent_bytes: u64,
        rate: u64,
    }

    impl Leader {
        /// Returns a leader that has begun a snapshot for the learner, and the snapshot's end.
        fn sending() -> (Self, Position) {
            let mut cluster = ClusterConfig::of_voters([LEADER]);
            cluster.learners.insert(LEARNER);
            let raft = Raft::restore(Config::new(LEADER), Boot::new(cluster), Time::ZERO).unwrap();
            let mut leader = Self {
                replica: Replica::new(raft, Plain, Duration::from_secs(1), RETENTION),
                now: Time::ZERO,
                command: vec![0; 1 << 20].into(),
                compacted: Index::ZERO,
                snapshots: 0,
                round: 0,
                sent_bytes: 0,
                rate: 0,
            };
            leader.pass(Duration::from_secs(10));
            assert_eq!(leader.replica.raft().role(), RoleKind::Leader);
            leader.write(10);
            leader.heartbeat();
            assert_eq!(leader.snapshots, 1);
            let at = leader.replica.raft().last();
            (leader, at)
        }

        fn handle(&mut self, event: Event<Plain>) {
            let mut effects = Vec::new();
            self.replica.handle(self.now, event, &mut effects);
            self.replica.end_iteration(self.now, &mut effects);
            self.execute(effects);
        }

        fn execute(&mut self, effects: Vec<Effect<Plain>>) {
            for effect in effects {
                match effect {
                    Effect::Persist(write) => self.handle(Event::Persisted(write.id)),
                    Effect::Compact(upto) => self.compacted = self.compacted.max(upto),
                    Effect::Apply(ApplyWork::Entries { entries, .. }) => {
                        self.handle(Event::Stored(entries.last_position().unwrap().index));
                    }
                    Effect::Apply(ApplyWork::SendSnapshot(_)) => self.snapshots += 1,
                    Effect::Send(Message { body: Body::Heartbeat { round, .. }, .. }) => {
                        self.round = round;
                    }
                    _ => {}
                }
            }
        }

        fn pass(&mut self, time: Duration) {
            self.now = self.now + time;
            self.handle(Event::Wake);
        }

        /// Writes this many entries of one mebibyte.
        fn write(&mut self, count: u64) {
            for _ in 0..count {
                let call = Call::Write(self.command.clone());
                let request = Request { waiter: (), timeout: Duration::from_secs(1), call };
                self.handle(Event::Requests(vec![request]));
            }
            self.pass(REVIEW_INTERVAL);
        }

        fn hear(&mut self, body: Body) {
            let term = self.replica.raft().term();
            self.handle(Event::Message(Message { from: LEARNER, to: LEADER, term, body }));
        }

        /// Lets the learner respond to the next heartbeat, and to nothing else.
        fn heartbeat(&mut self) {
            self.pass(Duration::from_secs(1));
            self.hear(Body::HeartbeatReply { round: self.round });
        }

        fn pace(&mut self, sent_bytes: u64) -> Option<Pace> {
            self.replica.pace_snapshot(self.now, LEARNER, sent_bytes)
        }

        /// Sends for some tenths of a second, at the proposed rate, but between 32 MiB a second and
        /// `capacity`. The learner replies to heartbeats after `millis`, if at all. Returns the
        /// proposed rate in MiB a second.
        fn send(&mut self, tenths: u32, capacity: u64, millis: Option<u64>) -> u64 {
            for _ in 0..tenths {
                self.pass(Duration::from_millis(100 - millis.unwrap_or(0)));
                if let Some(millis) = millis {
                    self.now = self.now + Duration::from_millis(millis);
                    self.hear(Body::HeartbeatReply { round: self.round });
                }

                self.sent_bytes += self.rate.max(32 * MIB).min(capacity * MIB) / 10;
                let pace = self.pace(self.sent_bytes);
                let Some(Pace::Continue { bytes_per_second, .. }) = pace else { panic!() };
                self.rate = bytes_per_second;
            }
            self.rate.div_ceil(MIB)
        }

        /// Proposes an entry, which stays off the disk until its effects are finished.
        fn begin_write(&mut self) -> Vec<Effect<Plain>> {
            let call = Call::Write(self.command.clone());
            let request = Request { waiter: (), timeout: Duration::from_secs(9), call };
            let mut effects = Vec::new();
            self.replica.handle(self.now, Event::Requests(vec![request]), &mut effects);
            self.replica.end_iteration(self.now, &mut effects);
            self.pace(self.sent_bytes);
            effects
        }

        fn finish_write(&mut self, effects: Vec<Effect<Plain>>) {
            self.execute(effects);
            self.pace(self.sent_bytes);
        }

        fn acknowledge(&mut self, index: u64) {
            self.hear(Body::Appended { matched: Index::new(index) });
        }

        fn last(&self) -> u64 {
            self.replica.raft().last().index.get()
        }

        /// Returns a leader that has written `backlog` entries during a finished snapshot.
        fn after_snapshot(backlog: u64) -> (Self, u64) {
            let (mut leader, at) = Self::sending();
            leader.write(backlog);
            leader.handle(Event::SnapshotSent { to: LEARNER, arrived: Some(at) });
            leader.acknowledge(at.index.get());
            (leader, at.index.get())
        }
    }

    #[test]
    fn the_log_is_kept_for_a_member_that_gains_however_far_behind_it_is() {
        let (mut leader, mut matched) = Leader::after_snapshot(1000);
        while matched < leader.last() {
            leader.write(10);
            assert!(leader.compacted.get() <= matched);
            matched = leader.last().min(matched + 20);
            leader.acknowledge(matched);
        }
        assert!(leader.compacted.get() > 1000, "what it has is compacted meanwhile");
        leader.pass(REVIEW_INTERVAL);
        // From here on it is a follower like any other.
        leader.write(10);
        assert!(leader.compacted.get() > matched);
    }

    #[test]
    fn the_log_is_not_kept_for_a_member_that_falls_further_behind() {
        let (mut leader, mut matched) = Leader::after_snapshot(100);
        while leader.compacted.get() <= matched {
            let backlog_bytes = (leader.last() - matched) * MIB;
            assert!(backlog_bytes <= 110 * MIB + MIN_SLACK_BYTES, "{backlog_bytes}");
            matched += 1;
            leader.acknowledge(matched);
            leader.write(5);
        }
        assert!((leader.last() - matched) * MIB > MIN_SLACK_BYTES);
    }

    #[test]
    fn the_log_is_kept_through_a_pause_of_the_member_but_not_for_ever() {
        let (mut leader, matched) = Leader::after_snapshot(100);
        leader.pass(MAX_SILENCE / 2);
        leader.write(1);
        assert!(leader.compacted.get() <= matched);
        leader.pass(MAX_SILENCE);
        assert_eq!(leader.compacted.get(), leader.last());
    }

    #[test]
    fn a_transfer_is_sped_up_by_writes_and_abandoned_if_it_cannot_follow() {
        let (mut leader, at) = Leader::sending();
        leader.write(600);
        let pace = leader.pace(100 * MIB);
        let Some(Pace::Continue { exempt_bytes, .. }) = pace else { panic!("{pace:?}") };
        assert_eq!(exempt_bytes / MIB, 600);
        leader.write(100);
        assert!(matches!(leader.pace(101 * MIB), Some(Pace::Abandon(_))));
        assert_eq!(leader.pace(101 * MIB), None);
        assert!(leader.compacted <= at.index);
        // The next transfer may begin before anything else is stored.
        leader.handle(Event::SnapshotSent { to: LEARNER, arrived: None });
        assert!(leader.last() - leader.compacted.get() <= 5);
    }

    #[test]
    fn a_transfer_speeds_up_to_half_more_than_it_reaches() {
        assert_eq!(Leader::sending().0.send(100, 400, Some(1)), 600);
        assert_eq!(Leader::sending().0.send(100, 4, Some(1)), 6);
    }

    #[test]
    fn a_transfer_backs_off_while_a_commit_waits() {
        let (mut leader, _) = Leader::sending();
        let quick = leader.begin_write();
        leader.finish_write(quick);
        leader.send(20, 400, Some(1));

        let waiting = leader.begin_write();
        assert_eq!(leader.send(2, 400, Some(1)), 150);
        leader.finish_write(waiting);
        assert_eq!(leader.send(20, 400, Some(1)), 150, "the disk may still be slow");

        let quick = leader.begin_write();
        leader.finish_write(quick);
        assert_eq!(leader.send(20, 400, Some(1)), 450);
    }

    /// Behind a full queue on a link, replies are late, but as regular as ever.
    #[test]
    fn a_transfer_backs_off_when_round_trips_grow_but_not_for_distance() {
        let (mut leader, _) = Leader::sending();
        assert_eq!(leader.send(30, 400, Some(20)), 600);

        assert!(leader.send(10, 400, Some(40)) <= 32);
        assert_eq!(leader.send(30, 400, Some(25)), 450);
    }

    #[test]
    fn a_transfer_backs_off_for_a_silent_member_unless_that_was_down_before() {
        let (mut leader, _) = Leader::sending();
        assert_eq!(leader.send(20, 400, None), 600);

        leader.send(5, 400, Some(1));
        assert!(leader.send(10, 400, None) <= 32);
    }

    #[test]
    fn a_transfer_is_started_again_only_if_it_makes_no_progress() {
        const DAY: Duration = Duration::from_hours(24);
        let (mut leader, at) = Leader::sending();
        for sent_bytes in 1..=3 {
            leader.pace(sent_bytes);
            leader.pass(DAY);
            leader.write(10);
            leader.heartbeat();
            assert!(leader.snapshots == 1 && leader.compacted <= at.index);
        }
        // Its outcome still counts.
        leader.handle(Event::SnapshotSent { to: LEARNER, arrived: None });
        leader.heartbeat();
        assert_eq!(leader.snapshots, 2);
        leader.pass(DAY);
        leader.heartbeat();
        assert_eq!(leader.snapshots, 3);
    }

    #[test]
    fn a_full_disk_takes_the_log_back() {
        let (mut leader, matched) = Leader::after_snapshot(100);
        leader.handle(Event::StateRoom(true));
        leader.pass(REVIEW_INTERVAL);
        assert!(leader.compacted.get() > matched);
    }
}
