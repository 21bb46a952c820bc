//! What clients ask, and the calls that a server gets for it.

use kv_proto::{
    ClusterCommand, Command, Compact, Compare, Consistency, Delete, LeaseChange, LeaseCommand,
    LeaseId, LeaseQuery, MemberCommand, NewMember, Operator, Put, Range, Revision, Target,
    Transaction, Write, WriteId,
};
use kv_server::testing::{Call, Query};
use raft_core::NodeId;

use super::node::{client_address, raft_address};

/// The most keys there can be: each is one byte.
const KEYS: u8 = 6;

/// The leases of the clients have the ids from 1 to this one.
pub(super) const LEASES: u64 = 3;

/// A request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum What {
    /// A write without an identity.
    Write(Change),
    /// One copy of a write with an identity.
    Identified(Identified),
    /// Asks for the outcome of such a write.
    Outcome(Identified),
    /// Discards old revisions.
    Compact(Compact),
    /// Renews a lease.
    Renew(LeaseId),
    /// Lets minutes pass at once, which would take long to simulate. No real client can ask this.
    SkipTime { millis: u64 },
    /// Adds a node, which takes over the vote of another one if there is one to replace.
    AddMember { id: u64, replaces: Option<u64> },
    /// Removes a member.
    RemoveMember { id: u64 },
    /// Reads one key or all, at an old revision or the current one.
    Read { key: Option<u8>, revision: Option<Revision>, consistency: Consistency },
    /// Reads all keys in a transaction, if one of them was not changed after a revision.
    GuardedRead { key: u8, seen: Revision },
    /// Lists the leases.
    Leases,
    /// Asks for the time of the store.
    Time,
    /// Asks for the status of the node.
    Status,
    /// Asks for earlier digests of its state.
    Digests,
}

/// A write that can have an identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Put {
        key: u8,
        value_bytes: usize,
        lease: LeaseChange,
    },
    /// Deletes one key, or all.
    Delete {
        key: Option<u8>,
    },
    /// Puts a key if it was not put after a revision, and reads it otherwise.
    CompareAndSwap {
        key: u8,
        seen: Revision,
    },
    /// Deletes all keys if none was changed after a revision.
    GuardedDelete {
        seen: Revision,
    },
    /// Reads an old revision, puts a key, and creates or deletes the next key in a nested
    /// transaction.
    Nested {
        key: u8,
        seen: Revision,
    },
    Grant(LeaseId),
    Revoke(LeaseId),
}

/// A write with an identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Identified {
    pub(super) identity: WriteId,
    /// A number that no other write has. It stays when the write gets another identity.
    pub(super) name: u64,
    pub(super) change: Change,
}

impl What {
    /// Whether it changes the members.
    pub(super) fn changes_members(self) -> bool {
        matches!(self, Self::AddMember { .. } | Self::RemoveMember { .. })
    }

    /// Returns the call of the request with this number. Where a command has room for the number,
    /// it contains it, so that few commands of the log are equal.
    pub(super) fn call(self, number: u64) -> Call {
        match self {
            Self::Write(change) => change.call(number, None),
            Self::Identified(write) => write.change.call(write.name, Some(write.identity)),
            Self::Outcome(write) => {
                Call::Write(encoded(|out| write.identity.encode_question(out)).into())
            }
            Self::Compact(compact) => write(&Write::Command(Command::Compact(compact)), None),
            Self::Renew(id) => {
                let ids = vec![id, LeaseId::new(LEASES + 1 + number)];
                write(&Write::Lease(LeaseCommand::Renew { ids }), None)
            }
            Self::SkipTime { millis } => of_cluster(&ClusterCommand::Tick { millis }),
            Self::AddMember { id, replaces } => {
                of_cluster(&ClusterCommand::Members(MemberCommand::Add {
                    id,
                    raft_address: raft_address(id),
                    client_address: client_address(NodeId::new(id)),
                    role: replaces.map_or(NewMember::Voter, NewMember::ReplacementOf),
                }))
            }
            Self::RemoveMember { id } => {
                of_cluster(&ClusterCommand::Members(MemberCommand::Remove { id }))
            }
            Self::Read { key, revision, consistency } => {
                let mut range = range(key, revision);
                range.options.consistency = consistency;
                Query::Range(range.into()).into_call()
            }
            Self::GuardedRead { key, seen } => {
                let key = [key];
                let read =
                    Transaction::new([not_put_after(&key, seen)], [range(None, None).into()]);
                Query::Transaction(encoded(|out| read.encode(out)).into()).into_call()
            }
            Self::Leases => Query::Lease(LeaseQuery::List { after: None }, 0).into_call(),
            Self::Time => Query::Time.into_call(),
            Self::Status => Query::Status(None).into_call(),
            Self::Digests => Query::Digests(None).into_call(),
        }
    }
}

