//! Validates the pieces of a snapshot. No part of a piece is trusted until it has passed.
//!
//! A snapshot is a sequence of numbered [`Piece`]s. The header comes first. *Chunks* hold records,
//! which are the versions of keys. *Journal* pieces hold the changes that rebuild the clock, the
//! leases and the write outcomes. The last piece has totals, which reveal missing content.

use std::io::Read;

use kv_proto::{FEATURE_LEVEL, MemberProfiles, MemberRecords};

use super::SnapshotError;
use super::piece::{Content, Piece, read_piece, take_record};
use crate::codec::Cursor;
use crate::tables::SNAPSHOT_SIZE;
use crate::tables::journal::LoadedJournal;
use crate::tables::revision_time::RevisionTime;
use crate::tables::timed::TableChange;
use crate::tables::{AUTHORITY_IDS, MEMBER_RECORDS, MEMBERS, PROFILES, REVISION_TIME};
use crate::value_log::{Position, Record, StateRow};

/// What a verified snapshot contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The position of the log that the snapshot was taken at.
    pub position: Position,
    pub revision: u64,
    /// The digest of the store at that position.
    pub state_digest: u64,
    /// The number of versions, including superseded ones.
    pub records: u64,
    /// The members of the cluster, as the log set them; empty if it never did.
    pub members: Vec<u8>,
    /// The names and URLs of the members that have announced them.
    pub profiles: MemberProfiles,
    /// The time of a backup, if it has recorded one.
    pub time: Option<RevisionTime>,
    /// The ids of the authorities, if it is known to be the backup of a secure cluster.
    pub authorities: Vec<String>,
    /// The ID that tells the cluster apart from separately created ones, if it has one.
    pub timeline: Option<u64>,
    /// The state is that of a standby whose copy was incomplete.
    pub is_copying: bool,
}

/// Validates pieces in order, and accumulates the totals that the last piece must match.
#[derive(Debug)]
pub(crate) struct Checker {
    /// The number that the next piece must have.
    due: u64,
    /// The content of the header, once that piece has arrived.
    state: Option<StateRow>,
    /// The minimum sequence number of the next record.
    next_seq: u64,
    /// The totals of the pieces so far.
    content: Content,
    journal: LoadedJournal,
    is_done: bool,
}

/// What a checked piece adds to the store, in the format of a chunk.
#[derive(Debug)]
pub(crate) enum Taken {
    Nothing,
    Records(Vec<u8>),
    Journal(Vec<u8>),
}

impl Checker {
    pub(crate) fn new() -> Self {
        Self {
            due: 0,
            state: None,
            next_seq: 0,
            content: Content::NONE,
            journal: LoadedJournal::default(),
            is_done: false,
        }
    }

    /// The number of the piece that is due.
    pub(crate) fn due(&self) -> u64 {
        self.due
    }

    /// Removes the size that the header has announced, and returns it.
    pub(super) fn remove_announced_size(&mut self) -> Option<u64> {
        let state = self.state.as_mut()?;
        let mut table = Cursor(state.tables.get(SNAPSHOT_SIZE));
        let index = table.number()?;
        let size_bytes = table.number();

        state.tables.set(SNAPSHOT_SIZE, Vec::new());
        // Releases 0.1.1 and 0.1.2 pass on the size of an older snapshot, which has another index.
        size_bytes.filter(|_| index == state.checkpoint.position.index)
    }

    /// Checks the piece that is due, and returns its content. An error changes nothing.
    pub(crate) fn take(&mut self, bytes: &[u8]) -> Result<Taken, SnapshotError> {
        let damaged = |what| SnapshotError::Damaged { due: self.due, what };
        let mut taken = Taken::Nothing;

        match (Piece::decode(self.due, bytes)?, &self.state) {
            _ if self.is_done => return Err(damaged("there is data after the end")),
            (Piece::Header(state), None) => {
                let cluster = state.tables.cluster();
                let cluster = cluster.ok_or(damaged("its cluster table is invalid"))?;
                if cluster.feature_level > FEATURE_LEVEL {
                    return Err(SnapshotError::NeedsLevel(cluster.feature_level));
                }
                self.state = Some(state);
            }
            (Piece::Chunk(chunk), Some(state)) => {
                (self.next_seq, self.content) = self.check_records(state, &chunk)?;
                taken = Taken::Records(chunk);
            }
            (Piece::Journal(rows), Some(_)) => {
                let taken_rows = self.check_journal(&rows);
                for (number, row) in taken_rows.ok_or(damaged("its journal cannot be read"))? {
                    // `check_journal` has validated the row, so this cannot fail.
                    let _ = self.journal.take(number, row);
                }
                self.content.journal = self.journal.digest;
                taken = Taken::Journal(rows);
            }
            (Piece::End(totals), Some(_)) => {
                if totals != self.content.totals() {
                    return Err(damaged("the received totals do not match those sent"));
                }
                self.is_done = true;
            }
            _ => return Err(damaged("it has an unexpected type")),
        }

        self.due += 1;
        Ok(taken)
    }

