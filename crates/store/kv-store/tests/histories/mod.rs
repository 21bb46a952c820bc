//! Histories of every operation, with crashes and snapshots in between.
//!
//! A store on a disk must give the answers of the naive model, also when it replays the log, and
//! must have the digest of a store in memory that nothing has disturbed. `HISTORIES=2000` runs more
//! of them.

mod naive;
mod steps;

use std::collections::BTreeMap;

use kv_proto::{
    ClusterCommand, Command, Compact, Event, EventKind, FEATURE_LEVEL, Import, ImportedChange,
    ImportedPut, LeaseChange, LeaseCommand, LeaseId, LeaseQuery, LeaseReply, Revision, RpcReply,
    Write, WriteId,
};
use kv_store::snapshot::Restore;
use kv_store::{Applied, FeedError, Options, Steps, Store};
use proptest::prelude::*;

use self::naive::Naive;
use self::steps::{Change, Step};
use crate::feed;
use crate::model::{self, LEASES, assert_as_expected, assert_every_revision_reads_as_it_was};
use crate::support::sim_disk::{Dice, SimDisk, disk_with, new_disk};
use crate::support::workload::{assert_same, lease_command, tick};
use crate::support::{Fed, enclose, encode, entry};

fn histories() -> u32 {
    let usual = test_budget::cases(50);
    std::env::var("HISTORIES").map_or(usual, |count| count.parse().expect("a number"))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(histories()))]
    #[test]
    fn every_operation_does_what_the_model_does_through_crashes_and_snapshots(
        history in steps::history(),
    ) {
        let mut run = Run::new();
        for step in &history {
            run.step(step);
            assert_eq!(run.store.check_invariants(), Ok(()));
        }
        run.check_everything();
    }
}

#[test]
fn the_feed_tells_the_revisions_of_one_import_apart() {
    let keys = [(b"a".to_vec(), None), (b"b".to_vec(), None)].into();
    let mut run = Run::new();
    run.step(&Step::Import { keys, gap: 1, is_last: true });
    run.check_everything();
}

/// No key is left that has the latest revision: only the deletion tells of it.
#[test]
fn a_compaction_at_a_delete_keeps_its_event_and_its_revision_through_a_crash() {
    let key = b"a".to_vec();
    let lease = LeaseChange::Detach;
    let prev = false;
    let put = model::Write::Put { key: key.clone(), value: Some(Vec::new()), lease, prev };
    let delete = model::Write::Delete { key, range_end: Vec::new(), prev };
    let [put, delete] = [put, delete].map(|write| Step::Change(Change::Keys(write)));
    let mut run = Run::new();
    for step in [put, delete, Step::Compact(Compact::Keep(0)), Step::Save] {
        run.step(&step);
    }
    run.crash(0, Dice(0));
}

struct Run {
    naive: Naive,
    undisturbed: Fed,
    store: Store,
    disk: SimDisk,
    writer: Steps,
    /// Every command with its answer.
    log: Vec<(Vec<u8>, Applied)>,
    identified: Vec<(WriteId, Change)>,
}

fn open(disk: &SimDisk) -> (Store, Steps) {
    let options =
        Options { cache_bytes: 0, read_cache_bytes: 0, segment_bytes: 200, ..Options::default() };
    let writer = Steps::default();
    let store = Store::open_in_steps(disk.clone(), &options, &writer);
    (store.expect("the file is sound"), writer)
}

impl Run {
    fn new() -> Self {
        let naive = Naive::default();
        let undisturbed = Fed::new();
        let disk = new_disk();
        let (store, writer) = open(&disk);
        let (log, identified) = Default::default();
        let mut run = Self { naive, undisturbed, store, disk, writer, log, identified };
        let mut raise = Vec::new();
        ClusterCommand::RaiseFeatureLevel(FEATURE_LEVEL).encode(&mut raise).expect("it is short");
        run.append(raise);
        run
    }

