//! The commands. This one table defines their names, arguments and help, and is the source of the
//! program's help, the prompt's help, its completion and its suggestions.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use kv_client::kv_proto::{LeaseId, Revision, Setting};
use kv_undo::Revisions;
use units::whole;

use crate::args::apply::ApplyArgs;
use crate::args::auth::{AuditArgs, AuthAction, RoleAction, UserAction};
use crate::args::bench::BenchArgs;
use crate::args::context::ContextAction;
use crate::args::export::ExportArgs;
use crate::args::import::ImportArgs;
use crate::args::migrate::MigrateAction;
use crate::args::quota::QuotaAction;
use crate::args::selection::{Selection, View, lease_id, node_id, time_to_live};
use crate::args::since::Since;

/// Commands of the program and of the prompt.
#[derive(Debug, Subcommand)]
pub(crate) enum Action {
    /// Print the value of KEY, or the keys and values in a range
    Get {
        #[command(flatten)]
        args: GetArgs,
        /// The end of the range, as with --to
        #[arg(conflicts_with_all = ["prefix", "to", "from_key", "raw"])]
        end: Option<OsString>,
    },
    /// Set KEY to VALUE
    Put(PutArgs),
    /// Delete KEY or a range of keys, and print how many were deleted
    #[command(aliases = ["del", "rm"])]
    Delete(DeleteArgs),
    /// Copy a key, or all keys with a prefix
    #[command(alias = "copy")]
    Cp(CopyArgs),
    /// Rename a key, or all keys with a prefix
    #[command(aliases = ["move", "rename"])]
    Mv(CopyArgs),
    /// List all keys, or those that start with PREFIX
    #[command(aliases = ["ls", "keys"])]
    List(ListArgs),
    /// Show the keys as a tree, with a level for each slash
    Tree(TreeArgs),
    /// Show the size of the keys and values under each prefix
    Du(TreeArgs),
    /// Edit the value of KEY in $EDITOR, unless somebody changes it meanwhile
    Edit {
        /// The key
        #[arg(allow_negative_numbers = true)]
        key: OsString,
    },
    /// Write a value and show how it is replicated
    Trace {
        /// The write.
        #[command(subcommand)]
        action: TraceAction,
    },
    /// Run a transaction: compare keys, then read or write atomically
    Txn(TxnArgs),
    /// Print the retained history of KEY
    History {
        /// The key
        #[arg(allow_negative_numbers = true)]
        key: OsString,
        /// Treat KEY as a prefix
        #[arg(long)]
        prefix: bool,
    },
    /// Revert the latest change to KEY, or to the keys with a prefix
    Undo(UndoArgs),
    /// Return all keys with a prefix to an earlier revision or time
    ///
    /// Reverts all later changes, and so deletes the keys that were created since.
    Rollback(RollbackArgs),
    /// Show what changed between two revisions
    Diff(DiffArgs),
    /// Export keys and values as JSON Lines, or as a YAML, JSON or .env file
    Export(ExportArgs),
    /// Make the keys with a prefix match a file, and write only the differences
    Apply(ApplyArgs),
    /// Import keys from a file, such as .env, JSON or YAML, or migrate from etcd
    Import(ImportArgs),
    /// Run as a standby of etcd, and switch over
    Migrate {
        /// The step of the migration.
        #[command(subcommand)]
        action: MigrateAction,
    },
    /// Watch KEY or a range of keys for changes
    Watch(WatchArgs),
    /// Manage leases; when a lease expires, its keys are deleted
    Lease {
        /// The lease command.
        #[command(subcommand)]
        action: LeaseAction,
    },
    /// Hold the lock NAME while CMD runs or, without CMD, until interrupted
    Lock(LockArgs),
    /// Campaign in the election NAME, or print its leader if VALUE is omitted
    Elect(ElectArgs),
    /// Control the demo: stop, restart, partition, write or log NODE, or heal
    #[command(hide = std::env::var_os("QUORATE_DEMO").is_none())]
    Demo {
        /// The action, and the id of a node or 'leader'. Without any, list the nodes
        words: Vec<String>,
    },
    /// Run CMD until the deadline of a lock passes
    #[command(name = SUPERVISE, hide = true)]
    Supervise {
        /// The command and its arguments.
        #[arg(last = true, required = true)]
        command: Vec<OsString>,
    },
    /// Kill CMD when the process PARENT ends
    #[command(name = RUN_WITH_PARENT, hide = true)]
    RunWithParent {
        /// The id of the process.
        #[arg(value_parser = whole(0..=u32::MAX))]
        parent: u32,
        /// The program and its arguments.
        #[arg(last = true, required = true)]
        command: Vec<OsString>,
    },
    /// Show the status of every node, including unreachable ones
    Status {
        /// Refresh every second until interrupted
        #[arg(short, long)]
        watch: bool,
        /// Fail if one of these does not respond, as 'etcdctl endpoint health' does
        #[arg(long, value_name = "NODES", conflicts_with = "watch", overrides_with = "require")]
        require: Option<Required>,
    },
    /// Permit new nodes to create their cluster
    ///
    /// Nodes on a network never create a cluster by themselves, because they cannot tell a first
    /// start from lost volumes. This waits up to --timeout until all initial members have started.
    /// If the cluster exists, it changes nothing and succeeds.
    ///
    /// It needs root's certificate or the node's own, unless the node has --insecure. Otherwise,
    /// run 'kv-server resolve DIR --bootstrap' on the machine of one initial member.
    Init,
    /// Diagnose cluster, clock and disk problems
    Doctor,
    /// Open the web console with this client's credentials
    ///
    /// Serves the console on 127.0.0.1 until Ctrl-C, and prints its URL. The browser needs no
    /// certificate and no password. Keep the URL private: its random token gives your permissions.
    Console(ConsoleArgs),
    /// Show the busiest keys, prefixes and clients
    ///
    /// Every node keeps a sample of its requests, so the figures of a busy cluster are estimates. A
    /// user without the role root sees its own requests, and the keys that it may read.
    Top(super::top::TopArgs),
    /// Create a token with which one node can join a secure cluster within an hour
    ///
    /// Start the node with 'kv-server --join RAFT_ADDRESS --join-token TOKEN'. A node that replaces
    /// a member, or has lost its data directory, needs a token too.
    JoinToken,
    /// Issue, revoke, rotate and check TLS certificates
    Cert {
        /// The action.
        #[command(subcommand)]
        action: CertAction,
    },
    /// Show or change cluster-wide settings
    Config {
        /// The action.
        #[command(subcommand)]
        action: ConfigAction,
    },
    /// Limit the size and the number of keys under a prefix
    Quota {
        /// The action.
        #[command(subcommand)]
        action: QuotaAction,
    },
    /// Save and select named connections to clusters
    Context {
        /// The action.
        #[command(subcommand)]
        action: ContextAction,
    },
    /// Transfer leadership to another node
    #[command(alias = "move-leader")]
    TransferLeader {
        /// ID of the new leader [default: the most up-to-date node]
        #[arg(value_parser = node_id)]
        id: Option<u64>,
    },
    /// List, add or remove cluster members
    Member {
        /// The member command.
        #[command(subcommand)]
        action: MemberAction,
    },
    /// Manage users
    User {
        /// The user command.
        #[command(subcommand)]
        action: UserAction,
    },
    /// Manage roles and their permissions
    Role {
        /// The role command.
        #[command(subcommand)]
        action: RoleAction,
    },
    /// Show who changed what, from where and when
    Audit(AuditArgs),
    /// Enable or disable authentication
    Auth {
        /// The auth command.
        #[command(subcommand)]
        action: AuthAction,
    },
    /// Log in, so that later commands need no password
    Login {
        /// The name of the user
        name: String,
    },
    /// Forget the login for this cluster
    Logout,
    /// Discard old revisions to free space
    #[command(alias = "compaction")]
    Compact {
        #[command(flatten)]
        args: CompactArgs,
        /// Show how many revisions would be discarded, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Back up a running cluster
    Snapshot {
        /// The snapshot command.
        #[command(subcommand)]
        action: SnapshotAction,
    },
    /// Benchmark the cluster
    Bench(BenchArgs),
    /// Exit the interactive prompt
    #[command(alias = "exit")]
    Quit,
}

/// The actions of `cert`.
#[derive(Debug, Subcommand)]
pub(crate) enum CertAction {
    /// Check whether servers and clients can use the certificate in FILE, without connecting
    ///
    /// With --key it must belong to that key, and with --cacert come from those authorities. The
    /// exit code is 3 if it is unfit for the use in --as. Without --as or --host, one use that it
    /// is fit for is enough.
    Check(CertCheckArgs),
    /// Issue a certificate for a user of a secure cluster
    ///
    /// This writes a directory for --credentials, with the files ca.crt, client.pem (the
    /// certificate and its key) and endpoints. Earlier certificates of the user stay valid.
    Client {
        /// The name of the user
        name: String,
        /// The directory to write [default: ./NAME]
        #[arg(long, value_name = "DIR", value_parser = flags::NewPath::Directory.parser())]
        #[arg(value_hint = clap::ValueHint::DirPath)]
        out: Option<PathBuf>,
        /// How long this and all later certificates of the user are valid: 1h to 365d [default:
        /// the last choice, or 365d]
        #[arg(long, value_name = "DURATION", value_parser = units::duration)]
        valid_for: Option<std::time::Duration>,
    },
    /// Renew the certificate in --credentials, and update the addresses of the members there
    ///
    /// This needs no role, only the certificate itself. The successor has a new key, and the
    /// lifetime that root has chosen. Revoking a certificate also revokes its renewals.
    Renew,
    /// List the certificates of users, with the one that expires next at the top
    List,
    /// Revoke one certificate, or all that a user has so far
    Revoke {
        /// Its serial number, its file, or its directory of credentials
        #[arg(required_unless_present = "holder")]
        certificate: Option<PathBuf>,
        /// Revoke all certificates of this user, listed or not. Its password stays valid. Without
        /// a certificate, 'cert revoke --user NAME' means the same
        #[arg(long = "all-of", value_name = "NAME", conflicts_with = "certificate")]
        holder: Option<String>,
        /// Accept a serial number that 'cert list' does not show
        #[arg(long, conflicts_with = "holder")]
        force: bool,
    },
    /// Replace the authorities of a secure cluster, for example after removing a member
    ///
    /// Afterwards the cluster trusts the old and the new authority. Give every client new
    /// credentials, and run this command again with --finish. That fails, and names them, while
    /// users have no new certificate or are connected with an old one.
    Rotate {
        /// Drop the old authority, and invalidate all its certificates and all login tokens
        #[arg(long)]
        finish: bool,
        /// Finish although users still depend on the old authority, and lock them out
        #[arg(long, requires = "finish")]
        force: bool,
    },
    /// Show the authorities of a secure cluster, and the next step of a rotation or a move to TLS
    Status,
}

/// Arguments of `cert check`.
#[derive(Debug, Args)]
pub(crate) struct CertCheckArgs {
    /// The certificate, followed by any intermediate ones
    pub(crate) file: PathBuf,
    /// The host name or IP address for which a server needs it
    #[arg(long)]
    pub(crate) host: Option<String>,
    /// The use that it must be fit for [default: server with --host, otherwise any]
    #[arg(long = "as", value_enum, value_name = "USE")]
    pub(crate) usage: Option<CertUse>,
}

/// What a certificate is for.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum CertUse {
    Server,
    Client,
    Peer,
}

