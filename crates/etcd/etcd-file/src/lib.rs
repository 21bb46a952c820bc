//! Reads and writes the database files of etcd, which are also what `etcdctl snapshot save` stores.
//!
//! With [`Writer`], the content of another store can move to etcd: `etcdutl snapshot restore`
//! accepts the file. With [`Reader`], a snapshot of etcd can move to another store.
//!
//! The file is a bbolt database: pages of a fixed size that form trees, one for each *bucket*.
//! The bucket `key` has every version of every key under its revision, and `lease` has the leases.
//!
//! * `page`: one page, as bytes. `tree`: builds a tree from sorted elements.
//! * `writer` and `reader`: the whole file. `record`, `auth` and `member`: the buckets' content.
//! * `auth_commands`: users and roles for Quorate. `wal`: the log beside a member's database.
//! * `v2_store`: the `.snap` files. `membership`: the members according to those and the log.
//! * `messages`: the protobuf messages in the buckets' values and in the log's records.
//! * `checksum`: the SHA-256 at the end of a snapshot. `stream`: writes a file without seeking.
//! * `store_content`: the state of a Quorate store, as the content of such a file.
//!
//! A file from elsewhere may be malicious. The reader checks every length and offset before using
//! it, and returns an error for an invalid one.
//!
//! This crate is internal: its API may change in any release.

mod auth;
mod auth_commands;
mod checksum;
mod member;
mod membership;
mod messages;
mod page;
mod reader;
mod record;
mod store_content;
mod stream;
mod tree;
mod v2_store;
mod wal;
mod writer;

pub use auth::{Auth, Permission, Role, User};
pub use auth_commands::Unsupported;
pub use checksum::{CHECKSUM_BYTES, Sha256, checksum};
pub use member::Member;
pub use membership::members_of_log;
pub use page::is_database;
pub use reader::{ReadError, Reader};
pub use record::{Lease, Put, Shape, Version};
pub use store_content::StoreContent;
pub use stream::{Content, Layout};
pub use v2_store::v2_keys;
pub use wal::{HighWater, WalSummary};
pub use writer::{STORAGE_VERSION, Totals, Writer};
