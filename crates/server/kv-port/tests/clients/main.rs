//! Two threads that serve clients, alone: a client that uses too much memory is closed, and the
//! others are served.

mod nodes;

use std::io::{ErrorKind, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Waker;
use std::time::{Duration, Instant};

use crossbeam_channel::Receiver;
use handoff::Parker;
use kv_node::known_timeline::KnownTimeline;
use kv_node::replica::{Event, Request};
use kv_node::reply::Reply;
use kv_node::request_memory::{Login, RequestMemory};
use kv_node::settings::SettingsInForce;
use kv_node::watches::Watches;
use kv_port::{Bounds, Clients, FREE_HELD_BYTES, Services};
use kv_proto::{
    ClientHello, Command, Header, Limits, Put, Range, RangeReply, Revision, Rpc, RpcError,
    RpcRequest, RpcResponse, Setting, Welcome,
};
use kv_store::SharedAuth;
use wire::frame::FrameReader;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Starts the thread that serves clients. Returns the queue that leads from it to the event loop.
fn start(bounds: Bounds) -> (Clients, Receiver<Event>) {
    let request_memory = RequestMemory::new(bounds.settings.clone());
    start_with(bounds, request_memory)
}

fn start_with(bounds: Bounds, request_memory: RequestMemory) -> (Clients, Receiver<Event>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let welcome = Welcome {
        version: kv_proto::PROTOCOL_VERSION,
        cluster_id: 1,
        node_id: 1,
        limits: Limits::default(),
        server: "test".into(),
    };

    let (event_loop, events) = Parker::new().unbounded();
    let (http, _) = kv_gateway::connections(4);
    let services = Services {
        http,
        watches: Watches::none(),
        auth: SharedAuth::default(),
        request_memory,
        timeline: KnownTimeline::default(),
        tls: None,
        read_certificate: |_| None,
        joins: None,
        unix_millis: || 0,
    };

    let clients = Clients::start(
        vec![listener.into()],
        services,
        welcome,
        Duration::ZERO,
        bounds,
        event_loop,
        || {},
    );
    (clients.unwrap(), events)
}

fn limited(setting: Setting, value: u64) -> Bounds {
    let settings = SettingsInForce::new(&[(setting, value)].into_iter().collect());
    Bounds { settings, ..Bounds::default() }
}

/// Waits for the next requests on the way to the event loop.
fn next_requests(events: &Receiver<Event>) -> Vec<Request> {
    match events.recv_timeout(TIMEOUT) {
        Ok(Event::Requests(requests)) => requests,
        other => panic!("not requests: {other:?}"),
    }
}

struct Client {
    stream: TcpStream,
    reader: FrameReader,
}

impl Client {
    fn greeted(clients: &Clients) -> Self {
        let stream = TcpStream::connect(clients.address()).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut client = Self { stream, reader: FrameReader::new(16 << 20) };
        let mut hello = Vec::new();
        ClientHello::default().write(&mut hello).unwrap();
        client.say(&hello);
        client.hear().expect("a welcome");
        client
    }

    fn say(&mut self, bytes: &[u8]) {
        // The server may close the connection during the write.
        let _ = self.stream.write_all(bytes);
    }

    fn ask(&mut self, requests: u64) {
        let mut frames = Vec::new();
        for id in 0..requests {
            RpcRequest::new(id, 1000, Rpc::Status).write(&mut frames).unwrap();
        }
        self.say(&frames);
    }

    /// Requests this number of pairs, each of which may have the largest size.
    fn ask_for_pairs(&mut self, count: u64) {
        let mut frames = Vec::new();
        for id in 0..count {
            let call = Rpc::Range(Range::key("key"));
            RpcRequest::new(id, 1000, call).write(&mut frames).unwrap();
        }
        self.say(&frames);
    }

    fn hear(&mut self) -> Option<Vec<u8>> {
        loop {
            if let Some(body) = self.reader.next_frame().unwrap() {
                return Some(body.to_vec());
            }
            match self.reader.fill(&mut self.stream) {
                Ok(count) if count > 0 => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                _ => return None,
            }
        }
    }
}

/// Answers at least this number of requests with a pair of `value_bytes`. Returns their number.
fn answer(clients: &Clients, events: &Receiver<Event>, count: usize, value_bytes: usize) -> usize {
    let pair = kv_proto::KeyValue {
        key: b"key".as_slice().into(),
        value: vec![b'v'; value_bytes].into(),
        create_revision: Revision::new(2),
        mod_revision: Revision::new(2),
        version: 1,
        lease: None,
    };
    let range = RangeReply { kvs: vec![pair], count: 1, ..RangeReply::default() };
    let mut answered = 0;
    while answered < count {
        let batch = next_requests(events);
        answered += batch.len();
        let result = || Ok((Header::default(), kv_proto::RpcReply::Range(range.clone())));
        let reply = |request: &kv_node::replica::Request| Reply {
            request_id: request.waiter,
            result: result(),
        };
        clients.replies().send(batch.iter().map(reply).collect());
    }
    answered
}

/// The answers are larger than the encoded part. A client that reads late still gets all of them in
/// order.
#[test]
fn replies_that_wait_arrive_whole_and_in_order() {
    let (clients, events) = start(Bounds::default());
    let mut client = Client::greeted(&clients);
    client.ask(64);
    answer(&clients, &events, 64, 1 << 20);
    for expected in 0..64 {
        let answer = RpcResponse::decode(&client.hear().expect("an answer")).unwrap();
        let RpcResponse::Done { id, reply: kv_proto::RpcReply::Range(range), .. } = answer else {
            panic!("another answer: {answer:?}");
        };
        assert_eq!((id, range.kvs[0].value.len()), (expected, 1 << 20));
    }
    clients.stop().unwrap();
}

/// Without the limit, a client could use up the memory with requests whose answers it does not
/// read. Values count, not only requests.
#[test]
fn a_client_is_not_read_beyond_its_limit_and_gets_all_answers_when_it_reads() {
    const PAIRS: usize = 256;
    let (clients, events) = start(Bounds { max_owed_bytes: 32 << 20, ..Bounds::default() });
    let mut client = Client::greeted(&clients);
    client.ask_for_pairs(PAIRS as u64);

    let passed_on = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // The requests of the client, and one of another client.
            while passed_on.load(Ordering::Relaxed) <= PAIRS {
                let answered = answer(&clients, &events, 1, 1 << 20);
                passed_on.fetch_add(answered, Ordering::Relaxed);
            }
        });
        let mut other = Client::greeted(&clients);
        other.ask(1);
        other.hear().expect("the others are served");

        // Memory is reserved for a few dozen answers. Those in the sockets' buffers no longer
        // count.
        let count = passed_on.load(Ordering::Relaxed);
        assert!(count < PAIRS / 2, "{count} answers are kept for a client that fetches none");

        for expected in 0..PAIRS as u64 {
            let answer = RpcResponse::decode(&client.hear().expect("an answer")).unwrap();
            assert!(matches!(answer, RpcResponse::Done { id, .. } if id == expected), "{answer:?}");
        }
    });

    clients.stop().unwrap();
}