/// Arguments of `get`.
#[derive(Debug, Args)]
pub(crate) struct GetArgs {
    /// The key
    #[arg(allow_negative_numbers = true)]
    pub(crate) key: OsString,
    #[command(flatten)]
    pub(crate) selection: Selection,
    #[command(flatten)]
    pub(crate) view: View,
    /// Print the exact bytes of the value, without a trailing newline
    #[arg(long, conflicts_with_all = ["prefix", "to", "from_key"])]
    #[arg(conflicts_with_all = ["keys_only", "values", "count_only"])]
    pub(crate) raw: bool,
}

/// A put, alone or in a transaction.
#[derive(Debug, Args)]
pub(crate) struct PutChange {
    /// The key
    #[arg(allow_negative_numbers = true)]
    pub(crate) key: OsString,
    /// The value, or - to read it verbatim from standard input. From a pipe, the - is optional
    #[arg(allow_negative_numbers = true)]
    pub(crate) value: Option<OsString>,
    /// Attach KEY to this lease, so that it is deleted when the lease expires
    #[arg(long, value_name = "ID", value_parser = lease_id)]
    pub(crate) lease: Option<LeaseId>,
    /// Print the previous value, if there was one
    #[arg(long, alias = "prev-kv")]
    pub(crate) prev: bool,
}

