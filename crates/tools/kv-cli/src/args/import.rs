//! The arguments of `import`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ValueEnum};
use units::whole;

/// The flags that import no file. They would ignore the flags for files, such as `--dry-run`.
const MIGRATIONS: [&str; 3] = ["from_etcd", "from_snapshot", "abort"];

/// Arguments of `import`.
#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// The file to import, or - for standard input: .env, JSON, YAML, TOML, .properties, or the
    /// output of 'export', 'get -o json', 'consul kv export' or 'etcdctl get -w json'
    #[arg(value_hint = clap::ValueHint::FilePath)]
    #[arg(required_unless_present_any = MIGRATIONS)]
    pub(crate) file: Option<PathBuf>,
    /// Put this text in front of every key, such as app/
    #[arg(long, conflicts_with_all = MIGRATIONS)]
    pub(crate) prefix: Option<OsString>,
    /// Print the keys and values instead of storing them
    #[arg(long, conflicts_with_all = MIGRATIONS)]
    pub(crate) dry_run: bool,
    /// The format of the file, or the program that wrote it [default: detected]
    #[arg(long, ignore_case = true, conflicts_with_all = MIGRATIONS)]
    pub(crate) format: Option<FileFormat>,
    /// Join the names of nested JSON, YAML or TOML fields with this text
    #[arg(long, value_name = "TEXT", default_value = "/", conflicts_with_all = MIGRATIONS)]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub(crate) separator: String,
    /// Store a null in JSON or YAML as an empty value, or skip it [default: skip, with a note]
    #[arg(long, value_name = "ACTION", conflicts_with_all = MIGRATIONS)]
    pub(crate) null: Option<NullAction>,
    /// Store this value for an empty section, such as 'tls: {}'. Traefik needs 'true' [default:
    /// reject the file]
    #[arg(long, value_name = "VALUE", conflicts_with_all = MIGRATIONS)]
    pub(crate) empty_section: Option<String>,
    /// Import the Nth document of a YAML or properties file that has several
    #[arg(long, value_name = "N", conflicts_with_all = MIGRATIONS)]
    #[arg(value_parser = whole(1..=u64::MAX))]
    pub(crate) document: Option<u64>,
    /// Store $VAR and other shell syntax in a .env file as it is written
    #[arg(long, conflicts_with_all = MIGRATIONS)]
    pub(crate) literal: bool,
    /// Store keys without their leases, so that they never expire
    #[arg(long, conflicts_with_all = MIGRATIONS)]
    pub(crate) ignore_leases: bool,
    /// Skip the first N lines of a file with one record per line, to resume an interrupted import
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    #[arg(value_parser = whole(0..=u64::MAX))]
    pub(crate) skip: u64,
    #[command(flatten)]
    pub(crate) migration: MigrationArgs,
}

/// The formats of files. The variants have no doc comments, which would lengthen the help.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum FileFormat {
    #[value(alias = "dotenv")]
    Env,
    Json,
    #[value(alias = "yml")]
    Yaml,
    Toml,
    Properties,
    // Records in plain text, from `export` or `get -o json`.
    Quorate,
    // Records whose values are base64.
    Consul,
    // Records whose keys and values are base64.
    #[value(alias = "etcdctl")]
    Etcd,
}

/// What becomes of a null in a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum NullAction {
    Empty,
    Skip,
}

/// Arguments of `import` that take over the content of an etcd.
#[derive(Debug, Default, Args)]
#[command(next_help_heading = "Migrating from etcd")]
pub(crate) struct MigrationArgs {
    /// Copy a running etcd cluster, including revisions, leases and users, into a new cluster. The
    /// cluster mirrors etcd and rejects other writes until you press Enter
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["file", "skip", "from_snapshot"])]
    pub(crate) from_etcd: Option<String>,
    /// Finish after the initial copy instead of waiting for Enter
    #[arg(long, requires = "from_etcd")]
    pub(crate) now: bool,
    /// Do not run this check of etcd
    #[arg(long, value_name = "CHECK", value_delimiter = ',', requires = "from_etcd")]
    pub(crate) skip_check: Vec<EtcdCheck>,
    /// Copy a snapshot from 'etcdctl snapshot save', including revisions, leases and users, into a
    /// new cluster
    #[arg(long, value_name = "FILE", conflicts_with_all = ["file", "skip"])]
    #[arg(value_hint = clap::ValueHint::FilePath)]
    pub(crate) from_snapshot: Option<PathBuf>,
    /// Abort an unfinished migration: delete the keys it has copied, and accept writes again
    #[arg(long, conflicts_with_all = ["file", "skip", "from_etcd", "from_snapshot"])]
    pub(crate) abort: bool,
    #[command(flatten)]
    pub(crate) etcd: Box<EtcdArgs>,
}

/// What stops `import --from-etcd`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum EtcdCheck {
    ApiV2,
    Clients,
}

/// How `import --from-etcd` connects and logs in.
#[derive(Clone, Debug, Default, Args)]
#[expect(clippy::struct_field_names, reason = "they are the names of the flags")]
pub(crate) struct EtcdArgs {
    /// Connect to etcd with TLS, and trust these authorities
    #[arg(long, value_name = "FILE", requires = "from_etcd")]
    pub(crate) etcd_cacert: Option<PathBuf>,
    /// Present this client certificate to etcd
    #[arg(long, value_name = "FILE", requires = "from_etcd")]
    pub(crate) etcd_cert: Option<PathBuf>,
    /// The private key of --etcd-cert [default: in the same file]
    #[arg(long, value_name = "FILE", requires = "etcd_cert")]
    pub(crate) etcd_key: Option<PathBuf>,
    /// Log in to etcd as this user, who needs the role root. The password comes from
    /// --etcd-password-file, ETCDCTL_PASSWORD or a prompt
    #[arg(long, value_name = "NAME", requires = "from_etcd")]
    pub(crate) etcd_user: Option<String>,
    /// Read the password for --etcd-user from the first line of this file
    #[arg(long, value_name = "FILE", requires = "etcd_user")]
    pub(crate) etcd_password_file: Option<PathBuf>,
}
