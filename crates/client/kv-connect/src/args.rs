//! [`ConnectArgs`]: the flags that name a cluster and the way to connect to it.
//!
//! The first of these sources that names a cluster is used:
//!
//! 1. `--cluster`, `--endpoints`, `--context` or `--credentials`, from a flag, a variable or a file
//! 2. what `lock`, `elect` or `watch --exec` has handed down, unless the script has changed
//!    `ETCDCTL_ENDPOINTS`
//! 3. the context in use
//! 4. `ETCDCTL_ENDPOINTS`
//! 5. the default endpoint

use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

use flags::{Configuration, Origin};
use kv_client::Config;
use units::whole;

use crate::context::{self, Context, SavedContexts};
use crate::option::ConnectOption;
use crate::password::LoginArgs;
use crate::tls::TlsArgs;
use crate::{COMMON, endpoints, etcdctl, logins};

/// Client address of a server that was started without flags.
const DEFAULT_ENDPOINT: &str = "127.0.0.1:9080";

#[derive(Clone, Debug, clap::Args)]
pub struct ConnectArgs {
    /// Comma-separated Raft addresses (HOST:PORT or ID=HOST:PORT), as given to kv-server --cluster.
    /// Each client port is the Raft port plus --client-port-offset
    #[arg(long, value_name = "RAFT_ADDRESSES", conflicts_with = "endpoints")]
    #[arg(global = true, help_heading = COMMON)]
    pub cluster: Option<String>,

    /// Comma-separated client addresses (HOST:PORT), with https:// for TLS
    /// [default: 127.0.0.1:9080]
    #[arg(long, value_name = "CLIENT_ADDRESSES", global = true, help_heading = COMMON)]
    pub endpoints: Option<String>,

    /// Connect with the options that 'kv-cli context add NAME' has saved
    #[arg(long, value_name = "NAME", conflicts_with_all = ["cluster", "endpoints", "credentials"])]
    #[arg(global = true, help_heading = COMMON)]
    pub context: Option<String>,

    /// With --cluster: offset from a server's Raft port to its client port
    #[arg(long, value_name = "N", default_value_t = 1000, global = true, help_heading = COMMON)]
    #[arg(value_parser = whole(0..=u16::MAX))]
    pub client_port_offset: u16,

    /// Request timeout, including retries (5s, 500ms, 1m); a bare number means milliseconds
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = duration)]
    #[arg(alias = "command-timeout", global = true, help_heading = COMMON)]
    pub timeout: Duration,

    #[command(flatten)]
    pub login: LoginArgs,

    #[command(flatten)]
    pub tls: TlsArgs,

    /// Where the option comes from that names the cluster.
    #[arg(skip)]
    named_by: Option<Origin>,

    /// The variables of `etcdctl` that are set, but not used.
    #[arg(skip)]
    ignored: Vec<String>,

    /// What a script under a parent has chosen with the variables of `etcdctl`.
    #[arg(skip)]
    of_etcdctl: Option<Context>,

    /// The file in the directory of `--credentials`, if the addresses come from there.
    #[arg(skip)]
    pub endpoints_file: Option<PathBuf>,

    /// The options that were handed down, but do not apply. A child process must not get them.
    #[arg(skip)]
    pub(crate) replaced: Vec<ConnectOption>,

    /// The options that the user's own variables set beside `--credentials`.
    #[arg(skip)]
    pub(crate) beside_credentials: Vec<ConnectOption>,
}

/// The sources that may complete options which name no cluster.
#[derive(Clone, Copy, Debug)]
pub struct Fallbacks {
    /// The saved context that is in use.
    pub current_context: bool,
    /// The variables `ETCDCTL_...`.
    pub etcdctl: bool,
    /// The user that either of them names.
    pub user: bool,
}

impl Fallbacks {
    pub const ALL: Self = Self { current_context: true, etcdctl: true, user: true };
}

/// Parses a duration that is not zero.
pub fn duration(text: &str) -> Result<Duration, String> {
    match units::duration(text)? {
        Duration::ZERO => Err("must be at least 1ms".into()),
        duration => Ok(duration),
    }
}

