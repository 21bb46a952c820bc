//! The command line of `kv-server`: flags of a node that serves, or a subcommand for the files of a
//! stopped node.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use clap::error::ErrorKind;
use clap::{Args, CommandFactory, Parser, Subcommand};
use flags::{Configuration, ConfigurationError, ConfigurationFlags, Misspelling, Origin};
use kv_proto::FEATURE_LEVEL;
use units::whole;

use super::options::NodeOptions;
use super::restore::{RestoreArguments, RestoreOptions};
use super::root_password::RootPasswordVariable;
use super::service::{STATE_DIR, Service};
use super::timing::TimingMode;
use super::tls::TlsOptions;
use super::{production, short_help};

/// Replaces the default of `--data-dir`. Unlike `KV_DATA_DIR`, it yields to a configuration file,
/// as a systemd unit should.
pub(super) const DEFAULT_DIR_VARIABLE: &str = "KV_DEFAULT_DATA_DIR";

pub(super) const CONFIG_VARIABLE: &str = "KV_CONFIG";

/// What `--version` prints after the name of the binary.
static VERSION: LazyLock<String> =
    LazyLock::new(|| format!("{} (Quorate, feature level {FEATURE_LEVEL})", kv_node::VERSION));

/// Run a node of Quorate, a replicated key-value store
///
/// Without flags, this starts a single-node cluster that stores its data in ./kv-data. For a larger
/// cluster, use the same --cluster on every node, with a unique --node-id and --data-dir. Every
/// option can also be set in an environment variable, such as KV_DATA_DIR, or in the --config file.
///
/// Ctrl-C or SIGTERM shuts the node down gracefully; a second signal terminates it immediately.
#[derive(Clone, Debug, Parser)]
#[command(name = "kv-server", version = VERSION.as_str(), max_term_width = 100)]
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
        let arguments: Vec<_> = arguments.into_iter().collect();
        let variables: Vec<_> = variables.into_iter().collect();

        // A subcommand has its own help.
        if arguments.get(1).is_some_and(|it| it.as_encoded_bytes().starts_with(b"-"))
            && arguments.iter().any(|it| it == "-h")
            && let Err(help) = short_help::shorten(Self::command()).try_get_matches_from(&arguments)
            && help.kind() == ErrorKind::DisplayHelp
        {
            return Err(ConfigurationError::Flags(help));
        }

        match RestoreArguments::split(&arguments) {
            Some(restore) => restore.load(&variables),
            None => Self::load_layers(Self::command(), &arguments, &variables),
        }
    }

    /// Returns true if a node has a flag with this name.
    pub(crate) fn has_flag(name: &str) -> bool {
        Self::command().get_arguments().any(|flag| flag.get_long() == Some(name))
    }

    pub(super) fn load_layers(
        parser: clap::Command,
        arguments: &[OsString],
        variables: &[(OsString, OsString)],
    ) -> Result<(Self, Configuration), ConfigurationError> {
        let load = |parser| -> Result<(Self, Configuration), ConfigurationError> {
            let mut found = Configuration::load(
                parser,
                CONFIG_VARIABLE,
                arguments.to_vec(),
                variables.to_vec(),
            )?;

            let mut options: Self = found.options()?;
            if options.node.is_in_production() {
                production::imply_timing(&mut found)?;
                options = found.options()?;
            }

            let node = &mut options.node;
            node.history.is_keep_time_implied = found.origin("keep-time").is_none();
            node.root_password_variable = RootPasswordVariable::find(variables);
            node.misspelled_protection = misspelled_protection(&found);
            Ok((options, found))
        };
        let (mut options, found) = load(parser.clone())?;

        let file = options.configuration.config.clone();
        let file = file.or_else(|| path_in(variables, CONFIG_VARIABLE));
        let dir = &mut options.node.member.data_dir;
        // A node that is started by hand may already have its data in the working directory.
        let follows_service =
            file.is_some_and(|file| Service::of_this_machine().reads(&file)) && !dir.exists();

        match (found.origin("data-dir"), path_in(variables, DEFAULT_DIR_VARIABLE)) {
            (None, Some(default)) => {
                // A subcommand names its own directory.
                if options.command.is_none() {
                    flags::NewPath::Directory.check(&default).map_err(|why| {
                        ConfigurationError::VariableOrFile(format!("{DEFAULT_DIR_VARIABLE}: {why}"))
                    })?;
                }
                *dir = default;
            }
            // As the parser's default, the directory also appears in `--print-config`.
            (None, None) if follows_service => {
                return load(parser.mut_arg("data_dir", |flag| flag.default_value(STATE_DIR)));
            }
            (Some(Origin::File { .. }), None) if follows_service => {
                *dir = Path::new(STATE_DIR).join(&dir);
            }
            _ => {}
        }
        Ok((options, found))
    }
}

