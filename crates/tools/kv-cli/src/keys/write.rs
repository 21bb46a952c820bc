//! `put` and `delete`, with their optional guards such as `--if-revision`.

use std::io::{self, IsTerminal, Write};
use std::os::unix::ffi::OsStrExt;

use kv_client::kv_proto::{
    Compare, Delete, DeleteReply, Header, KeyValue, LeaseChange, OperationReply, Operator, Put,
    PutReply, Range, Revision, Target, Transaction,
};
use kv_client::{Answer, Client};
use serde::Serialize;

use crate::args::commands::{DeleteArgs, DeleteChange, PutArgs, PutChange};
use crate::args::invocation::Invocation;
use crate::escape;
use crate::failure::Failure;
use crate::input::Input;
use crate::keys::preview::Preview;
use crate::keys::receipt::Receipt;
use crate::output::pairs::{Destination, JsonPair, Shown, print_pair};
use crate::output::{self, Format, written};

/// Runs `put`. The value is a separate argument, because it may come from standard input.
pub(crate) fn put(
    args: &PutArgs,
    value: &[u8],
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let key = args.put.key.as_bytes();
    let put = args.put.with_value(value);

    let Answer { header, reply } = match put_guard(args) {
        None => client.put_with(put).map_err(Failure::Write)?,
        Some(guard) => {
            let transaction = Transaction::new([guard], [put.into()]);
            guarded(client, transaction, key, |reply| match reply {
                OperationReply::Put(reply) => Some(reply),
                _ => None,
            })?
        }
    };

    written(match format {
        Format::Json => output::json(out, &JsonChange::of_put(&args.put, &reply).at(&header)),
        Format::Text | Format::Table => args.put.print(out, &reply),
    })
}

/// Returns the comparison that an `--if-...` flag asks for. At most one of them is set.
fn put_guard(args: &PutArgs) -> Option<Compare<'_>> {
    let key = args.put.key.as_bytes();
    if args.if_absent {
        return Some(Compare::missing(key));
    }
    if let Some(revision) = args.if_revision {
        return Some(Compare::unchanged_since(key, Revision::new(revision)));
    }

    let old = args.if_value.as_ref()?;
    Some(Compare::new(key, Operator::Equal, Target::Value(old.as_bytes())))
}

pub(crate) fn delete(
    args: &DeleteArgs,
    client: &mut Client,
    format: Format,
    invocation: &Invocation,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let range = args.delete.range()?;
    let delete = args.delete.with_range(&range);
    let guards = args.if_revision.map(|revision| unchanged(&range, Revision::new(revision)));

    if args.dry_run {
        let transaction = Transaction::new(guards.unwrap_or_default(), [delete.into()]);
        let mut preview = Preview::default();
        if !preview.add_transaction(&transaction, client)? {
            return Err(Failure::Comparison("--if-revision does not hold".into()));
        }
        return preview.print(format, out);
    }

    let Answer { header, reply } = match guards {
        None => client.delete_with(delete).map_err(Failure::Write)?,
        Some(compare) => {
            let transaction = Transaction::new(compare, [delete.into()]);
            guarded(client, transaction, &range.key, |reply| match reply {
                OperationReply::Delete(reply) => Some(reply),
                _ => None,
            })?
        }
    };

    written(match format {
        Format::Json => output::json(out, &JsonChange::of_delete(&args.delete, &reply).at(&header)),
        Format::Text | Format::Table => args.delete.print(out, &reply),
    })?;
    written(out.flush())?;

    if reply.deleted > 0 && !range.range_end.is_empty() {
        let mut receipt = Receipt::default();
        receipt.add_range(header.revision, &range.key, &range.range_end);
        receipt.print_unchecked("this deletion", invocation);
    }
    Ok(())
}

/// Returns the comparisons that hold if nothing in the range has changed after this revision.
fn unchanged(range: &Range, revision: Revision) -> Vec<Compare<'_>> {
    let Range { key, range_end, .. } = range;
    if !range_end.is_empty() {
        return vec![Compare::untouched_since(key, revision).up_to(range_end)];
    }

    // A single key is checked without the history, so this works even for a compacted revision.
    let exists = Compare::new(key, Operator::Greater, Target::CreateRevision(Revision::ZERO));
    vec![exists, Compare::new(key, Operator::Less, Target::ModRevision(revision.next()))]
}

