//! Leases on real servers. They expire by themselves, and outlive the leader that granted them.

use std::thread;
use std::time::{Duration, Instant};

use kv_client::{Client, Connection, Deadline, Kv, Options};
use kv_proto::{
    Compare, EventKind, LeaseChange, LeaseCommand, LeaseId, LeaseQuery, LeaseReply, Operator, Put,
    Revision, Rpc, RpcReply, Target, Transaction, Watch, Write,
};
use kv_testkit::faults::Fault;
use kv_testkit::native::RawClient;
use kv_testkit::programs::SHORT_TIMING;
use kv_testkit::workload::sized;
use kv_testkit::{Cluster, Signal, TIMEOUT, wait_for};

use super::unknown_outcomes::SHORT_TIMEOUT;

const HOUR_MILLIS: u64 = 3_600_000;

fn ask_leader(cluster: &Cluster, call: Rpc<'_>) -> LeaseReply {
    match RawClient::call(&cluster.client_address(cluster.leader()), call) {
        Ok((_, RpcReply::Lease(reply))) => reply,
        other => panic!("{other:?}"),
    }
}

fn change(cluster: &Cluster, command: LeaseCommand) -> LeaseReply {
    let mut bytes = Vec::new();
    Write::Lease(command).encode(&mut bytes).unwrap();
    ask_leader(cluster, Rpc::Write(&bytes))
}

fn grant(cluster: &Cluster, ttl_millis: u64) -> (LeaseId, u64) {
    match change(cluster, LeaseCommand::Grant { id: None, ttl_millis }) {
        LeaseReply::Granted { id, ttl_millis } => (id, ttl_millis),
        other => panic!("{other:?}"),
    }
}

fn put(client: &mut Client, key: &[u8], lease: LeaseId) {
    let put = Put { lease: LeaseChange::Attach(lease), ..Put::new(key, b"value") };
    client.put_with(put).expect("the lease exists");
}

/// Returns the time that a lease has left, if it exists.
fn remaining(cluster: &Cluster, id: LeaseId) -> Option<u64> {
    match ask_leader(cluster, Rpc::Lease(LeaseQuery::TimeToLive { id, keys: false })) {
        LeaseReply::Remaining { remaining_millis, .. } => Some(remaining_millis),
        LeaseReply::Unknown => None,
        other => panic!("{other:?}"),
    }
}

/// Waits until the key of a lease is gone.
fn wait_for_expiry(client: &mut Client, key: &[u8]) {
    wait_for("the lease to end", || {
        client.get(key).is_ok_and(|response| response.reply.is_none()).then_some(())
    });
}

#[test]
fn leases_outlive_a_killed_leader_and_end_under_the_next_one() {
    let mut cluster = Cluster::start(3);
    let mut client = cluster.client();
    let (short, _) = grant(&cluster, 5000);
    let (long, _) = grant(&cluster, HOUR_MILLIS);
    put(&mut client, b"short", short);
    put(&mut client, b"long", long);

    let leader = cluster.leader();
    cluster.kill(leader);
    wait_for_expiry(&mut client, b"short");
    assert!(client.get(b"long").unwrap().reply.is_some());

    cluster.restart(leader);
    cluster.wait_until_equal();
    assert!(remaining(&cluster, long).is_some());

    // All nodes must recover the lease from their files.
    cluster.kill_all();
    cluster.start_all();
    assert!(client.get(b"long").unwrap().reply.is_some());
    assert!(remaining(&cluster, long).is_some());
}

/// Returns the revisions at which this node has deleted keys.
fn deletions(cluster: &Cluster, id: usize) -> Vec<Revision> {
    let kv = Kv::with_options([cluster.client_address(id)], Options { timeout: TIMEOUT }).unwrap();
    let mut watch = Watch::prefix(b"").from_revision(Revision::FRESH);
    watch.options.only = Some(EventKind::Delete);
    kv.changes(watch).unwrap().map(|event| event.unwrap().kv.mod_revision).collect()
}