impl ConnectArgs {
    /// Notes what names the cluster. Drops the credentials from variables and files if `--context`
    /// was typed.
    pub(crate) fn apply_origins(&mut self, found: &Configuration) {
        let naming = ["cluster", "endpoints", "context", "credentials"];
        self.named_by = naming.iter().find_map(|name| found.origin(name)).cloned();

        // They may be those of another cluster, which this one must not get.
        if found.origin("context") == Some(&Origin::Flag) {
            let is_inherited = |name| found.origin(name) != Some(&Origin::Flag);
            let Self { tls, login, .. } = self;
            login.user.take_if(|_| is_inherited("user"));
            login.password_file.take_if(|_| is_inherited("password-file"));
            tls.cacert.take_if(|_| is_inherited("cacert"));
            tls.cert.take_if(|_| is_inherited("cert"));
            tls.cert_key.take_if(|_| is_inherited("cert-key"));
            tls.insecure_skip_tls_verify &= !is_inherited("insecure-skip-tls-verify");
        }
    }

    /// Returns the variable or the line of a file that names the cluster, if one does. Such a
    /// setting overrides the context in use.
    pub fn inherited_from(&self) -> Option<String> {
        self.named_by.as_ref().filter(|origin| **origin != Origin::Flag).map(Origin::to_string)
    }

    /// Returns a warning if commands do not go to the context in use, although no flag says so.
    pub fn overrides(&self, saved: &SavedContexts) -> Option<String> {
        let origin = self.inherited_from()?;
        let name = saved.current.as_ref()?;

        let mut own = self.clone();
        own.open_credentials().ok()?;
        let urls = match &self.context {
            Some(other) => saved.contexts.get(other)?.endpoints.clone(),
            None => own.urls().ok()?,
        };
        if saved.contexts.get(name)?.endpoints == urls {
            return None;
        }

        Some(format!(
            "{origin} overrides the context {name:?}, so commands go to {urls}: remove it, or add \
             --context"
        ))
    }

    /// Returns what names the cluster, once the options are complete.
    pub fn source(&self) -> String {
        match (&self.named_by, &self.context, &self.endpoints) {
            (Some(origin), ..) => origin.to_string(),
            (None, Some(_), _) => "the context in use".into(),
            (None, None, Some(_)) => "ETCDCTL_ENDPOINTS".into(),
            (None, None, None) => "the default".into(),
        }
    }

    /// Returns a possible cause for a failure to connect or to log in.
    pub fn ignored_variables(&self) -> Option<String> {
        let identity = [ConnectOption::User, ConnectOption::Cert];
        let has_lost_identity = identity.iter().any(|option| self.replaced.contains(option));
        let has_own =
            self.login.user.is_some() || self.tls.cert.is_some() || self.context.is_some();
        if has_lost_identity && !has_own {
            let why = "the inherited user or certificate is only for the cluster of the outer \
                       command: for other nodes, add the flag --user, --cert or --credentials";
            return Some(why.into());
        }

        let of_job = self.of_etcdctl.as_ref().and_then(|context| context.cert.as_ref());
        if of_job.is_some() && of_job == self.tls.cert.as_ref() {
            let why = "the job has set ETCDCTL_CERT, so this command uses TLS with that \
                       certificate: if the variable is only for etcdctl, do not export it";
            return Some(why.into());
        }

        (!self.ignored.is_empty()).then(|| {
            format!(
                "not used: {}; etcdctl's variables apply to ETCDCTL_ENDPOINTS, and its files \
                 also to https:// addresses in the flag --endpoints",
                self.ignored.join(", ")
            )
        })
    }

