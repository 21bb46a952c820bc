//! Parses the text of a transaction: `if CONDITION`, `then OPERATION` and `else OPERATION`.
//!
//! A line can have several statements, and `and` repeats the previous keyword.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufReader, Cursor, Read};
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use clap::{CommandFactory, Parser, Subcommand};
use kv_client::kv_proto::limits::{Limits, MAX_FRAME_BYTES};
use kv_client::kv_proto::{Operation, Range, Transaction};
use text_file::BYTE_ORDER_MARK;
use units::Size;

use super::condition::Condition;
use crate::args::commands::{DeleteChange, GetArgs, PutChange, TxnArgs};
use crate::args::{etcdctl, hints};
use crate::failure::Failure;
use crate::input::lines::read_lines;
use crate::input::{Input, words};

/// A longer text cannot be a valid request, even if every byte were escaped.
const MAX_BYTES: u64 = 4 * MAX_FRAME_BYTES as u64;

/// A parsed transaction. It owns the keys and values that a [`Transaction`] borrows.
#[derive(Debug, Default)]
pub(super) struct Script {
    conditions: Vec<Condition>,
    pub(super) then: Vec<Step>,
    pub(super) otherwise: Vec<Step>,
    /// The total size of the keys and values.
    size_bytes: usize,
}

/// An operation with the keys that it selects.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) args: StepArgs,
    range: Range,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Keyword {
    If,
    Then,
    Else,
}

impl Keyword {
    /// Parses a keyword. `and` stands for `last`, the keyword of the previous statement.
    fn of(word: &[u8], last: Option<Self>) -> Option<Self> {
        match word {
            b"if" => Some(Self::If),
            b"then" => Some(Self::Then),
            b"else" => Some(Self::Else),
            b"and" => last,
            _ => None,
        }
    }

    /// Returns whether `text` begins with a keyword that is followed by another word.
    fn begins(text: &[u8]) -> bool {
        let text = text.trim_ascii();
        let end = text.iter().position(u8::is_ascii_whitespace);
        end.is_some_and(|end| Self::of(&text[..end], None).is_some())
    }
}

impl Script {
    /// Reads the transaction from standard input, a file, or the arguments themselves.
    pub(super) fn read(args: TxnArgs, mut input: Input) -> Result<Self, Failure> {
        let source: Box<dyn Read> = match &*args.words {
            [] => standard_input(&mut input)?,
            [file] if file == "-" => standard_input(&mut input)?,
            // All statements as one word, in quotes.
            [text] if Keyword::begins(text.as_bytes()) => {
                Box::new(Cursor::new(text.as_bytes().to_vec()))
            }
            [file] => Box::new(File::open(file).map_err(|error| {
                Failure::Usage(format!("cannot read {}: {error}", file.display()))
            })?),
            _ => {
                let words: Vec<_> = args.words.into_iter().map(OsString::into_vec).collect();
                let mut script = Self::default();
                script.add(&words, &mut None, &mut input)?;
                return Ok(script);
            }
        };

        let mut source = source.take(MAX_BYTES + 1);
        let script = Self::parse(&mut source, input);

        // At the limit, the last line is cut off, so a syntax error about it would mislead.
        if source.limit() == 0 {
            return Err(Failure::Usage(format!(
                "the transaction is longer than {}: split it into several",
                Size(MAX_BYTES)
            )));
        }
        script
    }

    fn parse(source: impl Read, mut input: Input) -> Result<Self, Failure> {
        let mut script = Self::default();
        let mut last = None;

        for (number, line) in (1..).zip(read_lines(BufReader::new(source))) {
            let added = line.and_then(|line| script.add_line(&line, &mut last, &mut input));
            added.map_err(|failure| {
                Failure::Usage(format!("line {number} of the transaction: {failure}"))
            })?;
        }
        Ok(script)
    }

    /// Adds the statements of a line, unless it is blank or a comment.
    fn add_line(
        &mut self,
        line: &[u8],
        last: &mut Option<Keyword>,
        input: &mut Input,
    ) -> Result<(), Failure> {
        // Trims only the start: a space at the end may be escaped.
        let line = line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line).trim_ascii_start();
        if line.is_empty() || line.starts_with(b"#") {
            return words::expect_one_line(line).map_err(Failure::Usage);
        }

