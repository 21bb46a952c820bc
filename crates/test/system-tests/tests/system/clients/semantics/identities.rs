//! Idempotent writes. [`crate::clients::retries`] has the client library's part.

use kv_proto::write_id::MAX_UNANSWERED;
use kv_proto::{Command, Put, Rpc, RpcError, RpcReply, Write, WriteId, WriteOutcome};
use kv_testkit::semantics::{HOUR_MILLIS, Response, Servers, assert_rejected, check, encoded};
use kv_testkit::{Cluster, wait_for};

#[test]
fn rules_of_identities() {
    check(
        Cluster::start(3),
        &[
            an_identity_reaches_only_so_far,
            a_duplicate_gets_the_first_response_also_from_the_next_leader,
            a_duplicate_gets_the_first_error,
            large_pairs_are_not_kept,
            an_outcome_is_kept_until_the_client_has_it,
            not_applied_is_final,
            after_its_until_a_write_is_known_but_never_applied,
            each_copy_without_an_identity_is_applied,
        ],
    );
}

fn swap(key: &str) -> Vec<u8> {
    encoded(&Write::Command(Command::Put(Put { prev: true, ..Put::new(key.as_bytes(), b"") })))
}

fn numbered(mut identity: WriteId, number: u64, lowest_unanswered: u64) -> WriteId {
    identity.number = number;
    identity.lowest_unanswered = lowest_unanswered;
    identity
}

fn send(servers: &Servers, identity: WriteId, key: &str) -> Response {
    servers.ask(&Rpc::WriteOnce(identity, &swap(key)))
}

/// Asks for the outcome and sends a duplicate. Both get the same response, and change nothing.
fn again(servers: &Servers, identity: WriteId, key: &str) -> Response {
    let before = servers.revision();
    let outcome = servers.ask(&Rpc::Outcome(identity));
    assert_eq!(send(servers, identity, key), outcome);
    assert_eq!(servers.revision(), before);
    outcome
}

#[track_caller]
fn assert_outcome(response: Response, outcome: WriteOutcome) {
    assert_eq!(response.unwrap().1, RpcReply::Outcome(outcome));
}

fn an_identity_reaches_only_so_far(servers: &mut Servers) {
    let ahead = |by: u64| send(servers, numbered(servers.identity(), 1 + by, 1), "key");
    ahead(MAX_UNANSWERED).unwrap();
    assert_rejected(ahead(MAX_UNANSWERED + 1), "10000");

    let lasting = servers.identity_until(HOUR_MILLIS);
    assert_rejected(send(servers, lasting, "key"), "120 s");
}

fn a_duplicate_gets_the_first_response_also_from_the_next_leader(servers: &mut Servers) {
    servers.put("key", &"v".repeat(1000));
    let identity = servers.identity();
    let first = send(servers, identity, "key").unwrap();
    servers.put("key", "later");

    servers.cluster.kill_all();
    servers.cluster.start_all();
    servers.wait_for_recovery();

    assert_eq!(again(servers, identity, "key"), Ok(first));
}

fn a_duplicate_gets_the_first_error(servers: &mut Servers) {
    let touch =
        encoded(&Write::Command(Command::Put(Put { value: None, ..Put::new(b"new", b"") })));
    let write = Rpc::WriteOnce(servers.identity(), &touch);
    assert_eq!(servers.ask(&write), Err(RpcError::KeyNotFound));

    servers.put("new", "");
    assert_eq!(servers.ask(&write), Err(RpcError::KeyNotFound));
}

fn large_pairs_are_not_kept(servers: &mut Servers) {
    servers.put("key", &"v".repeat(4000));
    let identity = servers.identity();
    let (revision, _) = send(servers, identity, "key").unwrap();
    let outcome = RpcReply::Outcome(WriteOutcome::WithoutPairs { succeeded: true, deleted: 0 });
    assert_eq!(again(servers, identity, "key"), Ok((revision, outcome)));
}

fn an_outcome_is_kept_until_the_client_has_it(servers: &mut Servers) {
    let first = servers.identity();
    let response = send(servers, first, "key").unwrap();
    send(servers, numbered(first, 3, 1), "key").unwrap();
    assert_eq!(again(servers, first, "key"), Ok(response));

    send(servers, numbered(first, 4, 4), "key").unwrap();
    // Write 1 was applied, and write 2 was never sent.
    for number in [1, 2] {
        assert_outcome(again(servers, numbered(first, number, 1), "key"), WriteOutcome::Forgotten);
    }
}

fn not_applied_is_final(servers: &mut Servers) {
    assert_outcome(again(servers, servers.identity(), "key"), WriteOutcome::NotApplied);
}

fn after_its_until_a_write_is_known_but_never_applied(servers: &mut Servers) {
    let applied = servers.identity_until(servers.cluster.store_time() + 5000);
    let response = send(servers, applied, "key").unwrap();
    assert!(matches!(response.1, RpcReply::Put(_)), "{response:?}");

    let until_millis = applied.until_millis;
    // The expiry of this lease makes the clock tick.
    servers.grant(6000);
    wait_for("the time to pass", || (servers.cluster.store_time() > until_millis).then_some(()));
    assert_eq!(again(servers, applied, "key"), Ok(response));

    let late = servers.identity_until(until_millis);
    assert_outcome(send(servers, late, "late"), WriteOutcome::NotApplied);
    assert_eq!(servers.get("late"), None);
}

fn each_copy_without_an_identity_is_applied(servers: &mut Servers) {
    let bytes = swap("key");
    let write = Rpc::Write(&bytes);
    let [first, second] = [(); 2].map(|()| servers.ask(&write).unwrap().0);
    assert!(first < second);
}
