//! [`Invocation`]: the beginning of the commands that `kv-cli` suggests.

use std::fmt::Display;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use flags::{Configuration, Origin};
use kv_connect::ConnectArgs;

use crate::escape;

/// `kv-cli` with flags that name the cluster, however it was chosen. With other variables or
/// another context in use, a suggested command would otherwise go to a cluster where the same
/// revisions are other changes. The default is empty, which suits the prompt.
#[derive(Clone, Debug, Default)]
pub(crate) struct Invocation(String);

impl Invocation {
    /// Builds the invocation from options that a context or credentials have already completed.
    pub(super) fn new(
        connect: &ConnectArgs,
        config_file: Option<&Path>,
        configuration: &Configuration,
    ) -> Self {
        let ConnectArgs { tls, login, .. } = connect;

        // If another option names the cluster, a context is only left over from a variable.
        let is_named_otherwise = ["cluster", "endpoints", "credentials"]
            .iter()
            .any(|name| configuration.origin(name).is_some());
        let context = connect.context.as_ref().filter(|_| !is_named_otherwise);
        let cluster = match context {
            Some(name) => flag("context", name.as_bytes()),
            None => flag("endpoints", connect.urls().unwrap_or_default().as_bytes()),
        };
        let mut words = vec!["kv-cli".to_owned(), cluster];

        // Variables and files also apply to the suggested command, except beside `--context`.
        let must_repeat = |name: &str| match configuration.origin(name) {
            Some(origin) => *origin == Origin::Flag || context.is_some(),
            // ETCDCTL_USER is ignored beside `--endpoints`.
            None => name == "user" && context.is_none(),
        };

        // The password in NAME:PASSWORD must not appear in the output.
        let user = login.user.as_ref().and_then(|user| user.split(':').next());
        if let Some(user) = user
            && must_repeat("user")
        {
            words.push(flag("user", user.as_bytes()));
        }

        let files = [
            ("password-file", &login.password_file),
            ("credentials", &tls.credentials),
            ("cacert", &tls.cacert),
            ("cert", &tls.cert),
            ("cert-key", &tls.cert_key),
        ];
        for (name, path) in files {
            if let Some(path) = path
                && must_repeat(name)
            {
                words.push(flag(name, path.as_os_str().as_bytes()));
            }
        }

        if let Some(path) = config_file {
            words.push(flag("config", path.as_os_str().as_bytes()));
        }
        if tls.insecure_skip_tls_verify {
            words.push("--insecure-skip-tls-verify".into());
        }
        Self(words.join(" ") + " ")
    }

    fn is_for_prompt(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the invocation after a session has switched to a context.
    pub(crate) fn switched_to(&self, context: &str) -> Self {
        if self.is_for_prompt() {
            return Self::default();
        }
        Self(format!("kv-cli --context {} ", escape::for_shell(context.as_bytes())))
    }

    /// Returns a key as one word of a command.
    pub(crate) fn quote(&self, key: &[u8]) -> String {
        let word = escape::for_shell(key);
        // The prompt does not read a shell's `$'...'`, and has escapes of its own.
        if self.is_for_prompt() && word.starts_with('$') { escape::cell(key) } else { word }
    }

    /// Returns a command whose `words` are quoted already.
    pub(crate) fn command(&self, words: &str) -> String {
        format!("{}{words}", self.0)
    }

    /// Returns the command that reverts these revisions under a prefix.
    pub(crate) fn undo(&self, prefix: &[u8], revisions: impl Display) -> String {
        self.undo_with(&format!("--prefix --revision {revisions}"), prefix)
    }

    /// Returns an `undo` of a key or a prefix, whose `flags` are quoted already.
    pub(crate) fn undo_with(&self, flags: &str, key: &[u8]) -> String {
        self.with_key(&format!("undo {flags}"), key)
    }

    /// Returns the command that returns a prefix to the revision `to`.
    pub(crate) fn rollback(&self, prefix: &[u8], to: impl Display) -> String {
        self.with_key(&format!("rollback --to {to}"), prefix)
    }

    fn with_key(&self, words: &str, key: &[u8]) -> String {
        let dashes = if key.starts_with(b"-") { "-- " } else { "" };
        self.command(&format!("{words} {dashes}{}", self.quote(key)))
    }
}

/// Returns `--NAME VALUE`, quoted for a shell.
fn flag(name: &str, value: &[u8]) -> String {
    format!("--{name} {}", escape::for_shell(value))
}
