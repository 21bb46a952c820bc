//! The messages of etcd's API that an import uses, with only the fields that it needs.
//!
//! etcd declares most numbers as `int64`, which has the same encoding as `uint64`.

use prost::Message;

#[derive(Message)]
pub(super) struct RangeRequest {
    #[prost(bytes, tag = 1)]
    pub(super) key: Vec<u8>,
    #[prost(bytes, tag = 2)]
    pub(super) range_end: Vec<u8>,
    #[prost(uint64, tag = 3)]
    pub(super) limit: u64,
    #[prost(uint64, tag = 4)]
    pub(super) revision: u64,
    #[prost(bool, tag = 8)]
    pub(super) keys_only: bool,
    #[prost(bool, tag = 9)]
    pub(super) count_only: bool,
    #[prost(uint64, tag = 10)]
    pub(super) min_mod_revision: u64,
}

#[derive(Message)]
pub(super) struct RangeResponse {
    #[prost(message, required, tag = 1)]
    pub(super) header: Header,
    #[prost(message, repeated, tag = 2)]
    pub(super) kvs: Vec<KeyValue>,
    #[prost(bool, tag = 3)]
    pub(super) more: bool,
}

#[derive(Message)]
pub(super) struct Header {
    #[prost(uint64, tag = 3)]
    pub(super) revision: u64,
}

#[derive(Message)]
pub(super) struct KeyValue {
    #[prost(bytes, tag = 1)]
    pub(super) key: Vec<u8>,
    #[prost(uint64, tag = 2)]
    pub(super) create_revision: u64,
    #[prost(uint64, tag = 3)]
    pub(super) mod_revision: u64,
    #[prost(uint64, tag = 4)]
    pub(super) version: u64,
    #[prost(bytes, tag = 5)]
    pub(super) value: Vec<u8>,
    #[prost(uint64, tag = 6)]
    pub(super) lease: u64,
}

#[derive(Message)]
pub(super) struct LeasesResponse {
    #[prost(message, repeated, tag = 2)]
    pub(super) leases: Vec<LeaseId>,
}

/// Both `LeaseStatus` and `LeaseTimeToLiveRequest`.
#[derive(Message)]
pub(super) struct LeaseId {
    #[prost(uint64, tag = 1)]
    pub(super) id: u64,
}

#[derive(Message)]
pub(super) struct TimeToLiveResponse {
    /// 0 if the lease has just ended.
    #[prost(int64, tag = 4)]
    pub(super) granted_seconds: i64,
}

#[derive(Clone, Message)]
#[prost(skip_debug)]
pub(super) struct AuthenticateRequest {
    #[prost(string, tag = 1)]
    pub(super) name: String,
    #[prost(string, tag = 2)]
    pub(super) password: String,
}

#[derive(Message)]
pub(super) struct AuthenticateResponse {
    #[prost(string, tag = 2)]
    pub(super) token: String,
}

#[derive(Message)]
pub(super) struct AuthStatusResponse {
    #[prost(bool, tag = 2)]
    pub(super) is_enabled: bool,
    #[prost(uint64, tag = 3)]
    pub(super) revision: u64,
}

/// The list of users, or of roles.
#[derive(Message)]
pub(super) struct Names {
    #[prost(string, repeated, tag = 2)]
    pub(super) names: Vec<String>,
}

#[derive(Message)]
pub(super) struct SnapshotResponse {
    #[prost(bytes, tag = 3)]
    pub(super) blob: Vec<u8>,
}
