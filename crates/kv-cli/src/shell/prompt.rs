//! The interactive prompt.

use std::fs;
use std::io;
use std::mem;
use std::path::PathBuf;
use std::time::Duration;

use kv_client::kv_proto::{Consistency, Range, prefix_end};
use kv_client::{Kv, Options};
use log::warn;
use rustix::termios::{QueueSelector, tcflush};
use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::history::DefaultHistory;
use rustyline::{Context, Editor, Helper, Highlighter, Hinter, Validator};

use crate::args::commands;
use crate::args::invocation::Invocation;
use crate::escape;
use crate::failure::Failure;
use crate::input::statements::{self, Hazard, Statement};
use crate::input::words;
use crate::interrupt;
use crate::shell::script::{self, Next};
use crate::shell::session::Session;

/// Commands whose first argument is a key or the beginning of one.
const COMMANDS_WITH_KEY: [&str; 19] = [
    "get", "put", "delete", "del", "rm", "list", "ls", "keys", "history", "undo", "watch", "diff",
    "export", "tree", "du", "edit", "cp", "mv", "rollback",
];

/// The most keys that are offered to complete a word.
const MAX_CANDIDATES: usize = 50;

/// A person does not wait longer for a completion.
const COMPLETION_TIMEOUT: Duration = Duration::from_millis(500);

/// Reads and runs commands until the user leaves.
pub(crate) fn run(session: &mut Session) -> Result<u8, Failure> {
    let mut editor = editor(DefaultHistory::new())?;
    session.invocation = Invocation::default();
    let mut history = kv_connect::state_directory().map(|state| state.join("history"));
    if let Some(path) = &history {
        // The file does not exist the first time.
        let _ = editor.load_history(path);
    }
    println!("Quorate prompt. Type 'help' for a list of commands, or 'quit' to exit.");

    loop {
        // Completion follows `context use`.
        if editor.helper().is_none_or(|completion| completion.place != session.place) {
            editor.set_helper(Some(Completion::new(session)?));
        }
        let place = session.place.as_deref().unwrap_or("no cluster");
        let prompt = format!("[{}] kv> ", escape::cell(place.as_bytes()));

        match read(&mut editor, &prompt) {
            Ok(line) => {
                // Saved before the command runs, so that closing the terminal meanwhile loses
                // nothing.
                remember(&mut editor, &line, &mut history);
                match execute(session, &line) {
                    Ok(Next::Go(_)) => {}
                    Ok(Next::Quit) => break,
                    Err(failure) => {
                        // An editor reads ahead, and has no other way to discard that input.
                        editor = self::editor(mem::take(editor.history_mut()))?;
                        drop_typed();
                        failure.report();
                    }
                }
            }
            // Ctrl-C discards the line. Ctrl-D leaves the prompt.
            Err(ReadlineError::Interrupted) => {}
            Err(ReadlineError::Eof) => break,
            Err(ReadlineError::Io(error)) if error.kind() == io::ErrorKind::InvalidData => {
                drop_typed();
                not_text().report();
            }
            Err(error) => {
                warn!("cannot read from the terminal: {error}");
                break;
            }
        }
    }
    Ok(0)
}

/// Reads lines until no quote is open.
fn read(editor: &mut PromptEditor, prompt: &str) -> rustyline::Result<String> {
    let mut text = editor.readline(prompt)?;
    let mut open = text.lines().map(str::as_bytes).fold(None, words::open_quote);

    while let Some(quote) = open {
        // A tab must not complete a command inside the value.
        editor.set_helper(None);
        let more = editor.readline(&format!("{}> ", char::from(quote)))?;
        open = more.lines().map(str::as_bytes).fold(open, words::open_quote);
        text.push('\n');
        text.push_str(&more);
    }
    Ok(text)
}

