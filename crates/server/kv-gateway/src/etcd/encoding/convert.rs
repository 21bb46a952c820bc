//! Converts numbers, keys and values between this API and the native protocol.

use kv_proto::{KeyValue, LeaseId, Revision};
use prost::bytes::Bytes;

/// Returns a revision as a client gets it.
pub(crate) fn revision(revision: Revision) -> i64 {
    signed(revision.get())
}

/// Returns a revision that a client asks for. 0 and below stand for none.
pub(crate) fn asked_revision(revision: i64) -> Option<Revision> {
    u64::try_from(revision).ok().filter(|revision| *revision > 0).map(Revision::new)
}

/// Converts a count. No store counts as far as 2^63.
pub(crate) fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// Returns the lease of a client's number, which may be negative.
pub(crate) fn lease(id: i64) -> LeaseId {
    LeaseId::new(id.cast_unsigned())
}

/// Returns the client's number of a lease.
pub(crate) fn lease_number(lease: LeaseId) -> i64 {
    lease.get().cast_signed()
}

/// Converts a pair without copying its key or value.
pub(crate) fn key_value(pair: KeyValue) -> etcd_messages::KeyValue {
    etcd_messages::KeyValue {
        key: Bytes::from_owner(pair.key),
        create_revision: revision(pair.create_revision),
        mod_revision: revision(pair.mod_revision),
        version: signed(pair.version),
        value: Bytes::from_owner(pair.value),
        lease: pair.lease.map_or(0, lease_number),
    }
}

pub(crate) fn key_values(pairs: Vec<KeyValue>) -> Vec<etcd_messages::KeyValue> {
    pairs.into_iter().map(key_value).collect()
}
