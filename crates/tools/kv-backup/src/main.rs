//! `kv-backup`: continuous backup of a Quorate cluster, with point-in-time restore.
//!
//! The state of a cluster is a function of its log. So a full backup and the log entries after it
//! reproduce every later state, and the digests that the cluster has reported prove the result.
//!
//! ```text
//! cluster --> run --> archive (directory or S3) --> replay --> restore: a backup file
//!                         ^                            `-----> verify
//!                         `-- prune, list
//! ```
//!
//! Reading order:
//!
//! 1. [`archive`] has the format, the storage, and which moments an archive can restore.
//! 2. [`run`] follows the cluster and writes the archive. [`prune`] removes its old parts.
//! 3. [`choice`] decides what a restore starts from, [`replay`] applies the log, and [`rebuild`]
//!    combines both into the state of one moment.
//! 4. [`restore`], [`changes`], [`serve`], [`verify`] and [`list`] are the other commands.
//!
//! A backup based on watches would miss leases, users and settings, and would have no digest. The
//! digest shows that a replay has applied the same changes; checksums protect the stored values.
//! This is a separate binary in order to keep S3 and age out of the server.
//!
//! It never changes a key of the cluster, and never loads a state into one: `kv-server restore`
//! does that.

mod archive;
mod args;
mod changes;
mod choice;
mod export;
mod failure;
mod list;
mod progress;
mod prune;
mod rebuild;
mod replay;
mod restore;
mod retention;
mod run;
mod serve;
mod signals;
mod time;
mod verify;

use std::io::{self, Write};
use std::process::ExitCode;

use env_logger::Env;
use rustix::fs::Mode;
// Only selects the features of other dependencies.
use shared_features as _;

use crate::archive::encryption;
use crate::args::{Action, Args};
use crate::failure::{Failure, visible};

#[global_allocator]
static ALLOCATOR: allocator::Counting = allocator::Counting;

fn main() -> ExitCode {
    // Archives, keys and restored files are as private as a node's data directory.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    if let Err(error) = platform::disable_core_dumps() {
        let _ = writeln!(io::stderr(), "kv-backup: cannot disable core dumps: {error}");
    }

    match args::load().and_then(|args| args.map_or(Ok(()), execute)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            let _ = writeln!(io::stderr(), "kv-backup: {}", visible(&failure.text));
            signals::exit_if_interrupted();
            ExitCode::from(failure.code.code())
        }
    }
}

fn execute(args: Args) -> Result<(), Failure> {
    let Some(action) = args.action else {
        return Err(Failure::usage("a command is required: see 'kv-backup --help'"));
    };
    start_logging(&action);

    // The archiver runs for months, with new threads for each full backup and each pruning.
    if matches!(action, Action::Run(_)) {
        allocator::share_one_arena();
    }
    allocator::return_freed_memory();

    let out = &mut io::stdout();
    match action {
        Action::Run(options) => run::run(args.connect, &options),
        Action::Restore(options) => restore::run(&options, out),
        Action::Changes(options) => changes::run(&options, out),
        Action::Serve(options) => serve::run(&options, out),
        Action::List(options) => list::run(&options, out),
        Action::Verify(options) => verify::run(&options, out),
        Action::Prune(options) => prune::run(&options, out),
        Action::Keygen { file } => encryption::generate(&file, out),
    }
}

/// Sets up the logger. A service logs with times. The other commands print warnings in the same
/// form as errors.
fn start_logging(action: &Action) {
    let is_service = matches!(action, Action::Run(_));

    let mut logger =
        env_logger::Builder::from_env(Env::default().default_filter_or("warn,kv_backup=info"));
    logger.format(move |out, record| {
        let text = visible(&record.args().to_string());
        if is_service {
            writeln!(out, "{} {:<5} {text}", out.timestamp_millis(), record.level())
        } else {
            writeln!(out, "kv-backup: {text}")
        }
    });
    logger.init();
}