#[test]
fn answers_that_are_not_fetched_have_a_limit_over_all_clients() {
    let (clients, events) = start(limited(Setting::MaxAnswerMemory, 4 << 20));
    let mut client = Client::greeted(&clients);
    client.ask(64);
    answer(&clients, &events, 64, 1 << 20);
    // The answer to another client comes after all of them.
    let mut other = Client::greeted(&clients);
    other.ask(1);
    answer(&clients, &events, 1, 1);
    other.hear().expect("the others are served");
    let heard = std::iter::from_fn(|| client.hear()).count();
    assert!(heard < 64, "all was kept for it");
    clients.stop().unwrap();
}

/// Returns the frame of a put with a value of 1 MiB.
fn large_put(id: u64, timeout_millis: u32) -> Vec<u8> {
    let mut command = Vec::new();
    Command::Put(Put::new(b"key", &vec![0; 1 << 20])).encode(&mut command).unwrap();

    let mut frame = Vec::new();
    RpcRequest::new(id, timeout_millis, Rpc::Write(&command)).write(&mut frame).unwrap();
    frame
}

#[test]
fn stalled_requests_lose_their_memory_to_waiting_ones_and_small_ones_are_still_served() {
    let (clients, events) = start(limited(Setting::MaxRequestMemory, 2 << 20));
    let frame = large_put(1, 600_000);
    let mut hoarders: Vec<_> = (0..12).map(|_| Client::greeted(&clients)).collect();
    for hoarder in &mut hoarders {
        hoarder.say(&frame[..FREE_HELD_BYTES]);
    }

    let mut modest = Client::greeted(&clients);
    modest.ask(1);
    answer(&clients, &events, 1, 1);
    modest.hear().expect("an answer");

    let (sender, goodbyes) = crossbeam_channel::unbounded();
    for mut hoarder in hoarders {
        let sender = sender.clone();
        std::thread::spawn(move || sender.send(hoarder.hear()));
    }
    let goodbye = goodbyes.recv().unwrap().expect("a goodbye");
    assert_eq!(RpcResponse::decode(&goodbye), Ok(RpcResponse::Closing { error: RpcError::Busy }));
    clients.stop().unwrap();
}

