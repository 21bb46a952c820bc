//! Converts the state of releases up to 0.1.1, which is one `redb` database, to today's files.
//!
//! If a directory has that database, it is the state, also beside a manifest. So a conversion takes
//! effect when it removes the database, and a crash leaves one complete state.
//!
//! Later releases up to 0.5.0 have left a *fence* of the same name: a database whose only row has a
//! newer format. It has no data, and is deleted.
//!
//! `read` has the tables. `storage` connects the database to a file. Apart from the conversion,
//! `rules` applies the log entries of old feature levels, and `root` repairs a table of users.

mod read;
mod root;
mod rules;
mod storage;

use std::path::Path;

use raft_storage::{Access, FileDisk};
use redb::TableDefinition;

use self::read::Database;
pub(crate) use self::rules::Rules;
use crate::error::StoreError;
use crate::value_log::{
    Draft, FRAMES_PER_LIST, Files, MANIFEST_FILE, Position, directory, frame_bytes, lock,
    stored_state,
};

pub const FILE: &str = "state.redb";

/// An incomplete database, and a snapshot that was being received.
const TEMPORARY_FILES: [&str; 2] = ["state.redb.new", "state.redb.snapshot"];

/// The format in the state row of the fence, and a size that a fence never exceeds.
const FENCE_FORMAT: u16 = 4;
const MAX_FENCE_BYTES: u64 = 4 << 20;

/// The space for what the estimate of a conversion leaves out.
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

/// What the [`FILE`] of a directory is.
enum Found {
    Nothing,
    Fence,
    Database,
}

/// Returns whether the state in `dir` is a database. One that cannot be read counts too.
pub fn is_in(dir: &Path) -> bool {
    let is_database = |disk| matches!(examine(&Files::new(disk)), Ok(Found::Database) | Err(_));
    FileDisk::existing(dir).is_ok_and(is_database)
}

fn examine(files: &Files) -> Result<Found, StoreError> {
    if !files.has(FILE)? {
        return Ok(Found::Nothing);
    }
    if files.open(FILE, Access::Read)?.size_bytes()? > MAX_FENCE_BYTES {
        return Ok(Found::Database);
    }

    match Database::open(files) {
        Err(StoreError::TooNew { found: FENCE_FORMAT, .. }) => Ok(Found::Fence),
        // Most likely a fence, but that is too uncertain to delete it. If it is none, the manifest
        // is older, and the log must still reach it.
        Err(StoreError::Damaged { .. }) if files.has(MANIFEST_FILE)? => Ok(Found::Nothing),
        opened => opened.map(|_| Found::Database),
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

/// Returns the position of the database in `dir`, and changes nothing.
pub fn position(dir: &Path) -> Result<Position, StoreError> {
    Ok(Database::open(&Files::new(directory(dir)?))?.state.checkpoint.position)
}

/// Converts the database in `dir`, if there is one. [`Store::open`](crate::Store::open) does the
/// same without reporting `progress`, which gets a percentage now and then.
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
    match examine(files)? {
        Found::Nothing => Ok(()),
        Found::Fence => files.remove(FILE),
        Found::Database => {
            convert_database(files, progress)?;
            files.remove(FILE)?;
            files.sync()
        }
    }
}

/// Writes today's files beside the database.
fn convert_database(files: &Files, progress: impl FnMut(u64)) -> Result<(), StoreError> {
    let database = open_unless_outdated(files)?;

    // Whatever an interrupted attempt has left would take the space of this one.
    Draft::remove(files)?;
    remove_current(files)?;
    TEMPORARY_FILES.iter().try_for_each(|name| files.remove(name))?;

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

    Draft::put_in_place(files)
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
