//! Crowds of clients against a node with 256 MiB, beside a small client that must not notice them.
//!
//! A seed draws the keys, and the habits, protocols, sizes and readers of a few crowds.
//! `MIXES=0..200` chooses the seeds.
//!
//! The bound is on the node's peak of resident memory. That includes the pages of its binary, and
//! excludes the kernel's buffers for sockets.

use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use etcd_messages::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LockRequest, PutRequest,
    PutResponse, RangeResponse, RequestOp, RequestOpRequest, ResponseOpResponse, TxnRequest,
    TxnResponse,
};
use kv_proto::auth::Right;
use kv_proto::{Operation, Put, Range, Setting, Transaction};
use kv_testkit::etcd::watch::{create, keys, next};
use kv_testkit::etcd::{PUT, RANGE, connect, put, range};
use kv_testkit::{Cluster, Need, require, users, wait_for};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::Barrier;
use tokio::task::{LocalSet, spawn_local};

use super::crowd::{Crowd, Data, Habit, LOCK, Outcome, Reader, key};
use super::protocols::{Protocol, TXN};
use super::{MIB, capped_node, peak_mib};

const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";

const NODE_MIB: u64 = 256;
pub(super) const MEGABYTE: usize = 1_000_000;

/// Slow readers never finish, and others may have to wait for them. So a mix has a fixed length.
const MIX_DURATION: Duration = Duration::from_secs(3);

/// The numbers of one seed, by `SplitMix64`.
struct Draws(u64);

impl Draws {
    fn of<T: Copy>(&mut self, choices: &[T]) -> T {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        choices[(mixed >> 32) as usize % choices.len()]
    }

    fn crowd(&mut self) -> Crowd {
        let put = Habit::Put(self.of(&[3000, 60_000, 200_000, MEGABYTE]));
        let leak = Habit::Leak(self.of(&[10, 300]));
        let habit = self.of(&[
            put,
            put,
            Habit::Get,
            Habit::List,
            Habit::SortedList,
            Habit::GetOrCreate,
            Habit::Take,
            Habit::PutAndList,
            Habit::Grant,
            Habit::Watch,
            Habit::Watch,
            leak,
        ]);

        let (connections, calls) = self.of(&[(4, 100), (40, 20), (300, 1), (300, 4), (900, 1)]);
        let reader = self.of(&[Reader::Prompt, Reader::Prompt, Reader::Slow, Reader::Stalled]);
        Crowd { habit, protocol: self.of(&Protocol::ALL), connections, calls, reader }
    }

    /// With four other crowds, this one stays within the node's 4096 connections.
    fn lock_crowd(&mut self) -> Crowd {
        let (connections, calls) = self.of(&[(4, 100), (40, 20), (300, 1), (300, 4)]);
        let protocol = self.of(&Protocol::ALL);
        Crowd { habit: Habit::Lock, protocol, connections, calls, reader: Reader::Prompt }
    }
}

pub(super) fn small_node() -> Cluster {
    node_for_crowds(NODE_MIB)
}

pub(super) fn node_for_crowds(memory_mib: u64) -> Cluster {
    // A blocking client of gRPC has several descriptors.
    require(Need::OpenFiles(16_384));
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    capped_node(memory_mib)
}

/// Writes the keys, with up to a megabyte in each revision.
pub(super) fn fill(cluster: &Cluster, keys: usize, value_bytes: usize) -> Rc<Data> {
    let mut client = cluster.client();
    let value = vec![7; value_bytes];
    let names: Vec<_> = (0..keys).map(key).collect();

    let mut revisions = Vec::new();
    for batch in names.chunks((MEGABYTE / value_bytes).min(100)) {
        let puts: Vec<Operation<'_>> =
            batch.iter().map(|key| Put::new(key, &value).into()).collect();
        let revision = client.transaction(&Transaction::new([], puts)).unwrap().header.revision;
        revisions.extend(batch.iter().map(|_| revision.get()));
    }

    revisions.truncate(2 * MEGABYTE / value_bytes);
    Rc::new(Data { keys, value_bytes, revisions })
}

