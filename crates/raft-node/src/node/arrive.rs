//! The first part of a start: inspects the data directory, decides, and executes the plan.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use log::warn;
use pacing::LogThrottle;
use raft_lifecycle::{Bootstrap, Contents, Marks, Plan, Reason};
use raft_storage::Options;

use super::envelope::Envelope;
use super::start::bind;
use crate::inquirer::{Inquirer, network_timing};
use crate::markers::{Markers, SUPERSEDED};
use crate::member::{NodeCommand, TIMELINE};
use crate::rejoin::{Rejoin, RejoinError};
use crate::saved_state::StateFile;
use crate::settings::Settings;
use crate::start_error::StartError;

/// How many of the longest election timeouts the other members have to respond to an empty node.
const ANSWER_TIMEOUTS: u32 = 20;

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
pub(super) fn arrive(
    settings: &Settings,
    file: &StateFile,
    listener: TcpListener,
    log_options: &Options,
    has_database: bool,
    feature_level: u32,
) -> Result<Start, StartError> {
    let (dir, markers) = (&settings.dir, Markers::new(&settings.dir));
    let mut intent = settings.intent();
    let mut inquirer =
        Inquirer::start(Some(&listener), &settings.security, settings.heartbeat_interval)?;
    if !settings.rejoins && settings.bootstrap == Bootstrap::Majority {
        // A program that starts its nodes in turn has ports that listen, but do not respond yet.
        inquirer.timeout = 2 * network_timing(settings.heartbeat_interval).backoff_max;
    }
    let timeout = ANSWER_TIMEOUTS * settings.election_timeout.1;
    let (begun, mut reminders) = (Instant::now(), LogThrottle::new(REMINDER_PAUSE));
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
            intent.bootstrap = Bootstrap::Majority;
            marks.former.take_if(|former| former.cluster_id != intent.cluster_id);
        }
        let decision = inquirer.decide(&intent, contents, &marks);
        if is_restored && (decision.former.is_some() || intent.rejoins) {
            return Err(RejoinError::StateIsThere { file: file.path().to_owned() }.into());
        }
        markers.store_evidence(&marks, &decision)?;
        if matches!(decision.plan, Plan::Found(_) | Plan::Enter(_)) {
            // The cluster that it was rejoining has been replaced.
            Rejoin::abandon(dir)?;
        }

        #[deny(clippy::wildcard_enum_match_arm, reason = "a new plan must not start the node")]
        let reason = match decision.plan {
            Plan::Found(mut place) | Plan::Enter(mut place) if is_restored => {
                let unreadable = |source| StartError::State { file: file.path().into(), source };
                let own = file.open_existing().map_err(unreadable)?.checkpoint.records.timeline();
                if own.zip(place.marks.timeline).is_some_and(|(own, theirs)| own != theirs) {
                    return Err(StartError::RestoredDifferently { dir: dir.clone() });
                }
                // The backup does not say which cluster this one replaces, only that it does.
                place.marks.lineage.succeed(intent.cluster_id);
                markers.store(&place.marks)?;
                break false;
            }
            Plan::Found(place) => break markers.store(&place.marks).map(|()| false)?,
            Plan::Enter(place) => break markers.store(&place.marks).map(|()| true)?,
            Plan::Rejoin(place, witnesses) => {
                markers.store_keeping_former(place.marks)?;
                let listen = listener.local_addr()?;
                // The network that asks the others listens as well, and shuts its socket.
                drop((inquirer, listener));
                let network = settings.network(listen, witnesses);
                if let Some(rejoin) = Rejoin::begin(dir, file.path(), true, true)? {
                    let rejoin = rejoin.reached_at(settings.own_address());
                    let rejoin = rejoin.secured(settings.security.clone());
                    rejoin.finish(log_options, network, feature_level, timeout, |_| None)?;
                }
                markers.remove_former_members()?;
                let (listener, marks) = (bind(&listen)?, markers.marks()?);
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
            Plan::Reject(reason) if begun.elapsed() >= QUIET_TIME => {
                return Err(error(&reason, timeout));
            }
            Plan::Wait(reason) | Plan::Reject(reason) => reason,
            Plan::Resume => break false,
            plan @ (Plan::Recover | Plan::ResumeDespiteFlag | Plan::TakeOver | Plan::Join(_)) => {
                return Err(StartError::Undecided(format!("no setting of a node allows {plan:?}")));
            }
        };
        markers.note_waiting(&reason);
        // The program has asked for these waits.
        let is_wanted = matches!(
            reason,
            Reason::Asking
                | Reason::FoundersSilent(_)
                | Reason::NoCluster
                | Reason::SeatUnconfirmed(_)
        );
        if !is_wanted && begun.elapsed() >= timeout {
            return Err(error(&reason, timeout));
        }
        if begun.elapsed() >= QUIET_TIME && reminders.is_due((), Instant::now()) {
            warn!("{} has an empty data directory, and is waiting: {reason}", settings.id);
        }
    };

    markers.remove_former_members()?;
    Ok(Start { listener, inquirer: Some(inquirer), marks: markers.marks()?, enters })
}

fn is_of_client(command: &[u8]) -> bool {
    let (_, command) = Envelope::open(command);
    !matches!(NodeCommand::decode(command), Ok(NodeCommand::Record { id: TIMELINE, .. }))
}

fn error(reason: &Reason, timeout: Duration) -> StartError {
    RejoinError::of(reason, timeout)
        .map_or_else(|| StartError::Undecided(reason.to_string()), Into::into)
}
