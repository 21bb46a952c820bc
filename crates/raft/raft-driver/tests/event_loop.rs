//! The event loop alone, with threads that send events and a replica without other nodes.

use std::collections::{BTreeMap, HashMap};
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, unbounded};
use raft_core::{Boot, ClusterConfig, Config, Index, Message, NodeId, Raft, ReadLog, Time, Write};
use raft_driver::replica::{ApplyWork, Call, Event, LogRetention, Replica, Request};
use raft_driver::{
    Application, Clock, ClusterVersion, EventLoop, EventSenders, LoopTiming, ProblemHandler,
    RequestError, Runtime, queues,
};

/// Longer than any of these tests takes.
const FOR_EVER: Duration = Duration::from_hours(1);

/// How long a thread may be late on a busy machine before an event counts as lost.
const TIMEOUT: Duration = Duration::from_mins(1);

/// An application whose clients are numbers.
#[derive(Debug)]
struct Numbers;

impl Application for Numbers {
    type Waiter = (u64, u64);
    type Query = ();
    type Error = RequestError;
    type Notice = ();

    fn explain(&self, why: RequestError) -> RequestError {
        why
    }
}

/// Records the answered requests, and those that failed.
#[derive(Debug)]
struct Answers(Sender<((u64, u64), Option<RequestError>)>);

impl Runtime<Numbers> for Answers {
    fn send(&self, _message: Message) {}
    fn persist(&self, _write: Write) {}
    fn read_log(&self, _read: ReadLog) {}
    fn compact(&self, _upto: Index) {}
    fn free_log_room(&self) {}
    fn discard_snapshot(&self) {}
    fn follow_cluster(&self, _cluster: ClusterVersion) {}
    fn follow_peers(&self, _peers: BTreeMap<NodeId, String>) {}
    fn apply(&self, work: ApplyWork<Numbers>) {
        let ApplyWork::Query(query) = work else { panic!("not asked for: {work:?}") };
        self.0.send((query.waiter, None)).expect("the test listens");
    }
    fn fail(&self, failures: Vec<((u64, u64), RequestError)>) {
        for (waiter, error) in failures {
            self.0.send((waiter, Some(error))).expect("the test listens");
        }
    }
}

/// A loop whose deadline is never reached.
struct Running {
    senders: EventSenders<Numbers>,
    the_loop: thread::JoinHandle<()>,
    answers: Receiver<((u64, u64), Option<RequestError>)>,
}

fn start() -> Running {
    let mut config = Config::new(NodeId::new(1));
    config.heartbeat_interval = FOR_EVER;
    config.election_timeout_min = 10 * FOR_EVER;
    config.election_timeout_max = 20 * FOR_EVER;
    let boot = Boot::new(ClusterConfig::of_voters([1, 2, 3].map(NodeId::new)));
    let raft = Raft::restore(config, boot, Time::ZERO).expect("a sound beginning");
    let replica = Replica::new(raft, Numbers, FOR_EVER, LogRetention { entries: 1, bytes: 1 });

    let (told, answers) = unbounded();
    let refused = told.clone();
    let timing = LoopTiming { idle_wait: FOR_EVER, is_paced: false };
    let (senders, inbox) = queues(timing);
    let event_loop =
        EventLoop::new(replica, inbox, Clock::start(), Answers(told), ProblemHandler::default());

    let the_loop = thread::spawn(move || {
        let (inbox, _) = event_loop.run();
        inbox.refuse_all(|requests| {
            for request in requests {
                // The test may have ended.
                let _ = refused.send((request.waiter, Some(RequestError::ShuttingDown)));
            }
        });
    });
    Running { senders, the_loop, answers }
}

fn question(client: u64, request: u64) -> Event<Numbers> {
    let waiter = (client, request);
    let call = Call::Local(());
    Event::Requests(vec![Request { waiter, timeout: FOR_EVER, call }])
}

/// The deadline of the replica is an hour away: if an event did not wake the loop, this test would
/// fail by its timeout.
#[test]
fn every_event_is_handled_exactly_once() {
    const ASKED_BY_EACH: u64 = 5000;
    let running = start();
    let EventSenders { inside, clients, peers } = &running.senders;
    let mut answered: HashMap<(u64, u64), u32> = HashMap::new();

    thread::scope(|scope| {
        for (client, way) in (0..).zip([inside, clients, peers, clients]) {
            scope.spawn(move || {
                for request in 0..ASKED_BY_EACH {
                    way.send(question(client, request)).expect("it runs");
                }
            });
        }

        for _ in 0..4 * ASKED_BY_EACH {
            let (waiter, error) = running.answers.recv_timeout(TIMEOUT).expect("an answer");
            assert_eq!(error, None);
            *answered.entry(waiter).or_default() += 1;
        }
    });

    assert_eq!(answered.len() as u64, 4 * ASKED_BY_EACH);
    assert!(answered.values().all(|times| *times == 1));
}

#[test]
fn the_requests_of_a_client_are_answered_in_their_order() {
    let running = start();
    let sender = &running.senders.clients;
    thread::scope(|scope| {
        for client in 0..8 {
            scope.spawn(move || {
                (0..2000).all(|request| sender.send(question(client, request)).is_ok())
            });
        }
        let mut next = [0; 8];
        for _ in 0..8 * 2000 {
            let ((client, request), _) = running.answers.recv_timeout(TIMEOUT).expect("an answer");
            let client = usize::try_from(client).expect("one of eight");
            assert_eq!(request, next[client], "in the order in which they came");
            next[client] += 1;
        }
    });
}

#[test]
fn a_loop_that_has_stopped_rejects_what_still_arrives() {
    let Running { senders, the_loop, answers } = start();
    let EventSenders { inside, clients, peers } = senders;
    inside.send(Event::Stop).expect("it runs");
    clients.send(question(1, 1)).expect("its queue is there until the last sender is dropped");
    assert_eq!(
        answers.recv_timeout(TIMEOUT).expect("an answer"),
        ((1, 1), Some(RequestError::ShuttingDown))
    );
    drop((inside, clients, peers));
    the_loop.join().expect("it did not panic");
}