/// Arguments of `put`.
#[derive(Debug, Args)]
pub(crate) struct PutArgs {
    #[command(flatten)]
    pub(crate) put: PutChange,
    /// Write only if KEY does not exist
    #[arg(long, group = "guard")]
    pub(crate) if_absent: bool,
    /// Write only if KEY was last modified at revision N
    #[arg(long, group = "guard", value_name = "N", value_parser = whole(0..=u64::MAX))]
    pub(crate) if_revision: Option<u64>,
    /// Write only if the current value of KEY is OLD
    #[arg(long, group = "guard", value_name = "OLD", allow_negative_numbers = true)]
    pub(crate) if_value: Option<OsString>,
}

/// Arguments of `list`.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Key prefix or, with --to, the start of the range
    #[arg(value_name = "PREFIX", default_value = "", hide_default_value = true)]
    #[arg(allow_negative_numbers = true)]
    pub(crate) key: OsString,
    #[command(flatten)]
    pub(crate) selection: Selection,
    #[command(flatten)]
    pub(crate) view: View,
}

/// A delete, alone or in a transaction.
#[derive(Debug, Args)]
pub(crate) struct DeleteChange {
    /// The key
    #[arg(required_unless_present = "all", allow_negative_numbers = true)]
    pub(crate) key: Option<OsString>,
    #[command(flatten)]
    pub(crate) selection: Selection,
    /// Delete every key in the store (omit KEY)
    #[arg(long, conflicts_with_all = ["key", "prefix", "to", "from_key"])]
    pub(crate) all: bool,
    /// Print the deleted keys with their values
    #[arg(long, alias = "prev-kv")]
    pub(crate) prev: bool,
}

