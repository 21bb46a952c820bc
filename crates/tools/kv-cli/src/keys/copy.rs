//! `cp` and `mv`: copy or move a key, or all keys with a prefix.
//!
//! The keys are transferred in their order, in as few transactions as possible. Each one holds only
//! if nothing has changed in its part of the source and the destination since they were read, and
//! is otherwise read again. So no concurrent write is lost, except to `--force`, and a key that is
//! moved is in exactly one place at every revision.
//!
//! Several transactions need the user's consent, and prefixes that do not overlap: otherwise a
//! later one would take the keys that an earlier one has written.
//!
//! A transaction of `cp` holds `max-txn-ops` keys. One of `mv` holds one key fewer, or half as many
//! if the prefixes overlap. A transaction whose keys keep changing gets ten attempts.
//!
//! An existing destination key gives exit code 3, except that `cp --prefix` tolerates one that
//! equals its source. The JSON output has the fields `keys`, `revision` and `atomic`.

use std::collections::BTreeSet;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;

use kv_client::kv_proto::{
    Bytes, Compare, Delete, EventKind, KeyValue, Operation, Range, Revision, Transaction,
};
use kv_client::{Client, Kv};
use serde_json::json;

use crate::args::commands::CopyArgs;
use crate::args::invocation::Invocation;
use crate::failure::Failure;
use crate::input::{can_ask, confirm};
use crate::keys::batch;
use crate::keys::preview::Preview;
use crate::keys::receipt::Receipt;
use crate::output::{self, Format, written};
use crate::{escape, interrupt};

/// The maximum number of attempts at a transaction while other clients change its keys.
const MAX_ATTEMPTS: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    Copy,
    Move,
}

/// One run of `cp` or `mv`.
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
    /// The revision at which the pairs were read.
    revision: Revision,
    pairs: Vec<KeyValue>,
    /// The key that each pair gets at the destination.
    targets: Vec<Vec<u8>>,
    /// The part of the source that has exactly these keys.
    range: Range,
    /// The part of the source after `range`, if that has keys.
    rest: Option<Range>,
}

/// What has been transferred.
#[derive(Default)]
struct Transferred {
    keys: usize,
    transactions: usize,
    /// The revision of the last transaction.
    revision: Revision,
    receipt: Receipt,
}

