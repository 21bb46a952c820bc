//! `cp` and `mv`: copy or move a key, or all keys with a prefix.
//!
//! The keys are transferred in their order, in as few transactions as possible. Each one holds only
//! if nothing has changed in its part of the source and the destination since they were read, and
//! is otherwise read again. So no concurrent write is lost, except to `--force`, and a key that is
//! moved is in exactly one place at every revision.
//!
//! Several transactions need the user's consent, and prefixes that do not overlap: otherwise a
//! later one would take the keys that an earlier one has written.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal, Write};
use std::os::unix::ffi::OsStrExt;

use kv_client::kv_proto::{
    Bytes, Compare, Delete, KeyValue, Operation, Range, Revision, Transaction,
};
use kv_client::{Client, Kv};
use serde_json::json;

use crate::args::commands::CopyArgs;
use crate::args::invocation::Invocation;
use crate::failure::Failure;
use crate::keys::batch;
use crate::keys::receipt::Receipt;
use crate::output::{self, Format, written};
use crate::{escape, interrupt};

/// How often a transaction is tried while other clients change its keys.
const ATTEMPTS: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    Copy,
    Move,
}

struct Transfer<'a> {
    verb: Verb,
    args: &'a CopyArgs,
    source: &'a [u8],
    destination: &'a [u8],
    kv: &'a Kv,
    /// The maximum number of keys in one transaction.
    max_keys: usize,
}

/// The keys of one transaction.
struct Batch {
    /// The revision at which they were read.
    revision: Revision,
    pairs: Vec<KeyValue>,
    /// Their names at the destination.
    targets: Vec<Vec<u8>>,
    /// The part of the source that has exactly these keys.
    range: Range,
    /// The part after it, if that has keys.
    rest: Option<Range>,
}

/// What has been transferred.
#[derive(Default)]
struct Done {
    keys: usize,
    transactions: usize,
    revision: Revision,
    receipt: Receipt,
}

pub(crate) fn run(
    (verb, args): (Verb, &CopyArgs),
    (kv, client): (&Kv, &mut Client),
    (format, invocation): (Format, &Invocation),
    out: &mut impl Write,
) -> Result<(), Failure> {
    let (source, destination) = (args.source.as_bytes(), args.destination.as_bytes());
    // The usual cause is an unset shell variable.
    if source.is_empty() || destination.is_empty() {
        return Err(Failure::Usage("SOURCE and DESTINATION must not be empty".into()));
    }
    if source == destination {
        return Err(Failure::Usage("SOURCE and DESTINATION are the same".into()));
    }
    let mut transfer = Transfer { verb, args, source, destination, kv, max_keys: 1 };
    transfer.expect_no_directory()?;
    if args.prefix {
        let max_operations = batch::max_operations(client)?;
        transfer.max_keys = match verb {
            Verb::Copy => max_operations,
            Verb::Move if transfer.overlaps() => max_operations / 2,
            // One operation deletes all of them.
            Verb::Move => max_operations - 1,
        };
    }
    let mut done = Done::default();
    let outcome = transfer.all(client, &mut done);
    if outcome.is_ok() {
        let Done { keys, transactions, revision, .. } = done;
        let result =
            json!({ "keys": keys, "revision": revision.get(), "atomic": transactions == 1 });
        written(match format {
            Format::Json => output::json(out, &result),
            Format::Text | Format::Table => writeln!(out, "{keys}"),
        })?;
        written(out.flush())?;
    }
    let (noun, past) = match verb {
        Verb::Copy => ("this copy", "copied"),
        Verb::Move => ("this move", "moved"),
    };
    if args.prefix {
        done.receipt.print(noun, kv, invocation);
    }
    match outcome {
        Err(failure) if done.keys > 0 => {
            let rest = format!(
                "earlier transactions have {past} {} keys: for the rest, run the command again",
                done.keys
            );
            Err(Failure::Partial(Box::new(failure), rest))
        }
        Ok(()) if verb == Verb::Move && done.transactions > 1 => {
            if let Ok(left @ 1..) = kv.count(source) {
                output::warn(&format!(
                    "other clients have meanwhile created {left} keys at the source, which stay"
                ));
            }
            Ok(())
        }
        outcome => outcome,
    }
}

