//! [`Current`]: the keys, leases and users of a snapshot without history, for other file formats.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use kv_proto::{KeyValue, LeaseId, Revision};

use super::piece::{Piece, rows};
use super::source::Snapshot;
use crate::auth::Auth;
use crate::error::StoreError;
use crate::tables::journal::LoadedJournal;
use crate::value_log::{Position, Record, StoredPut};

/// The pairs and leases that exist at the revision of a [`Snapshot`]. The pairs stay in the state
/// file, and take eight bytes of memory each.
#[derive(Debug)]
pub struct Current {
    snapshot: Snapshot,
    /// The numbers of the records of the pairs, in order.
    live: Vec<u64>,
    leases: Vec<(LeaseId, u64)>,
    auth: Auth,
}

impl Current {
    /// Reads the snapshot once, to tell its pairs from their history. Returns `None` as soon as
    /// `is_wanted` returns false.
    pub fn find(
        snapshot: Snapshot,
        is_wanted: impl Fn() -> bool,
    ) -> Result<Option<Self>, StoreError> {
        // A hash of 128 bits with a random seed stands for each key, because keys can be long.
        let hashers = [RandomState::new(), RandomState::new()];
        let mut latest = HashMap::new();
        let mut journal = LoadedJournal::default();

        for piece in snapshot.plain_pieces() {
            if !is_wanted() {
                return Ok(None);
            }
            match piece? {
                Piece::Chunk(chunk) => {
                    for (seq, bytes) in rows(&chunk) {
                        let record = decode(&snapshot, seq, bytes)?;
                        let key = hashers.each_ref().map(|hasher| hasher.hash_one(record.key));
                        match record.put {
                            Some(_) => latest.insert(key, seq),
                            None => latest.remove(&key),
                        };
                    }
                }
                Piece::Journal(chunk) => {
                    let taken = rows(&chunk).try_for_each(|(at, row)| journal.take(at, row));
                    taken.ok_or_else(|| snapshot.damaged("its journal cannot be read"))?;
                }
                Piece::Header(_) | Piece::End(_) => {}
            }
        }

        let mut live: Vec<u64> = latest.into_values().collect();
        live.sort_unstable();

        let leases = journal.tables.leases.by_slot(0).map(|(_, id, lease)| (id, lease.ttl));
        let mut leases: Vec<_> = leases.collect();
        leases.sort_unstable();

        Ok(Some(Self { auth: snapshot.auth()?, snapshot, live, leases }))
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

    /// Reads the pairs in the order of their revisions, in small batches, which may be empty.
    pub fn pairs(&self) -> impl Iterator<Item = Result<Vec<KeyValue>, StoreError>> {
        let mut live = self.live.iter().peekable();
        self.snapshot.plain_pieces().map(move |piece| {
            let Piece::Chunk(chunk) = piece? else { return Ok(Vec::new()) };
            let mut pairs = Vec::new();
            for (seq, bytes) in rows(&chunk).filter(|(seq, _)| live.next_if_eq(&seq).is_some()) {
                let record = decode(&self.snapshot, seq, bytes)?;
                if let Some(put) = StoredPut::of(&record) {
                    pairs.push(put.into_key_value(record.key.into()));
                }
            }
            Ok(pairs)
        })
    }
}

fn decode<'a>(snapshot: &Snapshot, seq: u64, bytes: &'a [u8]) -> Result<Record<'a>, StoreError> {
    Record::decode(bytes).ok_or_else(|| snapshot.damaged(&format!("record {seq} cannot be read")))
}
