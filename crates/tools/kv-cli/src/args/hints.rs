//! Adds hints to clap's error messages.

use std::io::{self, Write};
use std::process;

use clap::Command;
use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::escape;

/// Names that other programs use for our commands and subcommands.
const SYNONYMS: [(&str, &[&str]); 15] = [
    ("put", &["add", "create", "insert", "set", "store", "update", "write"]),
    ("get", &["cat", "fetch", "print", "read", "show"]),
    ("delete", &["drop", "erase", "remove", "unset"]),
    ("list", &["dir", "find", "range", "scan", "show", "status"]),
    ("status", &["cluster", "health", "info", "nodes", "ping", "show"]),
    ("member", &["members"]),
    ("snapshot", &["backup", "save"]),
    ("export", &["dump"]),
    ("undo", &["revert"]),
    ("help", &["?", "commands", "man", "usage"]),
    ("quit", &["bye", "close", "q"]),
    ("add", &["create", "new"]),
    ("grant", &["add", "create", "new"]),
    ("remove", &["del", "delete"]),
    ("revoke", &["del", "delete", "remove", "rm"]),
];

const FOR_TLS: &str = "for TLS, write https:// in --endpoints or add --cacert; otherwise omit it";
const FOR_PREFIX: &str = "use --prefix";
const FOR_RESTORE: &str = "restore a backup with 'kv-server restore'; 'undo' reverts a change";

/// Commands and flags of `etcdctl` and other programs that have no direct equivalent, with what to
/// do instead. A subcommand follows its command.
const ALTERNATIVES: [(&str, &str); 27] = [
    ("clear", "press Ctrl-L to clear the screen"),
    ("restore", FOR_RESTORE),
    ("snapshot restore", FOR_RESTORE),
    ("snapshot status", "use 'kv-server snapshot verify FILE'"),
    ("member update", "start the node at its new address, and it tells the others"),
    ("--insecure-transport", FOR_TLS),
    ("--insecure-discovery", FOR_TLS),
    ("--password", "use --password-file or KV_PASSWORD, or type it when you are asked"),
    ("--dial-timeout", "use --timeout"),
    ("--debug", "use --verbose"),
    ("--ttl", "create a lease with 'lease grant TTL', and put the key with --lease ID"),
    ("--recursive", FOR_PREFIX),
    ("--recurse", FOR_PREFIX),
    (
        "defrag",
        "a compaction frees the disk space by itself; to free it sooner, run 'etcdctl defrag'",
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

/// Adds suggestions to an error of clap, and removes those that would mislead. `program` has
/// the commands.
pub(crate) fn add(mut error: clap::Error, program: &Command) -> clap::Error {
    let subcommand = text(error.get(ContextKind::InvalidSubcommand));
    let argument = text(error.get(ContextKind::InvalidArg));
    let usage = text(error.get(ContextKind::Usage));
    let path = command_path(&usage, program);

    let tip = match error.kind() {
        ErrorKind::InvalidSubcommand => {
            let mut words: Vec<_> = path.iter().map(|command| command.get_name()).collect();
            words.push(&subcommand);
            alternative_to(&words.join(" "))
        }
        ErrorKind::UnknownArgument => alternative_to(&argument),
        _ => None,
    };
    if let Some(tip) = tip {
        return with_only_tip(error, tip);
    }

    match (error.kind(), argument.as_str()) {
        (ErrorKind::InvalidSubcommand, _) => {
            // Clap would suggest `exit` for `set`.
            error.remove(ContextKind::SuggestedSubcommand);
            error.remove(ContextKind::Suggested);

            let siblings = path.last().unwrap_or(&program).get_subcommands();
            let shown = siblings
                .filter(|command| !command.is_hide_set())
                .map(|command| command.get_name().to_owned());
            let meant = similar_commands(&subcommand, &shown.collect::<Vec<_>>());
            if !meant.is_empty() {
                error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(meant));
            }
        }
        (ErrorKind::TooManyValues, "--prefix") => {
            return with_only_tip(
                error,
                "--prefix takes no value: write the prefix as an argument",
            );
        }
        (ErrorKind::TooManyValues, flag) if flag.starts_with("--") && !flag.contains(' ') => {
            return with_only_tip(
                error,
                &format!("{flag} takes no value: omit it, or write it alone to turn it on"),
            );
        }
        (ErrorKind::UnknownArgument, "--prefix") if !path.is_empty() => {
            return with_only_tip(error, "this command does not work on a range of keys");
        }
        (ErrorKind::UnknownArgument, flag) if flag.starts_with("--") => {
            // Nobody should give up verification because of a similar spelling.
            let similar = text(error.get(ContextKind::SuggestedArg));
            if similar.contains("skip-tls") && !flag.contains("skip") {
                return with_only_tip(error, FOR_TLS);
            }

            // Clap's advice to put -- before the word would turn a mistyped flag into a key. Only a
            // value or a command to run is likely to look like a flag.
            if !path.is_empty() && !usage.contains("VALUE") && !usage.contains("CMD") {
                error.remove(ContextKind::Suggested);
            }
        }
        (ErrorKind::UnknownArgument, word) if !word.starts_with('-') => {
            let tip = StyledStr::from(tip_for_extra_word(&usage));
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip]));
        }
        _ => {}
    }
    error
}

