//! [`Rejoin`]: a member that lost its data directory returns.
//!
//! Such a node does not know which entries it acknowledged and how it voted. If it started like a
//! new node, it could help to elect a leader without an entry that it had acknowledged, or vote
//! twice in a term. It can safely return as a node that recovers (it follows, and does not vote
//! before it has all entries) if it knows a term that is at least as high as every term in which it
//! took part:
//!
//! 1. Every vote that it gave to another node, and every entry that it acknowledged, was caused by
//!    a member that had durably stored that term before. (A campaign of its own without any reply
//!    has no consequences, and one that it won had the votes of nodes that were in its term.)
//! 2. So the highest *current* term of all other members is at least that term. All of them must
//!    respond, because a missing one may be the one with that term. The exception is a member that
//!    no other one has ever met, if it needed one of them for a majority.
//! 3. The node stores a vote for itself in that term, so it cannot vote again in it or in earlier
//!    ones. And it accepts the statement that its log is complete only from a leader of that term
//!    or a later one; the proof of recovery (`raft-core/src/recovery.rs`) depends on this.
//! 4. If the lost directory reappears, it has no effect: the other members register the new
//!    directory before they respond, and reject the old one from then on.
//!
//! If two members lost their directories, neither gets the other's response, and both fail to
//! start. The entries that only these two had are lost, and nothing can tell which ones those were.
//!
//! Registering the new directory cannot be undone. So a node first makes sure that all members
//! respond to an inquiry.
//!
//! A marker file exists until everything is durable. If a crash interrupts the process, the next
//! start begins again, whether it is asked to or not.

use std::collections::BTreeMap;
use std::io;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use durable_fs::path_error;
use log::{info, warn};
use raft_core::{Body, Entries, HardState, Index, Message, NodeId, PersistId, Term, Write};
use raft_lifecycle::Reason;
use raft_net_tcp::{
    Config, Directory, DirectoryId, Discovery, Introduction, NetEvent, Network, PEERS_FILE,
    Refusal, RefusalCode, Security, StartError,
};
use raft_storage::{Disk, FileDisk, LOCK_FILE, Log, META_FILE, OpenError, Tree, is_file_of_log};

use super::markers::{Markers, REJOINING, SUPERSEDED, exists};
use super::startup::seed;

/// How many times a silent member is asked for its term before the timeout.
const MAX_ATTEMPTS: u32 = 240;

/// The start counter of the new directory is at least this large, and random. No earlier counter of
/// this node gets that far, so a late reply to the lost directory never matches a request of the
/// new one.
pub const FIRST_BOOTS: u64 = 1 << 19;

/// Restores a member that has lost its data directory.
#[derive(Debug)]
pub struct Rejoin {
    dir: Tree,
    disk: FileDisk,
    /// Where the other members reach this node; empty for the address at which it listens.
    address: String,
    security: Security,
}

impl Rejoin {
    /// Begins a rejoin if it `is_wanted` and there is no log yet, or resumes an interrupted one.
    /// Returns `None` if there is nothing to do. `state_file` must not exist without a log.
    ///
    /// # Errors
    ///
    /// If there is no other member, the directory has a state file but no log, or the disk fails.
    pub fn begin(
        dir: &Path,
        state_file: &Path,
        is_wanted: bool,
        has_peers: bool,
    ) -> Result<Option<Self>, RejoinError> {
        let is_unfinished = Self::is_unfinished(dir);
        if !is_unfinished && !is_wanted {
            return Ok(None);
        }

        if !is_unfinished && raft_storage::identity(&FileDisk::create(dir)?)?.is_some() {
            info!("{} already contains a log: no need to rejoin", dir.display());
            return Ok(None);
        }
        if !has_peers {
            return Err(RejoinError::Alone);
        }

        Self::begin_on(&Tree::new(dir), state_file).map(Some)
    }

    /// Begins or resumes a rejoin in a directory without a usable log. Not a stable API.
    #[doc(hidden)]
    pub fn begin_on(dir: &Tree, state_file: &Path) -> Result<Self, RejoinError> {
        if exists(state_file)? {
            return Err(RejoinError::StateIsThere { file: state_file.to_owned() });
        }

        let markers = Markers::on(dir);
        markers.replace(REJOINING, "")?;
        markers.remove(SUPERSEDED)?;
        remove_failed_attempt(dir)?;

        let disk = FileDisk::existing(dir.path())?;
        Ok(Self { dir: dir.clone(), disk, address: String::new(), security: Security::default() })
    }

