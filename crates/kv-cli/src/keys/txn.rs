//! `txn`: comparisons, and the changes that depend on them.
//!
//! A transaction is a list of statements: `if CONDITION`, `then OPERATION` and `else OPERATION`.
//! `and` repeats the last of these words. Conditions and operations are parsed like commands, so
//! they have the same flags and messages.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufReader, Cursor, Read, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use clap::{CommandFactory, Parser, Subcommand};
use flags::{Size, whole};
use kv_client::Client;
use kv_client::kv_proto::limits::{Limits, MAX_FRAME_BYTES};
use kv_client::kv_proto::{
    Compare, LeaseId, Operation, OperationReply, Operator, Range, Revision, Target, Transaction,
    TransactionReply,
};
use log::warn;
use serde::Serialize;

use crate::args::commands::{DeleteChange, GetArgs, PutChange, TxnArgs};
use crate::args::selection::{Selection, lease_id};
use crate::args::{habits, hints};
use crate::failure::Failure;
use crate::input::Input;
use crate::input::lines::{BYTE_ORDER_MARK, Lines};
use crate::input::words;
use crate::keys::read;
use crate::keys::write::Changed;
use crate::output::pairs::{JsonPair, PairPrinter};
use crate::output::{self, Format, written};

pub(crate) fn run(
    args: TxnArgs,
    client: &mut Client,
    format: Format,
    input: Input,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let script = Script::of(args, input)?;
    let answer = client.transaction(&script.transaction()?).map_err(Failure::Write)?;
    let reply = answer.reply;
    let steps = if reply.succeeded { &script.then } else { &script.otherwise };
    match format {
        Format::Json => {
            let replies = steps.iter().zip(&reply.replies).map(|(step, reply)| step.json(reply));
            let json = JsonReply {
                revision: answer.header.revision.get(),
                succeeded: reply.succeeded,
                replies: replies.collect(),
            };
            written(output::json(out, &json))?;
        }
        Format::Text | Format::Table => print(out, format, steps, answer.header.revision, &reply)?,
    }
    if reply.succeeded {
        Ok(())
    } else if script.otherwise.is_empty() {
        Err(Failure::Comparison("a comparison failed".into()))
    } else {
        Err(Failure::Otherwise)
    }
}

fn print(
    out: &mut impl Write,
    format: Format,
    steps: &[Step],
    revision: Revision,
    reply: &TransactionReply,
) -> Result<(), Failure> {
    for (step, reply) in steps.iter().zip(&reply.replies) {
        match (&step.args, reply) {
            (StepArgs::Get(args), OperationReply::Range(reply)) if args.view.count_only => {
                written(writeln!(out, "{}", reply.count))?;
            }
            (StepArgs::Get(args), OperationReply::Range(reply)) => {
                let mut printer = PairPrinter::new(format, read::shown(args, format)?);
                written(printer.add(out, revision, reply.count, &reply.kvs))?;
                written(printer.end(out))?;
                let (kvs, count) = (reply.kvs.len(), reply.count);
                if reply.more && args.view.limit.is_none() {
                    warn!(
                        "only {kvs} of {count} keys fit in the response: use get to read the rest"
                    );
                }
            }
            (StepArgs::Put(args), OperationReply::Put(reply)) => written(args.print(out, reply))?,
            (StepArgs::Delete(args), OperationReply::Delete(reply)) => {
                written(args.print(out, reply))?;
            }
            _ => {}
        }
    }
    Ok(())
}

#[derive(Serialize)]
struct JsonReply {
    revision: u64,
    succeeded: bool,
    replies: Vec<JsonStep>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum JsonStep {
    Changed(Changed),
    Range { count: u64, kvs: Vec<JsonPair> },
}

#[derive(Debug, Default)]
struct Script {
    conditions: Vec<Condition>,
    then: Vec<Step>,
    otherwise: Vec<Step>,
    /// The total size of the keys and values.
    size_bytes: usize,
}

/// An operation with the keys that it selects.
#[derive(Debug)]
struct Step {
    args: StepArgs,
    range: Range,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Keyword {
    If,
    Then,
    Else,
}

impl Keyword {
    /// Returns the keyword that `word` is after a statement with the keyword `last`.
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
    /// Reads the transaction from where the arguments say.
    fn of(args: TxnArgs, mut input: Input) -> Result<Self, Failure> {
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
        // Checked first: the last line is cut off, so an error about it would mislead.
        if source.limit() == 0 {
            return Err(Failure::Usage(format!(
                "the transaction is longer than {}: split it into several",
                Size(MAX_BYTES)
            )));
        }
        script
    }

