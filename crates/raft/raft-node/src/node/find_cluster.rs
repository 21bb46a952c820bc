//! The first part of a start: [`Search`] finds out which cluster the node belongs to.
//!
//! Each round inspects the data directory, lets `raft-lifecycle` decide, and executes its [`Plan`].
//! A round that has to wait returns, so that the caller chooses the thread for the next one.

use std::collections::BTreeMap;
use std::io;
use std::net::TcpListener;
use std::path::Path;
use std::time::{Duration, Instant};

use log::warn;
use pacing::LogThrottle;
use raft_core::NodeId;
use raft_driver::lifecycle::{Inquirer, Markers, Rejoin, RejoinError, SUPERSEDED, exists};
use raft_lifecycle::{Contents, Marks, Place, Plan, Reason};
use raft_storage::META_FILE;

use super::envelope::Envelope;
use super::member::{NodeCommand, TIMELINE};
use super::saved_state::StateFile;
use super::settings::Settings;
use super::start::bind;
use super::start_error::StartError;

/// For how many of the longest election timeouts a node that was told to rejoin retries before its
/// last round of inquiries.
const RESPONSE_TIMEOUTS: u32 = 20;

/// A rejoin learns a member's term after a name lookup, a connection, TLS, the handshake and a
/// heartbeat. Each may take as long as a step of an inquiry.
const REJOIN_STEPS: u32 = 5;

/// The timeout for each step of an initial member's first inquiries. A program may have bound the
/// ports of nodes that it starts only after this one, and silence merely makes such a member wait.
const FIRST_ROUND_TIMEOUT: Duration = Duration::from_millis(200);

/// How long a node waits before it logs why, and between two such lines.
const QUIET_TIME: Duration = Duration::from_secs(2);
const REMINDER_PAUSE: Duration = Duration::from_secs(30);

/// A node that may not open its log yet.
pub(super) struct Search {
    listener: TcpListener,
    inquirer: Inquirer,
    has_database: bool,
    feature_level: u32,
    begun: Instant,
    is_first_round: bool,
    /// Whether the directory had a log and a state file at the last look.
    had_files: [bool; 2],
    reminders: LogThrottle,
}

/// How a search goes on.
pub(super) enum Step {
    /// The node may open its log, or create one.
    Found(Start),
    /// The node waits for another node or for the operator, as the text says.
    Waiting(Search, String),
}

/// What the rest of the start needs.
pub(super) struct Start {
    pub(super) listener: TcpListener,
    /// Responds on the listener until the network does.
    pub(super) inquirer: Option<Inquirer>,
    pub(super) marks: Marks,
    /// The node starts without a configuration.
    pub(super) enters: bool,
}

impl Search {
    /// Starts to respond to inquiries on `listener`.
    pub(super) fn begin(
        settings: &Settings,
        listener: TcpListener,
        has_database: bool,
        feature_level: u32,
    ) -> Result<Self, StartError> {
        let Settings { security, heartbeat_interval, .. } = settings;
        Ok(Self {
            inquirer: Inquirer::start(Some(&listener), security, *heartbeat_interval)?,
            listener,
            has_database,
            feature_level,
            begun: Instant::now(),
            is_first_round: true,
            had_files: data_files(&settings.dir)?,
            reminders: LogThrottle::new(REMINDER_PAUSE),
        })
    }

    /// Runs rounds until the node has found its place, or has to wait for an unlimited time.
    pub(super) fn advance(mut self, settings: &Settings) -> Result<Step, StartError> {
        let dir = &settings.dir;
        let markers = Markers::new(dir);
        let file = StateFile::new(dir);
        let timeout = RESPONSE_TIMEOUTS * settings.election_timeout.1;

        loop {
            // A silent peer can make one round outlast the timeout, and outdate the other
            // responses. So only a round that begins late fails the start.
            let waited = self.begun.elapsed();

            #[deny(clippy::wildcard_enum_match_arm, reason = "a new plan must not start the node")]
            let (reason, is_rejected) = match self.decide(settings, &markers, &file)? {
                Plan::Resume => return self.finish(&markers, false),
                Plan::Found(place) => {
                    take_place(settings, &markers, &file, place)?;
                    return self.finish(&markers, false);
                }
                Plan::Enter(place) => {
                    take_place(settings, &markers, &file, place)?;
                    // A restored state has the configuration.
                    return self.finish(&markers, !file.path().exists());
                }
                Plan::Rejoin(place, witnesses) => {
                    markers.store_keeping_former(place.marks)?;
                    return self.rejoin(settings, witnesses, timeout);
                }
                Plan::Discard => {
                    markers.discard(&settings.intent(), file.path(), || Ok(()))?;
                    continue;
                }
                Plan::Forget => {
                    markers.forget_cluster()?;
                    continue;
                }
                // Only the program knows where its state is, so only it can move that aside.
                Plan::Wait(Reason::Suspended) | Plan::SetAside => {
                    return Err(StartError::Superseded { marker: dir.join(SUPERSEDED) });
                }
                Plan::Wait(Reason::Asking) => continue,
                Plan::Wait(reason) => (reason, false),
                Plan::Reject(reason) => (reason, true),
                plan @ (Plan::Recover
                | Plan::ResumeDespiteFlag
                | Plan::TakeOver
                | Plan::Join(_)) => {
                    let why = format!("no setting of a node allows {plan:?}");
                    return Err(StartError::Undecided(why));
                }
            };

            markers.note_waiting(&reason);
            let why = explain(&reason, dir);
            if is_rejected && waited >= QUIET_TIME || settings.rejoins && waited >= timeout {
                let of_rejoin = RejoinError::of(&reason, timeout).filter(|_| settings.rejoins);
                return Err(of_rejoin.map_or(StartError::Undecided(why), Into::into));
            }

            if self.begun.elapsed() >= QUIET_TIME && self.reminders.is_due((), Instant::now()) {
                let id = settings.id;
                warn!("{id} has no data, and is waiting: {why}");
            }
            // A rejection and a requested rejoin have a time limit, and end in an error.
            if !is_rejected && !settings.rejoins {
                return Ok(Step::Waiting(self, why));
            }
        }
    }

