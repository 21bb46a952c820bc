//! The `witness` file: a second copy of the hard state (term and vote), and of the log's extent.
//!
//! Other nodes can restore the entries of a damaged log, but not its latest term and vote: only
//! this node knows them. A node that forgot its vote could vote twice in one term. So each new hard
//! state is written to this file as well as to a log record. The file also names the last durable
//! record. Without that, a log that lost its end would look like a shorter log.
//!
//! The file has two sectors, 4096 bytes apart, which are written in turn. So one of them is always
//! intact:
//!
//! ```text
//! offset  size  what
//!      0     8  "RAFTWIT" and a zero
//!      8     8  generation: grows by one with each write, and its parity selects the sector
//!     16     8  the last record that was durable
//!     24     4  flags: bit 0, there is a vote; bit 1, the node recovers; the others are zero
//!     28     4  the segment that is being written, whose file is there
//!     32     8  current term
//!     40     8  vote, 0 without one
//!     48     8  starts of the node
//! ```
//!
//! Invariants:
//! 1. A write is acknowledged only if its term, vote and recovery flag are in the file.
//! 2. The record that the file names was durable when the file was written.
//! 3. The file is written again whenever a segment begins, after that segment is durable under its
//!    name. So no segment can vanish unnoticed.
//!
//! The copy costs one extra sync per election, per start and per segment. A damaged log is repaired
//! only if the copy is intact. If both are damaged, the node has to be replaced.

use std::io;

use raft_core::HardState;

use crate::disk::{Access, Disk, DiskFile};
use crate::error::IoError;
use crate::fields::{put_u32, put_u64, u32_at, u64_at};
use crate::record::{HARD_STATE_FLAGS, flags, hard_state_at, put_hard_state};
use crate::room::{self, WriteFailure};
use crate::sector::{
    CONTENT_BYTES, SECTOR_BYTES, Sector, SectorAddress, SectorBytes, classify, finish_sector,
    offset_bytes, push_content,
};

/// The name of the file. It is part of the format, and older than the name of this module.
pub(crate) const FILE: &str = "witness";

const MAGIC: u64 = u64::from_le_bytes(*b"RAFTWIT\0");

/// The addresses of the two sectors. Segments are numbered from 1, so no sector of a segment has
/// the same address.
const ADDRESSES: [SectorAddress; 2] = [SectorAddress::new(0, 0), SectorAddress::new(0, 8)];

/// The contents of the file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct HardStateCopy {
    /// Grows by one with each write. Its parity selects the sector.
    pub(crate) generation: u64,
    /// The last durable record.
    pub(crate) durable: u64,
    /// The segment that was being written.
    pub(crate) segment: u32,
    pub(crate) hard_state: HardState,
}

impl HardStateCopy {
    fn encode(&self, log_id: u64) -> Vec<u8> {
        let mut content = [0; CONTENT_BYTES];
        put_u64(&mut content, 0, MAGIC);
        put_u64(&mut content, 8, self.generation);
        put_u64(&mut content, 16, self.durable);
        put_u32(&mut content, 24, flags(self.hard_state));
        put_u32(&mut content, 28, self.segment);
        put_hard_state(&mut content, 32, self.hard_state);

        let mut out = Vec::with_capacity(SECTOR_BYTES);
        push_content(&mut out, &content);
        finish_sector(log_id, address_of(self.generation), 0, &mut out);
        out
    }

    /// Decodes a good sector. Returns `None` if this version cannot have written it.
    fn decode(content: &[u8]) -> Option<Self> {
        let flags = u32_at(content, 24);
        let is_ours = u64_at(content, 0) == MAGIC && flags & !HARD_STATE_FLAGS == 0;
        is_ours.then(|| Self {
            generation: u64_at(content, 8),
            durable: u64_at(content, 16),
            segment: u32_at(content, 28),
            hard_state: hard_state_at(content, 32, flags),
        })
    }
}

fn address_of(generation: u64) -> SectorAddress {
    ADDRESSES[usize::from(generation % 2 == 1)]
}

/// Reads the file. Returns `None` if it is missing, or if either sector is damaged: the damaged one
/// may have held the later state.
pub(crate) fn read<D: Disk>(disk: &D, log_id: u64) -> Result<Option<HardStateCopy>, IoError> {
    let failed = |error| IoError::new("read", &disk.path(FILE), error);
    if !disk.list().map_err(failed)?.iter().any(|name| name == FILE) {
        return Ok(None);
    }

    let file = disk.open(FILE, Access::Read).map_err(failed)?;
    let needed_bytes = ADDRESSES[1].offset_bytes() + SECTOR_BYTES as u64;
    if file.size_bytes().map_err(failed)? < needed_bytes {
        return Ok(None);
    }

    let mut latest: Option<HardStateCopy> = None;
    for address in ADDRESSES {
        let mut bytes: SectorBytes = [0; SECTOR_BYTES];
        file.read_at(&mut bytes, address.offset_bytes()).map_err(failed)?;
        let copy = match classify(log_id, 0, address, &bytes) {
            Sector::Good(good) => HardStateCopy::decode(good.content),
            Sector::Unwritten | Sector::Bad(_) => None,
        };
        let Some(copy) = copy.filter(|copy| address_of(copy.generation) == address) else {
            return Ok(None);
        };

        if latest.is_none_or(|latest| latest.generation <= copy.generation) {
            latest = Some(copy);
        }
    }
    Ok(latest)
}

