//! Takes snapshots of a store.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kv_proto::Revision;
use kv_proto::keyring::Keyring;
use redb::{ReadOnlyTable, ReadableTableMetadata};

use super::piece::{CHUNK_BYTES, Content, Piece, put_record};
use crate::auth::{Auth, Table};
use crate::error::StoreError;
use crate::tables::revision_time::RevisionTime;
use crate::tables::{AUTH, KEYRING, MEMBERS, REVISION_TIME, TOKEN_KEY};
use crate::value_log::{
    Block, FileView, GarbageBitmap, GarbageBitmaps, Position, Queue, RECORDS, SEGMENT_RECORDS,
    State, StateFile, ValueLog, bad_block, journal_row,
};

/// Takes snapshots of a store on any thread, without delaying the store.
#[derive(Clone, Debug)]
pub struct Snapshots {
    file: Arc<StateFile>,
    queue: Arc<Queue>,
    /// The least position of the snapshots.
    position: Position,
}

impl Snapshots {
    pub(crate) fn new(disk: &ValueLog, position: Position) -> Self {
        Self { file: disk.shared_file(), queue: disk.shared_queue(), position }
    }

    /// The least position of the log that a snapshot is taken at: that of the store when it
    /// returned this.
    pub fn position(&self) -> Position {
        self.position
    }

    /// Waits until the state file holds everything up to [`position`](Self::position), and takes a
    /// snapshot. On a full disk, this waits for space.
    ///
    /// # Errors
    ///
    /// If the state file failed, now or before.
    pub fn take(&self) -> Result<Snapshot, StoreError> {
        self.queue.wait_for(self.position.index, None)?;
        Snapshot::new(Arc::clone(&self.file))
    }

    /// As [`take`](Self::take), but returns `None` after `timeout`.
    ///
    /// # Errors
    ///
    /// As [`take`](Self::take).
    pub fn take_within(&self, timeout: Duration) -> Result<Option<Snapshot>, StoreError> {
        // A timeout beyond the range of the clock never ends.
        let deadline = Instant::now().checked_add(timeout);
        if !self.queue.wait_for(self.position.index, deadline)? {
            return Ok(None);
        }
        Snapshot::new(Arc::clone(&self.file)).map(Some)
    }
}

/// A store at one moment, in pieces. The store can go on, and the pieces can be made on any thread.
///
/// While it exists, the state file cannot reuse the space of pages that it shows, and grows with
/// every overwritten one.
#[derive(Debug)]
pub struct Snapshot {
    file: Arc<StateFile>,
    view: FileView,
    state: State,
    table: ReadOnlyTable<u64, &'static [u8]>,
    /// The journal of the timed tables, unless it is empty.
    journal: Option<ReadOnlyTable<u64, &'static [u8]>>,
    /// The garbage of the lists. That of the bitmaps is read for each segment.
    listed: GarbageBitmaps,
    /// The start of each chunk that was made, and of the next one.
    starts: Vec<Start>,
    /// The number of the next piece.
    next: u64,
}

/// The state of the iteration at the start of a chunk.
#[derive(Clone, Copy, Debug)]
struct Start {
    rest: Rest,
    /// The content of all chunks before.
    before: Content,
}

impl Start {
    const FIRST: Self = Self { rest: Rest::Records { seq: 0, block: 0 }, before: Content::NONE };
}

/// What is left to be sent.
#[derive(Clone, Copy, Debug)]
enum Rest {
    /// Records, from `seq` on, which is in this block; and the journal.
    Records {
        seq: u64,
        block: u64,
    },
    /// The rows of the journal, from this one on.
    Journal(u64),
    Nothing,
}

