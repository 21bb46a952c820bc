//! Checks that each peer is still the node that it was: it has the same data directory, follows the
//! same timeline, and runs a sufficient release.
//!
//! A node that lost its data does not know that it ever had any. Its peers do: they recorded the id
//! of its directory in a file of their own.
//!
//! Invariants:
//! 1. [`KnownPeers::admit`] records the directory durably before it returns, and so before this
//!    node replies to the peer or reads its messages.
//! 2. Each peer has one admitted directory. Only a peer that rejoins can replace it.
//! 3. While a [`PeerGuard`] is held, no other directory of the peer can be admitted. Shutting the
//!    peer's older connections during that time therefore ends all connections of its earlier
//!    directories.
//! 4. The file is replaced atomically, and contains the id of the directory that it belongs to. A
//!    crash leaves the old or the new file. A damaged file, or one of another directory, is
//!    refused.
//! 5. A peer of another timeline is refused, and its directory is not recorded. If it was admitted
//!    before this node learned its own timeline, that record is then removed.
//! 6. A peer below the required feature level is refused in the same way.
//! 7. A removed peer is not admitted. The record of its directory stays until the application has
//!    it removed, because a removal may be taken back.
//!
//! A peer that sends no directory id is admitted and not recorded: its program does not use
//! directory ids.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};

use durable_fs::AtomicWrite;
use raft_core::NodeId;
use raft_lifecycle::{Objection, Party};

use crate::directory::{Claim, Directory, DirectoryId};
use crate::discovery::Discoverer;
use crate::event::{Refusal, RefusalCode};
use crate::handshake::Credentials;
use crate::introduction::{Introduction, Profile};
use crate::link::Link;
use crate::peers_file::{self, MAX_FILE_BYTES, MAX_PEERS, Peers};
use crate::start_error::StartError;
use crate::sync::lock;

/// The name of the file in the data directory.
pub const FILE: &str = "peers";

/// What this node knows about its peers, by which it admits or rejects their connections.
#[derive(Debug)]
pub(crate) struct KnownPeers(Mutex<AdmissionState>);

#[derive(Debug)]
struct AdmissionState {
    /// The profile of this node.
    own: Profile,
    claim: Claim,
    /// The hash of the cluster's token.
    token: Option<u64>,
    /// What an initial member adds to its side of a handshake, until it knows its timeline.
    new_founder: Option<Party>,
    /// The minimum feature level of an admitted peer.
    required_level: u32,
    /// The profile from each peer's latest connection.
    profiles: BTreeMap<NodeId, Profile>,
    /// `None` if this node does not use directory ids.
    directories: Option<PeerDirectories>,
}

#[derive(Debug)]
struct PeerDirectories {
    directory: PathBuf,
    peers: Peers,
    /// The peers whose directories were recorded in this run, each with its earlier directory.
    recorded: BTreeMap<NodeId, Option<DirectoryId>>,
}

/// Proof that a peer is admitted. While it is held, no other peer is: see the third invariant.
#[derive(Debug)]
pub(crate) struct PeerGuard<'a>(
    #[expect(dead_code, reason = "held, not read")] MutexGuard<'a, AdmissionState>,
);

impl KnownPeers {
    /// Reads the file, if there is one.
    pub(crate) fn open(
        directory: Option<&Directory>,
        introduction: Introduction,
        discoverer: Option<&Discoverer>,
    ) -> Result<Self, StartError> {
        let directories = match directory {
            Some(Directory { id, path, .. }) => {
                let peers = read(*id, &path.join(FILE))?;
                Some(PeerDirectories { directory: path.clone(), peers, recorded: BTreeMap::new() })
            }
            None => None,
        };

        let own = Profile::of_new_run(introduction);
        Ok(Self(Mutex::new(AdmissionState {
            own,
            claim: Claim::of(directory),
            token: discoverer.and_then(Discoverer::token),
            new_founder: discoverer.and_then(Discoverer::new_founder),
            required_level: 0,
            profiles: BTreeMap::new(),
            directories,
        })))
    }

    /// Returns the profile that this node sends in a handshake.
    pub(crate) fn profile(&self) -> Profile {
        lock(&self.0).own
    }

    /// Returns the introduction from the latest connection with `peer`.
    pub(crate) fn introduction(&self, peer: NodeId) -> Option<Introduction> {
        lock(&self.0).profiles.get(&peer).map(Profile::introduction)
    }

    /// Returns the data directory with which `peer` was met.
    pub(crate) fn directory_of(&self, peer: NodeId) -> Option<DirectoryId> {
        lock(&self.0).directories.as_ref()?.peers.met.get(&peer).copied()
    }

