//! The retry policy, and the allocation of write IDs.

use std::time::Duration;

use kv_proto::retry::{Attempt, Decision, Retry};
use kv_proto::write_id::{MAX_UNANSWERED, MAX_VALID_MILLIS, WriteIds};
use kv_proto::{Feature, LimitKind, Range, Rpc, RpcError, RpcReply, WriteId, WriteOutcome};

const WRITE: Rpc<'static> = Rpc::WriteOnce(WriteId::new(1, 1, 1, 1), &[]);

fn failed(error: &RpcError) -> Attempt<'_> {
    Attempt::Response(Err(error))
}

/// Returns the decision after the last attempt. All earlier ones must be retried.
fn decide(call: &Rpc<'_>, can_fail_over: bool, attempts: &[Attempt<'_>]) -> Decision {
    let mut retry = Retry::new(call, can_fail_over);
    let (last, earlier) = attempts.split_last().unwrap();
    for attempt in earlier {
        assert_eq!(retry.after(*attempt), Decision::Retry, "{attempt:?}");
    }
    retry.after(*last)
}

#[test]
fn a_write_without_an_id_is_resent_only_if_it_was_not_applied() {
    let write = Rpc::Write(&[]);
    let harmless = [Attempt::NotSent, failed(&RpcError::NoLeader), failed(&RpcError::Overwritten)];
    assert_eq!(decide(&write, true, &harmless), Decision::Retry);
    assert_eq!(decide(&write, true, &[Attempt::NoResponse]), Decision::Unknown);
    assert_eq!(decide(&write, true, &[failed(&RpcError::LeadershipLost)]), Decision::Return);

    let read = Rpc::Range(Range::key("k"));
    assert_eq!(decide(&read, false, &[Attempt::NoResponse]), Decision::Retry);
}

#[test]
fn the_problem_of_one_node_is_returned_only_without_failover_and_without_doubt() {
    for error in [RpcError::Busy, RpcError::NoSpace { node: 1 }, RpcError::ShuttingDown] {
        assert_eq!(decide(&WRITE, true, &[failed(&error)]), Decision::Retry);
        assert_eq!(decide(&WRITE, false, &[failed(&error)]), Decision::Return);
        assert_ne!(decide(&WRITE, false, &[Attempt::NoResponse, failed(&error)]), Decision::Return);
    }
}

#[test]
fn a_rejection_after_a_lost_response_is_checked_against_the_log() {
    let rejection = LimitKind::TxnOperations.exceeded(3, 2);
    assert_eq!(decide(&WRITE, true, &[failed(&rejection)]), Decision::Return);

    let mut retry = Retry::new(&WRITE, true);
    retry.after(Attempt::NoResponse);
    assert_eq!(retry.after(failed(&rejection)), Decision::Retry);
    assert!(retry.is_resolving());
    assert_eq!({ retry }.after(failed(&rejection)), Decision::Return);
    assert_eq!({ retry }.after(failed(&RpcError::NotPermitted)), Decision::Unknown);
}

#[test]
fn a_new_id_is_used_only_if_the_old_one_was_certainly_not_applied() {
    let [not_applied, forgotten] =
        [WriteOutcome::NotApplied, WriteOutcome::Forgotten].map(RpcReply::Outcome);
    let lost = Attempt::NoResponse;
    let reply = |reply| Attempt::Response(Ok(reply));

    assert_eq!(decide(&WRITE, true, &[lost, reply(&not_applied)]), Decision::NewId);
    assert_eq!(decide(&WRITE, true, &[reply(&forgotten)]), Decision::NewId);
    assert_eq!(decide(&WRITE, true, &[lost, reply(&forgotten)]), Decision::Unknown);
}

#[test]
fn only_a_write_with_an_id_waits_for_the_feature_level() {
    let missing = RpcError::LevelMissing(Feature::Leases);
    assert_eq!(decide(&WRITE, false, &[failed(&missing)]), Decision::Retry);
    let query = Rpc::Outcome(WriteId::new(1, 1, 1, 1));
    assert_eq!(decide(&query, true, &[failed(&missing)]), Decision::Retry);
    assert_eq!(decide(&Rpc::Write(&[]), false, &[failed(&missing)]), Decision::Return);
}

#[test]
fn a_slow_write_does_not_hold_up_the_next_ones() {
    let mut ids = WriteIds::default();
    assert!(ids.needs_time(Duration::ZERO) && ids.allocate().is_none());

    ids.learn_time(Some(5000), Duration::ZERO);
    ids.learn_time(Some(4000), Duration::ZERO);
    assert!(!ids.needs_time(Duration::from_secs(59)) && ids.needs_time(Duration::from_mins(1)));

    let slow = ids.allocate().unwrap();
    assert_eq!(slow.until_millis, 5000 + MAX_VALID_MILLIS);
    for _ in 0..3 * MAX_UNANSWERED {
        let id = ids.allocate().unwrap();
        id.validate().unwrap();
        ids.release(id);
    }

    let later = ids.allocate().unwrap();
    assert_ne!(later.client, slow.client);
    assert_eq!(later.lowest_unanswered, later.number);

    ids.abandon(later);
    assert_ne!(ids.allocate().unwrap().client, later.client);
}

#[test]
fn a_client_follows_a_store_whose_clock_went_back() {
    let mut ids = WriteIds::default();
    let mut other = WriteIds::default();
    ids.learn_time(Some(1_000_000), Duration::ZERO);
    other.follow(&ids);

    ids.learn_time(Some(7), Duration::from_mins(1));
    other.follow(&ids);
    for mut ids in [ids, other] {
        assert_eq!(ids.allocate().unwrap().until_millis, 7 + MAX_VALID_MILLIS);
    }
}

#[test]
fn a_transfer_to_any_node_is_not_sent_twice() {
    let transfer = |to| Rpc::Admin(kv_proto::AdminCall::TransferLeadership { to });
    assert_eq!(decide(&transfer(None), true, &[Attempt::NoResponse]), Decision::Unknown);
    assert_eq!(decide(&transfer(Some(2)), true, &[Attempt::NoResponse]), Decision::Retry);
}

#[test]
fn pauses_double_up_to_a_limit_and_are_shortened_at_random() {
    let mut retry = Retry::new(&WRITE, true);
    let pauses = [0, 0, 0, 0, 0, 50, 51].map(|random| retry.next_pause(random).as_millis());
    assert_eq!(pauses, [10, 20, 40, 80, 100, 50, 100]);
}
