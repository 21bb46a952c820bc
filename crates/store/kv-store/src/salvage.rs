//! [`Salvage`]: builds a new state from what is intact in a damaged one, and lists what is lost.
//!
//! It works in three steps:
//! 1. It copies the live records. A damaged value is replaced by a *placeholder*: as many zeros. So
//!    its key keeps its revisions, its version and its lease.
//! 2. The caller applies the rest of the log. Unless a record is unknown, every entry has its
//!    original result, up to the first transaction that compares a placeholder.
//! 3. A key that still has a placeholder gets its last intact value, or is deleted. Then all
//!    history is compacted, so no read and no watch meets a placeholder or a gap.
//!
//! It never changes the damaged files. It corrects single bits in a copy of the manifest, and does
//! not read beyond worse damage: the commits there describe changes to an unknown state.
//!
//! A damaged key that the log overwrites or deletes is not listed as lost. The keys of conditional
//! writes are listed as uncertain from the first comparison with a placeholder on, or from the
//! start of the replay if a record is unknown.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use kv_proto::span::Span;
use kv_proto::{
    Bytes, Command, Compare, KeyValue, LeaseChange, Limits, LogCommand, Operation, Put, Range,
    Revision, Target, Transaction, Write,
};

use crate::error::StoreError;
use crate::mvcc::build::Builder;
use crate::store::{Options, Store};
use crate::value_log::bit_flips::copy_corrected;
use crate::value_log::{
    Draft, Files, Found, LiveRecord, Position, PutRecord, Record, Remains, StateDisk,
};

/// The copy of the manifest, in the directory of the new state.
const CORRECTED_MANIFEST: &str = "corrected.manifest";

/// What a salvaged state lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Losses {
    /// The keys whose current value is lost.
    pub keys: BTreeMap<Vec<u8>, Loss>,
    /// The lost changes whose keys are unknown, in their order. Any key that was not changed after
    /// the last of them may be missing, be older than it should be, or have been deleted.
    pub gaps: Vec<Gap>,
    /// The keys that log entries may have changed differently than the first time, because they
    /// depend on lost data. Each has a range end, as in a request.
    pub uncertain: BTreeSet<(Vec<u8>, Vec<u8>)>,
}

/// What has become of a key whose current value is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The key is deleted. The lost value was that of this revision.
    Deleted(Revision),
    /// The key has the value of the revision `kept` instead of that of `lost`.
    Older { lost: Revision, kept: Revision },
    /// The key is deleted, because its last known version has a lease that has ended.
    LeaseEnded,
}

/// Consecutive changes of which nothing is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    pub max_changes: u64,
    pub revisions: RangeInclusive<Revision>,
}

/// A store that is being salvaged. It must not serve before [`finish`](Self::finish).
#[derive(Debug)]
pub struct Salvage {
    store: Store,
    /// The keys that have had placeholders, with the revisions of those.
    placeholders: BTreeMap<Vec<u8>, BTreeSet<Revision>>,
    losses: Losses,
    /// Whether keys or revisions may differ from the original ones in more than the placeholders.
    has_diverged: bool,
}

impl Salvage {
    /// Copies what is intact of the state on `from` to the empty disk `to`. The `log` has the
    /// entries after the start of this range of indexes.
    ///
    /// Returns `None` if the manifest has no intact commit that the log continues.
    pub fn begin(
        from: impl StateDisk,
        to: impl StateDisk,
        log: RangeInclusive<u64>,
        options: &Options,
    ) -> Result<Option<Self>, StoreError> {
        let from = Files::new(from);
        let new = Files::new(to.clone());
        copy_corrected(&from, &new, CORRECTED_MANIFEST)?;

        let mut losses = Losses::default();
        let mut placeholders = BTreeMap::new();
        let read = |limit| Remains::read(&from, &new, CORRECTED_MANIFEST, limit);
        match read(u64::MAX)? {
            // The log has everything.
            None if *log.start() == 0 => {}
            Some(last) if *log.start() == 0 && index_of(&last) <= *log.end() => {}
            Some(last) if is_continued(&last, &log) => {
                let remains = before_damage(&last, &log, read)?.unwrap_or(last);
                losses.gaps = copy(&remains, &new, &mut placeholders)?;
            }
            _ => return Ok(None),
        }
        new.remove(CORRECTED_MANIFEST)?;

        let store = Store::open_on(to, options)?;
        let has_diverged = !losses.gaps.is_empty();
        Ok(Some(Self { store, placeholders, losses, has_diverged }))
    }

    /// As [`remains`](crate::damaged::remains), for the last commit on `from` that a salvage can
    /// read. It needs the empty disk `scratch`.
    pub fn last_commit(from: impl StateDisk, scratch: impl StateDisk) -> Result<Store, StoreError> {
        let from = Files::new(from);
        let scratch = Files::new(scratch);
        copy_corrected(&from, &scratch, CORRECTED_MANIFEST)?;

        let mut store = Store::new(Limits::default());
        if let Some(last) = Remains::read(&from, &scratch, CORRECTED_MANIFEST, u64::MAX)? {
            store.adopt_state(&last.state, last.file())?;
        }
        Ok(store)
    }

