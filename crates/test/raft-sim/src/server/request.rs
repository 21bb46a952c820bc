//! The requests of the simulated clients, and their encoding.

use kv_node::admission::{Admitted, Operation, admit};
use kv_node::replica::Call;
use kv_proto::auth::{AuthCall, Credentials};
use kv_proto::quota::{QuotaCommand, QuotaRule};
use kv_proto::{
    Caller, ClusterCommand, Command, Compact, Compare, Consistency, Delete, LeaseChange,
    LeaseCommand, LeaseId, LeaseQuery, Limits, MemberCommand, NewMember, Operator, Put, Revision,
    Rpc, RpcError, RpcRequest, Setting, Target, Transaction, Write, WriteId,
};
use kv_store::Auth;
use raft_core::NodeId;

use super::entrance::decode;
use super::mirrors::Mirrors;
use super::node::{client_address, raft_address};
use super::read::{Read, Selection};
use super::users::{NAMES, Password, UserChange};

/// The maximum number of keys. Each key is one byte.
const KEYS: u8 = 6;

/// The leases of the clients have the ids from 1 to this one.
pub(super) const LEASES: u64 = 3;

/// What a client, the operator or the administrator requests of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientRequest {
    Write(Change),
    /// One copy of a write with an identity.
    Identified(Identified),
    /// Asks for the outcome of such a write.
    Outcome(Identified),
    Compact(Compact),
    Renew(LeaseId),
    /// Advances the store's clock by minutes, which would be slow to simulate. No real client can
    /// request this.
    SkipTime {
        millis: u64,
    },
    /// Adds a node, which takes over the vote of another one if there is one to replace.
    AddMember {
        id: u64,
        replaces: Option<u64>,
    },
    RemoveMember {
        id: u64,
    },
    Users(UserChange),
    Set(Setting, u64),
    /// Limits one key or all keys. Without a limit, removes that rule.
    Quota {
        key: Option<u8>,
        max_bytes: Option<u64>,
        max_keys: Option<u64>,
    },
    /// The command with this index in [`Mirrors::sent`].
    Standby(usize),
    Login {
        user: u8,
        password: Password,
    },
    Read(Read),
    /// Reads all keys in a transaction, if one of them was not changed after a revision.
    GuardedRead {
        key: u8,
        seen: Revision,
    },
    Leases,
    /// Asks for the time of the store.
    Time,
    Status,
    /// Asks a node for the digests of its earlier states.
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

/// A write with a [`WriteId`], by which the store detects duplicates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Identified {
    pub(super) identity: WriteId,
    /// A number that no other write has. It stays when the write gets another identity.
    pub(super) name: u64,
    pub(super) change: Change,
}

impl ClientRequest {
    pub(super) fn changes_members(self) -> bool {
        matches!(self, Self::AddMember { .. } | Self::RemoveMember { .. })
    }

    /// Whether only clients propose this request. Leaders also compact and change members unasked.
    pub(super) fn is_client_only(self) -> bool {
        !self.changes_members() && !matches!(self, Self::Compact(_))
    }

    /// Whether a closed standby must reject the request.
    pub(super) fn needs_open_cluster(self) -> bool {
        matches!(self, Self::Write(_) | Self::Identified(_) | Self::Renew(_))
    }

    /// Whether the request enters the log.
    pub(super) fn is_write(self) -> bool {
        !self.is_local()
            && !matches!(
                self,
                Self::Read(_) | Self::GuardedRead { .. } | Self::Leases | Self::Login { .. }
            )
    }

    /// Whether a node responds from its own state, however old that is.
    pub(super) fn is_local(self) -> bool {
        matches!(
            self,
            Self::Time
                | Self::Status
                | Self::Digests
                | Self::Read(Read { consistency: Consistency::Stale, .. })
        )
    }

    /// Returns the user of a write with an identity. The store ties each client id to one user.
    pub(super) fn owner(self) -> Option<u8> {
        let (Self::Identified(write) | Self::Outcome(write)) = self else { return None };
        u8::try_from(write.identity.client % NAMES.len() as u64).ok()
    }

    /// Returns the call that admission makes of this request while authentication is disabled.
    pub(super) fn call(self, number: u64, mirrors: &Mirrors) -> Call {
        if let Self::SkipTime { millis } = self {
            return Call::Write(encoded(|out| ClusterCommand::Tick { millis }.encode(out)).into());
        }

        let body = self.body(number, mirrors).unwrap_or_default();
        let operation = Operation::Rpc(0, RpcRequest::new(0, 0, decode(&body)));
        match admit(Caller::Local, operation, &Limits::default(), &Auth::default(), &|| 0) {
            Ok(Admitted::Request(request)) => request.call,
            other => unreachable!("{self:?} is valid, but admitted as {other:?}"),
        }
    }

