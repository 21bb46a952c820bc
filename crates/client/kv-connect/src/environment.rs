//! [`Environment`]: the connection options that `lock`, `elect` and `watch --exec` hand down.
//!
//! They travel in the ordinary variables, which scripts may read. A [`Record`] in one more variable
//! lets a nested command tell them from the variables that the script has set itself.
//!
//! `docs/reference/connections.md` has the main rules. These are the rare cases:
//!
//! * A nested command names its own options with flags, with a configuration file, or by giving a
//!   variable another value. That includes the variables of `etcdctl`. Unsetting one of those, or
//!   `context use`, does not override what is inherited.
//! * `etcdctl`'s variables for an identity count only if the script has changed them, and only for
//!   the addresses to which they would apply without a parent.
//! * A `KV_ENDPOINTS` that the user has set beside the outer `--credentials` overrides the
//!   addresses of nested `--credentials` too. A directory without the file `endpoints` keeps the
//!   inherited addresses.
//! * TLS and the CA also apply to the addresses of another cluster, unless the CA comes from the
//!   outer `--credentials`. An address with `http://` selects plaintext.
//! * The `KV_PASSWORD` with which the outer command has logged in goes to no other cluster. Two
//!   clusters that share a password need `--password-file`.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::path::{self, Path};
use std::process::Command;
use std::{env, fs};

use kv_client::Kv;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode, percent_encode};
use serde::{Deserialize, Serialize};

use crate::args::ConnectArgs;
use crate::etcdctl::{self, Fingerprints};
use crate::option::ConnectOption::{self, Cluster, Context, Credentials, Endpoints, PasswordFile};
use crate::option::fingerprint;

/// The variable with the [`Record`].
pub(crate) const RECORD: &str = "KV_INHERITED";

/// The variable that belongs to the addresses in `KV_CLUSTER`.
const CLIENT_PORT_OFFSET: &str = "KV_CLIENT_PORT_OFFSET";

/// What a parent process has handed down.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    /// The [`fingerprint`] of each variable, by the name of its option.
    values: BTreeMap<String, String>,
    /// The client addresses of the cluster, as a value for `--endpoints`.
    pub(crate) urls: String,
    /// The timeline that the parent has reached.
    pub(crate) timeline: Option<u64>,
    /// The client addresses of all members that the parent knows.
    pub(crate) members: Vec<String>,
    /// Whether the password of the parent's user is the one in `KV_PASSWORD`.
    pub(crate) uses_password: bool,
    /// The parent's `--credentials`, as a [`real_path`].
    pub(crate) credentials: Option<String>,
    /// The options that the user's own variables have set beside those credentials.
    beside_credentials: Vec<String>,
    /// The parent's `KV_CLI_CONFIG`.
    pub(crate) config_file: Option<String>,
    /// The [`real_path`] of that file.
    pub(crate) real_config_file: Option<String>,
    /// The parent's variables of `etcdctl`, or `None` without a parent.
    pub(crate) etcdctl: Option<Fingerprints>,
}

impl Record {
    /// Returns the [`fingerprint`] of the option's variable, if the parent has set that.
    pub(crate) fn value(&self, option: ConnectOption) -> Option<&String> {
        self.values.get(option.name())
    }

    pub(crate) fn was_beside_credentials(&self, option: ConnectOption) -> bool {
        self.beside_credentials.iter().any(|name| name == option.name())
    }

    /// Returns a text that needs no quotes, because scripts forward variables through shells.
    fn encode(&self) -> String {
        // Text, numbers and maps with text keys always serialize.
        let json = serde_json::to_vec(self).unwrap_or_default();
        percent_encode(&json, NON_ALPHANUMERIC).to_string()
    }

    pub(crate) fn decode(text: &OsStr) -> serde_json::Result<Self> {
        let json: Vec<u8> = percent_decode(text.as_encoded_bytes()).collect();
        serde_json::from_slice(&json)
    }
}

