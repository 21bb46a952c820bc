//! Commands with idempotency keys.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use raft_node::{Node, RequestError, Settings, Typed, TypedState};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use crate::{TIMEOUT, calm, wait_until};

fn start<T: TypedState + Default>(dir: &TempDir) -> Node<Typed<T>> {
    let mut settings = calm(Settings::new("once", 1, [(1, "127.0.0.1:0")], dir.path()));
    settings.timeout = TIMEOUT;
    Node::start_typed(settings, T::default()).unwrap()
}

/// Counts its commands, and returns that number with as many bytes as a command has tags.
#[derive(Default, Serialize, Deserialize)]
struct Orders<const SECONDS: u64, const REJECTS: bool = true>(u64);

impl<const SECONDS: u64, const REJECTS: bool> TypedState for Orders<SECONDS, REJECTS> {
    type Command = HashMap<u64, HashSet<u64>>;
    type Output = (u64, String);
    const REMEMBERED_FOR: Duration = Duration::from_secs(SECONDS);
    const REMEMBERED_KEYS: usize = 10;
    const REMEMBERED_BYTES: usize = 20_000;
    const REJECTS_KEYS_WHEN_FULL: bool = REJECTS;

    fn apply(&mut self, order: Self::Command) -> Self::Output {
        self.0 += 1;
        (self.0, "x".repeat(order.values().map(HashSet::len).sum()))
    }
}

fn order<const SECONDS: u64, const REJECTS: bool>(
    node: &Node<Typed<Orders<SECONDS, REJECTS>>>,
    key: u64,
    size: u64,
) -> Result<u64, RequestError> {
    let order = (0..size).map(|item| (item, (0..size).collect())).collect();
    node.execute_once(&key.to_string(), &order).wait().map(|(count, _)| count)
}

#[test]
fn an_equal_retry_gets_the_first_result_whatever_its_bytes() {
    let dir = TempDir::new().unwrap();
    for _ in 0..2 {
        let node = start::<Orders<3600>>(&dir);
        assert_eq!([9, 9, 9].map(|size| order(&node, 0, size)), [1, 1, 1].map(Ok));
        assert_eq!(order(&node, 0, 8), Err(RequestError::KeyReused));
    }
}

#[test]
fn recent_keys_give_up_their_results_and_are_still_applied_once() {
    let dir = TempDir::new().unwrap();
    let node = start::<Orders<3600, false>>(&dir);
    for key in 0..50 {
        assert_eq!(order(&node, key, 30), Ok(key + 1));
    }
    node.stop();

    let node = start::<Orders<3600, false>>(&dir);
    assert!(matches!(order(&node, 0, 30), Err(RequestError::ResultLost(_))));
    for key in 40..=50 {
        assert_eq!(order(&node, key, 30), Ok(key + 1));
    }
}

#[test]
fn a_program_can_choose_to_reject_new_keys_when_recent_results_fill_their_space() {
    let dir = TempDir::new().unwrap();
    let node = start::<Orders<3600>>(&dir);
    let accepted = (0..100).take_while(|key| order(&node, *key, 30).is_ok()).count() as u64;
    assert!((19..=21).contains(&accepted), "{accepted}");
    node.stop();
    let node = start::<Orders<3600>>(&dir);
    assert_eq!(order(&node, accepted, 1), Err(RequestError::TooManyKeys));
    assert!((0..accepted).all(|key| order(&node, key, 30) == Ok(key + 1)));
    assert_eq!(node.execute(&HashMap::new()).wait().unwrap().0, accepted + 1);
}

#[test]
fn keys_that_have_expired_give_way_to_new_ones() {
    let dir = TempDir::new().unwrap();
    let node = start::<Orders<0>>(&dir);
    for key in 0..30 {
        wait_until("there is space", || order(&node, key, 30) != Err(RequestError::TooManyKeys));
    }
    assert_eq!(node.read(|orders| orders.0), Ok(30));
}

#[derive(Default, Serialize, Deserialize)]
struct Bank(i128);

/// serde writes this, but cannot read a number of 128 bits in a tagged enum.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Receipt {
    Paid { balance: i128 },
}

impl TypedState for Bank {
    type Command = u64;
    type Output = Receipt;

    fn apply(&mut self, amount: u64) -> Receipt {
        self.0 += i128::from(amount);
        Receipt::Paid { balance: self.0 }
    }
}

#[test]
fn a_result_that_cannot_be_read_fails_only_its_retry() {
    let dir = TempDir::new().unwrap();
    start::<Bank>(&dir).execute_once("key", &5).wait().unwrap();
    let node = start::<Bank>(&dir);
    let error = node.execute_once("key", &5).wait().unwrap_err();
    assert!(matches!(error, RequestError::ResultLost(_)) && error.may_be_applied(), "{error}");
    assert_eq!(node.read(|bank| bank.0), Ok(5));
}