    /// Returns true if an earlier rejoin was interrupted.
    pub fn is_unfinished(dir: &Path) -> bool {
        Markers::new(dir).is_rejoining()
    }

    /// Removes what an interrupted rejoin has left, so that the node can join as a new member. It
    /// has never voted or acknowledged an entry with that log.
    ///
    /// # Errors
    ///
    /// If the directory is in use, or the disk fails.
    pub fn abandon(dir: &Path) -> io::Result<()> {
        Self::abandon_on(&Tree::new(dir))
    }

    /// Like [`abandon`](Self::abandon), but makes all changes through `dir`. Not a stable API.
    #[doc(hidden)]
    pub fn abandon_on(dir: &Tree) -> io::Result<()> {
        let markers = Markers::on(dir);
        if !markers.is_rejoining() {
            return Ok(());
        }

        let locked = dir.lock(LOCK_FILE);
        let _lock = locked.map_err(|error| path_error("lock", dir.join(LOCK_FILE), error))?;
        remove_log(dir)?;
        markers.remove(REJOINING)
    }

    /// Sets the address at which the other members reach this node. It may have changed.
    #[must_use]
    pub fn reached_at(self, address: impl Into<String>) -> Self {
        Self { address: address.into(), ..self }
    }

    /// Sets how the connections to the other members are protected.
    #[must_use]
    pub fn secured(self, security: Security) -> Self {
        Self { security, ..self }
    }

    /// Returns the disk. It has no log yet, unless an earlier attempt was interrupted near the end.
    pub fn disk(&self) -> &FileDisk {
        &self.disk
    }

    /// Contacts all other members and creates a log in the recovering state. They must respond
    /// within `answer_timeout`, which a slow disk extends. `network` is the network configuration,
    /// to which the data directory is added, and `feature_level` is the highest level that this
    /// program supports.
    ///
    /// # Errors
    ///
    /// If a member rejects this node or does not respond in time, or the disk fails.
    pub fn finish(
        self,
        options: &raft_storage::Options,
        network: Config,
        feature_level: u32,
        answer_timeout: Duration,
    ) -> Result<(), RejoinError> {
        let mut discovery = Discovery::default();
        discovery.address.clone_from(&self.address);
        discovery.security = self.security.clone();
        discovery.marks = Markers::on(&self.dir).marks()?;

        let begun = Instant::now();
        self.finish_with(options, |directory| {
            // Both ends record a first connection on their disks, and an attempt that times out
            // discards those records. Creating the log has just shown how slow this disk is.
            let peers = u32::try_from(network.peers.len()).unwrap_or(u32::MAX);
            let patience = Patience { timeout: answer_timeout, for_disks: begun.elapsed() * peers };

            let network = Config { directory: Some(directory), ..network };
            ask_all(network, discovery, feature_level, patience)
        })
    }

    /// Like [`finish`](Self::finish), with `highest_term` in place of the network. Not a stable
    /// API.
    #[doc(hidden)]
    pub fn finish_with(
        self,
        options: &raft_storage::Options,
        highest_term: impl FnOnce(Directory) -> Result<Term, RejoinError>,
    ) -> Result<(), RejoinError> {
        // The log comes first, because its id identifies this directory to the other members.
        let (mut log, recovered) = Log::open(self.dir.clone(), options)?;
        let id = DirectoryId::new(log.id());
        let term = highest_term(Directory { id, path: self.dir.path().to_owned(), rejoins: true })?;

        write_recovering_state(options.node_id, &mut log, recovered.hard_state, term)?;
        drop(log);
        Markers::on(&self.dir).remove(REJOINING)?;

        warn!(
            "rejoining in term {term}: copying the data from the other members; this node will \
             not vote until it has caught up"
        );
        Ok(())
    }
}

