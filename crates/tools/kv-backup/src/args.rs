//! The command line. The options that name a cluster are those of `kv-cli`.

use std::env;
use std::ffi::{OsStr, OsString};
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use clap::{Command, CommandFactory, Parser, Subcommand, ValueEnum};
use flags::{Configuration, ConfigurationError, ConfigurationFlags, NewPath};
use kv_client::kv_proto::FEATURE_LEVEL;
use kv_connect::{COMMON, ConnectArgs, Fallbacks};
use units::whole;

use crate::archive::encryption::Keys;
use crate::archive::storage::Location;
use crate::changes::ChangesArgs;
use crate::failure::{Failure, written};
use crate::retention::Keep;
use crate::serve::ServeArgs;
use crate::time::duration_with_unit;

/// One line per paragraph: clap wraps it to the width of the terminal.
const AFTER_HELP: &str = concat!(
    "A URL is a directory, or s3://BUCKET/PREFIX with the credentials in AWS_ACCESS_KEY_ID and ",
    "AWS_SECRET_ACCESS_KEY.\n\n",
    "Exit codes: 0 success, 1 the archive does not have that moment, 2 usage error, 3 an object ",
    "is damaged, missing or foreign, 4 unavailable, 6 permission denied or wrong key.",
);

static VERSION: LazyLock<String> = LazyLock::new(|| {
    format!("{} (Quorate, feature level {FEATURE_LEVEL})", env!("CARGO_PKG_VERSION"))
});

