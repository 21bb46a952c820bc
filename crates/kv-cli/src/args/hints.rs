//! Adds hints to clap's error messages.

use std::io::{self, Write};
use std::process;

use clap::Command;
use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::escape;

/// Names that other programs use for our commands and subcommands.
const OTHER_NAMES: [(&str, &[&str]); 15] = [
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
const OF_OTHERS: [(&str, &str); 27] = [
    ("clear", "press Ctrl-L to clear the screen"),
    ("restore", FOR_RESTORE),
    ("snapshot restore", FOR_RESTORE),
    ("snapshot status", "use 'kv-server snapshot verify FILE'"),
    ("member update", "start the node at its new address, and it tells the others"),
    ("--insecure-transport", FOR_TLS),
    ("--insecure-discovery", FOR_TLS),
    ("--password", "use --password-file or KV_PASSWORD, or type it when you are asked"),
    ("--dial-timeout", "use --timeout"),
    ("--debug", "set RUST_LOG=debug"),
    ("--ttl", "create a lease with 'lease grant TTL', and put the key with --lease ID"),
    ("--recursive", FOR_PREFIX),
    ("--recurse", FOR_PREFIX),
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

/// Adds suggestions to an error of clap, and removes those that would lead astray. `program` has
/// the commands.
pub(crate) fn add(mut error: clap::Error, program: &Command) -> clap::Error {
    let [subcommand, argument, usage] =
        [ContextKind::InvalidSubcommand, ContextKind::InvalidArg, ContextKind::Usage]
            .map(|it| text(error.get(it)));
    // Only the usage tells which command has rejected the word.
    let path: Vec<_> = usage
        .split_whitespace()
        .scan(program, |command, word| {
            let found = command.find_subcommand(word);
            *command = found.unwrap_or(command);
            Some(found)
        })
        .flatten()
        .collect();
    let names = path.iter().map(|it| it.get_name());
    let typed = names.chain([&*subcommand]).collect::<Vec<_>>().join(" ");
    let is_unknown = |word: &str| match error.kind() {
        ErrorKind::InvalidSubcommand => word == typed,
        ErrorKind::UnknownArgument => word == argument,
        _ => false,
    };
    if let Some((_, tip)) = OF_OTHERS.iter().find(|(word, _)| is_unknown(word)) {
        return with_only(error, tip);
    }
    match (error.kind(), argument.as_str()) {
        (ErrorKind::InvalidSubcommand, _) => {
            // Clap would suggest `exit` for `set`.
            error.remove(ContextKind::SuggestedSubcommand);
            error.remove(ContextKind::Suggested);
            let siblings = path.last().unwrap_or(&program).get_subcommands();
            let shown = siblings.filter(|it| !it.is_hide_set()).map(|it| it.get_name().to_owned());
            let meant = meant(&subcommand, &shown.collect::<Vec<_>>());
            if !meant.is_empty() {
                error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(meant));
            }
        }
        (ErrorKind::TooManyValues, "--prefix") => {
            return with_only(error, "--prefix takes no value: write the prefix as an argument");
        }
        (ErrorKind::TooManyValues, flag) if flag.starts_with("--") && !flag.contains(' ') => {
            return with_only(
                error,
                &format!("{flag} takes no value: omit it, or write it alone to turn it on"),
            );
        }
        (ErrorKind::UnknownArgument, "--prefix") if !path.is_empty() => {
            return with_only(error, "this command does not work on a range of keys");
        }
        (ErrorKind::UnknownArgument, flag) if flag.starts_with("--") => {
            // Nobody should give up verification because of a similar spelling.
            let similar = text(error.get(ContextKind::SuggestedArg));
            if similar.contains("skip-tls") && !flag.contains("skip") {
                return with_only(error, FOR_TLS);
            }
            // Clap's advice to put -- before it would make a key of a wrong flag. Only a value is
            // likely to look like one.
            if !path.is_empty() && !usage.contains("VALUE") && !usage.contains("CMD") {
                error.remove(ContextKind::Suggested);
            }
        }
        (ErrorKind::UnknownArgument, word) if !word.starts_with('-') => {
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

/// Replaces clap's suggestions by a tip.
fn with_only(mut error: clap::Error, tip: &str) -> clap::Error {
    error.remove(ContextKind::SuggestedSubcommand);
    // The usage repeats the suggested flag.
    if error.remove(ContextKind::SuggestedArg).is_some() {
        error.remove(ContextKind::Usage);
    }
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.to_owned().into()]));
    error
}

/// Prints the error, or the help that the user asked for, and exits.
pub(crate) fn refuse(error: clap::Error, program: &Command) -> ! {
    let error = add(error, program);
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
        if let Some(ContextValue::StyledStrs(tips)) = error.get(ContextKind::Suggested)
            && let [tip] = &**tips
        {
            return format!("unknown command {word:?}: {tip}");
        }
        return match text(error.get(ContextKind::SuggestedSubcommand)).as_str() {
            "" => format!("unknown command {word:?}: type 'help' for a list"),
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
    let mut known = OTHER_NAMES.iter().filter(|(name, _)| commands.iter().any(|it| it == name));
    let called = known.find(|(_, others)| others.contains(&word.as_str()));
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
