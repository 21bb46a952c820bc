//! [`StateFile`]: the state in a file, with the position in the log at which it was saved.
//!
//! ```text
//! frame   0: format version, term, index, voters, outgoing voters, learners, recorded members;
//!            since 0.1.2, then the cluster id and the feature level;
//!            since 0.1.3, then whether the log begins with the first state;
//!            after 0.1.3, for a database, then the digest and the size of that state
//! frames   : 0, then up to 256 KiB of the state
//! last one : 1, then the length of the state in bytes
//! ```
//!
//! Every frame has a checksum (`wire::frame`). A file is written beside the old one, and takes its
//! place when it is durable. For another node, the bytes of the file are cut into pieces.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use durable_fs::{AtomicWrite, path_error};
use raft_core::{ClusterConfig, Index, NodeId, Position, Snapshot, Term};
use raft_driver::replica::ClusterVersion;
use raft_driver::{SnapshotError, SnapshotFiles};
use raft_net_tcp::SnapshotSource;
use serde::{Deserialize, Serialize};
use wire::codec;
use wire::frame::{FrameReader, write_frame};

use super::levels::{WRITERS, raised};
use super::member::{self, Records};

/// The version of this format.
const VERSION: u32 = 1;

/// The size of a piece of the state, in the file and on the network.
const PIECE_BYTES: usize = 256 << 10;

/// A file is synced in steps of this size. One large sync would delay those of the log for long.
const SYNC_BYTES: u64 = 8 << 20;

/// More than a frame can have: its metadata is small.
const MAX_FRAME_BYTES: usize = 2 * wire::codec::MAX_METADATA_BYTES;

/// Version, term, index, voters, outgoing voters, learners, recorded members.
type Header = (u32, u64, u64, Vec<u64>, Option<Vec<u64>>, Vec<u64>, Vec<member::Row>);

/// The kinds of frames behind the header.
const DATA: u8 = 0;
const END: u8 = 1;

/// The file of a state, and the one that arrives from another node.
#[derive(Clone, Debug)]
pub(crate) struct StateFile {
    path: PathBuf,
    /// Where the file is written, until it is complete. A backup gets a unique name instead,
    /// because no lock keeps others from writing to the same path.
    new: Option<PathBuf>,
}

impl StateFile {
    /// The file of the state in this directory.
    pub(crate) fn new(dir: &Path) -> Self {
        Self { path: dir.join("state"), new: Some(dir.join("state.new")) }
    }

    /// A file of the same format elsewhere: a backup.
    pub(crate) fn at(path: &Path) -> Self {
        Self { path: path.to_owned(), new: None }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The file that arrives from another node.
    pub(crate) fn incoming(&self) -> PathBuf {
        self.path.with_extension("incoming")
    }

    /// Saves a state, and returns its size in bytes. `write` writes it.
    pub(crate) fn save(
        &self,
        checkpoint: &Checkpoint,
        write: impl FnOnce(&mut StateWriter) -> io::Result<()>,
    ) -> io::Result<u64> {
        let draft = self.draft(checkpoint, write)?;
        let size_bytes = draft.size_bytes;
        draft.commit().map(|()| size_bytes)
    }

    /// Writes a state beside the old one.
    pub(crate) fn draft(
        &self,
        checkpoint: &Checkpoint,
        write: impl FnOnce(&mut StateWriter) -> io::Result<()>,
    ) -> io::Result<Draft> {
        let file = AtomicWrite::new(&self.path, 0o600);
        let file = match &self.new {
            Some(new) => file.temporary(new),
            None => file.unique_temporary(),
        };

        let mut writer = StateWriter::create(file.begin()?, checkpoint)?;
        write(&mut writer)?;
        writer.finish()
    }

    /// Removes the file, if there is one.
    pub(crate) fn remove(&self) -> io::Result<()> {
        remove(&self.path)
    }

    pub(crate) fn open_existing(&self) -> io::Result<StateReader> {
        StateReader::open(&self.path)
    }

    /// Opens the saved state. `None` if there is none.
    pub(crate) fn open(&self) -> io::Result<Option<StateReader>> {
        match self.open_existing() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            opened => opened.map(Some),
        }
    }

    /// Opens the state that has arrived from another node.
    pub(crate) fn open_incoming(&self) -> io::Result<StateReader> {
        let path = self.incoming();
        StateReader::open(&path).map_err(|error| path_error("read", path, error))
    }