impl Snapshot {
    pub(crate) fn new(file: Arc<StateFile>) -> Result<Self, StoreError> {
        let view = file.view()?;
        let no_state = || file.damaged("it has no state row");
        let state = file.state(&view)?.ok_or_else(no_state)?;
        let table = file.table(&view, RECORDS)?;
        let listed = file.listed(&view)?;
        let journal = file.journal_table(&view)?;
        let is_empty = |table: &ReadOnlyTable<u64, &[u8]>| table.is_empty();
        let journal = match journal.as_ref().map(is_empty).transpose() {
            Ok(is_empty) => journal.filter(|_| is_empty == Some(false)),
            Err(error) => return Err(file.fault(error)),
        };
        Ok(Self { file, view, state, table, journal, listed, starts: vec![Start::FIRST], next: 0 })
    }

    /// The position of the log that it was taken at.
    pub fn position(&self) -> Position {
        self.state.checkpoint.position
    }

    pub(super) fn revision(&self) -> Revision {
        self.state.checkpoint.revision
    }

    pub(super) fn damaged(&self, what: &str) -> StoreError {
        self.file.damaged(what)
    }

    /// Makes all pieces after the header, without encoding them. Stops after an error.
    pub(super) fn plain_pieces(&self) -> impl Iterator<Item = Result<Piece, StoreError>> {
        let mut next = Some(Start::FIRST);
        std::iter::from_fn(move || {
            Some(self.piece_at(next.take()?).map(|(piece, after)| {
                next = after;
                piece
            }))
        })
    }

    /// The members of the cluster at that position.
    pub fn members(&self) -> &[u8] {
        self.state.tables.get(MEMBERS)
    }

    /// The users and roles at that position, without any keys.
    pub(super) fn auth(&self) -> Result<Auth, StoreError> {
        let table = Table::decode(self.state.tables.get(AUTH));
        Ok(Auth::new(
            table.ok_or_else(|| self.damaged("its users cannot be read"))?,
            None,
            Keyring::default(),
        ))
    }

    /// Dates a backup. Call this before the first piece is made.
    ///
    /// Does nothing at feature level 0, whose releases cannot read tables. Later ones ignore this
    /// table, so they can still restore the backup.
    pub fn set_time(&mut self, time: RevisionTime) {
        if !self.state.tables.has_only_members() {
            self.state.tables.set(REVISION_TIME, time.encode());
        }
    }

    /// Leaves out the keys that sign tokens and certificates, with which the reader of a backup
    /// could become root. Call this before the first piece is made.
    pub fn remove_secrets(&mut self) {
        self.state.tables.set(TOKEN_KEY, Vec::new());
        self.state.tables.set(KEYRING, Vec::new());
    }

    /// The progress, as the part that is done and the total. Only for people: the unit has no
    /// meaning.
    pub fn progress(&self) -> (u64, u64) {
        let total = self.state.checkpoint.next_seq;
        let made = usize::try_from(self.next.saturating_sub(1)).unwrap_or(usize::MAX);
        let done = self.starts.get(made).or(self.starts.last());
        let done = done.map_or(0, |start| match start.rest {
            Rest::Records { seq, .. } => seq.min(total),
            Rest::Journal(_) | Rest::Nothing => total,
        });
        (done, total)
    }

    /// Whether the last piece was made.
    pub fn is_over(&self) -> bool {
        let is_end = |start: &Start| matches!(start.rest, Rest::Nothing);
        let ends_at = self.starts.iter().position(is_end);
        ends_at.is_some_and(|place| self.next > place as u64 + 1)
    }

    /// The number of the next piece.
    pub fn next_number(&self) -> u64 {
        self.next
    }

    /// Continues from an earlier piece. Does nothing for a piece that was not made yet.
    pub fn go_back_to(&mut self, number: u64) {
        self.next = self.next.min(number);
    }

