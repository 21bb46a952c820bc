//! Watches on three nodes, while leaders are killed and clients stall.

use std::io::{ErrorKind, Write};
use std::net::TcpStream;
use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use kv_client::Kv;
use kv_proto::{
    Bytes, ClientHello, Compact, Delete, EventKind, FrameReader, Revision, Rpc, RpcError, RpcReply,
    RpcRequest, RpcResponse, Watch, WatchEnd, WatchReply,
};
use kv_testkit::faults::Fault;
use kv_testkit::workload::sized;
use kv_testkit::{Cluster, Need, TIMEOUT, require};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::resident_kib;

struct Connection {
    stream: TcpStream,
    reader: FrameReader,
}

impl Connection {
    fn open(address: &str) -> Option<Self> {
        let stream = TcpStream::connect(address).ok()?;
        stream.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        let mut connection = Self { stream, reader: FrameReader::new(16 << 20) };

        let mut hello = Vec::new();
        ClientHello::default().write(&mut hello).unwrap();
        connection.stream.write_all(&hello).ok()?;

        let give_up = Instant::now() + TIMEOUT;
        while connection.reader.next_frame().ok()?.is_none() {
            connection.fill()?;
            assert!(Instant::now() < give_up, "{address} does not answer");
        }
        Some(connection)
    }

    fn send(&mut self, calls: impl IntoIterator<Item = (u64, Rpc<'static>)>) -> Option<()> {
        let mut frames = Vec::new();
        for (id, call) in calls {
            RpcRequest::new(id, 1000, call).write(&mut frames).unwrap();
        }
        self.stream.write_all(&frames).ok()
    }

    /// Reads the available bytes. Returns false after a timeout, and `None` once disconnected.
    fn fill(&mut self) -> Option<bool> {
        match self.reader.fill(&mut self.stream) {
            Ok(0) => None,
            Ok(_) => Some(true),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                Some(false)
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => self.fill(),
            Err(_) => None,
        }
    }

    fn next(&mut self) -> Option<RpcResponse> {
        let body = self.reader.next_frame().unwrap()?;
        Some(RpcResponse::decode(body).unwrap())
    }

    /// Waits for the next response to any watch, and returns it with the watch's ID.
    fn next_of_watch(&mut self) -> (u64, WatchReply) {
        let give_up = Instant::now() + TIMEOUT;
        loop {
            match self.next() {
                Some(RpcResponse::Done { id, reply: RpcReply::Watch(reply), .. }) => {
                    return (id, reply);
                }
                Some(other) => panic!("{other:?}"),
                None => _ = self.fill().expect("the connection is open"),
            }
            assert!(Instant::now() < give_up, "no answer comes");
        }
    }
}

/// A change as the writer knows it: its revision, its key, and its kind.
type Change = (Revision, Bytes, EventKind);

/// A watch that resumes after every reconnection.
struct Watcher {
    watch: Watch,
    reported: Revision,
    changes: Vec<Change>,
    /// The revisions that a node has reported as compacted.
    gaps: Vec<Range<Revision>>,
}

/// A client with many watches on one connection. It stalls whenever it is not told to read.
struct Subscriber {
    addresses: [String; 3],
    connection: Option<Connection>,
    watchers: Vec<Watcher>,
}

impl Subscriber {
    /// Reads until every watch has reached `revision`. After a failure, connects to the next node.
    fn read_up_to(&mut self, revision: Revision) {
        let give_up = Instant::now() + 2 * TIMEOUT;
        while self.connection.is_none() || self.watchers.iter().any(|it| it.reported < revision) {
            assert!(Instant::now() < give_up, "revision {revision} does not come");
            self.connection = match self.connection.take() {
                Some(connection) => self.read(connection, revision),
                None => self.connect(),
            };
        }
    }

    fn connect(&mut self) -> Option<Connection> {
        self.addresses.rotate_left(1);
        let mut connection = Connection::open(&self.addresses[0])?;
        connection.send((0..).zip(self.watchers.iter_mut().map(Watcher::resume)))?;
        Some(connection)
    }

    fn read(&mut self, mut connection: Connection, revision: Revision) -> Option<Connection> {
        if !connection.fill()? {
            let behind = (0..).zip(&self.watchers).filter(|(_, it)| it.reported < revision);
            connection.send(behind.map(|(id, _)| (id, Rpc::WatchProgress)))?;
        }

        while let Some(response) = connection.next() {
            let (id, header, reply) = match response {
                RpcResponse::Done { id, header, reply: RpcReply::Watch(reply) } => {
                    (id, header, reply)
                }
                RpcResponse::Closing { .. } => return None,
                other => panic!("{other:?}"),
            };

            let watcher = &mut self.watchers[usize::try_from(id).unwrap()];
            match reply {
                WatchReply::Created => {}
                WatchReply::Events { events, .. } => {
                    assert!(events.iter().all(|event| event.kv.mod_revision > watcher.reported));
                    watcher.changes.extend(
                        events.into_iter().map(|it| (it.kv.mod_revision, it.kv.key, it.kind)),
                    );
                    watcher.reported = watcher.reported.max(header.revision);
                }
                // A lagging node may report a lower revision than the previous node did.
                WatchReply::Progress => watcher.reported = watcher.reported.max(header.revision),
                WatchReply::Ended(WatchEnd::Compacted { compacted }) => {
                    watcher.discard_fragments();
                    watcher.gaps.push(watcher.reported.next()..compacted);
                    watcher.reported = Revision::new(compacted.get() - 1);
                    connection.send([(id, watcher.resume())])?;
                }
                WatchReply::Ended(WatchEnd::Failed(RpcError::ShuttingDown)) => return None,
                other => panic!("{other:?}"),
            }
        }
        Some(connection)
    }
}

impl Watcher {
    fn resume(&mut self) -> Rpc<'static> {
        self.discard_fragments();
        Rpc::Watch(self.watch.clone().from_revision(self.reported.next()))
    }

