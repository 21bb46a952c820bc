//! [`NodeConnections`]: the connections that other nodes have opened on the Raft port.
//!
//! They do not count as clients, so clients cannot lock them out. Each caller has a limit of its
//! own, at which its oldest connection is closed: the newest one is the one that it uses.
//! So all connections of a caller go to the same thread.

use std::fmt;
use std::sync::{Arc, OnceLock};

use crossbeam_channel::{Receiver, Sender, bounded};
use kv_proto::Caller;
use log::debug;
use raft_core::NodeId;
use wire::transport::Transport;

use crate::Mailboxes;

/// Users filter their logs by this name, so it is independent of the module's path.
const LOG_TARGET: &str = "kv_server::clients::nodes";

/// The maximum number of connections of all joining nodes together.
const MAX_CONNECTIONS: usize = 16;

/// The connection limit for one member, whose gateway has a connection for each of its threads,
/// and one for renewals. Each thread may also have a silent one that it has replaced.
const MAX_MEMBER_CONNECTIONS: usize = MAX_CONNECTIONS + 2 * kv_gateway::MAX_THREADS;

/// The maximum number of connections that wait for a thread.
const MAX_ARRIVALS: usize = 4 * MAX_MEMBER_CONNECTIONS;

type Arrival = (Caller, Arc<dyn Transport>);

/// Tells whether a node is still a member.
type IsMember = Arc<OnceLock<Box<dyn Fn(NodeId) -> bool + Send + Sync>>>;

/// The connections of other nodes that one client thread serves.
pub(crate) struct NodeConnections {
    arrivals: Receiver<Arrival>,
    is_member: IsMember,
    /// The ids of the open connections, oldest first.
    open: Vec<(usize, Caller)>,
}

/// Passes connections from the Raft port to the client threads.
#[derive(Clone, Default)]
pub(crate) struct Entrance {
    arrivals: Vec<Sender<Arrival>>,
    is_member: IsMember,
}

impl NodeConnections {
    /// Creates the connections of the next thread, and registers that thread with `entrance`.
    pub(crate) fn new(entrance: &mut Entrance) -> Self {
        let (sender, arrivals) = bounded(MAX_ARRIVALS);
        entrance.arrivals.push(sender);
        Self { arrivals, is_member: Arc::clone(&entrance.is_member), open: Vec::new() }
    }

    /// Returns the next connection that waits for the thread.
    pub(crate) fn next_arrival(&self) -> Option<Arrival> {
        self.arrivals.try_recv().ok()
    }

    /// Records a connection. Returns the id of another one that must be closed for it.
    pub(crate) fn add(&mut self, id: usize, caller: Caller) -> Option<usize> {
        self.open.push((id, caller));

        let mut of_caller = self.open.iter().filter(|(_, other)| *other == caller);
        let (oldest, _) = of_caller.next()?;
        let max = if caller == Caller::Joining { MAX_CONNECTIONS } else { MAX_MEMBER_CONNECTIONS };
        (of_caller.count() >= max).then_some(*oldest)
    }

    pub(crate) fn remove(&mut self, id: usize) {
        self.open.retain(|(other, _)| *other != id);
    }

    /// Returns true for a member that was removed after its handshake.
    pub(crate) fn is_removed(&self, caller: Caller) -> bool {
        let Caller::Member(id) = caller else { return false };
        self.is_member.get().is_some_and(|is_member| !is_member(NodeId::new(id)))
    }
}

impl Entrance {
    /// Returns the function that takes the connection of a member, or of a joining node.
    pub(crate) fn open(
        self,
        is_member: impl Fn(NodeId) -> bool + Send + Sync + 'static,
        mailboxes: Mailboxes,
    ) -> impl Fn(Option<NodeId>, Arc<dyn Transport>) + Send + Sync + 'static {
        let Self { arrivals, is_member: slot } = self;
        // A node has one network, so a second function would be the same.
        let _ = slot.set(Box::new(is_member));

        move |member, stream| {
            let caller = member.map_or(Caller::Joining, |id| Caller::Member(id.get()));
            let thread = mailboxes.thread_of(member.map_or(0, NodeId::get));
            match arrivals[thread].try_send((caller, stream)) {
                Ok(()) => mailboxes.wake(thread),
                Err(_) => {
                    debug!(
                        target: LOG_TARGET,
                        "disconnecting {caller:?}: this node is busy or shutting down"
                    );
                }
            }
        }
    }
}

impl fmt::Debug for Entrance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entrance").finish_non_exhaustive()
    }
}
