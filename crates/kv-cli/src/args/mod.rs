//! The command line: global options here, and every command with its help in [`commands`].

pub(crate) mod bench;
pub(crate) mod commands;
pub(crate) mod config;
mod endpoints;
pub(crate) mod hints;
pub(crate) mod selection;

use std::time::Duration;

use clap::Parser;
use flags::{ConfigurationFlags, whole};

use crate::args::commands::Action;
use crate::args::selection::{COMMON, duration};
use crate::failure::Failure;
use crate::output::Format;

/// Client address of a server that was started without flags.
const DEFAULT_ENDPOINT: &str = "127.0.0.1:9080";

/// One line per paragraph: clap wraps it to the width of the terminal.
const AFTER_HELP: &str = concat!(
    "Without a COMMAND, kv-cli opens a prompt on a terminal. Elsewhere it reads commands from ",
    "standard input, one per line. Words are stored as typed. Quote a word that contains spaces: ",
    r#"'as it is', or "with \" \\ \n \t \x00". "#,
    "Empty lines and lines that begin with # are skipped. A command that fails is reported with ",
    "its line number and does not stop the next ones; the exit code is the highest of all.",
    "\n\n",
    "Write -- before a key or a value that begins with -, as in: put -- -key -value\n\n",
    "Exit codes: 0 done, 1 not found, 2 wrong usage, 3 comparison failed, 4 unavailable (a write ",
    "was not applied), 5 outcome of a write unknown, 6 not permitted.",
);

/// Reads and writes a replicated key-value store.
#[derive(Debug, Parser)]
#[command(name = "kv-cli", version, after_help = AFTER_HELP, max_term_width = 100)]
pub(crate) struct Args {
    /// Raft addresses of the servers, as in the servers' own --cluster: HOST:PORT or ID=HOST:PORT,
    /// separated by commas. The port for clients is the Raft port plus the offset
    #[arg(long, value_name = "RAFT_ADDRESSES", conflicts_with = "endpoints")]
    #[arg(global = true, help_heading = COMMON)]
    cluster: Option<String>,

    /// Client addresses of the servers: HOST:PORT, separated by commas [default: 127.0.0.1:9080]
    #[arg(long, value_name = "CLIENT_ADDRESSES", global = true, help_heading = COMMON)]
    endpoints: Option<String>,

    /// Offset from the Raft port to the client port of a server, with --cluster
    #[arg(long, value_name = "PORTS", default_value_t = 1000, global = true, help_heading = COMMON)]
    #[arg(value_parser = whole(0..=u16::MAX))]
    client_port_offset: u16,

    /// Time limit of a request, including all retries: 5s, 500ms, 1m; a bare number is milliseconds
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = duration)]
    #[arg(global = true, help_heading = COMMON)]
    pub(crate) timeout: Duration,

    /// How to print results
    #[arg(short, long, value_enum, value_name = "FORMAT", default_value = "text")]
    #[arg(global = true, help_heading = COMMON)]
    pub(crate) output: Format,

    #[command(flatten)]
    pub(crate) configuration: ConfigurationFlags,

    #[command(subcommand)]
    pub(crate) action: Option<Action>,
}

impl Args {
    /// Returns the client addresses that the flags specify.
    pub(crate) fn endpoints(&self) -> Result<Vec<String>, Failure> {
        let endpoints = match (&self.cluster, &self.endpoints) {
            (Some(cluster), _) => endpoints::of_cluster(cluster, self.client_port_offset),
            (None, Some(endpoints)) => endpoints::of_endpoints(endpoints),
            (None, None) => Ok(vec![DEFAULT_ENDPOINT.into()]),
        };
        endpoints.map_err(Failure::Usage)
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_flags_do_not_contradict_each_other() {
        Args::command().debug_assert();
    }

    #[test]
    fn every_flag_says_what_to_write_instead_of_a_wrong_number() {
        assert_eq!(flags::unhelpful(&Args::command()), Vec::<String>::new());
    }
}
