//! [`Server::start_with`]: starts the parts of a node, in the order in which they need each other.
//!
//! This file has the sequence. [`wiring`](super::wiring) has the arguments of each part.

use std::path::Path;
use std::{io, thread};

use kv_node::replica::{Query, Replica, RequestId};
use kv_store::Store;
use log::debug;

use super::Server;
use super::ports::{Listeners, PortSecurity};
use super::wiring::{CoreParts, Wiring, etcd_dir};
use crate::config::{Settings, read_ahead_bytes};
use crate::snapshots::StateFile;
use crate::startup::{self, EarlyPorts, RaftPort, StartError, descriptors};
use crate::{incomplete, log_messages};

impl Server {
    /// Starts a node on the ports that were opened before its data directory.
    pub(super) fn start_with(
        settings: &Settings,
        early_ports: EarlyPorts,
        raft_port: RaftPort,
    ) -> Result<Self, StartError> {
        // 1. Open the remaining ports first, so that a port in use leaves no thread behind.
        // The early listeners release the client ports, which the node then binds itself.
        early_ports.close_client_ports();
        // The open-file limit must be divided among its users before the store opens.
        let open_files = descriptors::Shares::claim(settings);
        let listeners = Listeners::open(settings, &early_ports)?;

        // 2. Load the log and the store, and what they say about certificates and peers.
        let mut node = startup::load(settings)?;
        if let Some(record) = &settings.member_record {
            record.write();
        }
        let PortSecurity { tls, protection, agent, local_only } =
            PortSecurity::prepare(settings, &node.store)?;
        let discovery = startup::discovery(settings, &node.store, agent.as_ref())?;
        let data_description = describe_data(&settings.data_dir, &node.replica);
        start_read_ahead(settings, &node.store)?;

        // 3. Create the queues and the shared values that connect the threads.
        let (wiring, queues, gateway_queues) =
            Wiring::new(settings, &node, &open_files, tls.as_ref(), local_only);
        listeners.metrics.pass_to(&wiring.http, tls.as_ref());

        // 4. Start the threads of the watches and the clients, to which the core sends results.
        // The watches and the core must know whether the state is complete or has to catch up.
        let completeness =
            incomplete::completeness(&settings.data_dir, &node.store, &mut node.replica);
        let leader_wait = settings.wait_for_leader;
        node.replica.query_when_leaderless(leader_wait, RequestId::default(), Query::Leaderless);
        let watch_thread = wiring.start_watches(&node.store, completeness)?;
        let watches = watch_thread.watches();
        let clients = wiring.start_clients(listeners.clients, tls, &watches, &queues)?;

        // 5. Start the core: the log thread, the network, the apply thread and the event loop.
        let state_file = StateFile::of(settings)?;
        let parts = CoreParts {
            node,
            state_file,
            completeness,
            watch_thread,
            raft_port,
            discovery,
            queues,
        };
        let core = wiring.start_core(parts, &clients)?;

        // 6. Serve HTTP and etcd's API. The gateway responds to probes from here on.
        let reporter = wiring.reporter(&core, &clients, &watches, protection);
        let gateway = wiring.start_gateway(gateway_queues, reporter, &core, &clients)?;
        drop(early_ports);

        // 7. Start the periodic tasks.
        let events = core.engine.events();
        let maintenance = wiring.start_maintenance(&core.calls, core.news, events, &watches)?;
        let certificates =
            agent.map(|agent| agent.start(core.calls, events, wiring.shared.auth.clone()));
        let revision_time = wiring.start_revision_recorder(events.clone())?;

        Ok(Self {
            _revision_time: revision_time,
            _certificates: certificates.transpose()?,
            engine: core.engine,
            clients,
            gateway,
            watches,
            readiness: wiring.readiness,
            maintenance,
            advertised_address: endpoint(settings),
            etcd_dir: etcd_dir(settings),
            data: data_description,
        })
    }
}

/// Starts a thread that reads the values into the page cache. Nothing waits for it.
fn start_read_ahead(settings: &Settings, store: &Store) -> io::Result<()> {
    let max_bytes = read_ahead_bytes(settings.memory_bytes, store.memory_bytes());
    let read_ahead = store.read_ahead(max_bytes);

    let run = move || {
        let bytes = read_ahead.run();
        debug!("read {bytes} bytes of the state into the page cache");
    };
    thread::Builder::new().name("read-ahead".into()).spawn(run).map(drop)
}

/// Returns the address for clients as they must write it.
fn endpoint(settings: &Settings) -> String {
    let uses_tls = settings.tls.serves_clients() && !settings.advertises_plaintext();
    let scheme = if uses_tls { "https://" } else { "" };
    format!("{scheme}{}", settings.client_address)
}

/// Describes the data directory, so that an operator notices a node that starts empty because of a
/// wrong path.
fn describe_data(dir: &Path, replica: &Replica) -> String {
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let raft = replica.raft().status();

    match raft.last.index.get() {
        last if replica.raft().is_rolled_back() => format!(
            "{}, rolled back, with entries up to index {last}: the node does not vote until the \
             other members have responded and it has caught up",
            dir.display()
        ),
        0 if raft.recovering => format!(
            "{}, empty after data loss: the node does not vote until it has caught up",
            dir.display()
        ),
        _ if raft.recovering => format!(
            "{}, damaged after index {}: the node does not vote until it has caught up",
            dir.display(),
            raft.last.index
        ),
        0 if raft.boots > 1 => format!("{}, no entries yet", dir.display()),
        0 => format!("{}, new and empty", dir.display()),
        last => {
            format!("{}, {} up to term {}", dir.display(), log_messages::entries(last), raft.term)
        }
    }
}