    /// The last applied entry.
    pub fn position(&self) -> Position {
        self.store.position()
    }

    /// Applies the next log entry, with its command if it has one.
    pub fn apply(&mut self, at: Position, command: Option<&[u8]>) -> Result<(), StoreError> {
        let Some(command) = command else { return self.store.skip(at) };
        let mut access = Access::default();
        if let Ok(LogCommand::Write(write) | LogCommand::Identified(_, write)) =
            LogCommand::decode(command)
        {
            access.add_write(&write);
        }

        // Another result may also shift all later revisions, which other transactions compare.
        self.has_diverged |= access.compares.iter().any(|it| self.compares_placeholder(it));
        if self.has_diverged && access.is_conditional() {
            let written = access.puts.iter().map(|put| (put.key, &[][..])).chain(access.deletes);
            self.losses.uncertain.extend(written.map(|(key, end)| (key.to_vec(), end.to_vec())));
        }

        access.puts.retain(|put| put.value.is_none() && self.placeholder(put.key).is_some());
        self.store.apply(at, command)?;

        // A put that keeps the value copies a placeholder, unless another branch has run.
        for Put { key, .. } in access.puts {
            if let Some(pair) = self.pair(key, None)?
                && !pair.value.is_empty()
                && pair.value.iter().all(|byte| *byte == 0)
            {
                self.placeholders.entry(key.to_vec()).or_default().insert(pair.mod_revision);
            }
        }
        Ok(())
    }

    /// Returns the revision of the current value of a key, if that is a placeholder.
    fn placeholder(&self, key: &[u8]) -> Option<Revision> {
        let current = self.store.index.find_near(key, &mut None)?;
        self.placeholders.get(key)?.get(&current.modified).copied()
    }

    fn compares_placeholder(&self, compare: &Compare<'_>) -> bool {
        matches!(compare.target, Target::Value(_))
            && Span::parse(compare.key, compare.range_end).is_ok_and(|span| {
                let mut within = self.placeholders.range::<[u8], _>(span.bounds());
                within.any(|(key, _)| self.placeholder(key).is_some())
            })
    }

    /// Returns a key as it is, or was at a revision that is not compacted.
    fn pair(&self, key: &[u8], at: Option<Revision>) -> Result<Option<KeyValue>, StoreError> {
        let mut range = Range::key(key);
        range.options.revision = at;
        let pair = self.store.range(&range).ok().and_then(|reply| reply.kvs.into_iter().next());
        self.store.check().map(|()| pair)
    }

    /// Returns the last version of a key that is no placeholder, since the key was created.
    fn last_intact(&self, key: &[u8]) -> Result<Option<KeyValue>, StoreError> {
        let mut pair = self.pair(key, None)?;
        while let Some(lost) = pair.take_if(|it| self.placeholders[key].contains(&it.mod_revision))
        {
            let before = self.pair(key, Some(Revision::new(lost.mod_revision.get() - 1)))?;
            pair = before.filter(|it| it.create_revision == lost.create_revision);
        }
        Ok(pair)
    }

    /// Removes the placeholders and all history, if anything was damaged. The store is then fit
    /// only to [begin a cluster](Store::begin_cluster).
    pub fn finish(mut self) -> Result<(Store, Losses), StoreError> {
        if self.placeholders.is_empty() && self.losses.gaps.is_empty() {
            return Ok((self.store, self.losses));
        }

        // The value that each key gets, or `None` to delete it.
        let mut changes: BTreeMap<Vec<u8>, Option<Bytes>> = BTreeMap::new();
        for key in self.placeholders.keys() {
            let Some(lost) = self.placeholder(key) else { continue };
            let intact = self.last_intact(key)?;
            let older = intact.as_ref().map(|it| Loss::Older { lost, kept: it.mod_revision });
            self.losses.keys.insert(key.clone(), older.unwrap_or(Loss::Deleted(lost)));
            changes.insert(key.clone(), intact.map(|it| it.value));
        }

        // A key whose lease has ended, and whose deletion is in a gap, would be a lock that nobody
        // ever releases.
        let leases = &self.store.replicated.timed.leases;
        for found in self.store.index.live(Span::From(b"")) {
            if found.live.lease.is_some_and(|lease| leases.get(lease).is_none()) {
                self.losses.keys.insert(found.key.to_vec(), Loss::LeaseEnded);
                changes.insert(found.key.to_vec(), None);
            }
        }

        // Make all changes in one new revision.
        let Self { mut store, losses, .. } = self;
        let modified = store.replicated.revision.next();
        for (sub, (key, value)) in (0..).zip(&changes) {
            let id = store.index.find_or_insert(key, None);
            let put = store.index.found(key, id).zip(value.as_deref()).map(|(old, value)| {
                let version = old.live.version.saturating_add(1);
                PutRecord {
                    created: old.live.created,
                    version,
                    lease: old.live.lease,
                    value,
                    shared: None,
                }
            });
            store.change(id, &Record { modified, sub, key, put });
        }

        // A watch may begin at the compacted revision, and ask for the values before it.
        store.replicated.revision = modified.next();
        store.links.jump_to(store.replicated.revision);
        store.remove_old_versions(u64::MAX);

        // The response that is kept for a retry may have a placeholder as a previous value.
        store.remove_pairs_from_outcomes();
        store.end_entry()?;
        Ok((store, losses))
    }
}

