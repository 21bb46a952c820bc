//! Takes snapshots of a store.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kv_proto::Revision;
use kv_proto::keyring::Keyring;
use kv_proto::standby::Standby;

use super::IncompleteCopy;
use super::piece::{CHUNK_BYTES, Content, Piece, USUAL_CHUNK_BYTES, put_record};
use crate::auth::{Auth, Certificates, Table};
use crate::codec::put_number;
use crate::error::StoreError;
use crate::redaction;
use crate::tables::revision_time::RevisionTime;
use crate::tables::{AUTH, MEMBERS, QUOTAS, REVISION_TIME, SNAPSHOT_SIZE};
use crate::value_log::{JournalPlace, Position, Run, Sources, StateRow, View, scan};

/// Takes snapshots of a store on any thread, without delaying the store.
#[derive(Clone, Debug)]
pub struct Snapshots {
    sources: Arc<Sources>,
    /// The minimum position of the snapshots.
    position: Position,
}

impl Snapshots {
    pub(crate) fn new(sources: &Arc<Sources>, position: Position) -> Self {
        Self { sources: Arc::clone(sources), position }
    }

    /// The minimum log position of a snapshot: that of the store when it returned this handle.
    pub fn position(&self) -> Position {
        self.position
    }

    /// Waits until the files hold everything up to [`position`](Self::position), and takes a
    /// snapshot. Returns `None` after `timeout`, as on a full disk, or if the store is closed
    /// before.
    ///
    /// # Errors
    ///
    /// If the files have failed, now or before.
    pub fn take_within(&self, timeout: Duration) -> Result<Option<Snapshot>, StoreError> {
        // A timeout beyond the range of the clock never ends.
        let deadline = Instant::now().checked_add(timeout);
        let is_durable = self.sources.queue.wait_for(self.position.index, deadline)?;
        Ok(is_durable.then(|| Snapshot::new(&self.sources)))
    }
}

/// A store at one moment, in pieces. The store can go on, and the pieces can be made on any thread.
///
/// While it exists, the disk does not get back the space of segments that are removed.
#[derive(Debug)]
pub struct Snapshot {
    pub(super) sources: Arc<Sources>,
    pub(super) view: Arc<View>,
    state: StateRow,
    /// The start of each chunk that was made, and of the next one.
    starts: Vec<Start>,
    /// The number of the next piece. The header is piece 0.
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
    const FIRST: Self = Self { rest: Rest::Records(0), before: Content::NONE };
}

#[derive(Clone, Copy, Debug)]
enum Rest {
    /// The records from this number on, and the journal.
    Records(u64),
    /// The rows of the journal from this one on.
    Journal(JournalPlace),
    Nothing,
}

impl Snapshot {
    pub(crate) fn new(sources: &Arc<Sources>) -> Self {
        let view = sources.view();
        let sources = Arc::clone(sources);
        Self { sources, state: view.state.clone(), view, starts: vec![Start::FIRST], next: 0 }
    }

    /// The position of the log that it was taken at.
    pub fn position(&self) -> Position {
        self.state.checkpoint.position
    }

    pub(super) fn revision(&self) -> Revision {
        self.state.checkpoint.revision
    }