/// Executes a transaction with one operation, whose reply `expected` extracts. If the guard does
/// not hold, fails with what is at `key` instead.
fn guarded<T>(
    client: &mut Client,
    transaction: Transaction<'_>,
    key: &[u8],
    expected: fn(OperationReply) -> Option<T>,
) -> Result<Answer<T>, Failure> {
    let transaction = transaction.or_else([Range::key(key).into()]);
    let Answer { header, reply } = client.transaction(&transaction).map_err(Failure::Write)?.into();

    match reply.replies.into_iter().next() {
        Some(OperationReply::Range(range)) if !reply.succeeded => {
            Err(Failure::Comparison(describe_conflict(key, range.kvs.first())))
        }
        Some(done) => match expected(done) {
            Some(reply) => Ok(Answer { header, reply }),
            None => Err(Failure::Comparison("unexpected response from the server".into())),
        },
        None => Err(Failure::Comparison("empty response from the server".into())),
    }
}

/// Describes the current state of a key whose guard did not hold.
pub(crate) fn describe_conflict(key: &[u8], pair: Option<&KeyValue>) -> String {
    let key = escape::cell(key);
    match pair {
        Some(pair) => format!("{key} exists, last modified at revision {}", pair.mod_revision),
        None => format!("{key} does not exist, or other keys have changed"),
    }
}

impl PutChange {
    /// Returns the value on the command line.
    pub(crate) fn given_value(&self) -> &[u8] {
        self.value.as_ref().map_or(&[], |value| value.as_bytes())
    }

    /// Returns the value on the command line, or that on standard input.
    pub(crate) fn read_value(&self, input: Input) -> Result<Vec<u8>, Failure> {
        match &self.value {
            Some(value) if value == "-" => input.read_value(),
            Some(_) => Ok(self.given_value().to_vec()),
            None => {
                let is_piped = input == Input::Free && !io::stdin().is_terminal();
                let value = if is_piped { input.read_value()? } else { Vec::new() };

                // An empty value usually comes from an unset shell variable.
                if value.is_empty() {
                    let why = "VALUE is missing: write put KEY VALUE, or pipe it in";
                    return Err(Failure::Usage(why.into()));
                }
                Ok(value)
            }
        }
    }

    pub(crate) fn with_value<'a>(&'a self, value: &'a [u8]) -> Put<'a> {
        let lease = self.lease.map_or(LeaseChange::Detach, LeaseChange::Attach);
        Put { lease, prev: self.prev, ..Put::new(self.key.as_bytes(), value) }
    }

    pub(crate) fn print(&self, out: &mut impl Write, reply: &PutReply) -> io::Result<()> {
        match &reply.prev {
            Some(prev) => Shown::Value.print(out, prev, Destination::of_stdout()),
            None if self.prev => Ok(()),
            None => output::line(out, b"ok"),
        }
    }
}

impl DeleteChange {
    pub(crate) fn range(&self) -> Result<Range, Failure> {
        let key = self.key.as_ref().map_or(&[][..], |key| key.as_bytes());
        match (self.all, key) {
            (true, _) => Ok(Range::prefix(b"")),
            // An empty key usually comes from an unset shell variable.
            (false, []) if self.selection.is_range() => Err(Failure::Usage(
                "KEY is empty, so this could delete every key: specify a key, or use --all by \
                 itself"
                    .into(),
            )),
            (false, key) => self.selection.range(key),
        }
    }

    pub(crate) fn with_range<'a>(&self, range: &'a Range) -> Delete<'a> {
        Delete { key: &range.key, range_end: &range.range_end, prev: self.prev }
    }

    pub(crate) fn print(&self, out: &mut impl Write, reply: &DeleteReply) -> io::Result<()> {
        if self.prev {
            return reply.prev.iter().try_for_each(|pair| print_pair(out, pair));
        }
        output::line(out, reply.deleted.to_string().as_bytes())
    }
}

/// The result of a put or a delete as a JSON object.
#[derive(Serialize)]
pub(crate) struct JsonChange {
    /// Missing inside a transaction, which has one revision for all its operations.
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<u64>,
    deleted: u64,
    /// The pairs before the change, if they were requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    prev: Option<Vec<JsonPair>>,
}

impl JsonChange {
    pub(crate) fn of_put(args: &PutChange, reply: &PutReply) -> Self {
        let prev = args.prev.then(|| reply.prev.iter().map(JsonPair::new).collect());
        Self { revision: None, deleted: 0, prev }
    }

    pub(crate) fn of_delete(args: &DeleteChange, reply: &DeleteReply) -> Self {
        let prev = args.prev.then(|| reply.prev.iter().map(JsonPair::new).collect());
        Self { revision: None, deleted: reply.deleted, prev }
    }

    /// Adds the revision of the response.
    fn at(self, header: &Header) -> Self {
        Self { revision: Some(header.revision.get()), ..self }
    }
}
