//! States of released versions, which every later version must open completely.
//! `tests/released/README.md` lists the commands that wrote them.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};

use flate2::read::GzDecoder;
use raft_node::{Batch, Node, RequestError, Settings, StateStore, Typed, TypedState, View};
use serde::{Deserialize, Serialize};

use crate::backups::restored;
use crate::{Cluster, TIMEOUT, Text};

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

/// Returns a stopped cluster with the files of a sample.
fn unpack_sample<S: StateStore>(
    name: &str,
    open: impl Fn(&Settings) -> S + Send + Sync + 'static,
) -> Cluster<S> {
    let cluster = Cluster::unstarted(1, open);
    let sample = File::open(format!("{SAMPLES}/{name}.tar.gz")).unwrap();

    // Until its exec, a child process would hold the directory locks of all concurrent tests.
    tar::Archive::new(GzDecoder::new(sample)).unpack(cluster.dir.path()).unwrap();
    cluster
}

/// Returns a stopped cluster with a typed sample's directory and `backup`.
fn unpack(version: &str) -> Cluster<Typed<Bank>> {
    unpack_sample(&format!("typed-{version}"), |_| Typed::new(Bank::default()))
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

#[test]
fn a_typed_state_of_version_0_5_0_opens_with_its_snapshot_and_its_log() {
    assert_directory_opens("0.5.0");
}

#[test]
fn a_typed_backup_of_version_0_5_0_becomes_a_new_cluster() {
    assert_backup_restores("0.5.0");
}

/// Returns the first `count` commands of the untyped and durable samples.
fn numbers(count: usize) -> Vec<u8> {
    (0..count).flat_map(|number| format!("{number} ").into_bytes()).collect()
}

fn assert_untyped_state_opens(version: &str) {
    let mut cluster = unpack_sample(&format!("untyped-{version}"), |_| Text::default());
    cluster.start_node(1, |settings| settings.timeout = TIMEOUT);
    cluster.write("510 ");
    assert_eq!(cluster.leader().read(|text| text.0.clone()), Ok(numbers(511)));
}

#[test]
fn an_untyped_state_of_version_0_1_1_opens_with_its_snapshot_and_its_log() {
    assert_untyped_state_opens("0.1.1");
}

#[test]
fn an_untyped_state_of_version_0_5_0_opens_with_its_snapshot_and_its_log() {
    assert_untyped_state_opens("0.5.0");
}

/// A database with all commands, one after the other. It lies beside the node's directory.
struct Database {
    text: Vec<u8>,
    checkpoint: Vec<u8>,
}

impl Database {
    fn open(settings: &Settings) -> Self {
        let read = |name| fs::read(settings.dir.with_file_name(name)).unwrap();
        Self { text: read("text"), checkpoint: read("checkpoint") }
    }
}

impl StateStore for Database {
    type Output = ();
    const IS_DURABLE: bool = true;

    fn apply_committed(&mut self, batch: &Batch<'_>) -> io::Result<Vec<()>> {
        self.checkpoint = batch.checkpoint().to_vec();
        Ok(batch.commands().map(|(_, command)| self.text.extend_from_slice(command)).collect())
    }

    fn view(&self) -> io::Result<View<'_>> {
        Ok(View::blocking(|file| file.write_all(&self.text)))
    }

    fn load(&mut self, _: &mut dyn Read, _: &[u8]) -> io::Result<()> {
        Err(io::Error::other("a node with a valid checkpoint needs no snapshot"))
    }

    // No test opens the database twice.
    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn stored_checkpoint(&self) -> io::Result<Option<Vec<u8>>> {
        Ok(Some(self.checkpoint.clone()))
    }
}

/// A checkpoint that was misread would skip commands, or apply some twice.
fn assert_checkpoint_is_continued(version: &str) {
    let mut cluster = unpack_sample(&format!("durable-{version}"), Database::open);
    assert_eq!(fs::read(cluster.dir.path().join("text")).unwrap(), numbers(500));

    cluster.start_node(1, |settings| settings.timeout = TIMEOUT);
    assert_eq!(cluster.leader().read(|database| database.text.clone()), Ok(numbers(510)));
}

#[test]
fn a_database_of_version_0_2_0_continues_from_its_checkpoint() {
    assert_checkpoint_is_continued("0.2.0");
}

#[test]
fn a_database_of_version_0_5_0_continues_from_its_checkpoint() {
    assert_checkpoint_is_continued("0.5.0");
}
