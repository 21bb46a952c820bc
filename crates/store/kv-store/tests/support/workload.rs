//! A log for stores on disks, and how two stores are compared.

#![allow(dead_code, reason = "every test file uses some of it")]

use kv_proto::{
    ClusterCommand, Command, Delete, LeaseChange, LeaseCommand, LeaseId, LeaseQuery, Put, Range,
    Write, WriteId,
};
use kv_store::{Options, Retention, Steps, Store, StoreError};

use super::sim_disk::{Dice, SimDisk};
use super::{at, enclose, encode, entry};

/// A store that forgets quickly, so that cleaning has something to do.
pub(crate) fn forgetful() -> Options {
    let retention = Retention { revisions: 20, history_bytes: u64::MAX };
    let cache_bytes = 2_000;
    let read_cache_bytes = 20_000;
    let segment_bytes = 16_000;
    Options { retention, cache_bytes, read_cache_bytes, segment_bytes, ..unscrubbed() }
}

/// A store that reads only what it is asked for, and takes only the space that its data needs.
pub(crate) fn unscrubbed() -> Options {
    Options { scrub_bytes_per_second: 0, reserve_bytes: 0, ..Options::default() }
}

/// The first index at which the log may have a lease.
const FIRST_LEASE: u64 = 40;

/// The command at an index: puts of values short and long, deletes of one key and of many, leases
/// and the ticks that end them.
pub(crate) fn command(index: u64) -> Vec<u8> {
    let mut dice = Dice(index);
    let key = |number: u64| format!("key/{number:03}").into_bytes();
    let name = key(dice.roll(60));
    let value_bytes = match dice.roll(20) {
        0 => 20_000,
        1 => 0,
        _ => 40 + dice.roll(200),
    };
    let value = vec![index.to_le_bytes()[0]; usize::try_from(value_bytes).unwrap_or(0)];
    let lease = LeaseId::new(1 + dice.roll(12));

    match dice.roll(if index < FIRST_LEASE { 10 } else { 18 }) {
        0 => encode(&Command::Delete(Delete::key(&name))),
        1 => {
            let end = key(dice.roll(60));
            encode(&Command::Delete(Delete { key: &name, range_end: &end, prev: false }))
        }
        2 => encode(&Command::Put(Put { value: None, ..Put::new(&name, b"") })),
        // Now and then so much time passes that outcomes are forgotten.
        10 => tick(if dice.roll(30) == 0 { 200_000 } else { dice.roll(400) }),
        11 => lease_command(LeaseCommand::Grant { id: Some(lease), ttl_millis: 1000 }),
        12 => match dice.roll(5) {
            0 => lease_command(LeaseCommand::Revoke { id: lease }),
            _ => lease_command(LeaseCommand::Renew { ids: vec![lease, LeaseId::new(1)] }),
        },
        13 | 14 => {
            let lease = LeaseChange::Attach(lease);
            encode(&Command::Put(Put { lease, ..Put::new(&name, &value) }))
        }
        15..=17 => {
            let number = index / 4;
            let identity = WriteId::new(
                index % 3,
                number,
                number.saturating_sub(dice.roll(20)),
                400 * index + dice.roll(60_000),
            );
            let mut bytes = Vec::new();
            let put =
                encode(&Command::Put(Put { prev: dice.roll(2) == 0, ..Put::new(&name, &value) }));
            identity.enclose(&put, &mut bytes).expect("it is short");
            bytes
        }
        _ => encode(&Command::Put(Put::new(&name, &value))),
    }
}

pub(crate) fn tick(millis: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    ClusterCommand::Tick { millis }.encode(&mut bytes).expect("it is short");
    bytes
}

/// A change of leases, as the log has it.
pub(crate) fn lease_command(command: LeaseCommand) -> Vec<u8> {
    enclose(&Write::Lease(command), None)
}

/// Applies the log of [`command`]s up to `last`; every seventh entry is none for the store.
pub(crate) fn apply_until(store: &mut Store, last: u64) -> Result<(), StoreError> {
    while store.applied_index() < last {
        let index = store.applied_index() + 1;
        match index % 7 {
            0 => store.set_members(entry(index), &index.to_le_bytes())?,
            _ => _ = store.apply(entry(index), &command(index))?,
        }
    }
    Ok(())
}

/// A store whose writer runs only when the test says so.
pub(crate) struct Stepped {
    pub(crate) store: Store,
    steps: Steps,
}

impl Stepped {
    pub(crate) fn open(disk: &SimDisk, options: &Options) -> Result<Self, StoreError> {
        let steps = Steps::default();
        let options = Options { max_unwritten_bytes: usize::MAX, ..*options };
        Ok(Self { store: Store::open_in_steps(disk.clone(), &options, &steps)?, steps })
    }

    /// Lets the writer write a batch, and collect some garbage.
    pub(crate) fn step(&self) -> Result<(), StoreError> {
        self.steps.step();
        assert_eq!(self.store.check_invariants(), Ok(()));
        self.store.check()
    }

    /// Applies the log of [`command`]s up to `last`, with a step after every 60 entries.
    pub(crate) fn run_until(&mut self, last: u64) -> Result<(), StoreError> {
        while self.store.applied_index() < last {
            let next = self.store.applied_index() + 60;
            apply_until(&mut self.store, next.min(last))?;
            self.step()?;
        }
        Ok(())
    }

    /// Applies a command that must succeed.
    pub(crate) fn apply(&mut self, command: &[u8]) {
        let applied = self.store.apply(entry(self.store.applied_index() + 1), command);
        applied.expect("the disk works").result.expect("the command is valid");
    }

    pub(crate) fn put(&mut self, key: u64, value_bytes: usize) {
        self.apply(&encode(&Command::Put(Put::new(&numbered(key), &vec![7; value_bytes]))));
    }
}

/// A key of 20 bytes.
pub(crate) fn numbered(key: u64) -> Vec<u8> {
    format!("key/{key:016}").into_bytes()
}

/// The command that raises the feature level.
pub(crate) fn raise(level: u32) -> Vec<u8> {
    let mut bytes = Vec::new();
    ClusterCommand::RaiseFeatureLevel(level).encode(&mut bytes).expect("it is short");
    bytes
}

/// The state at `index`, made in memory.
pub(crate) fn reference(options: &Options, index: u64) -> Store {
    let mut store = Store::with_retention(options.limits, options.retention);
    apply_until(&mut store, index).expect("it has no disk");
    store
}

/// Panics unless everything that can be asked of the two is answered alike.
pub(crate) fn assert_same(left: &Store, right: &Store) {
    assert_eq!(left.check_invariants(), Ok(()));
    assert_eq!(left.position(), right.position());
    assert_eq!(left.digest(), right.digest());
    assert_eq!(left.members(), right.members());
    assert_eq!(left.stats(), right.stats());
    assert_eq!(left.compacted_revision(), right.compacted_revision());
    assert_eq!(left.revision(), right.revision());
    assert_eq!(left.clock(), right.clock());
    for id in 1..=12 {
        let query = LeaseQuery::TimeToLive { id: LeaseId::new(id), keys: true };
        assert_eq!(left.find_lease(&query, 0), right.find_lease(&query, 0), "lease {id}");
    }
    for revision in left.compacted_revision().get()..=left.revision().get() {
        let range = at(Range::prefix(b""), revision);
        assert_eq!(left.range(&range), right.range(&range), "at revision {revision}");
    }
}
