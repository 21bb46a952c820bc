//! [`unhelpful`] lets the tests of a program check all of its flags.

use clap::{Arg, Command};

/// Values that no numeric flag accepts.
const WRONG: [&str; 5] = ["", "moon", "-1", "1.5", "99999999999999999999"];

/// Phrases from the messages of standard parsers and of `clap`'s ranges.
const PARSER_PHRASES: [&str; 4] =
    ["invalid digit", "cannot parse", "too large to fit", "is not in "];

/// Gives wrong values to every flag of `program` and of its subcommands. Returns the error messages
/// that do not say what to write instead. A test expects none.
pub fn unhelpful(program: &Command) -> Vec<String> {
    let mut found = Vec::new();
    check_command(program, program, &[program.get_name()], &mut found);
    found
}

/// Checks one subcommand. `words` are the arguments that select it.
fn check_command(program: &Command, part: &Command, words: &[&str], found: &mut Vec<String>) {
    let flags = part.get_arguments().filter(|flag| flag.get_action().takes_values());
    for flag in flags.filter_map(Arg::get_long) {
        for wrong in WRONG {
            let value = format!("--{flag}={wrong}");
            let line = words.iter().copied().chain([value.as_str()]);
            let Err(error) = program.clone().try_get_matches_from(line) else { continue };

            let message = error.to_string();
            if PARSER_PHRASES.iter().any(|words| message.contains(words)) {
                found.push(message);
            }
        }
    }

    for subcommand in part.get_subcommands() {
        let words: Vec<_> = words.iter().copied().chain([subcommand.get_name()]).collect();
        check_command(program, subcommand, &words, found);
    }
}

#[cfg(test)]
mod tests {
    use clap::value_parser;
    use units::whole;

    use super::*;

    fn program_with(number: Arg) -> Command {
        let part = Command::new("part").arg(Arg::new("word").long("word").required(true));
        Command::new("program").subcommand(part.arg(number.long("number")))
    }

    #[test]
    fn a_flag_that_answers_in_the_words_of_a_parser_is_found_wherever_it_is() {
        let bare = program_with(Arg::new("number").value_parser(value_parser!(u64)));
        let message = unhelpful(&bare);
        assert_eq!(message.len(), WRONG.len(), "{message:?}");
        assert!(message.iter().all(|error| error.contains("--number")), "{message:?}");

        let ranged = program_with(Arg::new("number").value_parser(value_parser!(u64).range(1..)));
        assert_eq!(unhelpful(&ranged).len(), WRONG.len());
    }

    #[test]
    fn one_that_says_what_to_write_is_not() {
        let helpful = program_with(Arg::new("number").value_parser(whole(1..=u64::MAX)));
        assert_eq!(unhelpful(&helpful), Vec::<String>::new());
    }
}
