//! The network: one TCP connection to each peer, shared by all groups, with a packet on each line.
//!
//! Raft retransmits what matters. So a packet is simply dropped if its peer is slow or down.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use raft_core::{ClusterConfig, Message, NodeId};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::shard::{GroupId, Shard};

const QUEUED_PACKETS: usize = 1024;
const RETRY_PAUSE: Duration = Duration::from_millis(50);

#[derive(Serialize, Deserialize)]
pub(crate) struct Packet {
    pub(crate) group: GroupId,
    pub(crate) message: Message,
    /// The contents that belong to a `Body::Snapshot`.
    pub(crate) snapshot: Option<Shard>,
}

pub(crate) struct Network {
    peers: BTreeMap<NodeId, Sender<Packet>>,
}

impl Network {
    /// Listens on a free port, and connects to the other members. Also returns their packets.
    pub(crate) async fn start(
        own: NodeId,
        members: &ClusterConfig,
        addresses: &AddressBook,
        tasks: &mut JoinSet<()>,
    ) -> io::Result<(Self, Receiver<Packet>)> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        addresses.insert(own, listener.local_addr()?);
        let (host, incoming) = mpsc::channel(QUEUED_PACKETS);
        tasks.spawn(accept(listener, host));

        let mut peers = BTreeMap::new();
        for peer in members.members().filter(|id| *id != own) {
            let (queue, outgoing) = mpsc::channel(QUEUED_PACKETS);
            peers.insert(peer, queue);
            tasks.spawn(stay_connected(peer, addresses.clone(), outgoing));
        }
        Ok((Self { peers }, incoming))
    }

    pub(crate) fn send(&self, packet: Packet) {
        // Waiting for one slow peer would stall every group.
        let _ = self.peers[&packet.message.to].try_send(packet);
    }
}

async fn stay_connected(peer: NodeId, addresses: AddressBook, mut packets: Receiver<Packet>) {
    while transmit(peer, &addresses, &mut packets).await.is_err() {
        sleep(RETRY_PAUSE).await;

        // The packets that were queued meanwhile are outdated.
        while packets.try_recv().is_ok() {}
    }
}

/// Connects to a peer, and sends it packets until the connection breaks or the host stops.
async fn transmit(
    peer: NodeId,
    addresses: &AddressBook,
    packets: &mut Receiver<Packet>,
) -> io::Result<()> {
    let address = addresses.get(peer).ok_or(io::ErrorKind::NotFound)?;
    let mut stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;

    while let Some(packet) = packets.recv().await {
        let mut line = serde_json::to_vec(&packet)?;
        line.push(b'\n');
        stream.write_all(&line).await?;
    }
    Ok(())
}

async fn accept(listener: TcpListener, host: Sender<Packet>) {
    // Dropping the set closes the connections when the host stops.
    let mut connections = JoinSet::new();
    loop {
        match listener.accept().await {
            Ok((stream, _)) => _ = connections.spawn(receive(stream, host.clone())),
            Err(_) => sleep(RETRY_PAUSE).await,
        }

        // A peer whose connection has failed opens another one.
        while connections.try_join_next().is_some() {}
    }
}

async fn receive(stream: TcpStream, host: Sender<Packet>) -> io::Result<()> {
    let mut lines = BufReader::new(stream).lines();
    while let Some(line) = lines.next_line().await? {
        let packet = serde_json::from_str(&line)?;
        host.send(packet).await.map_err(io::Error::other)?;
    }
    Ok(())
}

/// The addresses of the running hosts. It stands in for DNS or a configuration file.
#[derive(Clone, Default)]
pub(crate) struct AddressBook(Arc<Mutex<BTreeMap<NodeId, SocketAddr>>>);

impl AddressBook {
    fn get(&self, id: NodeId) -> Option<SocketAddr> {
        self.0.lock().unwrap().get(&id).copied()
    }

    fn insert(&self, id: NodeId, address: SocketAddr) {
        self.0.lock().unwrap().insert(id, address);
    }

    pub(crate) fn remove(&self, id: NodeId) {
        self.0.lock().unwrap().remove(&id);
    }
}
