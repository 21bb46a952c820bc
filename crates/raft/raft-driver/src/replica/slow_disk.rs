//! A leader whose disk is much slower than those of a majority transfers leadership.
//!
//! The leader applies an entry only when it is on its own disk, so every write waits for that disk.
//! The leader times one log write after the other. If the entries are committed before they are
//! durable here, then a majority without this node has them: the comparison needs no message, and
//! includes the network.
//!
//! A write is *slow* if this disk takes at least [`SLOW_WRITE`], and [`SLOWER_BY`] times as long as
//! the commit. The disk is slow if three of four writes in a window are. These rules keep
//! leadership from flapping:
//!
//! 1. Equally slow disks, and load, delay the commit as well. Between two equal disks, a write that
//!    just misses a sync takes at most twice as long.
//! 2. A single stall is one write of at least [`MIN_WRITES`].
//! 3. Each attempt doubles this node's window, in case leadership itself makes a disk slow.
//!
//! Only the log's disk is compared, and an idle leader measures nothing. Where the network's round
//! trip exceeds a quarter of the slow sync, the leader stays.

use std::time::Duration;

use raft_core::{Index, NodeId, PersistId, Time, Write};

use super::{Application, DiskNotice, Effect, Replica, TRANSFER_OF_APPLICATION};

/// A faster write is not worth a change of leader.
const SLOW_WRITE: Duration = Duration::from_millis(20);

const SLOWER_BY: u32 = 4;

/// The minimum number of writes in a window.
const MIN_WRITES: u32 = 8;

/// The shortest duration of a window: at first, and after many attempts.
const FIRST_WINDOW: Duration = Duration::from_secs(3);
const MAX_WINDOW: Duration = Duration::from_mins(10);

/// After this long without an attempt, the window is as short as at first.
const FORGOTTEN_AFTER: Duration = Duration::from_hours(1);

/// Compares the leader's disk with those of the other voters.
#[derive(Debug, Default)]
pub(super) struct SlowDisk {
    timed: Option<TimedWrite>,
    window: Window,
    /// The duration of the last write of a slow window that has just ended.
    found_slow: Option<Duration>,
    /// The voters that had the latest slow write when it was committed.
    faster: Vec<NodeId>,
    /// The attempts to transfer leadership. They outlive the role.
    attempts: u32,
    attempted_at: Time,
}

#[derive(Debug)]
struct TimedWrite {
    id: PersistId,
    last: Index,
    begun: Time,
    committed_after: Option<Duration>,
}

#[derive(Debug, Default)]
struct Window {
    begun: Time,
    writes: u32,
    slow_writes: u32,
}

impl SlowDisk {
    pub(super) fn on_role_changed(&mut self) {
        *self =
            Self { attempts: self.attempts, attempted_at: self.attempted_at, ..Self::default() };
    }

    /// Begins to time a write of the leader, unless another one is timed.
    pub(super) fn on_persist(&mut self, now: Time, write: &Write) {
        if self.timed.is_none()
            && let Some(last) = write.entries.last_position()
        {
            self.timed = Some(TimedWrite {
                id: write.id,
                last: last.index,
                begun: now,
                committed_after: None,
            });
        }
    }

    /// Notes that all writes up to `id` are durable.
    pub(super) fn on_persisted(&mut self, now: Time, id: PersistId) {
        let Some(write) = self.timed.take_if(|write| write.id <= id) else { return };
        let took = now.since(write.begun);
        let is_slow = took >= SLOW_WRITE
            && write.committed_after.is_some_and(|commit| took > commit * SLOWER_BY);

        // Each recent attempt doubles the length of the window (rule 3).
        if now.since(self.attempted_at) > FORGOTTEN_AFTER {
            self.attempts = 0;
        }
        let length =
            FIRST_WINDOW.saturating_mul(2_u32.saturating_pow(self.attempts)).min(MAX_WINDOW);

        let window = &mut self.window;
        if window.writes == 0 {
            window.begun = write.begun;
        }
        window.writes += 1;
        window.slow_writes += u32::from(is_slow);
        if window.writes < MIN_WRITES || now.since(window.begun) < length {
            return;
        }

        let Window { writes, slow_writes, .. } = std::mem::take(window);
        // A disk that has just recovered keeps leadership.
        self.found_slow = (is_slow && slow_writes >= writes - writes / 4).then_some(took);
    }
}

impl<A: Application> Replica<A> {
    /// Notes whether the timed write is committed, and transfers leadership if the disk is slow.
    /// Must follow the proposals of an iteration, which the core would reject afterwards.
    pub(super) fn compare_disks(&mut self, now: Time, effects: &mut Vec<Effect<A>>) {
        if let Some(took) = self.slow_disk.found_slow.take() {
            self.transfer_to_faster(now, took, effects);
        }

        let SlowDisk { timed: Some(write), window, faster, .. } = &mut self.slow_disk else {
            return;
        };
        if write.committed_after.is_some() || self.raft.commit() < write.last {
            return;
        }
        write.committed_after = Some(now.since(write.begun));

        // The status is too expensive for every write of a healthy leader.
        if window.slow_writes > window.writes / 2 {
            let status = self.raft.status();
            let have_it = status.peers.iter().filter(|peer| peer.matched >= write.last);
            let voters = have_it.map(|peer| peer.id).filter(|id| status.cluster.is_voter(*id));
            *faster = voters.collect();
        }
    }

    #[cold]
    fn transfer_to_faster(&mut self, now: Time, took: Duration, effects: &mut Vec<Effect<A>>) {
        let SlowDisk { faster, attempts, attempted_at, .. } = &mut self.slow_disk;
        // A voter may decline, so each attempt asks another one.
        let Some(&target) = faster.iter().cycle().nth(*attempts as usize) else { return };
        *attempts += 1;
        *attempted_at = now;

        effects.push(Effect::Disk(DiskNotice::Slow(took)));
        effects.push(Effect::Disk(DiskNotice::TransfersLeadership(target)));
        self.transfer(now, TRANSFER_OF_APPLICATION, target, effects);
    }
}
