//! Tests the salvage of a damaged state: it keeps what is intact, and lists the rest.

use std::collections::BTreeMap;
use std::io;

use kv_proto::{
    Command, Compare, Delete, LeaseChange, LeaseCommand, LeaseId, Operator, Put, Range, Revision,
    RpcError, RpcReply, Target, Transaction, Write, WriteId, WriteOutcome,
};
use kv_store::salvage::{Gap, Loss, Losses, Salvage};
use kv_store::{MANIFEST_FILE, Options, Retention, Store};
use raft_storage::{Access, Disk, DiskFile};

use crate::support::sim_disk::{Dice, Image, SimDisk, disk_with, new_disk};
use crate::support::workload::{Stepped, command, forgetful, lease_command, reference, unscrubbed};
use crate::support::{at, enclose, encode, entry};

const LEASE: LeaseId = LeaseId::new(7);

fn put(key: &str, value: &str) -> Vec<u8> {
    encode(&Command::Put(Put::new(key.as_bytes(), value.as_bytes())))
}

fn leased(key: &str, value: Option<&str>) -> Vec<u8> {
    let value = value.map(str::as_bytes);
    let lease = LeaseChange::Attach(LEASE);
    encode(&Command::Put(Put { value, lease, ..Put::new(key.as_bytes(), b"") }))
}

fn grant() -> Vec<u8> {
    lease_command(LeaseCommand::Grant { id: Some(LEASE), ttl_millis: 1000 })
}

fn put_if(compared: &str, target: Target<'_>, key: &str) -> Vec<u8> {
    let compare = Compare::new(compared.as_bytes(), Operator::Equal, target);
    let then = Put::new(key.as_bytes(), b"then");
    enclose(&Write::Transaction(Transaction::new([compare], [then.into()])), None)
}

/// Returns the files after these commands, with a commit for each.
fn image_of(commands: &[Vec<u8>], segment_bytes: u64) -> Image {
    let disk = new_disk();
    let mut node = Stepped::open(&disk, &Options { segment_bytes, ..unscrubbed() }).unwrap();
    for command in commands {
        node.apply(command);
        node.step().unwrap();
    }
    drop(node);
    disk.content()
}

/// Flips a bit in the frame that has this text, the `nth` time from the start of the segments.
fn damage(image: &mut Image, text: &str, nth: usize) {
    let segments = image.values_mut().filter(|bytes| !bytes.starts_with(b"KVSTATE"));
    let places = segments.flat_map(|bytes| {
        let is_at: Vec<_> = bytes.windows(text.len()).map(|it| it == text.as_bytes()).collect();
        bytes.iter_mut().zip(is_at).filter(|(_, is_at)| *is_at)
    });
    *places.into_iter().nth(nth).unwrap().0 ^= 1;
}

/// Salvages with a log that has the entries after `log_start`. Returns the restarted store.
fn salvage(image: &Image, log: &[Option<Vec<u8>>], log_start: usize) -> Option<(Store, Losses)> {
    let from = disk_with(image.clone());
    let to = new_disk();
    let indexes = log_start as u64..=log.len() as u64;
    let retention = Retention { revisions: u64::MAX, history_bytes: u64::MAX };
    let options = Options { retention, ..unscrubbed() };
    let mut salvage = Salvage::begin(from.clone(), to.clone(), indexes, &options).unwrap()?;
    let stored = usize::try_from(salvage.position().index).unwrap();
    assert!(stored >= log_start);
    for (index, command) in (1..).zip(log).skip(stored) {
        salvage.apply(entry(index), command.as_deref()).unwrap();
    }
    let (mut store, losses) = salvage.finish().unwrap();
    store.begin_cluster().unwrap();
    drop(store);
    assert!(from.content() == *image, "the damaged files were changed");
    Some((Store::open_on(to, &options).unwrap(), losses))
}

/// Salvages the state after `stored`, whose log has only the `later` commands.
fn salvage_after(image: &Image, stored: &[Vec<u8>], later: &[Vec<u8>]) -> (Store, Losses) {
    let log: Vec<_> = stored.iter().chain(later).cloned().map(Some).collect();
    salvage(image, &log, stored.len()).unwrap()
}

fn values(store: &Store) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let pairs = store.range(&Range::prefix(b"")).unwrap().kvs;
    pairs.iter().map(|pair| (pair.key.to_vec(), pair.value.to_vec())).collect()
}

