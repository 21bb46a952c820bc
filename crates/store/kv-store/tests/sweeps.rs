//! Large deletions that are swept later, against a store that deletes every key immediately.
//!
//! `SWEEP_CASES` sets the number of generated logs.

use kv_proto::auth::AuthCommand;
use kv_proto::levels::COUNTED_DELETIONS_LEVEL;
use kv_proto::{
    ClusterCommand, Command, Compact, Compare, Delete, Direction, Event, FEATURE_LEVEL,
    LeaseChange, LeaseCommand, LeaseId, LeaseQuery, LimitKind, Operation, Put, Range, Revision,
    SortBy, Transaction, Write,
};
use kv_store::snapshot::Restore;
use kv_store::{AlarmClearing, Applied, ChangeSearch, Lookup, Options, Previous, Store};

use crate::rights::encoded;
use crate::support::sim_disk::{Dice, SimDisk, disk_with, new_disk};
use crate::support::workload::{Stepped, lease_command, numbered, raise, tick, unscrubbed};
use crate::support::{at, enclose, encode, entry};

/// Two stores that apply the same log.
struct Twins {
    deferring: Store,
    disk: SimDisk,
    immediate: Store,
    log: Vec<Vec<u8>>,
}

fn open(disk: &SimDisk, options: &Options) -> Store {
    Store::open_on(disk.clone(), options).unwrap()
}

fn uncached() -> Options {
    Options { cache_bytes: 0, ..Options::default() }
}

impl Twins {
    fn new(level: u32, options: &Options) -> Self {
        let disk = new_disk();
        let mut deferring = open(&disk, options);
        deferring.defer_deletions(0);
        let immediate = open(&new_disk(), &Options::default());
        let mut twins = Self { deferring, disk, immediate, log: Vec::new() };
        twins.apply(encoded(&ClusterCommand::RaiseFeatureLevel(level)));
        if level == FEATURE_LEVEL {
            // From the first role on, the store lists the changed keys for the audit log.
            let role = AuthCommand::AddRole { name: "role".into() };
            twins.apply(encoded(&ClusterCommand::Auth(role))).result.unwrap();
        }
        twins
    }

    fn apply(&mut self, command: Vec<u8>) -> Applied {
        let at = entry(self.log.len() as u64 + 1);
        let mut applied = [&mut self.deferring, &mut self.immediate]
            .map(|store| store.apply(at, &command).unwrap());
        for applied in &mut applied {
            // Replicas remove old versions at their own pace.
            if let Ok(kv_proto::RpcReply::Compact(reply)) = &mut applied.result {
                reply.overdue = 0;
            }
        }
        let [deferred, expected] = applied;
        assert_eq!(deferred, expected, "{at:?}");
        assert_eq!(self.deferring.digest(), self.immediate.digest());
        assert_eq!(self.deferring.changed_keys(), self.immediate.changed_keys());
        assert_eq!(self.deferring.feed().unwrap().revision(), self.immediate.revision());
        assert_eq!(self.deferring.check_invariants(), Ok(()));
        self.log.push(command);
        expected
    }

    /// Grants lease 1, and puts keys with it.
    fn fill(&mut self, keys: u64) {
        self.apply(lease_command(LeaseCommand::Grant {
            id: Some(LeaseId::new(1)),
            ttl_millis: 1000,
        }));
        for names in (0..keys).map(name).collect::<Vec<_>>().chunks(128) {
            let puts: Vec<Operation<'_>> =
                names.iter().map(|name| put(name, b"value", 1).into()).collect();
            self.apply(transaction(Transaction::new([], puts))).result.unwrap();
        }
    }

    /// Sweeps the rest, and compares everything that depends on it.
    fn finish(&mut self) {
        while self.deferring.has_sweeping() {
            self.deferring.sweep(700).unwrap();
        }
        assert_eq!(self.deferring.flush().unwrap(), self.immediate.position());
        assert_eq!(self.deferring.size_in_use(), self.immediate.size_in_use());
        assert_eq!(self.deferring.change_counts(), self.immediate.change_counts());
        let since = self.immediate.compacted_revision();
        assert!(events(&self.deferring, since) == events(&self.immediate, since));
    }

