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

impl Store {
    pub fn alarms(&self) -> &Alarms {
        &self.alarms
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
        clears_itself: bool,
    ) -> Option<AlarmCommand> {
        // The first size is an upper bound, and costs nothing.
        let exceeds = |bytes| {
            self.index.live_bytes() + self.links.size_bytes() > bytes && self.size_in_use() > bytes
        };
        let kind = Alarm::NoSpace;
        if self.alarms.has(kind) {
            let is_needed = exceeds(less_margin(quota_bytes)) || self.lacks_memory();
            return self.alarms.clearing().filter(|_| !is_needed);
        }
        // The keys of a compacted deletion count until they are swept.
        let shrinks = self.index.oldest_unswept().is_some_and(|at| at <= self.links.compacted());
        if !shrinks && exceeds(quota_bytes) {
            return Some(AlarmCommand::Raise { kind, member, clears_itself });
        }
        let raise =
            AlarmCommand::Raise { kind, member: self.memory_limit_member, clears_itself: true };
        (self.memory_bytes() > self.memory_limit_bytes).then_some(raise)
    }

    /// Returns whether the alarm is raised, and this size keeps it from clearing itself.
    pub(crate) fn holds_alarm(&self, bytes: u64, limit_bytes: u64) -> bool {
        self.alarms.has(Alarm::NoSpace) && bytes > less_margin(limit_bytes)
    }

    pub(crate) fn lacks_memory(&self) -> bool {
        self.holds_alarm(self.memory_bytes(), self.memory_limit_bytes)
    }

    pub(super) fn change_alarms(&mut self, command: AlarmCommand) -> Result<(), RpcError> {
        self.alarms.apply(command)?;
        let bytes = self.alarms.encode()?;
        self.digest.bytes(&bytes);
        self.set_table(ALARMS, bytes);
        Ok(())
    }

    #[cold]
    pub(super) fn check_alarms(&self, write: &Write<'_>) -> Result<(), RpcError> {
        let gravest = self.alarms.iter().next_back().filter(|_| write.may_grow());
        gravest.map_or(Ok(()), |(kind, _)| Err(RpcError::Alarm(kind)))
    }
}

pub(super) fn less_margin(limit_bytes: u64) -> u64 {
    limit_bytes - limit_bytes / MARGIN_DIVISOR
}

/// Returns the part of a limit that the history may take beside the `current` keys: half of the
/// rest. A compaction is final and for all nodes, so it is not worth a little room, unless that
/// clears the alarm which this limit `holds`.
pub(crate) fn history_share(limit_bytes: u64, current_bytes: u64, holds: bool) -> u64 {
    let usual = || (limit_bytes.saturating_sub(current_bytes) / 2).max(limit_bytes / 16);
    let to_clear = less_margin(limit_bytes).checked_sub(current_bytes).filter(|_| holds);
    to_clear.map_or_else(usual, |room_bytes| room_bytes / 2)
}
