//! The network between one client machine and the cluster.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::TcpStream;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kv_client::{Kv, Options};
use kv_proto::limits::MAX_FRAME_BYTES;
use kv_proto::{FrameReader, RpcError, RpcReply, RpcResponse};

use super::relay::{Relay, carry_both_ways, hold_while, next_frame, send_frame};

/// A relay to each node. The relays replace the addresses in the nodes' responses, so that a client
/// cannot bypass them.
#[derive(Debug)]
pub struct Uplink {
    relays: Vec<Relay>,
    router: Arc<Router>,
}

/// Carries the connections of all relays, and applies the faults to them.
#[derive(Debug, Default)]
struct Router {
    /// Maps the address of each node to the address of its relay.
    addresses: OnceLock<BTreeMap<String, String>>,
    is_cut: AtomicBool,
    /// The number that the next connection gets.
    connections: AtomicU64,
    /// Connections with a lower number are forgotten, and carry nothing.
    first_known: AtomicU64,
    /// One of this many responses to applied writes is lost, or none for 0.
    loss_interval: AtomicU64,
    applied_writes: AtomicU64,
    lost: AtomicU64,
}

impl Uplink {
    /// Starts a relay to each of these client addresses.
    pub fn to(nodes: Vec<String>) -> Self {
        let router = Arc::new(Router::default());
        let relays = nodes.iter().cloned().map(|address| {
            let router = Arc::clone(&router);
            Relay::start(address, move |client, node| router.carry(client, node))
        });

        let uplink = Self { relays: relays.collect(), router };
        let addresses = nodes.into_iter().zip(uplink.addresses()).collect();
        uplink.router.addresses.set(addresses).unwrap();
        uplink
    }

    pub fn addresses(&self) -> Vec<String> {
        self.relays.iter().map(Relay::address).collect()
    }

    pub fn kv(&self, timeout: Duration) -> Kv {
        Kv::with_options(self.addresses(), Options { timeout }).unwrap()
    }

    /// Holds back everything in both directions.
    pub fn cut(&self) {
        self.router.is_cut.store(true, SeqCst);
    }

    /// Silences the open connections, as a router that has restarted. New ones work.
    pub fn forget_connections(&self) {
        self.router.first_known.store(self.router.connections.load(SeqCst), SeqCst);
    }

    /// Closes the connection instead of delivering every `interval`th response to an applied write.
    pub fn lose_responses(&self, interval: u64) {
        self.router.loss_interval.store(interval, SeqCst);
    }

    pub fn lost_responses(&self) -> u64 {
        self.router.lost.load(SeqCst)
    }

    pub fn heal(&self) {
        self.lose_responses(0);
        self.router.first_known.store(0, SeqCst);
        self.router.is_cut.store(false, SeqCst);
    }
}

impl Drop for Uplink {
    fn drop(&mut self) {
        // Lets the threads of the relays end.
        self.heal();
    }
}

impl Router {
    fn carry(&self, mut client: &TcpStream, node: &TcpStream) -> io::Result<()> {
        let number = self.connections.fetch_add(1, SeqCst);
        let is_cut = || self.is_cut.load(SeqCst) || number < self.first_known.load(SeqCst);

        carry_both_ways(client, node, is_cut, || {
            let mut frames = FrameReader::new(MAX_FRAME_BYTES);
            let welcome = next_frame(&mut frames, node)?;
            send_frame(client, &welcome)?;

            loop {
                let body = next_frame(&mut frames, node);
                hold_while(is_cut);

                let mut response = RpcResponse::decode(&body?).unwrap();
                if self.loses(&response) {
                    self.lost.fetch_add(1, SeqCst);
                    return Ok(());
                }

                self.replace_addresses(&mut response);
                let mut frame = Vec::new();
                response.write(&mut frame).unwrap();
                client.write_all(&frame)?;
            }
        })
    }

    fn loses(&self, response: &RpcResponse) -> bool {
        let is_applied = match response {
            RpcResponse::Done { reply: RpcReply::Put(_) | RpcReply::Delete(_), .. } => true,
            RpcResponse::Done { reply: RpcReply::Transaction(reply), .. } => reply.succeeded,
            _ => false,
        };
        if !is_applied {
            return false;
        }

        let count = self.applied_writes.fetch_add(1, SeqCst) + 1;
        count.is_multiple_of(self.loss_interval.load(SeqCst))
    }

    fn replace_addresses(&self, response: &mut RpcResponse) {
        let replace = |address: &mut Option<String>| {
            *address = address.as_ref().map(|node| self.addresses.wait()[node].clone());
        };

        match response {
            RpcResponse::Failed { error: RpcError::NotLeader { client_address, .. }, .. } => {
                replace(client_address);
            }
            RpcResponse::Done { reply: RpcReply::Status(status), .. } => {
                for member in &mut status.members {
                    replace(&mut member.client_address);
                }
            }
            _ => {}
        }
    }
}