    /// Checks that the rest of the log turns an earlier state into the current one.
    fn replay_on(&self, mut store: Store) {
        store.defer_deletions(0);
        while let Some(command) = self.log.get(usize::try_from(store.applied_index()).unwrap()) {
            store.apply(entry(store.applied_index() + 1), command).unwrap();
        }
        assert_eq!(store.digest(), self.immediate.digest());
        assert_same_reads(&store, &self.immediate, &mut Dice(1));
    }

    /// Searches for the changes that watches can read, as a resumed watch does.
    fn assert_same_search(&self) {
        let feed = self.deferring.feed().unwrap();
        let first = feed.after(self.immediate.compacted_revision()).unwrap().next;
        let [found, expected] = [&self.deferring, &self.immediate].map(|store| {
            let mut search =
                ChangeSearch::new(vec![(name(3).into(), None)], first..feed.end().next);
            while !search.is_complete() {
                search.advance(store, 5);
            }
            search.into_numbers()
        });
        assert_eq!(found, expected);
    }

    fn after_crash(&self) -> Store {
        open(&disk_with(self.disk.after_power_loss(|| false)), &uncached())
    }
}

/// Returns all changes after a revision, with their numbers and previous pairs.
fn events(store: &Store, since: Revision) -> Vec<(u64, Event)> {
    let feed = store.feed().unwrap();
    let mut events = Vec::new();
    let mut from = feed.after(since).unwrap();
    let mut previous = feed.previous_pairs(Lookup::MemoryAndFile);
    while from.next < feed.end().next {
        let changes = feed.read(from, 1).unwrap();
        for change in changes.iter() {
            assert!(change.revision() > from.revision, "its revision was reported as complete");
            let Ok(Previous::Known(pair)) = previous.get(change.number) else { panic!("no pair") };
            events.push((change.number, change.event(pair)));
        }
        from = changes.end();
    }
    events
}

fn assert_same_reads(left: &Store, right: &Store, dice: &mut Dice) {
    assert_eq!(left.stats().live_keys, right.stats().live_keys);
    let key = name(dice.roll(KEYS));
    let [found, expected] = [left, right].map(|store| {
        let browser = store.browse(kv_proto::Principal::Anonymous).unwrap();
        browser.changes(&key).unwrap().collect::<Vec<_>>()
    });
    assert_eq!(found, expected);

    for id in (1..=LEASES).map(LeaseId::new) {
        let query = LeaseQuery::TimeToLive { id, keys: true };
        assert_eq!(left.find_lease(&query, 0), right.find_lease(&query, 0));
    }

    let oldest = right.compacted_revision().get();
    let newest = right.revision().get();
    for revision in
        [newest, newest.saturating_sub(dice.roll(9)), oldest + dice.roll(newest - oldest + 1)]
    {
        for range in [Range::prefix(b""), some_range(dice)] {
            let range = at(range, revision);
            assert_eq!(left.range(&range), right.range(&range), "{range:?}");
        }
    }
}

const KEYS: u64 = 24;
const LEASES: u64 = 3;

/// Every other key is too long to stand in the index.
fn name(number: u64) -> Vec<u8> {
    let end = if number.is_multiple_of(2) { "" } else { "/and a rather long end" };
    format!("key/{number:05}{end}").into_bytes()
}

fn put<'a>(key: &'a [u8], value: &'a [u8], lease: u64) -> Put<'a> {
    let lease = if (1..=LEASES).contains(&lease) {
        LeaseChange::Attach(LeaseId::new(lease))
    } else {
        LeaseChange::Detach
    };
    Put { lease, ..Put::new(key, value) }
}

