//! Tests the log of two incompatible nodes: one line on each side, not one for each attempt. This
//! is a program of its own, because a process has only one log.

mod common;

use std::sync::{Mutex, MutexGuard, Once, PoisonError};
use std::time::{Duration, Instant};

use common::{CLUSTER, FakePeer, Node, TIMEOUT, VERSION, config, frame, listener, refusal};
use log::{LevelFilter, Log, Metadata, Record};
use raft_net_tcp::NetEvent;

/// A logger that keeps warnings and errors.
struct Lines(Mutex<Vec<String>>);

static LINES: Lines = Lines(Mutex::new(Vec::new()));

/// Starts an empty log for a test. No other test runs until the result is dropped.
fn record() -> MutexGuard<'static, ()> {
    static ALONE: Mutex<()> = Mutex::new(());
    static LOGGER: Once = Once::new();
    let alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    LOGGER.call_once(|| {
        log::set_logger(&LINES).expect("the first logger");
        log::set_max_level(LevelFilter::Warn);
    });
    LINES.0.lock().expect("no panic while holding it").clear();
    alone
}

/// Returns the lines since then, sorted, because the threads that write them run in any order.
fn lines() -> Vec<String> {
    let mut lines = LINES.0.lock().expect("no panic while holding it").clone();
    lines.sort();
    lines
}

impl Log for Lines {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &Record<'_>) {
        let line = record.args().to_string();
        self.0.lock().expect("no panic while holding it").push(line);
    }

    fn flush(&self) {}
}

#[test]
fn a_rejection_is_logged_once_on_each_side() {
    let _alone = record();
    let (first, _) = listener();
    let (second, at_2) = listener();
    // Only one of them gets an answer: the other dials a listener that never accepts.
    let (_nobody, nowhere) = listener();
    let one = Node::start_on(first, config(1, &[(2, at_2)]));
    let mut other = config(2, &[(1, nowhere)]);
    other.cluster_id = 0xBAD;
    let two = Node::start_on(second, other);

    let deadline = Instant::now() + TIMEOUT;
    while two.network.stats().connections_refused < 5 {
        assert!(Instant::now() < deadline, "it does not keep trying");
        std::thread::sleep(Duration::from_millis(2));
    }
    one.network.shutdown();
    two.network.shutdown();

    let why = "n1 belongs to cluster 0xc1, but n2 to cluster 0xbad: start both with the same \
               members, or correct the address";
    let lines = lines();
    assert_eq!(lines.len(), 2, "{lines:?}");
    assert_eq!(lines[0], format!("n2 at {at_2} rejected this node: {why}; still trying"));
    assert!(lines[1].starts_with("refused a connection from 127.0.0.1:"));
    assert!(lines[1].ends_with(why));
}

/// Retrying cannot help here, and the node may stop, so the log must not say "still trying".
#[test]
fn a_rejection_because_of_the_directory_announces_no_other_attempt() {
    let _alone = record();
    let (played, address) = listener();
    let one = Node::start(config(1, &[(2, address)]));
    let why = "n1 was met with another data directory: let it rejoin";

    for _ in 0..2 {
        let (mut other, _) = FakePeer::receive_hello(&played);
        other.write(&refusal(2, 6, why));
        one.wait("a refusal", |event| matches!(event, NetEvent::PeerRefused { .. }).then_some(()));
    }
    one.network.shutdown();

    assert_eq!(lines(), [format!("n2 at {address} rejected this node: {why}")]);
}

/// Nothing else reveals a running copy of a node: both are accepted in turns.
#[test]
fn a_copy_of_a_running_node_is_reported_with_both_addresses() {
    let _alone = record();
    let (_nobody, nowhere) = listener();
    let one = Node::start(config(1, &[(2, nowhere)]));
    let claim = (Some(0xB1_u64), false);

    for _ in 0..4 {
        for (run, client_address) in [(0x70_u64, "original:9080"), (0x71, "copy:9080")] {
            let mut caller = FakePeer::call(one.address());
            let profile = (1_u32, None::<u64>, run, 3_u32);
            let hello = (*b"raft-tcp", VERSION, CLUSTER, 2_u64, 1_u64, client_address);
            caller.write(&frame((hello, claim, profile)));
            assert_eq!(caller.read_frame().expect("an answer")[12..16], [1, 0, 0, 0], "accepted");
        }
    }
    one.network.shutdown();

    let lines = lines();
    let said: Vec<_> = lines.iter().filter(|line| line.contains("running as n2")).collect();
    assert_eq!(said.len(), 1, "{lines:?}");
    assert!(said[0].contains("(clients: original:9080)"), "{said:?}");
    assert!(said[0].contains("(clients: copy:9080)"), "{said:?}");
}
