//! The commands. This one table defines their names, arguments and help, and is the source of the
//! program's help, the prompt's help, its completion and its suggestions.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::{Args, CommandFactory, Parser, Subcommand};
use flags::whole;
use kv_client::kv_proto::{LeaseId, Setting};

use crate::args::bench::BenchArgs;
use crate::args::hints;
use crate::args::selection::{COMMON, Selection, View, duration, lease_id, time_to_live};
use crate::failure::Failure;
use crate::output::Format;

/// Commands of the program and of the prompt.
#[derive(Debug, Subcommand)]
pub(crate) enum Action {
    /// Print the value at KEY and a newline, or many keys with their values
    Get(GetArgs),
    /// Store VALUE at KEY
    Put(PutArgs),
    /// Delete KEY, or many keys, and print the number of deleted keys
    #[command(aliases = ["del", "rm"])]
    Delete(DeleteArgs),
    /// Print the keys that begin with PREFIX, or all keys, one per line
    #[command(aliases = ["ls", "keys"])]
    List(ListArgs),
    /// Store a value, and print its way through the cluster
    Trace {
        /// The write.
        #[command(subcommand)]
        action: TraceAction,
    },
    /// Compare keys, and change others only if all comparisons hold
    Txn(TxnArgs),
    /// Print every change of KEY that the store remembers
    History {
        /// The key
        #[arg(allow_negative_numbers = true)]
        key: OsString,
    },
    /// Write back what KEY was before its latest change
    Undo(UndoArgs),
    /// Print the difference between the store at one revision and at another one
    Diff(DiffArgs),
    /// Write keys and values to standard output, one JSON object per line
    Export(ExportArgs),
    /// Store the keys and values of a file that 'export' has written
    Import(ImportArgs),
    /// Print the changes of KEY, or of many keys, as they happen
    Watch(WatchArgs),
    /// Grant, renew and end leases: keys that are attached to one are deleted when it ends
    Lease {
        /// The lease command.
        #[command(subcommand)]
        action: LeaseAction,
    },
    /// Hold the lock NAME, alone or while CMD runs
    Lock(LockArgs),
    /// Lead the election NAME, alone or while CMD runs; without VALUE, print who leads
    Elect(ElectArgs),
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
        /// Show it again every second, until Ctrl-C
        #[arg(short, long)]
        watch: bool,
    },
    /// Look for problems of the cluster, its clocks and its disks, and say what to mend
    Doctor,
    /// Show settings that all nodes follow, or change them
    Config {
        /// The action.
        #[command(subcommand)]
        action: ConfigAction,
    },
    /// Let another node lead
    TransferLeader {
        /// The id of the next leader [default: the node that has most of the log]
        #[arg(value_parser = whole(1..=u64::MAX))]
        id: Option<u64>,
    },
    /// Show the members of the cluster, or change them
    Member {
        /// The member command.
        #[command(subcommand)]
        action: MemberAction,
    },
    /// Discard old revisions, so that their space is used again
    Compact(CompactArgs),
    /// Back up a node while it serves
    Snapshot {
        /// The snapshot command.
        #[command(subcommand)]
        action: SnapshotAction,
    },
    /// Put load on the cluster and measure it
    Bench(BenchArgs),
    /// Leave the prompt
    #[command(alias = "exit")]
    Quit,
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
    /// Print the exact bytes of the value, without a newline at the end
    #[arg(long, conflicts_with_all = ["prefix", "to", "keys_only", "values", "count_only"])]
    pub(crate) raw: bool,
}

/// A put, alone or in a transaction.
#[derive(Debug, Args)]
pub(crate) struct PutChange {
    /// The key
    #[arg(allow_negative_numbers = true)]
    pub(crate) key: OsString,
    /// The value; - reads it from standard input, byte for byte
    #[arg(allow_negative_numbers = true)]
    pub(crate) value: OsString,
    /// Delete KEY when this lease ends
    #[arg(long, value_name = "ID", value_parser = lease_id)]
    pub(crate) lease: Option<LeaseId>,
    /// Print the previous value, if there was one
    #[arg(long)]
    pub(crate) prev: bool,
}