fn transaction(transaction: Transaction<'_>) -> Vec<u8> {
    enclose(&Write::Transaction(transaction), None)
}

fn delete_all() -> Delete<'static> {
    Delete { key: b"key/", range_end: b"key0", prev: false }
}

fn some_range(dice: &mut Dice) -> Range {
    let first = dice.roll(KEYS);
    let end = if dice.roll(4) == 0 { Vec::new() } else { name(first + dice.roll(KEYS / 2)) };
    let mut range = Range::new(name(first), end);
    range.options.limit = (dice.roll(2) == 0).then_some(2);
    range.options.direction =
        if dice.roll(3) == 0 { Direction::Descending } else { Direction::Ascending };
    range.options.sort_by = if dice.roll(4) == 0 { SortBy::ModRevision } else { SortBy::Key };
    range
}

fn some_command(dice: &mut Dice, revision: u64) -> Vec<u8> {
    let key = name(dice.roll(KEYS));
    let value = revision.to_string().into_bytes();
    let put = Put { prev: dice.roll(2) == 0, ..put(&key, &value, dice.roll(LEASES + 2)) };
    let one = some_range(dice);
    let other = some_range(dice);
    let delete = Delete { key: &one.key, range_end: &one.range_end, prev: dice.roll(5) == 0 };
    let id = LeaseId::new(1 + dice.roll(LEASES));
    let recent = revision.saturating_sub(dice.roll(12));

    match dice.roll(40) {
        0..=2 => encode(&Command::Delete(delete)),
        3 => encode(&Command::Delete(Delete::key(&key))),
        4..=9 => lease_command(LeaseCommand::Grant { id: Some(id), ttl_millis: 1000 }),
        10 | 11 => lease_command(LeaseCommand::Revoke { id }),
        12 => tick(dice.roll(600)),
        13 => encode(&Command::Compact(Compact::Keep(dice.roll(40)))),
        14 => encode(&Command::Put(Put { value: None, ..put })),
        15..=19 => {
            let since = Revision::new(recent);
            let compare = match dice.roll(4) {
                0 => Compare::untouched_since(&other.key, since).up_to(&other.range_end),
                1 => Compare::missing(&other.key).up_to(&other.range_end),
                _ => Compare::missing(b"other"),
            };
            let operation = |_| match dice.roll(5) {
                0 => put.into(),
                1 => delete.into(),
                2 => Delete { key: &other.key, range_end: &other.range_end, prev: false }.into(),
                3 => at(some_range(dice), recent).into(),
                _ => some_range(dice).into(),
            };
            transaction(Transaction::new(
                [compare],
                (0..3).map(operation).collect::<Vec<Operation<'_>>>(),
            ))
        }
        _ => encode(&Command::Put(put)),
    }
}

#[test]
fn nothing_depends_on_how_far_a_deletion_is_swept() {
    let cases = std::env::var("SWEEP_CASES").map_or(6, |cases| cases.parse().unwrap());
    let mut unswept_entries = 0;
    for seed in 0..cases {
        let mut dice = Dice(seed);
        let mut twins = Twins::new(FEATURE_LEVEL, &uncached());
        for round in 1..=400 {
            twins.apply(some_command(&mut dice, twins.immediate.revision().get()));
            // Some logs outrun their sweeps by far.
            if dice.roll(1 + seed % 6) == 0 {
                twins.deferring.sweep(1 + usize::from(dice.roll(2) == 0)).unwrap();
            }
            unswept_entries += u64::from(twins.deferring.has_sweeping());

            assert_same_reads(&twins.deferring, &twins.immediate, &mut dice);
            if round % 10 == 0 {
                twins.assert_same_search();
            }
            if round % 200 == 0 {
                twins.deferring.flush().unwrap();
                twins.replay_on(twins.after_crash());
                twins.finish();
                twins.replay_on(twins.after_crash());
            }
        }
    }

    assert!(unswept_entries > 150 * cases, "{unswept_entries} entries met a sweep");
}

