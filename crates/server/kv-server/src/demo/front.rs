//! [`Front`]: one address for the console of a demo, whichever of its nodes are running.
//!
//! It only copies bytes. So the node does everything else, TLS and logins included.

use std::collections::BTreeSet;
use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;

/// Passes each connection to a node that runs, if possible one that is not partitioned.
#[derive(Clone, Debug)]
pub(super) struct Front {
    pub(super) address: SocketAddr,
    routing: Arc<Mutex<Routing>>,
}

#[derive(Debug, Default)]
struct Routing {
    avoided: BTreeSet<u64>,
    /// The last choice. All connections of a page should see the same state.
    chosen: u64,
    /// The open connections, each with its node.
    connections: Vec<(u64, Weak<TcpStream>)>,
}

impl Front {
    /// Serves `listener`. `nodes` has the client addresses in the order of the ids.
    pub(super) fn start(listener: TcpListener, nodes: Vec<String>) -> io::Result<Self> {
        let front = Self { address: listener.local_addr()?, routing: Arc::default() };
        let own = front.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                own.connect(client, &nodes);
            }
        });
        Ok(front)
    }

    /// Moves browsers away from these nodes. They connect again by themselves.
    pub(super) fn avoid(&self, nodes: &BTreeSet<u64>) {
        let mut routing = self.routing();
        let is_new = |id: &u64| nodes.contains(id) && !routing.avoided.contains(id);
        let left = routing.connections.iter().filter(|(id, _)| is_new(id));
        for connection in left.filter_map(|(_, connection)| connection.upgrade()) {
            let _ = connection.shutdown(Shutdown::Both);
        }
        routing.avoided.clone_from(nodes);
    }

    fn connect(&self, client: TcpStream, nodes: &[String]) {
        let mut routing = self.routing();

        // Prefer nodes that are not avoided, and among those the last choice.
        let mut nodes: Vec<_> = (1..).zip(nodes).collect();
        nodes.sort_by_key(|(id, _)| (routing.avoided.contains(id), *id != routing.chosen));
        let connect = |(id, address)| Some((id, TcpStream::connect(address).ok()?));
        let Some((id, node)) = nodes.into_iter().find_map(connect) else { return };

        let client = Arc::new(client);
        let node = Arc::new(node);
        routing.chosen = id;
        routing.connections.retain(|(_, connection)| connection.strong_count() > 0);
        routing.connections.push((id, Arc::downgrade(&client)));

        // One thread copies each direction.
        for (from, to) in [(Arc::clone(&client), Arc::clone(&node)), (node, client)] {
            thread::spawn(move || {
                let _ = to.set_nodelay(true).and_then(|()| io::copy(&mut &*from, &mut &*to));
                let _ = to.shutdown(Shutdown::Write);
            });
        }
    }

    fn routing(&self) -> MutexGuard<'_, Routing> {
        self.routing.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
