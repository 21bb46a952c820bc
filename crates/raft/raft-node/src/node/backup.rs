//! Backups, new clusters from a backup, and backups from the directory of a stopped node.
//!
//! A backup has the format of the state file. A restored node starts like one that lost power after
//! installing a snapshot: its state is ahead of its empty log, which then begins after it.

use std::path::{Path, PathBuf};
use std::sync::mpsc::sync_channel;
use std::{fmt, io};

use log::warn;
use raft_core::{ClusterConfig, Index, Position, Term};
use raft_driver::Problem;
use raft_driver::replica::RequestError;
use raft_storage::{FileDisk, Log, META_FILE, Options, Recovered, skip_damage};

use super::member::{Member, Records, TIMELINE};
use super::replicated::Replicated;
use super::save::{ReadBack, Save, Saved};
use super::saved_state::{Checkpoint, StateFile};
use super::settings::Settings;
use super::{Node, lock};
use crate::state::store::StateStore;
use crate::state::task::Cancellation;

/// The size of one read of the log.
const READ_BYTES: usize = 4 << 20;

impl<S: StateStore> Node<S> {
    /// Writes a backup that has every command that completed before this call, and returns its last
    /// index. It works on any node. The file appears only when it is complete and durable, and
    /// only its owner can read it. Concurrent backups of one node take turns. A crash may
    /// leave an unfinished file beside it, whose name ends in `.new`.
    ///
    /// With a [background view](crate::View), the calling thread writes it while commands continue.
    /// [`Settings::timeout`] covers only the time until the writing begins.
    ///
    /// # Errors
    ///
    /// If there is no leader, or the file cannot be written or
    /// [read back](Settings::checks_saves). An earlier file at this path then stays in place.
    pub fn backup(&self, path: impl AsRef<Path>) -> Result<Index, BackupError> {
        let path = path.as_ref();
        // Backups take turns, so that an earlier one cannot replace a later one.
        let _turn = lock(&self.backups);

        let file = StateFile::at(path);
        let reads_back = self.checks_saves;
        let (sender, begun) = sync_channel(1);
        let read = self.read_replicated(move |replicated| {
            _ = sender.send(Save::begin(replicated, file, reads_back));
        });
        let read = read.wait();

        // The channel is closed if the closure never runs. Otherwise it may outlast the timeout.
        let Ok(save) = begun.recv() else {
            return Err(BackupError::Request(read.err().unwrap_or(RequestError::Panicked)));
        };
        let saved = save.and_then(|save| save.finish(&Cancellation::default()));
        let Saved { index, read_back, .. } = saved.map_err(in_file(path))?;

        match read_back {
            ReadBack::Skipped | ReadBack::Equal => {}
            ReadBack::Different => self.problems.report(&Problem::SaveDiffers),
            ReadBack::Failed(why) => {
                // The node's next save would have the same fault.
                lock(&self.progress).has_readable_save = false;
                return Err(BackupError::Unreadable(why.to_string()));
            }
        }
        Ok(index)
    }
}

