//! [`Invocation`]: the beginning of the commands that `kv-cli` suggests.

use std::fmt::Display;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use flags::{Configuration, Origin};
use kv_connect::ConnectArgs;

use crate::escape;

/// `kv-cli` with the connection flags that were typed. Without them, a suggested command would go
/// to another cluster, where the same revisions are other changes. The default is for the prompt.
#[derive(Clone, Debug, Default)]
pub(crate) struct Invocation(String);

impl Invocation {
    pub(super) fn new(connect: &ConnectArgs, file: Option<&Path>, found: &Configuration) -> Self {
        let ConnectArgs { tls, login, .. } = connect;
        let offset = Some(connect.client_port_offset.to_string());
        // A password must not appear in the output.
        let user = login.user.as_ref().and_then(|it| it.split(':').next()).map(str::to_owned);
        let texts = [
            ("cluster", &connect.cluster),
            ("client-port-offset", &offset),
            ("endpoints", &connect.endpoints),
            ("context", &connect.context),
            ("user", &user),
        ];
        let files = [
            ("password-file", &login.password_file),
            ("credentials", &tls.credentials),
            ("cacert", &tls.cacert),
            ("cert", &tls.cert),
            ("cert-key", &tls.cert_key),
        ];
        let texts = texts.map(|(name, it)| (name, it.as_ref().map(String::as_bytes)));
        let files = files.map(|(name, it)| (name, it.as_ref().map(|it| it.as_os_str().as_bytes())));
        let is_typed = |name: &str| found.origin(name) == Some(&Origin::Flag);
        let typed = texts.into_iter().chain(files).filter(|(name, _)| is_typed(name));
        let mut words = vec!["kv-cli".to_owned()];
        for (name, value) in typed.chain([("config", file.map(|it| it.as_os_str().as_bytes()))]) {
            words.extend(value.map(|value| format!("--{name} {}", escape::for_shell(value))));
        }
        if is_typed("insecure-skip-tls-verify") {
            words.push("--insecure-skip-tls-verify".into());
        }
        Self(words.join(" ") + " ")
    }

    /// Returns the command that reverts these revisions under a prefix.
    pub(crate) fn undo(&self, prefix: &[u8], revisions: impl Display) -> String {
        let mut word = escape::for_shell(prefix);
        // The prompt has escapes of its own.
        if self.0.is_empty() && word.starts_with('$') {
            word = escape::cell(prefix);
        }
        let dashes = if prefix.starts_with(b"-") { "-- " } else { "" };
        format!("{}undo --prefix --revision {revisions} {dashes}{word}", self.0)
    }
}