        let words = words::split(line).map_err(Failure::Usage)?;
        self.add(&words, last, input)
    }

    /// Fails as soon as no server could accept the transaction, so that the rest is never parsed.
    fn check_limits(&self) -> Result<(), Failure> {
        let max_steps = Limits::highest().max_txn_steps();
        let limit = if self.conditions.len() + self.then.len() + self.otherwise.len() > max_steps {
            format!("{max_steps} comparisons and operations")
        } else if self.size_bytes > MAX_FRAME_BYTES {
            format!("{} of keys and values", Size(MAX_FRAME_BYTES as u64))
        } else {
            return Ok(());
        };
        Err(Failure::Usage(format!("the transaction has more than {limit}: split it into several")))
    }

    /// Adds the statements in these words. `last` tracks the keyword that `and` repeats.
    fn add(
        &mut self,
        words: &[Vec<u8>],
        last: &mut Option<Keyword>,
        input: &mut Input,
    ) -> Result<(), Failure> {
        // The words are first tried as one statement, so that a key or a value can be a keyword.
        if let Some(keyword) = Keyword::of(&words[0], *last)
            && self.add_statement(keyword, &words[1..], input).is_ok()
        {
            *last = Some(keyword);
            return self.check_limits();
        }

        // Otherwise every keyword begins a statement.
        let mut rest = words;
        while let [first, after @ ..] = rest {
            let Some(keyword) = Keyword::of(first, *last) else {
                return Err(Failure::Usage(format!(
                    "unexpected {:?}: a statement starts with 'if', 'then' or 'else'",
                    String::from_utf8_lossy(first)
                )));
            };
            *last = Some(keyword);

            let end = after.iter().position(|word| Keyword::of(word, *last).is_some());
            let (statement, next) = after.split_at(end.unwrap_or(after.len()));
            self.add_statement(keyword, statement, input)?;
            self.check_limits()?;
            rest = next;
        }
        Ok(())
    }

    fn add_statement(
        &mut self,
        keyword: Keyword,
        words: &[Vec<u8>],
        input: &mut Input,
    ) -> Result<(), Failure> {
        let words = words.iter().map(|word| OsString::from_vec(word.clone())).collect();

        if keyword == Keyword::If {
            let condition = Condition::parse(words)?;
            self.size_bytes += condition.size_bytes();
            self.conditions.push(condition);
            return Ok(());
        }

        let step = Step::parse(words, input)?;
        self.size_bytes += step.size_bytes();
        let branch = if keyword == Keyword::Else { &mut self.otherwise } else { &mut self.then };
        branch.push(step);
        Ok(())
    }

    pub(super) fn transaction(&self) -> Result<Transaction<'_>, Failure> {
        if self.then.is_empty() && self.otherwise.is_empty() {
            return Err(Failure::Usage(
                "the transaction has no operations: add a 'then' statement".into(),
            ));
        }

        let compare: Vec<_> = self.conditions.iter().map(Condition::compare).collect();
        Ok(Transaction::new(compare, operations(&self.then)).or_else(operations(&self.otherwise)))
    }
}

fn operations(steps: &[Step]) -> Vec<Operation<'_>> {
    steps.iter().map(Step::operation).collect()
}

/// Returns standard input, and marks it as taken: no value can come from there as well.
fn standard_input(input: &mut Input) -> Result<Box<dyn Read>, Failure> {
    input.expect_free("the transaction", "kv-cli txn < FILE")?;
    *input = Input::Taken;
    Ok(Box::new(io::stdin()))
}

#[derive(Debug, Parser)]
#[command(name = "", no_binary_name = true, disable_help_subcommand = true)]
struct StepLine {
    #[command(subcommand)]
    args: StepArgs,
}

#[derive(Debug, Subcommand)]
pub(super) enum StepArgs {
    Get(GetArgs),
    #[command(mut_arg("value", |value| value.required(true)))]
    Put(PutChange),
    #[command(aliases = ["del", "rm"])]
    Delete(DeleteChange),
}

impl Step {
    /// Parses the words after `then` or `else`.
    fn parse(words: Vec<OsString>, input: &mut Input) -> Result<Self, Failure> {
        let words = etcdctl::translate_switches(words, StepLine::command);
        let StepLine { mut args } = StepLine::try_parse_from(words)
            .map_err(|error| Failure::Usage(hints::one_line(&error)))?;

        if let StepArgs::Put(args) = &mut args
            && args.value.as_ref().is_some_and(|value| value == "-")
        {
            args.value = Some(OsString::from_vec(input.read_value()?));
            // A second value from standard input would be empty.
            *input = Input::Taken;
        }

        let range = match &args {
            StepArgs::Get(args) => {
                let mut range = args.selection.range(args.key.as_bytes())?;
                args.view.apply(&mut range);
                range.options.keys_only = args.view.keys_only;
                range
            }
            StepArgs::Put(args) => Range::key(args.key.as_bytes()),
            StepArgs::Delete(args) => args.range()?,
        };
        Ok(Self { args, range })
    }