/// Prepares the data directory of a member of a new cluster, which begins with the state in
/// `backup`. Call it with the same backup for every member, and then [start](Node::start) them with
/// the same settings. They need no [permission](crate::permit_bootstrap). Returns the last index of
/// the backup.
///
/// The new cluster may have any members. It needs a new [name](Settings::cluster), so that
/// survivors of the old one can never disturb it.
///
/// # Errors
///
/// If the backup is damaged, the directory has a node already, or the name is not new.
pub fn restore(backup: impl AsRef<Path>, settings: &Settings) -> Result<Index, BackupError> {
    let path = backup.as_ref();
    let dir = &settings.dir;
    let mut reader = StateFile::at(path).open_existing().map_err(in_file(path))?;
    let old = reader.checkpoint.clone();
    let cluster_id = settings.cluster_id();
    let file = StateFile::new(dir);

    if old.cluster_id == Some(cluster_id) {
        return Err(BackupError::SameName(settings.cluster.clone()));
    }
    if settings.joins || !settings.members.contains_key(&settings.id) {
        return Err(BackupError::NoMember);
    }
    if dir.join(META_FILE).exists() || file.path().exists() {
        return Err(BackupError::NotEmpty(dir.clone()));
    }

    let mut checkpoint = Checkpoint::at_the_beginning(cluster_id, settings.bootstrap_members());
    checkpoint.at.at = old.at.at;
    checkpoint.feature_level = old.feature_level;
    checkpoint.records = with_timeline(&old, &checkpoint);

    FileDisk::create(dir).map_err(io::Error::other).map_err(in_file(dir))?;
    // Invalid data is the fault of the backup, although the error surfaces in the save.
    let mut blamed = file.path();
    let copied = file.save(&checkpoint, |to| {
        let copied = io::copy(&mut reader, to);
        if copied.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::InvalidData) {
            blamed = path;
        }
        copied.map(drop)
    });
    copied.map_err(in_file(blamed))?;
    Ok(checkpoint.index())
}

/// Returns records with only a timeline. It is derived from the backup and the new members, so
/// nodes that were restored differently reject each other.
fn with_timeline(old: &Checkpoint, new: &Checkpoint) -> Records {
    let Position { term, index } = old.at.at;
    let origin = [old.records.timeline().unwrap_or(0), term.get(), index.get()];
    let words = origin.into_iter().chain(new.at.cluster.members().map(raft_core::NodeId::get));
    let low = words.fold(0, |sum, word| wire::checksum_append(sum, &word.to_le_bytes()));
    let timeline = new.cluster_id.unwrap_or(0) ^ u64::from(low);

    let mut records = Records::default();
    let member = Member::default().with_context(timeline.to_le_bytes());
    // The timeline never joins the cluster, and only a new record is kept without a membership.
    let is_new = true;
    records.record(TIMELINE, member, is_new);
    records
}

/// What [`recover`] found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Recovery {
    /// The last index that the node knew to be committed.
    pub committed: Index,
    /// The last index in the backup.
    pub last: Index,
    /// The term of that entry.
    pub last_term: Term,
    /// Whether the node has lost the end of its log, through damage now or earlier. Commands that
    /// it had acknowledged may then be missing.
    pub has_lost_entries: bool,
}

/// Writes a backup from the data directory of a stopped node, for a cluster that has lost its
/// majority for ever. [`restore`] then creates a new cluster from it. Of several survivors, use the
/// one with the highest [`last_term`](Recovery::last_term), and among those the highest
/// [`last`](Recovery::last) index. The commit index that a node knows may lag behind acknowledged
/// commands.
///
/// The backup has the node's whole log, including commands that were never acknowledged. Commands
/// that only the lost members had are missing.
///
/// `state` is as for [`Node::start`]. The directory remains usable. A
/// [durable](StateStore::IS_DURABLE) state is changed, so open it on a copy of its database.
///
/// # Errors
///
/// If the node is running, or its files cannot be read, or the backup cannot be written or read
/// back.
pub fn recover<S: StateStore>(
    dir: impl AsRef<Path>,
    state: S,
    backup: impl AsRef<Path>,
) -> Result<Recovery, BackupError> {
    let (replicated, log) = replay(dir.as_ref(), state).map_err(in_file(dir.as_ref()))?;
    let Position { term: last_term, index: last } = replicated.checkpoint.at.at;

    let reads_back = true;
    let save = Save::begin(&replicated, StateFile::at(backup.as_ref()), reads_back);
    if S::READ_BACK.is_some() {
        // The state that is read back needs the memory.
        drop(replicated);
    }

    let saved = save.and_then(|save| save.finish(&Cancellation::default()));
    match saved.map_err(in_file(backup.as_ref()))?.read_back {
        ReadBack::Skipped | ReadBack::Equal => {}
        ReadBack::Different => warn!("{}", Problem::SaveDiffers),
        ReadBack::Failed(why) => return Err(BackupError::Unreadable(why.to_string())),
    }

    let has_lost_entries = log.damage.is_some() || log.hard_state.recovering;
    Ok(Recovery { committed: log.commit, last, last_term, has_lost_entries })
}