#[test]
fn a_large_request_waits_for_the_response_that_frees_its_memory() {
    let (clients, events) = start(limited(Setting::MaxRequestMemory, 2 << 20));
    let mut client = Client::greeted(&clients);
    let writer = std::thread::spawn(move || {
        client.say(&(1..=3).flat_map(|id| large_put(id, 600_000)).collect::<Vec<_>>());
        client
    });

    let mut admitted = Vec::new();
    while admitted.len() < 2 {
        admitted.extend(next_requests(&events));
    }
    assert!(events.recv_timeout(Duration::from_millis(200)).is_err(), "the third had memory");

    clients.replies().send(vec![Reply::failed(admitted[0].waiter, RpcError::Overwritten)]);
    assert_eq!(next_requests(&events)[0].waiter.request, 3);

    drop(writer.join().unwrap());
    clients.stop().unwrap();
}

#[test]
fn a_wait_for_memory_ends_although_the_client_reads_no_responses() {
    let bounds = limited(Setting::MaxRequestMemory, 2 << 20);
    let memory = RequestMemory::new(bounds.settings.clone());
    let (clients, events) = start_with(bounds, memory.clone());

    // The first reservation fills the budget, and the second takes the overdraft.
    let mut overdraft = memory.reserve(Login::Valid);
    let _full = memory.charge(2 << 20);
    assert!(overdraft.poll_grow(1 << 20, 1 << 20, Waker::noop()).is_ready());

    let mut client = Client::greeted(&clients);
    client.ask(16);
    client.say(&large_put(99, 2000)[..FREE_HELD_BYTES]);
    let await_waiting = |count| {
        let deadline = Instant::now() + TIMEOUT;
        while memory.waiting_requests() != count {
            assert!(Instant::now() < deadline, "{count} requests must wait");
            std::thread::sleep(Duration::from_millis(1));
        }
    };
    await_waiting(1);

    // These unread responses pause the connection.
    answer(&clients, &events, 16, 1 << 20);
    await_waiting(0);
    clients.stop().unwrap();
}

#[test]
fn requests_are_refused_once_the_loop_has_ended() {
    let (clients, events) = start(Bounds::default());
    drop(events);
    let mut client = Client::greeted(&clients);
    for _ in 0..2 {
        client.ask(1);
        let answer = RpcResponse::decode(&client.hear().expect("an answer")).unwrap();
        assert_eq!(answer, RpcResponse::Failed { id: 0, error: RpcError::ShuttingDown });
    }
    clients.reject_requests();
    client.ask(1);
    let answer = RpcResponse::decode(&client.hear().expect("an answer")).unwrap();
    assert_eq!(answer, RpcResponse::Failed { id: 0, error: RpcError::ShuttingDown });
    clients.stop().unwrap();
}
