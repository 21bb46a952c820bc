//! Tab completion at the prompt. Commands and flags come from clap, and keys from the cluster.

use std::time::Duration;

use kv_client::kv_proto::{Consistency, Range, prefix_end};
use kv_client::{Kv, Options};
use rustyline::completion::Completer;
use rustyline::{Context, Helper, Highlighter, Hinter, Validator};

use crate::args::line;
use crate::escape;
use crate::failure::Failure;
use crate::input::words;
use crate::shell::session::Session;

/// Commands whose first argument is a key or the beginning of one.
const COMMANDS_WITH_KEY: [&str; 19] = [
    "get", "put", "delete", "del", "rm", "list", "ls", "keys", "history", "undo", "watch", "diff",
    "export", "tree", "du", "edit", "cp", "mv", "rollback",
];

/// The maximum number of keys that are offered to complete a word.
const MAX_CANDIDATES: usize = 50;

/// The timeout of each read, which is short because the user is waiting to type on.
const COMPLETION_TIMEOUT: Duration = Duration::from_millis(500);

/// Completes commands, flags and keys.
#[derive(Helper, Highlighter, Hinter, Validator)]
pub(super) struct Completion {
    definition: clap::Command,
    kv: Kv,
    /// The cluster that `kv` connects to.
    pub(super) cluster_name: Option<String>,
}

impl Completion {
    pub(super) fn new(session: &Session) -> Result<Self, Failure> {
        let kv = session.kv()?.and_options(Options { timeout: COMPLETION_TIMEOUT });
        Ok(Self { definition: line::definition(), kv, cluster_name: session.cluster_name.clone() })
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
        Ok(match partial_key(typed) {
            Some(prefix) => (typed.len() - prefix.len(), key_candidates(&self.kv, prefix)),
            None => candidates(&self.definition, typed),
        })
    }
}

/// Returns the start of the last word in `typed`, and its completions: the flags or the subcommands
/// of the command before it.
fn candidates(definition: &clap::Command, typed: &str) -> (usize, Vec<String>) {
    // Words are separated by ASCII blanks, which are one byte long.
    let start = typed.rfind(|c: char| c.is_ascii_whitespace()).map_or(0, |blank| blank + 1);
    let (earlier_words, last_word) = typed.split_at(start);

    let mut command = definition;
    for word in earlier_words.split_ascii_whitespace() {
        command = command.find_subcommand(word).unwrap_or(command);
    }

    let mut names: Vec<String> = if last_word.starts_with('-') {
        let flags = command.get_arguments().filter(|flag| !flag.is_hide_set());
        flags.filter_map(clap::Arg::get_long).map(|name| format!("--{name} ")).collect()
    } else {
        let commands = command.get_subcommands().filter(|command| !command.is_hide_set());
        commands.map(|command| format!("{} ", command.get_name())).collect()
    };
    names.retain(|name| name.starts_with(last_word));
    (start, names)
}

/// Returns the beginning of a key at the end of `typed`, if the command takes one there.
fn partial_key(typed: &str) -> Option<&str> {
    let (command, rest) = typed.trim_ascii_start().split_once(|c: char| c.is_ascii_whitespace())?;
    let rest = rest.trim_ascii_start();

    let may_be_key = !rest.contains(|c: char| c.is_ascii_whitespace()) && !rest.starts_with('-');
    (may_be_key && COMMANDS_WITH_KEY.contains(&command)).then_some(rest)
}

/// Returns the keys that begin with `prefix`. Keys with a further slash are one candidate, up to
/// that slash, like a directory. A failed read ends the list.
fn key_candidates(kv: &Kv, prefix: &str) -> Vec<String> {
    let mut range = Range::prefix(prefix.as_bytes());
    range.options.keys_only = true;
    range.options.limit = Some(1);
    // An outdated candidate does no harm.
    range.options.consistency = Consistency::Stale;

    // Each read returns one key, so that the next read can skip the rest of a directory.
    let mut candidates = Vec::new();
    while candidates.len() < MAX_CANDIDATES
        && let Ok(response) = kv.range(&range)
        && let Some(pair) = response.reply.kvs.first()
    {
        let slash = pair.key.iter().skip(prefix.len()).position(|byte| *byte == b'/');
        let (candidate, next, end) = match slash {
            Some(slash) => {
                let directory = &pair.key[..=prefix.len() + slash];
                (directory, prefix_end(directory), "")
            }
            None => (&*pair.key, [&pair.key, &b"\0"[..]].concat(), " "),
        };

        // Offers only plain text that the prompt reads back without quotes.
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
        let names = line::definition();
        assert_eq!(candidates(&names, "ge"), (0, vec!["get ".to_owned()]));
        assert_eq!(candidates(&names, "  st"), (2, vec!["status ".to_owned()]));
        assert_eq!(candidates(&names, "help pu"), (5, vec!["put ".to_owned()]));
        assert_eq!(candidates(&names, "get ge").1, Vec::<String>::new());
        assert_eq!(candidates(&names, "").1.len(), line::names().len());
        assert_eq!(candidates(&names, "lease gr").1, ["grant "]);
        assert_eq!(candidates(&names, "del k --pre").1, ["--prefix ", "--prev "]);
    }

    #[test]
    fn only_the_key_of_a_command_is_one() {
        assert_eq!(partial_key("get app/"), Some("app/"));
        assert_eq!(partial_key(" put  "), Some(""));
        for other in ["get", "put k v", "status a", "lock a"] {
            assert_eq!(partial_key(other), None, "{other}");
        }
    }

    /// A no-break space has more than one byte, so slicing after its first byte would panic.
    #[test]
    fn a_blank_of_another_script_is_part_of_a_word() {
        let names = line::definition();
        assert_eq!(candidates(&names, "get\u{a0}"), (0, Vec::new()));
        assert_eq!(candidates(&names, "put \u{3000}pu"), (4, Vec::new()));
    }
}
