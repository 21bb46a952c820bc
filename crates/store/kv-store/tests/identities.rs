//! Writes with an identity are applied at most once, and every copy gets the same answer.

use std::collections::{BTreeMap, BTreeSet};

use kv_proto::write_id::{MAX_UNANSWERED, MAX_VALID_MILLIS};
use kv_proto::{
    Command, Compact, Delete, LeaseCommand, LeaseId, Put, PutReply, Range, RpcError, RpcReply,
    WriteId, WriteOutcome,
};
use kv_store::Applied;

use crate::support::sim_disk::Dice;
use crate::support::workload::{lease_command, tick};
use crate::support::{Fed, encode};

const MINUTE: u64 = 60_000;

fn identity(client: u64, number: u64) -> WriteId {
    WriteId::new(client, number, 1, MAX_VALID_MILLIS)
}

impl Fed {
    fn write(&mut self, identity: WriteId, command: Command<'_>) -> Applied {
        let mut bytes = Vec::new();
        identity.enclose(&encode(&command), &mut bytes).expect("it is short");
        self.apply_bytes(&bytes)
    }

    fn put_as(&mut self, identity: WriteId, value: &[u8]) -> Applied {
        self.write(identity, Command::Put(Put::new(b"key", value)))
    }

    fn ask(&mut self, identity: WriteId) -> Applied {
        let mut bytes = Vec::new();
        identity.encode_question(&mut bytes).expect("it is short");
        self.apply_bytes(&bytes)
    }

    fn pass(&mut self, millis: u64) {
        self.apply_bytes(&tick(millis)).result.expect("a tick cannot fail");
        assert_eq!(self.store.check_invariants(), Ok(()));
    }
}

fn is(applied: &Applied, outcome: WriteOutcome) -> bool {
    applied.result == Ok(RpcReply::Outcome(outcome))
}

#[test]
fn rule_33_copies_of_a_write_get_the_answer_of_the_first_one() {
    let mut fed = Fed::new();
    fed.put("key", "old");
    let put = Put { prev: true, ..Put::new(b"key", b"new") };
    let first = fed.write(identity(7, 1), Command::Put(put));
    assert!(first.result.is_ok());
    fed.put("key", "newer");
    assert_eq!(fed.write(identity(7, 1), Command::Put(put)), first);
    assert_eq!(fed.ask(identity(7, 1)), first);
    assert_eq!(fed.get("key").map(|kv| kv.value.to_vec()), Some(b"newer".to_vec()));
    // An error is an outcome, too: the key that was missing may be there now.
    let keep = Command::Put(Put { value: None, ..Put::new(b"other", b"") });
    assert_eq!(fed.write(identity(7, 2), keep).result, Err(RpcError::KeyNotFound));
    fed.put("other", "value");
    assert_eq!(fed.write(identity(7, 2), keep).result, Err(RpcError::KeyNotFound));
}

#[test]
fn rule_35_a_write_that_was_not_applied_never_is_once_its_client_knows() {
    let mut fed = Fed::new();
    assert!(is(&fed.ask(identity(7, 1)), WriteOutcome::NotApplied));
    assert!(is(&fed.put_as(identity(7, 1), b"late"), WriteOutcome::NotApplied));
    assert_eq!(fed.get("key"), None);
    assert!(fed.put_as(identity(7, 2), b"value").result.is_ok());
}

#[test]
fn rule_32_a_write_is_not_applied_after_its_time_or_before_its_client_knows_the_time() {
    let mut fed = Fed::new();
    fed.put("key", "value");
    let early = WriteId::new(7, 1, 1, MAX_VALID_MILLIS + 1);
    assert!(matches!(fed.put_as(early, b"x").result, Err(RpcError::InvalidArgument { .. })));
    let first = fed.put_as(identity(7, 1), b"first");
    fed.pass(MAX_VALID_MILLIS + 1);
    assert!(is(&fed.put_as(identity(7, 2), b"late"), WriteOutcome::NotApplied));
    assert_eq!(fed.put_as(identity(7, 1), b"late"), first, "its outcome is known");
}

#[test]
fn rule_34_outcomes_go_when_the_client_has_them_or_when_they_are_old() {
    let mut fed = Fed::new();
    for number in 1..=3 {
        fed.put_as(identity(7, number), b"value");
    }
    let third = WriteId::new(7, 3, 3, MAX_VALID_MILLIS);
    assert!(fed.put_as(third, b"value").result.is_ok());
    assert!(is(&fed.put_as(identity(7, 2), b"late"), WriteOutcome::Forgotten));
    assert!(is(&fed.ask(identity(7, 1)), WriteOutcome::Forgotten));
    fed.pass(11 * MINUTE);
    assert!(fed.ask(third).result.is_ok_and(|reply| matches!(reply, RpcReply::Put(_))));
    fed.pass(MINUTE);
    assert!(!fed.store.clock().is_awaited, "nothing waits any more");
    for number in [2, 3, 4] {
        assert!(is(&fed.put_as(identity(7, number), b"late"), WriteOutcome::Forgotten));
    }
    assert_eq!(fed.get("key").map(|kv| kv.version), Some(3));
}

#[test]
fn rule_33_large_answers_lose_their_pairs() {
    let mut fed = Fed::new();
    let value = "value".repeat(500);
    fed.put("a", &value);
    fed.put("b", &value);
    let delete = Command::Delete(Delete { key: b"a", range_end: b"z", prev: true });
    let first = fed.write(identity(7, 1), delete);
    assert!(matches!(&first.result, Ok(RpcReply::Delete(it)) if it.prev.len() == 2));
    let again = fed.write(identity(7, 1), delete);
    assert!(is(&again, WriteOutcome::WithoutPairs { succeeded: true, deleted: 2 }));
    assert_eq!(again.revision, first.revision);
}