/// Arguments of `put`.
#[derive(Debug, Args)]
pub(crate) struct PutArgs {
    #[command(flatten)]
    pub(crate) put: PutChange,
    /// Change nothing if KEY exists
    #[arg(long, group = "guard")]
    pub(crate) if_absent: bool,
    /// Change nothing unless revision N was the last to change KEY
    #[arg(long, group = "guard", value_name = "N", value_parser = whole(0..=u64::MAX))]
    pub(crate) if_revision: Option<u64>,
    /// Change nothing unless KEY has this value
    #[arg(long, group = "guard", value_name = "OLD", allow_negative_numbers = true)]
    pub(crate) if_value: Option<OsString>,
}

/// Arguments of `list`.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Prefix of the keys; with --to, the first key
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
    /// Delete every key in the store; takes no KEY
    #[arg(long, conflicts_with_all = ["key", "prefix", "to"])]
    pub(crate) all: bool,
    /// Print the deleted keys with their values
    #[arg(long)]
    pub(crate) prev: bool,
}

/// Arguments of `delete`.
#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    #[command(flatten)]
    pub(crate) delete: DeleteChange,
    /// Change nothing if any of the keys was changed after revision N
    #[arg(long, value_name = "N", value_parser = whole(1..=u64::MAX))]
    pub(crate) if_revision: Option<u64>,
}

/// Arguments of `txn`.
#[derive(Debug, Args)]
#[command(after_help = TXN_HELP)]
pub(crate) struct TxnArgs {
    /// A file with the transaction, or the transaction itself [default: standard input]
    #[arg(value_name = "FILE|-|STATEMENTS", num_args = 0..)]
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub(crate) words: Vec<OsString>,
}

const TXN_HELP: &str = "\
A transaction is a list of statements, one or more on each line:
  if missing KEY              if exists KEY           if value KEY = VALUE
  if revision KEY = N         if created KEY < N      if version KEY > N
  then put KEY VALUE          then delete KEY         then get KEY
  else get KEY                                        (if a comparison does not hold)

All comparisons see the store before the transaction; != means other than. Operations take the
flags of the commands, as in 'then delete jobs/ --prefix'. The exit code is 3 if a comparison does
not hold.

  kv-cli txn if missing lock then put lock me else get lock";

/// Arguments of `diff`.
#[derive(Debug, Args)]
pub(crate) struct DiffArgs {
    /// Prefix of the keys
    #[arg(default_value = "", hide_default_value = true, allow_negative_numbers = true)]
    pub(crate) prefix: OsString,
    /// The earlier revision
    #[arg(long, value_name = "N", value_parser = whole(1..=u64::MAX))]
    pub(crate) from: u64,
    /// The later revision [default: the current one]
    #[arg(long, value_name = "N", value_parser = whole(1..=u64::MAX))]
    pub(crate) to: Option<u64>,
}

/// Arguments of `undo`.
#[derive(Debug, Args)]
pub(crate) struct UndoArgs {
    /// The key
    #[arg(allow_negative_numbers = true)]
    pub(crate) key: OsString,
    /// Write back what KEY was before revision N
    #[arg(long, value_name = "N", value_parser = whole(2..=u64::MAX))]
    pub(crate) revision: Option<u64>,
}