fn index_of(remains: &Remains) -> u64 {
    remains.state.checkpoint.position.index
}

/// Returns whether the log has all changes after a commit. At its very start, later commits may
/// have changes that no entry repeats, such as the removal of an earlier salvage's placeholders.
fn is_continued(commit: &Remains, log: &RangeInclusive<u64>) -> bool {
    index_of(commit) > *log.start() || index_of(commit) == *log.start() && commit.is_last()
}

/// Returns an undamaged commit before `last`, if that is damaged and the log leads from one to the
/// other. `read` returns the last commit without a record.
fn before_damage(
    last: &Remains,
    log: &RangeInclusive<u64>,
    read: impl Fn(u64) -> Result<Option<Remains>, StoreError>,
) -> Result<Option<Remains>, StoreError> {
    let Some(seq) = last.first_damaged()? else { return Ok(None) };
    let leads_to_last = |it: &Remains| index_of(it) > *log.start() && index_of(last) <= *log.end();
    let Some(earlier) = read(seq)?.filter(leads_to_last) else { return Ok(None) };
    Ok(earlier.first_damaged()?.is_none().then_some(earlier))
}

/// Makes `remains` the state in `to`, and returns its gaps.
fn copy(
    remains: &Remains,
    to: &Files,
    placeholders: &mut BTreeMap<Vec<u8>, BTreeSet<Revision>>,
) -> Result<Vec<Gap>, StoreError> {
    let checkpoint = &remains.state.checkpoint;
    let mut draft = Draft::begin(to)?;
    let mut builder = Builder::default();
    // The revision of the last known record, and the number of unknown ones since.
    let mut known = Revision::FRESH.next();
    let mut unknown = 0;
    let mut gaps = Vec::new();
    let mut placeholder = Vec::new();

    remains.for_each_record(|seq, found| {
        let bytes = match found {
            Found::Intact(bytes) => bytes,
            Found::WithoutValue { head, value_bytes } => {
                head.clone_into(&mut placeholder);
                placeholder.resize(head.len() + value_bytes as usize, 0);
                &placeholder
            }
            Found::Unknown(count) => {
                unknown += count;
                return Ok(());
            }
        };

        // The new state must pass the checks of a start. After a gap, a deletion may lack its put.
        let is_possible = |&record: &Record<'_>| {
            builder.add(checkpoint, &[LiveRecord { seq, record, value_bytes: 0 }]).is_ok()
        };
        let record = Record::decode(bytes);
        let Some(Record { key, modified, .. }) = record.filter(is_possible) else {
            unknown += u64::from(record.is_none_or(|record| record.put.is_some()));
            return Ok(());
        };

        if unknown > 0 {
            let max_changes = std::mem::take(&mut unknown);
            gaps.push(Gap { max_changes, revisions: known..=modified });
        }
        known = modified;

        if matches!(found, Found::WithoutValue { .. }) {
            placeholders.entry(key.to_vec()).or_default().insert(modified);
        }
        draft.add_record(seq, bytes)
    })?;
    if unknown > 0 {
        gaps.push(Gap { max_changes: unknown, revisions: known..=checkpoint.revision });
    }

    remains.for_each_row(|number, row| draft.add_row(number, row))?;
    draft.finish(&remains.state)?;
    Draft::put_in_place(to)?;
    Ok(gaps)
}

/// What a write compares and changes, in all its branches.
#[derive(Debug, Default)]
struct Access<'a> {
    compares: Vec<Compare<'a>>,
    puts: Vec<Put<'a>>,
    /// Keys, each with its range end.
    deletes: Vec<(&'a [u8], &'a [u8])>,
}

impl<'a> Access<'a> {
    fn add_write(&mut self, write: &Write<'a>) {
        match write {
            Write::Command(Command::Put(put)) => self.puts.push(*put),
            Write::Transaction(transaction) => self.add_transaction(transaction),
            _ => {}
        }
    }

    fn add_transaction(&mut self, transaction: &Transaction<'a>) {
        self.compares.extend(&transaction.compare);
        for operation in transaction.then.iter().chain(&transaction.otherwise) {
            match operation {
                Operation::Put(put) => self.puts.push(*put),
                Operation::Delete(delete) => self.deletes.push((delete.key, delete.range_end)),
                Operation::Transaction(inner) => self.add_transaction(inner),
                _ => {}
            }
        }
    }

    /// Returns whether the keys that the write leaves behind depend on those that it finds.
    fn is_conditional(&self) -> bool {
        let keeps = |put: &Put<'_>| put.value.is_none() || put.lease == LeaseChange::Keep;
        !self.compares.is_empty() || self.puts.iter().any(keeps)
    }
}