/// Fills about this much of the node's memory with keys that no crowd reads.
pub(super) fn fill_index(cluster: &Cluster, mib: usize) {
    write_index(&mut cluster.client(), mib);
}

pub(super) fn write_index(client: &mut kv_client::Client, mib: usize) {
    const KEY_BYTES: usize = 4000;
    let name = |number| format!("index/{number:05}{}", "k".repeat(KEY_BYTES - 11));
    let names: Vec<_> = (0..mib * MIB / KEY_BYTES).map(name).collect();

    for batch in names.chunks(128) {
        let puts: Vec<Operation<'_>> =
            batch.iter().map(|key| Put::new(key.as_bytes(), b"").into()).collect();
        assert!(client.transaction(&Transaction::new([], puts)).unwrap().reply.succeeded);
    }
}

/// Repeats `round` with pauses, for the last time after `is_over`.
fn repeat(is_over: &AtomicBool, mut round: impl FnMut()) {
    while !is_over.load(Ordering::Relaxed) {
        round();
        thread::sleep(Duration::from_millis(50));
    }
    round();
}

/// Renews a lease beside the other calls, as client libraries do.
fn keep_a_lease(cluster: &Cluster, is_over: &AtomicBool) {
    let mut client = connect(cluster, 1);
    let grant = LeaseGrantRequest { id: 7, ttl: 10 };
    client.call::<()>(GRANT, &grant).unwrap();

    let mut renewals = client.open("/etcdserverpb.Lease/LeaseKeepAlive", &[]).unwrap();
    let mut slowest = Duration::ZERO;
    repeat(is_over, || {
        let began = Instant::now();
        renewals.send(&LeaseKeepAliveRequest { id: grant.id });
        let renewed = renewals.receive::<LeaseKeepAliveResponse>().unwrap().unwrap();
        assert!(renewed.ttl > 0, "the lease has expired");
        slowest = slowest.max(began.elapsed());
    });
    println!("slowest renewal: {slowest:.1?}");
}

/// Reads, writes and watches in each protocol. No call may fail.
fn make_small_calls(cluster: &Cluster, is_over: &AtomicBool) {
    let address = cluster.client_address(1);

    let operations = [Put::new(b"small", b"value").into(), Range::key(*b"small").into()];
    let write = Transaction::new([], operations);
    repeat(is_over, || {
        let mut watcher = connect(cluster, 1);
        let mut watch = watcher.open("/etcdserverpb.Watch/Watch", &[]).unwrap();
        let created = create(&mut watch, keys("small", ""));
        assert!(!created.canceled, "{}", created.cancel_reason);

        for protocol in Protocol::ALL {
            assert_eq!(protocol.send(&address, &write), Ok(()), "{protocol:?}");
            assert_eq!(next(&mut watch).events.len(), 1);
        }
    });
}

/// Writes over a connection on which a call waits for a lock. No write may fail.
fn write_beside_a_waiting_lock(cluster: &Cluster, is_over: &AtomicBool) {
    let mut client = connect(cluster, 1);
    let [holder, waiter] = [8, 9].map(|id| {
        client.call::<()>(GRANT, &LeaseGrantRequest { id, ttl: 3600 }).unwrap();
        LockRequest { name: "lock".into(), lease: id }
    });
    client.call::<()>(LOCK, &holder).unwrap();

    let mut wait = client.open(LOCK, &[]).unwrap();
    wait.send(&waiter);
    wait.finish();
    wait.leave_open();

    repeat(is_over, || client.call(PUT, &put("beside", "value")).unwrap());
    wait_for("the place in the queue", || {
        client.call::<RangeResponse>(RANGE, &range("lock/9", "")).unwrap().kvs.pop()
    });
}