/// The keys span several chunks of links, and exceed what the digest and the audit log list.
#[test]
fn the_entry_of_a_large_deletion_leaves_all_keys_to_the_sweep() {
    const MANY: u64 = 9_000;
    let first = name(0);
    let last = name(MANY - 1);
    let in_transaction = [put(b"a", b"", 0).into(), delete_all().into(), put(b"z", b"", 0).into()];
    let deletions = [
        (FEATURE_LEVEL, MANY, encode(&Command::Delete(delete_all()))),
        (FEATURE_LEVEL, 1_100, lease_command(LeaseCommand::Revoke { id: LeaseId::new(1) })),
        (FEATURE_LEVEL, 1_100, transaction(Transaction::new([], in_transaction))),
        (COUNTED_DELETIONS_LEVEL - 1, 1_100, tick(2000)),
    ];
    for (level, keys, deletion) in deletions {
        let mut twins = Twins::new(level, &uncached());
        twins.fill(keys);
        let before = twins.deferring.flush().unwrap();
        let revision = twins.deferring.revision();
        twins.apply(deletion).result.unwrap();
        assert_eq!(twins.deferring.stats().superseded_versions, 0, "no key was visited");
        twins.deferring.sweep(100).unwrap();
        assert_eq!(twins.deferring.stats().superseded_versions, 100);

        for _ in 0..2 {
            for key in [&first, &last, &name(500)] {
                twins.apply(encode(&Command::Put(Put::new(key, b"again"))));
            }
            twins.apply(encode(&Command::Delete(delete_all())));
        }
        twins.apply(encode(&Command::Put(Put::new(&last, b"stays"))));
        twins.apply(encode(&Command::Compact(Compact::Revision(revision))));
        assert_same_reads(&twins.deferring, &twins.immediate, &mut Dice(2));

        // The file, its snapshots and the watches are still before the deletion.
        assert_eq!(twins.deferring.flush().unwrap(), before);
        assert_eq!(twins.deferring.feed().unwrap().end().revision, revision);
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        let mut snapshot = twins.deferring.snapshot().unwrap();
        let mut restore = Restore::begin(&path).unwrap();
        while let Some(piece) = snapshot.next_piece().unwrap() {
            restore.take(&piece).unwrap();
        }
        restore.finish().unwrap().put_in_place().unwrap();
        twins.replay_on(Store::open(&path, &uncached()).unwrap());

        twins.finish();
        let old = at(Range::key(last.clone()), revision.get());
        assert_eq!(twins.deferring.range(&old), twins.immediate.range(&old));
        // A compaction finds the deletions in their order, and leaves nothing of them.
        twins.apply(encode(&Command::Put(Put::new(b"later", b""))));
        for _ in 0..3 {
            twins.apply(encode(&Command::Compact(Compact::Keep(0))));
        }
        twins.finish();
        assert_eq!(twins.deferring.stats(), twins.immediate.stats());
        assert_eq!(twins.after_crash().stats(), twins.immediate.stats());
    }
}

#[test]
fn writes_that_outrun_a_sweep_share_its_work_and_end_it_within_the_memory_limit() {
    let options = Options { max_unwritten_bytes: 100_000, ..uncached() };
    let mut twins = Twins::new(FEATURE_LEVEL, &options);
    twins.fill(10);
    twins.apply(encode(&Command::Delete(delete_all())));
    let put = |number| {
        twins.apply(encode(&Command::Put(Put::new(&name(number), &vec![1; 90_000]))));
        twins.deferring.stats().superseded_versions
    };
    assert_eq!((1..=5).map(put).collect::<Vec<_>>(), [2, 4, 6, 8, 10]);
    twins.finish();
}