#[test]
fn rule_32_identities_beyond_the_limits_are_refused() {
    let mut fed = Fed::new();
    let far = identity(7, MAX_UNANSWERED + 2);
    assert!(matches!(fed.put_as(far, b"x").result, Err(RpcError::InvalidArgument { .. })));
    let answered = WriteId::new(7, 1, 2, MAX_VALID_MILLIS);
    assert!(matches!(fed.put_as(answered, b"x").result, Err(RpcError::InvalidArgument { .. })));
    let compact = fed.write(identity(7, 1), Command::Compact(Compact::Keep(1)));
    assert!(matches!(compact.result, Err(RpcError::InvalidArgument { .. })));
    assert!(!fed.store.clock().is_awaited);
}

/// Copies come in any order and long after the client has gone on; time passes; clients ask. Each
/// write has one answer in the end, and the keys are as these answers say.
#[test]
fn rule_32_whatever_comes_twice_or_late_is_applied_once() {
    let mut fed = Fed::new();
    let mut dice = Dice(3);
    let mut time = 0;
    let mut sent = Vec::<WriteId>::new();
    let mut applied = BTreeMap::new();
    let mut refused = BTreeSet::new();
    let mut next = [1_u64; 4];

    for _ in 0..60_000 {
        let place = usize::try_from(dice.roll(sent.len() as u64 + 1)).unwrap();
        let identity = match dice.roll(10) {
            0 => {
                let millis = [10, 1000, MINUTE, 4 * MINUTE][usize::try_from(dice.roll(4)).unwrap()];
                fed.pass(millis);
                time += millis;
                continue;
            }
            1..=4 if place < sent.len() => sent[place],
            _ => {
                let client = dice.roll(4);
                let number = &mut next[usize::try_from(client).unwrap()];
                *number += 1;
                let identity = WriteId::new(
                    client,
                    *number,
                    number.saturating_sub(dice.roll(5)),
                    time + dice.roll(MAX_VALID_MILLIS + 1),
                );
                sent.push(identity);
                identity
            }
        };
        if sent.len() > 500 {
            sent.swap_remove(place.min(499));
        }

        let id = (identity.client, identity.number);
        let key = format!("{id:?}");
        let answer = match dice.roll(4) {
            0 => fed.ask(identity),
            _ => fed.write(identity, Command::Put(Put::new(key.as_bytes(), b""))),
        };

        match answer.result.expect("there is room") {
            RpcReply::Put(PutReply { prev: None }) => {
                assert!(!refused.contains(&id), "{id:?} was not to be applied any more");
                assert_eq!(*applied.entry(id).or_insert(answer.revision), answer.revision);
            }
            RpcReply::Outcome(WriteOutcome::NotApplied) => {
                assert!(!applied.contains_key(&id), "{id:?} was applied");
                refused.insert(id);
            }
            RpcReply::Outcome(WriteOutcome::Forgotten) => {}
            other => panic!("{other:?}"),
        }
    }

    let found = fed.range(&Range::prefix(b"("));
    assert_eq!(found.count, applied.len() as u64);
    assert!(found.kvs.iter().all(|kv| kv.version == 1), "a write was applied twice");
    assert!(applied.len() > 1000 && refused.len() > 1000);
}

#[test]
fn rule_34_without_room_new_writes_wait_until_the_time_of_old_ones_is_over() {
    let mut fed = Fed::new();
    let put = Command::Put(Put { prev: true, ..Put::new(b"key", &[0; 1900]) });
    let refused =
        (1..40_000).find(|it| fed.write(identity(*it, 1), put).result == Err(RpcError::Busy));
    let refused = refused.expect("outcomes have a limit");
    assert_eq!(fed.revision(), refused, "the last write was not applied");
    assert_eq!(fed.ask(identity(1, 1)).revision.get(), 2, "the first outcome is still there");
    let renewal = lease_command(LeaseCommand::Renew { ids: vec![LeaseId::new(1)] });
    assert!(fed.apply_bytes(&renewal).result.is_ok(), "renewals need no room");
    fed.pass(2 * MINUTE + 1);
    fed.write(WriteId::new(refused, 2, 1, 4 * MINUTE), put);
    assert_eq!(fed.revision(), refused + 1);
    assert!(is(&fed.write(identity(1, 1), put), WriteOutcome::Forgotten));
}

#[test]
fn rule_34_a_question_with_a_time_far_ahead_is_refused_instead_of_kept_for_ever() {
    let mut fed = Fed::new();
    let asked = fed.ask(WriteId::new(7, 1, 1, u64::MAX));
    assert!(matches!(asked.result, Err(RpcError::InvalidArgument { .. })), "{asked:?}");
    assert!(!fed.store.clock().is_awaited);
}

#[test]
fn rule_35_a_client_that_was_cut_off_never_hears_that_its_applied_write_was_not() {
    let mut fed = Fed::new();
    let first = fed.put_as(identity(7, 1), b"value");
    for minutes in 1..30 {
        fed.pass(MINUTE);
        for late in [fed.ask(identity(7, 1)), fed.put_as(identity(7, 1), b"value")] {
            let is_right =
                if minutes < 12 { late == first } else { is(&late, WriteOutcome::Forgotten) };
            assert!(is_right, "after {minutes} minutes: {late:?}");
        }
    }
    assert_eq!(fed.revision(), 2);
}

#[test]
fn rule_36_a_write_without_an_identity_is_applied_each_time_and_leaves_no_outcome() {
    let mut fed = Fed::new();
    assert_eq!([fed.put("key", "value"), fed.put("key", "value")], [2, 3]);
    assert!(!fed.store.clock().is_awaited);
}
