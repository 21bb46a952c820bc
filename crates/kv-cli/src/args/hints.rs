//! Adds hints to clap's error messages.

use std::io::{self, Write};
use std::process;

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::escape;

/// Names that other programs use for our commands.
const OTHER_NAMES: [(&str, &[&str]); 8] = [
    ("put", &["add", "create", "insert", "set", "store", "update", "write"]),
    ("get", &["cat", "fetch", "print", "read", "show"]),
    ("delete", &["clear", "drop", "erase", "remove", "unset"]),
    ("list", &["dir", "find", "range", "scan"]),
    ("status", &["cluster", "health", "info", "members", "nodes", "ping"]),
    ("snapshot", &["backup", "dump", "export", "save"]),
    ("help", &["?", "commands", "man", "usage"]),
    ("quit", &["bye", "close", "logout", "q"]),
];

/// Commands and flags of `etcdctl` that have no direct equivalent, with what to do instead.
const OF_ETCDCTL: [(&str, &str); 14] = [
    (
        "defrag",
        "a compaction frees the disk space by itself; to erase compacted values from the files \
         at once, run 'etcdctl defrag'",
    ),
    ("alarm", "'status' shows alarms, and 'etcdctl alarm disarm' ends one"),
    ("endpoint", "'status' and 'doctor' check all nodes, and compare their states"),
    ("version", "use --version, or 'status' for the servers"),
    ("check", "use 'bench' or 'doctor'"),
    ("make-mirror", "use 'export' and 'import', or etcdctl itself"),
    ("--sort-by", "use --sort"),
    ("--order", "use --descending"),
    ("--physical", "omit it: 'compact' always waits"),
    ("--hex", "use -o json, which writes binary keys and values in base64"),
    ("--ignore-value", "put the value again: get KEY --raw | put KEY - --lease ID"),
    ("--ignore-lease", "name the lease with --lease, or use 'edit', which keeps it"),
    ("--write-out", "use -w or -o with json, table or simple"),
    ("-w", "use -w or -o with json, table or simple"),
];

/// Adds suggestions to an error of clap: the one of `commands` that the user may mean, and quotes
/// for values of several words.
pub(crate) fn add(mut error: clap::Error, commands: &[String]) -> clap::Error {
    let words =
        [ContextKind::InvalidSubcommand, ContextKind::InvalidArg].map(|it| text(error.get(it)));
    if let Some((_, tip)) = OF_ETCDCTL.iter().find(|(word, _)| words.iter().any(|it| it == word)) {
        error.remove(ContextKind::SuggestedSubcommand);
        error.remove(ContextKind::SuggestedArg);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![(*tip).into()]));
        return error;
    }
    match (error.kind(), words[1].as_str()) {
        (ErrorKind::InvalidSubcommand, _) => {
            let word = text(error.get(ContextKind::InvalidSubcommand));
            // Clap's suggestion is right for the subcommands of `snapshot`. For top-level commands
            // it would suggest `exit` for `set`.
            if !text(error.get(ContextKind::Usage)).contains("snapshot") {
                error.remove(ContextKind::SuggestedSubcommand);
                let meant = meant(&word, commands);
                if !meant.is_empty() {
                    let meant = ContextValue::Strings(meant);
                    error.insert(ContextKind::SuggestedSubcommand, meant);
                }
            }
        }
        (ErrorKind::UnknownArgument, word) if !word.starts_with('-') => {
            let usage = text(error.get(ContextKind::Usage));
            let tip = StyledStr::from(if usage.contains("<CMD>") {
                "put -- before the command to run"
            } else if usage.contains("watch ") {
                "for a range, write --to END; to run a command, write --exec CMD"
            } else if usage.contains("delete ") {
                // A forgotten quote must not delete a range.
                "for a range, write --to END; quote a key that contains spaces"
            } else {
                "quote an argument that contains spaces, as in 'two words'"
            });
            let tips = ContextValue::StyledStrs(vec![tip]);
            error.insert(ContextKind::Suggested, tips);
        }
        _ => {}
    }
    error
}