/// Whether the file shows that this directory held a log before: it contains a hard state or a
/// durable record, or anything that cannot be read. A file that was just created contains neither.
pub(crate) fn shows_earlier_use<D: Disk>(disk: &D) -> io::Result<bool> {
    if !disk.list()?.iter().any(|name| name == FILE) {
        return Ok(false);
    }

    let file = disk.open(FILE, Access::Read)?;
    let size_bytes = file.size_bytes()?;
    for address in ADDRESSES {
        let mut bytes: SectorBytes = [0; SECTOR_BYTES];
        let start = address.offset_bytes();
        if size_bytes < start + SECTOR_BYTES as u64 {
            continue;
        }
        file.read_at(&mut bytes, start)?;

        // The checksum cannot be verified here: it covers the id of the log, and the `meta` file,
        // which has the id, is missing. So any value but the initial one counts.
        let durable = u64_at(&bytes, 16);
        let flags = u32_at(&bytes, 24);
        if durable != 0 || flags != 0 || hard_state_at(&bytes, 32, flags) != HardState::default() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Writes the file.
#[derive(Debug)]
pub(crate) struct HardStateCopyWriter<F> {
    file: F,
    log_id: u64,
    path: String,
    copy: HardStateCopy,
}

impl<F: DiskFile> HardStateCopyWriter<F> {
    /// Creates the file, or replaces it, and writes both sectors. The caller has to sync the
    /// directory afterwards.
    pub(crate) fn create<D: Disk<File = F>>(
        disk: &D,
        log_id: u64,
        first: HardStateCopy,
    ) -> Result<Self, IoError> {
        let path = disk.path(FILE);
        let file = disk.create(FILE).map_err(|error| IoError::new("make", &path, error))?;
        let mut writer = Self { file, log_id, path, copy: first };

        // Twice, because a file with an unwritten sector counts as damaged.
        writer.write(first)?;
        writer.write(first)?;
        Ok(writer)
    }

    /// Opens the file, which contains `copy`, and syncs it. A killed process may have written the
    /// file without syncing it, and this node relies on the contents from now on.
    pub(crate) fn open<D: Disk<File = F>>(
        disk: &D,
        log_id: u64,
        copy: HardStateCopy,
    ) -> Result<Self, IoError> {
        let path = disk.path(FILE);
        let file = disk.open(FILE, Access::Write);
        let file = file.map_err(|error| IoError::new("open", &path, error))?;
        file.sync().map_err(|error| IoError::new("sync", &path, error))?;
        Ok(Self { file, log_id, path, copy })
    }

    /// Whether the file has this hard state.
    pub(crate) fn contains(&self, hard_state: HardState) -> bool {
        self.copy.hard_state == hard_state
    }

    /// Writes `next` durably, over the older of the two sectors. Sets the generation itself.
    pub(crate) fn write(&mut self, next: HardStateCopy) -> Result<(), WriteFailure> {
        self.write_unsynced(next)?;
        self.sync()
    }

    /// The first half of [`write`](Self::write). After a success, [`sync`](Self::sync) must follow.
    pub(crate) fn write_unsynced(&mut self, next: HardStateCopy) -> Result<(), WriteFailure> {
        let copy = HardStateCopy { generation: self.copy.generation.wrapping_add(1), ..next };
        let offset_bytes = offset_bytes(address_of(copy.generation).sector);
        room::write(&self.file, || self.path.clone(), &copy.encode(self.log_id), offset_bytes)?;
        self.copy = copy;
        Ok(())
    }

    /// Syncs the file. The reference is exclusive so that another thread can use it.
    pub(crate) fn sync(&mut self) -> Result<(), WriteFailure> {
        room::sync(&self.file, || self.path.clone())
    }
}

/// Merges two copies of the hard state of one node: the later term, the vote of that term if either
/// copy has one, and the recovery flag if either copy has it.
pub(crate) fn merge(one: HardState, other: HardState) -> HardState {
    let (later, earlier) = if one.term >= other.term { (one, other) } else { (other, one) };
    let same_term = later.term == earlier.term;
    HardState {
        term: later.term,
        vote: later.vote.or(earlier.vote.filter(|_| same_term)),
        boots: one.boots.max(other.boots),
        recovering: one.recovering || other.recovering,
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{NodeId, Term};

    use super::*;

    fn hard_state(term: u64, vote: Option<u64>, boots: u64) -> HardState {
        HardState { term: Term::new(term), vote: vote.map(NodeId::new), boots, recovering: false }
    }

    #[test]
    fn the_later_copy_counts_and_no_vote_is_forgotten() {
        let old = hard_state(3, Some(1), 4);
        let new = hard_state(4, None, 3);
        assert_eq!(merge(old, new), hard_state(4, None, 4), "a vote of an earlier term is over");
        assert_eq!(merge(new, old), merge(old, new));

        let voted = hard_state(4, Some(2), 1);
        let not_yet = hard_state(4, None, 1);
        assert_eq!(merge(not_yet, voted), voted);

        let recovering = HardState { recovering: true, ..not_yet };
        assert!(merge(recovering, voted).recovering && merge(voted, recovering).recovering);
    }

    #[test]
    fn a_copy_comes_back_as_it_was_written() {
        let hard_state = hard_state(4, Some(2), 9);
        let copy = HardStateCopy { generation: 7, durable: 12, segment: 3, hard_state };

        let bytes: SectorBytes = copy.encode(5).try_into().expect("one sector");
        let Sector::Good(good) = classify(5, 0, ADDRESSES[1], &bytes) else { panic!("it is good") };
        assert_eq!(HardStateCopy::decode(good.content), Some(copy));
    }
}