/// Arguments of `delete`.
#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    #[command(flatten)]
    pub(crate) delete: DeleteChange,
    /// Delete only if none of the keys was modified after revision N
    #[arg(long, value_name = "N", value_parser = whole(1..=u64::MAX))]
    pub(crate) if_revision: Option<u64>,
    /// List the keys that would be deleted, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
}

/// Arguments of `cp` and `mv`.
#[derive(Debug, Args)]
#[command(after_help = COPY_HELP)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command line")]
pub(crate) struct CopyArgs {
    /// The key
    #[arg(allow_negative_numbers = true)]
    pub(crate) source: OsString,
    /// The new key
    #[arg(allow_negative_numbers = true)]
    pub(crate) destination: OsString,
    /// Take all keys that start with SOURCE, and replace that part of each by DESTINATION
    #[arg(long, short_alias = 'r', alias = "recursive")]
    pub(crate) prefix: bool,
    /// Overwrite keys that exist at the destination
    #[arg(short, long)]
    pub(crate) force: bool,
    /// If the keys do not fit into one transaction, use several without asking
    #[arg(long)]
    pub(crate) non_atomic: bool,
    /// List the keys that would be written and deleted, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
}

const COPY_HELP: &str = "\
The new keys have the values and leases of the old ones. The command prints their number. It is
atomic, or else says so and asks before it changes anything.

