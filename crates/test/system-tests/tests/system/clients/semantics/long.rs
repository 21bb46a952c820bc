//! Rules that show only after many seconds, or after ten thousands of writes.

use std::time::Duration;

use kv_proto::{
    Command, LeaseCommand, LeaseReply, Put, Rpc, RpcReply, RpcRequest, RpcResponse, Transaction,
    Watch, WatchReply, Write,
};
use kv_testkit::native::RawClient;
use kv_testkit::semantics::{HOUR_MILLIS, Servers, check, encoded, leased};
use kv_testkit::{Cluster, wait_for};

#[test]
fn rules_of_large_numbers() {
    check(
        Cluster::start(3),
        &[
            a_tick_leaves_leases_to_the_next_one_after_ten_thousand_keys,
            outcomes_without_space_reject_new_identities_but_no_renewal,
        ],
    );
}

#[test]
fn an_idle_store_ticks_while_an_outcome_waits_for_time_to_pass() {
    check(
        Cluster::start(3),
        &[|servers| {
            servers.put("key", "");
            // The first tick is due after 30 seconds, which would use up the wait's timeout.
            std::thread::sleep(Duration::from_secs(29));
            wait_for("a tick", || (servers.cluster.store_time() >= 30_000).then_some(()));
        }],
    );
}

#[test]
fn a_quiet_watch_reports_progress_by_itself() {
    let cluster = Cluster::start(3);
    let current = cluster.kv().put("other", "").unwrap();
    cluster.wait_until_equal();

    let mut watch = Watch::key("key");
    watch.options.progress = true;
    let mut frame = Vec::new();
    RpcRequest::new(1, 30_000, Rpc::Watch(watch)).write(&mut frame).unwrap();
    let mut follower = RawClient::greeted(&cluster.client_address(cluster.leader() % 3 + 1));
    follower.send(&frame);

    let mut next = || RpcResponse::decode(&follower.receive().unwrap()).unwrap().into_result();
    assert_eq!(next().unwrap().1, RpcReply::Watch(WatchReply::Created));
    let (header, reply) = next().unwrap();
    assert_eq!((header.revision, reply), (current, RpcReply::Watch(WatchReply::Progress)));
}

fn a_tick_leaves_leases_to_the_next_one_after_ten_thousand_keys(servers: &mut Servers) {
    let ids = vec![servers.grant(5000), servers.grant(5000)];
    for (part, lease) in (0..200).zip(ids.iter().cycle()) {
        let keys: Vec<_> = (0..100).map(|number| format!("leased/{part}/{number}")).collect();
        let puts: Vec<_> = keys.iter().map(|key| leased(key.as_bytes(), *lease).into()).collect();
        servers.transaction(Transaction::new([], puts)).unwrap();
        // Renewed together, both leases expire at the same time.
        servers.write(&Write::Lease(LeaseCommand::Renew { ids: ids.clone() })).unwrap();
    }

    let before = servers.revision();
    let kv = servers.cluster.kv();
    wait_for("their end", || (kv.count("leased/") == Ok(0)).then_some(()));
    assert_eq!(servers.revision(), before.next().next());
}

fn outcomes_without_space_reject_new_identities_but_no_renewal(servers: &mut Servers) {
    let lease = servers.grant(HOUR_MILLIS);
    let swap =
        encoded(&Write::Command(Command::Put(Put { prev: true, ..Put::new(b"key", &[0; 1900]) })));
    let first = servers.identity();
    let response = servers.ask(&Rpc::WriteOnce(first, &swap));

    let is_rejected = |_| {
        let mut leader =
            RawClient::greeted(&servers.cluster.client_address(servers.cluster.leader()));
        let mut frames = Vec::new();
        for id in 0..100 {
            let write = Rpc::WriteOnce(servers.identity_until(first.until_millis), &swap);
            RpcRequest::new(id, 30_000, write).write(&mut frames).unwrap();
        }
        leader.send(&frames);

        let responses = (0..100)
            .map(|_| RpcResponse::decode(&leader.receive().unwrap()).unwrap().into_result());
        responses.filter(|response| *response == Err(kv_proto::RpcError::Busy)).count() == 100
    };
    assert!((0..500).any(is_rejected), "there is no limit");

    assert_eq!(servers.ask(&Rpc::WriteOnce(first, &swap)), response);
    let (_, renewed) =
        servers.write(&Write::Lease(LeaseCommand::Renew { ids: vec![lease] })).unwrap();
    assert_eq!(renewed, RpcReply::Lease(LeaseReply::Renewed { ttl_millis: vec![HOUR_MILLIS] }));
}