    /// Returns this node's side of a handshake with `peer`.
    pub(crate) fn party(&self, peer: NodeId) -> Party {
        lock(&self.0).party(peer)
    }

    /// Admits `peer`, which has this `link` if it is a peer or a guest. An error is the refusal to
    /// send to it.
    pub(crate) fn admit(
        &self,
        me: NodeId,
        peer: NodeId,
        link: Option<&Link>,
        credentials: Credentials<'_>,
    ) -> Result<PeerGuard<'_>, Refusal> {
        let Credentials { claim, profile, .. } = credentials;
        let mut state = lock(&self.0);

        // Checked under the lock: see `leave`.
        let is_peer = link.is_some_and(|link| !link.is_removed());
        let level = profile.feature_level;
        if is_peer && level < state.required_level {
            return Err(level_too_low(peer, level, state.required_level));
        }

        let own = state.party(peer);
        let other = credentials.party();
        if let Err(objection) = raft_lifecycle::admit(&own, &other, is_peer) {
            // An earlier run may have admitted the peer, before this node knew its own timeline.
            if let Some(directories) = &mut state.directories
                && objection == Objection::Timeline
                && own.on_record.is_some_and(|known| Some(known) == claim.directory)
            {
                directories.forget(peer);
            }
            return Err(refusal(me, peer, objection, &own, &other));
        }

        if let (Some(directories), Some(shown)) = (&mut state.directories, claim.directory) {
            directories.admit(peer, shown).map_err(|error| cannot_record(peer, &error))?;
        }
        state.profiles.insert(peer, profile);
        Ok(PeerGuard(state))
    }

    /// Forgets the introduction of a removed peer. After this has returned, all connections that
    /// were admitted before are identified, and no other one is admitted.
    pub(crate) fn leave(&self, peer: NodeId) {
        lock(&self.0).profiles.remove(&peer);
    }

    /// Removes the record of the peer's data directory.
    pub(crate) fn forget_directory(&self, peer: NodeId) -> io::Result<()> {
        let mut state = lock(&self.0);
        let Some(directories) = &mut state.directories else { return Ok(()) };
        directories.recorded.remove(&peer);
        if !directories.peers.met.contains_key(&peer) {
            return Ok(());
        }

        directories.record(peer, None).map_err(|error| {
            let path = directories.directory.join(FILE);
            let what = format!("cannot remove {peer} from {}: {error}", path.display());
            io::Error::new(error.kind(), what)
        })
    }

    /// Refuses peers of a lower feature level from now on. Returns the ones admitted already.
    pub(crate) fn require_level(&self, level: u32) -> Vec<NodeId> {
        let mut state = lock(&self.0);
        state.required_level = state.required_level.max(level);
        let too_low = state.profiles.extract_if(.., |_, profile| profile.feature_level < level);
        too_low.map(|(peer, _)| peer).collect()
    }

    /// Sets the timeline of this node. Calls `reconnect` for each of `peers` that follows another
    /// timeline, or may do so.
    pub(crate) fn set_timeline(
        &self,
        id: u64,
        peers: impl Iterator<Item = NodeId>,
        reconnect: impl Fn(NodeId, KnownTimeline),
    ) {
        let mut state = lock(&self.0);
        state.new_founder = None;
        if state.own.timeline == Some(id) {
            return;
        }

        state.own.timeline = Some(id);
        for peer in peers {
            match state.profiles.get(&peer) {
                Some(Profile { timeline: Some(theirs), .. }) if *theirs == id => {}
                Some(Profile { timeline: Some(theirs), .. }) => {
                    log::warn!("{}", another_timeline(peer, *theirs, id));
                    state.profiles.remove(&peer);
                    if let Some(directories) = &mut state.directories
                        && directories.recorded.contains_key(&peer)
                    {
                        directories.forget(peer);
                    }
                    reconnect(peer, KnownTimeline::Different);
                }
                // `None`: a handshake may be in progress, with a profile without the timeline.
                Some(Profile { timeline: None, .. }) | None => {
                    reconnect(peer, KnownTimeline::Unknown);
                }
            }
        }
    }
}

impl AdmissionState {
    fn party(&self, peer: NodeId) -> Party {
        Party {
            timeline: self.own.timeline,
            token: self.token,
            directory: self.claim.directory,
            rejoins: self.claim.rejoins,
            on_record: self.directories.as_ref().and_then(|it| it.peers.met.get(&peer).copied()),
            ..self.new_founder.unwrap_or_default()
        }
    }
}

/// What this node knows of the timeline of a peer that must connect again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KnownTimeline {
    Unknown,
    Different,
}

