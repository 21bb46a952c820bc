//! [`Ticks`]: the time that a leader counts for the store's clock.
//!
//! The store's clock ends leases, and advances only by ticks in the log. The leader proposes a
//! tick:
//!
//! 1. in front of every batch that grants or renews a lease, so that the lease lives from the
//!    moment when its request had arrived;
//! 2. when the next lease ends;
//! 3. in front of a batch, if much time has passed since the last tick, and at long intervals,
//!    while anything waits for time to pass;
//! 4. at a tenth of the shortest TTL, and before it transfers leadership. The next leader does not
//!    know the time since the last tick, so frequent leader changes would keep leases alive. On
//!    slow disks these ticks are rarer, because a renewal would wait for their sync and its own.
//!
//! A tick adds the time that this leader has counted since its last one, or since its term began. A
//! pause of the process counts for little, because clients could renew nothing meanwhile. A full
//! disk and a backlog of entries to apply stop the count for the same reason. So the clock never
//! runs ahead of real time, under any leaders, and no lease ends early. A tick that a change of
//! leader loses only makes leases live longer. [`PendingRenewals`] limits the count during a slow
//! commit.
//!
//! On full disks the leader freezes the leases, and it thaws them when space has lasted for a
//! moment. A read that still sees the freeze renews a lease, so time counts again only from when
//! the thaw is applied.
//!
//! With time in the log, all replicas expire a lease at the same position, and a deposed leader
//! cannot expire a lease that was renewed. From `OWN_REVISION_LEVEL` on, each lease expires in its
//! own revision, so a mass expiry does not reach a watcher as one huge message. The cost is that an
//! otherwise idle cluster with a 10-second lease writes one entry per second.

use std::time::Duration;

use kv_proto::ClusterCommand;
use kv_store::Clock;
use raft_core::{Index, Time};

use super::pending_renewals::PendingRenewals;

/// The longest time between a write and the tick before it.
const BATCH_INTERVAL: Duration = Duration::from_secs(1);

/// The time between two ticks when nothing else causes one.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);

/// The usual number of ticks within the shortest TTL.
const TICKS_PER_TTL: u64 = 10;

/// Those ticks are at least this many commit times apart, so that the disks are mostly idle.
const COMMITS_PER_TICK: u32 = 10;

/// How long to wait for the effect of a tick before the next one, if no lease needs it.
const PAUSE: Duration = Duration::from_secs(1);

/// How long there must be space before the leases thaw. Each thaw restarts their TTLs, so with a
/// disk that is full again and again, none would ever expire.
const THAW_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub(super) struct Ticks {
    /// The maximum time that counts between two iterations of the event loop.
    longest_gap: Duration,
    /// The clock of the store, as the apply thread has reported it last.
    clock: Clock,
    last_iteration: Option<Time>,
    /// The time since the last tick.
    counted: Duration,
    /// The last tick, until its effect is reported.
    in_flight: Option<InFlight>,
    /// How long the last tick took to have its effect.
    commit_time: Duration,
    renewals: PendingRenewals,
    has_write: bool,
    /// This event loop iteration grants or renews a lease.
    starts_lease: bool,
    /// No freeze is repeated before this time.
    next_freeze_at: Time,
    /// No thaw is proposed before this time.
    next_thaw_at: Time,
}

#[derive(Clone, Copy, Debug)]
struct InFlight {
    proposed_at: Time,
    millis: u64,
}

impl Ticks {
    pub(super) fn new(heartbeat_interval: Duration) -> Self {
        Self {
            longest_gap: 2 * heartbeat_interval,
            clock: Clock::default(),
            last_iteration: None,
            counted: Duration::ZERO,
            in_flight: None,
            commit_time: Duration::ZERO,
            renewals: PendingRenewals::default(),
            has_write: false,
            starts_lease: false,
            next_freeze_at: Time::ZERO,
            next_thaw_at: Time::ZERO,
        }
    }

    /// Counts no time from now on.
    pub(super) fn stop(&mut self) {
        self.longest_gap = Duration::ZERO;
    }

    /// Notes the clock of the store after the last applied entry.
    pub(super) fn learn(&mut self, clock: Clock) {
        if let Some((tick, now)) = self.in_flight.zip(self.last_iteration) {
            self.commit_time = now.since(tick.proposed_at);
        }

        if clock.is_frozen || self.clock.is_frozen {
            self.last_iteration = None;
            self.counted = Duration::ZERO;
            self.next_freeze_at = Time::ZERO;
        }
        self.clock = clock;
        self.in_flight = None;
    }

    pub(super) fn is_frozen(&self) -> bool {
        self.clock.is_frozen
    }

    /// Returns the freeze that is due on full disks. It is repeated, because it may be lost.
    pub(super) fn freeze(&mut self, now: Time) -> Option<ClusterCommand> {
        self.next_thaw_at = now + THAW_DELAY;
        if self.clock.is_frozen || self.clock.shortest_ttl.is_none() || now < self.next_freeze_at {
            return None;
        }
        self.next_freeze_at = now + PAUSE;
        Some(ClusterCommand::FreezeLeases)
    }

