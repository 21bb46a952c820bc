//! The protobuf messages in etcd's files, with only the fields that this crate uses.
//!
//! A decoder skips the other fields. Signed numbers and enumerations are declared as `u64`, which
//! has the same encoding. `Lease` and `Role` are messages themselves.

use prost::Message;

/// `mvccpb.KeyValue`
#[derive(Message)]
pub(crate) struct KeyValue {
    #[prost(bytes, tag = 1)]
    pub(crate) key: Vec<u8>,
    #[prost(uint64, tag = 2)]
    pub(crate) create_revision: u64,
    #[prost(uint64, tag = 3)]
    pub(crate) mod_revision: u64,
    #[prost(uint64, tag = 4)]
    pub(crate) version: u64,
    #[prost(bytes, tag = 5)]
    pub(crate) value: Vec<u8>,
    #[prost(uint64, tag = 6)]
    pub(crate) lease: u64,
}

/// `authpb.User`
#[derive(Message)]
pub(crate) struct StoredUser {
    #[prost(string, tag = 1)]
    pub(crate) name: String,
    #[prost(bytes, tag = 2)]
    pub(crate) password: Vec<u8>,
    #[prost(string, repeated, tag = 3)]
    pub(crate) roles: Vec<String>,
    #[prost(message, optional, tag = 4)]
    pub(crate) options: Option<UserOptions>,
}

/// `authpb.UserAddOptions`
#[derive(Message)]
pub(crate) struct UserOptions {
    #[prost(bool, tag = 1)]
    pub(crate) no_password: bool,
}

/// `etcdserverpb.AlarmMember`
#[derive(Message)]
pub(crate) struct AlarmMember {
    #[prost(uint64, tag = 1)]
    pub(crate) member_id: u64,
    #[prost(uint64, tag = 2)]
    pub(crate) alarm: u64,
}

/// `walpb.Record`
#[derive(Message)]
pub(crate) struct WalRecord {
    #[prost(uint64, tag = 1)]
    pub(crate) kind: u64,
    #[prost(uint64, tag = 2)]
    pub(crate) checksum: u64,
    #[prost(bytes, tag = 3)]
    pub(crate) data: Vec<u8>,
}

/// `etcdserverpb.Metadata`
#[derive(Message)]
pub(crate) struct WalOwner {
    #[prost(uint64, tag = 1)]
    pub(crate) member_id: u64,
    #[prost(uint64, tag = 2)]
    pub(crate) cluster_id: u64,
}

/// `walpb.Snapshot`
#[derive(Message)]
pub(crate) struct WalSnapshot {
    #[prost(uint64, tag = 1)]
    pub(crate) index: u64,
}

/// `raftpb.HardState`
#[derive(Message)]
pub(crate) struct HardState {
    #[prost(uint64, tag = 1)]
    pub(crate) term: u64,
    #[prost(uint64, tag = 3)]
    pub(crate) commit: u64,
}

/// `raftpb.Entry`
#[derive(Message)]
pub(crate) struct Entry {
    #[prost(uint64, tag = 1)]
    pub(crate) kind: u64,
    #[prost(uint64, tag = 2)]
    pub(crate) term: u64,
    #[prost(uint64, tag = 3)]
    pub(crate) index: u64,
    #[prost(bytes, tag = 4)]
    pub(crate) data: Vec<u8>,
}

impl Entry {
    /// Returns whether `data` is a [`ConfChange`] rather than a request.
    pub(crate) fn changes_members(&self) -> bool {
        self.kind != 0
    }
}

/// `raftpb.ConfChange`
#[derive(Message)]
pub(crate) struct ConfChange {
    #[prost(uint64, tag = 2)]
    pub(crate) kind: u64,
    #[prost(uint64, tag = 3)]
    pub(crate) member_id: u64,
    #[prost(bytes, tag = 4)]
    pub(crate) context: Vec<u8>,
}