One transaction holds 1 MiB and about max-txn-ops keys. With several, each key still moves
atomically, and an interrupted command can be run again. Such a copy may mix revisions, unlike
'export'. If one prefix contains the other, the keys must fit into one transaction: move larger sets
through a third prefix.";

/// Arguments of `txn`.
#[derive(Debug, Args)]
#[command(after_help = TXN_HELP)]
pub(crate) struct TxnArgs {
    /// Before the statements: list the keys that would be written and deleted, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// A file containing the transaction, or the statements themselves [default: standard input]
    #[arg(value_name = "FILE|-|STATEMENTS", num_args = 0..)]
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub(crate) words: Vec<OsString>,
}

const TXN_HELP: &str = "\
A transaction is a list of statements, one or more per line:
  if missing KEY              if exists KEY           if value KEY = VALUE
  if revision KEY = N         if created KEY < N      if version KEY > N
  then put KEY VALUE          then delete KEY         then get KEY
  else get KEY                                        (runs if any comparison fails)

The operators are =, !=, < and >. Comparisons see the store as it was before the transaction.
Operations accept the flags of the corresponding commands, as in 'then delete jobs/ --prefix'.
The exit code is 3 if a comparison fails. Example:

  kv-cli txn if missing lock then put lock me else get lock";

/// The nodes that `status` requires.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum Required {
    /// Those that the options name
    Endpoints,
    /// All members
    Members,
}

/// `--prefix` for a command whose argument is always one: other commands need it, so people add it.
#[derive(Debug, Args)]
pub(super) struct AlwaysPrefix {
    #[arg(long = "prefix", id = "always_prefix", hide = true)]
    _is_typed: bool,
}

/// Arguments of `diff`.
#[derive(Debug, Args)]
pub(crate) struct DiffArgs {
    /// Include only keys that start with this prefix
    #[arg(default_value = "", hide_default_value = true, allow_negative_numbers = true)]
    pub(crate) prefix: OsString,
    #[command(flatten)]
    _always: AlwaysPrefix,
    /// The earlier revision
    #[arg(long, value_name = "N", value_parser = whole(1..=u64::MAX))]
    #[arg(required_unless_present = "since")]
    pub(crate) from: Option<u64>,
    /// Compare with the state at TIME, such as 10m (ago), 14:05 or 'yesterday 14:05'
    #[arg(long, value_name = "TIME", value_parser = Since::parse)]
    #[arg(conflicts_with = "from")]
    pub(crate) since: Option<Since>,
    /// Compare values of several lines line by line [default: with --since, or on a terminal]
    #[arg(long)]
    pub(crate) lines: bool,
    /// The later revision [default: the current one]
    #[arg(long, value_name = "N", value_parser = whole(1..=u64::MAX))]
    pub(crate) to: Option<u64>,
}

/// Arguments of `undo`.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a part of the command line")]
pub(crate) struct UndoArgs {
    /// The key
    #[arg(allow_negative_numbers = true)]
    pub(crate) key: OsString,
    /// Ranges, such as 7-7 or 7-9,12-12, undo exactly those revisions. A single number returns KEY
    /// to its value before revision N. With --prefix, it must be the latest change
    #[arg(long, alias = "rev", value_name = "N")]
    pub(crate) revision: Option<Revisions>,
    /// Roll back to TIME, such as 10m (ago), 14:05 or 'yesterday 14:05'
    #[arg(long, value_name = "TIME", value_parser = Since::parse)]
    #[arg(conflicts_with = "revision")]
    pub(crate) since: Option<Since>,
    /// Treat KEY as a prefix: revert the latest revision that has changed any such key
    #[arg(long)]
    pub(crate) prefix: bool,
    /// Also write Kubernetes' objects, restore KEY without its lease, and discard a value that was
    /// moved here from a key that is not restored, or that a later revision has written again
    #[arg(long)]
    pub(crate) force: bool,
    /// With --prefix, leave this key as it is. Can be repeated
    #[arg(long, value_name = "KEY", requires = "prefix")]
    pub(crate) skip: Vec<OsString>,
    /// List what would be restored and deleted, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// The command is `rollback`, so the user means the later revisions too.
    #[arg(skip)]
    pub(crate) is_rollback: bool,
}

