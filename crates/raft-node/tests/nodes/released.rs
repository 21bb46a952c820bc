//! Typed states of released versions, which every later version must open completely.
//! `tests/released/README.md` lists the commands that wrote them.

use std::collections::BTreeMap;
use std::fs::File;

use flate2::read::GzDecoder;
use raft_node::{Node, RequestError, Typed, TypedState};
use serde::{Deserialize, Serialize};

use crate::backups::restored;
use crate::{Cluster, TIMEOUT};

const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released");

/// The sample has the names of these fields and variants, so they must not change.
#[derive(Default, Serialize, Deserialize)]
struct Bank {
    balances: BTreeMap<String, u64>,
}

#[derive(Serialize, Deserialize)]
enum Order {
    Deposit { account: String, amount: u64 },
    Close(String),
}

impl TypedState for Bank {
    type Command = Order;
    /// The balance of the account.
    type Output = Option<u64>;

    fn apply(&mut self, order: Order) -> Option<u64> {
        match order {
            Order::Deposit { account, amount } => {
                let balance = self.balances.entry(account).or_default();
                *balance += amount;
                Some(*balance)
            }
            Order::Close(account) => self.balances.remove(&account),
        }
    }
}

fn deposit(account: &str, amount: u64) -> Order {
    Order::Deposit { account: account.into(), amount }
}

/// Returns a stopped cluster with the sample's directory and `backup`.
fn unpack(version: &str) -> Cluster<Typed<Bank>> {
    let cluster = Cluster::unstarted(1, |_| Typed::new(Bank::default()));
    let sample = File::open(format!("{SAMPLES}/typed-{version}.tar.gz")).unwrap();

    // Until its exec, a child process would hold the directory locks of all concurrent tests.
    tar::Archive::new(GzDecoder::new(sample)).unpack(cluster.dir.path()).unwrap();
    cluster
}

/// Checks that retries return the release's results and change nothing, and then the balances.
fn assert_content(node: &Node<Typed<Bank>>, expected: &[(&str, u64)]) {
    let retry = |key, order| node.execute_once(key, &order).wait();
    assert_eq!(retry("in the snapshot", deposit("ann", 100)), Ok(Some(100)));
    assert_eq!(retry("in the log", deposit("bob", 5)), Ok(Some(25)));
    assert_eq!(retry("in the log", deposit("bob", 6)), Err(RequestError::KeyReused));
    let expected = expected.iter().map(|(account, balance)| ((*account).to_owned(), *balance));
    assert_eq!(node.read(|bank| bank.balances.clone()), Ok(expected.collect()));
}

fn assert_directory_opens(version: &str) {
    let mut cluster = unpack(version);
    let mut settings = crate::settings(1, cluster.members.clone(), cluster.dir.path());
    settings.listener = cluster.listeners.remove(&1);
    settings.timeout = TIMEOUT;
    let node = Node::start_typed(settings, Bank::default()).unwrap();
    assert_content(&node, &[("ann", 101), ("bob", 25)]);
}

fn assert_backup_restores(version: &str) {
    let old = unpack(version);
    let new = restored(&old.dir.path().join("backup"), |_| Typed::new(Bank::default()));
    assert_content(&new.nodes[&2], &[("ann", 100), ("bob", 25), ("cy", 3)]);
}

#[test]
fn a_typed_state_of_version_0_1_2_opens_with_its_snapshot_and_its_log() {
    assert_directory_opens("0.1.2");
}

#[test]
fn a_typed_backup_of_version_0_1_2_becomes_a_new_cluster() {
    assert_backup_restores("0.1.2");
}

#[test]
fn a_typed_state_of_version_0_2_0_opens_with_its_snapshot_and_its_log() {
    assert_directory_opens("0.2.0");
}

#[test]
fn a_typed_backup_of_version_0_2_0_becomes_a_new_cluster() {
    assert_backup_restores("0.2.0");
}

#[test]
fn a_typed_state_of_version_0_3_0_opens_with_its_snapshot_and_its_log() {
    assert_directory_opens("0.3.0");
}

#[test]
fn a_typed_backup_of_version_0_3_0_becomes_a_new_cluster() {
    assert_backup_restores("0.3.0");
}

#[test]
fn a_typed_state_of_version_0_4_0_opens_with_its_snapshot_and_its_log() {
    assert_directory_opens("0.4.0");
}

#[test]
fn a_typed_backup_of_version_0_4_0_becomes_a_new_cluster() {
    assert_backup_restores("0.4.0");
}