/// Removes the log of an attempt that got no response, because its flags, such as the cluster's id,
/// may have been wrong. An intact log that has a term is kept.
fn remove_failed_attempt(dir: &Tree) -> Result<(), RejoinError> {
    // Another process may be using the directory. Opening the log then reports that.
    let Ok(_lock) = dir.lock(LOCK_FILE) else { return Ok(()) };
    if raft_storage::identity(dir)?.is_none() {
        // The file lists the peers that know the lost directory. None knows the new one.
        return Ok(Markers::on(dir).remove(PEERS_FILE)?);
    }

    let log = raft_storage::verify(dir).map_err(io::Error::other)?.recovered;
    // An interrupted `remove_log` leaves a log that lacks its segment.
    let is_partly_removed = log.damage.is_some() && log.last.index == Index::ZERO;
    if log.hard_state == HardState::default() || is_partly_removed {
        remove_log(dir)?;
    }
    Ok(())
}

/// Removes the log of an unfinished rejoin, and its list of peers.
fn remove_log(dir: &Tree) -> io::Result<()> {
    for name in dir.names()? {
        if is_file_of_log(&name) || name == PEERS_FILE {
            dir.remove_file(name)?;
        }
    }
    // After a crash, files without `meta` would look like a log that has lost it.
    dir.sync()?;

    dir.remove_file(META_FILE)?;
    Ok(dir.sync()?)
}

/// Writes the state of a node that recovers and has voted for itself in this term.
fn write_recovering_state(
    own: NodeId,
    log: &mut Log<Tree>,
    before: HardState,
    term: Term,
) -> Result<(), RejoinError> {
    let boots = FIRST_BOOTS | (seed(own) % FIRST_BOOTS);
    let hard_state = HardState {
        term: term.max(before.term),
        vote: if before.term >= term { before.vote.or(Some(own)) } else { Some(own) },
        boots: boots.max(before.boots),
        recovering: true,
    };

    let write = Write {
        id: PersistId::new(1),
        hard_state,
        commit: Index::ZERO,
        reset: None,
        entries: Entries::default(),
    };
    log.append(&[write]).map_err(|error| RejoinError::Io(io::Error::other(error.to_string())))
}

/// How long the other members may take to respond.
#[derive(Clone, Copy)]
struct Patience {
    timeout: Duration,
    /// Added to the timeout.
    for_disks: Duration,
}

/// Asks every other member for its term, and returns the highest one. Before a member responds, it
/// registers this directory in place of the lost one.
fn ask_all(
    config: Config,
    discovery: Discovery,
    feature_level: u32,
    patience: Patience,
) -> Result<Term, RejoinError> {
    let (sender, events) = channel();
    // An error means that the receiver has all responses.
    let on_event = move |event| _ = sender.send(event);

    let own = config.node_id;
    let address = config.listen;
    let listener =
        TcpListener::bind(address).map_err(|source| StartError::Listen { address, source })?;
    let terms = config.peers.iter().map(|(id, _)| (*id, None)).collect();

    let mut introduction = Introduction::new(feature_level);
    // Another cluster at a member's address must not register this directory.
    introduction.timeline = discovery.marks.timeline;
    let network =
        Network::start_discovering(listener, config, introduction, discovery, on_event, drop)?;

    let highest = PeerTerms { own, terms }.gather(&network, &events, patience);
    network.shutdown();
    highest
}

/// The terms of the other members.
struct PeerTerms {
    own: NodeId,
    /// `None` until the member has responded.
    terms: BTreeMap<NodeId, Option<Term>>,
}

impl PeerTerms {
    /// Asks until all members have responded, and returns the highest term.
    fn gather(
        mut self,
        network: &Network,
        events: &Receiver<NetEvent>,
        Patience { timeout, for_disks }: Patience,
    ) -> Result<Term, RejoinError> {
        let pause = timeout / MAX_ATTEMPTS;
        let give_up = Instant::now() + timeout + for_disks;
        let mut ask_at = Instant::now();

        loop {
            if let Some(terms) = self.terms.values().copied().collect::<Option<Vec<Term>>>() {
                return Ok(terms.into_iter().max().unwrap_or(Term::ZERO));
            }

            let now = Instant::now();
            if now >= give_up {
                return Err(self.silence(timeout));
            }
            if now >= ask_at {
                self.ask(network);
                ask_at = now + pause;
            }

            match events.recv_timeout(ask_at.saturating_duration_since(now)) {
                Ok(event) => self.on_event(event)?,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Err(self.silence(timeout)),
            }
        }
    }