pub(crate) fn run(
    verb: Verb,
    args: &CopyArgs,
    kv: &Kv,
    client: &mut Client,
    format: Format,
    invocation: &Invocation,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let source = args.source.as_bytes();
    let destination = args.destination.as_bytes();
    // An empty argument usually comes from an unset shell variable.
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
            // Each key needs a put, and may need a delete of its own.
            Verb::Move if transfer.overlaps() => max_operations / 2,
            // One operation deletes all source keys.
            Verb::Move => max_operations - 1,
        };
    }

    if args.dry_run {
        return transfer.preview(format, out);
    }

    let mut done = Transferred::default();
    let outcome = transfer.run(client, &mut done);
    if outcome.is_ok() {
        let Transferred { keys, transactions, revision, .. } = done;
        let result =
            json!({ "keys": keys, "revision": revision.get(), "atomic": transactions == 1 });
        output::result(out, format, &keys.to_string(), &result)?;
        written(out.flush())?;
    }

    // The way to undo the transfer is also printed after a failure, which may have changed keys.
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
            Err(failure.with_advice(rest))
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
    /// Returns whether one prefix contains the other.
    fn overlaps(&self) -> bool {
        let Self { source, destination, args, .. } = self;
        args.prefix && (source.starts_with(destination) || destination.starts_with(source))
    }

    /// Rejects slashes that name a directory in a shell, but would give keys unexpected names.
    fn expect_no_directory(&self) -> Result<(), Failure> {
        let source = escape::abridged(self.source);
        let destination = escape::abridged(self.destination);
        let lacks_separator = [self.source, self.destination]
            .iter()
            .any(|prefix| prefix.last().is_some_and(u8::is_ascii_alphanumeric));

        match (self.source.ends_with(b"/"), self.destination.ends_with(b"/")) {
            (false, true) if !self.args.prefix => Err(Failure::Usage(format!(
                "{destination} is not a directory: write the whole name of the new key"
            ))),
            // Another separator, as in `app_`, shows that the difference is meant.
            (true, false) | (false, true) if self.args.prefix && lacks_separator => {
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

    /// Maps a key of the source to its name at the destination.
    fn target(&self, key: &[u8]) -> Vec<u8> {
        [self.destination, &key[self.source.len()..]].concat()
    }

    /// The inverse of [`target`](Self::target).
    fn source_of(&self, target: &[u8]) -> Vec<u8> {
        [self.source, &target[self.destination.len()..]].concat()
    }

    /// Transfers batch after batch. `done` has the progress, even after a failure.
    fn run(&self, client: &mut Client, done: &mut Transferred) -> Result<(), Failure> {
        let mut range = self.whole_source();
        let mut has_consent = false;
        let mut conflicts = 0;

        while conflicts < MAX_ATTEMPTS {
            interrupt::check()?;
            let batch = self.read(&range)?;
            if batch.pairs.is_empty() {
                return if done.keys == 0 { Err(self.not_found()) } else { Ok(()) };
            }

            if batch.rest.is_some() && !has_consent {
                let why = self.check_split()?;
                self.get_consent(&why)?;
                has_consent = true;
                // The user may have taken a while, so the batch is read again.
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
            range = rest;
            conflicts = 0;
        }

        Err(Failure::Comparison("other clients keep changing these keys".into()))
    }

    /// Prints what [`run`](Self::run) would change, with the same checks.
    fn preview(&self, format: Format, out: &mut impl Write) -> Result<(), Failure> {
        let first = self.read(&self.whole_source())?;
        if first.pairs.is_empty() {
            return Err(self.not_found());
        }
        let why = first.rest.as_ref().map(|_| self.check_split()).transpose()?;

        let keys = self.keys(self.whole_source(), first.revision)?;
        self.expect_free(&keys, first.revision)?;

        // The puts come last, because a key that moves away may be the target of another.
        let mut preview = Preview::default();
        if self.verb == Verb::Move {
            for key in &keys {
                preview.add(EventKind::Delete, key);
            }
        }
        for key in &keys {
            preview.add(EventKind::Put, &self.target(key));
        }
        preview.print(format, out)?;

        // The list comes first, because the user needs it to decide.
        why.map_or(Ok(()), |why| self.get_consent(&why))
    }

    fn not_found(&self) -> Failure {
        match self.kv.count(self.source) {
            Ok(count @ 1..) if !self.args.prefix => {
                let advice = format!("for the {count} keys that start like that, add --prefix");
                Failure::NotFound.with_advice(advice)
            }
            _ => Failure::NotFound,
        }
    }

    /// Reads as many keys from the beginning of `range` as fit into a transaction.
    fn read(&self, range: &Range) -> Result<Batch, Failure> {
        let revision = self.kv.revision()?;
        let mut batch = Batch {
            revision,
            pairs: Vec::new(),
            targets: Vec::new(),
            range: range.clone(),
            rest: None,
        };

        // One key more than fits shows where the next batch begins.
        let mut page = range.clone();
        page.options.revision = Some(revision);
        page.options.limit = u32::try_from(self.max_keys + 1).ok();

        let mut bytes = 0;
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

    /// Fails if a transfer of these sorted keys would overwrite a key without `--force`.
    fn expect_free(&self, keys: &[Bytes], revision: Revision) -> Result<(), Failure> {
        if self.args.force {
            return Ok(());
        }
        let Some((first, last)) = keys.first().zip(keys.last()) else { return Ok(()) };

        // Finds the keys at the destination that the transfer would write.
        let is_source = |key: &[u8]| keys.binary_search_by(|source| (**source).cmp(key)).is_ok();
        let mut taken = self.keys(span(&self.target(first), &self.target(last)), revision)?;
        taken.retain(|key| is_source(&self.source_of(key)));

        // A key that moves away makes space for another.
        if self.verb == Verb::Move {
            taken.retain(|key| !is_source(key));
        }

        // Identical copies are no conflict, so an interrupted copy can resume without `--force`.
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
        sources.options.revision = Some(revision);
        targets.options.revision = Some(revision);

        // Both ranges are sorted, so one pass matches each source with its target.
        let mut targets = self.kv.pairs(targets).peekable();
        let mut copied = BTreeSet::new();
        for source in self.kv.pairs(sources) {
            let source = source?;
            let key = self.target(&source.key);

            let is_due = |next: &Result<KeyValue, _>| match next {
                Ok(target) => *target.key <= *key,
                Err(_) => true,
            };
            while let Some(target) = targets.next_if(is_due).transpose()? {
                if *target.key == *key
                    && target.value == source.value
                    && target.lease == source.lease
                {
                    copied.insert(target.key);
                }
            }
        }
        Ok(copied)
    }

    /// Fails unless the transfer can take several transactions. Returns why that needs consent.
    fn check_split(&self) -> Result<String, Failure> {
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

        // A conflict must be found before the first write, and not halfway through the transfer.
        self.expect_free(&keys, revision)?;

        Ok(format!("{why}, so this is not atomic: other clients can see a part of it"))
    }

    /// Fails unless the user accepts several transactions. A dry run asks no question.
    fn get_consent(&self, why: &str) -> Result<(), Failure> {
        if self.args.dry_run && (self.args.non_atomic || can_ask()) {
            output::warn(why);
            return Ok(());
        }
        if self.args.non_atomic || confirm(why) {
            return Ok(());
        }
        Err(Failure::Usage(format!("nothing was changed: {why}; to accept that, add --non-atomic")))
    }

    /// Writes a batch. Returns the new revision, or `None` if another client has changed its keys.
    fn write(&self, batch: &Batch, client: &mut Client) -> Result<Option<Revision>, Failure> {
        let Batch { revision, pairs, targets, range, .. } = batch;
        let written = targets.first().zip(targets.last()).map(|(first, last)| span(first, last));

        let mut guards =
            vec![Compare::untouched_since(&range.key, *revision).up_to(&range.range_end)];
        // With --force, the user needs no permission to read the destination.
        if !self.args.force
            && let Some(Range { key, range_end, .. }) = &written
        {
            guards.push(Compare::untouched_since(key, *revision).up_to(range_end));
        }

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

        let transaction = Transaction::new(guards, operations);
        let response = client
            .with_long_values(|client| client.transaction(&transaction))
            .map_err(Failure::Write)?;
        Ok(response.reply.succeeded.then_some(response.header.revision))
    }

    fn record(&self, batch: &Batch, revision: Revision, done: &mut Transferred) {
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
