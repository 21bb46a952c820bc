//! The state of releases up to 0.1.1, which is one `redb` database: how it becomes today's files,
//! and the way back.
//!
//! If a directory has that database, it is the state, also beside a manifest. So a conversion in
//! either direction takes effect with a single change of the directory, and a crash leaves one
//! complete state.
//!
//! Beside today's files stands a *fence* of the same name: a database whose only row has a newer
//! format. Releases before 0.1.2 refuse to start on it. Without it, they would rebuild a state from
//! a log whose entries they may not understand.
//!
//! `read` and `write` have its tables. `storage` connects the database to a file.

mod read;
mod storage;
mod write;

use std::path::Path;

use raft_storage::{Access, FileDisk};
use redb::TableDefinition;

use self::read::Database;
use crate::error::StoreError;
use crate::store::{Options, Store};
use crate::value_log::{
    Draft, FRAMES_PER_LIST, Files, MANIFEST_FILE, Position, StateDisk, StateFile, directory,
    frame_bytes, lock, stored_state,
};

pub const FILE: &str = "state.redb";

/// The name of a new database until it is complete.
const NEW_FILE: &str = "state.redb.new";

/// The file in which releases up to 0.1.1 receive a snapshot.
const SNAPSHOT_FILE: &str = "state.redb.snapshot";

/// The highest feature level that releases up to 0.1.1 know.
pub const FEATURE_LEVEL: u32 = 3;

/// The format in the state row of the fence, and a size that a fence never exceeds.
const FENCE_FORMAT: u16 = 4;
const MAX_FENCE_BYTES: u64 = 4 << 20;

/// The space for what the estimate of a conversion leaves out, such as the fence.
const SPARE_BYTES: u64 = 2 << 20;

type Table = TableDefinition<'static, u64, &'static [u8]>;

/// Blocks of records, by the number of the first.
const RECORDS: Table = Table::new("records");

/// Bitmaps of garbage, for [`BITMAP_RECORDS`] records each.
const GARBAGE_BITMAPS: Table = Table::new("dead");
const BITMAP_RECORDS: u64 = 1024;

/// Lists of the garbage that the bitmaps do not have yet.
const GARBAGE_LISTS: Table = Table::new("died");

const JOURNAL: Table = Table::new("journal");

/// The state row, at key 0.
const STATE: Table = Table::new("state");

/// The checksum at the start of every row except the state row.
fn checksum(key: u64, content: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(&key.to_le_bytes()), content).to_le_bytes()
}

/// Returns whether the state in `dir` is a database. One that cannot be read counts too.
pub fn is_in(dir: &Path) -> bool {
    FileDisk::existing(dir).is_ok_and(|disk| has_database(&Files::new(disk)).unwrap_or(true))
}

fn has_database(files: &Files) -> Result<bool, StoreError> {
    if !files.has(FILE)? {
        return Ok(false);
    }
    if files.open(FILE, Access::Read)?.size_bytes()? > MAX_FENCE_BYTES {
        return Ok(true);
    }

    match Database::open(files) {
        Err(StoreError::TooNew { found: FENCE_FORMAT, .. }) => Ok(false),
        // Most likely a fence. If not, the manifest is older, and the log must still reach it.
        Err(StoreError::Damaged { .. }) if files.has(MANIFEST_FILE)? => Ok(false),
        opened => opened.map(|_| true),
    }
}

/// Opens the database, unless today's files are ahead of it. No interrupted conversion leaves that,
/// but somebody who puts an old copy back does.
fn open_unless_outdated(files: &Files) -> Result<Database, StoreError> {
    let database = Database::open(files)?;
    let index = database.state.checkpoint.position.index;
    if stored_state(files).is_some_and(|(state, _)| state.checkpoint.position.index > index) {
        return Err(StoreError::Outdated { file: files.path(FILE) });
    }
    Ok(database)
}

/// Keeps releases before 0.1.2 from starting in `dir`, which must have a store that is open. On a
/// full disk, that is left to a later call.
pub fn fence(dir: &Path) -> Result<(), StoreError> {
    let files = Files::new(directory(dir)?);
    if files.has(FILE)? {
        return Ok(());
    }

    match put_in_place(&files, write::fence) {
        Err(error) if error.is_full() => Ok(()),
        result => result,
    }
}

/// Writes a database, and lets it replace the current one atomically.
fn put_in_place(
    files: &Files,
    write: impl FnOnce(StateFile) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    if let Err(error) = write(files.create(NEW_FILE)?) {
        files.remove(NEW_FILE)?;
        return Err(error);
    }
    files.rename(NEW_FILE, FILE)
}

/// Returns the position of the database in `dir`, and changes nothing.
pub fn position(dir: &Path) -> Result<Position, StoreError> {
    Ok(Database::open(&Files::new(directory(dir)?))?.state.checkpoint.position)
}