/// Runs a typed command, or several pasted ones. Ctrl-C ends the current command if possible, and
/// skips the others. Fails only if the rest of a paste must not run.
fn execute(session: &mut Session, text: &str) -> Result<Next, Failure> {
    let _deferral = interrupt::defer();
    let mut lines = text.split_inclusive('\n').map(|line| Ok(line.into()));

    while let Some(Statement { words, hazard, .. }) = statements::next(&mut lines) {
        let words = words.map_err(|failure| Hazard::RestOfValue.explain(failure))?;
        let command = match (script::parse(words), hazard) {
            (Err(failure), Some(hazard)) => return Err(hazard.explain(failure)),
            (command, _) => command,
        };

        let next = command.and_then(|command| script::execute(session, command));
        if next.unwrap_or_else(|failure| Next::Go(failure.report())) == Next::Quit {
            return Ok(Next::Quit);
        }
        session.end_line();

        match interrupt::take() {
            Some(signal) if interrupt::is_final(signal) => return Ok(Next::Quit),
            Some(_) => break,
            None => {}
        }
    }
    Ok(Next::Go(0))
}

fn not_text() -> Failure {
    Failure::Usage(
        "the input is not valid UTF-8 and was discarded: set the terminal to UTF-8, or escape such \
         bytes as in \"\\xff\""
            .to_owned(),
    )
}

/// Discards the terminal's unread input, so that the rest of a value does not run as commands.
fn drop_typed() {
    // If the terminal does not support this, reading continues, and the user sees the result.
    let _ = tcflush(io::stdin(), QueueSelector::IFlush);
}

type PromptEditor = Editor<Completion, DefaultHistory>;

fn editor(history: DefaultHistory) -> Result<PromptEditor, Failure> {
    let config = rustyline::Config::builder().auto_add_history(false).build();
    PromptEditor::with_history(config, history)
        .map_err(|error| Failure::Usage(format!("cannot use the terminal: {error}")))
}

/// Returns whether a line may have the form `login NAME:PASSWORD` or `user add NAME:PASSWORD`.
fn may_have_password(line: &str) -> bool {
    // A line from a manual starts with the name of a program.
    let mut start = line.split_ascii_whitespace().take(2);
    line.contains(':') && start.any(|word| matches!(word, "login" | "user"))
}

/// Adds a line to the history and to its file. Warns only once if the file cannot be written.
fn remember(editor: &mut PromptEditor, line: &str, history: &mut Option<PathBuf>) {
    if line.lines().any(may_have_password) {
        return;
    }
    let added = editor.add_history_entry(line);
    let Some(path) = history else { return };
    let made = path.parent().map_or(Ok(()), fs::create_dir_all).map_err(ReadlineError::from);
    if let Err(error) = added.and(made).and_then(|()| editor.append_history(path)) {
        warn!("cannot save the command history to {}: {error}", path.display());
        *history = None;
    }
}

/// Completes commands, flags and keys.
#[derive(Helper, Highlighter, Hinter, Validator)]
struct Completion {
    line: clap::Command,
    keys: Kv,
    /// The cluster of `keys`.
    place: Option<String>,
}

impl Completion {
    fn new(session: &Session) -> Result<Self, Failure> {
        let keys = session.kv()?.and_options(Options { timeout: COMPLETION_TIMEOUT });
        Ok(Self { line: commands::definition(), keys, place: session.place.clone() })
    }
}

impl Completer for Completion {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        position: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        let typed = &line[..position];
        Ok(match begun_key(typed) {
            Some(begin) => (typed.len() - begin.len(), keys(&self.keys, begin)),
            None => candidates(&self.line, typed),
        })
    }
}

/// Returns the start of the last word in `typed`, and its completions: the flags or the subcommands
/// of the command before it.
fn candidates(line: &clap::Command, typed: &str) -> (usize, Vec<String>) {
    // Words are separated by ASCII blanks, which are one byte long.
    let start = typed.rfind(|c: char| c.is_ascii_whitespace()).map_or(0, |blank| blank + 1);
    let words = typed[..start].split_ascii_whitespace();
    let command =
        words.fold(line, |command, word| command.find_subcommand(word).unwrap_or(command));
    let names: Vec<String> = if typed[start..].starts_with('-') {
        let flags = command.get_arguments().filter(|it| !it.is_hide_set());
        flags.filter_map(|it| Some(format!("--{} ", it.get_long()?))).collect()
    } else {
        let commands = command.get_subcommands().filter(|it| !it.is_hide_set());
        commands.map(|it| format!("{} ", it.get_name())).collect()
    };
    (start, names.into_iter().filter(|name| name.starts_with(&typed[start..])).collect())
}

