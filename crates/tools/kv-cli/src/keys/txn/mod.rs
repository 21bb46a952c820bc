//! `txn`: comparisons, and the changes that depend on them.
//!
//! A transaction is a list of statements: `if CONDITION`, `then OPERATION` and `else OPERATION`.
//! `and` repeats the last of these words. Conditions and operations are parsed like commands, so
//! they have the same flags and messages.
//!
//! [`script`] parses the statements, with [`condition`] for those after `if`. This module sends the
//! transaction, and prints the result of each operation.

mod condition;
mod script;

use std::io::{self, Write};

use kv_client::Client;
use kv_client::kv_proto::{Operation, OperationReply, Revision, TransactionReply};
use log::warn;
use serde::Serialize;

use self::script::{Script, Step, StepArgs};
use crate::args::commands::TxnArgs;
use crate::args::invocation::Invocation;
use crate::failure::Failure;
use crate::input::Input;
use crate::keys::preview::Preview;
use crate::keys::read;
use crate::keys::receipt::Receipt;
use crate::keys::write::JsonChange;
use crate::output::pairs::{JsonPair, PairPrinter};
use crate::output::{self, Format, written};

pub(crate) fn run(
    mut args: TxnArgs,
    client: &mut Client,
    format: Format,
    invocation: &Invocation,
    input: Input,
    out: &mut impl Write,
) -> Result<(), Failure> {
    // The parser takes all words after the first for statements, in which this one can be a value.
    if args.words.len() == 2 && args.words[1] == "--dry-run" {
        args.words.pop();
        args.dry_run = true;
    }

    let is_dry_run = args.dry_run;
    let script = Script::read(args, input)?;
    let transaction = script.transaction()?;

    if is_dry_run {
        let mut preview = Preview::default();
        let holds = preview.add_transaction(&transaction, client)?;
        let printed = preview.print(format, out);
        return if holds {
            printed
        } else {
            Err(Failure::Comparison("a comparison failed".into()))
        };
    }

    let response = client.transaction(&transaction).map_err(Failure::Write)?;
    let reply = response.reply;

    let steps = if reply.succeeded { &script.then } else { &script.otherwise };
    let printed = match format {
        Format::Json => {
            let replies =
                steps.iter().zip(&reply.replies).map(|(step, reply)| JsonStep::new(step, reply));
            let json = JsonReply {
                revision: response.header.revision.get(),
                succeeded: reply.succeeded,
                replies: replies.collect(),
            };
            output::json(out, &json)
        }
        Format::Text | Format::Table => print(out, format, steps, response.header.revision, &reply),
    };
    let printed = written(printed.and_then(|()| out.flush()));

    let branch = if reply.succeeded { &transaction.then } else { &transaction.otherwise };
    if let Some(receipt) = receipt(branch, &reply, response.header.revision) {
        receipt.print_unchecked("this transaction", invocation);
    }

    if reply.succeeded {
        printed
    } else if script.otherwise.is_empty() {
        Err(Failure::Comparison("a comparison failed".into()))
    } else {
        Err(Failure::ElseBranchRan)
    }
}

/// Returns the receipt of a branch that has changed several keys.
fn receipt(
    branch: &[Operation<'_>],
    reply: &TransactionReply,
    revision: Revision,
) -> Option<Receipt> {
    let mut receipt = Receipt::default();
    let mut keys = 0;
    for executed in branch.iter().zip(&reply.replies) {
        match executed {
            (Operation::Put(put), _) => {
                receipt.add(revision, [put.key]);
                keys += 1;
            }
            (Operation::Delete(delete), OperationReply::Delete(reply)) => {
                receipt.add_range(revision, delete.key, delete.range_end);
                keys += reply.deleted;
            }
            _ => {}
        }
    }
    (keys > 1).then_some(receipt)
}

/// Prints each reply as the command of the same name would.
///
/// The transaction is committed by now, so it is too late to reject a flag.
fn print(
    out: &mut impl Write,
    format: Format,
    steps: &[Step],
    revision: Revision,
    reply: &TransactionReply,
) -> io::Result<()> {
    for (step, reply) in steps.iter().zip(&reply.replies) {
        match (&step.args, reply) {
            (StepArgs::Get(args), OperationReply::Range(reply)) if args.view.count_only => {
                writeln!(out, "{}", reply.count)?;
            }
            (StepArgs::Get(args), OperationReply::Range(reply)) => {
                let mut printer = PairPrinter::new(format, read::shown(args, format));
                printer.add(out, revision, reply.count, &reply.kvs)?;
                printer.end(out)?;

                if reply.more && args.view.limit.is_none() {
                    let kvs = reply.kvs.len();
                    let count = reply.count;
                    warn!(
                        "only {kvs} of {count} keys fit in the response: use get to read the rest"
                    );
                }
            }
            (StepArgs::Put(args), OperationReply::Put(reply)) => args.print(out, reply)?,
            (StepArgs::Delete(args), OperationReply::Delete(reply)) => args.print(out, reply)?,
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
    Changed(JsonChange),
    Range { count: u64, kvs: Vec<JsonPair> },
}

impl JsonStep {
    fn new(step: &Step, reply: &OperationReply) -> Self {
        match (&step.args, reply) {
            (StepArgs::Get(args), OperationReply::Range(reply)) => {
                let to_json =
                    if args.view.keys_only { JsonPair::without_value } else { JsonPair::new };
                Self::Range { count: reply.count, kvs: reply.kvs.iter().map(to_json).collect() }
            }
            (StepArgs::Delete(args), OperationReply::Delete(reply)) => {
                Self::Changed(JsonChange::of_delete(args, reply))
            }
            (StepArgs::Put(args), OperationReply::Put(reply)) => {
                Self::Changed(JsonChange::of_put(args, reply))
            }
            _ => Self::Range { count: 0, kvs: Vec::new() },
        }
    }
}