    /// Puts the state that has arrived in the place of the old one.
    pub(crate) fn install_incoming(&self) -> io::Result<()> {
        durable_fs::rename(self.incoming(), &self.path)
            .map_err(|error| path_error("replace", &self.path, error))
    }

    /// Returns the saved state for another node. `is_damaged` is set if reading it fails.
    pub(crate) fn pieces(&self, is_damaged: Arc<AtomicBool>) -> io::Result<(Snapshot, Pieces)> {
        let reader = self.open_existing()?;
        // The open file keeps its contents, even if a later save replaces it.
        let pieces = Pieces {
            path: self.path.clone(),
            file: reader.file.into_inner(),
            frames: FrameReader::new(MAX_FRAME_BYTES),
            next_to_check: 0,
            is_complete: false,
            is_damaged,
        };
        Ok((reader.checkpoint.at, pieces))
    }
}

/// A state file that has not replaced the old one yet. Dropping it frees its disk space.
#[derive(Debug)]
pub(crate) struct Draft {
    file: durable_fs::Draft<'static>,
    /// The size of the state, without the frames around it.
    pub(crate) size_bytes: u64,
}

impl Draft {
    pub(crate) fn open(&self) -> io::Result<StateReader> {
        StateReader::open(self.file.temporary())
            .map_err(|error| path_error("read", self.file.temporary(), error))
    }

    /// Replaces the old file, durably.
    pub(crate) fn commit(self) -> io::Result<()> {
        self.file.commit().map(drop)
    }
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(path_error("remove", path, error))
        }
        _ => Ok(()),
    }
}

/// The position of a state in the log, with the node's own data there.
#[derive(Clone, Debug)]
pub(crate) struct Checkpoint {
    /// The last applied position, and the members there.
    pub(crate) at: Snapshot,
    pub(crate) records: Records,
    /// `None` in a file of a release before 0.1.2.
    pub(crate) cluster_id: Option<u64>,
    pub(crate) feature_level: u32,
    /// Whether a node may replay the whole log, because that describes the application's initial
    /// state.
    pub(crate) is_first_state_logged: bool,
    /// The database with which the cluster began, if that is recorded.
    pub(crate) first_database: Option<StateSummary>,
}

/// What two states are compared by, if they are on different nodes.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct StateSummary {
    pub(crate) digest: u64,
    pub(crate) size_bytes: u64,
}

impl Checkpoint {
    /// The checkpoint of a new cluster with these members.
    pub(crate) fn at_the_beginning(cluster_id: u64, members: ClusterConfig) -> Self {
        let at = Snapshot { at: Position::ORIGIN, cluster: Arc::new(members) };
        Self {
            at,
            records: Records::default(),
            cluster_id: Some(cluster_id),
            feature_level: 0,
            is_first_state_logged: false,
            first_database: None,
        }
    }

    pub(crate) fn index(&self) -> Index {
        self.at.at.index
    }

    /// Returns the version in force. The recorded level may be lower than that of every member.
    pub(crate) fn version(&self) -> ClusterVersion {
        let feature_level = raised(self.feature_level, WRITERS);
        ClusterVersion { feature_level, timeline: self.records.timeline() }
    }

    pub(crate) fn encode(&self) -> io::Result<Vec<u8>> {
        let ids = |ids: &BTreeSet<NodeId>| ids.iter().map(|id| id.get()).collect::<Vec<_>>();
        let Snapshot { at, cluster } = &self.at;
        let header: Header = (
            VERSION,
            at.term.get(),
            at.index.get(),
            ids(&cluster.voters),
            cluster.outgoing.as_ref().map(ids),
            ids(&cluster.learners),
            self.records.to_rows(),
        );

        let mut bytes = Vec::new();
        let all = (header, self.cluster_id, self.feature_level, self.is_first_state_logged);
        codec::encode(&mut bytes, &all).map_err(io::Error::other)?;
        if let Some(summary) = &self.first_database {
            codec::encode(&mut bytes, summary).map_err(io::Error::other)?;
        }
        Ok(bytes)
    }

