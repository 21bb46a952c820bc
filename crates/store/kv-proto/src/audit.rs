//! The audit log: who changed what, from where and when.
//!
//! Every node keeps its own audit log, from the moment that the cluster gets a user or a role.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use crate::ids::Revision;

/// Searches a node's audit log, newest records first. The order of the fields is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AuditQuery {
    /// Which records are wanted.
    pub filter: AuditFilter,
    /// The maximum number of records in the page.
    pub limit: u32,
    /// Where the previous page of the same node has ended.
    pub after: Option<AuditCursor>,
}

impl AuditQuery {
    /// Creates the query for the first page.
    pub const fn new(filter: AuditFilter, limit: u32) -> Self {
        Self { filter, limit, after: None }
    }
}

/// Selects records. The order of the variants and fields is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuditFilter {
    /// The records that meet all given conditions, and their gaps. Requires the privilege `audit`.
    /// The node responds from its local state, so also without a leader.
    Records {
        /// A key and a range end, which combine as [`Span::parse`](crate::Span::parse) explains.
        keys: Option<(Vec<u8>, Vec<u8>)>,
        /// The name of a user.
        user: Option<String>,
        /// The earliest time, in milliseconds since 1970.
        since_unix_millis: u64,
    },
    /// The changes of one key, without addresses. Requires the right to read it. Linearizable.
    Writers {
        /// The key.
        key: Vec<u8>,
        /// The earliest revision.
        since: Revision,
    },
    /// One record of each of these revisions, which are in ascending order. As for `Records`, it
    /// requires the privilege `audit` and no leader.
    Revisions(Vec<Revision>),
}

/// A position in one node's audit log: the number of a file, and an offset in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditCursor(pub u64, pub u64);

/// The reply to an [`AuditQuery`]. The order of the fields is the wire format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AuditPage {
    /// The matching records, newest first. Each is an [`AuditRecord`] in JSON.
    pub lines: Vec<String>,
    /// The index of the oldest record that was examined, if any was.
    pub oldest_index: Option<u64>,
    /// The index up to which the node has recorded the Raft log.
    pub recorded_index: u64,
    /// Where the search continues. One page examines a limited part, so it may have no lines.
    pub next: Option<AuditCursor>,
}

/// One line of the audit log. It never holds a value or a secret. Serialize it only as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRecord<'a> {
    /// In UTC, as in `2027-01-31T08:00:00.000Z`.
    #[serde(borrow)]
    pub time: Cow<'a, str>,
    /// The index of the Raft log entry. For a local event, that of the last applied one.
    pub index: u64,
    /// The node, if the event is local to it: a login, a denial, a backup or a gap.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
    /// The user, unless the client was anonymous or the cluster acted by itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<Cow<'a, str>>,
    /// The address and port of the client, unless the cluster acted by itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<Cow<'a, str>>,
    /// What happened: `put`, `delete`, `user-add`, `login` and so on.
    #[serde(borrow)]
    pub action: Cow<'a, str>,
    /// The revision at which the key changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// The key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<Cow<'a, str>>,
    /// The record stands for `count` keys, from `key` to this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_key: Option<Cow<'a, str>>,
    /// `base64` if the keys are not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_encoding: Option<Cow<'a, str>>,
    /// Present if `key` or `last_key` is only the first 512 bytes: the first 16 hexadecimal digits
    /// of the SHA-256 hash of the whole `key`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_digest: Option<Cow<'a, str>>,
    /// For a gap that has freed disk space: the number of records of `user` that the gap replaces.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dropped: Option<u64>,
    /// The number of keys or events that the record stands for. For a gap, the number of missing
    /// entries, of which `index` is the last.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
    /// More about the action, for people.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detail: Option<Cow<'a, str>>,
}

impl AuditRecord<'_> {
    /// The action of a record that marks entries which the node could not record.
    pub const GAP: &'static str = "gap";
}