/// Converts the database in `dir`, if there is one. [`Store::open`] does the same without reporting
/// `progress`, which gets a percentage now and then.
///
/// # Errors
///
/// If the database is damaged, or the disk fails or is too small. The database is unchanged then.
pub fn convert(dir: &Path, progress: impl FnMut(u64)) -> Result<(), StoreError> {
    let files = Files::new(directory(dir)?);
    let _lock = lock(dir)?;
    convert_files(&files, progress)
}

pub(crate) fn convert_files(files: &Files, progress: impl FnMut(u64)) -> Result<(), StoreError> {
    if !has_database(files)? {
        return Ok(());
    }
    let database = open_unless_outdated(files)?;

    // Whatever an interrupted attempt has left would take the space of this one.
    Draft::remove(files)?;
    remove_current(files)?;
    [NEW_FILE, SNAPSHOT_FILE].iter().try_for_each(|name| files.remove(name))?;

    let free_bytes = files.free_bytes();
    let no_space =
        |needed_bytes| StoreError::NoSpaceToConvert { file: files.path(FILE), needed_bytes };
    // The exact amount takes another pass over the database.
    if free_bytes < 2 * database.size_bytes + SPARE_BYTES {
        let needed_bytes = converted_bytes(&database)?;
        if free_bytes < needed_bytes {
            return Err(no_space(needed_bytes));
        }
    }

    match copy(&database, files, progress) {
        // A quota is not part of the free space that a disk reports.
        Err(error) if error.is_full() => {
            Draft::remove(files)?;
            remove_current(files)?;
            Err(no_space(converted_bytes(&database)?))
        }
        copied => copied,
    }
}

fn copy(
    database: &Database,
    files: &Files,
    mut progress: impl FnMut(u64),
) -> Result<(), StoreError> {
    let mut draft = Draft::begin(files)?;
    database.for_each_record(&mut progress, |seq, record| draft.add_record(seq, record))?;
    database.for_each_row(|number, row| draft.add_row(number, row))?;
    draft.finish(&database.state)?;

    Draft::put_in_place(files)?;
    put_in_place(files, write::fence)
}

/// Returns an upper limit for the size of the converted state.
fn converted_bytes(database: &Database) -> Result<u64, StoreError> {
    let mut bytes = 0;
    let mut count = |number, content: &[u8]| {
        bytes += frame_bytes(number, content.len() as u64);
        Ok(())
    };

    database.for_each_record(|_| {}, &mut count)?;
    database.for_each_row(&mut count)?;
    Ok(bytes + bytes / FRAMES_PER_LIST + SPARE_BYTES)
}

/// Removes today's files, beside a database.
fn remove_current(files: &Files) -> Result<(), StoreError> {
    files.remove(MANIFEST_FILE)?;
    files.remove_segments(|_, _| true)
}

/// Rewrites the state in `dir` as a database that releases up to 0.1.1 open. Returns `false` if it
/// is one already.
///
/// # Errors
///
/// If there is no state, if its feature level is above [`FEATURE_LEVEL`], or if the disk fails or
/// is too small. The state is unchanged then.
pub fn downgrade(dir: &Path) -> Result<bool, StoreError> {
    let disk = directory(dir)?;
    let _lock = lock(dir)?;
    downgrade_on(disk)
}

/// As [`downgrade`], for tests that simulate the disk.
pub fn downgrade_on(disk: impl StateDisk) -> Result<bool, StoreError> {
    let files = Files::new(disk.clone());
    let is_needed = !has_database(&files)?;
    if is_needed {
        if !files.has(MANIFEST_FILE)? {
            return Err(StoreError::damaged(&files.path(MANIFEST_FILE), "it is missing"));
        }

        let store = Store::open_on(disk, &Options::default())?;
        let level = store.cluster().feature_level;
        let snapshot = store.snapshot();
        drop(store);

        if level > FEATURE_LEVEL {
            return Err(StoreError::CannotDowngrade(level));
        }
        if let Some(snapshot) = snapshot {
            put_in_place(&files, |file| write::write(&snapshot, file))?;
        }
    } else if files.has(MANIFEST_FILE)? {
        open_unless_outdated(&files)?;
    }

    // An earlier attempt may have been killed before its rename was durable.
    files.sync()?;
    Draft::remove(&files)?;
    remove_current(&files)?;
    Ok(is_needed)
}

fn fault(file: &Path, error: impl Into<redb::Error>) -> StoreError {
    use std::io::ErrorKind::{InvalidData, UnexpectedEof};
    match error.into() {
        // Those two mean that the file ends early, or does not begin as a database.
        redb::Error::Io(source) if !matches!(source.kind(), UnexpectedEof | InvalidData) => {
            StoreError::system(file, source)
        }
        // The database rejects every operation after its first error. The file may be intact.
        redb::Error::PreviousIo => {
            StoreError::system(file, std::io::Error::other("an earlier attempt failed"))
        }
        other => StoreError::damaged(file, other.to_string()),
    }
}