    /// Returns the thaw that is due while there is space.
    #[inline]
    pub(super) fn thaw(&mut self, now: Time) -> Option<ClusterCommand> {
        if !self.clock.is_frozen || now < self.next_thaw_at {
            return None;
        }
        self.next_thaw_at = now + PAUSE;
        Some(ClusterCommand::ThawLeases)
    }

    /// Notes that this node has become the leader, and counts from now on.
    pub(super) fn lead(&mut self) {
        self.last_iteration = None;
        self.counted = Duration::ZERO;
        self.in_flight = None;
        self.commit_time = Duration::ZERO;
        self.renewals = PendingRenewals::default();
    }

    #[inline]
    pub(super) fn note_write(&mut self) {
        self.has_write = true;
    }

    /// Notes a write of this iteration that grants or renews a lease.
    pub(super) fn note_lease(&mut self) {
        self.starts_lease = true;
    }

    /// Notes the TTL of a grant, which the store's clock does not know yet.
    pub(super) fn note_grant(&mut self, ttl_millis: u64) {
        self.renewals.add(ttl_millis);
    }

    /// Ends an iteration, after which the log ends at `last`.
    pub(super) fn follow_log(&mut self, last: Index, committed: Index, has_queued_writes: bool) {
        // A renewal may be among the writes that wait for the log to advance.
        if has_queued_writes && self.renewals.is_empty() {
            self.add_renewal();
        }
        self.renewals.follow_log(last, committed);
    }

    /// Notes a pending renewal. Only the store knows the TTL of each lease, so a renewal counts as
    /// one of the shortest.
    fn add_renewal(&mut self) {
        if let Some(ttl_millis) = self.clock.shortest_ttl {
            self.renewals.add(ttl_millis);
        }
    }

    /// Returns the time of the store's clock with everything that this leader has counted.
    pub(super) fn time_millis(&self) -> u64 {
        let in_flight = self.in_flight.map_or(0, |tick| tick.millis);
        self.clock.now.saturating_add(in_flight).saturating_add(self.counted_millis())
    }

    /// Returns the tick that the leader must propose now, in front of the writes of this iteration.
    pub(super) fn due(&mut self, now: Time) -> Option<ClusterCommand> {
        let starts_lease = std::mem::take(&mut self.starts_lease);
        let has_write = std::mem::take(&mut self.has_write);
        let gap = self.last_iteration.replace(now).map_or(Duration::ZERO, |last| now.since(last));

        // This runs in every iteration, in most clusters with nothing that waits for time.
        if !self.clock.is_awaited || self.clock.is_frozen {
            self.counted = Duration::ZERO;
            return None;
        }

        self.counted += self.renewals.count(gap.min(self.longest_gap));
        if starts_lease {
            self.add_renewal();
        }

        let millis = self.counted_millis();
        let precedes_lease = starts_lease && millis > 0;
        let is_in_flight = self.in_flight.is_some_and(|tick| now < tick.proposed_at + PAUSE);
        let precedes_batch = has_write && self.counted >= BATCH_INTERVAL;
        if precedes_lease || !is_in_flight && (precedes_batch || self.is_due_by_time(millis)) {
            return Some(self.take(now));
        }
        None
    }

    /// Replaces [`due`](Self::due) while no lease may expire. Drops the counted time, which a later
    /// tick would charge to the leases that are renewed meanwhile.
    pub(super) fn skip(&mut self, now: Time) {
        self.last_iteration = Some(now);
        self.counted = Duration::ZERO;
        if std::mem::take(&mut self.starts_lease) {
            self.add_renewal();
        }
    }

    /// Returns whether a tick of `millis` is due even without a write (rules 2 to 4).
    fn is_due_by_time(&self, millis: u64) -> bool {
        let time = self.clock.now.saturating_add(millis);
        self.clock.next_end.is_some_and(|end| end <= time)
            || self.regular_interval().is_some_and(|interval| self.counted >= interval)
            || self.counted >= IDLE_INTERVAL
    }

    /// Returns the time between the ticks that only inform the next leader (rule 4).
    fn regular_interval(&self) -> Option<Duration> {
        let usual = Duration::from_millis(self.clock.shortest_ttl?.div_ceil(TICKS_PER_TTL));
        Some(usual.max(self.commit_time * COMMITS_PER_TICK))
    }

    /// Notes an iteration in which renewals are rejected or held up. The time around it does not
    /// count.
    pub(super) fn pause(&mut self) {
        self.last_iteration = None;
    }

    /// Returns a tick with all time counted so far, for a leader that is about to step down.
    pub(super) fn flush(&mut self, now: Time) -> Option<ClusterCommand> {
        (self.clock.next_end.is_some() && self.counted_millis() > 0).then(|| self.take(now))
    }

