//! The command line: global options here, and every command with its help in [`commands`].

pub(crate) mod auth;
pub(crate) mod bench;
pub(crate) mod commands;
pub(crate) mod config;
pub(crate) mod context;
mod endpoints;
mod habits;
pub(crate) mod hints;
pub(crate) mod import;
pub(crate) mod selection;
pub(crate) mod tls;

use std::env;
use std::ffi::OsString;
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

use clap::Parser;
use flags::{ConfigurationFlags, whole};
use kv_client::Config;
use kv_client::kv_proto::FEATURE_LEVEL;

use crate::args::commands::{Action, CertAction};
use crate::args::context::Context;
use crate::args::context::ContextAction;
use crate::args::selection::{COMMON, duration};
use crate::args::tls::TlsArgs;
use crate::failure::Failure;
use crate::output::Format;

/// Client address of a server that was started without flags.
const DEFAULT_ENDPOINT: &str = "127.0.0.1:9080";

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
    /// Comma-separated Raft addresses (HOST:PORT or ID=HOST:PORT), as given to kv-server --cluster.
    /// Each client port is the Raft port plus --client-port-offset
    #[arg(long, value_name = "RAFT_ADDRESSES", conflicts_with = "endpoints")]
    #[arg(global = true, help_heading = COMMON)]
    cluster: Option<String>,

    /// Comma-separated client addresses (HOST:PORT), with https:// for TLS
    /// [default: 127.0.0.1:9080]
    #[arg(long, value_name = "CLIENT_ADDRESSES", global = true, help_heading = COMMON)]
    endpoints: Option<String>,

    /// Connect with the options that 'kv-cli context add NAME' has saved
    #[arg(long, value_name = "NAME", conflicts_with_all = ["cluster", "endpoints", "credentials"])]
    #[arg(global = true, help_heading = COMMON)]
    context: Option<String>,

    /// With --cluster: offset from a server's Raft port to its client port
    #[arg(long, value_name = "N", default_value_t = 1000, global = true, help_heading = COMMON)]
    #[arg(value_parser = whole(0..=u16::MAX))]
    client_port_offset: u16,

    /// Request timeout, including retries (5s, 500ms, 1m); a bare number means milliseconds
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = duration)]
    #[arg(alias = "command-timeout", global = true, help_heading = COMMON)]
    pub(crate) timeout: Duration,

    /// Output format
    #[arg(short, long, value_enum, value_name = "FORMAT", default_value = "text")]
    #[arg(global = true, help_heading = COMMON)]
    pub(crate) output: Format,

    #[command(flatten)]
    pub(crate) login: auth::LoginArgs,

    #[command(flatten)]
    pub(crate) tls: TlsArgs,

    #[command(flatten)]
    pub(crate) configuration: ConfigurationFlags,

    #[command(subcommand)]
    pub(crate) action: Option<Action>,
}

impl Args {
    /// Completes the options from a context or etcdctl's variables, unless they name a cluster.
    fn open_context(&mut self) -> Result<(), Failure> {
        let is_named = self.cluster.is_some() || self.endpoints.is_some();
        if is_named || self.tls.credentials.is_some() {
            return Ok(());
        }
        let (takes_current, takes_etcdctl) = match &self.action {
            Some(Action::Context { action: ContextAction::Add { .. } }) => (false, true),
            // `context` must be able to repair a context, and `cert check` has files of its own.
            Some(Action::Context { .. } | Action::Cert { action: CertAction::Check(_) }) => {
                (false, false)
            }
            // Those variables name the source.
            Some(Action::Import(import)) if import.takeover.from_etcd.is_some() => (true, false),
            _ => (true, true),
        };
        let mut context = None;
        if takes_current || self.context.is_some() {
            (self.context, context) = context::find(self.context.as_deref())?.unzip();
        }
        let Some(mut context) =
            context.or_else(|| habits::etcdctl_context().filter(|_| takes_etcdctl))
        else {
            return Ok(());
        };
        // Its password belongs to its own user.
        if matches!(self.action, Some(Action::Login { .. } | Action::Logout)) {
            context.password_file = None;
            if let Some(user) = context.user.take() {
                let name = user.split(':').next().unwrap_or_default();
                log::warn!(
                    "later commands still act as {name:?}, from the context or ETCDCTL_USER"
                );
            }
        }
        let (tls, login) = (&mut self.tls, &mut self.login);
        self.endpoints = Some(context.endpoints);
        tls.cacert = tls.cacert.take().or(context.cacert);
        tls.insecure_skip_tls_verify |= context.insecure_skip_tls_verify;
        // Another identity replaces both of its parts.
        if tls.cert.is_none() {
            (tls.cert, tls.cert_key) = (context.cert, context.key);
        }
        if login.user.is_none() {
            let password_file = login.password_file.take().or(context.password_file);
            (login.user, login.password_file) = (context.user, password_file);
        }
        let source = self
            .context
            .as_ref()
            .map_or("ETCDCTL_ENDPOINTS".into(), |it| format!("the context {it:?}"));
        self.endpoints().map(drop).map_err(|why| Failure::Usage(format!("{why} (from {source})")))
    }