    fn parse(source: impl Read, mut input: Input) -> Result<Self, Failure> {
        let (mut script, mut last) = (Self::default(), None);
        for (number, line) in (1..).zip(Lines::new(BufReader::new(source))) {
            let added = line.and_then(|line| {
                // Trims only the start: a space at the end may be escaped.
                let line = line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&line).trim_ascii_start();
                if line.is_empty() || line.starts_with(b"#") {
                    return words::expect_one_line(line).map_err(Failure::Usage);
                }
                script.add(&words::split(line).map_err(Failure::Usage)?, &mut last, &mut input)
            });
            added.map_err(|failure| {
                Failure::Usage(format!("line {number} of the transaction: {failure}"))
            })?;
        }
        Ok(script)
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

    /// Adds the statements of a line.
    fn add(
        &mut self,
        words: &[Vec<u8>],
        last: &mut Option<Keyword>,
        input: &mut Input,
    ) -> Result<(), Failure> {
        // A line with one statement may contain any word, also one that could begin another.
        if let Some(keyword) = Keyword::of(&words[0], *last)
            && self.add_statement(keyword, &words[1..], input).is_ok()
        {
            *last = Some(keyword);
            return self.check_limits();
        }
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
        let words = words.iter().map(|word| OsString::from_vec(word.clone()));
        let wrong = |error: clap::Error| Failure::Usage(hints::sentence(&error));
        if keyword == Keyword::If {
            let ConditionLine { property } = Parser::try_parse_from(words).map_err(wrong)?;
            let condition = Condition::new(property)?;
            self.size_bytes += size_of_keys(&condition.range);
            if let Property::Value { value, .. } = &condition.property {
                self.size_bytes += value.len();
            }
            self.conditions.push(condition);
            return Ok(());
        }
        let words = habits::translate_switches(words.collect(), StepLine::command);
        let StepLine { mut args } = Parser::try_parse_from(words).map_err(wrong)?;
        if let StepArgs::Put(args) = &mut args
            && args.value.as_ref().is_some_and(|value| value == "-")
        {
            args.value = Some(OsString::from_vec(input.read_value()?));
            // A second value from there would be empty.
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
        self.size_bytes += size_of_keys(&range);
        if let StepArgs::Put(args) = &args {
            self.size_bytes += args.given_value().len();
        }
        let branch = match keyword {
            Keyword::Else => &mut self.otherwise,
            Keyword::If | Keyword::Then => &mut self.then,
        };
        branch.push(Step { args, range });
        Ok(())
    }

    fn transaction(&self) -> Result<Transaction<'_>, Failure> {
        if self.then.is_empty() && self.otherwise.is_empty() {
            return Err(Failure::Usage(
                "the transaction has no operations: add a 'then' statement".into(),
            ));
        }
        let compare: Vec<_> = self.conditions.iter().map(Condition::compare).collect();
        Ok(Transaction::new(compare, operations(&self.then)).or_else(operations(&self.otherwise)))
    }
}

fn size_of_keys(range: &Range) -> usize {
    range.key.len() + range.range_end.len()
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

/// More cannot be a valid request, even if every byte were escaped.
const MAX_BYTES: u64 = 4 * MAX_FRAME_BYTES as u64;

#[derive(Debug, Parser)]
#[command(name = "", no_binary_name = true, disable_help_subcommand = true)]
struct StepLine {
    #[command(subcommand)]
    args: StepArgs,
}

#[derive(Debug, Subcommand)]
enum StepArgs {
    Get(GetArgs),
    #[command(mut_arg("value", |value| value.required(true)))]
    Put(PutChange),
    #[command(aliases = ["del", "rm"])]
    Delete(DeleteChange),
}

impl Step {
    fn operation(&self) -> Operation<'_> {
        match &self.args {
            StepArgs::Get(_) => self.range.clone().into(),
            StepArgs::Put(args) => args.with_value(args.given_value()).into(),
            StepArgs::Delete(args) => args.of(&self.range).into(),
        }
    }

    fn json(&self, reply: &OperationReply) -> JsonStep {
        match (&self.args, reply) {
            (StepArgs::Get(args), OperationReply::Range(reply)) => {
                let has_value = !args.view.keys_only;
                let kvs = reply.kvs.iter().map(|pair| JsonPair::new(pair, has_value)).collect();
                JsonStep::Range { count: reply.count, kvs }
            }
            (StepArgs::Delete(args), OperationReply::Delete(reply)) => {
                JsonStep::Changed(Changed::in_transaction(args.prev, reply.deleted, &reply.prev))
            }
            (StepArgs::Put(args), OperationReply::Put(reply)) => {
                JsonStep::Changed(Changed::in_transaction(args.prev, 0, &reply.prev))
            }
            _ => JsonStep::Range { count: 0, kvs: Vec::new() },
        }
    }
}

#[derive(Debug, Parser)]
#[command(name = "if", no_binary_name = true, disable_help_subcommand = true)]
struct ConditionLine {
    #[command(subcommand)]
    property: Property,
}

/// The property of a key that a condition compares.
#[derive(Debug, Subcommand)]
enum Property {
    Missing(KeyArgs),
    Exists(KeyArgs),
    Value {
        #[command(flatten)]
        keys: KeyArgs,
        #[arg(value_parser = operator)]
        operator: Operator,
        #[arg(allow_negative_numbers = true)]
        value: OsString,
    },
    Revision(NumberArgs),
    Created(NumberArgs),
    Version(NumberArgs),
    Lease {
        #[command(flatten)]
        keys: KeyArgs,
        #[arg(value_parser = operator)]
        operator: Operator,
        #[arg(value_parser = lease_id)]
        id: LeaseId,
    },
}

#[derive(Debug, clap::Args)]
struct KeyArgs {
    #[arg(allow_negative_numbers = true)]
    key: OsString,
    #[command(flatten)]
    selection: Selection,
}

#[derive(Debug, clap::Args)]
struct NumberArgs {
    #[command(flatten)]
    keys: KeyArgs,
    #[arg(value_parser = operator)]
    operator: Operator,
    #[arg(value_parser = whole(0..=u64::MAX))]
    number: u64,
}

fn operator(text: &str) -> Result<Operator, String> {
    match text {
        "=" | "==" => Ok(Operator::Equal),
        "!=" => Ok(Operator::NotEqual),
        "<" => Ok(Operator::Less),
        ">" => Ok(Operator::Greater),
        _ => Err("expected =, !=, < or >, surrounded by spaces".into()),
    }
}

/// A comparison that owns its keys.
#[derive(Debug)]
struct Condition {
    range: Range,
    property: Property,
}

impl Condition {
    fn new(property: Property) -> Result<Self, Failure> {
        let (Property::Missing(keys)
        | Property::Exists(keys)
        | Property::Value { keys, .. }
        | Property::Lease { keys, .. }
        | Property::Revision(NumberArgs { keys, .. })
        | Property::Created(NumberArgs { keys, .. })
        | Property::Version(NumberArgs { keys, .. })) = &property;
        let range = keys.selection.range(keys.key.as_bytes())?;
        Ok(Self { range, property })
    }

    fn compare(&self) -> Compare<'_> {
        let (operator, target) = match &self.property {
            Property::Missing(_) => (Operator::Equal, Target::CreateRevision(Revision::ZERO)),
            Property::Exists(_) => (Operator::Greater, Target::CreateRevision(Revision::ZERO)),
            Property::Value { operator, value, .. } => (*operator, Target::Value(value.as_bytes())),
            Property::Lease { operator, id, .. } => (*operator, Target::Lease(*id)),
            Property::Revision(NumberArgs { operator, number, .. }) => {
                (*operator, Target::ModRevision(Revision::new(*number)))
            }
            Property::Created(NumberArgs { operator, number, .. }) => {
                (*operator, Target::CreateRevision(Revision::new(*number)))
            }
            Property::Version(NumberArgs { operator, number, .. }) => {
                (*operator, Target::Version(*number))
            }
        };
        Compare::new(&self.range.key, operator, target).up_to(&self.range.range_end)
    }
}

#[cfg(test)]
mod tests {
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
            let (mut compare, mut then, mut otherwise) = (Vec::new(), Vec::new(), Vec::new());
            let (mut text, mut last) = (String::new(), "");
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
        let (mut random, mut accepted) = (SmallRng::seed_from_u64(2), 0);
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