fn listing(store: &Store) -> String {
    let pair = |(key, value): (Vec<u8>, Vec<u8>)| {
        format!("{}={}", key.escape_ascii(), value.escape_ascii())
    };
    values(store).into_iter().map(pair).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_key_with_a_damaged_value_gets_its_last_intact_one_or_is_deleted() {
    let stored = [
        grant(),
        put("a", "first"),
        put("a", "second"),
        leased("a", Some("third")),
        put("b", "before"),
        encode(&Command::Delete(Delete::key(b"b"))),
        put("b", "again"),
        put("c", "outdated"),
        put("c", "current"),
    ];
    let mut image = image_of(&stored, 1 << 20);
    for value in ["second", "third", "again", "outdated"] {
        damage(&mut image, value, 0);
    }

    let (store, losses) = salvage_after(&image, &stored, &[]);
    assert_eq!(listing(&store), "a=first c=current");
    let older = Loss::Older { lost: Revision::new(4), kept: Revision::new(2) };
    let keys = [(b"a".to_vec(), older), (b"b".to_vec(), Loss::Deleted(Revision::new(7)))].into();
    assert_eq!(losses, Losses { keys, ..Losses::default() });
    assert_eq!(store.lease_keys(LEASE, b"").0.len(), 1, "the key keeps its lease");

    let before = store.revision().get() - 1;
    let old = store.range(&at(Range::key("a"), before));
    assert!(matches!(old, Err(RpcError::Compacted { .. })), "{old:?}");
    assert!(store.feed().unwrap().after(Revision::new(before - 1)).is_err());
}

#[test]
fn a_stored_key_list_names_the_keys_of_damaged_frames_and_replaces_deletions() {
    let long = "v".repeat(1000);
    let deletion = encode(&Command::Delete(Delete::key(b"gone")));
    let stored = [put("gone", "x"), deletion, put("named", &long), put("next", "segment")];
    let mut image = image_of(&stored, 1000);
    damage(&mut image, "gone", 1);
    damage(&mut image, "named", 0);
    let (store, losses) = salvage_after(&image, &stored, &[]);
    assert_eq!(listing(&store), "next=segment");
    let keys = [(b"named".to_vec(), Loss::Deleted(Revision::new(4)))].into();
    assert_eq!(losses, Losses { keys, ..Losses::default() });
}

#[test]
fn later_entries_have_their_original_results_until_one_compares_a_lost_value() {
    let stored = [grant(), put("a", "one"), put("b", "two"), put("c", "three"), put("d", "four")];
    let mut image = image_of(&stored, 1 << 20);
    for value in ["one", "two", "three", "four"] {
        damage(&mut image, value, 0);
    }
    let later = [
        put("a", "new"),
        put_if("b", Target::ModRevision(Revision::new(3)), "b"),
        leased("c", None),
        put_if("a", Target::Value(b"new"), "certain"),
        put_if("d", Target::Value(b"four"), "doubtful"),
        put_if("a", Target::Version(2), "after"),
        put("plain", "put"),
    ];
    let (store, losses) = salvage_after(&image, &stored, &later);
    assert_eq!(listing(&store), "a=new after=then b=then certain=then plain=put");
    assert_eq!(losses.keys.into_keys().collect::<Vec<_>>(), [b"c", b"d"]);
    let uncertain: Vec<_> = losses.uncertain.iter().map(|(key, _)| key.as_slice()).collect();
    assert_eq!(uncertain, [&b"after"[..], b"doubtful"]);
}

#[test]
fn a_retry_does_not_get_a_placeholder_as_the_previous_value() {
    let stored = [put("a", "value")];
    let mut image = image_of(&stored, 1 << 20);
    damage(&mut image, "value", 0);
    let swap = Write::Command(Command::Put(Put { prev: true, ..Put::new(b"a", b"new") }));
    let later = [enclose(&swap, Some(WriteId::new(1, 1, 0, 1000)))];
    let (mut store, losses) = salvage_after(&image, &stored, &later);
    assert_eq!(losses, Losses::default());
    let retried = store.apply(entry(3), &later[0]).unwrap().result;
    let without_pairs = WriteOutcome::WithoutPairs { succeeded: true, deleted: 0 };
    assert_eq!(retried, Ok(RpcReply::Outcome(without_pairs)));
    // The clock has not moved, so another client's write is valid for just as long.
    let other = enclose(&swap, Some(WriteId::new(2, 1, 0, 1000)));
    assert!(matches!(store.apply(entry(4), &other).unwrap().result, Ok(RpcReply::Put(_))));
}

#[test]
fn a_second_salvage_never_returns_to_the_placeholders_of_the_first() {
    let log = [put("a", "first"), put("a", "second")];
    let mut image = image_of(&log, 1 << 20);
    damage(&mut image, "second", 0);
    let log = log.map(Some);
    let to = new_disk();
    let first = Salvage::begin(disk_with(image), to.clone(), 2..=2, &unscrubbed());
    first.unwrap().unwrap().finish().unwrap().0.begin_cluster().unwrap();

    let mut image = to.content();
    damage(&mut image, "first", 1);
    let (store, losses) = salvage(&image, &log, 2).unwrap();
    assert_eq!((listing(&store), losses.keys.len()), (String::new(), 1));

    let mut image = to.content();
    *image.get_mut(MANIFEST_FILE).unwrap().last_mut().unwrap() ^= 0xff;
    assert!(salvage(&image, &log, 2).is_none());
}

#[test]
fn no_single_bit_of_the_manifest_loses_a_key() {
    let log = [put("a", "one"), put("b", "two")];
    let intact = image_of(&log, 1 << 20);
    let log = log.map(Some);
    for bit in 0..8 * intact[MANIFEST_FILE].len() {
        let mut image = intact.clone();
        image.get_mut(MANIFEST_FILE).unwrap()[bit / 8] ^= 1 << (bit % 8);
        let (store, losses) = salvage(&image, &log, 2).unwrap_or_else(|| panic!("bit {bit}"));
        assert_eq!((&*listing(&store), losses), ("a=one b=two", Losses::default()), "bit {bit}");
    }
}

#[test]
fn changes_of_unknown_keys_are_counted_and_leave_no_key_with_an_ended_lease() {
    let stored = [
        grant(),
        leased("lock", Some("held")),
        lease_command(LeaseCommand::Revoke { id: LEASE }),
        put("a", "one"),
        put("brief", "two"),
        encode(&Command::Delete(Delete::key(b"brief"))),
        put("b", "three"),
    ];
    let mut image = image_of(&stored, 1 << 20);
    damage(&mut image, "lock", 1);
    damage(&mut image, "brief", 0);

    let (store, losses) = salvage_after(&image, &stored, &[put_if("a", Target::Version(1), "c")]);
    assert_eq!(listing(&store), "a=one b=three c=then");
    let gap = |from, to| Gap { max_changes: 1, revisions: Revision::new(from)..=Revision::new(to) };
    let expected = Losses {
        keys: [(b"lock".to_vec(), Loss::LeaseEnded)].into(),
        gaps: vec![gap(2, 4), gap(4, 7)],
        uncertain: [(b"c".to_vec(), Vec::new())].into(),
    };
    assert_eq!(losses, expected);
}

#[test]
fn nothing_is_lost_that_the_log_still_has() {
    let stored = [put("a", "one"), put("b", "two"), put("c", "three"), put("d", "four")];
    let intact = image_of(&stored, 1 << 20);
    let log = stored.map(Some);
    let assert_whole = |image: &Image, log_start| {
        let (store, losses) = salvage(image, &log, log_start).unwrap();
        assert_eq!(listing(&store), "a=one b=two c=three d=four");
        assert_eq!(losses, Losses::default());
    };
    let mut image = intact.clone();
    damage(&mut image, "three", 0);
    assert_whole(&image, 1);
    assert_eq!(salvage(&image, &log, 3).unwrap().1.keys.len(), 1);

    let mut image = intact;
    *image.get_mut(MANIFEST_FILE).unwrap().last_mut().unwrap() ^= 0xff;
    assert_whole(&image, 2);
    assert!(salvage(&image, &log, 4).is_none(), "the last commit is needed");
    image.remove(MANIFEST_FILE);
    assert_whole(&image, 0);
    assert!(salvage(&image, &log, 1).is_none());
}

/// A disk or a file in which the second sector of every segment cannot be read.
#[derive(Clone, Debug)]
struct BadSector<T> {
    inner: T,
    is_segment: bool,
}

impl Disk for BadSector<SimDisk> {
    type File = BadSector<<SimDisk as Disk>::File>;
    type Lock = ();

    fn directory(&self) -> String {
        self.inner.directory()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.inner.list()
    }

    fn open(&self, name: &str, access: Access) -> io::Result<Self::File> {
        Ok(BadSector { inner: self.inner.open(name, access)?, is_segment: name != MANIFEST_FILE })
    }

    fn create(&self, _: &str) -> io::Result<Self::File> {
        read_only()
    }

    fn rename(&self, _: &str, _: &str) -> io::Result<()> {
        read_only()
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        read_only()
    }

    fn sync_directory(&self) -> io::Result<()> {
        read_only()
    }

    fn lock(&self, _: &str) -> io::Result<()> {
        read_only()
    }

    fn unique_number(&self) -> u64 {
        0
    }
}

impl<F: DiskFile> DiskFile for BadSector<F> {
    fn size_bytes(&self) -> io::Result<u64> {
        self.inner.size_bytes()
    }

    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        const EIO: i32 = 5;
        if self.is_segment && offset < 8192 && offset + bytes.len() as u64 > 4096 {
            return Err(io::Error::from_raw_os_error(EIO));
        }
        self.inner.read_at(bytes, offset)
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        read_only()
    }

    fn sync(&self) -> io::Result<()> {
        read_only()
    }
}

