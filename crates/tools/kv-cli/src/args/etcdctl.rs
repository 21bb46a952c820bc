//! Rewrites `etcdctl`'s spellings before parsing, where an alias in clap cannot express them.

use std::ffi::{OsStr, OsString};

use clap::{Arg, ArgAction, Command, Subcommand};

use crate::args::commands::Action;

/// Rewrites `-w FORMAT` as `-o FORMAT`, and `endpoint health|status` as `status`. `-w` cannot be an
/// alias, because `status` and `elect` have it for `--watch`.
pub(crate) fn translate(words: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut words = words.into_iter().peekable();
    let mut translated = Vec::<OsString>::new();
    let mut is_endpoint = false;
    let mut is_health = false;
    let mut required = "--require=endpoints";

    while let Some(word) = words.next() {
        let text = word.to_str().unwrap_or_default();
        let next = words.peek().and_then(|next| next.to_str()).unwrap_or_default();
        let is_first = !translated.iter().any(|word| is_command(word));

        match text {
            // The rest belongs to another program, or is data.
            "--" | "--exec" => {
                translated.push(word);
                break;
            }
            "-w" | "--write-out" if output_flag(next).is_some() => {
                translated.extend(output_flag(next).map(Into::into));
                words.next();
            }
            "endpoint"
                if is_first && (matches!(next, "health" | "status") || next.starts_with('-')) =>
            {
                translated.push("status".into());
                is_endpoint = true;
            }
            "status" if is_endpoint => {}
            "health" if is_endpoint => is_health = true,
            // `status` always asks all members. Before an address, this is kv-cli's own flag.
            "--cluster" if is_endpoint && (next.starts_with('-') || !next.contains(':')) => {
                required = "--require=members";
            }
            _ => translated.push(joined_output_flag(text).map_or(word, Into::into)),
        }
    }

    if is_health {
        translated.push(required.into());
    }
    translated.extend(words);
    translated
}

/// Rewrites `--prefix=true` as `--prefix` and drops `--prefix=false`, as with Go's flags. The same
/// goes for every flag that takes no value.
pub(crate) fn translate_switches(
    words: Vec<OsString>,
    parser: impl FnOnce() -> Command,
) -> Vec<OsString> {
    // The definition takes a while to build, and most commands do not need it.
    if !words.iter().any(|word| parse_switch(word).is_some()) {
        return words;
    }
    let mut program = parser();
    program.build();

    // What follows these words belongs to another program, or is data.
    let own_count = words.iter().take_while(|word| *word != "--" && *word != "--exec").count();
    let (own, rest) = words.split_at(own_count);

    let mut command = &program;
    let mut translated = Vec::new();
    for word in own {
        command = command.find_subcommand(word).unwrap_or(command);

        match parse_switch(word) {
            Some((name, true)) if find_switch(command, name).is_some() => {
                translated.push(format!("--{name}").into());
            }
            // A global flag is not dropped, because a variable or a context could still turn it on.
            Some((name, false))
                if find_switch(command, name).is_some_and(|flag| !flag.is_global_set()) => {}
            _ => translated.push(word.clone()),
        }
    }

    translated.extend_from_slice(rest);
    translated
}

/// Splits `--NAME=true` or `--NAME=false` into the name and the value.
fn parse_switch(word: &OsStr) -> Option<(&str, bool)> {
    let flag = word.to_str()?.strip_prefix("--")?;
    let (name, value) = flag.split_once('=')?;
    Some((name, value.parse().ok()?))
}

/// Returns the flag with this name or alias, if it takes no value.
fn find_switch<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    let flag = command.get_arguments().find(|flag| {
        flag.get_long() == Some(name)
            || flag.get_all_aliases().is_some_and(|aliases| aliases.contains(&name))
    })?;
    matches!(flag.get_action(), ArgAction::SetTrue).then_some(flag)
}

/// Rewrites `cert revoke --user NAME` as `--all-of NAME`, unless a certificate is named too: then
/// `--user` says who logs in, as everywhere else.
pub(crate) fn translate_revocation(
    words: Vec<OsString>,
    parser: impl FnOnce() -> Command,
) -> Vec<OsString> {
    let Some(at) = find_user_of_revocation(&words) else { return words };

    // `--all-of` conflicts with a certificate, so the parser rejects the rewrite if there is one.
    let mut rewritten = words.clone();
    rewritten[at] = words[at].to_string_lossy().replacen("--user", "--all-of", 1).into();
    if parser().try_get_matches_from(&rewritten).is_ok() { rewritten } else { words }
}

/// Returns the position of the first `--user` after `cert revoke`.
fn find_user_of_revocation(words: &[OsString]) -> Option<usize> {
    let command_at = words.windows(2).position(|pair| pair == ["cert", "revoke"])?;
    let offset = words[command_at..]
        .iter()
        .position(|word| word == "--user" || word.as_encoded_bytes().starts_with(b"--user="))?;
    Some(command_at + offset)
}

/// Translates a word that has both the flag and the format, such as `-wjson`.
fn joined_output_flag(word: &str) -> Option<&'static str> {
    let name = ["--write-out=", "-w=", "-w"].iter().find_map(|flag| word.strip_prefix(flag))?;
    output_flag(name)
}

/// Returns the flag that selects the output format which `etcdctl` calls `name`.
fn output_flag(name: &str) -> Option<&'static str> {
    match name {
        "simple" => Some("--output=text"),
        "json" => Some("--output=json"),
        "table" => Some("--output=table"),
        _ => None,
    }
}

/// Returns whether `word` names a command. After a command, `endpoint` is a key or a name.
fn is_command(word: &OsStr) -> bool {
    word.to_str().is_some_and(Action::has_subcommand)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_habits_are_rewritten() {
        for (typed, meant) in [
            ("get k -w json", "get k --output=json"),
            ("-wsimple get k --write-out=table", "--output=text get k --output=table"),
            ("--user u endpoint status --cluster -w=table", "--user u status --output=table"),
            ("endpoint health --cluster a:1", "status --cluster a:1 --require=endpoints"),
            (
                "endpoint --cluster health --endpoints=a:1",
                "status --endpoints=a:1 --require=members",
            ),
            ("endpoint status --cluster --endpoints=a:1", "status --endpoints=a:1"),
            ("status -w", ""),
            ("put endpoint health", ""),
            ("lock l -- jq -w json", ""),
            ("watch k --exec etcdctl -w json", ""),
        ] {
            let words = translate(typed.split(' ').map(Into::into)).join(" ".as_ref());
            assert_eq!(words, if meant.is_empty() { typed } else { meant });
        }
    }
}