/// Released nodes name the size of all pairs, which takes a visit of each.
#[test]
fn a_deletion_with_too_many_previous_pairs_is_rejected_by_their_number() {
    let mut options = uncached();
    options.limits.max_reply_pairs = 5;
    options.limits.max_reply_bytes = 10;
    for level in [COUNTED_DELETIONS_LEVEL - 1, FEATURE_LEVEL] {
        let mut fed = crate::support::Fed::with_limits(options.limits);
        fed.raise_feature_level(level);
        (0..6).for_each(|number| _ = fed.put(&format!("key/{number}"), "value"));
        let error = fed.try_delete(Delete { prev: true, ..delete_all() }).unwrap_err();
        assert_eq!(error == LimitKind::DeletedPairs.exceeded(6, 5), level == FEATURE_LEVEL);
    }
}

#[test]
fn during_a_sweep_a_compaction_ends_watches_and_an_excess_of_the_quota() {
    let mut twins = Twins::new(FEATURE_LEVEL, &uncached());
    twins.fill(100);
    twins.apply(encode(&Command::Delete(delete_all())));
    twins.apply(encode(&Command::Compact(Compact::Keep(0))));
    assert!(twins.deferring.has_sweeping());
    for store in [&twins.deferring, &twins.immediate] {
        assert!(store.feed().unwrap().after(kv_proto::Revision::FRESH).is_err());
        assert_eq!(store.due_alarm(1_000, 1, AlarmClearing::Manual), None);
    }
}

#[test]
fn a_backup_does_not_wait_for_a_deletion_that_a_closed_store_has_not_swept() {
    let mut twins = Twins::new(FEATURE_LEVEL, &uncached());
    twins.fill(100);
    twins.apply(encode(&Command::Delete(delete_all())));
    let snapshots = twins.deferring.snapshots().unwrap();
    drop(twins);
    assert!(snapshots.take_within(std::time::Duration::MAX).unwrap().is_none());
}

fn disk_bytes(disk: &SimDisk) -> usize {
    disk.files("").iter().map(|(_, file)| disk.look(*file, <[u8]>::len)).sum()
}

/// Returns a store that has 3000 keys, and has swept a third of their deletion.
fn partly_swept(disk: &SimDisk, options: &Options) -> Stepped {
    let mut node = Stepped::open(disk, options).unwrap();
    node.store.defer_deletions(0);
    node.apply(&raise(FEATURE_LEVEL));
    (0..3000).for_each(|key| node.put(key, 1));
    node.step().unwrap();
    let before = disk_bytes(disk);
    node.apply(&encode(&Command::Delete(delete_all())));
    node.store.sweep(1000).unwrap();
    node.step().unwrap();
    assert!(disk_bytes(disk) > before + 1000 * numbered(0).len(), "they are only in memory");
    assert_eq!(node.store.durable().index, 3001);
    node
}

#[test]
fn the_records_of_a_sweep_are_written_before_its_end_and_count_only_after_it() {
    let options = Options { cache_bytes: 0, segment_bytes: 16_000, ..unscrubbed() };
    let disk = SimDisk::reporting(1);
    drop(partly_swept(&disk, &options));
    assert_eq!(open(&disk, &options).stats().live_keys, 3000);

    for room in [None, Some(0), Some(5000)] {
        let disk = SimDisk::reporting(1);
        let mut node = partly_swept(&disk, &options);
        let feed = node.store.feed().unwrap();
        let before = Revision::new(3001);
        assert!(feed.read(feed.after(before).unwrap(), 1).unwrap().is_empty());
        disk.set_room(room);
        node.put(7, 1);
        while node.store.has_sweeping() {
            node.store.sweep(500).unwrap();
            node.step().unwrap();
        }
        assert_eq!(events(&node.store, before).len(), 3001, "{room:?}");
        disk.set_room(None);
        node.step().unwrap();
        let digest = node.store.digest();
        let stats = node.store.stats();
        drop((feed, node));
        let store = open(&disk, &options);
        assert_eq!((store.digest(), store.stats()), (digest, stats));
        assert_eq!(events(&store, before).len(), 3001);
    }
}
