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
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    avoided: BTreeSet<u64>,
    /// The last choice. All connections of a page should see the same state.
    chosen: u64,
    /// The open connections, each with its node.
    connections: Vec<(u64, Weak<TcpStream>)>,
}

impl Front {
    /// Serves `listener`. `nodes` has the client addresses in the order of the ids.
    pub(super) fn start(listener: TcpListener, nodes: Vec<String>) -> io::Result<Self> {
        let front = Self { address: listener.local_addr()?, state: Arc::default() };
        let own = front.clone();
        thread::spawn(move || listener.incoming().flatten().for_each(|it| own.connect(it, &nodes)));
        Ok(front)
    }

    /// Moves browsers away from these nodes. They connect again by themselves.
    pub(super) fn avoid(&self, nodes: &BTreeSet<u64>) {
        let mut state = self.state();
        let is_new = |id: &u64| nodes.contains(id) && !state.avoided.contains(id);
        let left = state.connections.iter().filter(|(id, _)| is_new(id));
        for connection in left.filter_map(|(_, connection)| connection.upgrade()) {
            let _ = connection.shutdown(Shutdown::Both);
        }
        state.avoided.clone_from(nodes);
    }

    fn connect(&self, client: TcpStream, nodes: &[String]) {
        let mut state = self.state();
        let mut nodes: Vec<_> = (1..).zip(nodes).collect();
        nodes.sort_by_key(|(id, _)| (state.avoided.contains(id), *id != state.chosen));
        let connect = |(id, address)| Some((id, TcpStream::connect(address).ok()?));
        let Some((id, node)) = nodes.into_iter().find_map(connect) else { return };
        let (client, node) = (Arc::new(client), Arc::new(node));
        state.chosen = id;
        state.connections.retain(|(_, connection)| connection.strong_count() > 0);
        state.connections.push((id, Arc::downgrade(&client)));
        for (from, to) in [(Arc::clone(&client), Arc::clone(&node)), (node, client)] {
            thread::spawn(move || {
                let _ = to.set_nodelay(true).and_then(|()| io::copy(&mut &*from, &mut &*to));
                let _ = to.shutdown(Shutdown::Write);
            });
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
