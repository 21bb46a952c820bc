//! [`Superseded`]: a data directory whose history is not that of its cluster.
//!
//! A member that starts on an empty directory while the others are down cannot know that it has
//! lost its data. It starts as a founder, and may even found a second cluster. When it meets the
//! earlier one, it marks its directory and stops. So does a node whose committed entries a leader
//! contradicts. No node serves from a marked directory again:
//!
//! - If no client has written to it, the next start discards it, and the node rejoins.
//! - Otherwise only the operator can [decide](super::resolve) which history counts.
//!
//! A member whose cluster was replaced by a recovery has the same mark, and always waits for the
//! operator.

use std::io;
use std::path::{self, Path, PathBuf};

use raft_core::{Index, Payload};
use raft_lifecycle::{Contents, Former, Intent, Marks};
use raft_net_tcp::{ADDRESSES_FILE, PEERS_FILE};
use raft_storage::{Log, META_FILE, Options, Tree};

use super::markers::{Markers, SUPERSEDED, SUPERSEDED_BY, exists};

/// The size of one read of the log.
const READ_BYTES: usize = 1 << 20;

/// A data directory that was bootstrapped although its node belonged to an existing cluster, or
/// whose committed entries a leader has contradicted.
#[derive(Debug)]
#[non_exhaustive]
pub struct Superseded {
    /// The file that marks the directory.
    pub marker: PathBuf,
    /// The address of a member of the earlier cluster, if it is known.
    pub contact: Option<String>,
    dir: Tree,
}

impl Superseded {
    /// Marks `dir`, durably. `contact` is the address of a member of the earlier cluster, or empty.
    ///
    /// # Errors
    ///
    /// If the marker cannot be written.
    pub fn mark(dir: &Path, contact: &str) -> io::Result<()> {
        Markers::new(dir).replace(SUPERSEDED, &format!("{contact}\n"))
    }

    /// Returns `None` unless `dir` is marked.
    ///
    /// # Errors
    ///
    /// If the marker cannot be read.
    pub fn find(dir: &Path) -> io::Result<Option<Self>> {
        Self::read(&Markers::new(dir))
    }

    fn read(markers: &Markers) -> io::Result<Option<Self>> {
        let Some(text) = markers.read(SUPERSEDED)? else { return Ok(None) };
        let contact = Some(text.trim().to_owned()).filter(|address| !address.is_empty());
        Ok(Some(Self { marker: markers.dir.join(SUPERSEDED), contact, dir: markers.dir.clone() }))
    }

    fn is_written(&self, is_of_client: impl Fn(&[u8]) -> bool) -> io::Result<bool> {
        // Without the meta file, an earlier attempt has checked the log, and was interrupted.
        if !exists(&self.dir.join(META_FILE))? {
            return Ok(false);
        }
        is_written(self.dir.clone(), is_of_client)
    }

    fn discard(&self, state_files: &[PathBuf]) -> io::Result<()> {
        self.dir.remove_file(META_FILE)?;
        self.dir.sync()?;

        // Only files of the node: the operator may keep others here.
        for name in self.dir.names()? {
            if [PEERS_FILE, ADDRESSES_FILE].contains(&&*name) || raft_storage::is_file_of_log(&name)
            {
                self.dir.remove_file(name)?;
            }
        }
        for file in state_files {
            // A relative path starts at the working directory, not at the data directory.
            self.dir.remove_file(path::absolute(file)?)?;
        }
        Ok(self.dir.sync()?)
    }
}

#[expect(clippy::missing_errors_doc, reason = "each fails if the disk does")]
impl Markers {
    /// Returns what the directory holds. Reads the whole log of a superseded one, and tells its
    /// commands apart with `is_of_client`.
    pub fn contents(&self, is_of_client: impl Fn(&[u8]) -> bool) -> io::Result<Contents> {
        Ok(match Superseded::read(self)? {
            Some(it) => Contents::Superseded { has_client_data: it.is_written(is_of_client)? },
            None if self.has_usable_log() => Contents::Log { has_peers: self.has_met_others() },
            None => Contents::Empty,
        })
    }

    /// Empties a superseded directory, so that its node is a former member. `save` is called before
    /// the first file is removed.
    pub fn discard(
        &self,
        intent: &Intent,
        state_file: &Path,
        save: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        self.discard_all(intent, &[state_file.to_owned()], save)
    }

    /// Like [`discard`](Self::discard), for a state that has several files.
    pub fn discard_all(
        &self,
        intent: &Intent,
        state_files: &[PathBuf],
        save: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        let Some(superseded) = Superseded::read(self)? else { return Ok(()) };
        let mut marks = Marks::default();
        let source = superseded.contact.clone().unwrap_or_default();
        marks.former = Some(Former::new(intent.id, intent.cluster_id, source));
        marks.resolution = self.marks()?.resolution;

        save()?;
        self.store(&marks)?;
        superseded.discard(state_files)?;
        self.set_joined(None)?;
        self.remove(SUPERSEDED_BY)?;
        self.remove(SUPERSEDED)
    }
}

/// Returns true if the log holds a client's command or a membership change, or may have held one.
fn is_written(disk: Tree, is_of_client: impl Fn(&[u8]) -> bool) -> io::Result<bool> {
    let Some(identity) = raft_storage::identity(&disk).map_err(io::Error::other)? else {
        return Ok(false);
    };

    let mut options = Options::new(identity.node_id, identity.cluster_id, identity.description);
    options.background = false;
    let (mut log, recovered) = Log::open(disk, &options).map_err(io::Error::other)?;
    if recovered.damage.is_some() || recovered.start.index > Index::ZERO {
        return Ok(true);
    }

    let last = recovered.last.index;
    let mut next = Index::new(1);
    while next <= last {
        for entry in log.read(next, last, READ_BYTES).map_err(io::Error::other)?.iter() {
            match &entry.payload {
                Payload::Command(command) if is_of_client(command) => return Ok(true),
                // Other members would be left behind in the later cluster.
                Payload::Config(_) => return Ok(true),
                Payload::Command(_) | Payload::Noop => next = entry.at.index.next(),
            }
        }
    }
    Ok(false)
}
