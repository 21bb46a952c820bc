//! The first part of a start: finds out which cluster the node belongs to.
//!
//! Each round inspects the data directory, lets `raft-lifecycle` decide, and executes its [`Plan`].

use std::net::TcpListener;
use std::time::{Duration, Instant};

use log::warn;
use pacing::LogThrottle;
use raft_lifecycle::{Contents, Marks, Plan, Reason};
use raft_storage::Options;

use super::envelope::Envelope;
use super::member::{NodeCommand, TIMELINE};
use super::saved_state::StateFile;
use super::settings::Settings;
use super::start::bind;
use super::start_error::StartError;
use crate::lifecycle::inquirer::Inquirer;
use crate::lifecycle::markers::{Markers, SUPERSEDED};
use crate::lifecycle::rejoin::{Rejoin, RejoinError};

/// Programs filter their logs by this name, so it is independent of the module's path.
const LOG_TARGET: &str = "raft_node::node::arrive";

/// For how many of the longest election timeouts an empty node retries before its last round of
/// inquiries.
const RESPONSE_TIMEOUTS: u32 = 20;

/// A rejoin learns a member's term after a name lookup, a connection, TLS, the handshake and a
/// heartbeat. Each may take as long as a step of an inquiry.
const REJOIN_STEPS: u32 = 5;

/// How long a node waits before it logs why, and between two such lines.
const QUIET_TIME: Duration = Duration::from_secs(2);
const REMINDER_PAUSE: Duration = Duration::from_secs(30);

/// What the rest of the start needs.
pub(super) struct Start {
    pub(super) listener: TcpListener,
    /// Responds on the listener until the network does.
    pub(super) inquirer: Option<Inquirer>,
    pub(super) marks: Marks,
    /// The node starts without a configuration.
    pub(super) enters: bool,
}