/// Returns the commands that a usage line names, outermost first. No other part of an error says
/// which command has rejected a word.
fn command_path<'a>(usage: &str, program: &'a Command) -> Vec<&'a Command> {
    let mut path = Vec::new();
    let mut parent = program;
    for word in usage.split_whitespace() {
        if let Some(command) = parent.find_subcommand(word) {
            path.push(command);
            parent = command;
        }
    }
    path
}

fn alternative_to(typed: &str) -> Option<&'static str> {
    ALTERNATIVES.iter().find(|(words, _)| *words == typed).map(|(_, tip)| *tip)
}

/// Guesses why the command with this usage line was given one word too many.
fn tip_for_extra_word(usage: &str) -> &'static str {
    if usage.contains("<CMD>") {
        "put -- before the command to run"
    } else if usage.contains("watch ") {
        "for a range, write --to END; to run a command, write --exec CMD"
    } else if usage.contains("delete ") {
        // Unlike `get`, `delete` takes no second key: a forgotten quote must not delete a range.
        "for a range, write --to END; quote a key that contains spaces"
    } else {
        "quote an argument that contains spaces, as in 'two words'"
    }
}

/// Replaces clap's suggestions by a tip.
fn with_only_tip(mut error: clap::Error, tip: &str) -> clap::Error {
    error.remove(ContextKind::SuggestedSubcommand);
    // The usage repeats the suggested flag.
    if error.remove(ContextKind::SuggestedArg).is_some() {
        error.remove(ContextKind::Usage);
    }
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.to_owned().into()]));
    error
}

/// Prints the error, or the help that the user asked for, and exits.
pub(crate) fn exit_with(error: clap::Error, program: &Command) -> ! {
    let error = add(error, program);
    let plain = error.to_string();
    let visible = escape::visible(plain.as_bytes());
    if visible == plain {
        error.exit();
    }

    // The quoted arguments contain control characters, so the message is escaped and uncoloured.
    let _ = write!(io::stderr(), "{visible}");
    process::exit(error.exit_code());
}

/// Shortens clap's paragraphs to one line.
pub(crate) fn one_line(error: &clap::Error) -> String {
    if error.kind() == ErrorKind::InvalidSubcommand {
        return unknown_command(error);
    }

    let rendered = error.to_string();
    let parts = rendered.split("\n\n").map(|part| {
        let part = part.split_whitespace().collect::<Vec<_>>().join(" ");
        let part = part.strip_prefix("error: ").or(part.strip_prefix("tip: ")).unwrap_or(&part);
        part.replacen("Usage:", "usage:", 1)
    });
    parts.filter(|part| !part.starts_with("For more")).collect::<Vec<_>>().join("; ")
}

fn unknown_command(error: &clap::Error) -> String {
    let word = text(error.get(ContextKind::InvalidSubcommand));
    // Text copied from a web page often contains no-break spaces.
    if let Some(blank) = word.chars().find(|char| char.is_whitespace() && !char.is_ascii()) {
        return format!("{blank:?} in {word:?} does not separate words: use regular spaces");
    }

    if let Some(ContextValue::StyledStrs(tips)) = error.get(ContextKind::Suggested)
        && let [tip] = &**tips
    {
        return format!("unknown command {word:?}: {tip}");
    }

    match text(error.get(ContextKind::SuggestedSubcommand)).as_str() {
        "" => format!("unknown command {word:?}: type 'help' for a list"),
        meant => format!("unknown command {word:?}: did you mean {meant}?"),
    }
}

/// Returns the commands that `word` may mean: synonyms from other programs, or else commands that
/// differ by one typo.
fn similar_commands(word: &str, commands: &[String]) -> Vec<String> {
    let word = word.to_lowercase();
    let synonym = SYNONYMS
        .iter()
        .filter(|(name, _)| commands.iter().any(|command| command == name))
        .find(|(_, synonyms)| synonyms.contains(&word.as_str()));

    match synonym {
        Some((name, _)) => vec![(*name).to_owned()],
        None => commands.iter().filter(|name| is_one_typo(name, &word)).cloned().collect(),
    }
}

/// Returns whether one typo separates the words: a letter added, missing or replaced, or two
/// letters swapped. The beginning of a long word counts as well.
fn is_one_typo(name: &str, word: &str) -> bool {
    let mut a = name.as_bytes();
    let mut b = word.as_bytes();

    // Strips the common prefix and the common suffix, which leaves the typo.
    while let ([first, rest @ ..], [other, others @ ..]) = (a, b)
        && first == other
    {
        a = rest;
        b = others;
    }
    while let ([rest @ .., last], [others @ .., other]) = (a, b)
        && last == other
    {
        a = rest;
        b = others;
    }

    match (a, b) {
        ([] | [_], [] | [_]) => true,
        ([first, second], [third, fourth]) => first == fourth && second == third,
        _ => word.len() > 2 && name.starts_with(word),
    }
}

/// Returns a part of an error as text, which is empty if the error lacks that part.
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
        let commands = crate::args::line::names();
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
            assert_eq!(similar_commands(word, &commands), expected, "{word}");
        }
    }
}