/// Returns a name for a file that does not depend on the working directory.
pub(crate) fn real_path(path: &Path) -> Option<String> {
    Some(fs::canonicalize(path).ok()?.to_string_lossy().into_owned())
}

/// What a child process needs in its environment to reach the cluster.
#[derive(Debug)]
pub struct Environment {
    /// The variables of all other options are removed.
    values: BTreeMap<ConnectOption, OsString>,
    /// Set only if the values name the cluster with `KV_CLUSTER`.
    client_port_offset: Option<String>,
    record: Record,
}

impl Environment {
    /// Returns the variables that point a `kv-cli` in a child process to the same cluster, as the
    /// same user.
    pub fn new(args: &ConnectArgs) -> Result<Self, String> {
        let values = values(args)?;

        // Without a user, a password file is not part of the identity. A nested `--user` needs it.
        let user = args.login.user.as_ref();
        let recorded =
            values.iter().filter(|(option, _)| **option != PasswordFile || user.is_some());
        let config_file = env::var("KV_CLI_CONFIG").ok();
        let record = Record {
            values: recorded
                .map(|(&option, value)| (option.name().into(), fingerprint(option, value)))
                .collect(),
            urls: args.urls()?,
            uses_password: user.is_some_and(|user| !user.contains(':'))
                && args.login.password_file.is_none(),
            credentials: args.tls.credentials.as_deref().and_then(real_path),
            beside_credentials: args.beside_credentials.iter().map(|it| it.name().into()).collect(),
            real_config_file: config_file.as_ref().and_then(|file| real_path(file.as_ref())),
            config_file,
            etcdctl: Some(etcdctl::fingerprints()),
            ..Record::default()
        };

        let client_port_offset =
            values.contains_key(&Cluster).then(|| args.client_port_offset.to_string());
        Ok(Self { values, client_port_offset, record })
    }

    /// Sets the variables of `child`, including what `kv` has learned about its cluster.
    pub fn apply(&self, child: &mut Command, kv: &Kv) {
        let record = kv.with(|client| Record {
            timeline: client.timeline(),
            members: client.endpoints().all().to_vec(),
            ..self.record.clone()
        });

        for option in ConnectOption::all() {
            child.env_remove(option.variable());
        }
        child.envs(self.values.iter().map(|(option, value)| (option.variable(), value)));
        if let Some(offset) = &self.client_port_offset {
            child.env(CLIENT_PORT_OFFSET, offset);
        }
        child.env(RECORD, record.encode());
    }
}

/// Returns the variables of this process that still apply, overridden by the options in force.
fn values(args: &ConnectArgs) -> Result<BTreeMap<ConnectOption, OsString>, String> {
    let options = ConnectOption::all().filter(|option| !args.replaced.contains(option));
    let mut values: BTreeMap<_, _> =
        options.filter_map(|option| Some((option, env::var_os(option.variable())?))).collect();

    // The ways to name a cluster conflict, so only one may be left. Scripts may read an inherited
    // KV_CLUSTER themselves, so that stays.
    let cluster = args.cluster.as_ref().map(OsString::from);
    if cluster.is_some() && cluster.as_ref() == values.get(&Cluster) {
        values.remove(&Endpoints);
    } else {
        values.insert(Endpoints, args.urls()?.into());
        values.remove(&Cluster);
    }
    values.remove(&Context);

    // Credentials that a context or a flag has overridden may belong to another cluster.
    if args.context.is_some() && args.tls.credentials.is_none() {
        values.retain(|option, _| !ConnectOption::CREDENTIALS.contains(option));
    }
    let in_variable = values.get(&Credentials).and_then(|dir| real_path(dir.as_ref()));
    if in_variable != args.tls.credentials.as_deref().and_then(real_path) {
        values.remove(&Credentials);
    }

    // In another working directory, a script may use the same relative path for another cluster.
    if let Some(dir) = values.get_mut(&Credentials)
        && let Ok(absolute) = path::absolute(&dir)
    {
        *dir = absolute.into();
    }

    values.extend(args.tls.variables());
    values.extend(args.login.variables());
    Ok(values)
}
