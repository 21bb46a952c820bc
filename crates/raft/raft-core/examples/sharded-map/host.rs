//! A host: one task that runs a replica of every group.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use raft_core::{ClusterConfig, Config, Input, NodeId, Raft, Time};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep_until, timeout};

use crate::group::{Call, Context, Failure, Group, Response};
use crate::network::{AddressBook, Network, NetworkEvent};
use crate::shard::{GroupId, Request};
use crate::storage::{Journal, Storage};

const QUEUED_CALLS: usize = 1024;
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// A handle to a running host.
pub(crate) struct Host {
    calls: mpsc::Sender<Call>,
    context: Arc<Context>,
    tasks: JoinSet<()>,
}

/// What the event loop waits for, besides the next deadline.
struct Inbox {
    calls: mpsc::Receiver<Call>,
    network_events: mpsc::Receiver<NetworkEvent>,
    disk_responses: mpsc::Receiver<(GroupId, Input)>,
}

impl Host {
    /// Starts a host from its journal. A first start differs only in that there is none yet.
    ///
    /// `members` are the initial members. A host that joins later has none.
    pub(crate) async fn start(
        id: NodeId,
        members: ClusterConfig,
        path: PathBuf,
        addresses: &AddressBook,
    ) -> io::Result<Self> {
        let mut tasks = JoinSet::new();
        let (network, network_events) = Network::start(id, addresses, &mut tasks).await?;

        let journal = spawn_blocking(move || Journal::open(path, members)).await??;
        let recovered = journal.recovered();
        let (storage, disk_responses) = Storage::start(journal, &mut tasks);

        let context = Arc::new(Context {
            started: Instant::now(),
            network,
            storage,
            snapshots_installed: AtomicUsize::new(0),
        });
        let mut groups = Vec::new();
        for (group, (boot, shard)) in recovered.into_iter().enumerate() {
            let raft = Raft::restore(config(id, group), boot, Time::ZERO);
            let raft = raft.map_err(io::Error::other)?;
            groups.push(Group::new(group, raft, shard, Arc::clone(&context)));
        }

        let (sender, calls) = mpsc::channel(QUEUED_CALLS);
        tasks.spawn(run(groups, Inbox { calls, network_events, disk_responses }));
        Ok(Self { calls: sender, context, tasks })
    }

    pub(crate) async fn call(&self, request: Request) -> Response {
        let (client, response) = oneshot::channel();
        let exchange = async {
            self.calls.send(Call { request, client }).await.ok()?;
            response.await.ok()
        };

        // Without a majority, the core may not know the outcome for a long time.
        let response = timeout(CALL_TIMEOUT, exchange).await;
        response.ok().flatten().unwrap_or(Err(Failure::NoResult))
    }

    pub(crate) fn snapshots_installed(&self) -> usize {
        self.context.snapshots_installed.load(Ordering::Relaxed)
    }

    /// Stops the host like a crash: it saves no shard, and tells no peer.
    pub(crate) async fn kill(mut self) {
        // The disk thread runs until the last handle to its queue is dropped.
        drop(self.context);
        self.tasks.shutdown().await;
    }
}

/// The event loop.
async fn run(mut groups: Vec<Group>, mut inbox: Inbox) {
    loop {
        // With thousands of groups, keep the deadlines in a heap.
        let deadlines = groups.iter().map(Group::deadline).zip(0..);
        let (deadline, due) = deadlines.min().expect("there is a group");

        tokio::select! {
            () = sleep_until(deadline) => groups[due].step(Input::Wake),
            Some(call) = inbox.calls.recv() => groups[call.request.group()].on_call(call),
            Some(event) = inbox.network_events.recv() => match event {
                NetworkEvent::Received(packet) => groups[packet.group].on_packet(packet),
                NetworkEvent::TransferEnded(group, input) => groups[group].step(input),
            },
            Some((group, input)) = inbox.disk_responses.recv() => groups[group].step(input),
        }
    }
}

fn config(id: NodeId, group: GroupId) -> Config {
    let mut config = Config::new(id);

    // The election timeout must be longer than any stall of a healthy disk.
    config.heartbeat_interval = Duration::from_millis(100);
    config.election_timeout_min = Duration::from_millis(500);
    config.election_timeout_max = Duration::from_secs(1);

    // All groups start at the same time. Different seeds spread their leaders over the hosts.
    config.seed = group as u64;
    config
}