    /// Returns the size of the keys and the value.
    fn size_bytes(&self) -> usize {
        let value_bytes = match &self.args {
            StepArgs::Put(args) => args.given_value().len(),
            StepArgs::Get(_) | StepArgs::Delete(_) => 0,
        };
        self.range.key.len() + self.range.range_end.len() + value_bytes
    }

    fn operation(&self) -> Operation<'_> {
        match &self.args {
            StepArgs::Get(_) => self.range.clone().into(),
            StepArgs::Put(args) => args.with_value(args.given_value()).into(),
            StepArgs::Delete(args) => args.with_range(&self.range).into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use kv_client::kv_proto::Compare;
    use rand::rngs::SmallRng;
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn parse(text: &str) -> Result<Script, String> {
        Script::parse(text.as_bytes(), Input::Taken).map_err(|failure| failure.to_string())
    }

    #[test]
    fn limits_are_checked_before_the_rest_is_read() {
        let large = format!("then put k {}\n", "v".repeat(1 << 20));
        for (line, count, limit) in [("then get k\n", 49_153, "49152"), (&large, 16, "16MiB")] {
            let text = line.repeat(count);
            let endless = text.as_bytes().chain(io::repeat(b'\n'));
            let error = Script::parse(endless, Input::Taken).expect_err("too large").to_string();
            assert!(
                error.starts_with(&format!("line {count} ")) && error.contains(limit),
                "{error}"
            );
        }

        // A single line reaches the limit on words before the limit on operations.
        let error = parse(&"then get k ".repeat(49_153)).expect_err("too many on one line");
        assert!(error.contains("more than 100000 words: split it"), "{error}");
    }

    #[test]
    fn nothing_is_dropped_at_the_end_of_a_line() {
        assert!(parse("then put x 1\n# guard\rif exists never\n").is_err());
        let script = parse("then put k a\\ \n").expect("it is valid");
        assert!(matches!(&script.then[0].args, StepArgs::Put(put) if put.given_value() == b"a "));
    }

    #[test]
    fn any_layout_of_the_same_statements_gives_the_same_transaction() {
        let mut random = SmallRng::seed_from_u64(1);
        for _ in 0..300 {
            let keys: Vec<_> = (0..random.random_range(1..8)).map(|n| format!("k {n}")).collect();
            let mut compare = Vec::new();
            let mut then = Vec::new();
            let mut otherwise = Vec::new();
            let mut text = String::new();
            let mut last = "";

            for name in &keys {
                let key = name.as_bytes();
                let keyword = *["if", "then", "else"].choose(&mut random).expect("not empty");
                let (verb, value) = if keyword == "if" {
                    compare.push(Compare::missing(key));
                    ("missing", "")
                } else if keyword == "then" {
                    then.push(kv_client::kv_proto::Put::new(key, b"-1").into());
                    ("put", "-1")
                } else {
                    otherwise.push(Range::key(key).into());
                    ("get", "")
                };
                let word = if keyword == last && random.random() { "and" } else { keyword };
                let end = [" ", "\n", "\r\n", "\n\n  # else get x\n\t"].choose(&mut random);
                text.extend([word, " ", verb, " '", name, "' ", value, end.expect("not empty")]);
                last = keyword;
            }

            let script = parse(&text).expect(&text);
            let is_empty = then.is_empty() && otherwise.is_empty();
            let expected = Transaction::new(compare, then).or_else(otherwise);
            assert_eq!(script.transaction().ok(), (!is_empty).then_some(expected), "{text}");
        }
    }

    #[test]
    fn any_words_are_rejected_with_their_line_or_all_belong_to_a_statement() {
        let words = "if then else and then if get put del missing exists value created lease k k k \
                     = != < 0 7 - -- --prefix --to --limit --help '' ' \n \n";
        let words: Vec<_> = words.split(' ').collect();
        let mut random = SmallRng::seed_from_u64(2);
        let mut accepted = 0;

        for _ in 0..5_000 {
            let mut text = String::from(["then get ", "if ", "then "][random.random_range(0..3)]);
            for _ in 0..random.random_range(0..6) {
                text.extend([words.choose(&mut random).expect("not empty"), " "]);
            }

            match parse(&text) {
                Err(error) => assert!(error.starts_with("line "), "{text:?}: {error}"),
                Ok(Script { conditions, then, otherwise, .. }) => {
                    let lines = text.lines().filter(|line| !line.trim().is_empty()).count();
                    assert!(conditions.len() + then.len() + otherwise.len() >= lines, "{text:?}");
                    accepted += 1;
                }
            }
        }

        assert!(accepted > 100, "only {accepted} inputs were valid");
    }
}