/// Arguments of `rollback`.
#[derive(Debug, Args)]
pub(crate) struct RollbackArgs {
    /// The prefix
    #[arg(allow_negative_numbers = true)]
    prefix: OsString,
    #[command(flatten)]
    _always: AlwaysPrefix,
    /// Roll back to the state at revision N
    #[arg(long, value_name = "N", value_parser = whole(1..=u64::MAX - 1))]
    #[arg(required_unless_present = "since", conflicts_with = "since")]
    to: Option<u64>,
    /// Roll back to TIME, such as 10m (ago), 14:05 or 'yesterday 14:05'
    #[arg(long, value_name = "TIME", value_parser = Since::parse)]
    since: Option<Since>,
    /// Also write Kubernetes' objects, and discard a value that was moved here from a key that is
    /// not restored
    #[arg(long)]
    force: bool,
    /// Leave this key as it is. Can be repeated
    #[arg(long, value_name = "KEY")]
    skip: Vec<OsString>,
    /// List what would be restored and deleted, and change nothing
    #[arg(long)]
    dry_run: bool,
}

impl From<RollbackArgs> for UndoArgs {
    fn from(RollbackArgs { prefix, to, since, force, skip, dry_run, .. }: RollbackArgs) -> Self {
        let revision = to.map(|to| Revisions::From(Revision::new(to).next()));
        Self { key: prefix, revision, since, prefix: true, force, skip, dry_run, is_rollback: true }
    }
}

/// Arguments of `tree` and `du`.
#[derive(Debug, Args)]
pub(crate) struct TreeArgs {
    /// Include only keys that start with this prefix
    #[arg(default_value = "", hide_default_value = true, allow_negative_numbers = true)]
    pub(crate) prefix: OsString,
    #[command(flatten)]
    _always: AlwaysPrefix,
    /// Show N levels [default: all for tree, one for du]
    #[arg(short, long, value_name = "N", value_parser = whole(1..=usize::MAX))]
    pub(crate) depth: Option<usize>,
}

/// Arguments of `watch`.
#[derive(Debug, Args)]
pub(crate) struct WatchArgs {
    /// The key
    #[arg(allow_negative_numbers = true)]
    pub(crate) key: OsString,
    #[command(flatten)]
    pub(crate) selection: Selection,
    /// Start at revision N (inclusive)
    #[arg(long, alias = "rev", value_name = "N", value_parser = whole(1..=u64::MAX))]
    pub(crate) since: Option<u64>,
    /// Report the current values first, then the changes. If a compaction discards changes before
    /// they are reported, catch up from the current values instead of failing
    #[arg(long, conflicts_with = "since")]
    pub(crate) current: bool,
    /// Also print the previous value
    #[arg(long, alias = "prev-kv")]
    pub(crate) prev: bool,
    /// Run CMD once at the start, and once for each change, however many keys it has. Changes
    /// during a run cause one more run, and a failed run is retried. CMD receives only KV_REVISION
    #[arg(long, requires = "exec", conflicts_with_all = ["since", "prev"])]
    pub(crate) batch: bool,
    /// Run CMD for each change instead of printing it. CMD receives the value on standard input,
    /// and the environment variables KV_KEY, KV_REVISION and KV_EVENT (put or delete)
    #[arg(long, value_name = "CMD", num_args = 1.., allow_hyphen_values = true)]
    pub(crate) exec: Vec<OsString>,
}

