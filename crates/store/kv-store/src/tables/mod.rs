//! Replicated tables: the state of a cluster besides its keys.
//!
//! Small tables are here. The clock, the leases and the outcomes of writes are [`timed`]
//! tables, which have a [`journal`].
//! A small table has a number and some bytes. The state file and snapshots carry all tables without
//! knowing their content, so a new table changes no format. To add one, add a constant and a module
//! here.
//!
//! | number | table | since feature level |
//! | --- | --- | --- |
//! | 0 | the members of the cluster, as the caller writes them | 0 |
//! | 1 | [`cluster`]: the feature level, and the timeline | 1 |
//! | 2 | `kv_proto::MemberRecords`: members that were added, removed or moved | 1 |
//! | 3 | `kv_proto::ClusterSettings`: settings that all nodes follow | 3 |
//! | 4 | users and roles: see `auth` | 5 |
//! | 5 | the key that signs tokens; in neither the digest nor a backup | 5 |
//! | 6 | `kv_proto::keyring::Keyring`; in neither the digest nor a backup | 5 |
//! | 7 | `kv_proto::MemberProfiles`: names and URLs of members | 5 |
//! | 8 | `kv_proto::Alarms` | 5 |
//! | 9 | [`Tables::incomplete_revision`]; not replicated | 5 |
//! | 10 | the memory limits of members | 6 |
//! | 11 | issued certificates: see `auth` | 6; in backups 5 |
//! | 12 | `kv_proto::standby::Standby` | 8 |
//! | 13 | the names of the users and roles that a standby has mirrored | 8 |
//! | 14 | [quotas by prefix](crate::quotas): rules, and the states of prefixes | 9 |
//! | 64 | [`revision_time`]: the time of a backup; not replicated | 1 |
//! | 65 | the size of a snapshot for another node; not replicated | 1 |
//! | 66 | in a backup, the ids of the authorities; not replicated | 5 |
//! | 67 | in a backup, stand-ins for tables 5, 6 and 11: see `redaction`; not replicated | 5 |
//!
//! Invariants:
//! 1. An empty table is the same as a missing one.
//! 2. A table that nodes of feature level 0 do not know is never written while one of them is a
//!    member: an entry of the log raises the level first.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::{ClusterState, Timeline};

use kv_proto::Revision;
use kv_proto::standby::Standby;

use crate::codec::{Cursor, put_bytes, put_number};

pub(crate) mod cluster;
pub(crate) mod journal;
pub(crate) mod leases;
pub(crate) mod outcomes;
pub(crate) mod revision_time;
pub(crate) mod timed;

/// The minimum feature level of a restored or recovered state: the first that has the entry which
/// names a timeline. Members may restore the same backup with different releases, and must get the
/// same state, so only the first leader raises the level further.
const RESTORED_FEATURE_LEVEL: u32 = kv_proto::levels::ENVELOPE_LEVEL;

/// Identifies a table. The numbers are part of the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TableId(u64);

pub(crate) const MEMBERS: TableId = TableId(0);

pub(crate) const CLUSTER: TableId = TableId(1);

pub(crate) const MEMBER_RECORDS: TableId = TableId(2);

pub(crate) const SETTINGS: TableId = TableId(3);

pub(crate) const AUTH: TableId = TableId(4);

pub(crate) const TOKEN_KEY: TableId = TableId(5);

pub(crate) const KEYRING: TableId = TableId(6);

pub(crate) const PROFILES: TableId = TableId(7);

pub(crate) const ALARMS: TableId = TableId(8);

/// See [`Tables::incomplete_revision`]. Each replica decides it by itself, so it is no part of the
/// digest.
pub(crate) const INCOMPLETE_REVISION: TableId = TableId(9);

pub(crate) const MEMORY_LIMITS: TableId = TableId(10);

pub(crate) const CERTIFICATES: TableId = TableId(11);

pub(crate) const STANDBY: TableId = TableId(12);

pub(crate) const MIRRORED_NAMES: TableId = TableId(13);

pub(crate) const QUOTAS: TableId = TableId(14);

pub(crate) const REVISION_TIME: TableId = TableId(64);

/// The index of a snapshot, and the size of its state. Versions 0.1.1 and 0.1.2 store it like any
/// table, and pass it on in their own snapshots, so it counts only at that index.
pub(crate) const SNAPSHOT_SIZE: TableId = TableId(65);

/// In a backup: the ids of the authorities whose keys are left out, with spaces between them.
pub(crate) const AUTHORITY_IDS: TableId = TableId(66);

pub(crate) const STAND_INS: TableId = TableId(67);

/// All tables. A clone is cheap: the writer gets one whenever a table changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tables(Arc<BTreeMap<TableId, Vec<u8>>>);

impl Tables {
    /// The revision of which some deletions were removed for want of space; 0 if there is none.
    pub(crate) fn incomplete_revision(&self) -> Revision {
        Revision::new(Cursor(self.get(INCOMPLETE_REVISION)).number().unwrap_or(0))
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.0.values().map(|bytes| bytes.len() as u64).sum()
    }

