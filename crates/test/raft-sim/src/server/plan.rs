//! [`Plan`]: everything that a seed draws before a run begins.

use std::time::Duration;

use kv_node::apply::Thresholds;
use kv_node::maintenance::Policy;
use kv_node::reads::ReadLimits;
use kv_proto::levels::{MIN_FEATURE_LEVEL, QUOTA_LEVEL, STANDBY_LEVEL};
use kv_proto::{ClusterSettings, FEATURE_LEVEL, Setting};
use raft_core::Limits;
use raft_driver::replica::{FullDiskBudget, LogRetention};

use super::driver_mutations::{DriverMutation, Mistake};
use super::faults::ServerFault;
use crate::faults::{Fault, Faults};
use crate::rng::Rng;
use crate::scenario::NetworkTraits;

#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "a seed draws each of them independently")]
pub struct Plan {
    pub seed: u64,
    /// How many nodes there are; all of them vote.
    pub nodes: usize,
    /// Number of further nodes, which an operator can add as members. If it is zero, the members do
    /// not change.
    pub spares: usize,
    /// How long faults are injected.
    pub span: Duration,
    pub fault_kinds: Vec<ServerFault>,
    /// The faults of individual messages.
    pub faults: Faults,
    pub network: NetworkTraits,
    /// The mean time between two faults.
    pub gap: Duration,
    pub workload: Workload,
    pub sizes: Sizes,
    /// The number of nodes whose disks stay full during the first stage of the recovery.
    pub left_full: usize,
    /// Whether the clients are silent in the end, until the store has forgotten them.
    pub has_long_silence: bool,
    /// Whether an administrator adds users, and keeps changing their rights.
    pub has_users: bool,
    /// Whether an operator keeps changing the limits of the history and the quota.
    pub changes_settings: bool,
    /// Whether an operator keeps changing quotas by prefix.
    pub has_quotas: bool,
    pub policy: Policy,
    /// The feature level at which the first release of each initial member stops: see `upgrade`.
    pub levels: Vec<u32>,
    /// The level to which a leader of the current release raises its cluster by itself.
    pub floor: u32,
    /// The mean time of a slice of background work. Long ones let sweeps and reads meet faults.
    pub slice_time: Duration,
    /// Set if the cluster begins as a standby.
    pub standby: Option<StandbyPlan>,
    /// An injected bug, to test that the simulation finds it.
    pub mistake: Option<Mistake>,
}

#[derive(Clone, Copy, Debug)]
pub struct StandbyPlan {
    /// The number of requests that the source executes before the mirrors start.
    pub earlier_writes: u64,
    /// Every switch before this time is cancelled.
    pub opens_after: Duration,
    /// Whether a promotion opens the standby, instead of a switch.
    pub promotes: bool,
    /// An injected bug: the mirrors follow only the first change of each revision.
    pub loses_changes: bool,
}

#[derive(Clone, Debug)]
pub struct Workload {
    pub clients: usize,
    pub keys: u8,
    /// The mean time between a response and the next request.
    pub think: Duration,
    /// How long a client waits for a response.
    pub timeout: Duration,
    /// The share of reads, in thousandths.
    pub read_per_mille: u64,
    /// The share of writes with an identity, in thousandths.
    pub identified_per_mille: u64,
    /// The share of requests that a follower is to forward, in thousandths.
    pub forwarded_per_mille: u64,
    /// Whether the store's clock occasionally jumps ahead by minutes.
    pub skips_time: bool,
    /// The longest value, in bytes.
    pub value_bytes: u64,
}

/// The size limits: small enough that each one is reached, and scaled to the log's reserve in the
/// proportions of a real server.
#[derive(Clone, Debug)]
pub struct Sizes {
    /// The limits of the Raft core.
    pub limits: Limits,
    /// How much of the log is kept.
    pub keep: LogRetention,
    /// How many bytes of commands a node accepts on a full disk.
    pub full_disk_budget: FullDiskBudget,
    /// The size of a log segment.
    pub segment_bytes: u64,
    /// The size of the log's reserve.
    pub reserve_bytes: u64,
    /// How many revisions are kept.
    pub revisions: u64,
    /// How long revisions are kept. Zero means for ever.
    pub keep_time: Duration,
    /// With a limit, the quota and the disks shorten the history too.
    pub history_bytes: u64,
    pub quota_bytes: u64,
    /// The memory budget for responses.
    pub memory_bytes: u64,
    pub cache_bytes: u64,
    pub token_ttl: Duration,
    pub thresholds: Thresholds,
    pub write_window_bytes: u64,
}

