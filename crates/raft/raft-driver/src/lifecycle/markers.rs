//! [`Markers`]: the small files that say how a data directory relates to its cluster.
//!
//! | file | says |
//! | --- | --- |
//! | `identity` | the node's [`Marks`] |
//! | `joined` | the node was no founder, and which id it has asked for |
//! | `rejoining` | a [`Rejoin`](super::Rejoin) is unfinished |
//! | `superseded` | the directory is [`Superseded`](super::Superseded) |

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use durable_fs::path_error;
pub use raft_lifecycle::Resolution;
use raft_lifecycle::{Former, Intent, Marks, Reason};
use raft_net_tcp::PEERS_FILE;
use raft_storage::{META_FILE, Tree};

/// The file with the node's [`Marks`].
pub const IDENTITY: &str = "identity";
/// The file that marks a node which was no founder.
pub const JOINED: &str = "joined";
/// The file that marks an unfinished rejoin.
pub const REJOINING: &str = "rejoining";
/// The file that marks a superseded directory.
pub const SUPERSEDED: &str = "superseded";
/// The file with the recoveries that have made this directory.
pub const RECOVERED_FROM: &str = "recovered-from";
/// The file with the recoveries of other members that have suspended this node.
pub const SUPERSEDED_BY: &str = "superseded-by";
/// The file with the [`FormerMembers`](raft_lifecycle::FormerMembers) of an emptied node.
pub const FORMER_MEMBERS: &str = "former-members";

/// Reads and writes the markers of one data directory. Every change is durable on return.
#[derive(Clone, Debug)]
pub struct Markers {
    pub(crate) dir: Tree,
}

/// Tells the node in `dir` what it cannot find out: whether it is a member of the cluster that
/// claims it. The node may be waiting, or stopped.
///
/// [`Resolution::Rejoin`] confirms that the node's data is lost, so that it gets the state from the
/// other members. [`Resolution::Separate`] makes an empty node a new one, and lets a
/// [`Superseded`](super::Superseded) one continue. Use it only if the other cluster is unrelated,
/// or gone for good: the leader of the same cluster may replace the data.
///
/// # Errors
///
/// If no node has waited in the directory, it has a node that is in no doubt, or it cannot be
/// written.
pub fn resolve(dir: impl AsRef<Path>, resolution: Resolution) -> io::Result<()> {
    let markers = Markers::new(dir.as_ref());
    let is_rejoining = markers.is_rejoining();
    if is_rejoining && resolution == Resolution::Separate {
        let why = "it has begun to rejoin: to start over, empty the directory";
        return Err(io::Error::new(ErrorKind::InvalidInput, why));
    }
    if markers.has_usable_log() {
        let why = "it has its data and is not suspended, so there is nothing to resolve";
        return Err(io::Error::new(ErrorKind::InvalidInput, why));
    }
    // A wrong path must not look like a success.
    if ![IDENTITY, SUPERSEDED, REJOINING].iter().any(|name| markers.dir.join(name).exists()) {
        let why =
            "no node is waiting for this in that directory: use the one in the node's message";
        return Err(io::Error::new(ErrorKind::NotFound, why));
    }

    let mut marks = markers.marks()?;
    marks.resolution = Some(resolution);
    if resolution != Resolution::Separate {
        return markers.store(&marks);
    }

    marks.former = None;
    markers.store(&marks)?;
    markers.remove(SUPERSEDED)
}

/// Lets the empty node in `dir` found a cluster, which it needs in
/// production (`Settings::is_production`). Call it for any one initial member, before its
/// first start or while it waits. The directory is created if it does not exist, so call this as
/// the node's user.
///
/// The permission counts once, and needs no removal. It has no effect if the node has data, or
/// finds any sign of a cluster. Never call this at every start: nodes that have all lost their
/// volumes would then serve an empty state, instead of waiting for them.
///
/// # Errors
///
/// If the directory cannot be written.
pub fn permit_bootstrap(dir: impl AsRef<Path>) -> io::Result<()> {
    let markers = Markers::new(dir.as_ref());
    if markers.has_usable_log() { Ok(()) } else { markers.set_may_bootstrap(true) }
}

/// Returns true if the operator has dismissed the evidence between these two readings of the marks.
pub(crate) fn is_overruled(before: &Marks, now: &Marks) -> bool {
    now.resolution == Some(Resolution::Separate)
        && now.former.is_none()
        && (before.resolution != now.resolution || before.former.is_some())
}

#[expect(clippy::missing_errors_doc, reason = "each fails if the disk does")]
impl Markers {
    /// The files that hold no data, and do not keep a backup from being restored.
    pub const WITHOUT_DATA: [&str; 1] = [IDENTITY];

    /// Returns the markers of `dir`, which need not exist.
    pub fn new(dir: &Path) -> Self {
        Self::on(&Tree::new(dir))
    }

    /// Like [`new`](Self::new), but makes all changes through `dir`.
    pub fn on(dir: &Tree) -> Self {
        Self { dir: dir.clone() }
    }

    /// Returns true if the directory has a log that a node can resume.
    pub fn has_usable_log(&self) -> bool {
        let has = |name| self.dir.join(name).exists();
        has(META_FILE) && !has(REJOINING) && !has(SUPERSEDED)
    }