    /// Encodes the request, if a real client can send it. Where possible, a command contains the
    /// request's `number`, so that few commands in the log are equal.
    pub(super) fn body(self, number: u64, mirrors: &Mirrors) -> Option<Vec<u8>> {
        Some(match self {
            Self::SkipTime { .. } => return None,
            Self::Write(change) => change.body(number, None),
            Self::Identified(write) => write.change.body(write.name, Some(write.identity)),
            Self::Outcome(write) => body(&Rpc::Outcome(write.identity)),
            Self::Compact(compact) => write(&Write::Command(Command::Compact(compact)), None),
            Self::Renew(id) => {
                let ids = vec![id, LeaseId::new(LEASES + 1 + number)];
                write(&Write::Lease(LeaseCommand::Renew { ids }), None)
            }
            Self::AddMember { id, replaces } => {
                cluster_write(&ClusterCommand::Members(MemberCommand::Add {
                    id,
                    raft_address: raft_address(id),
                    client_address: client_address(NodeId::new(id)),
                    role: replaces.map_or(NewMember::Voter, NewMember::ReplacementOf),
                }))
            }
            Self::RemoveMember { id } => {
                cluster_write(&ClusterCommand::Members(MemberCommand::Remove { id }))
            }
            Self::Users(change) => cluster_write(&ClusterCommand::Auth(change.command())),
            Self::Set(setting, value) => {
                let change = [(setting, Some(value))].into_iter().collect();
                cluster_write(&ClusterCommand::Settings(change))
            }
            Self::Quota { key, max_bytes, max_keys } => {
                let command = match max_bytes.or(max_keys) {
                    Some(_) => {
                        QuotaCommand::Set(QuotaRule::new(key.as_slice(), max_bytes, max_keys))
                    }
                    None => QuotaCommand::Remove(key.as_slice().into()),
                };
                cluster_write(&ClusterCommand::Quota(command.into()))
            }
            Self::Standby(index) => {
                cluster_write(&ClusterCommand::Standby(mirrors.sent[index].clone().into()))
            }
            Self::Login { user, password } => {
                let user = NAMES[usize::from(user)].into();
                let password = password.to_string().into();
                let login = AuthCall::Login(Credentials::Password { user, password });
                body(&Rpc::Auth(Box::new(login)))
            }
            Self::Read(read) => body(&Rpc::Range(read.range())),
            Self::GuardedRead { key, seen } => {
                let key = [key];
                let all = Selection::All.range(None);
                let read = Transaction::new([not_put_after(&key, seen)], [all.into()]);
                write(&Write::Transaction(read), None)
            }
            Self::Leases => body(&Rpc::Lease(LeaseQuery::List { after: None })),
            Self::Time => body(&Rpc::Time),
            Self::Status => body(&Rpc::Status),
            Self::Digests => body(&Rpc::Digests),
        })
    }
}

impl Change {
    /// Encodes the write. `number` goes into a value, a range end or a TTL, to tell commands apart.
    fn body(self, number: u64, identity: Option<WriteId>) -> Vec<u8> {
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
                    .or_else([Selection::Key(key).range(None).into()]),
            ),
            Self::GuardedDelete { seen } => {
                let range_end = &end_after(KEYS);
                let guard = Compare::untouched_since(&[0], seen).up_to(range_end);
                let delete = Delete { key: &[0], range_end, prev: false };
                transaction(Transaction::new([guard], [delete.into()]))
            }
            Self::Nested { key, seen } => {
                let next = &[key + 1];
                let key = &[key];
                let toggle =
                    Transaction::new([Compare::missing(next)], [Put::new(next, name).into()])
                        .or_else([Delete::key(next).into()]);
                let read = Selection::All.range(Some(seen));
                let put = Put::new(key, name);
                transaction(Transaction::new([], [read.into(), put.into(), toggle.into()]))
            }
            Self::Grant(id) => {
                // This is at least the minimum TTL, so the leader leaves the command as it is.
                let ttl_millis = 1000 + number % 500;
                write(&Write::Lease(LeaseCommand::Grant { id: Some(id), ttl_millis }), identity)
            }
            Self::Revoke(id) => write(&Write::Lease(LeaseCommand::Revoke { id }), identity),
        }
    }
}

fn not_put_after(key: &[u8], revision: Revision) -> Compare<'_> {
    Compare::new(key, Operator::Less, Target::ModRevision(revision.next()))
}

fn write(write: &Write<'_>, identity: Option<WriteId>) -> Vec<u8> {
    let bytes = &encoded(|out| write.encode(out));
    body(&identity.map_or(Rpc::Write(bytes), |identity| Rpc::WriteOnce(identity, bytes)))
}

fn cluster_write(command: &ClusterCommand) -> Vec<u8> {
    body(&Rpc::Write(&encoded(|out| command.encode(out))))
}

fn body(call: &Rpc<'_>) -> Vec<u8> {
    call.to_body().expect("only requests of megabytes fail")
}

fn encoded(encode: impl FnOnce(&mut Vec<u8>) -> Result<(), RpcError>) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(&mut bytes).expect("only commands of megabytes fail");
    bytes
}
