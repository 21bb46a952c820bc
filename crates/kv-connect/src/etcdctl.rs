//! The variables `ETCDCTL_...`, as a [`Context`].
//!
//! They are often left over from another cluster. So they count only where `etcdctl` would have
//! sent them: to `ETCDCTL_ENDPOINTS`, or to the addresses on the command line.

use std::env;
use std::path::PathBuf;

use crate::context::Context;
use crate::endpoints;

/// Returns the cluster that the variables name, if they name one.
pub(crate) fn cluster() -> Option<Context> {
    let endpoints = variable("ENDPOINTS")?;
    let user = user();
    let insecure_skip_tls_verify = variable("INSECURE_SKIP_TLS_VERIFY").as_deref() == Some("true");

    // Like etcdctl, ignore the files for http:// addresses.
    let files = if endpoints.contains("http://") { Context::default() } else { tls_files() };
    Some(Context { endpoints, insecure_skip_tls_verify, user, ..files })
}

/// Returns the files for the addresses of `--endpoints`, unless they are of another cluster.
pub(crate) fn for_endpoints(typed: &str) -> Option<Context> {
    let addresses = |list: &str| endpoints::of_endpoints(&list.replace("https://", "http://")).ok();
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
