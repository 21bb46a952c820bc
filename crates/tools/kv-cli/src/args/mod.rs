//! The command line: global options here, and every command with its help in [`commands`].

pub(crate) mod apply;
pub(crate) mod auth;
pub(crate) mod bench;
pub(crate) mod commands;
pub(crate) mod config;
pub(crate) mod context;
pub(crate) mod etcdctl;
pub(crate) mod export;
mod groups;
pub(crate) mod hints;
pub(crate) mod import;
pub(crate) mod invocation;
pub(crate) mod line;
pub(crate) mod migrate;
pub(crate) mod quota;
pub(crate) mod selection;
pub(crate) mod since;
pub(crate) mod switch;
pub(crate) mod top;

use std::sync::LazyLock;

use clap::Parser;
use flags::ConfigurationFlags;
use kv_client::kv_proto::FEATURE_LEVEL;
use kv_connect::{COMMON, ConnectArgs, Fallbacks};

use crate::args::commands::{Action, CertAction};
use crate::args::context::ContextAction;
use crate::args::invocation::Invocation;
use crate::failure::Failure;
use crate::output::Format;

/// One line per paragraph: clap wraps it to the width of the terminal.
const AFTER_HELP: &str = concat!(
    "Without a COMMAND, kv-cli opens an interactive prompt. If standard input is not a terminal, ",
    "it reads one command per line, skipping blank lines and lines that start with #. A failed ",
    "command is reported with its line number and the script continues; kv-cli then exits with ",
    "the highest exit code. Keys and values are stored exactly as typed. Quote any argument that ",
    "contains spaces: ",
    r#"'literal text', or "text with escapes: \" \\ \n \t \x00"."#,
    "\n\nPut -- before a key or value that starts with a dash: put -- -key -value\n\n",
    "Exit codes: 0 success, 1 not found, 2 usage error, 3 a comparison or check failed, ",
    "4 unavailable (the write was not applied), 5 write outcome unknown, 6 permission denied.",
);

/// What `--version` prints after the name of the binary.
static VERSION: LazyLock<String> = LazyLock::new(|| {
    format!("{} (Quorate, feature level {FEATURE_LEVEL})", env!("CARGO_PKG_VERSION"))
});

/// Command-line client for Quorate, a replicated key-value store
#[derive(Debug, Parser)]
#[command(name = "kv-cli", version = VERSION.as_str())]
#[command(after_help = AFTER_HELP, max_term_width = 100)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) connect: ConnectArgs,

    /// Output format
    #[arg(short, long, value_enum, value_name = "FORMAT", default_value = "text")]
    #[arg(global = true, help_heading = COMMON)]
    pub(crate) output: Format,

    /// Print connections, redirects and retries on standard error
    #[arg(short, long, global = true, help_heading = COMMON)]
    pub(crate) verbose: bool,

    #[command(flatten)]
    pub(crate) configuration: ConfigurationFlags,

    #[command(subcommand)]
    pub(crate) action: Option<Action>,

    #[arg(skip)]
    pub(crate) invocation: Invocation,
}

impl Args {
    /// Completes the options from a context or etcdctl's variables, unless they name a cluster.
    fn open_context(&mut self) -> Result<(), Failure> {
        let fallbacks = self.fallbacks();
        self.connect.open_context(fallbacks).map_err(Failure::Usage)
    }

    fn fallbacks(&self) -> Fallbacks {
        let user = !matches!(self.action, Some(Action::Login { .. } | Action::Logout));
        let all = Fallbacks { current_context: true, etcdctl: true, user };

        match &self.action {
            Some(Action::Context { action: ContextAction::Add { .. } }) => {
                Fallbacks { current_context: false, ..all }
            }
            Some(Action::Context { action: ContextAction::Show }) => all,
            // `context` must be able to repair a context, and `cert check` has files of its own.
            // The helpers of `lock` do not connect.
            Some(
                Action::Context { .. }
                | Action::Cert { action: CertAction::Check(_) }
                | Action::Supervise { .. }
                | Action::RunWithParent { .. },
            ) => Fallbacks { current_context: false, etcdctl: false, ..all },
            // In a migration, etcdctl's variables name the source and not this cluster.
            Some(Action::Import(import)) if import.migration.from_etcd.is_some() => {
                Fallbacks { etcdctl: false, ..all }
            }
            _ => all,
        }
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
