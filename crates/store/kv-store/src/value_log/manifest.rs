//! The manifest: a log of commits, which say what the state consists of.
//!
//! A commit is a list of [`Item`]s under one checksum. Everything that it refers to is durable
//! before it is written. So the last complete commit describes a whole state, at one position of
//! the Raft log.
//!
//! The header records how much of the file is known to be durable. A bad commit before that point
//! is damage. One behind it is a write that a crash has interrupted.

use std::collections::BTreeMap;
use std::io::Read;
use std::ops::ControlFlow;
use std::sync::Arc;

use raft_storage::Access;

use super::checkpoint::{BadState, Checkpoint, StateRow};
use super::files::{Files, MANIFEST_FILE, StateFile, in_memory};
use super::segment::Extent;
use crate::codec::{Cursor, put_bytes, put_number};
use crate::error::StoreError;
use crate::tables::Tables;

const MAGIC: [u8; 8] = *b"KVSTATE\0";

/// The version of the format of the manifest and its segments. Earlier ones are those of
/// `state.redb`.
const FORMAT: u16 = 4;

/// The offsets of the parts of the header that change: the durable size with its checksum, and the
/// byte that asks the next start to check every value.
pub(super) const DURABLE_AT: u64 = 18;
const SUSPECT_AT: u64 = 30;
pub(super) const HEADER_BYTES: u64 = 31;

/// The checksum and the length in front of a commit.
pub(super) const FRONT_BYTES: u64 = 12;

/// The size of the commits of a new manifest.
const COMMIT_BYTES: usize = 1 << 20;

const STATE: u8 = 1;
const CHECKPOINT: u8 = 2;
const SEGMENT: u8 = 3;
const REMOVED: u8 = 4;
const GARBAGE: u8 = 5;
const JOURNAL_ROW: u8 = 6;
const JOURNAL_START: u8 = 7;

