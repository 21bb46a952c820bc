//! The history of the prompt. A session recalls every line without a password. The file gets only
//! the lines without a value, because any value may be a secret.

use std::iter;
use std::path::{Path, PathBuf};

use log::warn;
use rustyline::history::{DefaultHistory, History};

use crate::args::auth::UserAction;
use crate::args::commands::Action;
use crate::args::line::Parsed;
use crate::args::migrate::MigrateAction;
use crate::input::statements;
use crate::shell::script;

/// The lines that later sessions recall.
pub(super) struct HistoryFile {
    /// `None` if the file cannot be written.
    path: Option<PathBuf>,
}

impl HistoryFile {
    pub(super) fn new() -> Self {
        Self { path: kv_connect::state_directory().map(|state| state.join("history")) }
    }

    pub(super) fn load(&self) -> DefaultHistory {
        let mut history = DefaultHistory::new();
        if let Some(path) = &self.path {
            // The file does not exist the first time.
            let _ = history.load(path);
        }
        history
    }

    /// Adds a line to the session's history and to the file. Warns only once if that fails.
    pub(super) fn remember(&mut self, session: &mut DefaultHistory, text: &str) {
        if text.lines().any(may_have_password) {
            return;
        }

        let is_new = session.add(text).unwrap_or(false);
        if is_new
            && !may_have_value(text)
            && let Some(path) = &self.path
            && let Err(error) = append(path, text)
        {
            warn!("cannot save the command history to {}: {error}", path.display());
            self.path = None;
        }
    }
}

fn append(path: &Path, text: &str) -> rustyline::Result<()> {
    path.parent().map_or(Ok(()), kv_connect::create_state_directory)?;

    let mut added = DefaultHistory::new();
    added.add(text)?;
    added.append(path)
}

/// Returns whether a line may have the form `login NAME:PASSWORD` or `user add NAME:PASSWORD`.
fn may_have_password(line: &str) -> bool {
    // A line from a manual starts with the name of a program.
    let mut start = line.split_ascii_whitespace().take(2);
    line.contains(':') && start.any(|word| matches!(word, "login" | "user"))
}

/// Returns whether any of the typed or pasted commands may contain a value.
fn may_have_value(text: &str) -> bool {
    let mut lines = text.split_inclusive('\n').map(|line| Ok(line.into()));
    let mut statements = iter::from_fn(|| statements::next(&mut lines));

    statements.any(|statement| match statement.words.and_then(script::parse) {
        Ok(Some(Parsed::Action(action, _))) => takes_value(&action),
        // A typo, a comment or a request for help can be a `put` with its value.
        _ => true,
    })
}

/// Returns whether the arguments include a value, a login, or the command line of another program.
fn takes_value(action: &Action) -> bool {
    match action {
        Action::Put(_) | Action::Txn(_) | Action::Trace { .. } | Action::Login { .. } => true,
        Action::Elect(args) => args.value.is_some() || !args.hold.command.is_empty(),
        Action::Lock(args) => !args.hold.command.is_empty(),
        Action::Watch(args) => !args.exec.is_empty(),
        Action::Import(args) => args.migration.from_etcd.is_some(),
        Action::Migrate { action } => {
            !matches!(action, MigrateAction::Status | MigrateAction::Freeze { .. })
        }
        Action::User { action } => matches!(action, UserAction::Add { .. }),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_stays_out_of_the_history() {
        let mut session = DefaultHistory::new();

        for line in
            ["user add a:pw", "kv-cli user add a:pw", "get a\n login ann:secret", "get user:1"]
        {
            HistoryFile { path: None }.remember(&mut session, line);
        }

        assert_eq!(session.iter().collect::<Vec<_>>(), ["get user:1"]);
    }

    #[test]
    fn the_login_for_etcd_stays_out_of_the_file() {
        for command in ["import", "migrate check", "migrate mirror", "migrate switch"] {
            let line = format!("{command} --from-etcd http://etcd:2379 --etcd-user root:pw");
            assert!(may_have_value(&line), "{line}");
        }
        assert!(!may_have_value("migrate status"));
    }
}
