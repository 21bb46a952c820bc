//! The command line of `kv-server`: flags of a node that serves, or a subcommand for the files of a
//! stopped node.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, CommandFactory, Parser, Subcommand};
use flags::{Configuration, ConfigurationError, ConfigurationFlags, whole};

use super::options::{MemberOptions, NodeOptions};
use super::timing::TimingMode;

/// A node of a replicated key-value store.
///
/// Without flags, the node is a cluster of its own with its data in ./kv-data. For a larger
/// cluster, give every node the same --cluster, and its own --node-id and --data-dir. Each option
/// can also be a variable, such as KV_DATA_DIR, or a line in the file of --config.
///
/// Ctrl-C or SIGTERM stops the node in order; a second one ends it at once.
#[derive(Clone, Debug, Parser)]
#[command(name = "kv-server", version, max_term_width = 100)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Options {
    /// The subcommand, if the program should not serve.
    #[command(subcommand)]
    pub command: Option<Command>,

    /// The flags of a node that serves.
    #[command(flatten)]
    pub node: NodeOptions,

    /// Where else the options are.
    #[command(flatten)]
    pub configuration: ConfigurationFlags,
}

impl Options {
    /// Finds the options on the command line, in the variables `KV_...`, and in the file of
    /// `--config` or `KV_CONFIG`. `arguments` begins with the name of the program.
    ///
    /// # Errors
    ///
    /// The first wrong option with its place, or a request for help.
    pub fn load(
        arguments: impl IntoIterator<Item = OsString>,
        variables: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<(Self, Configuration), ConfigurationError> {
        let found = Configuration::load(Self::command(), "KV_CONFIG", arguments, variables)?;
        Ok((found.options()?, found))
    }
}

/// A subcommand.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Start three nodes with some keys, and a prompt; everything is gone at the end
    Demo(DemoOptions),
    /// Examine the log of a stopped node
    Log {
        /// The action.
        #[command(subcommand)]
        command: LogCommand,
    },
    /// Check a snapshot that 'kv-cli snapshot save' has written
    Snapshot {
        /// The action.
        #[command(subcommand)]
        command: SnapshotCommand,
    },
    /// Create a node of a new cluster from a snapshot
    ///
    /// Run this once for each member of the new cluster, with the same snapshot, --cluster, --token
    /// and --bump-revision. Then start the nodes as usual. They form a new cluster, even at the old
    /// addresses: nodes of the old cluster cannot join it.
    Restore(RestoreOptions),
    /// Turn one surviving node into a new cluster
    ///
    /// Use this if a majority of the cluster is lost for ever. The command describes the data of
    /// this node and what may be missing, and asks for confirmation. Then it treats all entries in
    /// the log as committed, and makes the node the only member of a new cluster. The old files
    /// stay beside the new ones. A recent snapshot may have more data: compare the indexes. Old
    /// revisions are kept; start the node with its usual flags.
    Recover(RecoverOptions),
}

/// The actions on a log.
#[derive(Clone, Debug, Subcommand)]
pub enum LogCommand {
    /// Print every record of the log in a data directory, and any damage
    Inspect {
        /// The data directory of the node
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
    /// Read the whole log in a data directory, and print whether it is intact
    ///
    /// The exit code is 0 if the log is intact, and 1 if not.
    Verify {
        /// The data directory of the node
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
}

/// The actions on a snapshot.
#[derive(Clone, Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Check a whole snapshot, and print what it contains or where it is damaged
    ///
    /// The exit code is 0 if the snapshot is intact, and 1 if not.
    Verify {
        /// The snapshot file
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
}

/// The flags of `demo`.
#[derive(Clone, Debug, Args)]
pub struct DemoOptions {
    /// 'demo' is slow enough to watch each election and each commit
    #[arg(long, value_name = "MODE", value_enum, default_value_t)]
    pub timing_mode: TimingMode,
}

/// The flags of `restore`.
#[derive(Clone, Debug, Args)]
pub struct RestoreOptions {
    /// The snapshot to restore
    #[arg(long, value_name = "FILE")]
    pub snapshot: PathBuf,

    /// The identity of the new node. Its data directory must be empty or missing.
    #[command(flatten)]
    pub member: MemberOptions,

    /// Any word, to distinguish this cluster from another one that is restored from the same
    /// snapshot with the same members
    #[arg(long, value_name = "WORD", default_value = "", hide_default_value = true)]
    pub token: String,

    /// The first revision of the new cluster.
    #[command(flatten)]
    pub revision: RevisionOptions,

    /// The configuration file of the new node
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
}

/// The flags of `recover`.
#[derive(Clone, Debug, Args)]
pub struct RecoverOptions {
    /// The data directory of the node
    #[arg(long, value_name = "DIR")]
    pub data_dir: PathBuf,

    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,

    /// The first revision of the new cluster.
    #[command(flatten)]
    pub revision: RevisionOptions,
}

/// The flags for the first revision of a restored or recovered cluster.
#[derive(Clone, Copy, Debug, Args)]
pub struct RevisionOptions {
    /// Continue this many revisions above the last one in the data
    ///
    /// Give more than the old cluster can have made since: otherwise revisions and fencing tokens
    /// are used twice. The default is a million for each second since the data was current.
    // etcd's revisions are signed, and the cluster needs room to go on.
    #[arg(long, value_name = "N", value_parser = whole(1..=1_u64 << 60))]
    pub bump_revision: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_about_a_number_says_what_is_expected() {
        assert_eq!(flags::unhelpful(&Options::command()), Vec::<String>::new());
    }
}