/// Subcommands of `lease`.
#[derive(Debug, Subcommand)]
pub(crate) enum LeaseAction {
    /// Create a lease that expires after TTL unless renewed, and print its ID
    Grant {
        /// Time to live (30s, 5m); a bare number means seconds
        #[arg(value_parser = time_to_live)]
        ttl: Duration,
        /// Use this hexadecimal lease ID instead of a generated one
        #[arg(long, value_parser = lease_id)]
        id: Option<LeaseId>,
    },
    /// Revoke a lease, and print how many keys were deleted with it
    Revoke {
        /// The lease ID
        #[arg(value_parser = lease_id, required_unless_present = "all_of")]
        id: Option<LeaseId>,
        /// Revoke every lease that this user has granted (omit ID)
        #[arg(long, value_name = "USER", conflicts_with = "id")]
        all_of: Option<String>,
        /// List the keys that would be deleted, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Keep renewing a lease until interrupted
    KeepAlive {
        /// The lease ID
        #[arg(value_parser = lease_id)]
        id: LeaseId,
        /// Renew the lease once and exit
        #[arg(long)]
        once: bool,
    },
    /// Print the remaining TTL of a lease
    #[command(alias = "timetolive")]
    Ttl {
        /// The lease ID
        #[arg(value_parser = lease_id)]
        id: LeaseId,
        /// Also print the attached keys
        #[arg(long)]
        keys: bool,
    },
    /// List the IDs of all leases. A terminal, a table and JSON also show their owners
    #[command(alias = "ls")]
    List,
}

/// How to hold a lock, and for what.
#[derive(Debug, Args)]
#[command(after_help = HOLD_HELP)]
pub(crate) struct HoldArgs {
    /// Lease TTL: the lock is released this long after its holder stops responding
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = time_to_live)]
    pub(crate) ttl: Duration,
    /// Give up with exit code 3 after waiting this long; 0s tries only once [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = units::duration)]
    pub(crate) wait: Option<Duration>,
    /// The command to run, with its arguments
    #[arg(last = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

const HOLD_HELP: &str = "\
If the lock is lost, CMD and every process it has started are killed, and the exit code is 4.
Otherwise kv-cli exits with the exit code of CMD. The processes get these signals:

  The key or the lease is deleted    SIGKILL
  The lease cannot be renewed        SIGTERM with a quarter of the TTL left, SIGKILL before expiry
  kv-cli stays suspended (Ctrl-Z)    SIGKILL before expiry
  kv-cli is killed                   SIGKILL; the lock is released after the TTL
  SIGINT, SIGTERM or SIGHUP          the same signal
  CMD exits after such a signal      SIGTERM, and SIGKILL within 5 seconds
  CMD exits by itself                none; background processes continue without the lock

Processes of other users (sudo) or on other machines are not stopped. To keep a former holder from
writing, guard each write with the fencing token in CMD's environment:

  kv-cli txn if created \"$KV_LOCK_KEY\" = \"$KV_LOCK_TOKEN\" then put result 42";

/// Arguments of `lock`.
#[derive(Debug, Args)]
pub(crate) struct LockArgs {
    /// The name of the lock
    pub(crate) name: OsString,
    #[command(flatten)]
    pub(crate) hold: HoldArgs,
}

/// Arguments of `elect`.
#[derive(Debug, Args)]
pub(crate) struct ElectArgs {
    /// The name of the election
    pub(crate) name: OsString,
    /// The value to publish while this process is the leader, such as its address
    pub(crate) value: Option<OsString>,
    /// Without VALUE: keep running, and print every new leader
    #[arg(short, long, conflicts_with = "value")]
    pub(crate) watch: bool,
    #[command(flatten)]
    pub(crate) hold: HoldArgs,
}

/// Names of the hidden commands through which `lock` and `elect` run CMD.
pub(crate) const SUPERVISE: &str = "supervise";
pub(crate) const RUN_WITH_PARENT: &str = "run-with-parent";