/// Continuous backup of a Quorate cluster, with point-in-time restore
#[derive(Debug, Parser)]
#[command(name = "kv-backup", version = VERSION.as_str())]
#[command(after_help = AFTER_HELP, max_term_width = 100)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) connect: ConnectArgs,

    #[command(flatten)]
    configuration: ConfigurationFlags,

    #[command(subcommand)]
    pub(crate) action: Option<Action>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Action {
    /// Take a full backup, then archive every write within seconds, until stopped
    Run(RunArgs),
    /// Write a backup file, or some keys, of any archived moment; needs no cluster
    Restore(RestoreArgs),
    /// List the archived puts and deletions under a prefix, with revision and time
    Changes(ChangesArgs),
    /// Open an archived moment as a throwaway node, for kv-cli, etcdctl and the console
    Serve(ServeArgs),
    /// Show the moments that can be restored
    List(ListArgs),
    /// Replay the archive, and compare the result with the cluster's digests
    Verify(VerifyArgs),
    /// Delete old backups now, and confirm a shorter --keep; the last good backup stays
    Prune(PruneArgs),
    /// Create an age key for encrypted archives, and print its recipient
    Keygen {
        /// The new file for the secret key
        #[arg(value_parser = NewPath::File.parser())]
        file: PathBuf,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct RunArgs {
    #[command(flatten)]
    pub(crate) location: Location,

    /// Encrypt to this age public key (age1...); may be given several times
    #[arg(long, value_name = "KEY", env = "KV_BACKUP_RECIPIENT", value_delimiter = ',')]
    #[arg(hide_env_values = true)]
    pub(crate) recipient: Vec<String>,

    /// Write unencrypted objects, although the cluster has TLS or users, or the archive is
    /// encrypted. Whoever can read the storage can then read all data
    #[arg(long, env = "KV_BACKUP_PLAINTEXT")]
    pub(crate) plaintext: bool,

    /// Delete what is needed only for moments older than this, such as 7d or 1month. Less than half
    /// of the archive's retention must be confirmed with 'prune' [default: keep all]
    #[arg(long, value_name = "DURATION", env = "KV_BACKUP_KEEP", value_parser = Keep::parse)]
    keep: Option<Keep>,

    /// Upload new writes this often
    #[arg(long, value_name = "DURATION", env = "KV_BACKUP_INTERVAL", default_value = "2s")]
    #[arg(value_parser = interval)]
    pub(crate) interval: Duration,

    /// Take a full backup at least this often; it comes earlier if that shortens a restore
    #[arg(long, value_name = "DURATION", env = "KV_BACKUP_FULL_INTERVAL", default_value = "24h")]
    #[arg(value_parser = duration_with_unit)]
    pub(crate) full_interval: Duration,
}

impl RunArgs {
    pub(crate) fn keep(&self) -> Keep {
        self.keep.unwrap_or(Keep::Everything)
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    pub(crate) location: Location,

    /// The file to write; without it, --format jsonl writes to standard output
    #[arg(short, long, value_name = "FILE", value_parser = NewPath::File.parser())]
    pub(crate) output: Option<PathBuf>,

    /// The moment, such as '2026-12-26 14:05' (local time), 2026-12-26T13:05:00Z or '10m ago'
    /// [default: the newest]
    #[arg(long, value_name = "TIME", conflicts_with = "revision")]
    pub(crate) at: Option<String>,

    /// The revision to restore
    #[arg(long, visible_alias = "rev", value_name = "N", value_parser = whole(1..=u64::MAX))]
    pub(crate) revision: Option<u64>,

    /// The kind of file
    #[arg(long, value_enum, default_value = "quorate")]
    pub(crate) format: FileFormat,

    /// With --format jsonl, write only the keys that begin like this
    #[arg(long)]
    pub(crate) prefix: Option<OsString>,

    /// Overwrite the file if it exists
    #[arg(long)]
    pub(crate) force: bool,

    #[command(flatten)]
    pub(crate) replay: ReplayArgs,

    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum FileFormat {
    /// A backup for 'kv-server restore'
    Quorate,
    /// A snapshot for 'etcdutl snapshot restore'
    Etcd,
    /// Keys and values for 'kv-cli import'
    Jsonl,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ReplayArgs {
    /// Decrypt with the age key in this file; may be given several times
    #[arg(short, long, value_name = "FILE", env = "KV_BACKUP_IDENTITY")]
    pub(crate) identity: Vec<PathBuf>,

    /// Use only the series whose name begins like this: see 'kv-backup list'
    #[arg(long, value_name = "NAME")]
    pub(crate) series: Option<String>,

    /// Rebuild the state, unencrypted, in this directory [default: beside the output file, or
    /// TMPDIR]
    #[arg(long, value_name = "DIR", value_parser = NewPath::Directory.parser())]
    pub(crate) work_dir: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    pub(crate) location: Location,

    /// Print the ranges as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    pub(crate) location: Location,

    #[command(flatten)]
    pub(crate) replay: ReplayArgs,

    /// Check only that every object is present and intact, which needs no key
    #[arg(long)]
    pub(crate) checksums_only: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct PruneArgs {
    #[command(flatten)]
    pub(crate) location: Location,

    /// Keep the moments of this long before the newest one, such as 7d or 1month
    #[arg(long, value_name = "DURATION", value_parser = Keep::parse)]
    pub(crate) keep: Keep,

    /// Show what would be deleted, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,

    /// Prune all series of the cluster that this series belongs to: see 'kv-backup list'
    #[arg(long, value_name = "NAME")]
    pub(crate) series: Option<String>,
}

fn interval(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_millis(50)..=Duration::from_mins(1);
    let interval = duration_with_unit(text)?;
    if allowed.contains(&interval) { Ok(interval) } else { Err("expected 50ms to 1m".into()) }
}

/// Builds the command line parser. Only `run` connects to a cluster, so only its help has the
/// options for that.
fn command() -> Command {
    let hide = |command: Command| {
        command
            .mut_args(|it| if it.get_help_heading() == Some(COMMON) { it.hide(true) } else { it })
    };

    // An empty variable, as from the line `KV_BACKUP_KEEP=`, counts as unset.
    let is_blank = |name: &OsStr| env::var(name).is_ok_and(|value| value.trim().is_empty());
    let mut command = Args::command().mut_subcommands(|command| {
        command.mut_args(|it| if it.get_env().is_some_and(is_blank) { it.env(None) } else { it })
    });

    // This copies the global options into the subcommands.
    command.build();
    hide(command).mut_subcommands(|it| if it.get_name() == "run" { it } else { hide(it) })
}

/// Returns the environment. `serve` gets only the archive's variables, because a node's or a
/// client's variables may be invalid here, or contradict each other.
fn variables() -> impl Iterator<Item = (OsString, OsString)> {
    let typed = command().ignore_errors(true).try_get_matches();
    let is_serve = typed.is_ok_and(|typed| typed.subcommand_name() == Some("serve"));

    env::vars_os()
        .filter(move |(name, _)| !is_serve || name.as_encoded_bytes().starts_with(b"KV_BACKUP_"))
}

/// Finds the options. Returns `None` if they only asked for output about the binary itself.
pub(crate) fn load() -> Result<Option<Args>, Failure> {
    let read =
        |variables| Configuration::load(command(), "KV_BACKUP_CONFIG", env::args_os(), variables);
    let found = kv_connect::load(variables(), read, |_| Fallbacks::ALL);
    let found =
        found.and_then(|(found, connect)| Ok((Args { connect, ..found.options()? }, found)));
    let (mut args, found) = found.map_err(|error| match error {
        ConfigurationError::Flags(error) => error.exit(),
        ConfigurationError::VariableOrFile(why) => Failure::usage(why),
    })?;

    for warning in &found.warnings {
        let _ = writeln!(io::stderr(), "kv-backup: {warning}");
    }

    let out = &mut io::stdout();
    let printed = match args.configuration {
        ConfigurationFlags { generate: Some(kind), .. } => found.generate(kind, out),
        ConfigurationFlags { print_config: true, .. } => write!(out, "{found}"),
        ConfigurationFlags { check_config: true, .. } => {
            let verdict = check_config(&mut args)?;
            writeln!(out, "{verdict}")
        }
        _ => return Ok(Some(args)),
    };
    written(printed).map(|()| None)
}

/// `--check-config`: returns the message for a valid configuration.
fn check_config(args: &mut Args) -> Result<&'static str, Failure> {
    complete(&mut args.connect).map_err(Failure::usage)?;
    args.connect.config().map_err(Failure::usage)?;

    let Some(Action::Run(run)) = &args.action else {
        return Ok("the connection options are valid; add 'run' to check its options too");
    };
    Keys::for_writing(&run.recipient)?;
    run.location.open()?;
    Ok("the configuration is valid")
}

/// Completes the options that name the cluster as `kv-cli` does.
pub(crate) fn complete(connect: &mut ConnectArgs) -> Result<(), String> {
    connect.open_context(Fallbacks::ALL)?;
    connect.open_credentials()?;

    // An archiver retries for ever, so this hint cannot wait for a final error.
    if let Some(ignored) = connect.ignored_variables() {
        log::warn!("{ignored}");
    }
    connect.endpoints().map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flags_are_consistent_and_explain_wrong_numbers() {
        Args::command().debug_assert();
        assert_eq!(flags::unhelpful(&Args::command()), Vec::<String>::new());
    }
}
