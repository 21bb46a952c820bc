//! Parses one line of the prompt or of a script: a command, and the flags that apply only to it.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::{Args, CommandFactory, Parser};
use kv_connect::{COMMON, duration};

use crate::args::commands::Action;
use crate::args::{etcdctl, groups, hints};
use crate::failure::Failure;
use crate::output::Format;

/// A line of the prompt or of standard input.
#[derive(Debug, Parser)]
#[command(name = "", no_binary_name = true)]
struct Line {
    #[command(flatten)]
    overrides: Overrides,
    #[command(subcommand)]
    action: Action,
}

/// Global flags that a line can override.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Overrides {
    /// Request timeout for this command
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    #[arg(global = true, help_heading = COMMON)]
    pub(crate) timeout: Option<Duration>,
    /// Output format for this command
    #[arg(short, long, value_enum, value_name = "FORMAT")]
    #[arg(global = true, help_heading = COMMON)]
    pub(crate) output: Option<Format>,
}

/// What a valid line asks for.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "only one exists at a time")]
pub(crate) enum Parsed {
    /// A command, and the flags that it overrides.
    Action(Action, Overrides),
    /// The help text to print.
    Help(String),
}

/// Parses the words of a line. A syntax error becomes a message of one line.
pub(crate) fn parse(words: Vec<Vec<u8>>) -> Result<Parsed, Failure> {
    let words = etcdctl::translate(words.into_iter().map(OsString::from_vec));
    let words = etcdctl::translate_switches(words, Line::command);
    let words = etcdctl::translate_revocation(words, Line::command);

    match Line::try_parse_from(&words) {
        Ok(line) => Ok(Parsed::Action(line.action, line.overrides)),
        Err(error) if error.kind() == ErrorKind::DisplayHelp => {
            // Parses again, with a definition whose help lists the commands in groups.
            let line = groups::for_help(Line::command(), "", "Type 'help COMMAND' for details.");
            let help = line.try_get_matches_from(words).err().unwrap_or(error);
            Ok(Parsed::Help(help.to_string()))
        }
        Err(error) => {
            let error = hints::add(error, &definition());
            Err(Failure::Usage(hints::one_line(&error)))
        }
    }
}

/// Returns the definition of a line, for completion.
pub(crate) fn definition() -> clap::Command {
    let mut line = Line::command();
    // Adds the `help` command, which clap generates, and the global flags to each command.
    line.build();
    line
}

/// Returns the names of the commands that the help lists.
#[cfg(test)]
pub(crate) fn names() -> Vec<String> {
    let line = definition();
    let shown = line.get_subcommands().filter(|command| !command.is_hide_set());
    shown.map(|command| command.get_name().to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::commands::{PutArgs, PutChange};

    fn words(line: &[&str]) -> Vec<Vec<u8>> {
        line.iter().map(|word| word.as_bytes().to_vec()).collect()
    }

    fn failure(line: &[&str]) -> String {
        parse(words(line)).expect_err("it is wrong").to_string()
    }

    #[test]
    fn every_command_has_a_name_and_help() -> Result<(), Failure> {
        let Parsed::Help(help) = parse(words(&["help"]))? else { panic!("help is help") };
        for name in names() {
            assert!(help.contains(&name), "{name}");
        }

        let some =
            ["get", "put", "delete", "list", "status", "compact", "snapshot", "help", "quit"];
        for name in some {
            assert!(names().iter().any(|known| known == name), "{name}");
        }
        Ok(())
    }

    #[test]
    fn a_wrong_command_is_named_and_the_right_one_suggested() {
        assert_eq!(failure(&["gett", "k"]), "unknown command \"gett\": did you mean get?");
        assert!(failure(&["get\u{a0}k"]).ends_with("use regular spaces"));
        assert_eq!(failure(&["xyzzy"]), "unknown command \"xyzzy\": type 'help' for a list");
    }

    #[test]
    fn a_missing_word_is_named() {
        assert_eq!(
            failure(&["edit"]),
            "the following required arguments were not provided: <KEY>; usage: edit <KEY>"
        );
    }

    #[test]
    fn missing_and_surplus_words_are_one_sentence() {
        for line in [vec!["put"], vec!["get"], vec!["del", "a", "b"], vec!["status", "--x"]] {
            let message = failure(&line);
            assert!(!message.contains('\n') && message.len() > 20, "{message}");
        }
    }

    #[test]
    fn keys_and_values_need_not_be_text() -> Result<(), Failure> {
        let line = vec![b"put".to_vec(), b"k\xff".to_vec(), b"\xfe".to_vec()];

        let Parsed::Action(Action::Put(PutArgs { put, .. }), _) = parse(line)? else {
            panic!("a put")
        };

        let PutChange { key, value, .. } = put;
        assert_eq!(key.into_vec(), b"k\xff");
        assert_eq!(value.map(OsString::into_vec), Some(b"\xfe".to_vec()));
        Ok(())
    }
}