fn read_only<T>() -> io::Result<T> {
    Err(io::ErrorKind::ReadOnlyFilesystem.into())
}

#[test]
fn a_bad_sector_takes_only_the_values_in_it() {
    let stored = ["a", "b", "c", "d", "e"].map(|key| put(key, &key.repeat(3000)));
    let from = BadSector { inner: disk_with(image_of(&stored, 12_000)), is_segment: false };
    let salvage = Salvage::begin(from, new_disk(), 5..=5, &unscrubbed()).unwrap().unwrap();
    let (store, losses) = salvage.finish().unwrap();
    assert_eq!(losses.keys.into_keys().collect::<Vec<_>>(), [b"b", b"c"]);
    assert_eq!(values(&store).into_keys().collect::<Vec<_>>(), [b"a", b"d", b"e"]);
}

/// Returns the files after 700 entries of the workload, and a log with 60 more.
fn workload() -> (Image, Vec<Option<Vec<u8>>>) {
    let disk = new_disk();
    Stepped::open(&disk, &forgetful()).unwrap().run_until(700).unwrap();
    (disk.content(), (1..=760).map(|index| (index % 7 > 0).then(|| command(index))).collect())
}

#[test]
fn an_earlier_commit_finds_the_records_that_a_collection_has_moved_since() {
    let disk = new_disk();
    let value = "v".repeat(1000);
    let log: Vec<_> = (0..200)
        .map(|number| put(&format!("{}", if number % 8 == 0 { number } else { 1 }), &value))
        .collect();

    let mut node = Stepped::open(&disk, &forgetful()).unwrap();
    let mut early = Image::new();
    for commands in log.chunks(20) {
        for command in commands {
            node.apply(command);
        }
        node.step().unwrap();
        if early.is_empty() {
            early = disk.content();
        }
    }

    let mut image = disk.content();
    assert!(early.keys().any(|name| !image.contains_key(name)), "nothing was collected");
    image.insert(MANIFEST_FILE.into(), early[MANIFEST_FILE].clone());
    let log: Vec<_> = log.into_iter().map(Some).collect();

    let (store, _) = salvage(&image, &log, 20).unwrap();
    assert!(values(&store) == values(&node.store));
}