/// Returns when the node may open its log, or create one.
pub(super) fn find_cluster(
    settings: &Settings,
    file: &StateFile,
    listener: TcpListener,
    log_options: &Options,
    has_database: bool,
    feature_level: u32,
) -> Result<Start, StartError> {
    let dir = &settings.dir;
    let markers = Markers::new(dir);
    let mut intent = settings.intent();
    let mut inquirer =
        Inquirer::start(Some(&listener), &settings.security, settings.heartbeat_interval)?;
    // Only these settings let a program start its nodes in turn.
    inquirer.skips_reserved_ports = !settings.rejoins;

    let timeout = RESPONSE_TIMEOUTS * settings.election_timeout.1;
    let begun = Instant::now();
    let mut reminders = LogThrottle::new(REMINDER_PAUSE);
    let enters = loop {
        let contents = markers.contents(is_of_client)?;
        // A database that was loaded from a restored state file may have been interrupted.
        if contents == Contents::Empty && has_database && !file.path().exists() {
            return Err(StartError::StateWithoutLog { dir: dir.clone() });
        }

        // The state is a restored one, unless another node knows of a log that belongs to it.
        let is_restored = contents == Contents::Empty && file.path().exists();
        let mut marks = markers.evidence(&intent)?;
        if is_restored {
            intent.needs_permission = false;
            marks.former.take_if(|former| former.cluster_id != intent.cluster_id);
        }

        // A silent peer can make one round outlast the timeout, and outdate the other responses.
        // So only a round that begins late fails the start.
        let waited = begun.elapsed();
        let decision = inquirer.decide(&intent, contents, &marks);
        if is_restored && (decision.former.is_some() || intent.rejoins) {
            return Err(RejoinError::StateIsThere { file: file.path().to_owned() }.into());
        }
        markers.store_evidence(&marks, &decision)?;
        if matches!(decision.plan, Plan::Found(_) | Plan::Enter(_)) {
            // If a rejoin was interrupted, its cluster has been replaced since.
            Rejoin::abandon(dir)?;
        }

        #[deny(clippy::wildcard_enum_match_arm, reason = "a new plan must not start the node")]
        let reason = match decision.plan {
            Plan::Found(mut place) | Plan::Enter(mut place) if is_restored => {
                check_restored_timeline(settings, file, place.marks.timeline)?;
                // The backup does not say which cluster this one replaces, only that it does.
                place.marks.lineage.succeed(intent.cluster_id);
                markers.store(&place.marks)?;
                break false;
            }
            Plan::Found(place) => {
                markers.store(&place.marks)?;
                break false;
            }
            Plan::Enter(place) => {
                markers.store(&place.marks)?;
                break true;
            }
            Plan::Rejoin(place, witnesses) => {
                markers.store_keeping_former(place.marks)?;
                let timeout = timeout.max(REJOIN_STEPS * inquirer.timeout);
                let listen = listener.local_addr()?;
                // The network that asks the others listens as well, and shuts its socket.
                drop((inquirer, listener));

                let network = settings.network(listen, witnesses);
                let is_wanted = true;
                let has_peers = true;
                if let Some(rejoin) = Rejoin::begin(dir, file.path(), is_wanted, has_peers)? {
                    rejoin
                        .reached_at(settings.own_address())
                        .secured(settings.security.clone())
                        .finish(log_options, network, feature_level, timeout, |_| None)?;
                }

                markers.remove_former_members()?;
                let listener = bind(&listen)?;
                let marks = markers.marks()?;
                return Ok(Start { listener, inquirer: None, marks, enters: false });
            }
            Plan::Discard => {
                markers.discard(&intent, file.path(), || Ok(()))?;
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
            Plan::Reject(reason) if waited >= QUIET_TIME => {
                return Err(start_error(&reason, timeout));
            }
            Plan::Wait(reason) | Plan::Reject(reason) => reason,
            Plan::Resume => break false,
            plan @ (Plan::Recover | Plan::ResumeDespiteFlag | Plan::TakeOver | Plan::Join(_)) => {
                return Err(StartError::Undecided(format!("no setting of a node allows {plan:?}")));
            }
        };

        markers.note_waiting(&reason);
        if !waits_indefinitely(&reason) && waited >= timeout {
            return Err(start_error(&reason, timeout));
        }
        if begun.elapsed() >= QUIET_TIME && reminders.is_due((), Instant::now()) {
            warn!(
                target: LOG_TARGET,
                "{} has an empty data directory, and is waiting: {reason}", settings.id
            );
        }
    };

    markers.remove_former_members()?;
    Ok(Start { listener, inquirer: Some(inquirer), marks: markers.marks()?, enters })
}

/// Fails if the other members run with another timeline than the restored state file has.
fn check_restored_timeline(
    settings: &Settings,
    file: &StateFile,
    of_cluster: Option<u64>,
) -> Result<(), StartError> {
    let unreadable = |source| StartError::State { file: file.path().into(), source };
    let own = file.open_existing().map_err(unreadable)?.checkpoint.records.timeline();
    if own.zip(of_cluster).is_some_and(|(own, theirs)| own != theirs) {
        return Err(StartError::RestoredDifferently { dir: settings.dir.clone() });
    }
    Ok(())
}

/// Returns true for the waits that the program has asked for with its settings.
fn waits_indefinitely(reason: &Reason) -> bool {
    matches!(
        reason,
        Reason::Asking
            | Reason::FoundersSilent(_)
            | Reason::NoPermission
            | Reason::NoClusterToRejoin
            | Reason::SeatUnconfirmed(_)
    )
}

/// Returns true for every command but the one with which the first leader names the timeline.
fn is_of_client(command: &[u8]) -> bool {
    let (_, command) = Envelope::open(command);
    !matches!(NodeCommand::decode(command), Ok(NodeCommand::Record { id: TIMELINE, .. }))
}

fn start_error(reason: &Reason, timeout: Duration) -> StartError {
    RejoinError::of(reason, timeout)
        .map_or_else(|| StartError::Undecided(reason.to_string()), Into::into)
}