    fn step(&mut self, step: &Step) {
        let naive = &mut self.naive;
        let (command, result) = match *step {
            Step::Change(ref change) => (enclose(&change.borrowed(), None), naive.change(change)),
            Step::Renew(ref ids) => {
                (lease_command(LeaseCommand::Renew { ids: ids.clone() }), Ok(naive.renew(ids)))
            }
            Step::Tick(millis) => (tick(millis), Ok(naive.tick(millis))),
            Step::Compact(compact) => (encode(&Command::Compact(compact)), naive.compact(compact)),
            Step::Import { ref keys, gap, is_last } => {
                let mut import = import(naive, keys, gap);
                import.is_last = is_last;
                let result = naive.import(&import);
                (enclose(&Write::Import(import), None), result)
            }

            Step::Identified { client, unanswered, valid_millis, is_delayed, ref change } => {
                let place = self.identified.len();
                let until_millis = naive.now + valid_millis;
                let number = place as u64 + 1;
                let lowest_unanswered = number.saturating_sub(unanswered);
                let identity = WriteId::new(client, number, lowest_unanswered, until_millis);
                self.identified.push((identity, change.clone()));
                if !is_delayed {
                    self.deliver(place, false);
                }
                return;
            }
            Step::Repeat { .. } if self.identified.is_empty() => return,
            Step::Repeat { write, asks } => {
                return self.deliver(write.index(self.identified.len()), asks);
            }

            Step::Read(ref range, filters) => {
                let found = self.store.find_filtered(range, &filters);
                let found = found.map(|found| found.complete().expect("the disk works"));
                return assert_eq!(found, naive.keys.query(range, filters, naive.compacted()));
            }
            Step::Feed { revisions, step_bytes } => {
                let after = naive.keys.revision().saturating_sub(revisions);
                return self.check_feed(after, step_bytes);
            }

            Step::Save => return self.writer.step(),
            Step::Crash { writes, seed } => return self.crash(writes, Dice(seed)),
            Step::Snapshot => return self.install_snapshot(),
        };

        self.check_command(command, &self.naive.applied(result));
    }

    fn deliver(&mut self, place: usize, asks: bool) {
        let (identity, change) = &self.identified[place];
        let mut command = Vec::new();
        if asks {
            identity.encode_question(&mut command).expect("it is short");
        } else {
            command = enclose(&change.borrowed(), Some(*identity));
        }
        let expected = self.naive.identified(*identity, (!asks).then_some(change));
        self.check_command(command, &expected);
    }

    fn append(&mut self, command: Vec<u8>) -> Applied {
        let applied = self.undisturbed.apply_bytes(&command);
        self.log.push((command, applied.clone()));
        self.catch_up();
        applied
    }

    /// Applies the entries that the store on the disk lacks.
    fn catch_up(&mut self) {
        let last = self.store.applied_index();
        for (index, (command, first)) in (1..).zip(&self.log).filter(|(index, _)| *index > last) {
            assert_eq!(&self.store.apply(entry(index), command).expect("the disk works"), first);
        }
        assert_eq!(self.store.digest(), self.undisturbed.store.digest());
    }

    fn check_command(&mut self, command: Vec<u8>, expected: &Applied) {
        let mut applied = self.append(command);
        match &mut applied.result {
            // The model never frees anything.
            Ok(RpcReply::Compact(reply)) => reply.overdue = 0,
            // It keeps answers of any size as well.
            Ok(RpcReply::Outcome(kv_proto::WriteOutcome::WithoutPairs { succeeded, .. })) => {
                let Ok(RpcReply::Transaction(whole)) = &expected.result else {
                    panic!("only transactions have large answers here: {expected:?}");
                };
                assert_eq!(*succeeded, whole.succeeded);
                applied.result.clone_from(&expected.result);
            }
            _ => {}
        }
        assert_as_expected(&applied, &expected.result);

        let Self { store, naive, .. } = self;
        assert_eq!((applied.revision, store.revision()), (expected.revision, naive.revision()));
        assert_eq!((store.clock(), store.compacted_revision()), (naive.clock(), naive.compacted()));
        for id in LEASES.map(LeaseId::new) {
            let query = LeaseQuery::TimeToLive { id, keys: true };
            assert_eq!(store.find_lease(&query, 0), naive.time_to_live(id));
        }

        let ids = naive.keys.leases.keys().copied().collect();
        let list = store.find_lease(&LeaseQuery::List { after: None }, 0);
        assert_eq!(list, LeaseReply::Leases { ids, more: false });
    }