/// Arguments of `watch`.
#[derive(Debug, Args)]
pub(crate) struct WatchArgs {
    /// The key
    #[arg(allow_negative_numbers = true)]
    pub(crate) key: OsString,
    #[command(flatten)]
    pub(crate) selection: Selection,
    /// Begin with the changes of revision N
    #[arg(long, value_name = "N", value_parser = whole(1..=u64::MAX))]
    pub(crate) since: Option<u64>,
    /// Begin with the keys as they are now
    #[arg(long, conflicts_with = "since")]
    pub(crate) current: bool,
    /// Print the previous value as well
    #[arg(long)]
    pub(crate) prev: bool,
    /// Run CMD for each change, instead of printing it. It reads the value from standard input, and
    /// has KV_KEY, KV_REVISION and KV_EVENT (put or delete) in its environment
    #[arg(long, value_name = "CMD", num_args = 1.., allow_hyphen_values = true)]
    pub(crate) exec: Vec<OsString>,
}

/// Subcommands of `lease`.
#[derive(Debug, Subcommand)]
pub(crate) enum LeaseAction {
    /// Create a lease that ends after TTL unless it is renewed, and print its id
    Grant {
        /// The time to live: 30s, 5m; a bare number is seconds
        #[arg(value_parser = time_to_live)]
        ttl: Duration,
        /// Choose the id, a hexadecimal number
        #[arg(long, value_parser = lease_id)]
        id: Option<LeaseId>,
    },
    /// End a lease, delete its keys and print their number
    Revoke {
        /// The id of the lease
        #[arg(value_parser = lease_id)]
        id: LeaseId,
    },
    /// Renew a lease until Ctrl-C
    KeepAlive {
        /// The id of the lease
        #[arg(value_parser = lease_id)]
        id: LeaseId,
        /// Renew it only once
        #[arg(long)]
        once: bool,
    },
    /// Print how long a lease still lives
    Ttl {
        /// The id of the lease
        #[arg(value_parser = lease_id)]
        id: LeaseId,
        /// Print its keys as well
        #[arg(long)]
        keys: bool,
    },
    /// Print the ids of all leases
    #[command(alias = "ls")]
    List,
}

/// How to hold a lock, and for what.
#[derive(Debug, Args)]
#[command(after_help = HOLD_HELP)]
pub(crate) struct HoldArgs {
    /// If this machine vanishes, others get the lock after this time
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = time_to_live)]
    pub(crate) ttl: Duration,
    /// Give up after this time, with exit code 3; 0s does not wait [default: wait for ever]
    #[arg(long, value_name = "DURATION", value_parser = flags::duration)]
    pub(crate) wait: Option<Duration>,
    /// The program to run, and its arguments
    #[arg(last = true, value_name = "CMD")]
    pub(crate) command: Vec<OsString>,
}

const HOLD_HELP: &str = "\
CMD is killed in time if the lock is lost, and its exit code is passed on. KV_LOCK_KEY and
KV_LOCK_TOKEN in its environment protect its writes from a later holder:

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
    /// What the others see while this program leads, for example its address
    pub(crate) value: Option<OsString>,
    #[command(flatten)]
    pub(crate) hold: HoldArgs,
}

/// Name of the command with which this program runs others.
pub(crate) const RUN_WITH_PARENT: &str = "run-with-parent";

/// Arguments of `export`.
#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// Prefix of the keys
    #[arg(default_value = "", hide_default_value = true, allow_negative_numbers = true)]
    pub(crate) prefix: OsString,
    /// Export the store as it was at revision N
    #[arg(long, value_name = "N", value_parser = whole(1..=u64::MAX))]
    pub(crate) revision: Option<u64>,
    /// Continue after this key, the last one of an export that was interrupted
    #[arg(long, value_name = "KEY", allow_negative_numbers = true)]
    pub(crate) after: Option<OsString>,
}

/// Arguments of `import`.
#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// The file; - reads standard input
    #[arg(value_hint = clap::ValueHint::FilePath)]
    #[arg(required_unless_present_any = ["from_etcd", "from_snapshot"])]
    pub(crate) file: Option<PathBuf>,
    /// Leave out the first N lines, which an interrupted import has stored already
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    #[arg(value_parser = whole(0..=u64::MAX))]
    pub(crate) skip: u64,
    #[command(flatten)]
    pub(crate) takeover: TakeoverArgs,
}