impl Change {
    fn call(self, number: u64, identity: Option<WriteId>) -> Call {
        let name = &number.to_le_bytes()[..];
        let command = |command: Command<'_>| write(&Write::Command(command), identity);
        let transaction = |it: Transaction<'_>| write(&Write::Transaction(it), identity);
        let end_after = |last: u8| [&[last], name].concat();
        match self {
            Self::Put { key, value_bytes, lease } => {
                let value = [name, &vec![key; value_bytes]].concat();
                command(Command::Put(Put { prev: true, lease, ..Put::new(&[key], &value) }))
            }
            Self::Delete { key } => command(Command::Delete(Delete {
                key: &[key.unwrap_or(0)],
                range_end: &end_after(key.unwrap_or(KEYS)),
                prev: true,
            })),
            Self::CompareAndSwap { key, seen } => transaction(
                Transaction::new([not_put_after(&[key], seen)], [Put::new(&[key], name).into()])
                    .or_else([range(Some(key), None).into()]),
            ),
            Self::GuardedDelete { seen } => {
                let range_end = &end_after(KEYS);
                let guard = Compare::untouched_since(&[0], seen).up_to(range_end);
                let delete = Delete { key: &[0], range_end, prev: false };
                transaction(Transaction::new([guard], [delete.into()]))
            }
            Self::Nested { key, seen } => {
                let (key, next) = (&[key], &[key + 1]);
                let toggle =
                    Transaction::new([Compare::missing(next)], [Put::new(next, name).into()])
                        .or_else([Delete::key(next).into()]);
                let (read, put) = (range(None, Some(seen)), Put::new(key, name));
                transaction(Transaction::new([], [read.into(), put.into(), toggle.into()]))
            }
            Self::Grant(id) => {
                // At least the shortest time to live, so the leader leaves the command as it is.
                let ttl_millis = 1000 + number % 500;
                write(&Write::Lease(LeaseCommand::Grant { id: Some(id), ttl_millis }), identity)
            }
            Self::Revoke(id) => write(&Write::Lease(LeaseCommand::Revoke { id }), identity),
        }
    }
}

/// Returns the range of one key, or of all.
pub(super) fn range(key: Option<u8>, revision: Option<Revision>) -> Range {
    let mut range = key.map_or_else(|| Range::prefix(b""), |key| Range::key([key]));
    range.options.revision = revision;
    range
}

fn not_put_after(key: &[u8], revision: Revision) -> Compare<'_> {
    Compare::new(key, Operator::Less, Target::ModRevision(revision.next()))
}

fn write(write: &Write<'_>, identity: Option<WriteId>) -> Call {
    let bytes = encoded(|out| write.encode(out));
    let command = encoded(|out| match identity {
        Some(identity) => identity.enclose(&bytes, out),
        None => write.enclose(&bytes, out),
    });
    Call::Write(command.into())
}

fn of_cluster(command: &ClusterCommand) -> Call {
    Call::Write(encoded(|out| command.encode(out)).into())
}

fn encoded(encode: impl FnOnce(&mut Vec<u8>) -> Result<(), kv_proto::Error>) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(&mut bytes).expect("only commands of megabytes fail");
    bytes
}
