//! Chooses the addresses of a demo: the same ones every time, so that a bookmark works, unless
//! they are taken.
//!
//! They are not the defaults of a real node. That could take the port of a stopped demo node, and
//! then get the demo's commands, while its own clients could write to the demo.

use std::io;
use std::net::{Ipv4Addr, TcpListener, TcpStream};

use super::NODES;

/// The addresses of a demo, all on loopback.
pub(super) struct Ports {
    pub(super) console: TcpListener,
    pub(super) clients: Vec<String>,
    pub(super) raft: Vec<String>,
}

impl Ports {
    /// Takes `first` for the console and the next ports for clients, or else any free ones.
    pub(super) fn choose(first: u16) -> io::Result<Self> {
        let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
        let any = || (0..NODES).map(|_| bind(0)).collect::<io::Result<Vec<_>>>();

        // The console's port stays open. So no other demo takes the next ones before the nodes do,
        // or while a node is stopped.
        let console = if first > 0 { bind(first).ok() } else { None };
        let next = console.as_ref().and_then(|_| {
            let next = (1..).take(NODES).map(|offset| bind(first.checked_add(offset)?).ok());
            next.collect::<Option<Vec<_>>>()
        });
        let console = console.map_or_else(|| bind(0), Ok)?;

        // All are open at the same time, so that they differ. Nobody types a Raft address.
        let clients = next.map_or_else(any, Ok)?;
        let raft = any()?;
        Ok(Self { console, clients: addresses(&clients)?, raft: addresses(&raft)? })
    }
}

fn addresses(listeners: &[TcpListener]) -> io::Result<Vec<String>> {
    listeners.iter().map(reserve).collect()
}

/// Returns the address of a listener, and keeps its port free until a node binds it.
fn reserve(listener: &TcpListener) -> io::Result<String> {
    let address = listener.local_addr()?;

    // The side that closes first stays in TIME_WAIT for a minute. Meanwhile Linux gives the port to
    // no process that asks for any port, but a node can bind it by its number.
    let _client = TcpStream::connect(address)?;
    drop(listener.accept()?);

    Ok(address.to_string())
}