    fn discard_fragments(&mut self) {
        self.changes.retain(|(revision, ..)| *revision <= self.reported);
    }
}

fn key(number: usize) -> Vec<u8> {
    format!("key/{:02}", number % 40).into_bytes()
}

/// Puts keys and deletes some of them. Returns the last revision, which is that of a deletion.
fn write_some(kv: &Kv, changes: &mut Vec<Change>) -> Revision {
    let first = changes.len();
    for key in (first..first + 60).map(|number| key(7 * number)) {
        changes.push((kv.put(&key, [b'v'; 8000]).unwrap(), key.into(), EventKind::Put));
    }
    let delete = Delete { key: &key(5), range_end: &key(15), prev: false };
    let revision = kv.delete_with(delete).unwrap().header.revision;
    changes.extend((5..15).map(|number| (revision, key(number).into(), EventKind::Delete)));
    revision
}

#[test]
fn a_thousand_watches_see_every_change_once_under_failovers_compactions_and_stalls() {
    let mut cluster = Cluster::start_with_relays();
    let kv = cluster.kv();

    let mut addresses = [1, 2, 3].map(|id| cluster.client_address(id));
    let mut subscribers: [Subscriber; 10] = std::array::from_fn(|client| {
        let watcher = |number| {
            let watch = match number {
                0 => Watch::prefix(b"key/"),
                // These clients get more than the buffers of their sockets hold.
                1..=8 if client < 2 => Watch::prefix(b"key/"),
                1 => Watch::prefix(b"key/1"),
                _ => Watch::key(key(number)),
            };
            Watcher { watch, reported: Revision::FRESH, changes: Vec::new(), gaps: Vec::new() }
        };
        addresses.rotate_left(1);
        let watchers = (0..100).map(watcher).collect();
        Subscriber { addresses: addresses.clone(), connection: None, watchers }
    });

    let read_up_to = |subscribers: &mut [Subscriber], revision| {
        thread::scope(|scope| {
            for subscriber in subscribers {
                scope.spawn(move || subscriber.read_up_to(revision));
            }
        });
    };

    let mut changes = Vec::new();
    let mut last = Revision::FRESH;
    let mut compacted = Vec::new();
    let mut compact_to = |revision| {
        kv.compact(Compact::Revision(revision)).unwrap();
        compacted.push(revision);
    };
    read_up_to(&mut subscribers, last);

    // The first client stalls to the end, the second until each compaction. The others keep up.
    for fault in sized(vec![Fault::Cut, Fault::Kill], Fault::ALL.repeat(4)) {
        thread::scope(|scope| {
            let soon = Revision::new(last.get() + 120);
            let quick = &mut subscribers[2..];
            scope.spawn(move || read_up_to(quick, soon));
            write_some(&kv, &mut changes);
            cluster.fail_leader(fault, || last = write_some(&kv, &mut changes));
        });

        // The second client is still behind. This compaction keeps exactly what it needs.
        let needed = subscribers[1].watchers.iter().map(|it| it.reported).min().unwrap().next();
        compact_to(needed);
        read_up_to(&mut subscribers[1..], last);
        compact_to(last);
    }

    let leader = cluster.leader();
    cluster.stop(leader);
    read_up_to(&mut subscribers, write_some(&kv, &mut changes));

    for (client, subscriber) in subscribers.iter().enumerate() {
        for Watcher { watch, changes: seen, gaps, .. } in &subscriber.watchers {
            assert!(client == 0 || gaps.is_empty(), "client {client} has missed {gaps:?}");
            let is_true = |gap: &Range<Revision>| !gap.is_empty() && compacted.contains(&gap.end);
            assert!(gaps.iter().all(is_true), "{gaps:?}, but compacted: {compacted:?}");

            let span = watch.span().unwrap();
            let is_due = |(revision, key, _): &&Change| {
                span.contains(key) && !gaps.iter().any(|gap| gap.contains(revision))
            };
            assert!(seen.iter().eq(changes.iter().filter(is_due)), "client {client}: {watch:?}");
        }
    }

    let overtaken = subscribers[0].watchers.iter().filter(|it| !it.gaps.is_empty()).count();
    println!("{} changes; compactions have overtaken {overtaken} watches", changes.len());
}

#[test]
fn ten_thousand_connections_with_a_watch_each_get_their_events_in_little_memory() {
    const WATCHES: u64 = 10_000;
    let _turn = crate::memory_turn();

    require(Need::OpenFiles(WATCHES + 5000));

    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    let cluster = Cluster::start(1);
    let before = resident_kib(&cluster);

    let open = |_| {
        let mut connection = Connection::open(&cluster.client_address(1)).unwrap();
        connection.send([(1, Rpc::Watch(Watch::key("key")))]).unwrap();
        assert_eq!(connection.next_of_watch(), (1, WatchReply::Created));
        connection
    };
    let mut connections: Vec<_> = (0..WATCHES).map(open).collect();

    let revision = cluster.client().put(b"key", b"value").unwrap().header.revision;
    for connection in &mut connections {
        let (_, reply) = connection.next_of_watch();
        let WatchReply::Events { events, .. } = reply else { panic!("{reply:?}") };
        assert_eq!((events.len(), events[0].kv.mod_revision), (1, revision));
    }

    let taken = resident_kib(&cluster) - before;
    println!("{WATCHES} connections take {taken} KiB");
    assert!(taken < 100_000, "{taken} KiB");
}