    /// Completes the options from a context or etcdctl's variables.
    pub fn open_context(&mut self, fallbacks: Fallbacks) -> Result<(), String> {
        // A damaged file must not stop a command that names its cluster.
        if fallbacks.current_context
            && self.inherited_from().is_some()
            && let Some(warning) =
                SavedContexts::read().ok().and_then(|saved| self.overrides(&saved))
        {
            log::warn!("warning: {warning}");
        }

        let is_named =
            self.cluster.is_some() || self.endpoints.is_some() || self.tls.credentials.is_some();
        let mut context = None;
        if !is_named && (fallbacks.current_context || self.context.is_some()) {
            (self.context, context) = context::find(self.context.as_deref())?.unzip();
        }

        if fallbacks.etcdctl {
            let is_typed = self.named_by == Some(Origin::Flag) && self.tls.credentials.is_none();
            let of_etcdctl = match &self.endpoints {
                Some(endpoints) if is_typed => {
                    // In a job that has left the cluster of its parent, the password may be the
                    // parent's.
                    let user = self.login.user.as_deref().filter(|_| self.replaced.is_empty());
                    self.login.of_etcdctl = user.and_then(|it| etcdctl::login_for(endpoints, it));
                    etcdctl::for_endpoints(endpoints)
                }
                _ if is_named || context.is_some() => self.of_etcdctl.clone(),
                _ => etcdctl::cluster(),
            };
            self.ignored = etcdctl::ignored(of_etcdctl.as_ref());
            self.ignored.retain(|name| name != "ETCDCTL_USER" || self.login.of_etcdctl.is_none());
            context = context.or(of_etcdctl);
        }
        let Some(mut context) = context else { return Ok(()) };

        if !fallbacks.user {
            // The password file belongs to the context's user, so both are dropped.
            context.password_file = None;
            if let Some(user) = context.user.take() {
                let name = user.split(':').next().unwrap_or_default();
                log::warn!(
                    "later commands still act as {name:?}, from the context or ETCDCTL_USER"
                );
            }
        }
        self.fill_from(context);

        if is_named {
            return Ok(());
        }

        // The user has not typed these addresses, so an error has to say where they come from.
        let source = match &self.context {
            Some(name) => format!("the context {name:?}"),
            None => "ETCDCTL_ENDPOINTS".into(),
        };
        self.endpoints().map(drop).map_err(|why| format!("{why} (from {source})"))
    }

    /// Takes the endpoints of `context`, and those of its other options that are not set yet.
    pub(crate) fn fill_from(&mut self, context: Context) {
        self.endpoints = Some(context.endpoints);

        let Self { tls, login, .. } = self;
        tls.cacert = tls.cacert.take().or(context.cacert);
        tls.insecure_skip_tls_verify |= context.insecure_skip_tls_verify;

        // A certificate from the options must not get the context's key, nor a user its password.
        if tls.cert.is_none() {
            tls.cert = context.cert;
            tls.cert_key = context.key;
        }
        if login.user.is_none() {
            login.user = context.user;
            login.password_file = login.password_file.take().or(context.password_file);
        }
    }

    /// Puts the command's `own` options, which `etcdctl`'s variables have completed, before the
    /// inherited ones.
    pub(crate) fn override_with(&mut self, own: Self, of_etcdctl: Context) {
        self.endpoints = own.endpoints;
        self.of_etcdctl = Some(of_etcdctl);

        let Self { tls, login, .. } = self;
        tls.cacert = own.tls.cacert.or(tls.cacert.take());
        tls.insecure_skip_tls_verify |= own.tls.insecure_skip_tls_verify;
        if own.tls.cert.is_some() {
            tls.cert = own.tls.cert;
            tls.cert_key = own.tls.cert_key.or(tls.cert_key.take());
        }
        login.user = own.login.user.or(login.user.take());
    }

    /// Returns the options of a saved context. No address or credential of `self` carries over.
    pub fn switched_to(&self, name: &str) -> Result<Self, String> {
        let mut switched = Self {
            cluster: None,
            endpoints: None,
            context: Some(name.to_owned()),
            client_port_offset: self.client_port_offset,
            timeout: self.timeout,
            login: LoginArgs { user: None, password_file: None, of_etcdctl: None, ..self.login },
            tls: TlsArgs::default(),
            named_by: None,
            ignored: Vec::new(),
            of_etcdctl: None,
            endpoints_file: None,
            replaced: self.replaced.clone(),
            beside_credentials: Vec::new(),
        };

        switched.open_context(Fallbacks::ALL)?;
        Ok(switched)
    }