    pub(super) fn damaged(&self, what: &str) -> StoreError {
        self.view.manifest.file.damaged(what)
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
            Certificates::default(),
        ))
    }

    /// Returns `None` if the cluster had never been a standby.
    pub fn standby(&self) -> Option<Standby> {
        self.state.tables.standby()
    }

    /// Fails if the snapshot must not become a backup. Another member may still need it.
    pub fn check_complete(&self) -> Result<(), IncompleteCopy> {
        if self.standby().is_some_and(|it| it.is_copying) { Err(IncompleteCopy) } else { Ok(()) }
    }

    /// Dates a backup. Call this before the first piece is made.
    pub fn set_time(&mut self, time: RevisionTime) {
        self.state.tables.set(REVISION_TIME, time.encode());
    }

    /// Lets the receiver decline the snapshot at its first piece, if it has no space for it. Call
    /// this before that piece is made.
    pub fn announce_size(&mut self) {
        let mut table = Vec::new();
        put_number(self.position().index, &mut table);
        put_number(self.view.live_bytes(), &mut table);
        self.state.tables.set(SNAPSHOT_SIZE, table);
    }

    /// Leaves out the keys that sign tokens and certificates, with which the reader of a backup
    /// could become root. It keeps their ids, and what they have revoked. Call this
    /// before the first piece is made.
    pub fn remove_secrets(&mut self) {
        redaction::remove_secrets(&mut self.state.tables);
    }

    /// Enables authentication, and invalidates every password. A node that starts from the snapshot
    /// admits only client certificates, from its first request on. Call this before the first piece
    /// is made.
    pub fn lock_users(&mut self) -> Result<(), StoreError> {
        let table = Table::decode(self.state.tables.get(AUTH));
        let mut table = table.ok_or_else(|| self.damaged("its users cannot be read"))?;

        table.lock().map_err(|why| self.damaged(&why.to_string()))?;
        self.state.tables.set(AUTH, table.encode());
        Ok(())
    }

    /// Returns true if any prefix is limited.
    pub fn has_quotas(&self) -> bool {
        !self.state.tables.get(QUOTAS).is_empty()
    }

    /// Removes all quotas by prefix. Call this before the first piece is made.
    pub fn remove_quotas(&mut self) {
        self.state.tables.set(QUOTAS, Vec::new());
    }

    /// The progress, as the part that is done and the total. Only for people: the unit has no
    /// meaning.
    pub fn progress(&self) -> (u64, u64) {
        let total = self.state.checkpoint.next_seq;
        let made = usize::try_from(self.next.saturating_sub(1)).unwrap_or(usize::MAX);
        let done = self.starts.get(made).or(self.starts.last());
        let done = done.map_or(0, |start| match start.rest {
            Rest::Records(seq) => seq.min(total),
            Rest::Journal(_) | Rest::Nothing => total,
        });
        (done, total)
    }

    /// Returns whether the last piece was made.
    pub fn is_over(&self) -> bool {
        let has_end = self.starts.last().is_some_and(|start| matches!(start.rest, Rest::Nothing));
        has_end && self.next > self.starts.len() as u64
    }

    pub fn next_number(&self) -> u64 {
        self.next
    }

    /// Continues from an earlier piece. Does nothing for a piece that was not made yet.
    pub fn go_back_to(&mut self, number: u64) {
        self.next = self.next.min(number);
    }

    /// Makes the next piece. Returns `None` after the last.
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
    fn piece_at(&self, start: Start) -> Result<(Piece, Option<Start>), StoreError> {
        let mut next = start;
        let mut chunk = Vec::with_capacity(USUAL_CHUNK_BYTES);

        while !matches!(next.rest, Rest::Nothing) {
            let is_journal = matches!(next.rest, Rest::Journal(_));
            // Damage must stop this node, or it would fail every node that needs a snapshot.
            self.fill(&mut next, &mut chunk).map_err(|error| self.sources.fail(error))?;
            if !chunk.is_empty() {
                let piece = if is_journal { Piece::Journal(chunk) } else { Piece::Chunk(chunk) };
                return Ok((piece, Some(next)));
            }
        }

        Ok((Piece::End(next.before.totals()), None))
    }

    /// Fills a chunk with the records or the journal rows at `next`, and advances `next`.
    fn fill(&self, next: &mut Start, chunk: &mut Vec<u8>) -> Result<(), StoreError> {
        let Start { rest, before } = next;
        if let Rest::Journal(from) = *rest {
            let stopped = self.view.manifest.for_each_row(from, |number, row| {
                if chunk.len() >= CHUNK_BYTES {
                    return Ok(ControlFlow::Break(()));
                }
                put_record(number, row, chunk);
                before.journal.number(number);
                before.journal.bytes(row);
                Ok(ControlFlow::Continue(()))
            })?;
            *rest = stopped.map_or(Rest::Nothing, Rest::Journal);
        }

        let mut run = Run::default();
        while let Rest::Records(from) = *rest
            && chunk.len() < CHUNK_BYTES
        {
            let after = scan(&self.view.segments, from, &mut run)?;
            *rest = after.map_or(Rest::Journal(JournalPlace::FIRST), Rest::Records);
            for (seq, record) in run.iter() {
                put_record(seq, record, chunk);
                before.add_record(seq, record);
            }
        }
        Ok(())
    }
}
