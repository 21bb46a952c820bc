//! [`Server`]: a running node, from its start to its graceful shutdown.
//!
//! * `start` is the sequence in which the parts of a node start. Begin there.
//! * `ports` opens the listening sockets, and `wiring` connects the parts.
//! * `repair` runs a reduced node, until another member has replaced its damaged state.
//! * `signals` stops the node or reloads its configuration.
//! * `notify` tells a service manager when the node is ready.
//!
//! This module does not decide which cluster the node belongs to. [`crate::startup`] does that.

mod notify;
mod ports;
mod repair;
mod signals;
mod start;
mod wiring;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use handoff::Sender;
use kv_gateway::Gateway;
use kv_node::replica::Event;
use kv_node::reply::Reply;
use kv_node::watches::Watches;
use kv_port::{Clients, Drainer};
use kv_proto::RpcError;
use raft_driver::Engine;

use self::repair::RepairOutcome;
pub use self::signals::SignalThread;
use crate::config::Settings;
use crate::maintenance::{MaintenanceThread, ReloadedFlags};
use crate::readiness::Readiness;
use crate::secure::AgentThread;
use crate::startup::{EarlyPorts, PreparedStart, RaftPort, StartError, layout};
use crate::threads::KvBackend;
use crate::timeline::Recorder;

/// A running node. To shut it down, use a [`Stopper`], and then [`wait`](Self::wait).
#[derive(Debug)]
pub struct Server {
    /// The event loop, the log, the network and the store.
    engine: Engine<KvBackend>,
    /// Accepts all clients, and serves the native protocol.
    clients: Clients,
    /// Serves HTTP and etcd's API.
    gateway: Gateway,
    watches: Watches,
    readiness: Arc<Readiness>,

    // The periodic tasks, which run until they are dropped.
    maintenance: MaintenanceThread,
    _revision_time: Recorder,
    _certificates: Option<AgentThread>,

    advertised_address: String,
    /// The data directory, if the node looks after etcd's files in it.
    etcd_dir: Option<PathBuf>,
    /// A description of the data directory at the start.
    data: String,
}

/// Stops a [`Server`] from any thread.
#[derive(Clone, Debug)]
pub struct Stopper {
    clients: Drainer,
    events: Sender<Event>,
}

impl Stopper {
    /// Asks the server to shut down gracefully: it drains its HTTP clients while it still serves,
    /// hands over its leadership, finishes the remaining requests, and stops. Returns immediately;
    /// further calls have no effect.
    pub fn stop(&self) {
        self.stop_and_report(|| {});
    }

    /// Stops without waiting for HTTP clients to go to another node.
    pub fn stop_without_drain(&self) {
        // Sending fails only if the event loop has stopped already.
        let _ = self.events.send(Event::Stop);
    }

    /// Like [`stop`](Self::stop), but also calls `on_drained` when the drain is over.
    pub(crate) fn stop_and_report(&self, on_drained: impl FnOnce() + Send + Sync + 'static) {
        let events = self.events.clone();
        self.clients.drain(move || {
            // Sending fails only if the event loop has stopped already.
            let _ = events.send(Event::Stop);
            on_drained();
        });
    }
}

impl Server {
    /// Opens the data directory and starts to serve.
    ///
    /// # Errors
    ///
    /// If the directory cannot be used, a port is in use, or a thread cannot be started.
    pub fn start(settings: &Settings) -> Result<Self, StartError> {
        let early_ports = EarlyPorts::open(&settings.metrics_bind)?;
        let raft_port = RaftPort::open(settings)?;
        Self::start_with(settings, early_ports, raft_port)
    }

    /// Like [`start`](Self::start), after [`prepare_start`](crate::prepare_start) has determined
    /// the node's cluster. If the state is damaged, the node first fetches that of another member,
    /// however long that takes.
    pub fn start_prepared(prepared: PreparedStart) -> Result<Self, StartError> {
        let PreparedStart { settings, early_ports, raft_port } = prepared;

        let mut started = Self::start_with(&settings, early_ports, raft_port);
        while let Err(StartError::StateLost { damage, .. }) = &started {
            match repair::run(&settings, damage)? {
                RepairOutcome::Repaired => started = Self::start(&settings),
                RepairOutcome::NoOtherMember => break,
            }
        }
        started
    }

    /// Tells a service manager when the node has caught up.
    pub fn notify_when_ready(&self) -> io::Result<()> {
        notify::when_ready(self.engine.events().clone(), Arc::clone(&self.readiness))
    }

    /// Returns the address at which the node listens for its peers.
    pub fn raft_address(&self) -> SocketAddr {
        self.engine.raft_address()
    }

    /// Returns the address at which the node listens for clients.
    pub fn client_address(&self) -> SocketAddr {
        self.clients.address()
    }

    /// Returns the address that clients are given.
    pub fn advertised_address(&self) -> &str {
        &self.advertised_address
    }

    /// Describes the data directory as it was at the start.
    pub fn data(&self) -> &str {
        &self.data
    }

    /// Returns a handle that stops the server from another thread.
    pub fn stopper(&self) -> Stopper {
        Stopper { clients: self.clients.drainer(), events: self.engine.events().clone() }
    }

    /// Returns the sender for flags that change while the node runs.
    pub(crate) fn reloaded_flags(&self) -> ReloadedFlags {
        self.maintenance.reloaded_flags.clone()
    }

    /// Waits until the server is stopped and all threads have exited: first the event loop, so that
    /// no new work begins; then the log and the store, so that accepted work is finished; last the
    /// clients, so that they receive the results.
    ///
    /// # Errors
    ///
    /// If the server stopped because it could no longer serve clients.
    pub fn wait(self) -> io::Result<()> {
        let Self { engine, clients, gateway, watches, maintenance, etcd_dir, .. } = self;
        let replies = clients.replies();

        let stop_admitting = || {
            drop(maintenance);
            watches.end_all();
            gateway.close();
            clients.reject_requests();
        };
        engine.wait(stop_admitting, |unhandled| {
            let rejections =
                unhandled.iter().map(|it| Reply::failed(it.waiter, RpcError::ShuttingDown));
            replies.send(rejections.collect());
        });

        if let Some(dir) = etcd_dir {
            layout::mark_stop(&dir);
        }

        gateway.stop();
        clients.stop()
    }
}

#[cfg(test)]
mod tests {
    /// Otherwise the apply thread would wait for the disk, and every read behind it.
    #[test]
    fn a_full_disk_leaves_the_store_memory_for_the_commands_that_a_node_accepts() {
        let budget = raft_driver::replica::FullDiskBudget::default();
        assert!(2 * budget.held_bytes <= kv_store::Options::default().max_unwritten_bytes);
    }
}