    pub(crate) fn decode(bytes: &[u8]) -> io::Result<Self> {
        let (header, rest): (Header, _) = codec::decode(bytes).map_err(invalid)?;
        let (version, term, index, voters, outgoing, learners, records) = header;
        if version != VERSION {
            return Err(invalid(format!(
                "it has format {version}, but this program supports only format 1"
            )));
        }

        // Each release has appended fields, so an older file ends earlier.
        let ((cluster_id, feature_level), rest) = if rest.is_empty() {
            ((None, 0), rest)
        } else {
            codec::decode(rest).map_err(invalid)?
        };
        let is_first_state_logged = rest.first() == Some(&1);
        let first_database = match rest {
            [] | [_] => None,
            [_, summary @ ..] => Some(codec::decode(summary).map_err(invalid)?.0),
        };

        let ids = |ids: Vec<u64>| ids.into_iter().map(NodeId::new).collect();
        let cluster = ClusterConfig {
            voters: ids(voters),
            outgoing: outgoing.map(ids),
            learners: ids(learners),
        };
        let at = Position::new(Term::new(term), Index::new(index));
        let at = Snapshot { at, cluster: Arc::new(cluster) };
        let records = Records::from_rows(records);
        Ok(Self { at, records, cluster_id, feature_level, is_first_state_logged, first_database })
    }
}

/// Writes a state into frames.
#[derive(Debug)]
pub(crate) struct StateWriter {
    file: BufWriter<durable_fs::Draft<'static>>,
    piece: Vec<u8>,
    frame: Vec<u8>,
    length_bytes: u64,
}

impl StateWriter {
    fn create(file: durable_fs::Draft<'static>, checkpoint: &Checkpoint) -> io::Result<Self> {
        let file = BufWriter::new(file);
        let mut writer = Self { file, piece: Vec::new(), frame: Vec::new(), length_bytes: 0 };
        writer.write_frame(&(), &checkpoint.encode()?)?;
        Ok(writer)
    }

    fn write_frame(&mut self, metadata: &impl Serialize, raw: &[u8]) -> io::Result<()> {
        self.frame.clear();
        write_frame(&mut self.frame, metadata, &[raw]).map_err(io::Error::other)?;
        self.file.write_all(&self.frame)
    }

    fn end_piece(&mut self) -> io::Result<()> {
        let piece = std::mem::take(&mut self.piece);
        self.length_bytes += piece.len() as u64;
        self.write_frame(&DATA, &piece)?;
        self.piece = piece;
        self.piece.clear();

        if self.length_bytes > 0 && self.length_bytes.is_multiple_of(SYNC_BYTES) {
            self.file.get_ref().sync()?;
        }
        Ok(())
    }

    fn finish(mut self) -> io::Result<Draft> {
        self.end_piece()?;
        self.write_frame(&(END, self.length_bytes), &[])?;
        let file = self.file.into_inner().map_err(io::IntoInnerError::into_error)?;
        Ok(Draft { file, size_bytes: self.length_bytes })
    }
}

impl Write for StateWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let free_bytes = PIECE_BYTES - self.piece.len();
        let taken = free_bytes.min(bytes.len());
        self.piece.extend_from_slice(&bytes[..taken]);
        if self.piece.len() == PIECE_BYTES {
            self.end_piece()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads a state back, and checks every byte.
#[derive(Debug)]
pub(crate) struct StateReader {
    pub(crate) checkpoint: Checkpoint,
    file: BufReader<File>,
    frames: FrameReader,
    piece: Vec<u8>,
    /// The offset of the first unread byte in `piece`.
    start: usize,
    length_bytes: u64,
    is_over: bool,
}

impl StateReader {
    fn open(path: &Path) -> io::Result<Self> {
        let mut file = BufReader::new(File::open(path)?);
        let mut frames = FrameReader::new(MAX_FRAME_BYTES);
        let checkpoint = Checkpoint::decode(&next_frame(&mut frames, &mut file)?)?;
        Ok(Self {
            checkpoint,
            file,
            frames,
            piece: Vec::new(),
            start: 0,
            length_bytes: 0,
            is_over: false,
        })
    }

    /// Reads on to the end. Returns the length of the whole state in bytes.
    pub(crate) fn finish(mut self) -> io::Result<u64> {
        io::copy(&mut self, &mut io::sink())?;
        Ok(self.length_bytes)
    }

    fn next_piece(&mut self) -> io::Result<()> {
        let frame = next_frame(&mut self.frames, &mut self.file)?;
        match codec::decode(&frame).map_err(invalid)? {
            (DATA, piece) => {
                self.length_bytes += piece.len() as u64;
                self.piece = piece.to_vec();
                self.start = 0;
            }
            (END, length) => {
                let length: u64 = codec::decode_all(length).map_err(invalid)?;
                if length != self.length_bytes {
                    return Err(invalid("part of it is missing"));
                }
                self.is_over = true;
            }
            (kind, _) => return Err(invalid(format!("it has a frame of unknown kind {kind}"))),
        }
        Ok(())
    }
}

impl Read for StateReader {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        while self.start == self.piece.len() && !self.is_over {
            self.next_piece()?;
        }

        let rest = &self.piece[self.start..];
        let count = rest.len().min(to.len());
        to[..count].copy_from_slice(&rest[..count]);
        self.start += count;
        Ok(count)
    }
}

