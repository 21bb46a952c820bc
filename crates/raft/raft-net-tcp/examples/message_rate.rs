//! Measures the network between two nodes on loopback: the one-way latency of a message, and the
//! throughput in commands with many messages in flight.
//!
//! ```text
//! cargo run --profile release-lto -p raft-net-tcp --example message_rate
//! ```

use std::error::Error;
use std::hash::{BuildHasher, RandomState};
use std::net::{SocketAddr, TcpListener};
use std::sync::LazyLock;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use raft_core::{Body, Command, Entries, Entry, Index, Message, NodeId, Payload, Position, Term};
use raft_net_tcp::{Config, NetEvent, Network};

const COMMAND_BYTES: usize = 256;
const MESSAGES: usize = 20_000;
const APPENDS: u64 = 200_000;

/// The maximum number of appends in flight: half of the outbox's capacity.
const WINDOW: u64 = 2_000;

/// How long to wait for a connection or a message.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The network compresses each large append, so no command may repeat within an append.
static COMMANDS: LazyLock<Vec<Command>> =
    LazyLock::new(|| (0..64).map(|_| random_command()).collect());

fn main() -> Result<(), Box<dyn Error>> {
    let (one, two, arriving) = start_pair()?;

    measure_one_way(&one, &arriving)?;
    for entries_per_append in [1, 16, 64] {
        measure_throughput(&one, &arriving, entries_per_append)?;
    }

    let stats = one.stats().peers[&NodeId::new(2)];
    let messages_per_write = stats.sent_messages.checked_div(stats.sent_writes);
    println!("messages in a write: {}", messages_per_write.unwrap_or(0));
    println!("connections opened: {}", stats.connects);

    one.shutdown();
    two.shutdown();
    Ok(())
}

/// Starts and connects nodes 1 and 2. Also returns the messages that node 2 receives.
fn start_pair() -> Result<(Network, Network, Receiver<Message>), Box<dyn Error>> {
    // Bind first, because each node's configuration needs the port of the other.
    let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
    let listener_1 = TcpListener::bind(any_port)?;
    let listener_2 = TcpListener::bind(any_port)?;
    let address_1 = listener_1.local_addr()?;
    let address_2 = listener_2.local_addr()?;
    let config_1 = config(1, address_1, 2, address_2);
    let config_2 = config(2, address_2, 1, address_1);

    let (connected, connections) = channel();
    let (messages, arriving) = channel();
    let one = Network::start_on(listener_1, config_1, event_handler(&connected, None))?;
    let two = Network::start_on(listener_2, config_2, event_handler(&connected, Some(messages)))?;

    for _ in 0..2 {
        connections.recv_timeout(TIMEOUT)?;
    }
    Ok((one, two, arriving))
}

fn config(node: u64, listen: SocketAddr, peer: u64, peer_address: SocketAddr) -> Config {
    let cluster_id = 1;
    let peers = vec![(NodeId::new(peer), peer_address.to_string())];
    Config::new(NodeId::new(node), cluster_id, listen, peers)
}

/// Returns a handler that reports connections, and forwards messages if there is a channel.
fn event_handler(
    connected: &Sender<()>,
    messages: Option<Sender<Message>>,
) -> impl Fn(NetEvent) + Send + Sync + 'static {
    let connected = connected.clone();

    // A send fails only when the measurement no longer needs its channel.
    move |event| match (event, &messages) {
        (NetEvent::Connected { .. }, _) => _ = connected.send(()),
        (NetEvent::Message(message), Some(messages)) => _ = messages.send(message),
        _ => {}
    }
}

/// One message at a time: each wakes a writer, a reader and this thread.
fn measure_one_way(one: &Network, arriving: &Receiver<Message>) -> Result<(), Box<dyn Error>> {
    let mut took = Vec::with_capacity(MESSAGES);
    for sent_before in 0..MESSAGES {
        let sent = Instant::now();
        one.send(append(1 + sent_before as u64, 1));
        arriving.recv_timeout(TIMEOUT)?;
        took.push(sent.elapsed());
    }

    took.sort();
    let median = took[MESSAGES / 2];
    let p99 = took[MESSAGES * 99 / 100];
    println!("one append at a time, from send to event: median {median:?}, p99 {p99:?}");
    Ok(())
}

/// Keeps a window of appends in flight, each with this many `entries`.
fn measure_throughput(
    one: &Network,
    arriving: &Receiver<Message>,
    entries: u64,
) -> Result<(), Box<dyn Error>> {
    let appends = APPENDS / entries;
    let window = WINDOW / entries.min(16);

    let start = Instant::now();
    let mut sent = 0;
    let mut arrived = 0;
    while arrived < appends {
        while sent < appends && sent - arrived < window {
            one.send(append(1 + sent * entries, entries));
            sent += 1;
        }
        arriving.recv_timeout(TIMEOUT)?;
        arrived += 1;
    }

    let seconds = start.elapsed().as_secs_f64();
    #[expect(clippy::cast_precision_loss, reason = "a figure for people")]
    let rate = (appends * entries) as f64 / seconds;
    println!("{entries} commands of {COMMAND_BYTES} bytes an append: {rate:.0} commands a second");
    Ok(())
}

fn random_command() -> Command {
    let hasher = RandomState::new();
    let bytes = (0_u64..).flat_map(|word| hasher.hash_one(word).to_le_bytes());
    Command::from(bytes.take(COMMAND_BYTES).collect::<Vec<u8>>())
}

/// Returns an append from node 1 to node 2, whose entries begin at the index `first`.
fn append(first: u64, entries: u64) -> Message {
    let term = Term::new(1);
    let entries: Entries = (first..first + entries)
        .zip(COMMANDS.iter().cycle())
        .map(|(index, command)| Entry {
            at: Position::new(term, Index::new(index)),
            payload: Payload::Command(command.clone()),
        })
        .collect();

    Message {
        from: NodeId::new(1),
        to: NodeId::new(2),
        term,
        body: Body::Append {
            prev: Position::new(term, Index::new(first - 1)),
            entries,
            commit: Index::ZERO,
        },
    }
}
