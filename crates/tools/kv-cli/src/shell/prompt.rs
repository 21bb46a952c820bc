//! The interactive prompt.

use std::io;
use std::mem;

use log::warn;
use rustix::termios::{QueueSelector, tcflush};
use rustyline::Editor;
use rustyline::error::ReadlineError;
use rustyline::history::DefaultHistory;

use crate::args::invocation::Invocation;
use crate::escape;
use crate::failure::Failure;
use crate::input::statements::{self, Hazard, Statement};
use crate::input::words;
use crate::interrupt;
use crate::shell::completion::Completion;
use crate::shell::history::HistoryFile;
use crate::shell::script::{self, Next};
use crate::shell::session::Session;

type PromptEditor = Editor<Completion, DefaultHistory>;

/// Reads and runs commands until the user leaves.
pub(crate) fn run(session: &mut Session) -> Result<u8, Failure> {
    let mut history = HistoryFile::new();
    let mut editor = new_editor(history.load())?;
    // Suggested commands are typed at this prompt, so they do not begin with `kv-cli`.
    session.invocation = Invocation::default();

    println!("Quorate prompt. Type 'help' for a list of commands, or 'quit' to exit.");

    loop {
        // Completion follows `context use`.
        if editor.helper().is_none_or(|helper| helper.cluster_name != session.cluster_name) {
            editor.set_helper(Some(Completion::new(session)?));
        }
        let cluster_name = session.cluster_name.as_deref().unwrap_or("no cluster");
        let prompt = format!("[{}] kv> ", escape::cell(cluster_name.as_bytes()));

        match read(&mut editor, &prompt) {
            Ok(line) => {
                // Saved before the command runs, so that closing the terminal meanwhile loses
                // nothing.
                history.remember(editor.history_mut(), &line);
                match execute(session, &line) {
                    Ok(Next::Continue(_)) => {}
                    Ok(Next::Quit) => break,
                    Err(failure) => {
                        // The editor reads ahead, and only replacing it discards that input.
                        editor = new_editor(mem::take(editor.history_mut()))?;
                        discard_unread_input();
                        failure.report();
                    }
                }
            }
            // Ctrl-C discards the line. Ctrl-D leaves the prompt.
            Err(ReadlineError::Interrupted) => {}
            Err(ReadlineError::Eof) => break,
            Err(ReadlineError::Io(error)) if error.kind() == io::ErrorKind::InvalidData => {
                discard_unread_input();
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

        match command.and_then(|command| script::execute(session, command)) {
            Ok(Next::Continue(_)) => {}
            Ok(Next::Quit) => return Ok(Next::Quit),
            Err(failure) => {
                failure.report();
            }
        }
        session.end_line();

        match interrupt::take() {
            Some(signal) if interrupt::requests_exit(signal) => return Ok(Next::Quit),
            Some(_) => break,
            None => {}
        }
    }
    Ok(Next::Continue(0))
}

fn not_text() -> Failure {
    Failure::Usage(
        "the input is not valid UTF-8 and was discarded: set the terminal to UTF-8, or escape such \
         bytes as in \"\\xff\""
            .to_owned(),
    )
}

/// Discards the terminal's unread input, so that the rest of a value does not run as commands.
fn discard_unread_input() {
    // If the terminal does not support this, reading continues, and the user sees the result.
    let _ = tcflush(io::stdin(), QueueSelector::IFlush);
}

fn new_editor(history: DefaultHistory) -> Result<PromptEditor, Failure> {
    let config = rustyline::Config::builder().auto_add_history(false).build();
    PromptEditor::with_history(config, history)
        .map_err(|error| Failure::Usage(format!("cannot use the terminal: {error}")))
}