/// Ends the small client, also after a panic.
struct Ending<'a>(&'a AtomicBool);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs the crowds for at most `duration`. Returns their outcomes if all have finished.
fn run(cluster: &Cluster, data: &Rc<Data>, crowds: &[Crowd], duration: Duration) -> Vec<Outcome> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let is_over = AtomicBool::new(false);
    let start = Rc::new(Barrier::new(crowds.len() + 1));

    let outcomes = thread::scope(|scope| {
        let tasks = LocalSet::new();
        let ending = Ending(&is_over);
        let (small_client, outcomes) = tasks.block_on(&runtime, async {
            let begin = |crowd: &Crowd| {
                spawn_local(crowd.run(
                    cluster.client_address(1),
                    Rc::clone(data),
                    Rc::clone(&start),
                ))
            };
            let running: Vec<_> = crowds.iter().map(begin).collect();
            let connected = tokio::time::timeout(Duration::from_mins(2), start.wait()).await;
            connected.expect("all clients connect");
            let small_client = [
                scope.spawn(|| keep_a_lease(cluster, &is_over)),
                scope.spawn(|| make_small_calls(cluster, &is_over)),
                scope.spawn(|| write_beside_a_waiting_lock(cluster, &is_over)),
            ];

            let finish = async {
                let mut outcomes = Vec::new();
                for crowd in running {
                    outcomes.extend(crowd.await.unwrap());
                }
                outcomes
            };
            (small_client, tokio::time::timeout(duration, finish).await.unwrap_or_default())
        });

        // The crowds stay connected for the last round of the small client.
        drop(ending);
        let served = small_client.map(ScopedJoinHandle::join);
        assert!(
            served.iter().all(Result::is_ok),
            "the small client has failed: {}",
            cluster.log(1)
        );
        outcomes
    });

    println!("peak: {} MiB", peak_mib(cluster));
    assert!(peak_mib(cluster) < NODE_MIB, "{} MiB with {crowds:?}", peak_mib(cluster));
    outcomes
}

/// Runs a crowd of prompt readers in each protocol, and returns the outcomes of all their calls.
fn finish(cluster: &Cluster, data: &Rc<Data>, habit: Habit, connections: usize) -> Vec<Outcome> {
    let crowd = |protocol| Crowd { habit, protocol, connections, calls: 1, reader: Reader::Prompt };
    let outcomes = run(cluster, data, &Protocol::ALL.map(crowd), Duration::from_mins(5));
    assert_eq!(outcomes.len(), 3 * connections, "some calls have not finished");
    outcomes
}

#[test]
fn no_mix_of_clients_exhausts_a_small_node_or_fails_a_small_client() {
    // Seed 59 fills the budgets for requests, responses and watches together.
    let seeds = std::env::var("MIXES").unwrap_or_else(|_| "58..60".into());
    let (first, end) = seeds.split_once("..").expect("MIXES is a range, such as 0..200");

    for seed in first.parse().unwrap()..end.parse().unwrap() {
        let _turn = crate::memory_turn();
        let mut draws = Draws(seed);
        let value_bytes = draws.of(&[10_000, 60_000, 200_000, MEGABYTE, MEGABYTE]);
        let keys = draws.of(&[4, 20, 70]) * MEGABYTE / value_bytes;
        let mut crowds: Vec<_> = (0..draws.of(&[2, 3, 4])).map(|_| draws.crowd()).collect();
        let index_mib = draws.of(&[0, 0, 0, 50]);
        if draws.of(&[false, false, true]) {
            crowds.push(draws.lock_crowd());
        }
        println!("seed {seed}: {index_mib} MiB, {keys} values of {value_bytes} bytes, {crowds:?}");

        let cluster = small_node();
        fill_index(&cluster, index_mib);
        run(&cluster, &fill(&cluster, keys, value_bytes), &crowds, MIX_DURATION);
    }
}

