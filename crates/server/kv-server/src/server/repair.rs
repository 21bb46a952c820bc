//! Runs a node whose state is damaged, until another member has sent it a snapshot.
//!
//! The node takes part in Raft, but applies nothing. [`EarlyPorts`] responds to clients meanwhile,
//! so none of them reaches the state. [`kv_node::repair`] has the rules.

use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, Sender, bounded};
use kv_node::apply::{membership, version};
use kv_node::peers::Peers;
use kv_node::replica::{Event, KvApplication, MemberAddresses, PendingQuery, RequestId};
use kv_node::snapshots::Received;
use kv_store::{Store, StoreError, damaged};
use log::warn;
use raft_core::{Entries, Index, SendSnapshot, Snapshot, Time};
use raft_driver::{Backend, Clock, ClusterVersion, Engine, LoopTiming, Parts, Problem};
use raft_storage::FileDisk;

use super::wiring::{peer_settings, problem_handler};
use crate::config::Settings;
use crate::incomplete;
use crate::secure::Agent;
use crate::snapshots::{Pieces, StateFile};
use crate::startup::{
    EarlyPorts, OpenedLog, RaftPort, StartError, Waiting, discovery, has_peers, open_log,
    raft_config,
};

/// How often the reason for the wait is renewed.
const NOTE_INTERVAL: Duration = Duration::from_millis(200);

pub(super) enum RepairOutcome {
    Repaired,
    /// Nobody could send a snapshot, so no repair was attempted.
    NoOtherMember,
}

/// Replaces the state with a snapshot of another member. Waits without a time limit.
pub(super) fn run(settings: &Settings, damage: &StoreError) -> Result<RepairOutcome, StartError> {
    let own_id = settings.node_id;
    let early_ports = EarlyPorts::open(&settings.metrics_bind)?;

    // Build a replica from the log, and from the part of the state that is still readable.
    let OpenedLog { cluster_id, log, recovered } = open_log(settings)?;
    let disk = FileDisk::existing(&settings.data_dir)?;
    let remains = damaged::remains(disk, recovered.start.index.get());
    let file = StateFile::of(settings)?;
    let addresses =
        MemberAddresses::new(&settings.members, own_id, settings.client_address.to_string());
    let config = raft_config(settings);
    let initial_members = &file.bootstrap_members;
    let replica = kv_node::repair::replica(
        &config,
        &recovered,
        &remains,
        initial_members,
        addresses,
        Time::ZERO,
    )
    .map_err(StartError::Members)?;

    // If the log has lost its end, the lost entries may have added members.
    let members = replica.raft().cluster();
    let are_members_unknown = members.voters.is_empty() || recovered.hard_state.recovering;
    let has_other_member =
        members.members().any(|id| id != config.id) || (are_members_unknown && has_peers(settings));
    if !has_other_member {
        return Ok(RepairOutcome::NoOtherMember);
    }

    // Creating the agent renews the certificates, and keeps a secure node from using plaintext.
    Agent::new(settings, remains.auth().keyring()).map_err(StartError::Certificate)?;

    let (senders, inbox) = raft_driver::queues(LoopTiming::default());
    if let Ok(membership) = membership(&remains, initial_members) {
        Peers::new(own_id, settings.members.clone(), senders.inside.clone()).follow(&membership);
    }

    // Run Raft with a backend that only waits for the snapshot.
    let RaftPort { listener, inquirer } = RaftPort::open(settings)?;
    let parts = Parts {
        replica,
        clock: Clock::start(),
        peers: peer_settings(settings, listener, cluster_id, &log, &remains),
        log,
        cluster: version(&remains),
        snapshot_files: file.clone(),
        fail: Box::new(drop),
        problems: problem_handler(settings),
    };
    let (installed, outcome) = bounded(1);
    let backend = |_, _| Ok(RepairBackend { file, version: version(&remains), installed });
    let discovery = discovery(settings, &remains, None)?;
    drop(inquirer);
    let engine = Engine::start_discovering(parts, discovery, senders, inbox, backend)?;

    let why = format!(
        "{damage}. This node is fetching the state from another member. Until then it votes and \
         accepts entries, but serves no client. This needs a running member with an intact state, \
         and disk space for a second state. If no such member is left, restore a backup, or stop \
         this node and run 'kv-server recover --skip-damaged {}'",
        flags::shell_path(&settings.data_dir)
    );
    warn!("{why}");

    let mut waiting = Waiting::after_logging(&early_ports, &why);
    let outcome = loop {
        match outcome.recv_timeout(NOTE_INTERVAL) {
            Err(RecvTimeoutError::Timeout) => waiting.because(&why, Some(settings)),
            outcome => break outcome,
        }
    };

    // Sending fails only if the event loop has stopped already.
    let _ = engine.events().send(Event::Stop);
    engine.wait(|| {}, drop);

    let index = outcome.map_err(|_| "the repair of the state has failed".to_owned())?;
    warn!("repaired the state with a snapshot up to index {index}; no log entry was lost");
    Ok(RepairOutcome::Repaired)
}

/// The backend of a node that only installs a snapshot.
#[derive(Debug)]
struct RepairBackend {
    file: StateFile,
    version: ClusterVersion,
    /// Receives the index of the installed snapshot.
    installed: Sender<Index>,
}

impl RepairBackend {
    fn replace_state(&self, received: Received) -> Result<(), StoreError> {
        if let Some(members) = received.put_in_place()? {
            Store::open(&self.file.dir, &self.file.options)?.adopt_members(&members)?;
        }
        Ok(())
    }
}

impl Backend for RepairBackend {
    type Application = KvApplication;
    type SnapshotFiles = StateFile;
    type Pieces = Pieces;

    fn apply(&mut self, _: &Entries, _: Vec<(Index, RequestId)>) -> Result<(), Problem> {
        Err(Problem::StateFailed("an entry was applied during the repair".to_owned()))
    }

    fn query(&mut self, _: PendingQuery) -> Result<(), Problem> {
        Err(Problem::StateFailed("a query was admitted during the repair".to_owned()))
    }

    fn applied(&self) -> Index {
        Index::ZERO
    }

    fn stored(&self) -> Index {
        Index::ZERO
    }

    fn version(&self) -> ClusterVersion {
        self.version
    }

    fn snapshot(&mut self, _: &SendSnapshot) -> Result<(Snapshot, Pieces), String> {
        Err("the state of this node is damaged".to_owned())
    }

    fn install(&mut self, received: Received) -> Result<(), Problem> {
        let index = received.position().index;
        incomplete::mark(&self.file.dir);
        self.replace_state(received).map_err(|error| Problem::StateFailed(error.to_string()))?;

        // Only the first snapshot is awaited.
        let _ = self.installed.try_send(index);
        Ok(())
    }
}