fn next_frame(frames: &mut FrameReader, file: &mut impl Read) -> io::Result<Vec<u8>> {
    loop {
        if let Some(frame) = frames.next_frame().map_err(invalid)? {
            return Ok(frame.to_vec());
        }
        if frames.fill(file)? == 0 {
            return Err(invalid("it is truncated"));
        }
    }
}

fn invalid(why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// The bytes of a saved state, in pieces for another node. They are checked on the way: the
/// receiver would reject a damaged file again and again, and this node would not know why.
#[derive(Debug)]
pub(crate) struct Pieces {
    path: PathBuf,
    file: File,
    frames: FrameReader,
    next_to_check: u64,
    /// Whether the last checked frame ends the state.
    is_complete: bool,
    is_damaged: Arc<AtomicBool>,
}

impl Pieces {
    fn read(&mut self, number: u64) -> io::Result<Vec<u8>> {
        let mut piece = vec![0; PIECE_BYTES];
        let mut length = 0;
        while length < piece.len() {
            let offset = number * PIECE_BYTES as u64 + length as u64;
            match self.file.read_at(&mut piece[length..], offset) {
                Ok(0) => break,
                Ok(count) => length += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        piece.truncate(length);

        // Each piece is checked only once, although it is read again after a broken connection.
        if number == self.next_to_check {
            self.next_to_check += 1;
            self.check(&piece)?;
        }
        Ok(piece)
    }

    fn check(&mut self, mut piece: &[u8]) -> io::Result<()> {
        if piece.is_empty() && !self.is_complete {
            return Err(invalid("it is truncated"));
        }

        while !piece.is_empty() {
            self.frames.fill(&mut piece)?;
            while let Some(frame) = self.frames.next_frame().map_err(invalid)? {
                // The header begins with the same byte, but is longer.
                self.is_complete = matches!(frame, [END, length @ ..] if length.len() == 8);
            }
        }
        Ok(())
    }
}

impl SnapshotSource for Pieces {
    fn piece(&mut self, number: u64) -> Result<Option<Vec<u8>>, String> {
        let piece = self.read(number).map_err(|error| {
            self.is_damaged.store(true, Ordering::Relaxed);
            format!("the saved state cannot be read from {}: {error}", self.path.display())
        })?;
        Ok(Some(piece).filter(|piece| !piece.is_empty()))
    }
}

/// A state that is arriving.
#[derive(Debug)]
pub(crate) struct Arriving {
    file: File,
    next_piece: u64,
}

impl SnapshotFiles for StateFile {
    type Partial = Arriving;
    type Complete = ();

    fn begin(&self) -> Result<Arriving, SnapshotError> {
        let file = File::create(self.incoming()).map_err(|error| self.snapshot_error(error))?;
        Ok(Arriving { file, next_piece: 0 })
    }

    fn take(&self, arriving: &mut Arriving, piece: &[u8]) -> Result<u64, SnapshotError> {
        arriving.file.write_all(piece).map_err(|error| self.snapshot_error(error))?;
        arriving.next_piece += 1;
        Ok(arriving.next_piece)
    }

    fn finish(&self, arriving: Arriving, announced: &Snapshot) -> Result<(), SnapshotError> {
        arriving.file.sync_all().map_err(|error| self.snapshot_error(error))?;

        let reader =
            StateReader::open(&self.incoming()).map_err(|error| self.snapshot_error(error))?;
        let at = reader.checkpoint.at.clone();
        reader.finish().map_err(|error| self.snapshot_error(error))?;

        if at != *announced {
            let why = format!("it holds {at:?}, but was announced as {announced:?}");
            return Err(SnapshotError::Refused(why));
        }
        Ok(())
    }

    fn remove_partial(&self) -> Result<(), String> {
        remove(&self.incoming()).map_err(|error| error.to_string())
    }
}

impl StateFile {
    fn snapshot_error(&self, error: io::Error) -> SnapshotError {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                SnapshotError::NoRoom { file: self.incoming(), source: Arc::new(error) }
            }
            _ => SnapshotError::Refused(format!(
                "the snapshot cannot be received in {}: {error}",
                self.incoming().display()
            )),
        }
    }
}