/// Prints the error, or the help that the user asked for, and exits.
pub(crate) fn refuse(error: clap::Error, commands: &[String]) -> ! {
    let error = add(error, commands);
    let plain = error.to_string();
    let visible = escape::visible(plain.as_bytes());
    if visible == plain {
        error.exit();
    }
    // Without clap's colours: the arguments in the message could contain control sequences too.
    let _ = write!(io::stderr(), "{visible}");
    process::exit(error.exit_code());
}

/// Shortens clap's paragraph to one sentence.
pub(crate) fn sentence(error: &clap::Error) -> String {
    if error.kind() == ErrorKind::InvalidSubcommand {
        let word = text(error.get(ContextKind::InvalidSubcommand));
        // Text copied from a web page often contains no-break spaces.
        if let Some(blank) = word.chars().find(|char| char.is_whitespace() && !char.is_ascii()) {
            return format!("{blank:?} in {word:?} does not separate words: use regular spaces");
        }
        if let Some((_, tip)) = OF_ETCDCTL.iter().find(|(name, _)| *name == word) {
            return format!("unknown command {word:?}: {tip}");
        }
        return match text(error.get(ContextKind::SuggestedSubcommand)).as_str() {
            "" => format!("unknown command {word:?}: type 'help' for a list"),
            // The word is a top-level command, and stands where a subcommand belongs.
            meant if meant == word => format!("{word:?} is not valid here: add --help for details"),
            meant => format!("unknown command {word:?}: did you mean {meant}?"),
        };
    }
    let rendered = error.to_string();
    let parts = rendered.split("\n\n").map(|part| {
        let part = part.split_whitespace().collect::<Vec<_>>().join(" ");
        let part = part.strip_prefix("error: ").or(part.strip_prefix("tip: ")).unwrap_or(&part);
        part.replacen("Usage:", "usage:", 1)
    });
    parts.filter(|part| !part.starts_with("For more")).collect::<Vec<_>>().join("; ")
}

/// Returns the commands that `word` may mean: synonyms from other programs, or else commands that
/// differ by one typo.
fn meant(word: &str, commands: &[String]) -> Vec<String> {
    let word = word.to_lowercase();
    let called = OTHER_NAMES.iter().find(|(_, others)| others.contains(&word.as_str()));
    match called {
        Some((name, _)) => vec![(*name).to_owned()],
        None => commands.iter().filter(|name| is_one_typo(name, &word)).cloned().collect(),
    }
}

/// Returns whether one typo separates the words: a letter added, missing or replaced, or two
/// letters swapped. The beginning of a long word counts as well.
fn is_one_typo(name: &str, word: &str) -> bool {
    let (mut a, mut b) = (name.as_bytes(), word.as_bytes());
    while let ([first, rest @ ..], [other, others @ ..]) = (a, b)
        && first == other
    {
        (a, b) = (rest, others);
    }
    while let ([rest @ .., last], [others @ .., other]) = (a, b)
        && last == other
    {
        (a, b) = (rest, others);
    }
    match (a, b) {
        ([] | [_], [] | [_]) => true,
        ([first, second], [third, fourth]) => first == fourth && second == third,
        _ => word.len() > 2 && name.starts_with(word),
    }
}

fn text(value: Option<&ContextValue>) -> String {
    match value {
        Some(ContextValue::String(text)) => text.clone(),
        Some(ContextValue::Strings(texts)) => texts.join(" or "),
        Some(ContextValue::StyledStr(text)) => text.to_string(),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_suggested_for_a_typo_or_another_name_and_none_for_anything_else() {
        let commands = crate::args::commands::names();
        for (word, expected) in [
            ("set", &["put"][..]),
            ("SET", &["put"]),
            ("Get", &["get"]),
            ("gte", &["get"]),
            ("pet", &["get", "put"]),
            ("stauts", &["status"]),
            ("stat", &["status"]),
            ("lsit", &["list"]),
            ("compcat", &["compact"]),
            ("backup", &["snapshot"]),
            ("xyzzy", &[]),
            ("g", &[]),
            ("", &[]),
        ] {
            assert_eq!(meant(word, &commands), expected, "{word}");
        }
    }
}