/// Arguments of `import` that take over the content of an etcd.
#[derive(Debug, Args)]
#[command(next_help_heading = "Moving from etcd")]
pub(crate) struct TakeoverArgs {
    /// Copy a running etcd with its revisions and leases, into a new cluster: it follows etcd, and
    /// refuses other writes, until you press Enter
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["file", "skip", "from_snapshot"])]
    pub(crate) from_etcd: Option<String>,
    /// Do not wait for Enter
    #[arg(long, requires = "from_etcd")]
    pub(crate) now: bool,
    /// Copy a file that 'etcdctl snapshot save' has written, with its revisions and leases, into a
    /// new cluster
    #[arg(long, value_name = "FILE", conflicts_with_all = ["file", "skip"])]
    #[arg(value_hint = clap::ValueHint::FilePath)]
    pub(crate) from_snapshot: Option<PathBuf>,
}

/// Arguments of `compact`.
#[derive(Clone, Copy, Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct CompactArgs {
    /// Oldest revision that stays readable; older ones are discarded
    #[arg(long, value_name = "N", value_parser = whole(0..=u64::MAX))]
    pub(crate) revision: Option<u64>,
    /// Number of revisions before the current one that stay readable
    #[arg(long, value_name = "N", value_parser = whole(0..=u64::MAX))]
    pub(crate) keep: Option<u64>,
}

/// Subcommands of `config`.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigAction {
    /// Print every setting with its value
    #[command(alias = "ls")]
    List,
    /// Print the value of a setting
    Get {
        /// The name of the setting, as 'config list' prints it
        name: Setting,
    },
    /// Change a setting on all nodes at once
    Set {
        /// The name of the setting, as 'config list' prints it
        name: Setting,
        /// A number, a size (32MiB), a time (90s) or 'unlimited'; with 'default', each node follows
        /// its own flag, if there is one
        value: String,
    },
}

/// Writes that can be followed.
#[derive(Debug, Subcommand)]
pub(crate) enum TraceAction {
    /// Store VALUE at KEY, and print when it was on each disk, committed and applied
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
    /// Print the id, the Raft address, the client address and the role of each member
    #[command(alias = "ls")]
    List,
    /// Print the command that adds a member: run it on the new machine
    Add {
        /// The new member follows the others, and never votes
        #[arg(long)]
        learner: bool,
    },
    /// Print the command that puts a new member in the place of node OLD, which may be dead: run it
    /// on the new machine
    Replace {
        /// The id of the node that goes
        #[arg(value_name = "OLD", value_parser = whole(1..=u64::MAX))]
        old: u64,
    },
    /// Give a learner a vote as soon as it has caught up
    Promote {
        /// The id of the learner
        #[arg(value_parser = whole(1..=u64::MAX))]
        id: u64,
    },
    /// Remove a node for good; it then stops by itself
    #[command(alias = "rm")]
    Remove {
        /// The id of the node
        #[arg(value_parser = whole(1..=u64::MAX))]
        id: u64,
    },
}

/// Subcommands of `snapshot`.
#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotAction {
    /// Save the whole store to FILE, as a backup for 'kv-server restore'
    ///
    /// The first of the given servers that answers sends the backup, and keeps serving meanwhile.
    /// The backup is a consistent snapshot with every write that was acknowledged before it began.
    /// kv-cli verifies all of it, and FILE appears only when it is complete and on disk.
    Save {
        /// Path of the backup; an existing file is not replaced
        #[arg(value_hint = clap::ValueHint::FilePath)]
        file: PathBuf,
        /// Replace an existing file
        #[arg(long)]
        force: bool,
        /// Accept the state of a server that has no contact with the others: it may lack the latest
        /// writes
        #[arg(long)]
        stale: bool,
    },
}