    /// Returns true if the node has met another one, or has asked to join one.
    pub fn has_met_others(&self) -> bool {
        self.dir.join(PEERS_FILE).exists() || self.has_joined()
    }

    /// Returns true if the directory is [`Superseded`](super::Superseded).
    pub fn is_superseded(&self) -> bool {
        self.dir.join(SUPERSEDED).exists()
    }

    /// Reads the marks.
    pub fn marks(&self) -> io::Result<Marks> {
        self.read(IDENTITY)?.unwrap_or_default().parse().map_err(|why| {
            let file = self.dir.join(IDENTITY);
            let why = format!(
                "{} is damaged ({why}): if the directory has its data, remove this file",
                file.display()
            );
            io::Error::new(ErrorKind::InvalidData, why)
        })
    }

    /// Reads the marks of a node without a usable log.
    pub fn marks_of_empty(&self, intent: &Intent) -> io::Result<Marks> {
        let mut marks = self.marks()?;
        // Version 0.1.2 has left no other trace of an interrupted rejoin.
        if self.is_rejoining() {
            marks.former.get_or_insert_with(|| Former::new(intent.id, intent.cluster_id, ""));
        }
        Ok(marks)
    }

    /// Replaces the marks.
    pub fn store(&self, marks: &Marks) -> io::Result<()> {
        match marks.to_string() {
            text if text.is_empty() => self.remove(IDENTITY),
            text => self.replace(IDENTITY, &text),
        }
    }

    /// Lets [`resolve`] recognise the directory of a node that waits for it without any mark.
    pub fn note_waiting(&self, reason: &Reason) {
        let needs_resolution =
            matches!(reason, Reason::Claimed { .. } | Reason::RestoredMinority { .. });
        if needs_resolution && !self.dir.join(IDENTITY).exists() {
            // The volume may not be mounted yet, which is no reason to stop waiting.
            let _ = self.replace(IDENTITY, "");
        }
    }

    /// Stores that the node was a member.
    pub fn remember(&self, former: Former) -> io::Result<()> {
        let mut marks = self.marks()?;
        // Any member may be the source, and a waiting node must not write all the time.
        let cluster = |it: &Former| (it.id, it.cluster_id, it.timeline, it.source.is_empty());
        if marks.former.as_ref().map(cluster) == Some(cluster(&former)) {
            return Ok(());
        }

        marks.remember(former);
        self.store(&marks)
    }

    /// Gives or ends the operator's [permission](Marks::may_bootstrap) to bootstrap a cluster.
    pub fn set_may_bootstrap(&self, may_bootstrap: bool) -> io::Result<()> {
        let mut marks = self.marks()?;
        if marks.may_bootstrap == may_bootstrap {
            return Ok(());
        }

        marks.may_bootstrap = may_bootstrap;
        self.store(&marks)
    }

    /// Like [`remember`](Self::remember), for evidence from a round of inquiries that began with
    /// the marks `before`. A call of [`resolve`] since then overrules the evidence.
    pub fn remember_since(&self, before: &Marks, former: Former) -> io::Result<()> {
        if is_overruled(before, &self.marks()?) { Ok(()) } else { self.remember(former) }
    }

    /// Replaces the marks of a node that takes a place, but keeps the evidence that it had one. A
    /// crash may come before the log exists.
    pub fn store_keeping_former(&self, mut marks: Marks) -> io::Result<()> {
        marks.former = self.marks()?.former;
        self.store(&marks)
    }

    /// Returns true if the node learns the members from its log, because it was no founder.
    pub fn has_joined(&self) -> bool {
        self.dir.join(JOINED).exists()
    }

    /// Returns the id that an attempt to join has asked for.
    pub fn joined_as(&self) -> io::Result<Option<u64>> {
        Ok(self.read(JOINED)?.and_then(|id| id.trim().parse().ok()))
    }

    /// Stores under which id the node joins, or that it is a founder.
    pub fn set_joined(&self, id: Option<u64>) -> io::Result<()> {
        match id {
            Some(id) => self.replace(JOINED, &format!("{id}\n")),
            None => self.remove(JOINED),
        }
    }

    /// Returns true if a rejoin is unfinished.
    ///
    /// If the marker cannot be checked, the normal start fails for the same reason and reports it.
    pub(crate) fn is_rejoining(&self) -> bool {
        self.dir.join(REJOINING).exists()
    }

    pub(crate) fn read(&self, name: &str) -> io::Result<Option<String>> {
        // If the directory cannot be used, opening the log reports that in more detail.
        if !self.dir.has(name) {
            return Ok(None);
        }

        let file = self.dir.join(name);
        let bytes = fs::read(&file).map_err(|error| path_error("read", &file, error))?;
        Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
    }

    pub(crate) fn replace(&self, name: &str, text: &str) -> io::Result<()> {
        self.dir.create_directory().map_err(io::Error::other)?;
        Ok(self.dir.replace(name, text)?)
    }

    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        if !self.dir.has(name) {
            return Ok(());
        }

        self.dir.remove_file(name)?;
        Ok(self.dir.sync()?)
    }
}

/// Unlike [`Path::exists`], fails if the path cannot be checked.
///
/// # Errors
///
/// If a directory on the path cannot be searched.
pub fn exists(path: &Path) -> io::Result<bool> {
    path.try_exists().map_err(|error| path_error("find", path, error))
}