impl Transfer<'_> {
    fn overlaps(&self) -> bool {
        let Self { source, destination, args, .. } = self;
        args.prefix && (source.starts_with(destination) || destination.starts_with(source))
    }

    /// Rejects what a shell would read as a directory, and would here give keys unexpected names.
    fn expect_no_directory(&self) -> Result<(), Failure> {
        let [source, destination] = [self.source, self.destination].map(escape::abridged);
        match (self.source.ends_with(b"/"), self.destination.ends_with(b"/")) {
            (false, true) if !self.args.prefix => Err(Failure::Usage(format!(
                "{destination} is not a directory: write the whole name of the new key"
            ))),
            // Another separator, as in `app_`, shows that the difference is meant.
            (true, false) | (false, true)
                if self.args.prefix
                    && [self.source, self.destination]
                        .iter()
                        .any(|it| it.last().is_some_and(u8::is_ascii_alphanumeric)) =>
            {
                Err(Failure::Usage(format!(
                    "{source} would be replaced by {destination} in each key, which adds or \
                     removes a slash: end both with a slash, or neither"
                )))
            }
            _ => Ok(()),
        }
    }

    fn whole_source(&self) -> Range {
        if self.args.prefix { Range::prefix(self.source) } else { Range::key(self.source) }
    }

    fn target(&self, key: &[u8]) -> Vec<u8> {
        [self.destination, &key[self.source.len()..]].concat()
    }

    fn all(&self, client: &mut Client, done: &mut Done) -> Result<(), Failure> {
        let (mut range, mut has_consent, mut conflicts) = (self.whole_source(), false, 0);
        while conflicts < ATTEMPTS {
            if interrupt::is_pending() {
                return Err(Failure::Interrupted);
            }
            let batch = self.read(&range)?;
            if batch.pairs.is_empty() {
                return if done.keys == 0 { Err(self.not_found()) } else { Ok(()) };
            }
            if batch.rest.is_some() && !has_consent {
                self.get_consent()?;
                has_consent = true;
                // The user may have taken a while.
                continue;
            }
            let keys: Vec<_> = batch.pairs.iter().map(|pair| pair.key.clone()).collect();
            self.expect_free(&keys, batch.revision)?;
            let Some(revision) = self.write(&batch, client)? else {
                conflicts += 1;
                continue;
            };
            self.record(&batch, revision, done);
            let Some(rest) = batch.rest else { return Ok(()) };
            (range, conflicts) = (rest, 0);
        }
        Err(Failure::Comparison("other clients keep changing these keys".into()))
    }

    fn not_found(&self) -> Failure {
        match self.kv.count(self.source) {
            Ok(count @ 1..) if !self.args.prefix => Failure::Partial(
                Box::new(Failure::NotFound),
                format!("for the {count} keys that start like that, add --prefix"),
            ),
            _ => Failure::NotFound,
        }
    }

    /// Reads as many keys from the beginning of `range` as fit into a transaction.
    fn read(&self, range: &Range) -> Result<Batch, Failure> {
        let revision = self.kv.revision()?;
        let (pairs, targets) = Default::default();
        let mut batch = Batch { revision, pairs, targets, range: range.clone(), rest: None };
        let (mut page, mut bytes) = (range.clone(), 0);
        page.options.revision = Some(revision);
        page.options.limit = u32::try_from(self.max_keys + 1).ok();
        for pair in self.kv.pairs(page) {
            let pair = pair?;
            let target = self.target(&pair.key);
            bytes += pair.key.len() + target.len() + pair.value.len();
            let is_full = batch.pairs.len() >= self.max_keys || bytes > batch::MAX_BYTES;
            if is_full && !batch.pairs.is_empty() {
                batch.rest = Some(Range::new(pair.key.to_vec(), range.range_end.clone()));
                batch.range.range_end = pair.key.to_vec();
                break;
            }
            batch.pairs.push(pair);
            batch.targets.push(target);
        }
        Ok(batch)
    }

    fn keys(&self, mut range: Range, revision: Revision) -> Result<Vec<Bytes>, Failure> {
        range.options.revision = Some(revision);
        range.options.keys_only = true;
        self.kv.pairs(range).map(|pair| Ok(pair?.key)).collect()
    }

    /// Fails if a transfer of these keys, which are in order, would overwrite one unasked.
    fn expect_free(&self, keys: &[Bytes], revision: Revision) -> Result<(), Failure> {
        let Some((first, last)) = keys.first().zip(keys.last()).filter(|_| !self.args.force) else {
            return Ok(());
        };
        let is_source = |key: &[u8]| keys.binary_search_by(|it| (**it).cmp(key)).is_ok();
        let mut taken = self.keys(span(&self.target(first), &self.target(last)), revision)?;
        taken.retain(|key| is_source(&[self.source, &key[self.destination.len()..]].concat()));
        // A key that moves away makes space for another.
        taken.retain(|key| self.verb == Verb::Copy || !is_source(key));
        // So an interrupted copy can be run again without overwriting what others have written.
        if self.verb == Verb::Copy && self.args.prefix && !taken.is_empty() {
            let copied =
                self.copied(span(first, last), span(&taken[0], &self.target(last)), revision)?;
            taken.retain(|key| !copied.contains(key));
        }
        let Some(example) = taken.first().map(|key| escape::abridged(key)) else { return Ok(()) };
        Err(Failure::Comparison(match taken.len() {
            1 => format!("{example} exists: add --force to overwrite it"),
            all => format!("{all} keys exist, such as {example}: add --force to overwrite them"),
        }))
    }

    /// Returns the keys in `targets` that already have the value and the lease of their source.
    fn copied(
        &self,
        mut sources: Range,
        mut targets: Range,
        revision: Revision,
    ) -> Result<BTreeSet<Bytes>, Failure> {
        (sources.options.revision, targets.options.revision) = (Some(revision), Some(revision));
        let (mut targets, mut copied) = (self.kv.pairs(targets).peekable(), BTreeSet::new());
        for source in self.kv.pairs(sources) {
            let source = source?;
            let key = self.target(&source.key);
            let is_due = |it: &Result<KeyValue, _>| !it.as_ref().is_ok_and(|it| *it.key > *key);
            while let Some(it) = targets.next_if(is_due).transpose()? {
                if (&*it.key, &it.value, it.lease) == (&*key, &source.value, source.lease) {
                    copied.insert(it.key);
                }
            }
        }
        Ok(copied)
    }

    /// Fails unless the transfer can take several transactions, and the user accepts that.
    fn get_consent(&self) -> Result<(), Failure> {
        let revision = self.kv.revision()?;
        let keys = self.keys(self.whole_source(), revision)?;
        let why = format!(
            "these {} keys do not fit into one transaction ({} keys or {} MiB)",
            keys.len(),
            self.max_keys,
            batch::MAX_BYTES >> 20
        );
        if self.overlaps() {
            return Err(Failure::Usage(format!(
                "nothing was changed: {why}, and one prefix contains the other: take two steps, \
                 through a third prefix"
            )));
        }
        // Not only at the transaction that meets such a key.
        self.expect_free(&keys, revision)?;
        let why = format!("{why}, so this is not atomic: other clients can see a part of it");
        if self.args.non_atomic || confirm(&why) {
            return Ok(());
        }
        Err(Failure::Usage(format!("nothing was changed: {why}; to accept that, add --non-atomic")))
    }

    /// Returns the new revision, or `None` if another client has changed one of the keys.
    fn write(&self, batch: &Batch, client: &mut Client) -> Result<Option<Revision>, Failure> {
        let Batch { revision, pairs, targets, range, .. } = batch;
        let written = targets.first().zip(targets.last()).map(|(first, last)| span(first, last));
        // With --force, the user needs no permission to read the destination.
        let guarded = [Some(range), written.as_ref().filter(|_| !self.args.force)];
        let guards = guarded.into_iter().flatten();
        let guards =
            guards.map(|it| Compare::untouched_since(&it.key, *revision).up_to(&it.range_end));
        let puts = targets.iter().zip(pairs).map(|(key, pair)| batch::put_as(key, pair).into());
        let mut operations: Vec<Operation<'_>> = puts.collect();
        match self.verb {
            Verb::Copy => {}
            // A transaction cannot both put and delete a key.
            Verb::Move if self.overlaps() => {
                let targets: BTreeSet<_> = targets.iter().map(Vec::as_slice).collect();
                let left = pairs.iter().filter(|pair| !targets.contains(&*pair.key));
                operations.extend(left.map(|pair| Operation::from(Delete::key(&pair.key))));
            }
            Verb::Move => {
                let all = Delete { key: &range.key, range_end: &range.range_end, prev: false };
                operations.push(all.into());
            }
        }
        let transaction = Transaction::new(guards.collect::<Vec<_>>(), operations);
        let answer = client.with_long_values(|client| client.transaction(&transaction));
        let answer = answer.map_err(Failure::Write)?;
        Ok(answer.reply.succeeded.then_some(answer.header.revision))
    }

    fn record(&self, batch: &Batch, revision: Revision, done: &mut Done) {
        done.keys += batch.pairs.len();
        done.transactions += 1;
        done.revision = revision;
        done.receipt.add(revision, batch.targets.iter().map(Vec::as_slice));
        if self.verb == Verb::Move {
            done.receipt.add(revision, batch.pairs.iter().map(|pair| &*pair.key));
        }
    }
}

/// Returns the keys from `first` up to and including `last`.
fn span(first: &[u8], last: &[u8]) -> Range {
    if first == last { Range::key(first) } else { Range::new(first.into(), [last, b"\0"].concat()) }
}

/// Asks the person at the terminal, if there is one.
fn confirm(why: &str) -> bool {
    let mut reply = String::new();
    io::stdin().is_terminal()
        && io::stderr().is_terminal()
        && write!(io::stderr(), "kv-cli: {why}\nContinue? [y/N] ").is_ok()
        && io::stdin().read_line(&mut reply).is_ok()
        && matches!(&*reply.trim().to_lowercase(), "y" | "yes")
}