/// Returns the state after the whole log, and what that log had.
fn replay<S: StateStore>(dir: &Path, state: S) -> io::Result<(Replicated<S>, Recovered)> {
    let disk = FileDisk::existing(dir).map_err(io::Error::other)?;
    let identity = raft_storage::identity(&disk).map_err(io::Error::other)?;
    let identity = identity.ok_or_else(|| io::Error::other("it holds no log"))?;
    let checkpoint = Checkpoint::at_the_beginning(identity.cluster_id, ClusterConfig::default());
    let mut options = Options::new(identity.node_id, identity.cluster_id, identity.description);
    options.background = false;
    let (mut log, mut recovered) = Log::open(disk.clone(), &options).map_err(io::Error::other)?;

    let mut replicated = Replicated::new(state, checkpoint);
    let file = StateFile::new(dir);
    let resumed = replicated
        .resume(&file)
        .map_err(|error| durable_fs::path_error("load", file.path(), error))?;
    let at = replicated.checkpoint.at.at;

    if recovered.damage.is_some() {
        // The open log holds the lock that `skip_damage` needs.
        drop(log);
        let rest = skip_damage(&disk, &options, at).map_err(io::Error::other)?;
        (log, recovered) = match rest {
            Some(rest) => rest,
            None => Log::open(disk, &options).map_err(io::Error::other)?,
        };
    }
    if resumed.is_none() || at.index < recovered.start.index {
        return Err(io::Error::other("it has no state that reaches the beginning of its log"));
    }

    // A log that lacks the state's position was about to be replaced by an installed snapshot.
    let last = if holds(&recovered, at) { recovered.last.index } else { at.index };
    while replicated.checkpoint.index() < last {
        let entries = log.read(replicated.checkpoint.index().next(), last, READ_BYTES);
        replicated.apply(&entries.map_err(io::Error::other)?).map_err(io::Error::other)?;
    }

    recovered.commit = recovered.commit.max(at.index);
    Ok((replicated, recovered))
}

/// Returns true if the log has this position, or begins after it.
fn holds(log: &Recovered, at: Position) -> bool {
    let start = log.term_starts.iter().rfind(|start| start.index <= at.index);
    at.index <= log.last.index && start.unwrap_or(&log.start).term == at.term
}

fn in_file(path: &Path) -> impl Fn(io::Error) -> BackupError {
    |source| BackupError::File { path: path.to_owned(), source }
}

/// The reason why a backup cannot be written or restored.
#[derive(Debug)]
#[non_exhaustive]
pub enum BackupError {
    /// The node cannot read its state linearizably.
    Request(RequestError),
    /// A file or directory cannot be read or written.
    File {
        /// Its path.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The data directory has a node already.
    NotEmpty(PathBuf),
    /// The new cluster has the same name as the one from which the backup was taken.
    SameName(String),
    /// The node is not an initial member of the new cluster.
    NoMember,
    /// The program cannot restore the state that it has written, so the backup was discarded.
    Unreadable(String),
}

impl fmt::Display for BackupError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Request(why) => write!(f, "cannot take a backup: {why}"),
            Self::File { path, source } => write!(f, "cannot use {}: {source}", path.display()),
            Self::Unreadable(why) => {
                write!(f, "no backup was taken, because the state cannot be read back: {why}")
            }
            Self::NotEmpty(dir) => {
                write!(f, "{} holds a node already: restore to a new directory", dir.display())
            }
            Self::SameName(name) => write!(
                f,
                "the backup is of the cluster {name:?}: give the restored cluster another name, so \
                 that it rejects members of the old one"
            ),
            Self::NoMember => write!(
                f,
                "only an initial member is restored: list this node in the members, and do not set \
                 `joins`"
            ),
        }
    }
}

// Not derived: `thiserror` would return the field `source` as a cause, which the message includes.
impl std::error::Error for BackupError {}