#[test]
fn a_renewed_lease_lives_through_failing_leaders_and_another_one_ends_everywhere_alike() {
    // The holder must outlast a failover, even one that needs a second election.
    const TTL_MILLIS: u64 = 12_000;
    let ttl = Duration::from_millis(TTL_MILLIS);
    let mut cluster = Cluster::start_with_relays();
    let kv = cluster.kv();
    let lease = kv.lease(ttl).unwrap();
    kv.put_leased("renewed", "", &lease).unwrap();

    for fault in Fault::ALL {
        // At full size, each fault lasts longer than the renewed lease would by itself.
        let (abandoned, _) = grant(&cluster, sized(TTL_MILLIS / 4, TTL_MILLIS));
        put(&mut cluster.client(), b"abandoned", abandoned);

        let mut client = cluster.client_with_timeout(SHORT_TIMEOUT);
        let failed = Instant::now();
        cluster.fail_leader(fault, || {
            wait_for_expiry(&mut client, b"abandoned");
            wait_for("a renewal", || {
                (lease.is_alive() && failed.elapsed() + lease.remaining() > ttl).then_some(())
            });
        });
        assert!(kv.get("renewed").unwrap().is_some(), "{fault:?}");
    }

    let [first, second, third] = [1, 2, 3].map(|id| deletions(&cluster, id));
    assert_eq!((first.len(), &second, &third), (Fault::ALL.len(), &first, &first));
    cluster.wait_until_equal();
}

#[test]
fn a_backlog_of_expensive_transactions_expires_no_lease_that_is_renewed() {
    let cluster = Cluster::start_with(1, &SHORT_TIMING);
    let mut client = cluster.client();
    for batch in 0..400 {
        let keys: Vec<_> = (0..125).map(|it| format!("key/{batch}/{it}")).collect();
        let puts: Vec<_> = keys.iter().map(|it| Put::new(it.as_bytes(), b"").into()).collect();
        _ = client.transaction(&Transaction::new([], puts)).unwrap();
    }

    let all = Compare::new(b"key/", Operator::Greater, Target::Version(0)).up_to(b"key0");
    let expensive = Transaction::new([all; 4], [Put::new(b"out", b"").into()]);
    let start = Instant::now();
    (0..10).for_each(|_| drop(client.transaction(&expensive).unwrap()));
    // The backlog lasts for twice the TTL, but is capped at what the log accepts in one burst.
    let count = (40_000_000 / start.elapsed().as_micros()).min(8000);

    let (id, _) = grant(&cluster, 2000);
    let deadline = Deadline::after(10 * TIMEOUT);
    let mut flood = Connection::open(&cluster.client_address(1), &deadline).unwrap();
    let mut bytes = Vec::new();
    Write::Transaction(expensive).encode(&mut bytes).unwrap();
    for _ in 0..count {
        flood.queue(Rpc::Write(&bytes), &deadline).unwrap();
    }

    let flood = thread::spawn(move || {
        flood.flush(&deadline).unwrap();
        (0..count).for_each(|_| drop(flood.next_response(&deadline).unwrap()));
    });

    loop {
        let is_last = flood.is_finished();
        let renewed = change(&cluster, LeaseCommand::Renew { ids: vec![id] });
        assert_eq!(renewed, LeaseReply::Renewed { ttl_millis: vec![2000] });
        if is_last {
            break flood.join().unwrap();
        }
        thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn the_clock_never_runs_ahead_and_does_not_count_a_pause() {
    const PAUSE: Duration = Duration::from_secs(1);
    let cluster = Cluster::start(3);
    let kv = cluster.kv();

    let start = Instant::now();
    let (lease, _) = grant(&cluster, HOUR_MILLIS);
    let tick = || {
        kv.change_leases(&LeaseCommand::Renew { ids: vec![lease] }).unwrap();
        cluster.wait_until_equal();
        Duration::from_millis(cluster.store_time())
    };
    let before = wait_for("the clock to run", || Some(tick()).filter(|time| !time.is_zero()));

    cluster.numbers().for_each(|node| cluster.signal(node, Signal::STOP));
    thread::sleep(PAUSE);
    cluster.numbers().for_each(|node| cluster.signal(node, Signal::CONT));

    // A slow machine only adds to the real time.
    let after = tick();
    assert!(before <= after && after + PAUSE / 2 <= start.elapsed(), "{before:?}, {after:?}");
}