    /// Only the members, from a format without other tables.
    pub(crate) fn of_members(bytes: &[u8]) -> Self {
        let mut tables = Self::default();
        tables.set(MEMBERS, bytes.to_vec());
        tables
    }

    /// The bytes of a table; none if there is no such table.
    pub(crate) fn get(&self, id: TableId) -> &[u8] {
        self.0.get(&id).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn set(&mut self, id: TableId, bytes: Vec<u8>) {
        let tables = Arc::make_mut(&mut self.0);
        if bytes.is_empty() {
            tables.remove(&id);
        } else {
            tables.insert(id, bytes);
        }
    }

    /// Decodes the table of the cluster. Returns `None` if it is invalid.
    pub(crate) fn cluster(&self) -> Option<ClusterState> {
        ClusterState::decode(self.get(CLUSTER))
    }

    /// Decodes the state of a standby. Returns `None` if that table is missing or invalid.
    pub(crate) fn standby(&self) -> Option<Standby> {
        Standby::decode(self.0.get(&STANDBY)?)
    }

    /// Returns whether `id` is the one table in which `other` differs.
    pub(crate) fn differs_only_in(&self, id: TableId, other: &Self) -> bool {
        let is_another = |(table, _): &(&TableId, &Vec<u8>)| **table != id;
        self.get(id) != other.get(id)
            && self.0.iter().filter(is_another).eq(other.0.iter().filter(is_another))
    }

    /// Makes this the state of a new cluster: without members, and with a timeline that has yet to
    /// be named. Raises the feature level to that of the entry which names it.
    pub(crate) fn begin_cluster(&mut self) {
        self.set(MEMBERS, Vec::new());
        self.set(MEMBER_RECORDS, Vec::new());
        self.set(PROFILES, Vec::new());
        self.set(ALARMS, Vec::new());
        self.set(MEMORY_LIMITS, Vec::new());
        self.set(REVISION_TIME, Vec::new());
        self.set(AUTHORITY_IDS, Vec::new());
        self.set(STAND_INS, Vec::new());
        self.set(TOKEN_KEY, Vec::new());
        // The new timeline jumps to another revision, so no mirror could continue.
        self.set(STANDBY, Vec::new());
        self.set(MIRRORED_NAMES, Vec::new());

        let before = self.cluster().unwrap_or_default();
        let feature_level = before.feature_level.max(RESTORED_FEATURE_LEVEL);
        let cluster = ClusterState { feature_level, timeline: Timeline::Awaited, ..before };
        self.set(CLUSTER, cluster.encode());
    }

    /// Appends all tables: their count, then the number and the bytes of each, in order.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_number(self.0.len() as u64, out);
        for (id, bytes) in &*self.0 {
            put_number(id.0, out);
            put_bytes(bytes, out);
        }
    }

    /// Decodes all tables. They must take up all of `bytes`.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut cursor = Cursor(bytes);
        let mut tables = BTreeMap::new();
        for _ in 0..cursor.number()? {
            let id = TableId(cursor.number()?);
            let bytes = cursor.bytes()?;
            let is_in_order = tables.last_key_value().is_none_or(|(last, _)| *last < id);
            if bytes.is_empty() || !is_in_order {
                return None;
            }
            tables.insert(id, bytes.to_vec());
        }

        cursor.is_empty().then(|| Self(Arc::new(tables)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tables(all: &[(TableId, &[u8])]) -> Tables {
        let mut tables = Tables::default();
        for (id, bytes) in all {
            tables.set(*id, bytes.to_vec());
        }
        tables
    }

    #[test]
    fn tables_come_back_those_that_are_not_known_too() {
        let later = TableId(300);
        for tables in [
            Tables::default(),
            tables(&[(MEMBERS, b"three")]),
            tables(&[(later, b"of a later release"), (MEMBERS, b"three"), (CLUSTER, b"\x01")]),
        ] {
            let mut bytes = Vec::new();
            tables.encode(&mut bytes);
            assert_eq!(Tables::decode(&bytes), Some(tables));
            for cut in 0..bytes.len() {
                assert_eq!(Tables::decode(&bytes[..cut]), None, "cut at {cut}");
            }
            bytes.push(0);
            assert_eq!(Tables::decode(&bytes), None, "one byte more");
        }
    }

    #[test]
    fn a_table_without_bytes_is_not_there() {
        assert_eq!(tables(&[(CLUSTER, b"x"), (CLUSTER, b"")]), Tables::default());
    }

    #[test]
    fn tables_out_of_order_or_twice_are_refused() {
        let bytes = |ids: [u8; 2]| [2, ids[0], 1, b'a', ids[1], 1, b'b'];
        assert!(Tables::decode(&bytes([0, 1])).is_some());
        assert_eq!(Tables::decode(&bytes([1, 0])), None);
        assert_eq!(Tables::decode(&bytes([1, 1])), None);
    }
}
