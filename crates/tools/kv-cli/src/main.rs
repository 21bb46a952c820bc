//! `kv-cli`: Quorate's command-line client and interactive prompt.
//!
//! Given a command, it runs the command and exits. Otherwise it opens a prompt on a terminal, or
//! reads a script from standard input. Reading order:
//!
//! 1. [`args`] defines the commands and options. Help, man pages and completions derive from it.
//! 2. [`input`] splits scripts into lines and words, and [`shell`] dispatches each command.
//! 3. [`keys`], [`coordination`], [`cluster`], [`auth`], [`transfer`], [`migrate`],
//!    [`console`] and [`mod@bench`] implement them.
//! 4. [`output`] prints results, and [`failure`] maps errors to messages and exit codes.
//!
//! It contains no server, and leaves retries to `kv-client`.

mod args;
mod auth;
mod bench;
mod cluster;
mod console;
mod coordination;
mod escape;
mod failure;
mod input;
mod interrupt;
mod keys;
mod logging;
mod migrate;
mod outage;
mod output;
mod shell;
mod transfer;

use std::io::{self, IsTerminal};
use std::process;

use kv_client::kv_proto::ExitCode;
// Only selects the features of other dependencies.
use shared_features as _;

use crate::args::{Args, config, context};
use crate::failure::Failure;
use crate::input::Input;
use crate::shell::session::Session;
use crate::shell::{prompt, script};

fn main() -> process::ExitCode {
    logging::start();
    if let Err(error) = platform::disable_core_dumps() {
        log::warn!("cannot disable core dumps: {error}");
    }

    let code = config::load().and_then(run).unwrap_or_else(|failure| failure.report());

    // The command has cleaned up, so a deferred signal can take effect.
    if let Some(signal) = interrupt::take() {
        interrupt::terminate_by(signal);
    }
    process::ExitCode::from(code)
}

/// Runs the command, the prompt or the script, and returns the exit code.
fn run(args: Args) -> Result<u8, Failure> {
    if args.verbose {
        logging::be_verbose();
    }
    if args.configuration.check_config {
        return config::check(&args);
    }

    let mut session = Session::new(&args)?;
    let code = match args.action {
        Some(action) => session.run(action, Input::Free).unwrap_or_else(|failure| failure.report()),
        None if io::stdin().is_terminal() => prompt::run(&mut session)?,
        None => script::run(&mut session, io::stdin().lock()),
    };
    session.check_endpoints(code);

    // Unused variables and contexts are mentioned only after a failure: they may be meant for
    // another cluster.
    if [ExitCode::Unavailable, ExitCode::NotPermitted].map(ExitCode::code).contains(&code) {
        let notes = [args.connect.ignored_variables(), context::missing_flag(&args.connect)];
        for note in notes.iter().flatten() {
            output::note(note);
        }
    }
    Ok(code)
}