#[derive(Clone, Copy, Debug)]
pub(super) enum Item<'a> {
    State(&'a StateRow),
    /// Replaces [`Item::State`] if no table has changed.
    Checkpoint(Checkpoint),
    /// A segment is new, or has grown.
    Segment(Extent),
    /// The segment with this number is gone.
    Removed(u64),
    /// These records are garbage. The numbers ascend.
    Garbage(&'a [u64]),
    /// A row of the journal of the timed tables (clock, leases and write outcomes), with its
    /// number.
    JournalRow(u64, &'a [u8]),
    /// The rows before this one are no longer needed.
    JournalStart(u64),
}

#[derive(Debug, Default)]
pub(super) struct Commit(Vec<u8>);

impl Commit {
    pub(super) fn push(&mut self, item: Item<'_>) {
        let numbers = |numbers: &[u64]| {
            let mut bytes = Vec::new();
            for number in numbers {
                put_number(*number, &mut bytes);
            }
            bytes
        };

        let (kind, content) = match item {
            Item::State(state) => (STATE, state.encode()),
            Item::Checkpoint(checkpoint) => {
                (CHECKPOINT, StateRow { checkpoint, tables: Tables::default() }.encode())
            }
            Item::Segment(Extent { number, first, frame_bytes, list_bytes, checksum }) => {
                (SEGMENT, numbers(&[number, first, frame_bytes, list_bytes, checksum.into()]))
            }
            Item::Removed(number) => (REMOVED, numbers(&[number])),
            Item::Garbage([]) => return,
            Item::Garbage(seqs) => {
                let mut gaps = Vec::new();
                let mut last = 0;
                for &seq in seqs {
                    put_number(seq - last, &mut gaps);
                    last = seq;
                }
                (GARBAGE, gaps)
            }
            Item::JournalRow(number, row) => (JOURNAL_ROW, [&numbers(&[number]), row].concat()),
            Item::JournalStart(number) => (JOURNAL_START, numbers(&[number])),
        };

        self.0.push(kind);
        put_bytes(&content, &mut self.0);
    }
}

/// The sum of all commits, without the rows of the journal.
#[derive(Debug, Default)]
pub(super) struct Contents {
    pub(super) state: Option<StateRow>,
    /// By their numbers.
    pub(super) segments: BTreeMap<u64, Extent>,
    /// In no order. Some of the records may be in no segment any more.
    pub(super) garbage: Vec<u64>,
    /// Whether the last process has found damage.
    pub(super) is_suspect: bool,
}

/// Where a scan of the journal continues: at the row `row`, in the commit at `offset`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JournalPlace {
    offset: u64,
    row: u64,
}

impl JournalPlace {
    pub(crate) const FIRST: Self = Self { offset: HEADER_BYTES, row: 0 };
}

/// A manifest at one moment. Clones do not see later commits.
#[derive(Clone, Debug)]
pub(crate) struct Manifest {
    pub(crate) file: Arc<StateFile>,
    /// Random, and part of the names of the segments.
    pub(super) id: u32,
    /// The end of the last commit.
    pub(super) size_bytes: u64,
    /// The size that the header records as durable.
    durable_bytes: u64,
    /// The first row of the journal that is needed.
    pub(super) journal_start: u64,
}

impl Manifest {
    /// Creates a manifest without commits. It is of no use before [`finish`](Self::finish).
    pub(super) fn create(files: &Files, name: &str, id: u32) -> Result<Self, StoreError> {
        let file = Arc::new(files.create(name)?);
        let mut header = sealed([&MAGIC[..], &FORMAT.to_le_bytes(), &id.to_le_bytes()].concat());
        header.resize(in_memory(HEADER_BYTES), 0);
        file.write(&header, 0)?;
        Ok(Self { file, id, size_bytes: HEADER_BYTES, durable_bytes: 0, journal_start: 0 })
    }

    /// Adds an item to a new manifest. `commit` collects them until they are worth a write.
    pub(super) fn add(&mut self, commit: &mut Commit, item: Item<'_>) -> Result<(), StoreError> {
        commit.push(item);
        if commit.0.len() >= COMMIT_BYTES { self.append(&std::mem::take(commit)) } else { Ok(()) }
    }

    /// Makes a new manifest durable, with this last commit.
    pub(super) fn finish(&mut self, commit: &Commit) -> Result<(), StoreError> {
        self.append(commit)?;
        self.mark_durable()?;
        self.file.sync()
    }

    /// Makes a [finished](Self::finish) manifest with this name the current one.
    pub(super) fn put_in_place(&mut self, files: &Files, name: &str) -> Result<(), StoreError> {
        files.rename(name, MANIFEST_FILE)?;
        // Reopen the file, so that errors show its new name.
        self.file = Arc::new(files.open(MANIFEST_FILE, Access::Write)?);
        Ok(())
    }

    fn append(&mut self, commit: &Commit) -> Result<(), StoreError> {
        if commit.0.is_empty() {
            return Ok(());
        }

        let checksum = commit_checksum(self.id, self.size_bytes, &commit.0);
        let length = commit.0.len() as u64;
        let bytes = [&checksum.to_le_bytes()[..], &length.to_le_bytes(), &commit.0].concat();
        self.file.write(&bytes, self.size_bytes)?;
        self.size_bytes += bytes.len() as u64;
        Ok(())
    }

    /// Makes a commit durable. If the disk [is full](StoreError::is_full), nothing has changed.
    pub(super) fn commit(&mut self, commit: &Commit) -> Result<(), StoreError> {
        if let Err(error) = self.append(commit) {
            // All of a rejected write may have reached the disk. The caller will remove the
            // segments that it refers to, so no later start may find it.
            let undone = self.file.truncate(self.size_bytes).and_then(|()| self.file.sync());
            undone.map_err(StoreError::into_final)?;
            return Err(error);
        }

        self.file.sync().map_err(StoreError::into_final)?;
        // The header needs no sync: the old one only understates what is durable.
        self.mark_durable_if_possible()
    }

    /// Records in the header that all commits are durable.
    fn mark_durable(&mut self) -> Result<(), StoreError> {
        self.durable_bytes = self.size_bytes;
        self.file.write(&sealed(self.size_bytes.to_le_bytes().to_vec()), DURABLE_AT)
    }

    /// On a copy-on-write file system, even the header needs free space.
    fn mark_durable_if_possible(&mut self) -> Result<(), StoreError> {
        self.mark_durable().or_else(|error| if error.is_full() { Ok(()) } else { Err(error) })
    }

    /// Sets whether the next start reads every value.
    pub(super) fn set_suspect(&self, is_suspect: bool) -> Result<(), StoreError> {
        self.file.write(&[u8::from(is_suspect)], SUSPECT_AT)?;
        self.file.sync()
    }

    pub(super) fn read_id(file: &StateFile) -> Result<u32, StoreError> {
        let mut bytes = [0; 18];
        file.read(&mut bytes, 0)?;

        let mut fields = Cursor(unsealed(&bytes).unwrap_or_default());
        match (fields.array(), fields.array().map(u16::from_le_bytes), fields.array()) {
            (Some(MAGIC), Some(FORMAT), Some(id)) => Ok(u32::from_le_bytes(id)),
            (Some(MAGIC), Some(found), _) if found > FORMAT => {
                Err(StoreError::TooNew { file: file.path.clone(), found, known: FORMAT })
            }
            _ => Err(file.damaged("its header does not match its checksum")),
        }
    }

    /// Returns the parts of the header that change: the durable size, and whether it is suspect.
    fn read_marks(file: &StateFile) -> Result<(u64, bool), StoreError> {
        let mut header = [0; 13];
        file.read(&mut header, DURABLE_AT)?;

        let [durable @ .., suspect] = header;
        let durable = unsealed(&durable).and_then(|bytes| Cursor(bytes).array());
        let durable =
            durable.ok_or_else(|| file.damaged("its size does not match its checksum"))?;
        Ok((u64::from_le_bytes(durable), suspect != 0))
    }

    /// Reads the header and every commit through this handle of its file, and checks them.
    pub(super) fn verify(&self, file: Arc<StateFile>) -> Result<(), StoreError> {
        Self::read_id(&file)?;
        Self::read_marks(&file)?;
        let manifest = Self { file, ..self.clone() };
        manifest.for_each_item(HEADER_BYTES, |_, _, _| Ok(ControlFlow::Continue(()))).map(drop)
    }

    pub(super) fn open(files: &Files, name: &str) -> Result<(Self, Contents), StoreError> {
        let file = Arc::new(files.open(name, Access::Write)?);
        let id = Self::read_id(&file)?;
        let (durable_bytes, is_suspect) = Self::read_marks(&file)?;
        let size_bytes = file.size_bytes()?;

        let manifest = Self { file, id, size_bytes, durable_bytes, journal_start: 0 };
        let (manifest, contents) = manifest.read_commits()?;
        Ok((manifest, Contents { is_suspect, ..contents }))
    }

    /// Opens a manifest for reading and ignores its durable size. A bad commit then counts as the
    /// end of the file, not as damage.
    fn open_lenient(files: &Files, name: &str) -> Result<Self, StoreError> {
        let file = Arc::new(files.open(name, Access::Read)?);
        let id = Self::read_id(&file)?;
        let size_bytes = file.size_bytes()?;
        Ok(Self { file, id, size_bytes, durable_bytes: 0, journal_start: 0 })
    }

    /// Opens a manifest for reading, up to its first commit that is damaged or has the record with
    /// the number `limit`.
    pub(super) fn open_intact_part(
        files: &Files,
        name: &str,
        limit: u64,
    ) -> Result<(Self, Contents), StoreError> {
        let whole = Self::open_lenient(files, name)?;

        let mut commit_at = HEADER_BYTES;
        let end = whole.for_each_item(HEADER_BYTES, |offset, kind, content| {
            commit_at = offset;
            let is_later = matches!(kind, STATE | CHECKPOINT)
                && StateRow::decode(content.0).is_ok_and(|it| it.checkpoint.next_seq > limit);
            Ok(if is_later { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        });

        // After a bad sector, only the start of the last commit that was read is known.
        let end = end.or_else(|error| if error.is_damage() { Ok(commit_at) } else { Err(error) });
        Self { size_bytes: end?, ..whole }.read_commits()
    }

    /// Returns whether no commit is left out that the header vouches for.
    pub(super) fn is_whole(&self) -> bool {
        Self::read_marks(&self.file).is_ok_and(|(durable, _)| durable <= self.size_bytes)
    }

    fn read_commits(self) -> Result<(Self, Contents), StoreError> {
        let mut contents = Contents::default();
        let mut journal_start = 0;

        let size_bytes = self.for_each_item(HEADER_BYTES, |_, kind, mut content| {
            if kind == JOURNAL_START {
                journal_start = content.number().ok_or_else(|| self.invalid())?;
            } else {
                contents.add(kind, content).map_err(|bad| match bad {
                    BadState::Damaged => self.invalid(),
                    too_new @ BadState::TooNew(_) => too_new.in_file(&self.file.path),
                })?;
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok((Self { size_bytes, journal_start, ..self }, contents))
    }

    /// Copies the current manifest to the file `name`, up to its last intact commit whose segments
    /// all `exist`. Returns false if there is none, or nothing would be left out.
    pub(super) fn copy_usable_part(
        files: &Files,
        name: &str,
        mut exists: impl FnMut(u32, &Extent) -> bool,
    ) -> Result<bool, StoreError> {
        let old = Self::open_lenient(files, MANIFEST_FILE)?;
        let id = old.id;

        // Replay the commits, and remember the end of the last one that leaves a usable state.
        let mut contents = Contents::default();
        let mut commit_at = 0;
        let mut usable_bytes = None;
        let mut is_usable = |contents: &Contents| {
            contents.state.is_some() && contents.segments.values().all(|it| exists(id, it))
        };
        let end = old.for_each_item(HEADER_BYTES, |offset, kind, content| {
            let begins_commit = offset != commit_at;
            commit_at = offset;
            if begins_commit && is_usable(&contents) {
                usable_bytes = Some(offset);
            }
            if kind != JOURNAL_START {
                contents.add(kind, content).map_err(|_| old.invalid())?;
            }
            Ok(ControlFlow::Continue(()))
        })?;
        let usable_bytes = if is_usable(&contents) { Some(end) } else { usable_bytes };

        let is_whole = Self::read_marks(&old.file).is_ok_and(|(durable, _)| durable <= end);
        let Some(usable_bytes) = usable_bytes.filter(|bytes| *bytes < end || !is_whole) else {
            return Ok(false);
        };

        // The commits keep their id and their offsets, which their checksums cover.
        let mut new = Self::create(files, name, id)?;
        let mut bytes = Vec::new();
        while new.size_bytes < usable_bytes {
            bytes.resize(COMMIT_BYTES.min(in_memory(usable_bytes - new.size_bytes)), 0);
            old.file.read(&mut bytes, new.size_bytes)?;
            new.file.write(&bytes, new.size_bytes)?;
            new.size_bytes += bytes.len() as u64;
        }
        new.finish(&Commit::default()).map(|()| true)
    }

    fn invalid(&self) -> StoreError {
        self.file.damaged("it has an invalid commit")
    }

    /// Makes what was [opened](Self::open) durable, and drops an interrupted commit.
    pub(super) fn recover(&mut self) -> Result<(), StoreError> {
        self.file.truncate(self.size_bytes)?;
        if self.durable_bytes == self.size_bytes {
            return Ok(());
        }

        // After a killed process or a failed sync, the last commits may be in the page cache only,
        // and count as written there. Writing them again makes the sync reach the disk.
        let mut commits = vec![0; in_memory(self.size_bytes - self.durable_bytes)];
        self.file.read(&mut commits, self.durable_bytes)?;
        self.file.write(&commits, self.durable_bytes)?;
        self.file.sync()?;
        self.mark_durable_if_possible()
    }

    /// Passes the rows of the journal from `from` on to `take`, until that breaks. Returns the
    /// place of the row at which it did.
    pub(crate) fn for_each_row(
        &self,
        from: JournalPlace,
        mut take: impl FnMut(u64, &[u8]) -> Result<ControlFlow<()>, StoreError>,
    ) -> Result<Option<JournalPlace>, StoreError> {
        let mut stopped = None;
        self.for_each_item(from.offset, |offset, kind, mut content| {
            if kind != JOURNAL_ROW {
                return Ok(ControlFlow::Continue(()));
            }
            let row = content.number().ok_or_else(|| self.invalid())?;
            if row < from.row.max(self.journal_start) {
                return Ok(ControlFlow::Continue(()));
            }

            let flow = take(row, content.0)?;
            stopped = flow.is_break().then_some(JournalPlace { offset, row });
            Ok(flow)
        })?;
        Ok(stopped)
    }

    /// Passes each item from the commit at `offset` on to `take`: the offset of its commit, its
    /// kind and its content. Returns the end of the last commit that it has passed whole.
    fn for_each_item(
        &self,
        mut offset: u64,
        mut take: impl FnMut(u64, u8, Cursor<'_>) -> Result<ControlFlow<()>, StoreError>,
    ) -> Result<u64, StoreError> {
        let mut stream = self.file.stream(offset..self.size_bytes);
        let mut commit = Vec::new();
        let mut read =
            |bytes: &mut [u8]| stream.read_exact(bytes).map_err(|e| self.file.read_fault(e));

        while let Some(remaining) = self.size_bytes.checked_sub(offset + FRONT_BYTES) {
            let mut checksum = [0; 4];
            let mut length = [0; 8];
            read(&mut checksum)?;
            read(&mut length)?;
            let length = u64::from_le_bytes(length);
            if !(1..=remaining).contains(&length) {
                break;
            }

            commit.resize(in_memory(length), 0);
            read(&mut commit)?;
            if commit_checksum(self.id, offset, &commit) != u32::from_le_bytes(checksum) {
                break;
            }

            let mut items = Cursor(&commit);
            while let Some(kind) = items.byte() {
                let content = items.bytes().ok_or_else(|| self.invalid())?;
                if take(offset, kind, Cursor(content))?.is_break() {
                    return Ok(offset);
                }
            }
            offset += FRONT_BYTES + length;
        }

        // A bad commit is an interrupted write, unless the header says that it was durable.
        if offset < self.durable_bytes {
            let what = format!("the commit at byte {offset} is missing or has a wrong checksum");
            return Err(self.file.damaged(what));
        }
        Ok(offset)
    }
}

impl Contents {
    fn add(&mut self, kind: u8, mut content: Cursor<'_>) -> Result<(), BadState> {
        let bytes = content.0;
        let mut number = || content.number().ok_or(BadState::Damaged);

        match kind {
            STATE => self.state = Some(StateRow::decode(bytes)?),
            CHECKPOINT => {
                let state = self.state.as_mut().ok_or(BadState::Damaged)?;
                state.checkpoint = StateRow::decode(bytes)?.checkpoint;
            }
            SEGMENT => {
                let extent = Extent {
                    number: number()?,
                    first: number()?,
                    frame_bytes: number()?,
                    list_bytes: number()?,
                    checksum: number()?.try_into().map_err(|_| BadState::Damaged)?,
                };
                self.segments.insert(extent.number, extent);
            }
            REMOVED => _ = self.segments.remove(&number()?),
            GARBAGE => {
                let mut seq = 0_u64;
                while !content.is_empty() {
                    let next = content.number().and_then(|gap| seq.checked_add(gap));
                    seq = next.ok_or(BadState::Damaged)?;
                    self.garbage.push(seq);
                }
            }
            JOURNAL_ROW => {}
            _ => return Err(BadState::Damaged),
        }
        Ok(())
    }
}

/// Covers the place of a commit too, so that no copy of one is valid elsewhere.
pub(super) fn commit_checksum(id: u32, offset: u64, commit: &[u8]) -> u32 {
    let place = [&id.to_le_bytes()[..], &offset.to_le_bytes()].concat();
    crc32c::crc32c_append(crc32c::crc32c(&place), commit)
}

/// Appends the checksum of some fields.
fn sealed(mut fields: Vec<u8>) -> Vec<u8> {
    fields.extend_from_slice(&crc32c::crc32c(&fields).to_le_bytes());
    fields
}

/// Returns the fields if they match the checksum behind them.
fn unsealed(bytes: &[u8]) -> Option<&[u8]> {
    let (fields, checksum) = bytes.split_last_chunk()?;
    (crc32c::crc32c(fields) == u32::from_le_bytes(*checksum)).then_some(fields)
}