/// `snappb.Snapshot`, the content of a `.snap` file.
#[derive(Message)]
pub(crate) struct SnapFile {
    #[prost(uint64, tag = 1)]
    pub(crate) checksum: u64,
    /// An encoded [`RaftSnapshot`].
    #[prost(bytes, tag = 2)]
    pub(crate) snapshot: Vec<u8>,
}

/// `raftpb.Snapshot`
#[derive(Message)]
pub(crate) struct RaftSnapshot {
    #[prost(bytes, tag = 1)]
    pub(crate) v2_store: Vec<u8>,
    #[prost(message, optional, tag = 2)]
    pub(crate) metadata: Option<SnapshotMetadata>,
}

/// `raftpb.SnapshotMetadata`
#[derive(Message)]
pub(crate) struct SnapshotMetadata {
    #[prost(uint64, tag = 2)]
    pub(crate) index: u64,
}

/// `etcdserverpb.InternalRaftRequest`
#[derive(Message)]
pub(crate) struct InternalRequest {
    /// An encoded [`V2Request`].
    #[prost(bytes, tag = 2)]
    pub(crate) v2: Vec<u8>,
    #[prost(message, optional, tag = 1301)]
    pub(crate) publication: Option<Publication>,
}

/// The fields of `etcdserverpb.InternalRaftRequest` that change no key, lease, user or member. They
/// are optional, so that an empty one is encoded again.
#[derive(Message)]
pub(crate) struct HarmlessRequest {
    #[prost(uint64, optional, tag = 1)]
    id: Option<u64>,
    #[prost(bytes, optional, tag = 3)]
    range: Option<Vec<u8>>,
    #[prost(bytes, optional, tag = 10)]
    alarm: Option<Vec<u8>>,
    #[prost(bytes, optional, tag = 11)]
    lease_checkpoint: Option<Vec<u8>>,
    #[prost(bytes, optional, tag = 100)]
    header: Option<Vec<u8>>,
    #[prost(bytes, optional, tag = 1012)]
    authenticate: Option<Vec<u8>>,
    #[prost(bytes, optional, tag = 1013)]
    auth_status: Option<Vec<u8>>,
    #[prost(bytes, optional, tag = 1102)]
    auth_user_get: Option<Vec<u8>>,
    #[prost(bytes, optional, tag = 1106)]
    auth_user_list: Option<Vec<u8>>,
    #[prost(bytes, optional, tag = 1107)]
    auth_role_list: Option<Vec<u8>>,
    #[prost(bytes, optional, tag = 1202)]
    auth_role_get: Option<Vec<u8>>,
    #[prost(bytes, optional, tag = 1300)]
    cluster_version_set: Option<Vec<u8>>,
}

/// `membershippb.ClusterMemberAttrSetRequest`, with which a member of etcd 3.6 publishes its name.
#[derive(Message)]
pub(crate) struct Publication {
    #[prost(uint64, tag = 1)]
    pub(crate) member_id: u64,
    #[prost(message, optional, tag = 2)]
    pub(crate) attributes: Option<Attributes>,
}

/// `membershippb.Attributes`
#[derive(Message)]
pub(crate) struct Attributes {
    #[prost(bytes, tag = 1)]
    pub(crate) name: Vec<u8>,
    #[prost(bytes, repeated, tag = 2)]
    pub(crate) client_urls: Vec<Vec<u8>>,
}

/// `etcdserverpb.Request`
#[derive(Message)]
pub(crate) struct V2Request {
    #[prost(bytes, tag = 2)]
    pub(crate) method: Vec<u8>,
    #[prost(bytes, tag = 3)]
    pub(crate) path: Vec<u8>,
    #[prost(bytes, tag = 4)]
    pub(crate) value: Vec<u8>,
    #[prost(bytes, tag = 6)]
    pub(crate) previous_value: Vec<u8>,
    #[prost(uint64, tag = 7)]
    pub(crate) previous_index: u64,
    #[prost(bool, tag = 12)]
    pub(crate) is_recursive: bool,
}
