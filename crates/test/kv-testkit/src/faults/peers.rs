//! The network between the nodes of a cluster.

use std::io;
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kv_proto::FrameReader;

use super::relay::{Relay, carry_both_ways, copy, hold_while, next_frame, send_frame};

/// Stands for "no node", here and in the handshake of a caller that does not know an ID.
const NO_NODE: u64 = 0;

/// The start of the peer handshake: magic number, version, cluster ID, and the IDs of both nodes.
type Hello = ([u8; 8], u32, u64, [u64; 2]);

/// A relay in front of each node's Raft port.
#[derive(Debug)]
pub(crate) struct PeerRelays {
    targets: Vec<String>,
    relays: Vec<Relay>,
    isolated: Arc<AtomicU64>,
}

impl PeerRelays {
    pub(crate) fn start(targets: Vec<String>) -> Self {
        let isolated = Arc::new(AtomicU64::new(NO_NODE));
        let relays = targets.iter().map(|target| {
            let isolated = Arc::clone(&isolated);
            Relay::start(target.clone(), move |caller, node| carry(caller, node, &isolated))
        });

        Self { relays: relays.collect(), targets, isolated }
    }

    /// Returns the port that the other nodes must dial.
    pub(crate) fn port(&self, node: usize) -> u16 {
        self.relays[node - 1].port
    }

    /// Returns the address that the node must bind.
    pub(crate) fn target(&self, node: usize) -> &str {
        &self.targets[node - 1]
    }

    pub(crate) fn accepted_connections(&self) -> u64 {
        self.relays.iter().map(Relay::accepted_connections).sum()
    }

    /// Holds back all traffic from and to a node.
    pub(crate) fn isolate(&self, node: usize) {
        self.isolated.store(node as u64, Ordering::SeqCst);
    }

    pub(crate) fn heal(&self) {
        self.isolated.store(NO_NODE, Ordering::SeqCst);
    }
}

/// Carries a connection between two nodes, except while one of them is isolated.
fn carry(caller: &TcpStream, node: &TcpStream, isolated: &AtomicU64) -> io::Result<()> {
    // The reader cannot buffer more than the hello, because the caller waits for a response.
    let hello = next_frame(&mut FrameReader::new(1024), caller)?;
    let ((.., ids), _): (Hello, _) = wire::codec::decode(&hello).map_err(io::Error::other)?;
    let is_cut = || {
        let isolated = isolated.load(Ordering::SeqCst);
        isolated != NO_NODE && ids.contains(&isolated)
    };

    hold_while(is_cut);
    send_frame(node, &hello)?;
    carry_both_ways(caller, node, is_cut, || copy(node, caller, is_cut))
}