#[test]
fn small_responses_do_not_exhaust_a_node_whose_keys_leave_little_memory() {
    let _turn = crate::memory_turn();
    let cluster = small_node();
    fill_index(&cluster, 70);

    let crowd = |habit, connections, calls| Crowd {
        habit,
        protocol: Protocol::Grpc,
        connections,
        calls,
        reader: Reader::Stalled,
    };
    let crowds = [crowd(Habit::Get, 2000, 3), crowd(Habit::GetOrCreate, 100, 30)];
    run(&cluster, &fill(&cluster, 1, 60_000), &crowds, MIX_DURATION);
}

#[test]
fn a_burst_of_small_responses_succeeds_on_a_node_whose_keys_leave_little_memory() {
    let _turn = crate::memory_turn();
    let cluster = small_node();
    fill_index(&cluster, 78);
    let data = fill(&cluster, 1, 50_000);

    let crowd = Crowd {
        habit: Habit::Get,
        protocol: Protocol::Grpc,
        connections: 1,
        calls: 540,
        reader: Reader::Prompt,
    };
    let outcomes = run(&cluster, &data, &[crowd], Duration::from_mins(5));
    assert_eq!(outcomes.len(), crowd.calls);
    for outcome in outcomes {
        assert!(outcome.unwrap() > data.value_bytes);
    }
}

/// The responses exceed the share of each connection, on an empty node and on a full one.
#[test]
fn a_write_is_rejected_or_gets_its_response_if_its_client_reads() {
    for (index_mib, value_bytes, connections) in [(0, 60_000, 4), (78, 7000, 12)] {
        let _turn = crate::memory_turn();
        let cluster = small_node();
        fill_index(&cluster, index_mib);
        let data = fill(&cluster, 1, value_bytes);

        let crowd = Crowd {
            habit: Habit::GetOrCreate,
            protocol: Protocol::Grpc,
            connections,
            calls: 1000,
            reader: Reader::Prompt,
        };
        let idle = Crowd { habit: Habit::Leak(1), connections: 900, calls: 1, ..crowd };
        let outcomes = run(&cluster, &data, &[crowd, idle], Duration::from_mins(5));

        assert_eq!(outcomes.len(), connections * crowd.calls + idle.connections);
        let (served, failed): (Vec<_>, Vec<_>) =
            outcomes[..connections * crowd.calls].iter().partition(|it| it.is_ok());
        println!("{} served, {} rejected", served.len(), failed.len());
        assert!(served.len() >= 500);
        assert!(served.into_iter().flatten().all(|bytes| *bytes > value_bytes));
        for why in failed.into_iter().filter_map(|it| it.as_ref().err()) {
            assert!(why.contains("unread responses"), "{why}");
        }
    }
}

#[test]
fn thousands_of_unread_results_of_writes_do_not_exhaust_a_node() {
    for (connections, calls) in [(12, 1000), (3000, 8)] {
        let _turn = crate::memory_turn();
        let cluster = small_node();

        let crowd = Crowd {
            habit: Habit::GetOrCreate,
            protocol: Protocol::Grpc,
            connections,
            calls,
            reader: Reader::Stalled,
        };
        run(&cluster, &fill(&cluster, 1, 60_000), &[crowd], 2 * MIX_DURATION);
    }
}

#[test]
fn thousands_of_waits_for_locks_do_not_exhaust_a_node() {
    let _turn = crate::memory_turn();
    let cluster = small_node();

    let crowd = Crowd {
        habit: Habit::Lock,
        protocol: Protocol::Grpc,
        connections: 3900,
        calls: 8,
        reader: Reader::Prompt,
    };
    run(&cluster, &fill(&cluster, 1000, 10), &[crowd], 2 * MIX_DURATION);
}

#[test]
fn requests_for_watches_do_not_pile_up() {
    let _turn = crate::memory_turn();
    let cluster = small_node();

    let crowd = Crowd {
        habit: Habit::Leak(1000),
        protocol: Protocol::Native,
        connections: 900,
        calls: 1,
        reader: Reader::Stalled,
    };
    run(&cluster, &fill(&cluster, 1, 1000), &[crowd], MIX_DURATION);
}

