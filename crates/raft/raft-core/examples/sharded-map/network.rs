//! The network: one TCP connection to each peer, shared by all groups, with a packet on each line.
//!
//! Raft retransmits what matters. So a packet is simply dropped if its peer is slow or down.
//!
//! The network knows nothing of members. It delivers every packet, connects to whichever host a
//! packet is for, and closes idle connections. That satisfies the "Rules for members" in the
//! documentation of `raft_core`.
//!
//! A snapshot has its own connection, so that no heartbeat waits behind it. The receiver confirms
//! it there. Otherwise the leader would send one after another, until the first is installed.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use raft_core::{Input, Message, NodeId};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::shard::{GroupId, Shard};

const QUEUED_PACKETS: usize = 1024;
const RETRY_PAUSE: Duration = Duration::from_millis(50);
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// A program with large snapshots sends them in pieces, and limits the time for each piece.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);

/// The byte with which a host confirms a snapshot.
const RECEIPT: u8 = b'\n';

#[derive(Serialize, Deserialize)]
pub(crate) struct Packet {
    pub(crate) group: GroupId,
    pub(crate) message: Message,
    /// The contents that belong to a `Body::Snapshot`.
    pub(crate) snapshot: Option<Shard>,
}

/// What the network reports to its host.
pub(crate) enum NetworkEvent {
    Received(Packet),
    /// The `Input::SnapshotSent` for a group.
    TransferEnded(GroupId, Input),
}

pub(crate) struct Network {
    addresses: AddressBook,
    host: Sender<NetworkEvent>,
    /// The queues of the outgoing connections.
    peers: Mutex<BTreeMap<NodeId, Sender<Packet>>>,
    /// Dropping the set closes those connections when the host stops.
    senders: Mutex<JoinSet<()>>,
}

impl Network {
    /// Listens on a free port.
    pub(crate) async fn start(
        own: NodeId,
        addresses: &AddressBook,
        tasks: &mut JoinSet<()>,
    ) -> io::Result<(Self, Receiver<NetworkEvent>)> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        addresses.insert(own, listener.local_addr()?);
        let (host, events) = mpsc::channel(QUEUED_PACKETS);
        tasks.spawn(accept(listener, host.clone()));

        let addresses = addresses.clone();
        Ok((Self { addresses, host, peers: Mutex::default(), senders: Mutex::default() }, events))
    }

    pub(crate) fn send(&self, group: GroupId, message: Message) {
        let to = message.to;
        let mut peers = self.peers.lock().unwrap();
        peers.retain(|_, queue| !queue.is_closed());
        let queue = peers.entry(to).or_insert_with(|| self.open_queue(to));

        // Waiting for one slow peer would stall every group.
        let _ = queue.try_send(Packet { group, message, snapshot: None });
    }

    /// Starts a transfer, which always ends with a [`NetworkEvent::TransferEnded`].
    pub(crate) fn send_snapshot(&self, group: GroupId, message: Message, shard: Shard) {
        let to = message.to;
        let at = shard.applied.at;
        let packet = Packet { group, message, snapshot: Some(shard) };
        let addresses = self.addresses.clone();
        let host = self.host.clone();

        self.spawn(async move {
            let outcome = timeout(TRANSFER_TIMEOUT, transfer(&packet, &addresses)).await;
            let arrived = matches!(outcome, Ok(Ok(RECEIPT))).then_some(at);
            let response = Input::SnapshotSent { to, arrived };

            // The host may have been killed.
            let _ = host.send(NetworkEvent::TransferEnded(group, response)).await;
        });
    }

    /// Starts a connection to a peer. Its queue closes when the connection does.
    fn open_queue(&self, peer: NodeId) -> Sender<Packet> {
        let (queue, mut packets) = mpsc::channel(QUEUED_PACKETS);
        let addresses = self.addresses.clone();

        self.spawn(async move {
            if transmit(peer, &addresses, &mut packets).await.is_err() {
                // The queue stays open meanwhile, so that not every packet causes another attempt.
                sleep(RETRY_PAUSE).await;
            }
        });
        queue
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut senders = self.senders.lock().unwrap();
        while senders.try_join_next().is_some() {}
        senders.spawn(task);
    }
}

/// Connects to a peer, and sends it packets until the connection breaks or is idle.
async fn transmit(
    peer: NodeId,
    addresses: &AddressBook,
    packets: &mut Receiver<Packet>,
) -> io::Result<()> {
    let mut stream = connect(peer, addresses).await?;
    while let Ok(Some(packet)) = timeout(IDLE_TIMEOUT, packets.recv()).await {
        write_packet(&mut stream, &packet).await?;
    }
    Ok(())
}

/// Sends a snapshot on a new connection, and returns the peer's response.
async fn transfer(packet: &Packet, addresses: &AddressBook) -> io::Result<u8> {
    let mut stream = connect(packet.message.to, addresses).await?;
    write_packet(&mut stream, packet).await?;
    stream.read_u8().await
}

async fn connect(peer: NodeId, addresses: &AddressBook) -> io::Result<TcpStream> {
    let address = addresses.get(peer).ok_or(io::ErrorKind::NotFound)?;
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

async fn write_packet(stream: &mut TcpStream, packet: &Packet) -> io::Result<()> {
    let mut line = serde_json::to_vec(packet)?;
    line.push(b'\n');
    stream.write_all(&line).await
}

async fn accept(listener: TcpListener, host: Sender<NetworkEvent>) {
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

async fn receive(mut stream: TcpStream, host: Sender<NetworkEvent>) -> io::Result<()> {
    // A real program checks here that the caller belongs to this cluster, for example with TLS.
    let (reader, mut writer) = stream.split();
    let mut lines = BufReader::new(reader).lines();

    while let Some(line) = lines.next_line().await? {
        let packet: Packet = serde_json::from_str(&line)?;
        let is_snapshot = packet.snapshot.is_some();
        host.send(NetworkEvent::Received(packet)).await.map_err(io::Error::other)?;

        // The snapshot is queued first, so that the leader's next append cannot overtake it.
        if is_snapshot {
            writer.write_u8(RECEIPT).await?;
        }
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