/// The size of the log's reserve, in bytes.
const RESERVE: usize = 128 << 10;

/// From this seed on, every fifth one runs a standby, and the one after it has quotas by prefix.
/// Most hunts for mistakes use the lower seeds, and need their clients' writes.
const FIRST_SPECIAL_SEED: u64 = 1000;

impl Plan {
    /// Draws a plan. The order of the draws defines what each seed means.
    pub fn draw(seed: u64) -> Self {
        let mut rng = Rng::new(seed, "plan");
        let nodes = rng.pick(&[1, 3, 3, 3, 3, 5]);
        let millis = Duration::from_millis;

        let fault_kinds = ServerFault::ALL.into_iter().filter(|_| rng.chance(600)).collect();
        let kinds = [Fault::Loss, Fault::Duplication, Fault::Reordering, Fault::Delays];
        let faults = kinds.into_iter().filter(|_| rng.coin()).collect();
        let network = NetworkTraits {
            delay_min: Duration::from_micros(50),
            delay_max: millis(rng.pick(&[1, 3, 20])),
            loss_per_mille: rng.pick(&[5, 50, 150]),
            duplication_per_mille: rng.pick(&[5, 50]),
            late_per_mille: rng.pick(&[2, 20]),
        };

        let spares = rng.pick(&[0, 0, 1, 2]);
        // These are the levels below the floor at which a cluster of 0.5.0 runs.
        let older = rng.chance(250).then(|| rng.pick(&[6, 7, 8]));
        let levels = (0..nodes).map(|_| older.filter(|_| rng.chance(700)).unwrap_or(FEATURE_LEVEL));
        let levels: Vec<_> = levels.collect();

        let mut plan = Self {
            seed,
            nodes,
            spares,
            span: Duration::from_secs(rng.pick(&[5, 10, 20])),
            fault_kinds,
            faults,
            network,
            gap: millis(rng.pick(&[300, 1000, 3000])),
            workload: Workload::draw(&mut rng),
            sizes: Sizes::draw(&mut rng),
            // Disks stay full only with fixed members, where it is clear which nodes a write needs.
            left_full: if spares == 0 { rng.place(nodes + 1) } else { 0 },
            has_long_silence: rng.chance(40),
            has_users: rng.chance(400),
            levels,
            floor: MIN_FEATURE_LEVEL,
            slice_time: Duration::from_micros(rng.pick(&[300, 5_000, 40_000])),
            changes_settings: rng.chance(300),
            has_quotas: seed >= FIRST_SPECIAL_SEED && seed % 5 == 1,
            policy: Policy {
                keeps_alarms: rng.chance(200),
                compaction_interval: Duration::from_secs(rng.pick(&[0, 0, 3])),
                memory_bytes: rng.chance(100).then(|| rng.pick(&[4 << 10, 16 << 10])),
                keeps_extra_log: false,
            },
            standby: None,
            mistake: None,
        };

        if seed >= FIRST_SPECIAL_SEED && seed.is_multiple_of(5) {
            plan.standby = Some(StandbyPlan {
                earlier_writes: rng.pick(&[0, 50]),
                opens_after: plan.span * rng.pick(&[2, 3, 8]) / 4,
                promotes: rng.chance(300),
                loses_changes: false,
            });
            plan.has_long_silence = false;
        }

        if older.is_some() && plan.standby.is_some() {
            plan.treat_as_next_level(STANDBY_LEVEL);
        } else if older.is_some() && plan.has_quotas {
            plan.treat_as_next_level(QUOTA_LEVEL);
        }
        plan
    }