#[test]
fn many_watchers_of_large_values_get_every_event() {
    let _turn = crate::memory_turn();
    let cluster = small_node();
    let data = fill(&cluster, 2, MEGABYTE);

    for outcome in finish(&cluster, &data, Habit::Watch, 150) {
        assert!(outcome.unwrap() > 2 * data.value_bytes);
    }
}

#[test]
fn many_writes_with_large_responses_get_their_values() {
    let _turn = crate::memory_turn();
    let cluster = small_node();
    let data = fill(&cluster, 20, MEGABYTE);

    for outcome in finish(&cluster, &data, Habit::GetOrCreate, 150) {
        assert!(outcome.unwrap() > data.value_bytes);
    }
}

#[test]
fn leaked_watches_are_rejected_before_they_exhaust_the_node() {
    let _turn = crate::memory_turn();
    let cluster = small_node();
    let data = fill(&cluster, 1, 1000);

    finish(&cluster, &data, Habit::Leak(1000), 25);
}

/// The responses exceed the budget, so the leader defers them, and the follower reads them again.
#[test]
fn a_response_that_has_waited_has_the_value_that_its_write_replaced() {
    const WRITES: u8 = 40;
    let cluster = Cluster::start(3);
    cluster.wait_for_features();
    cluster.set(Setting::MaxAnswerMemory, 4 << 20);

    for id in 1..=3 {
        let mut client = connect(&cluster, id);
        let swap = |key: u8, bytes| PutRequest {
            key: vec![key].into(),
            value: vec![key; bytes].into(),
            prev_kv: true,
            ..put("", "")
        };
        for key in 1..=WRITES {
            client.call::<PutResponse>(PUT, &swap(key, MIB / 2)).unwrap();
        }

        // Responses come in any order. On one connection, unread ones would fill its window.
        let start = std::sync::Barrier::new(WRITES.into());
        thread::scope(|scope| {
            for key in 1..=WRITES {
                let mut client = connect(&cluster, id);
                let start = &start;
                scope.spawn(move || {
                    start.wait();
                    let response = client.call::<PutResponse>(PUT, &swap(key, 1)).unwrap();
                    let replaced = response.prev_kv.unwrap();
                    assert!(replaced.value == vec![key; MIB / 2], "node {id}, key {key}");
                });
            }
        });
    }
}

/// The follower reads the value itself, although its user may not read all keys of the write.
#[test]
fn a_write_through_a_follower_does_not_wait_for_the_leaders_slow_clients() {
    let cluster = Cluster::start(3);
    cluster.wait_for_features();
    cluster.set(Setting::MaxAnswerMemory, 4 << 20);
    let leader = cluster.leader();
    let value = vec![7; MIB];
    cluster.client().put(b"ann/large", &value).unwrap();
    users::grant_to_ann(&mut users::enable_auth(&cluster), Right::Write, "log/");

    let operations = [
        RequestOpRequest::RequestPut(put("log/last", "ann")),
        RequestOpRequest::RequestRange(range("ann/large", "")),
    ];
    let success = operations.map(|request| RequestOp { request: Some(request) }).into();
    let write = TxnRequest { success, ..TxnRequest::default() };

    // The leader's client reads only the first of its responses.
    let mut clients = [leader, leader % 3 + 1].map(|id| connect(&cluster, id));
    let mut unread = Vec::new();
    for (client, count) in clients.iter_mut().zip([100, 1]) {
        let token = users::token(client, "ann");
        let mut calls = client.open_many_with(TXN, &[("token", &token)], count).unwrap();
        for call in &mut calls {
            call.send(&write);
            call.finish();
        }

        let mut response = calls[0].receive::<TxnResponse>().unwrap().unwrap();
        let last = response.responses.pop().unwrap().response;
        let Some(ResponseOpResponse::ResponseRange(read)) = last else { panic!("{last:?}") };
        assert!(read.kvs[0].value == value);
        unread.push(calls);
    }
}
