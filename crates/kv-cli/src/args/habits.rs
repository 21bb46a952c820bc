//! Lets people keep what they type for `etcdctl`, where an alias of clap cannot express it.

use std::ffi::OsString;

use clap::{ArgAction, Command};

/// Rewrites `-w FORMAT` as `-o FORMAT`, and `endpoint health|status` as `status`. `-w` cannot be an
/// alias, because `status` and `elect` have it for `--watch`.
pub(crate) fn translate(words: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let (mut words, mut translated) = (words.into_iter().peekable(), Vec::<OsString>::new());
    let (mut is_endpoint, mut is_health) = (false, false);
    let mut required = "--require=endpoints";
    while let Some(word) = words.next() {
        let text = word.to_str().unwrap_or_default();
        let next = words.peek().and_then(|next| next.to_str()).unwrap_or_default();
        let joined = ["--write-out=", "-w=", "-w"].iter().find_map(|it| text.strip_prefix(it));
        let is_first = !translated.iter().any(|word| is_command(word));
        match text {
            // The rest belongs to another program, or is data.
            "--" | "--exec" => {
                translated.push(word);
                break;
            }
            "-w" | "--write-out" if format(next).is_some() => {
                translated.extend(format(next).map(Into::into));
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
            // `status` always asks all members.
            "--cluster" if is_endpoint && (next.starts_with('-') || !next.contains(':')) => {
                required = "--require=members";
            }
            _ => translated.push(joined.and_then(format).map_or(word.clone(), Into::into)),
        }
    }
    translated.extend(is_health.then(|| required.into()));
    translated.extend(words);
    translated
}

/// Rewrites `--prefix=true` as `--prefix` and drops `--prefix=false`, as with Go's flags. The same
/// goes for every flag that takes no value.
pub(crate) fn translate_switches(
    words: Vec<OsString>,
    parser: impl FnOnce() -> Command,
) -> Vec<OsString> {
    fn switch(word: &OsString) -> Option<(&str, bool)> {
        let (name, value) = word.to_str()?.strip_prefix("--")?.split_once('=')?;
        Some((name, value.parse().ok()?))
    }
    // The definition takes a while to build.
    if !words.iter().any(|word| switch(word).is_some()) {
        return words;
    }
    let mut program = parser();
    program.build();
    let (mut command, mut translated) = (&program, Vec::new());
    // The rest belongs to another program, or is data.
    let own = words.iter().take_while(|word| *word != "--" && *word != "--exec").count();
    for word in &words[..own] {
        command = command.find_subcommand(word).unwrap_or(command);
        let flag = switch(word).and_then(|(name, is_on)| {
            let mut flags = command.get_arguments();
            let flag = flags.find(|it| {
                it.get_long() == Some(name)
                    || it.get_all_aliases().is_some_and(|all| all.contains(&name))
            })?;
            // Without a global flag, a variable or a context could still turn it on.
            let is_switch = matches!(flag.get_action(), ArgAction::SetTrue);
            (is_switch && (is_on || !flag.is_global_set())).then_some((name, is_on))
        });
        match flag {
            Some((name, is_on)) => translated.extend(is_on.then(|| format!("--{name}").into())),
            None => translated.push(word.clone()),
        }
    }
    translated.extend_from_slice(&words[own..]);
    translated
}

/// Rewrites `cert revoke --user NAME` as `--all-of NAME`, unless a certificate is named too: then
/// it says who logs in, as everywhere else.
pub(crate) fn translate_revocation(
    words: Vec<OsString>,
    parser: impl FnOnce() -> Command,
) -> Vec<OsString> {
    let is_user =
        |word: &OsString| word == "--user" || word.as_encoded_bytes().starts_with(b"--user=");
    let command = words.windows(2).position(|pair| pair == ["cert", "revoke"]);
    let Some(at) = command.and_then(|from| Some(from + words[from..].iter().position(is_user)?))
    else {
        return words;
    };
    let mut rewritten = words.clone();
    rewritten[at] = words[at].to_string_lossy().replacen("--user", "--all-of", 1).into();
    if parser().try_get_matches_from(&rewritten).is_ok() { rewritten } else { words }
}

fn format(name: &str) -> Option<&'static str> {
    match name {
        "simple" => Some("--output=text"),
        "json" => Some("--output=json"),
        "table" => Some("--output=table"),
        _ => None,
    }
}

/// After one of these, `endpoint` is a key or a name.
fn is_command(word: &std::ffi::OsStr) -> bool {
    use clap::Subcommand;
    word.to_str().is_some_and(super::commands::Action::has_subcommand)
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
