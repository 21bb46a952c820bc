//! [`Current`]: the keys, leases and users of a snapshot without history, for other file formats.

use std::ops::ControlFlow;

use kv_proto::{KeyValue, LeaseId, Revision};

use super::source::Snapshot;
use crate::auth::Auth;
use crate::error::StoreError;
use crate::tables::journal::LoadedJournal;
use crate::value_log::{
    JournalPlace, Position, Record, Run, Segment, StoredPut, latest_puts, scan,
};

/// The pairs and leases that exist at the revision of a [`Snapshot`]. The pairs stay in the state
/// file.
#[derive(Debug)]
pub struct Current {
    snapshot: Snapshot,
    /// The segments of the snapshot, with the history marked as garbage.
    segments: Vec<Segment>,
    leases: Vec<(LeaseId, u64)>,
    auth: Auth,
}

impl Current {
    /// Reads the keys of the snapshot, to tell its pairs from their history. Returns `None` as soon
    /// as `is_wanted` returns false.
    pub fn find(
        snapshot: Snapshot,
        is_wanted: impl Fn() -> bool,
    ) -> Result<Option<Self>, StoreError> {
        Self::find_with(snapshot, is_wanted, |_, _| {})
    }

    /// As [`find`](Self::find). `preview` gets each pair without its value, and the length of that
    /// value. The order is the reverse of that of [`pairs`](Self::pairs).
    pub fn find_with(
        snapshot: Snapshot,
        is_wanted: impl Fn() -> bool,
        mut preview: impl FnMut(&KeyValue, u32),
    ) -> Result<Option<Self>, StoreError> {
        let fail = |error| snapshot.sources.fail(error);
        let segments = latest_puts(&snapshot.view, is_wanted, |live| {
            if let Some(pair) = pair(&live.record) {
                preview(&pair, live.value_bytes);
            }
        });
        let Some(segments) = segments.map_err(fail)? else { return Ok(None) };

        let leases = read_leases(&snapshot).map_err(fail)?;
        Ok(Some(Self { auth: snapshot.auth()?, snapshot, segments, leases }))
    }

    /// The position of the log that the snapshot was taken at.
    pub fn position(&self) -> Position {
        self.snapshot.position()
    }

    pub fn revision(&self) -> Revision {
        self.snapshot.revision()
    }

    /// The leases in the order of their ids, each with its granted TTL in milliseconds.
    pub fn leases(&self) -> &[(LeaseId, u64)] {
        &self.leases
    }

    pub fn auth(&self) -> &Auth {
        &self.auth
    }

    /// Reads the pairs in the order of their revisions, in small batches. Stops after an error.
    pub fn pairs(&self) -> impl Iterator<Item = Result<Vec<KeyValue>, StoreError>> {
        let mut next = Some(0);
        let mut run = Run::default();
        std::iter::from_fn(move || {
            let scanned = scan(&self.segments, next.take()?, &mut run).transpose()?;
            let pairs = scanned.and_then(|_| self.decode(&run));
            next = run.end().filter(|_| pairs.is_ok());
            Some(pairs.map_err(|error| self.snapshot.sources.fail(error)))
        })
    }

    fn decode(&self, run: &Run) -> Result<Vec<KeyValue>, StoreError> {
        let pairs = run.iter().map(|(seq, bytes)| {
            let pair = Record::decode(bytes).as_ref().and_then(pair);
            pair.ok_or_else(|| self.snapshot.damaged(&format!("record {seq} cannot be read")))
        });
        pairs.collect()
    }
}

fn pair(record: &Record<'_>) -> Option<KeyValue> {
    Some(StoredPut::of(record)?.into_key_value(record.key.into()))
}

fn read_leases(snapshot: &Snapshot) -> Result<Vec<(LeaseId, u64)>, StoreError> {
    let mut journal = LoadedJournal::default();
    snapshot.view.manifest.for_each_row(JournalPlace::FIRST, |number, row| {
        let taken = journal.take(number, row).map(ControlFlow::Continue);
        taken.ok_or_else(|| snapshot.damaged("its journal cannot be read"))
    })?;

    let leases = journal.tables.leases.by_slot(0).map(|(_, id, lease)| (id, lease.ttl));
    let mut leases: Vec<_> = leases.collect();
    leases.sort_unstable();
    Ok(leases)
}