fn refusal(me: NodeId, peer: NodeId, objection: Objection, own: &Party, other: &Party) -> Refusal {
    let (code, sentence) = match objection {
        Objection::Timeline => {
            let theirs = other.timeline.unwrap_or_default();
            let own = own.timeline.unwrap_or_default();
            return another_timeline(peer, theirs, own);
        }
        Objection::Token => (
            RefusalCode::Cluster,
            format!(
                "{peer} and the node that it contacted have different tokens, or disagree about a \
                 name: give all founders the same token, or correct the addresses"
            ),
        ),
        Objection::NoMember => (
            RefusalCode::Sender,
            format!("{peer} is not a peer of {me}: add it there, or correct its id"),
        ),
        Objection::Directory => (
            RefusalCode::Directory,
            format!(
                "{peer} is known with another data directory than the one it has now, and may have \
                 lost writes that it acknowledged: restore that directory, or let it rejoin"
            ),
        ),
        Objection::Unproven => (
            RefusalCode::Undecided,
            format!("{peer} or {me} has no state yet, so they may belong to different clusters"),
        ),
        Objection::OwnDirectory => (
            RefusalCode::Undecided,
            format!(
                "{peer} knows the other node with another data directory: one of the two has an \
                 empty or outdated one"
            ),
        ),
    };
    Refusal { code, sentence }
}

fn level_too_low(peer: NodeId, theirs: u32, required: u32) -> Refusal {
    Refusal {
        code: RefusalCode::Version,
        sentence: format!(
            "{peer} runs an earlier release (feature level {theirs}), but this node needs feature \
             level {required} of its peers: upgrade it to the release of the other nodes"
        ),
    }
}

fn another_timeline(peer: NodeId, theirs: u64, own: u64) -> Refusal {
    Refusal {
        code: RefusalCode::Cluster,
        sentence: format!(
            "{peer} (timeline {theirs:016x}) and the node that it contacted ({own:016x}) come from \
             different bootstraps of the cluster, or different restores of a backup: stop the \
             nodes of the unwanted one, or correct the addresses"
        ),
    }
}

fn cannot_record(peer: NodeId, error: &io::Error) -> Refusal {
    Refusal {
        code: RefusalCode::NotNoted,
        sentence: format!(
            "the other node cannot record the data directory of {peer}: {error}; check its disk"
        ),
    }
}

impl PeerDirectories {
    /// Records the directory that an admitted peer has shown, unless it is on record already.
    fn admit(&mut self, peer: NodeId, shown: DirectoryId) -> io::Result<()> {
        let before = self.peers.met.get(&peer).copied();
        if before == Some(shown) {
            return Ok(());
        }

        self.record(peer, Some(shown))?;
        self.recorded.insert(peer, before);

        if before.is_some() {
            log::info!("{peer} rejoins, with the data directory {shown}");
        } else {
            log::debug!("{peer} connected for the first time, with the data directory {shown}");
        }
        Ok(())
    }

    /// Records the directory of a peer, or removes the record.
    fn record(&mut self, peer: NodeId, directory: Option<DirectoryId>) -> io::Result<()> {
        let mut peers = self.peers.clone();
        match directory {
            Some(directory) => peers.met.insert(peer, directory),
            None => peers.met.remove(&peer),
        };
        if peers.met.len() > MAX_PEERS {
            let why = format!("{FILE} already holds the maximum of {MAX_PEERS} peers");
            return Err(io::Error::other(why));
        }

        // The file first: if it cannot be written, the peer is not admitted.
        AtomicWrite::new(self.directory.join(FILE), 0o600).write(peers_file::encode(&peers))?;
        self.peers = peers;
        Ok(())
    }

    /// Restores the record from before this run, because the recorded node follows another
    /// timeline. The right node of this id can then be admitted.
    fn forget(&mut self, peer: NodeId) {
        let before = self.recorded.remove(&peer).flatten();
        if let Err(error) = self.record(peer, before) {
            log::error!(
                "cannot forget the data directory of {peer}, which is from a different restore: \
                 {error}; check the disk, and restart this node"
            );
        }
    }
}

fn read(own: DirectoryId, path: &Path) -> Result<Peers, StartError> {
    let cannot_read = |source| StartError::PeersUnreadable { file: path.to_owned(), source };
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Peers::of(own)),
        Err(error) => return Err(cannot_read(error)),
    };

    let mut bytes = Vec::new();
    // One byte above the limit, so that a longer file is detected.
    file.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes).map_err(cannot_read)?;

    match peers_file::decode(&bytes) {
        Ok(peers) if peers.own == own => Ok(peers),
        Ok(_) => Err(StartError::PeersOfAnother { file: path.to_owned() }),
        Err(fault) => Err(StartError::PeersDamaged { file: path.to_owned(), fault }),
    }
}