#[test]
fn whatever_the_damage_every_key_is_right_or_reported() {
    let (image, log) = workload();
    let expected = reference(&forgetful(), 760);
    let right = values(&expected);
    let mut dice = Dice(5);
    let mut listed = 0;
    let mut unknown = 0;

    for (name, bytes) in image.iter().filter(|(name, _)| *name != MANIFEST_FILE) {
        for turn in 0..40 {
            let mut damaged = image.clone();
            let at = dice.roll(bytes.len() as u64);
            let file = damaged.get_mut(name).unwrap();
            let at = usize::try_from(at).unwrap();
            match turn {
                0 => _ = damaged.remove(name),
                1..5 => file.truncate(at),
                5..20 => file[at..].iter_mut().take(4096).for_each(|byte| *byte = 0xff),
                _ => file[at] ^= 1 << (turn % 8),
            }

            let (store, losses) = salvage(&damaged, &log[..700 + 60 * (turn % 2)], 700).unwrap();
            let right = if turn % 2 == 1 { &right } else { &values(&reference(&forgetful(), 700)) };
            let found = values(&store);
            for key in right.keys().chain(found.keys()) {
                let is_reported = losses.keys.contains_key(key) || !losses.gaps.is_empty();
                assert!(found.get(key) == right.get(key) || is_reported, "{name}, turn {turn}");
            }

            // The workload fills each value with one byte, and a placeholder would be zeros.
            for (key, value) in found.iter().filter(|(key, it)| right.get(*key) != Some(*it)) {
                let is_written = |command: &Vec<u8>| {
                    command.ends_with(value) && command.windows(key.len()).any(|it| it == key)
                };
                assert!(log.iter().flatten().any(is_written), "{name}, turn {turn}");
            }
            listed += losses.keys.len();
            unknown += losses.gaps.len();
        }
    }

    assert!(listed > 10 && unknown > 3, "only {listed} keys and {unknown} gaps");
}
