//! Rules that show only after minutes, or after ten thousands of writes.

use kv_proto::{
    AnyCall, AnyReply, AnyRequest, AnyResponse, Command, Error, LeaseCommand, LeaseReply, Put,
    Transaction, Watch, WatchReply, Write,
};

use super::watches::Watching;
use super::{HOUR_MILLIS, Servers, check, encoded, leased};
use crate::faults::sized;
use crate::node::wait_for;
use crate::stranger::Stranger;

#[test]
fn rules_of_long_times_and_large_numbers() {
    if sized(true, false) {
        return eprintln!("skipped: this takes three minutes; set FULL_SIZE=1");
    }
    check(&[
        an_idle_store_ticks_and_reports_progress,
        a_tick_leaves_leases_to_the_next_one_after_ten_thousand_keys,
        outcomes_without_room_refuse_new_identities_but_no_renewal,
    ]);
}

fn an_idle_store_ticks_and_reports_progress(servers: &mut Servers) {
    let mut watch = Watch::key("key");
    watch.options.progress = true;
    let mut watching = Watching::start(servers, watch);
    // Its outcome waits for time to pass.
    let revision = servers.put("other", "");
    // The first interval has had an answer, the creation. The second one is quiet.
    std::thread::sleep(std::time::Duration::from_secs(115));
    assert_eq!(watching.next(), (revision, WatchReply::Progress));
    wait_for("a tick", || (servers.cluster.store_time() >= 30_000).then_some(()));
}

fn a_tick_leaves_leases_to_the_next_one_after_ten_thousand_keys(servers: &mut Servers) {
    let ids = vec![servers.grant(5000), servers.grant(5000)];
    for (part, lease) in (0..200).zip(ids.iter().cycle()) {
        let keys: Vec<_> = (0..100).map(|number| format!("leased/{part}/{number}")).collect();
        let puts: Vec<_> = keys.iter().map(|key| leased(key.as_bytes(), *lease).into()).collect();
        servers.transaction(Transaction::new([], puts)).unwrap();
        // Both end at the same time.
        servers.write(&Write::Lease(LeaseCommand::Renew { ids: ids.clone() })).unwrap();
    }
    let (before, kv) = (servers.revision(), servers.cluster.kv());
    wait_for("their end", || (kv.count("leased/") == Ok(0)).then_some(()));
    assert_eq!(servers.revision(), before.next().next());
}

fn outcomes_without_room_refuse_new_identities_but_no_renewal(servers: &mut Servers) {
    let lease = servers.grant(HOUR_MILLIS);
    let swap =
        encoded(&Write::Command(Command::Put(Put { prev: true, ..Put::new(b"key", &[0; 1900]) })));
    let first = servers.identity();
    let answer = servers.ask(&AnyCall::Write(first, &swap));
    let is_refused = |_| {
        let mut leader =
            Stranger::greeted(&servers.cluster.client_address(servers.cluster.leader()));
        let mut frames = Vec::new();
        for id in 0..100 {
            let write = AnyCall::Write(servers.identity_until(first.until_millis), &swap);
            AnyRequest::new(id, 30_000, write).write(&mut frames).unwrap();
        }
        leader.say(&frames);
        let answers =
            (0..100).map(|_| AnyResponse::decode(&leader.hear().unwrap()).unwrap().into_result());
        answers.filter(|answer| *answer == Err(Error::Busy)).count() == 100
    };
    assert!((0..500).any(is_refused), "there is no limit");
    assert_eq!(servers.ask(&AnyCall::Write(first, &swap)), answer);
    let (_, renewed) =
        servers.write(&Write::Lease(LeaseCommand::Renew { ids: vec![lease] })).unwrap();
    assert_eq!(renewed, AnyReply::Lease(LeaseReply::Renewed { ttl_millis: vec![HOUR_MILLIS] }));
}