/// A line of the prompt or of standard input.
#[derive(Debug, Parser)]
#[command(
    name = "",
    no_binary_name = true,
    help_template = "{subcommands}\n\nhelp COMMAND tells more about one."
)]
struct Line {
    #[command(flatten)]
    overrides: Overrides,
    #[command(subcommand)]
    action: Action,
}

/// Global flags that a line can override.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Overrides {
    /// Time limit of a request of this command
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    #[arg(global = true, help_heading = COMMON)]
    pub(crate) timeout: Option<Duration>,
    /// How to print the result of this command
    #[arg(short, long, value_enum, value_name = "FORMAT")]
    #[arg(global = true, help_heading = COMMON)]
    pub(crate) output: Option<Format>,
}

/// Result of parsing a line.
#[derive(Debug)]
pub(crate) enum Parsed {
    /// A command, and the flags that it overrides.
    Action(Action, Overrides),
    /// The requested help text.
    Help(String),
}

/// Parses the words of a line.
pub(crate) fn parse(words: Vec<Vec<u8>>) -> Result<Parsed, Failure> {
    let words = words.into_iter().map(OsString::from_vec);
    match Line::try_parse_from(words) {
        Ok(line) => Ok(Parsed::Action(line.action, line.overrides)),
        Err(error) if error.kind() == ErrorKind::DisplayHelp => Ok(Parsed::Help(error.to_string())),
        Err(error) => Err(Failure::Usage(hints::sentence(&hints::add(error, &names())))),
    }
}

/// Returns the names of all commands, for completion.
pub(crate) fn names() -> Vec<String> {
    let mut line = Line::command();
    // Adds the `help` command, which clap generates.
    line.build();
    let shown = line.get_subcommands().filter(|command| !command.is_hide_set());
    shown.map(|command| command.get_name().to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &[&str]) -> Vec<Vec<u8>> {
        line.iter().map(|word| word.as_bytes().to_vec()).collect()
    }

    fn failure(line: &[&str]) -> String {
        parse(words(line)).expect_err("it is wrong").to_string()
    }

    #[test]
    fn every_command_has_a_name_and_help() -> Result<(), Failure> {
        let Parsed::Help(help) = parse(words(&["help"]))? else { panic!("help is help") };
        for name in names() {
            assert!(help.contains(&name), "{name}");
        }
        let some =
            ["get", "put", "delete", "list", "status", "compact", "snapshot", "help", "quit"];
        for name in some {
            assert!(names().iter().any(|known| known == name), "{name}");
        }
        Ok(())
    }

    #[test]
    fn a_wrong_command_is_named_and_the_right_one_suggested() {
        assert_eq!(failure(&["gett", "k"]), "there is no command \"gett\": did you mean get?");
        assert!(failure(&["get\u{a0}k"]).ends_with("write plain spaces"));
        assert_eq!(failure(&["xyzzy"]), "there is no command \"xyzzy\": help lists them all");
    }

    #[test]
    fn a_missing_word_is_named() {
        assert_eq!(
            failure(&["put", "k"]),
            "the following required arguments were not provided: <VALUE>; \
             usage: put <KEY> <VALUE>"
        );
    }

    #[test]
    fn missing_and_surplus_words_are_one_sentence() {
        for line in [vec!["put", "k"], vec!["get"], vec!["get", "a", "b"], vec!["status", "--x"]] {
            let sentence = failure(&line);
            assert!(!sentence.contains('\n') && sentence.len() > 20, "{sentence}");
        }
    }

    #[test]
    fn keys_and_values_need_not_be_text() -> Result<(), Failure> {
        let line = vec![b"put".to_vec(), b"k\xff".to_vec(), b"\xfe".to_vec()];
        let Parsed::Action(Action::Put(PutArgs { put, .. }), _) = parse(line)? else {
            panic!("a put")
        };
        let PutChange { key, value, .. } = put;
        assert_eq!((key.into_vec(), value.into_vec()), (b"k\xff".to_vec(), b"\xfe".to_vec()));
        Ok(())
    }
}