    fn check_feed(&self, after: u64, step_bytes: usize) {
        let keys = &self.naive.keys;
        let compacted = self.naive.compacted();
        let feed = self.store.feed().expect("it has a file");
        let start = feed.after(Revision::new(after));
        let found = start.and_then(|start| feed::read(&feed, start, step_bytes));
        if after + 1 < compacted.get() {
            return assert!(matches!(found, Err(FeedError::Compacted(it)) if it == compacted));
        }

        let changes = keys.history.iter().filter(|(_, revision, _)| *revision > after);
        let events = changes.map(|(key, revision, pair)| {
            let deleted = feed::deleted(key.as_slice().into(), Revision::new(*revision));
            let kind = if pair.is_some() { EventKind::Put } else { EventKind::Delete };
            Event::new(kind, pair.clone().unwrap_or(deleted), keys.get(key, revision - 1))
        });

        let found = found.expect("it is not compacted");
        let mut events = events.collect::<Vec<_>>();
        // The pairs before the compacted revision are removed sooner or later.
        for (found, event) in found.iter().zip(&mut events) {
            if found.kv.mod_revision == compacted && found.prev.is_none() {
                event.prev = None;
            }
        }
        assert_eq!(found, events);
    }

    fn check_everything(&self) {
        assert_same(&self.store, &self.undisturbed.store);
        assert_every_revision_reads_as_it_was(&self.store, &self.naive.keys);
        self.check_feed(self.naive.compacted().get() - 1, 100);
    }

    fn crash(&mut self, writes: usize, mut dice: Dice) {
        self.disk.fail_power_at(self.disk.changes() + writes);
        self.writer.step();
        self.restart_on(disk_with(self.disk.after_power_loss(|| dice.roll(4) > 0)));
    }

    fn install_snapshot(&mut self) {
        let mut snapshot = self.store.snapshot().expect("it has a file");
        let disk = new_disk();
        let mut restore = Restore::begin_on(disk.clone()).expect("it has room");
        while let Some(piece) = snapshot.next_piece().expect("the disk works") {
            restore.take(&piece).expect("it is whole");
        }
        let restored = restore.finish().expect("it is whole");
        assert_eq!(restored.position(), self.store.durable());
        restored.put_in_place().expect("the disk works");
        self.restart_on(disk);
    }

    fn restart_on(&mut self, disk: SimDisk) {
        let durable = self.store.durable().index;
        (self.store, self.writer) = open(&disk);
        self.disk = disk;
        assert!(self.store.applied_index() >= durable, "durable entries are lost");
        self.catch_up();
        self.check_everything();
    }
}

/// Returns an import that changes these keys, with `gap` revisions between two changes.
fn import<'a>(naive: &Naive, keys: &'a BTreeMap<Vec<u8>, Option<LeaseId>>, gap: u64) -> Import<'a> {
    let mut revision = naive.revision().next();
    let changes = (0..).zip(keys).map(|(sub, (key, &lease))| {
        revision = Revision::new(revision.get() + gap);
        let old = naive.keys.get(key, u64::MAX);
        let is_put = old.is_none() || lease.is_some();
        let (create_revision, version) =
            old.map_or((revision, 1), |old| (old.create_revision, old.version + 1));
        let put = is_put.then_some(ImportedPut::new(create_revision, version, lease, key));
        ImportedChange::new(revision, sub, key, put)
    });
    Import::new(changes.collect::<Vec<_>>(), revision)
}
