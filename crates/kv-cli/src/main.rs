//! `kv-cli`: command line client and interactive prompt of the key-value store.
//!
//! With a command, the program runs it and exits. Without one, it reads commands from the [prompt]
//! on a terminal, or from standard input line by line ([batch]). All commands run in
//! [`session::Session::run`].
//!
//! Reading order: [`args`] and [`endpoints`] are the flags, and [`configuration`] finds their
//! values. [`command`] is the table of commands, from which all help and the completion are
//! generated. [`selection`] contains the flags that several commands share, and [`hints`] improves
//! the messages about wrong ones. [`lines`] reads a script and [`words`] splits a line. [`session`]
//! runs the commands: [`read`], [`change`], [`txn`], [`mod@diff`] and [`export`] work with keys,
//! [`members`] and [`status`] with nodes, [`save`] writes backups, and [`mod@bench`] is a load
//! generator. [`output`] and [`pairs`] print results.
//!
//! What this program does not do: it contains no server, and it does not repeat a write whose
//! outcome is unknown.

mod args;
mod batch;
mod bench;
mod change;
mod command;
mod configuration;
mod diff;
mod doctor;
mod endpoints;
mod events;
mod export;
mod failure;
mod health;
mod hints;
mod history;
mod input;
mod interrupt;
mod lease;
mod lines;
mod lock;
mod members;
mod metrics;
mod output;
mod pairs;
mod program;
mod progress;
mod prompt;
mod read;
mod repeat;
mod save;
mod selection;
mod session;
mod settings;
mod status;
mod takeover;
mod trace;
mod transfer;
mod txn;
mod watch;
mod words;

use std::io::{self, IsTerminal};
use std::process;

use crate::args::Args;
use crate::failure::Failure;
use crate::input::Input;
use crate::session::Session;

fn main() -> process::ExitCode {
    env_logger::Builder::from_env(env_logger::Env::default().default_filter_or("warn"))
        .format_timestamp(None)
        .init();
    let code = configuration::load().and_then(run).unwrap_or_else(|failure| failure.report());
    if let Some(signal) = interrupt::take() {
        interrupt::end_by(signal);
    }
    process::ExitCode::from(code)
}

fn run(args: Args) -> Result<u8, Failure> {
    if args.configuration.check_config {
        return configuration::check(&args);
    }
    let mut session = Session::new(&args)?;
    match args.action {
        Some(action) => session.run(action, Input::Free),
        None if io::stdin().is_terminal() => prompt::run(&mut session),
        None => Ok(batch::run(&mut session, io::stdin().lock())),
    }
}