    /// Returns the options that a context would save.
    pub fn to_context(&self) -> Result<Context, String> {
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
    pub fn cluster_name(&self) -> Result<String, String> {
        let first = self.endpoints()?.into_iter().next();
        Ok(self.context.clone().or(first).unwrap_or_default())
    }

    /// Returns the client addresses as a value for `--endpoints`.
    pub fn urls(&self) -> Result<String, String> {
        let uses_tls = self.tls.is_used(self.address_list())?;
        let scheme = if uses_tls { "https://" } else { "" };
        let list: Vec<_> =
            self.endpoints()?.iter().map(|address| format!("{scheme}{address}")).collect();
        Ok(list.join(","))
    }

    /// Completes the options from the directory of `--credentials`.
    pub fn open_credentials(&mut self) -> Result<(), String> {
        let file = self.tls.open_credentials();
        let is_needed = self.cluster.is_none() && self.endpoints.is_none();
        let Some(file) = file.filter(|_| is_needed) else { return Ok(()) };

        match text_file::read(&file) {
            Ok(listed) => {
                self.endpoints = Some(listed.trim().to_owned());
                self.endpoints_file = Some(file);
                Ok(())
            }
            // Ignoring a damaged file would send the command to the default address.
            Err(why) if why.kind() == ErrorKind::InvalidData => {
                Err(format!("cannot read {}: {why}", file.display()))
            }
            // The file is optional.
            Err(_) => Ok(()),
        }
    }

    /// Returns the client addresses that the flags specify.
    pub fn endpoints(&self) -> Result<Vec<String>, String> {
        // The address parser rejects `https://`. That scheme enables TLS in `config` instead.
        let list = self.address_list().replace("https://", "http://");
        // A password may contain the separators of the list, so it is hidden before the split.
        let list = addresses::hide_password(&list);

        match (&self.cluster, &self.endpoints) {
            (Some(_), _) => endpoints::of_cluster(&list, self.client_port_offset),
            (None, Some(_)) => endpoints::of_endpoints(&list),
            (None, None) => Ok(vec![DEFAULT_ENDPOINT.into()]),
        }
    }

    pub(crate) fn address_list(&self) -> &str {
        self.cluster.as_deref().or(self.endpoints.as_deref()).unwrap_or_default()
    }

    /// Returns the configuration of a client. Reads the files for TLS.
    pub fn config(&self) -> Result<Config, String> {
        let mut config = Config::default().with_timeout(self.timeout);
        config.tls = self.tls.load(self.address_list())?;
        Ok(config)
    }

    /// Adds the credentials that the options name, or else those of an earlier `kv-cli login`.
    pub fn with_credentials(&self, mut config: Config) -> Result<Config, String> {
        if let Some(user) = &self.login.user {
            config.credentials = Some(self.login.given_or_asked(user)?);
            return Ok(config);
        }

        let tls = self.tls.is_used(self.address_list())?.then_some(&self.tls);
        Ok(match logins::find(&self.endpoints()?, tls) {
            Some((token, timeline)) => config.with_saved_token(token, timeline),
            None => config,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::ENDPOINTS_FILE;

    #[derive(clap::Parser)]
    struct Command {
        #[command(flatten)]
        connect: ConnectArgs,
    }

    #[test]
    fn a_damaged_file_of_endpoints_is_not_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let endpoints_in = |file: &[u8]| {
            std::fs::write(dir.path().join(ENDPOINTS_FILE), file).unwrap();
            let words = ["test", "--credentials", dir.path().to_str().unwrap()];
            let mut connect = <Command as clap::Parser>::parse_from(words).connect;
            connect.open_credentials().map(|()| connect.endpoints)
        };

        for order in [u16::to_le_bytes, u16::to_be_bytes] {
            let file: Vec<u8> = "\u{feff}localhost:1\r\n".encode_utf16().flat_map(order).collect();
            assert_eq!(endpoints_in(&file), Ok(Some("localhost:1".into())));
            assert!(endpoints_in(&file[2..]).unwrap_err().contains("without a byte order mark"));
        }
    }

    #[test]
    fn a_duration_leaves_some_time() {
        assert_eq!(duration("1"), Ok(Duration::from_millis(1)));
        for none in ["0", "0s", "5x"] {
            assert!(duration(none).is_err(), "{none}");
        }
    }
}
