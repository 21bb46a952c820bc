//! The store's clock, and leases. The system tests have them while nodes fail.

use std::thread;
use std::time::{Duration, Instant};

use kv_proto::{
    LeaseCommand, LeaseId, LeaseQuery, LeaseReply, Revision, Rpc, RpcError, RpcReply, RpcRequest,
    RpcResponse, Transaction, Watch, Write,
};
use kv_testkit::native::RawClient;
use kv_testkit::programs::SHORT_TIMING;
use kv_testkit::semantics::{HOUR_MILLIS, Servers, check, encoded, leased};
use kv_testkit::{Cluster, wait_for};

use super::watches::Watching;

#[test]
fn rules_of_time_and_leases() {
    check(
        Cluster::in_process(3),
        &[
            the_clock_stands_while_nothing_waits_for_it,
            the_leader_tells_the_time_that_is_left,
            renewals_of_one_moment_share_an_entry,
            a_revocation_deletes_all_keys_in_one_revision,
            a_lease_ends_in_one_revision_and_not_before_its_time,
        ],
    );

    // The minimum TTL depends on the election timeout.
    check(Cluster::in_process_with(1, &SHORT_TIMING), &[a_grant_has_an_id_and_a_shortest_time]);
}

fn change(servers: &Servers, command: LeaseCommand) -> LeaseReply {
    match servers.write(&Write::Lease(command)) {
        Ok((_, RpcReply::Lease(reply))) => reply,
        other => panic!("{other:?}"),
    }
}

fn remaining_millis(servers: &Servers, id: LeaseId) -> Option<u64> {
    match servers.ask(&Rpc::Lease(LeaseQuery::TimeToLive { id, keys: false })).unwrap().1 {
        RpcReply::Lease(LeaseReply::Remaining { remaining_millis, .. }) => Some(remaining_millis),
        RpcReply::Lease(LeaseReply::Unknown) => None,
        other => panic!("{other:?}"),
    }
}

/// Attaches keys, not in their order.
fn attach(servers: &Servers, lease: LeaseId) -> Result<Revision, RpcError> {
    let puts = [b"c", b"a", b"b"].map(|key| leased(key, lease).into());
    servers.transaction(Transaction::new([], puts)).map(|(revision, _)| revision)
}

fn the_clock_stands_while_nothing_waits_for_it(servers: &mut Servers) {
    thread::sleep(Duration::from_millis(200));
    // This would have a tick in front of it, if any time had been counted.
    change(servers, LeaseCommand::Renew { ids: vec![LeaseId::new(404)] });
    servers.revision();
    assert_eq!(servers.cluster.store_time(), 0);
}

fn a_grant_has_an_id_and_a_shortest_time(servers: &mut Servers) {
    let [short, long, unknown] = [7, 8, 404].map(LeaseId::new);
    let grant = |id, ttl_millis| change(servers, LeaseCommand::Grant { id: Some(id), ttl_millis });
    assert_eq!(grant(short, 1), LeaseReply::Granted { id: short, ttl_millis: 1000 });
    grant(long, HOUR_MILLIS);
    assert_eq!(grant(long, 1), LeaseReply::Exists { id: long });
    let renewed = change(servers, LeaseCommand::Renew { ids: vec![unknown, long] });
    assert_eq!(renewed, LeaseReply::Renewed { ttl_millis: vec![0, HOUR_MILLIS] });
}

fn the_leader_tells_the_time_that_is_left(servers: &mut Servers) {
    assert_eq!(remaining_millis(servers, LeaseId::new(404)), None);
    let lease = servers.grant(HOUR_MILLIS);
    wait_for("time to pass without a tick", || {
        let time = servers.cluster.store_time();
        let before = remaining_millis(servers, lease).unwrap();
        thread::sleep(Duration::from_millis(60));
        let after = remaining_millis(servers, lease).unwrap();
        (after < before && servers.cluster.store_time() == time).then_some(())
    });
}

fn renewals_of_one_moment_share_an_entry(servers: &mut Servers) {
    const RENEWALS: u64 = 200;
    let live = servers.grant(HOUR_MILLIS);
    let unknown = LeaseId::new(u64::MAX);
    let lease = |id: u64| if id.is_multiple_of(3) { (unknown, 0) } else { (live, HOUR_MILLIS) };
    let mut frames = Vec::new();
    for id in 0..RENEWALS {
        let renew = encoded(&Write::Lease(LeaseCommand::Renew { ids: vec![lease(id).0] }));
        RpcRequest::new(id, 30_000, Rpc::Write(&renew)).write(&mut frames).unwrap();
    }

    let leader = servers.cluster.leader();
    let (before, _) = servers.cluster.applied(leader).unwrap();
    let mut connection = RawClient::greeted(&servers.cluster.client_address(leader));
    connection.send(&frames);
    for _ in 0..RENEWALS {
        let answer = RpcResponse::decode(&connection.receive().unwrap()).unwrap();
        let renewed = LeaseReply::Renewed { ttl_millis: vec![lease(answer.id().unwrap()).1] };
        assert_eq!(answer.into_result().unwrap().1, RpcReply::Lease(renewed));
    }

    let entries = servers.cluster.applied(leader).unwrap().0 - before;
    assert!(entries < RENEWALS / 4, "{entries} entries");
}

fn a_revocation_deletes_all_keys_in_one_revision(servers: &mut Servers) {
    let id = servers.grant(HOUR_MILLIS);
    let attached = attach(servers, id).unwrap();
    let mut watching = Watching::start(servers, Watch::prefix(b""));
    assert_eq!(change(servers, LeaseCommand::Revoke { id }), LeaseReply::Revoked { deleted: 3 });
    assert_eq!(watching.expect(&["a", "b", "c"]), attached.next());
    assert_eq!(remaining_millis(servers, id), None);
}

fn a_lease_ends_in_one_revision_and_not_before_its_time(servers: &mut Servers) {
    let end = servers.revision().next().next();
    let mut watching = Watching::start(servers, Watch::prefix(b"").from_revision(end));
    let lease = servers.grant(3000);
    attach(servers, lease).unwrap();

    // If the renewal had no effect, the lease would expire this much too early.
    thread::sleep(Duration::from_millis(900));
    let sent = Instant::now();
    let renewed = change(servers, LeaseCommand::Renew { ids: vec![lease] });
    assert_eq!(renewed, LeaseReply::Renewed { ttl_millis: vec![3000] });

    watching.expect(&["a", "b", "c"]);
    // The holder counts nine tenths.
    assert!(sent.elapsed() >= Duration::from_millis(2700), "{:?}", sent.elapsed());
}