    /// Sends a heartbeat of term 0. A member answers an outdated heartbeat with its current term.
    fn ask(&self, network: &Network) {
        for (to, _) in self.terms.iter().filter(|(_, term)| term.is_none()) {
            let body = Body::Heartbeat { commit: Index::ZERO, round: 0 };
            network.send(Message { from: self.own, to: *to, term: Term::ZERO, body });
        }
    }

    fn on_event(&mut self, event: NetEvent) -> Result<(), RejoinError> {
        match event {
            NetEvent::Message(Message {
                from, term, body: Body::HeartbeatReply { .. }, ..
            }) => {
                if let Some(known) = self.terms.get_mut(&from) {
                    *known = (*known).max(Some(term));
                }
                Ok(())
            }
            NetEvent::PeerRefused { peer, refusal } => Err(RejoinError::Refused { peer, refusal }),
            _ => Ok(()),
        }
    }

    fn silence(&self, timeout: Duration) -> RejoinError {
        let silent = self.terms.iter().filter(|(_, term)| term.is_none()).map(|(id, _)| *id);
        RejoinError::Unanswered { silent: silent.collect(), timeout }
    }
}

/// The reason why a member cannot rejoin.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RejoinError {
    /// The directory has a state file but no log.
    #[error(
        "rejoining requires an empty data directory, but it contains {} without a log",
        file.display()
    )]
    StateIsThere {
        /// The state file.
        file: PathBuf,
    },
    /// The cluster has no other member from which the node could get its data.
    #[error("there is no other member to get the data from")]
    Alone,
    /// Some members did not respond.
    #[error(
        "rejoining requires a response from every other member, but {} did not respond within \
         {timeout:?}",
        list(silent)
    )]
    Unanswered {
        /// The members that did not respond.
        silent: Vec<NodeId>,
        /// How long this node waited.
        timeout: Duration,
    },
    /// A member is connected to another process with the id of this node.
    #[error(
        "{peer} is connected to another process with this node id: stop that process, or give this \
         node its own id"
    )]
    InUse {
        /// The member.
        peer: NodeId,
    },
    /// This node is not a member.
    #[error("{peer} does not list this node as a member: it can only join with a new id")]
    NoMember {
        /// The member that reported this.
        peer: NodeId,
    },
    /// A member rejected this node.
    #[error("{peer} rejected this node: {refusal}")]
    Refused {
        /// The member.
        peer: NodeId,
        /// Its reason.
        refusal: Refusal,
    },
    /// The log cannot be created.
    #[error("{0}")]
    Log(OpenError),
    /// The network cannot be started.
    #[error("{0}")]
    Network(StartError),
    /// A system call failed.
    #[error("a system call failed: {0}")]
    Io(io::Error),
}

impl RejoinError {
    /// Converts the reason why a node has not started after `timeout`, if it is about a rejoin.
    #[doc(hidden)]
    pub fn of(reason: &Reason, timeout: Duration) -> Option<Self> {
        Some(match *reason {
            Reason::MembersSilent(ref silent) => {
                Self::Unanswered { silent: silent.keys().copied().collect(), timeout }
            }
            Reason::InUse { peer } => Self::InUse { peer },
            Reason::NoMember { peer } => Self::NoMember { peer },
            Reason::Alone => Self::Alone,
            Reason::OtherCluster { peer, .. } => {
                let refusal = Refusal { code: RefusalCode::Cluster, sentence: reason.to_string() };
                Self::Refused { peer, refusal }
            }
            _ => return None,
        })
    }
}

impl From<OpenError> for RejoinError {
    fn from(error: OpenError) -> Self {
        Self::Log(error)
    }
}

impl From<StartError> for RejoinError {
    fn from(error: StartError) -> Self {
        Self::Network(error)
    }
}

impl From<io::Error> for RejoinError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

fn list(nodes: &[NodeId]) -> String {
    let names: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
    names.join(", ")
}
