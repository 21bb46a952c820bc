//! kv-store: applies commands and reads ranges, with a state file as in a server. The thread that
//! writes the file is not measured.

use std::hint::black_box;

use kv_proto::{
    Command, Compare, LeaseCommand, LeaseId, Operator, Put, Range, RangeReply, Target, Transaction,
    Write, WriteId,
};
use kv_store::{Options, Position, Store};
use tempfile::TempDir;

use crate::samples;

const KEYS: u64 = 1000;

pub(crate) fn insert(steps: u32) -> Box<dyn FnMut()> {
    apply_step(Fixture::new(), (0..u64::from(steps)).map(samples::put).collect())
}

pub(crate) fn overwrite(steps: u32) -> Box<dyn FnMut()> {
    let numbers = (0..KEYS).cycle().take(steps as usize);
    apply_step(Fixture::filled(), numbers.map(samples::put).collect())
}

/// Puts existing keys with write IDs, from a hundred clients with ten puts in flight each.
pub(crate) fn overwrite_once(steps: u32) -> Box<dyn FnMut()> {
    let command = |step: u64| {
        let client = scattered(step % 100);
        let number = 10 + step / 100;
        let identity = WriteId::new(client, number, number - 9, 60_000);

        let mut bytes = Vec::new();
        identity.enclose(&samples::put(step % KEYS), &mut bytes).expect("it is short");
        bytes
    };
    apply_step(Fixture::filled(), (0..u64::from(steps)).map(command).collect())
}

/// Updates keys with a long common prefix as Kubernetes does: compare, put, or else get.
pub(crate) fn update(steps: u32) -> Box<dyn FnMut()> {
    let command = |step: u64| {
        let key = pod(step % KEYS);
        let exists = Compare::new(&key, Operator::Greater, Target::Version(0));
        let update = Transaction::new([exists], [Put::new(&key, &[7; 256]).into()]);
        in_envelope(&Write::Transaction(update.or_else([Range::key(key.clone()).into()])))
    };
    apply_step(Fixture::with_pods(KEYS), (0..u64::from(steps)).map(command).collect())
}

/// Lists keys in pages at an old revision, as etcd's clients do. The list is far longer than the
/// pages that are read, so a page that visited the rest of it would show.
pub(crate) fn page() -> Box<dyn FnMut()> {
    let mut fixture = Fixture::with_pods(20 * KEYS);
    let mut range = Range::prefix(b"/registry/pods/");
    range.options.revision = Some(fixture.store.revision());
    range.options.limit = Some(100);
    range.options.keys_only = true;

    // One more write makes the revision of the range an old one.
    fixture.apply(&samples::put(0));

    Box::new(move || {
        let page = fixture.range(&range);
        // The next page starts immediately after the last key of this one.
        range.key = [&*page.kvs[99].key, b"\0"].concat();
    })
}

fn pod(number: u64) -> Vec<u8> {
    format!("/registry/pods/a-namespace/a-deployment-{:016x}", scattered(number)).into_bytes()
}

/// Renews one lease in each step.
pub(crate) fn renew(steps: u32) -> Box<dyn FnMut()> {
    let id = |number: u64| LeaseId::new(scattered(number % KEYS));
    let mut fixture = Fixture::new();
    for number in 0..KEYS {
        let grant = LeaseCommand::Grant { id: Some(id(number)), ttl_millis: 60_000 };
        fixture.apply(&lease_command(grant));
    }

    let renewal = |step| lease_command(LeaseCommand::Renew { ids: vec![id(step)] });
    apply_step(fixture, (0..u64::from(steps)).map(renewal).collect())
}

/// Returns a number that looks random, and is not 0.
fn scattered(number: u64) -> u64 {
    (number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

fn lease_command(command: LeaseCommand) -> Vec<u8> {
    in_envelope(&Write::Lease(command))
}

/// Returns a write, encoded as in the log.
fn in_envelope(write: &Write<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    write.encode(&mut bytes).expect("it is short");

    let mut command = Vec::new();
    write.enclose(&bytes, &mut command).expect("it is short");
    command
}

/// Reads keys whose values are in memory.
pub(crate) fn get() -> Box<dyn FnMut()> {
    let fixture = Fixture::filled();
    fixture.store.flush().expect("the disk works");

    let ranges: Vec<_> = (0..KEYS).map(|number| Range::key(samples::key(number))).collect();
    let mut next = 0;
    Box::new(move || {
        let reply = fixture.range(&ranges[next]);
        assert_eq!(reply.kvs.len(), 1);
        black_box(reply);
        next = (next + 1) % ranges.len();
    })
}

/// Returns a step that applies the next one of the prepared `commands`.
fn apply_step(mut fixture: Fixture, commands: Vec<Vec<u8>>) -> Box<dyn FnMut()> {
    let mut next = 0;
    Box::new(move || {
        fixture.apply(&commands[next]);
        next += 1;
    })
}

/// A store in a temporary directory.
struct Fixture {
    // Declared first, so that the store closes before its directory is removed.
    store: Store,
    _directory: TempDir,
}

impl Fixture {
    fn new() -> Self {
        let directory = tempfile::tempdir().expect("a directory for a store");
        let path = directory.path().join("state");
        let store = Store::open(&path, &Options::default()).expect("an empty directory");
        Self { store, _directory: directory }
    }

    /// Creates a store that contains [`KEYS`] keys.
    fn filled() -> Self {
        let mut fixture = Self::new();
        (0..KEYS).for_each(|number| fixture.apply(&samples::put(number)));
        fixture
    }

    /// Creates a store that contains this number of long keys.
    fn with_pods(keys: u64) -> Self {
        let mut fixture = Self::new();
        for key in (0..keys).map(pod) {
            fixture.apply(&in_envelope(&Write::Command(Command::Put(Put::new(&key, b"")))));
        }
        fixture
    }

    fn range(&self, range: &Range) -> RangeReply {
        self.store.range(range).expect("the disk works")
    }

    fn apply(&mut self, command: &[u8]) {
        let at = Position { term: 1, index: self.store.applied_index() + 1 };
        let applied = self.store.apply(at, command).expect("the disk works");
        assert!(black_box(applied).result.is_ok());
    }
}