    /// Returns the rows of a piece of the journal, if all of them can follow.
    fn check_journal<'a>(&self, rows: &'a [u8]) -> Option<Vec<(u64, &'a [u8])>> {
        let mut checked = Vec::new();
        let mut next_row = self.journal.next_row;
        let mut cursor = Cursor(rows);

        while !cursor.is_empty() {
            let (number, row) = take_record(&mut cursor)?;
            if number < next_row || !TableChange::are_valid(row) {
                return None;
            }
            next_row = number.checked_add(1)?;
            checked.push((number, row));
        }
        Some(checked)
    }

    /// Validates a chunk. Returns the values of `next_seq` and `content` after it.
    fn check_records(
        &self,
        state: &StateRow,
        chunk: &[u8],
    ) -> Result<(u64, Content), SnapshotError> {
        let damaged = |what| SnapshotError::Damaged { due: self.due, what };
        let mut next_seq = self.next_seq;
        let mut content = self.content;
        let mut cursor = Cursor(chunk);

        while !cursor.is_empty() {
            let (seq, bytes) = take_record(&mut cursor).ok_or(damaged("a record is truncated"))?;
            if seq < next_seq || seq >= state.checkpoint.next_seq {
                return Err(damaged("its records are not in order"));
            }
            let record = Record::decode(bytes).ok_or(damaged("a record cannot be read"))?;
            if record.modified > state.checkpoint.revision {
                return Err(damaged("a record has a later revision than the state"));
            }

            next_seq = seq + 1;
            content.add_record(seq, bytes);
        }
        Ok((next_seq, content))
    }

    /// Returns the state, the rest of the content, and the timed tables (clock, leases and write
    /// outcomes), if no piece is missing.
    pub(crate) fn finish(self) -> Result<(StateRow, Content, LoadedJournal), SnapshotError> {
        match self.state {
            Some(state) if self.is_done => Ok((state, self.content, self.journal)),
            _ => Err(SnapshotError::Unfinished { due: self.due }),
        }
    }
}

/// Checks a snapshot piece by piece, without building a store.
#[derive(Debug)]
pub struct Verifier(Checker);

impl Default for Verifier {
    fn default() -> Self {
        Self(Checker::new())
    }
}

impl Verifier {
    /// Checks the piece that is due. The first has number 0.
    ///
    /// # Errors
    ///
    /// If the piece is damaged, or not the one that is due. That changes nothing, and the right
    /// piece can follow.
    pub fn take(&mut self, piece: &[u8]) -> Result<(), SnapshotError> {
        self.0.take(piece).map(|_| ())
    }

    /// The number of the piece that is due.
    pub fn due(&self) -> u64 {
        self.0.due()
    }

    /// Returns the content of the snapshot.
    ///
    /// # Errors
    ///
    /// If a piece is missing.
    pub fn finish(self) -> Result<Summary, SnapshotError> {
        let (state, content, _) = self.0.finish()?;

        // The profile of a removed member stays in its table until the next announcement.
        let members = MemberRecords::decode(state.tables.get(MEMBER_RECORDS)).unwrap_or_default();
        let mut profiles = MemberProfiles::decode(state.tables.get(PROFILES)).unwrap_or_default();
        profiles.0.retain(|id, _| !members.is_removed(*id));

        Ok(Summary {
            position: state.checkpoint.position,
            revision: state.checkpoint.revision.get(),
            state_digest: state.checkpoint.digest,
            records: content.records,
            members: state.tables.get(MEMBERS).to_vec(),
            profiles,
            time: RevisionTime::decode(state.tables.get(REVISION_TIME)),
            authorities: String::from_utf8_lossy(state.tables.get(AUTHORITY_IDS))
                .split_whitespace()
                .map(str::to_owned)
                .collect(),
            timeline: state.tables.cluster().and_then(|cluster| cluster.timeline.id()),
            is_copying: state.tables.standby().is_some_and(|standby| standby.is_copying),
        })
    }
}

/// Checks a whole snapshot file, without building a store.
pub fn verify(from: &mut impl Read) -> Result<Summary, SnapshotError> {
    let mut verifier = Verifier::default();
    while let Some(piece) = read_piece(from).map_err(SnapshotError::Source)? {
        verifier.take(&piece)?;
    }
    verifier.finish()
}