    /// Moves the counted time into a tick.
    fn take(&mut self, now: Time) -> ClusterCommand {
        let millis = self.counted_millis();
        // The rest of a millisecond belongs to the next tick.
        self.counted -= Duration::from_millis(millis);

        let earlier = self.in_flight.map_or(0, |tick| tick.millis);
        self.in_flight =
            Some(InFlight { proposed_at: now, millis: earlier.saturating_add(millis) });
        ClusterCommand::Tick { millis }
    }

    fn counted_millis(&self) -> u64 {
        u64::try_from(self.counted.as_millis()).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEARTBEAT: Duration = Duration::from_millis(50);

    fn at(millis: u64) -> Time {
        Time::ZERO + Duration::from_millis(millis)
    }

    fn tick(millis: u64) -> ClusterCommand {
        ClusterCommand::Tick { millis }
    }

    /// Returns the ticks of a leader whose store has a lease until this time.
    fn awaited_until(end: u64) -> Ticks {
        let mut ticks = Ticks::new(HEARTBEAT);
        ticks.learn(Clock { next_end: Some(end), is_awaited: true, ..Clock::default() });
        assert_eq!(ticks.due(at(0)), None);
        ticks
    }

    /// Runs an iteration of the event loop every 50 ms.
    fn run(ticks: &mut Ticks, from: u64, to: u64) -> Vec<(u64, ClusterCommand)> {
        let iterations = (from..=to).step_by(50);
        iterations.filter_map(|now| ticks.due(at(now)).map(|tick| (now, tick))).collect()
    }

    #[test]
    fn a_store_without_leases_gets_no_tick() {
        let mut ticks = Ticks::new(HEARTBEAT);
        ticks.note_write();
        assert_eq!(run(&mut ticks, 0, 100_000), []);
        ticks.note_lease();
        assert_eq!(ticks.due(at(100_050)), None, "no time has been counted");
    }

    #[test]
    fn the_end_of_a_lease_causes_one_tick() {
        let mut ticks = awaited_until(1000);
        assert_eq!(run(&mut ticks, 50, 1500), [(1000, tick(1000))]);
        ticks.learn(Clock { now: 1000, next_end: Some(9000), ..ticks.clock });
        assert_eq!(ticks.time_millis(), 1500);
        assert_eq!(run(&mut ticks, 1550, 8950), []);
    }

    /// The tick belongs in front of a renewal, even if one is in flight: otherwise the renewed
    /// lease would begin in the past.
    #[test]
    fn every_renewal_has_a_tick_in_front() {
        let mut ticks = awaited_until(60_000);
        for now in [50, 100] {
            ticks.note_lease();
            assert_eq!(ticks.due(at(now)), Some(tick(50)));
        }
        assert_eq!(ticks.time_millis(), 100);
        assert_eq!(ticks.due(at(150)), None);
    }

    #[test]
    fn writes_cause_one_tick_a_second_and_silence_one_in_thirty() {
        let mut ticks = awaited_until(10_000_000);
        assert_eq!(run(&mut ticks, 50, 29_950), []);
        ticks.note_write();
        assert_eq!(ticks.due(at(29_950)), Some(tick(29_950)));
        ticks.learn(Clock { now: 29_950, ..ticks.clock });
        assert_eq!(run(&mut ticks, 30_000, 59_950), [(59_950, tick(30_000))]);
    }

    #[test]
    fn a_tick_is_due_after_a_tenth_of_the_shortest_ttl() {
        let mut ticks = awaited_until(60_000);
        ticks.learn(Clock { shortest_ttl: Some(5000), ..ticks.clock });
        assert_eq!(run(&mut ticks, 50, 1450), [(500, tick(500))], "only one is in flight");
        assert_eq!(ticks.flush(at(1450)), Some(tick(950)));
        assert_eq!(ticks.flush(at(1450)), None, "no time counts twice");
    }

    #[test]
    fn no_time_counts_until_the_thaw_is_applied() {
        let mut ticks = awaited_until(1000);
        ticks.learn(Clock { is_frozen: true, ..ticks.clock });
        assert_eq!(ticks.thaw(at(50)), Some(ClusterCommand::ThawLeases));
        ticks.note_lease();
        assert_eq!(run(&mut ticks, 50, 5000), []);
        ticks.learn(Clock { is_frozen: false, ..ticks.clock });
        assert_eq!(run(&mut ticks, 5050, 6500), [(6050, tick(1000))]);
    }

    #[test]
    fn a_pause_and_another_leaders_time_do_not_count() {
        let mut ticks = awaited_until(1000);
        assert_eq!(ticks.due(at(3_600_000)), None, "the process was paused for an hour");
        assert_eq!(ticks.time_millis(), 100);
        ticks.lead();
        assert_eq!(ticks.due(at(7_200_000)), None);
        assert_eq!(ticks.time_millis(), 0);
    }
}