/// Arguments of `console`.
#[derive(Debug, Args)]
pub(crate) struct ConsoleArgs {
    /// Listen on this port of 127.0.0.1 [default: any free port]
    #[arg(long, value_name = "PORT", value_parser = whole(0..=u16::MAX))]
    pub(crate) port: Option<u16>,
}

/// Arguments of `compact`.
#[derive(Clone, Copy, Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct CompactArgs {
    /// Same as --revision
    #[arg(value_name = "N", value_parser = whole(0..=u64::MAX))]
    pub(crate) before: Option<u64>,
    /// Discard all revisions before N
    #[arg(long, value_name = "N", value_parser = whole(0..=u64::MAX))]
    pub(crate) revision: Option<u64>,
    /// Keep the current revision and the N before it
    #[arg(long, value_name = "N", value_parser = whole(0..=u64::MAX))]
    pub(crate) keep: Option<u64>,
}

/// Subcommands of `config`.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigAction {
    /// List all settings and their values
    #[command(alias = "ls")]
    List,
    /// Print the value of a setting
    Get {
        /// The setting, as shown by 'config list'
        name: Setting,
    },
    /// Change a setting for the whole cluster
    Set {
        /// The setting, as shown by 'config list'
        name: Setting,
        /// A number, size (32MiB), duration (90s) or 'unlimited'. Use 'default' to revert to the
        /// value that each node was started with
        value: String,
    },
}

/// Writes that can be followed.
#[derive(Debug, Subcommand)]
pub(crate) enum TraceAction {
    /// Set KEY to VALUE, and show when the write was persisted, committed and applied
    Put {
        /// The key
        #[arg(allow_negative_numbers = true)]
        key: OsString,
        /// The value
        #[arg(allow_negative_numbers = true)]
        value: OsString,
    },
}

/// Subcommands of `member`.
#[derive(Debug, Subcommand)]
pub(crate) enum MemberAction {
    /// List the members with their IDs, Raft addresses, client addresses and roles
    #[command(alias = "ls")]
    List,
    /// Print the kv-server command that adds a new node
    ///
    /// Without ADDRESS, this changes nothing by itself.
    Add {
        /// Admit a node with this Raft address. Every cluster needs that, unless it has --secure,
        /// or runs on loopback without TLS and users
        address: Option<addresses::Address>,
        /// Add a learner, which replicates data but does not vote
        #[arg(long)]
        learner: bool,
    },
    /// Print the command to run on a new machine to replace node OLD, which may be down
    Replace {
        /// ID of the node to replace
        #[arg(value_name = "OLD", value_parser = node_id)]
        old: u64,
        /// Admit a node with this Raft address, as 'member add' does
        address: Option<addresses::Address>,
    },
    /// Promote a learner to a voter once it has caught up
    Promote {
        /// ID of the learner
        #[arg(value_parser = node_id)]
        id: u64,
    },
    /// Remove a node permanently; it then shuts down
    #[command(alias = "rm")]
    Remove {
        /// ID of the node to remove
        #[arg(value_parser = node_id)]
        id: u64,
        /// Its Raft or client address. A node that is running needs this, because every cluster has
        /// the same IDs
        address: Option<addresses::Address>,
    },
}

/// Subcommands of `snapshot`.
#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotAction {
    /// Save a backup of the entire store to FILE, for use with 'kv-server restore'
    ///
    /// The snapshot comes from the first node to respond, which keeps serving clients. The
    /// backup is a consistent snapshot that includes every write acknowledged before it started.
    /// FILE is created only after the backup has been verified and synced to disk.
    Save {
        /// Path of the backup, or - for standard output; must not exist unless --force is given
        #[arg(value_hint = clap::ValueHint::FilePath, value_parser = flags::NewPath::File.parser())]
        file: PathBuf,
        /// Overwrite an existing file
        #[arg(long)]
        force: bool,
        /// Allow a backup from a server that is cut off from the cluster and may be missing recent
        /// writes
        #[arg(long)]
        stale: bool,
    },
}
