//! The arguments of `migrate`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::args::import::EtcdArgs;
use crate::args::switch::{PromoteArgs, SwitchArgs};

/// The actions of `migrate`.
#[derive(Debug, Subcommand)]
pub(crate) enum MigrateAction {
    /// Check whether the data of a running etcd fits, and estimate what a node needs
    ///
    /// Only reads from etcd, and needs no Quorate cluster. The exit code is 3 if something does not
    /// fit.
    Check(Box<SourceArgs>),
    /// Make a new cluster a read-only standby of etcd, and keep it up to date
    ///
    /// Copies keys, revisions, history, leases and users, and only reads from etcd. Runs until the
    /// standby opens. After an interruption, the same command resumes.
    Mirror(Box<MirrorArgs>),
    /// Show the standby's lag, its last comparison with etcd, and what would stop a switch
    Status,
    /// Freeze etcd, copy its last writes, wait until it has stopped, and open the standby
    ///
    /// Keeps revisions, history and leases. At no time do both sides accept writes. Before the
    /// freeze, prints the commands that cancel or finish an interrupted switch.
    Switch(Box<SwitchArgs>),
    /// Open a standby whose source is gone
    ///
    /// Unless a switch has drained the source, its last writes may be lost. The revision is then
    /// raised and the history compacted, so that every watcher notices.
    Promote(Box<PromoteArgs>),
    /// Reject all writes to this cluster, for the last snapshot before a migration back to etcd
    ///
    /// Raises the CORRUPT alarm, so health checks fail. Reads and lease renewals continue.
    Freeze {
        /// Accept writes again
        #[arg(long)]
        cancel: bool,
    },
}

/// Arguments of `migrate mirror`.
#[derive(Debug, Args)]
pub(crate) struct MirrorArgs {
    /// Compare all keys of both stores at this interval
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = units::duration)]
    #[arg(env = "KV_MIGRATE_COMPARE_EVERY")]
    pub(crate) compare_every: Duration,
    /// Mirror even if etcd requires TLS or client certificates and the standby does not
    #[arg(long, env = "KV_MIGRATE_ALLOW_MORE_OPEN")]
    pub(crate) allow_more_open: bool,
    /// State that etcd has not been restored since the standby's revision, so that the keys which
    /// it lacks were deleted. The mirror asks for this if it cannot tell
    #[arg(long, value_name = "REVISION", value_parser = units::whole(1..=u64::MAX))]
    pub(crate) not_restored_since: Option<u64>,
    /// Stay idle instead of exiting when the standby opens, or when etcd was replaced or restored.
    /// This is for a supervisor that restarts every process, such as Kubernetes
    #[arg(long, env = "KV_MIGRATE_LINGER")]
    pub(crate) linger: bool,
    #[command(flatten)]
    pub(crate) source: SourceArgs,
}

/// How `migrate` reaches the source.
#[derive(Clone, Debug, Args)]
pub(crate) struct SourceArgs {
    /// The client URLs of etcd, separated by commas. A standby remembers them
    #[arg(long, value_name = "URLS", value_delimiter = ',', env = "KV_MIGRATE_FROM_ETCD")]
    #[arg(hide_env_values = true)]
    pub(crate) from_etcd: Vec<String>,
    /// Connect to etcd with TLS, and trust these CAs
    #[arg(long, value_name = "FILE", env = "KV_MIGRATE_ETCD_CACERT")]
    pub(crate) etcd_cacert: Option<PathBuf>,
    /// Present this client certificate to etcd
    #[arg(long, value_name = "FILE", env = "KV_MIGRATE_ETCD_CERT")]
    pub(crate) etcd_cert: Option<PathBuf>,
    /// The private key of --etcd-cert [default: in the same file]
    #[arg(long, value_name = "FILE", requires = "etcd_cert", env = "KV_MIGRATE_ETCD_KEY")]
    pub(crate) etcd_key: Option<PathBuf>,
    /// Log in to etcd as this user, who needs the role root. The password comes from
    /// --etcd-password-file, ETCDCTL_PASSWORD or a prompt
    #[arg(long, value_name = "NAME", env = "KV_MIGRATE_ETCD_USER", hide_env_values = true)]
    pub(crate) etcd_user: Option<String>,
    /// Read the password for --etcd-user from the first line of this file
    #[arg(long, value_name = "FILE", requires = "etcd_user")]
    #[arg(env = "KV_MIGRATE_ETCD_PASSWORD_FILE")]
    pub(crate) etcd_password_file: Option<PathBuf>,
}

impl SourceArgs {
    /// Returns the flags that `import` has too.
    pub(crate) fn credentials(&self) -> EtcdArgs {
        let Self { etcd_cacert, etcd_cert, etcd_key, etcd_user, etcd_password_file, .. } =
            self.clone();
        EtcdArgs { etcd_cacert, etcd_cert, etcd_key, etcd_user, etcd_password_file }
    }
}