    /// Lowers the floor, so that this level is one that the older members lack, and that only its
    /// commands request.
    fn treat_as_next_level(&mut self, next: u32) {
        self.floor = next - 1;
        for level in self.levels.iter_mut().filter(|level| **level < FEATURE_LEVEL) {
            *level = self.floor;
        }
    }

    pub(super) fn has(&self, mutation: DriverMutation) -> bool {
        self.mistake == Some(Mistake::Driver(mutation))
    }
}

impl Workload {
    fn draw(rng: &mut Rng) -> Self {
        Self {
            clients: rng.pick(&[2, 5, 12]),
            keys: rng.pick(&[2, 4, 6]),
            think: Duration::from_millis(rng.pick(&[5, 20, 80])),
            timeout: Duration::from_millis(rng.pick(&[100, 1000, 5000])),
            read_per_mille: rng.pick(&[100, 400]),
            identified_per_mille: rng.pick(&[0, 500, 900]),
            forwarded_per_mille: rng.pick(&[0, 100, 500]),
            skips_time: rng.chance(300),
            value_bytes: rng.pick(&[30, 300, 3000]),
        }
    }
}

impl Sizes {
    fn draw(rng: &mut Rng) -> Self {
        let limits = Limits {
            max_append_bytes: rng.pick(&[2 << 10, 16 << 10]),
            max_inflight_messages: rng.pick(&[2, 32]),
            max_inflight_bytes: RESERVE / 2,
            max_uncommitted_bytes: rng.pick(&[16 << 10, 4 * RESERVE]),
            max_cached_bytes: rng.pick(&[0, 4 << 10, RESERVE / 2]),
            ..Limits::default()
        };

        Self {
            limits,
            keep: LogRetention { entries: rng.pick(&[0, 10, 100]), bytes: rng.pick(&[0, 1 << 20]) },
            full_disk_budget: FullDiskBudget {
                held_bytes: RESERVE / 2,
                earlier_bytes: RESERVE / 8,
            },
            segment_bytes: rng.pick(&[16 << 10, RESERVE as u64]),
            reserve_bytes: RESERVE as u64,
            revisions: rng.pick(&[5, 100, 10_000]),
            keep_time: Duration::from_secs(rng.pick(&[0, 0, 2])),
            history_bytes: rng.pick(&[u64::MAX, u64::MAX, u64::MAX, 1 << 30]),
            quota_bytes: rng.pick(&[u64::MAX, u64::MAX, u64::MAX, 8 << 10, 32 << 10]),
            memory_bytes: rng.pick(&[2 << 10, 8 << 10, 1 << 30]),
            cache_bytes: rng.pick(&[0, 4 << 10, 16 << 10]),
            token_ttl: Duration::from_secs(rng.pick(&[1, 3600])),
            thresholds: Thresholds {
                swept_keys: rng.pick(&[1, 1, 2, 1024]),
                slice_keys: rng.pick(&[1, 3, 4096]),
                reads: ReadLimits {
                    small_bytes: 600,
                    small_headroom_bytes: rng.pick(&[1 << 10, 1 << 20]),
                    long_reads: rng.pick(&[1, 16]),
                },
            },
            write_window_bytes: rng.pick(&[1, 4 << 10, 2 << 20]),
        }
    }

    pub(super) fn flags(&self) -> ClusterSettings {
        let millis = |time: Duration| time.as_millis().try_into().unwrap_or(u64::MAX);
        let flags = [
            (Setting::KeepRevisions, self.revisions),
            (Setting::KeepTime, millis(self.keep_time)),
            (Setting::KeepSize, self.history_bytes),
            (Setting::KeepMemory, u64::MAX),
            (Setting::LogKeepEntries, self.keep.entries),
            (Setting::LogKeepSize, self.keep.bytes),
            (Setting::Quota, self.quota_bytes),
            (Setting::MaxAnswerMemory, self.memory_bytes),
            (Setting::CacheSize, self.cache_bytes),
            (Setting::AuthTokenTtl, millis(self.token_ttl)),
        ];
        flags.into_iter().collect()
    }
}