/// Returns a variable that was meant for a protecting option, which nothing else has set.
fn misspelled_protection(found: &Configuration) -> Option<Misspelling> {
    let protects = |option: &str| option == "production" || TlsOptions::has_flag(option);
    let is_missed = |it: &&Misspelling| protects(&it.option) && found.origin(&it.option).is_none();
    found.misspellings.iter().find(is_missed).cloned()
}

/// Returns the path in an environment variable, unless the variable is unset or empty.
pub(super) fn path_in(variables: &[(OsString, OsString)], name: &str) -> Option<PathBuf> {
    let found = variables.iter().find(|(other, value)| other == name && !value.is_empty());
    found.map(|(_, value)| value.into())
}

/// A subcommand.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Start a temporary three-node cluster with sample keys, and open a prompt
    Demo(DemoOptions),
    /// Run a node with etcd's flags, variables and configuration file
    ///
    /// A link to this program that is called etcd does the same. See 'kv-server etcd --help'.
    // Only for the help: `etcd_mode` takes the command line before it is parsed.
    Etcd,
    /// Inspect the Raft log of a stopped node
    Log {
        /// The action.
        #[command(subcommand)]
        command: LogCommand,
    },
    /// Verify a snapshot written by 'kv-cli snapshot save'
    Snapshot {
        /// The action.
        #[command(subcommand)]
        command: SnapshotCommand,
    },
    /// Create a node's data directory from a snapshot, to start a new cluster
    ///
    /// Run this once for each member of the new cluster, with the same snapshot, member list,
    /// --token and --bump-revision. Then start the nodes as usual. The restored cluster has a new
    /// ID, so old nodes cannot join it even if the addresses are the same.
    ///
    /// Besides the options below, the command accepts all flags with which the member starts. These
    /// can be etcd's flags or its --config-file. If the member has only etcd's environment
    /// variables, append the word 'etcd'.
    Restore(Box<RestoreOptions>),
    /// Turn one surviving node into a new cluster
    ///
    /// Use this when a majority of the nodes are permanently lost. The command shows what data this
    /// node has and what may be missing, and asks for confirmation. It then treats every log entry
    /// as committed, and makes the node the only member of a new cluster. The old files and old
    /// revisions are kept. A recent snapshot may contain more data, so first compare its index
    /// ('kv-server snapshot verify') with the one shown here. Afterwards, start the node with its
    /// usual flags.
    Recover(RecoverOptions),
    /// Tell a node whether it bootstraps a new cluster, or belongs to the one that claims it
    ///
    /// A node that cannot find this out waits, and names this command. Run it on the node's
    /// machine, as a user who may write its data directory. The node need not be restarted.
    Resolve(ResolveOptions),
    /// Give the user root a new random password, and print it
    ///
    /// Use this when you are locked out. Run it on the machine of any running node, as a user who
    /// may write its data directory. The cluster must have a leader.
    ResetRootPassword {
        /// The data directory of the node
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
    /// Replace the certificate authorities of a secure cluster, without a login
    ///
    /// Use this when they have expired. It invalidates the credentials of every client. Run it on
    /// the machine of any running node, as a user who may write its data directory. All members
    /// must be running.
    ResetAuthority {
        /// The data directory of the node
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
}

/// The actions on a log.
#[derive(Clone, Debug, Subcommand)]
pub enum LogCommand {
    /// Print every log record, and any corruption
    Inspect {
        /// The data directory of the node
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
    /// Check the entire log for corruption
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
    /// Check an entire snapshot, and print a summary or the location of any corruption
    ///
    /// The exit code is 0 if the snapshot is intact, and 1 if not.
    Verify {
        /// The snapshot file
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
}

/// The flags of `resolve`.
#[derive(Clone, Debug, Args)]
#[command(group = clap::ArgGroup::new("resolution").required(true))]
pub struct ResolveOptions {
    /// The data directory of the node
    #[arg(value_name = "DIR")]
    pub dir: PathBuf,

    /// The node may bootstrap a new cluster, once. On a network, one of the initial members
    /// needs this permission. The directory is created if necessary
    #[arg(long, group = "resolution")]
    pub bootstrap: bool,

    /// The node is that cluster's member, and gets its data from there. Data that it has now is
    /// kept in a subdirectory
    #[arg(long, group = "resolution")]
    pub rejoin: bool,

    /// That cluster is unrelated, or gone for good. An empty node counts as new, a suspended node
    /// serves its data again, and a restored node starts without the others
    #[arg(long, group = "resolution")]
    pub separate: bool,
}

/// The flags of `demo`.
#[derive(Clone, Debug, Args)]
pub struct DemoOptions {
    /// Timing preset
    #[arg(long, value_name = "MODE", value_enum, default_value_t)]
    pub timing_mode: TimingMode,

    /// Use TLS and authentication; the prompt acts as root
    #[arg(long)]
    pub secure: bool,

    /// The port of the console; the nodes serve clients on the next three. If they are taken, or
    /// with 0, the demo picks free ones
    #[arg(long, value_name = "PORT", default_value_t = 7080, value_parser = whole(0..=u16::MAX))]
    pub port: u16,

    /// Keep changing a few keys under shop/ [default: unless standard input is a file or a pipe]
    #[arg(long, overrides_with = "no_traffic")]
    pub traffic: bool,

    /// Change no keys after the start
    #[arg(long)]
    pub no_traffic: bool,

    /// Run only one node of a demo, with these flags
    #[arg(last = true, hide = true)]
    pub node: Vec<OsString>,
}

/// The flags of `recover`.
#[derive(Clone, Debug, Args)]
pub struct RecoverOptions {
    /// The data directory of the node
    #[arg(long, value_name = "DIR", value_parser = flags::directory())]
    pub data_dir: PathBuf,

    /// Do not ask for confirmation
    #[arg(long)]
    pub yes: bool,

    /// Save what is intact of a damaged state, and list the keys that are lost
    ///
    /// This is the last resort, if neither another member nor a backup has the data.
    #[arg(long)]
    pub skip_damaged: bool,

    /// The first revision of the new cluster.
    #[command(flatten)]
    pub revision: RevisionOptions,
}

/// The flags for the first revision of a restored or recovered cluster.
#[derive(Clone, Copy, Debug, Args)]
pub struct RevisionOptions {
    /// Advance the revision by N past the latest restored revision
    ///
    /// N must exceed the number of revisions the old cluster may have created after this data was
    /// saved; otherwise revisions and fencing tokens are reused. The default is one million per
    /// second elapsed since the data was saved.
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

    /// The command often runs in the node's container, which has the node's variables.
    #[test]
    fn resolve_does_only_what_was_typed() {
        let variables = [("KV_BOOTSTRAP", "all"), ("KV_REJOIN", "true")];
        let load = |line: &str| {
            let variables = variables.map(|(name, value)| (name.into(), value.into()));
            Options::load(line.split(' ').map(OsString::from), variables).map(|it| it.0.command)
        };

        let command = load("kv-server resolve dir --separate");
        let Ok(Some(Command::Resolve(typed))) = command else { panic!("{command:?}") };
        assert!(typed.separate && !typed.bootstrap && !typed.rejoin);
        assert!(load("kv-server resolve dir").is_err());
    }

    /// Otherwise, a command that is meant for the demo could reach a real node, and the reverse.
    #[test]
    fn the_demo_avoids_the_usual_ports_of_real_nodes() {
        let demo = DemoOptions::augment_args(clap::Command::new("demo"));
        let first = *demo.get_matches_from(["demo"]).get_one::<u16>("port").unwrap();
        for usual in [2379..2381, 8080..8085, 9080..9085] {
            assert!((first..=first + 3).all(|port| !usual.contains(&port)), "{usual:?}");
        }
    }
}
