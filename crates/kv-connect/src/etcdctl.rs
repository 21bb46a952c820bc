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
    let endpoints = text("ENDPOINTS")?;
    // Like etcdctl, ignore the files for http:// addresses.
    let has_files = !endpoints.contains("http://");
    let insecure_skip_tls_verify = text("INSECURE_SKIP_TLS_VERIFY").is_some_and(|it| it == "true");
    Some(Context { insecure_skip_tls_verify, ..credentials(endpoints, has_files) })
}

/// Returns the files for the addresses of `--endpoints`, unless they are of another cluster.
pub(crate) fn beside(typed: &str) -> Option<Context> {
    let addresses = |list: &str| endpoints::of_endpoints(&list.replace("https://", "http://")).ok();
    if let Some(own) = text("ENDPOINTS") {
        let own = addresses(&own)?;
        if !addresses(typed)?.iter().all(|it| own.contains(it)) {
            return None;
        }
    }
    // An address without a scheme means plaintext here, and a variable must not change that.
    let context = credentials(typed.into(), typed.contains("https://"));
    // The password could then travel in clear text, and would replace a saved login.
    Some(Context { user: None, ..context })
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
    let ignored = variables.iter().filter(|(name, is_used)| !is_used && text(name).is_some());
    ignored.map(|(name, _)| format!("ETCDCTL_{name}")).collect()
}

fn credentials(endpoints: String, has_files: bool) -> Context {
    let file = |name| text(name).filter(|_| has_files).map(PathBuf::from);
    let user = text("USER").map(|user| match text("PASSWORD") {
        Some(password) if !user.contains(':') => format!("{user}:{password}"),
        _ => user,
    });
    let (cacert, cert, key) = (file("CACERT"), file("CERT"), file("KEY"));
    Context { endpoints, cacert, cert, key, user, ..Context::default() }
}

fn text(name: &str) -> Option<String> {
    env::var(format!("ETCDCTL_{name}")).ok().filter(|it| !it.is_empty())
}
