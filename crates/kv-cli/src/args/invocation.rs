//! [`Invocation`]: the beginning of the commands that `kv-cli` suggests.

use std::fmt::Display;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use flags::{Configuration, Origin};
use kv_connect::ConnectArgs;

use crate::escape;

/// `kv-cli` with flags that name the cluster, however it was chosen. With other variables or
/// another context in use, a suggested command would otherwise go to a cluster where the same
/// revisions are other changes. The default is for the prompt.
#[derive(Clone, Debug, Default)]
pub(crate) struct Invocation(String);

impl Invocation {
    /// Takes the options once they are complete.
    pub(super) fn new(connect: &ConnectArgs, file: Option<&Path>, found: &Configuration) -> Self {
        let ConnectArgs { tls, login, .. } = connect;
        // A password must not appear in the output.
        let user = login.user.as_ref().and_then(|it| it.split(':').next()).map(str::to_owned);
        // Beside any other name of a cluster, a context is only left over from a variable.
        let is_context =
            ["cluster", "endpoints", "credentials"].iter().all(|it| found.origin(it).is_none());
        let place = match connect.context.clone().filter(|_| is_context) {
            Some(name) => ("context", name),
            None => ("endpoints", connect.urls().unwrap_or_default()),
        };
        let files = [
            ("password-file", &login.password_file),
            ("credentials", &tls.credentials),
            ("cacert", &tls.cacert),
            ("cert", &tls.cert),
            ("cert-key", &tls.cert_key),
        ];
        let files = files.map(|(name, it)| (name, it.as_ref().map(|it| it.as_os_str().as_bytes())));
        // Variables and files still count later, except beside `--context`.
        let is_needed = |name: &str| match found.origin(name) {
            Some(origin) => *origin == Origin::Flag || place.0 == "context",
            // ETCDCTL_USER does not count beside `--endpoints`.
            None => name == "user" && place.0 == "endpoints",
        };
        let user = ("user", user.as_ref().map(String::as_bytes));
        let typed = [user].into_iter().chain(files).filter(|(name, _)| is_needed(name));
        let mut words =
            vec![format!("kv-cli --{} {}", place.0, escape::for_shell(place.1.as_bytes()))];
        for (name, value) in typed.chain([("config", file.map(|it| it.as_os_str().as_bytes()))]) {
            words.extend(value.map(|value| format!("--{name} {}", escape::for_shell(value))));
        }
        if tls.insecure_skip_tls_verify {
            words.push("--insecure-skip-tls-verify".into());
        }
        Self(words.join(" ") + " ")
    }

    /// Returns the invocation after a session has switched to a context.
    pub(crate) fn switched_to(&self, context: &str) -> Self {
        if self.0.is_empty() {
            return Self::default();
        }
        Self(format!("kv-cli --context {} ", escape::for_shell(context.as_bytes())))
    }

    /// Returns a key as one word of a command.
    pub(crate) fn quote(&self, key: &[u8]) -> String {
        let word = escape::for_shell(key);
        // The prompt has escapes of its own.
        if self.0.is_empty() && word.starts_with('$') { escape::cell(key) } else { word }
    }

    /// Returns the command that reverts these revisions under a prefix.
    pub(crate) fn undo(&self, prefix: &[u8], revisions: impl Display) -> String {
        let word = self.quote(prefix);
        let dashes = if prefix.starts_with(b"-") { "-- " } else { "" };
        format!("{}undo --prefix --revision {revisions} {dashes}{word}", self.0)
    }
}
