//! The variables `ETCDCTL_...`, as a [`Context`].
//!
//! They are often left over from another cluster. So they count only where `etcdctl` would have
//! sent them: to `ETCDCTL_ENDPOINTS`, or to the addresses on the command line. Without either,
//! an identity that a job has changed counts for the cluster that the job inherits.

use std::collections::BTreeMap;
use std::env;
use std::path::PathBuf;

use crate::context::Context;
use crate::endpoints;
use crate::option::{ConnectOption, fingerprint};

/// The variables that are read, each with the option that it stands for.
const VARIABLES: [(&str, ConnectOption); 7] = [
    ("ENDPOINTS", ConnectOption::Endpoints),
    ("CACERT", ConnectOption::CaCert),
    ("INSECURE_SKIP_TLS_VERIFY", ConnectOption::InsecureSkipTlsVerify),
    ("CERT", ConnectOption::Cert),
    ("KEY", ConnectOption::CertKey),
    ("USER", ConnectOption::User),
    ("PASSWORD", ConnectOption::Password),
];

/// The [`fingerprint`] of each variable that is set, by its name without the prefix.
pub(crate) type Fingerprints = BTreeMap<String, String>;

pub(crate) fn fingerprints() -> Fingerprints {
    let of_variable = |&(name, option): &(&str, ConnectOption)| {
        Some((name.to_owned(), fingerprint(option, variable(name)?.as_ref())))
    };
    VARIABLES.iter().filter_map(of_variable).collect()
}

/// The variables to which a script has given another value than its parent had.
pub(crate) struct Changes {
    changed: Fingerprints,
    /// Whether the script has changed or unset `ETCDCTL_ENDPOINTS`.
    has_moved: bool,
}

impl Changes {
    pub(crate) fn since(parent: &Fingerprints) -> Self {
        let mut changed = fingerprints();
        let has_moved = changed.get("ENDPOINTS") != parent.get("ENDPOINTS");
        changed.retain(|name, value| parent.get(name) != Some(value));
        Self { changed, has_moved }
    }

    pub(crate) fn has_endpoints(&self) -> bool {
        self.has("ENDPOINTS")
    }

    fn has(&self, name: &str) -> bool {
        self.changed.contains_key(name)
    }

    pub(crate) fn has_user(&self) -> bool {
        self.user().is_some()
    }

    pub(crate) fn has_certificate(&self) -> bool {
        (self.has("CERT") || self.has("KEY")) && variable("CERT").is_some()
    }

    /// Reduces the `context` of all variables to what the script has chosen. An unchanged identity
    /// belongs to the parent's cluster. Returns `None` without a new cluster or identity.
    pub(crate) fn select(&self, mut context: Context) -> Option<Context> {
        if !self.has_certificate() {
            context.cert = None;
            context.key = None;
        }
        context.user = context.user.and_then(|_| self.user());

        // A CA alone chooses nothing. The script may have set it for its own calls of `etcdctl`.
        let has_identity = context.cert.is_some() || context.user.is_some();
        (self.has_endpoints() || has_identity).then_some(context)
    }

    /// Returns the user that the script has chosen. An unchanged password goes to no new addresses.
    fn user(&self) -> Option<String> {
        let name = variable("USER")?;
        let has_new_password = self.has("PASSWORD") && !name.contains(':');

        if has_new_password || (self.has("USER") && !self.has_moved) {
            user()
        } else {
            self.has("USER").then_some(name)
        }
    }
}

/// Returns true if the two lists of endpoints have an address in common.
pub(crate) fn overlap(left: &str, right: &str) -> bool {
    let both = addresses(left).zip(addresses(right));
    both.is_some_and(|(left, right)| left.iter().any(|address| right.contains(address)))
}

fn addresses(list: &str) -> Option<Vec<String>> {
    endpoints::of_endpoints(&list.replace("https://", "http://")).ok()
}

/// Returns the cluster that the variables name, if they name one.
pub(crate) fn cluster() -> Option<Context> {
    let endpoints = variable("ENDPOINTS")?;
    let user = user();
    let insecure_skip_tls_verify = skips_verification();

    // Like etcdctl, ignore the files for http:// addresses.
    let files = if endpoints.contains("http://") { Context::default() } else { tls_files() };
    Some(Context { endpoints, insecure_skip_tls_verify, user, ..files })
}

/// Returns the identity in the variables as a context for `endpoints`, which the variables do not
/// name. The CA is left out, because a job may have set it for a call of `etcdctl --endpoints`.
pub(crate) fn identity_at(endpoints: &str) -> Context {
    Context { endpoints: endpoints.into(), cacert: None, user: user(), ..tls_files() }
}

/// Returns the files for the addresses of `--endpoints`, unless they are of another cluster.
pub(crate) fn for_endpoints(typed: &str) -> Option<Context> {
    if let Some(own) = variable("ENDPOINTS") {
        let own = addresses(&own)?;
        if !addresses(typed)?.iter().all(|address| own.contains(address)) {
            return None;
        }
    }

    // An address without a scheme means plaintext here, and a variable must not change that.
    let files = if typed.contains("https://") { tls_files() } else { Context::default() };

    // The user is left out: its password could travel in plaintext, and would replace a login.
    Some(Context { endpoints: typed.into(), user: None, ..files })
}

/// Returns `NAME:PASSWORD` if `ETCDCTL_USER` has a password for the user of `--user`, and for the
/// addresses of `--endpoints`. The commands that `kv-cli` prints name both.
pub(crate) fn login_for(typed_endpoints: &str, typed_user: &str) -> Option<String> {
    let own = cluster()?;
    for_endpoints(typed_endpoints)?;

    // The password must not travel in plaintext unless `etcdctl` would send it so.
    let has_files = own.cacert.is_some() || own.cert.is_some();
    let uses_tls = own.endpoints.contains("https://") || has_files || own.insecure_skip_tls_verify;
    if uses_tls && !typed_endpoints.contains("https://") {
        return None;
    }

    own.user.filter(|user| user.split_once(':').is_some_and(|(name, _)| name == typed_user))
}

/// Returns the names of the variables with credentials that are set, but not in `used`.
pub(crate) fn ignored(used: Option<&Context>) -> Vec<String> {
    let used = used.cloned().unwrap_or_default();
    let variables = [
        ("CACERT", used.cacert.is_some()),
        ("CERT", used.cert.is_some()),
        ("KEY", used.key.is_some()),
        ("USER", used.user.is_some()),
    ];

    let ignored = variables.iter().filter(|(name, is_used)| !is_used && variable(name).is_some());
    ignored.map(|(name, _)| format!("ETCDCTL_{name}")).collect()
}

/// Returns a context that has only the files for TLS.
fn tls_files() -> Context {
    let file = |name| variable(name).map(PathBuf::from);
    Context { cacert: file("CACERT"), cert: file("CERT"), key: file("KEY"), ..Context::default() }
}

fn skips_verification() -> bool {
    variable("INSECURE_SKIP_TLS_VERIFY").as_deref() == Some("true")
}

/// Returns the user, as `NAME` or `NAME:PASSWORD`.
fn user() -> Option<String> {
    let user = variable("USER")?;
    match variable("PASSWORD") {
        Some(password) if !user.contains(':') => Some(format!("{user}:{password}")),
        _ => Some(user),
    }
}

/// Returns the value of `ETCDCTL_{name}`, unless it is unset or empty.
fn variable(name: &str) -> Option<String> {
    env::var(format!("ETCDCTL_{name}")).ok().filter(|value| !value.is_empty())
}
