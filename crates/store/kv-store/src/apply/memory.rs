//! The memory of the store, and the limits that the members have announced for it.
//!
//! Memory is counted, not measured: an allocator keeps memory that was freed, so the resident size
//! of a process would never clear an alarm.

use std::collections::BTreeMap;

use super::alarms::{Pressure, less_margin};
use super::history_share;
use crate::codec::{Cursor, put_number};
use crate::store::Store;
use crate::tables::MEMORY_LIMITS;

/// The memory that is counted for each lease.
pub(super) const LEASE_BYTES: u64 = 80;

impl Store {
    /// The memory of the keys, the leases and the history, approximately. Caches and buffers have
    /// limits of their own.
    pub fn memory_bytes(&self) -> u64 {
        self.current_memory_bytes() + self.links.memory_bytes()
    }

    pub(crate) fn current_memory_bytes(&self) -> u64 {
        self.index.memory_bytes() + LEASE_BYTES * self.replicated.timed.leases.len() as u64
    }

    /// Sets the [memory](Self::memory_bytes) above which an [alarm is due](Self::due_alarm), and
    /// the member whose limit that is. A store opens without such a limit.
    pub fn limit_memory(&mut self, member: u64, bytes: u64) {
        self.local.memory_limit_member = member;
        self.local.memory_limit_bytes = bytes;
    }

    pub fn memory_limit_member(&self) -> u64 {
        self.local.memory_limit_member
    }

    pub fn memory_limit_bytes(&self) -> u64 {
        self.local.memory_limit_bytes
    }

    /// Returns true within the margin in which an alarm would not clear itself.
    pub(crate) fn is_near_memory_limit(&self) -> bool {
        self.memory_bytes() > less_margin(self.local.memory_limit_bytes)
    }

    /// Returns the memory that the history may take: its share of the limit, if that is less than
    /// it was [given](Self::keep_memory).
    pub(crate) fn history_memory_limit(&self) -> u64 {
        let given = self.links.max_memory_bytes;
        let limit = self.local.memory_limit_bytes;
        let current = self.current_memory_bytes();
        let pressure = self.pressure(self.memory_bytes(), limit);

        // An unlimited history is shortened only to clear the alarm. Its clients may need a put to
        // compact it, as Kubernetes does. A standby has no such clients yet.
        let compaction_clears_alarm =
            pressure == Pressure::HoldsAlarm && self.pressure(current, limit) == Pressure::Normal;
        if given == u64::MAX && !compaction_clears_alarm && !self.is_closed_standby() {
            return given;
        }

        given.min(self.history_memory_share())
    }

    /// Returns the history's share of the memory limit.
    pub(crate) fn history_memory_share(&self) -> u64 {
        let limit = self.local.memory_limit_bytes;
        history_share(limit, self.current_memory_bytes(), self.pressure(self.memory_bytes(), limit))
    }

    /// The limits that members have announced, by their ids.
    pub fn memory_limits(&self) -> BTreeMap<u64, u64> {
        let mut cursor = Cursor(self.tables.get(MEMORY_LIMITS));
        std::iter::from_fn(|| cursor.number().zip(cursor.number())).collect()
    }

    pub(super) fn note_memory_limit(&mut self, member: u64, limit_bytes: u64) {
        let mut limits = self.memory_limits();
        limits.insert(member, limit_bytes);
        limits.retain(|id, _| !self.replicated.member_records.is_removed(*id));

        let mut bytes = Vec::new();
        for (id, limit) in limits {
            put_number(id, &mut bytes);
            put_number(limit, &mut bytes);
        }

        self.replicated.digest.bytes(&bytes);
        self.set_table(MEMORY_LIMITS, bytes);
        self.local.member_changes += 1;
    }
}