    /// Runs one round of inquiries if the directory needs one, and stores the evidence.
    fn decide(
        &mut self,
        settings: &Settings,
        markers: &Markers,
        file: &StateFile,
    ) -> Result<Plan, StartError> {
        let contents = markers.contents(is_of_client)?;
        // A database that was loaded from a restored state file may have been interrupted.
        if contents == Contents::Empty && self.has_database && !file.path().exists() {
            return Err(StartError::StateWithoutLog { dir: settings.dir.clone() });
        }

        // The state is a restored one, unless another node knows of a log that belongs to it.
        let mut intent = settings.intent();
        intent.is_restored = contents == Contents::Empty && file.path().exists();
        let mut marks = markers.evidence(&intent)?;
        if intent.is_restored {
            marks.former.take_if(|former| former.cluster_id != intent.cluster_id);
        }

        let timeout = self.inquirer.timeout;
        let is_founder = !(intent.is_restored || intent.is_added || intent.rejoins);
        if std::mem::take(&mut self.is_first_round) && is_founder {
            self.inquirer.timeout = FIRST_ROUND_TIMEOUT;
        }
        let decision = self.inquirer.decide(&intent, contents, &marks);
        self.inquirer.timeout = timeout;
        self.check_unchanged(&settings.dir)?;

        if intent.is_restored && (decision.former.is_some() || intent.rejoins) {
            return Err(RejoinError::StateIsThere { file: file.path().to_owned() }.into());
        }
        markers.store_evidence(&marks, &decision)?;
        Ok(decision.plan)
    }

    /// Fails if data has appeared during the search. The program has opened its database before,
    /// and would pair the real log with one that a mount has hidden. A copy may also be incomplete.
    fn check_unchanged(&mut self, dir: &Path) -> Result<(), StartError> {
        let now = data_files(dir)?;
        let before = std::mem::replace(&mut self.had_files, now);

        if now.into_iter().zip(before).any(|(has, had)| has && !had) {
            return Err(StartError::DirectoryChanged { dir: dir.to_owned() });
        }
        Ok(())
    }

    fn finish(self, markers: &Markers, enters: bool) -> Result<Step, StartError> {
        markers.remove_former_members()?;
        let Self { listener, inquirer, .. } = self;
        let marks = markers.marks()?;
        Ok(Step::Found(Start { listener, inquirer: Some(inquirer), marks, enters }))
    }

    /// Creates the log of a recovering node, with the terms of these members.
    fn rejoin(
        self,
        settings: &Settings,
        witnesses: BTreeMap<NodeId, String>,
        timeout: Duration,
    ) -> Result<Step, StartError> {
        let Self { listener, inquirer, feature_level, .. } = self;
        let dir = &settings.dir;
        let timeout = timeout.max(REJOIN_STEPS * inquirer.timeout);
        let listen = listener.local_addr()?;
        // The network that asks the others listens as well, and shuts its socket.
        drop((inquirer, listener));

        let network = settings.network(listen, witnesses);
        let is_wanted = true;
        let has_peers = true;
        if let Some(rejoin) = Rejoin::begin(dir, StateFile::new(dir).path(), is_wanted, has_peers)?
        {
            rejoin.reached_at(settings.own_address()).secured(settings.security.clone()).finish(
                &settings.log_options(),
                network,
                feature_level,
                timeout,
            )?;
        }

        let markers = Markers::new(dir);
        markers.remove_former_members()?;
        let listener = bind(&listen)?;
        Ok(Step::Found(Start { listener, inquirer: None, marks: markers.marks()?, enters: false }))
    }
}

