//! Alarms, and the quota and the memory limit that raise one.
//!
//! Replicas remove compacted versions at their own pace, so they may disagree about the size of the
//! store. No result depends on that size: the leader measures its own, and proposes an alarm.

use kv_proto::admin::Alarm;
use kv_proto::{AlarmCommand, Alarms, RpcError, Write};

use crate::store::Store;
use crate::tables::ALARMS;

/// An alarm clears itself only below its limit less this fraction of it, so that it does not flap.
const MARGIN_DIVISOR: u64 = 20;

/// How a size relates to the `NoSpace` alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pressure {
    Normal,
    /// The alarm is raised, and this size keeps it from clearing itself.
    HoldsAlarm,
}

/// How an alarm for the quota ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlarmClearing {
    /// The alarm clears itself once the store has shrunk enough.
    Automatic,
    /// The alarm stays until an operator disarms it.
    Manual,
}

impl Store {
    pub fn alarms(&self) -> &Alarms {
        &self.replicated.alarms
    }

    /// The approximate size of all versions that can be read, with their keys and metadata.
    pub fn size_in_use(&self) -> u64 {
        self.index.live_bytes() + self.links.readable_bytes()
    }

    /// Returns the change of the alarms that `quota_bytes` and the [memory
    /// limit](Self::limit_memory) call for. An alarm for the quota names `member`. One for memory
    /// names the member that lacks it, and always clears itself.
    pub fn due_alarm(
        &self,
        quota_bytes: u64,
        member: u64,
        clearing: AlarmClearing,
    ) -> Option<AlarmCommand> {
        // With quotas by prefix, a compaction makes space first, so only current keys count.
        let history_gives_way = self.has_quota_rules();
        let exceeds = |bytes| {
            if history_gives_way { self.index.live_bytes() > bytes } else { self.is_above(bytes) }
        };

        let kind = Alarm::NoSpace;
        if self.replicated.alarms.has(kind) {
            let is_needed = exceeds(less_margin(quota_bytes)) || self.lacks_memory();
            return self.replicated.alarms.clearing().filter(|_| !is_needed);
        }

        // The keys of a compacted deletion count until they are swept.
        let is_freed = |deleted_at| history_gives_way || deleted_at <= self.links.compacted();
        let shrinks = self.index.oldest_unswept().is_some_and(is_freed);
        if !shrinks && exceeds(quota_bytes) {
            let clears_itself = clearing == AlarmClearing::Automatic;
            return Some(AlarmCommand::Raise { kind, member, clears_itself });
        }

        let raise = AlarmCommand::Raise {
            kind,
            member: self.local.memory_limit_member,
            clears_itself: true,
        };
        let memory_bytes =
            if history_gives_way { self.current_memory_bytes() } else { self.memory_bytes() };
        (memory_bytes > self.local.memory_limit_bytes).then_some(raise)
    }

    /// Returns whether the [size in use](Self::size_in_use) exceeds `bytes`.
    pub fn is_above(&self, bytes: u64) -> bool {
        // The first size is an upper bound, and costs nothing.
        self.index.live_bytes() + self.links.size_bytes() > bytes && self.size_in_use() > bytes
    }

    pub(crate) fn pressure(&self, bytes: u64, limit_bytes: u64) -> Pressure {
        if self.replicated.alarms.has(Alarm::NoSpace) && bytes > less_margin(limit_bytes) {
            Pressure::HoldsAlarm
        } else {
            Pressure::Normal
        }
    }

    /// Returns whether the memory in use keeps the alarm from clearing itself.
    pub(crate) fn lacks_memory(&self) -> bool {
        self.pressure(self.memory_bytes(), self.local.memory_limit_bytes) == Pressure::HoldsAlarm
    }

    pub(super) fn change_alarms(&mut self, command: AlarmCommand) -> Result<(), RpcError> {
        self.replicated.alarms.apply(command)?;
        let bytes = self.replicated.alarms.encode()?;
        self.replicated.digest.bytes(&bytes);
        self.set_table(ALARMS, bytes);
        Ok(())
    }

    /// Rejects a write that may grow the store while an alarm is raised.
    #[cold]
    pub(super) fn check_alarms(&self, write: &Write<'_>) -> Result<(), RpcError> {
        let gravest = self.replicated.alarms.iter().next_back().filter(|_| write.may_grow());
        gravest.map_or(Ok(()), |(kind, _)| Err(RpcError::Alarm(kind)))
    }
}

/// Returns the size up to which an alarm for this limit clears itself.
pub(crate) fn less_margin(limit_bytes: u64) -> u64 {
    limit_bytes - limit_bytes / MARGIN_DIVISOR
}

/// Returns the part of a limit that the history may take: half of what the current keys leave.
pub(crate) fn history_share(limit_bytes: u64, current_bytes: u64, pressure: Pressure) -> u64 {
    // If a shorter history clears the alarm, compact as far as that takes.
    if pressure == Pressure::HoldsAlarm
        && let Some(free_bytes) = less_margin(limit_bytes).checked_sub(current_bytes)
    {
        return free_bytes / 2;
    }

    // A compaction is irreversible and affects all nodes, so the share has a minimum.
    let free_bytes = limit_bytes.saturating_sub(current_bytes);
    (free_bytes / 2).max(limit_bytes / 16)
}