    /// Makes the next piece. Returns `None` after the last.
    ///
    /// # Errors
    ///
    /// If the state file cannot be read, or is damaged.
    pub fn next_piece(&mut self) -> Result<Option<Vec<u8>>, StoreError> {
        let number = self.next;
        let Some(chunk) = number.checked_sub(1) else {
            self.next = 1;
            return Ok(Some(Piece::Header(self.state.clone()).encode(0)));
        };
        let place = usize::try_from(chunk).unwrap_or(usize::MAX);
        let Some(&start) = self.starts.get(place) else { return Ok(None) };
        self.next = number + 1;
        let (piece, after) = self.piece_at(start)?;
        let Some(after) = after else {
            // Perhaps no record was left, so that the last piece gets this number.
            self.starts.truncate(place);
            self.starts.push(Start { rest: Rest::Nothing, ..start });
            return Ok(Some(piece.encode(number)));
        };
        if self.starts.len() == place + 1 {
            self.starts.push(after);
        }
        Ok(Some(piece.encode(number)))
    }

    /// Makes the piece at `start`, and returns the start of the next one, if it is not the last.
    fn piece_at(&self, mut start: Start) -> Result<(Piece, Option<Start>), StoreError> {
        if let Rest::Records { seq, block } = start.rest {
            let (records, after) = self.fill(start, seq, block)?;
            if !records.is_empty() {
                return Ok((Piece::Chunk(records), Some(after)));
            }
            start = after;
        }
        match start.rest {
            Rest::Journal(first) => {
                let (rows, after) = self.fill_journal(start, first)?;
                Ok((Piece::Journal(rows), Some(after)))
            }
            _ => Ok((Piece::End(start.before.totals()), None)),
        }
    }

    /// Makes the chunk of records from `seq` on, and returns the start of the next one.
    fn fill(&self, start: Start, from: u64, block: u64) -> Result<(Vec<u8>, Start), StoreError> {
        let file = &self.file;
        let (mut chunk, mut before) = (Vec::new(), start.before);
        let mut bitmap: Option<(u64, GarbageBitmap)> = None;
        let rows = self.table.range(block..).map_err(|error| file.fault(error))?;
        for row in rows {
            let (first, row) = row.map_err(|error| file.fault(error))?;
            let first = first.value();
            let block = Block::check(first, row.value());
            let block = block.ok_or_else(|| file.damaged(bad_block(first)))?;
            let segment = first / SEGMENT_RECORDS;
            if bitmap.is_none_or(|(known, _)| known != segment) {
                let mut all = file.bitmap(&self.view, segment)?;
                all.add(&self.listed.of(segment));
                bitmap = Some((segment, all));
            }
            let is_garbage = |seq| bitmap.is_some_and(|(_, bitmap)| bitmap.is_garbage(seq));
            for (seq, record) in block.iter().filter(|(seq, _)| *seq >= from) {
                if chunk.len() >= CHUNK_BYTES {
                    let rest = Rest::Records { seq, block: first };
                    return Ok((chunk, Start { rest, before }));
                }
                if !is_garbage(seq) {
                    put_record(seq, record, &mut chunk);
                    before.add_record(seq, record);
                }
            }
        }
        let rest = if self.journal.is_some() { Rest::Journal(0) } else { Rest::Nothing };
        Ok((chunk, Start { rest, before }))
    }

    /// The same for rows of the journal, of which there is at least one.
    fn fill_journal(&self, start: Start, from: u64) -> Result<(Vec<u8>, Start), StoreError> {
        let file = &self.file;
        let (mut chunk, mut before) = (Vec::new(), start.before);
        if let Some(journal) = &self.journal {
            for row in journal.range(from..).map_err(|error| file.fault(error))? {
                let (number, row) = row.map_err(|error| file.fault(error))?;
                let number = number.value();
                if chunk.len() >= CHUNK_BYTES {
                    return Ok((chunk, Start { rest: Rest::Journal(number), before }));
                }
                let changes = journal_row::decode(number, row.value());
                let changes = changes.ok_or_else(|| file.damaged(journal_row::bad_row(number)))?;
                put_record(number, changes, &mut chunk);
                before.journal.number(number);
                before.journal.bytes(changes);
            }
        }
        Ok((chunk, Start { rest: Rest::Nothing, before }))
    }
}