    /// Returns the options that a context would save.
    pub(crate) fn to_context(&self) -> Result<Context, Failure> {
        let Self { tls, login, .. } = self;
        Ok(Context {
            endpoints: self.urls()?,
            cacert: tls.cacert.clone(),
            cert: tls.cert.clone(),
            key: tls.cert_key.clone(),
            insecure_skip_tls_verify: tls.insecure_skip_tls_verify,
            user: login.user.clone(),
            password_file: login.password_file.clone(),
        })
    }

    /// Returns a short name for the cluster: that of its context, or its first address.
    pub(crate) fn place(&self) -> Result<String, Failure> {
        let first = self.endpoints()?.into_iter().next();
        Ok(self.context.clone().or(first).unwrap_or_default())
    }

    /// Returns the client addresses as a value for `--endpoints`.
    fn urls(&self) -> Result<String, Failure> {
        let uses_tls = self.tls.is_used(self.address_list()).map_err(Failure::Usage)?;
        let scheme = if uses_tls { "https://" } else { "" };
        let list: Vec<_> = self.endpoints()?.iter().map(|it| format!("{scheme}{it}")).collect();
        Ok(list.join(","))
    }

    /// Completes the options from the directory of `--credentials`.
    fn open_credentials(&mut self) {
        let listed = self.tls.open_credentials();
        if self.cluster.is_none() && self.endpoints.is_none() {
            self.endpoints = listed;
        }
    }

    /// Returns the client addresses that the flags specify.
    pub(crate) fn endpoints(&self) -> Result<Vec<String>, Failure> {
        // The scheme has its effect in `config`.
        let list = self.address_list().replace("https://", "http://");
        let endpoints = match (&self.cluster, &self.endpoints) {
            (Some(_), _) => endpoints::of_cluster(&list, self.client_port_offset),
            (None, Some(_)) => endpoints::of_endpoints(&list),
            (None, None) => Ok(vec![DEFAULT_ENDPOINT.into()]),
        };
        endpoints.map_err(Failure::Usage)
    }

    fn address_list(&self) -> &str {
        self.cluster.as_deref().or(self.endpoints.as_deref()).unwrap_or_default()
    }

    /// Returns the configuration of a client. Reads the files for TLS.
    pub(crate) fn config(&self) -> Result<Config, Failure> {
        let mut config = Config::default().with_timeout(self.timeout);
        config.tls = self.tls.load(self.address_list()).map_err(Failure::Usage)?;
        Ok(config)
    }

    /// Returns the variables that point a `kv-cli` in a child process to the same cluster, as the
    /// same user.
    pub(crate) fn environment(&self) -> Result<Environment, Failure> {
        let is_inherited = self.cluster.is_some() && self.cluster == env::var(CLUSTER).ok();
        // The two ways to name a cluster conflict, so only one may be left. Scripts may read an
        // inherited KV_CLUSTER themselves, so that stays.
        let (cluster, removed) = if is_inherited {
            (("KV_CLIENT_PORT_OFFSET", self.client_port_offset.to_string().into()), ENDPOINTS)
        } else {
            ((ENDPOINTS, self.urls()?.into()), CLUSTER)
        };
        let set = [vec![cluster], self.tls.variables(), self.login.variables()].concat();
        Ok(Environment { set, removed })
    }
}

const CLUSTER: &str = "KV_CLUSTER";
const ENDPOINTS: &str = "KV_ENDPOINTS";

/// What a child process needs in its environment to reach the cluster.
#[derive(Debug)]
pub(crate) struct Environment {
    set: Vec<(&'static str, OsString)>,
    removed: &'static str,
}

impl Environment {
    pub(crate) fn apply(&self, child: &mut Command) {
        child.envs(self.set.iter().cloned()).env_remove(self.removed).env_remove("KV_CONTEXT");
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