/// Returns whether `dir` has a log and a state file. A directory that cannot be read is not empty.
fn data_files(dir: &Path) -> io::Result<[bool; 2]> {
    Ok([exists(&dir.join(META_FILE))?, exists(StateFile::new(dir).path())?])
}

/// Stores the marks of a node that is about to create its log.
fn take_place(
    settings: &Settings,
    markers: &Markers,
    file: &StateFile,
    Place { mut marks, .. }: Place,
) -> Result<(), StartError> {
    // If a rejoin was interrupted, its cluster has been replaced since.
    Rejoin::abandon(&settings.dir)?;

    if file.path().exists() {
        check_restored(settings, file, marks.timeline)?;
        // The backup does not say which cluster this one replaces, only that it does.
        marks.lineage.succeed(settings.cluster_id());
    }
    Ok(markers.store(&marks)?)
}

/// Fails if the state file was restored for another cluster name, or if the other members run with
/// another timeline.
fn check_restored(
    settings: &Settings,
    file: &StateFile,
    of_cluster: Option<u64>,
) -> Result<(), StartError> {
    let unreadable = |source| StartError::State { file: file.path().into(), source };
    let checkpoint = file.open_existing().map_err(unreadable)?.checkpoint;

    // Under the old name, survivors of the old cluster could connect.
    if checkpoint.cluster_id.is_some_and(|id| id != settings.cluster_id()) {
        return Err(StartError::Undecided(format!(
            "{} was not restored for the cluster {:?}: start with the name that the restore had",
            file.path().display(),
            settings.cluster
        )));
    }

    let own = checkpoint.records.timeline();
    if own.zip(of_cluster).is_some_and(|(own, theirs)| own != theirs) {
        return Err(StartError::RestoredDifferently { dir: settings.dir.clone() });
    }
    Ok(())
}

/// Returns true for every command but the one with which the first leader names the timeline.
fn is_of_client(command: &[u8]) -> bool {
    let (_, command) = Envelope::open(command);
    !matches!(NodeCommand::decode(command), Ok(NodeCommand::Record { id: TIMELINE, .. }))
}

/// Returns why the node in `dir` does not start, and what the operator can do about it.
fn explain(reason: &Reason, dir: &Path) -> String {
    let dir = dir.display();
    let check = format!("Check that {dir} is the right directory, and that its volume is mounted");
    let rejoin = format!("raft_node::resolve(\"{dir}\", Resolution::Rejoin)");
    let separate = format!("raft_node::resolve(\"{dir}\", Resolution::Separate)");

    let remedy = match reason {
        Reason::FoundersSilent(_) => {
            format!("Start them with the same settings. {check}, unless the cluster is new")
        }
        Reason::NoPermission => format!(
            "{check}. To create a new, empty cluster, call raft_node::permit_bootstrap(\"{dir}\") \
             once, for any one initial member"
        ),
        Reason::RejoinUnconfirmed => format!(
            "{check}. If the data is lost, call {rejoin}, or start the node with Settings::rejoins"
        ),
        Reason::WasMember { .. } | Reason::NoClusterToRejoin => format!(
            "{check}, and start the other members. If the cluster is gone for good, call {separate}"
        ),
        Reason::MembersSilent(_) | Reason::SeatUnconfirmed(_) | Reason::NoLeaderWithout => {
            "Start the other members. If one has lost its data too, remove it with Node::remove \
             or, without a majority, use raft_node::recover on a node that has the data"
                .into()
        }
        Reason::NoMember { .. } => {
            "A longer member list does not change a cluster. Empty this directory, start the node \
             with Settings::joins and an unused id, and call Node::add_learner on the leader"
                .into()
        }
        Reason::Claimed { .. } => format!(
            "If it is that member, call {rejoin}. If that cluster is unrelated, call {separate}"
        ),
        Reason::RestoredMinority { .. } => format!(
            "Start the other restored members, or restore the backup on this one too. If this node \
             has not run since the restore, or its data is lost, call {rejoin}"
        ),
        Reason::InUse { .. } => "Stop that process, or give this node its own id".into(),
        Reason::OtherCluster { .. } => "Correct the cluster's name or the member list".into(),
        Reason::TwoClusters(_) | Reason::TwoDirectories(_) => "Stop the unwanted one".into(),
        Reason::PeerWasMember { .. } => {
            "Start the members that have the data. After a restore, restore every member".into()
        }
        Reason::Secured { .. } => "Give all nodes the same Settings::security".into(),
        _ => return reason.to_string(),
    };
    format!("{reason}. {remedy}")
}