/// Returns the beginning of a key at the end of `typed`, if the command takes one there.
fn begun_key(typed: &str) -> Option<&str> {
    let (command, begin) =
        typed.trim_ascii_start().split_once(|c: char| c.is_ascii_whitespace())?;
    let begin = begin.trim_ascii_start();
    let is_one_word = !begin.contains(|c: char| c.is_ascii_whitespace()) && !begin.starts_with('-');
    (is_one_word && COMMANDS_WITH_KEY.contains(&command)).then_some(begin)
}

/// Returns the keys that begin with `begin`. Keys with a slash after it are one candidate, up to
/// the slash. If no node answers in time, there are none.
fn keys(kv: &Kv, begin: &str) -> Vec<String> {
    let mut range = Range::prefix(begin.as_bytes());
    range.options.keys_only = true;
    range.options.limit = Some(1);
    // A key that is missing or too many does no harm.
    range.options.consistency = Consistency::Stale;
    let mut candidates = Vec::new();
    while candidates.len() < MAX_CANDIDATES
        && let Ok(answer) = kv.range(&range)
        && let Some(pair) = answer.reply.kvs.first()
    {
        let slash = pair.key.iter().skip(begin.len()).position(|byte| *byte == b'/');
        let (candidate, next, end) = match slash {
            Some(slash) => {
                let directory = &pair.key[..=begin.len() + slash];
                (directory, prefix_end(directory), "")
            }
            None => (&*pair.key, [&pair.key, &b"\0"[..]].concat(), " "),
        };
        // Others would need quotes, and a terminal would obey control characters.
        if words::split(candidate).is_ok_and(|words| words == [candidate])
            && let Ok(text) = str::from_utf8(candidate)
            && !text.contains(escape::is_control)
        {
            candidates.push(format!("{text}{end}"));
        }
        range.key = next;
    }
    candidates
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_subcommands_and_flags_are_completed() {
        let names = commands::definition();
        assert_eq!(candidates(&names, "ge"), (0, vec!["get ".to_owned()]));
        assert_eq!(candidates(&names, "  st"), (2, vec!["status ".to_owned()]));
        assert_eq!(candidates(&names, "help pu"), (5, vec!["put ".to_owned()]));
        assert_eq!(candidates(&names, "get ge").1, Vec::<String>::new());
        assert_eq!(candidates(&names, "").1.len(), commands::names().len());
        assert_eq!(candidates(&names, "lease gr").1, ["grant "]);
        assert_eq!(candidates(&names, "del k --pre").1, ["--prefix ", "--prev "]);
    }

    #[test]
    fn a_password_stays_out_of_the_history() {
        let mut editor = editor(DefaultHistory::new()).unwrap();
        for line in
            ["user add a:pw", "kv-cli user add a:pw", "get a\n login ann:secret", "get user:1"]
        {
            remember(&mut editor, line, &mut None);
        }
        assert_eq!(editor.history().iter().collect::<Vec<_>>(), ["get user:1"]);
    }

    #[test]
    fn only_the_key_of_a_command_is_one() {
        assert_eq!(begun_key("get app/"), Some("app/"));
        assert_eq!(begun_key(" put  "), Some(""));
        for other in ["get", "put k v", "status a", "lock a"] {
            assert_eq!(begun_key(other), None, "{other}");
        }
    }

    /// The prompt once panicked when it completed a word after a no-break space, which has more
    /// than one byte. Such a blank does not separate words.
    #[test]
    fn a_blank_of_another_script_is_part_of_a_word() {
        let names = commands::definition();
        assert_eq!(candidates(&names, "get\u{a0}"), (0, Vec::new()));
        assert_eq!(candidates(&names, "put \u{3000}pu"), (4, Vec::new()));
    }
}
