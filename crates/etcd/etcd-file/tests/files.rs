//! The reader reads what the writer writes, and rejects damaged files.

mod bbolt;

use std::io::{self, Cursor};

use etcd_file::{
    Content, Layout, Lease, Put, ReadError, Reader, Shape, Totals, Version, Writer, checksum,
};
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;

#[derive(Clone, Debug, PartialEq)]
struct Owned {
    revision: u64,
    key: Vec<u8>,
    value: Option<Vec<u8>>,
}

impl Owned {
    fn version(&self) -> Version<'_> {
        let put = |value| Put { create_revision: 2, version: 3, value, lease: 9 };
        let put = self.value.as_deref().map(put);
        Version { revision: self.revision, sub: self.revision % 3, key: &self.key, put }
    }
}

fn write(versions: &[Owned], leases: u64) -> Vec<u8> {
    write_compacted(versions, leases, 1)
}

fn write_compacted(versions: &[Owned], leases: u64, compacted: u64) -> Vec<u8> {
    let mut writer = Writer::new(Cursor::new(Vec::new())).expect("memory");
    for version in versions {
        writer.add(&version.version()).expect("memory");
    }

    let totals = Totals { compacted, applied_index: 7, term: 2 };
    let leases = (1..=leases).map(|id| Lease { id, ttl_seconds: 60 });
    let (file, length_bytes) = writer.finish(&totals, leases).expect("memory");

    assert_eq!(file.get_ref().len() as u64, length_bytes);
    assert_eq!(length_bytes % 4096, 0);
    file.into_inner()
}

fn read(file: &[u8]) -> Result<(Vec<Owned>, Vec<Lease>, u64), ReadError> {
    let mut reader = Reader::open(Cursor::new(file))?;
    let mut versions = Vec::new();
    reader.versions(|version| {
        let value = version.put.map(|put| put.value.to_vec());
        let owned = Owned { revision: version.revision, key: version.key.to_vec(), value };
        assert_eq!(owned.version(), *version);
        versions.push(owned);
        Ok::<_, ReadError>(())
    })?;
    Ok((versions, reader.leases()?, reader.compacted()?))
}

fn versions(count: u64, value_bytes: usize) -> Vec<Owned> {
    let version = |revision: u64| Owned {
        revision,
        key: format!("key {}", revision % 7).into_bytes(),
        value: (!revision.is_multiple_of(5)).then(|| vec![b'v'; value_bytes]),
    };
    (2..2 + count).map(version).collect()
}

#[test]
fn files_of_every_size_follow_the_rules_of_bbolt() {
    // These values take one leaf each, and a branch page holds up to 123 children.
    let mut leaves = versions(380, 2100);
    for version in &mut leaves {
        version.value = Some(vec![b'v'; 2100]);
    }
    for count in 0..leaves.len() {
        // Half of the files end with the record that carries the revision.
        bbolt::check(&write_compacted(&leaves[..count], 0, 1 + 1000 * (count as u64 % 2)));
    }

    // Inline buckets, single pages, overflow pages, and their boundaries.
    for size in (0..300).chain(900..1100).chain(3950..4150).chain(8050..8250) {
        bbolt::check(&write(
            &versions(1 + size % 3, usize::try_from(size).expect("small")),
            size % 300,
        ));
    }
}

#[test]
fn files_of_every_size_come_back() {
    for (count, value_bytes, leases) in
        [(0, 0, 0), (1, 0, 1), (3, 10, 2), (12, 500, 40), (5, 70_000, 0), (30_000, 20, 9000)]
    {
        let expected = versions(count, value_bytes);
        let file = write(&expected, leases);
        let (found, found_leases, compacted) = read(&file).expect("whole");
        assert!(found == expected, "{count} versions of {value_bytes} bytes");
        assert_eq!(found_leases.len() as u64, leases);
        assert_eq!(compacted, 0);

        let last = Reader::open(Cursor::new(file)).and_then(|mut it| it.last_revision());
        assert_eq!(last.expect("whole"), expected.last().map_or(0, |it| it.revision));
    }
}

fn with_checksum(mut file: Vec<u8>) -> Vec<u8> {
    let hash = checksum(file.as_slice()).expect("memory");
    file.extend_from_slice(&hash);
    file
}

#[test]
fn the_file_carries_the_revision_of_the_store_and_a_storage_version() {
    let deleted = Some((900, String::new(), None));
    for (count, revision, last) in [
        (0, 1, None),
        (0, 900, deleted.clone()),
        (2, 900, deleted),
        (2, 3, Some((3, "key 3".into(), Some(1)))),
    ] {
        let file = write_compacted(&versions(count, 1), 0, revision);
        let (mut found, _, compacted) = read_any(&file).expect("intact");
        assert_eq!((found.pop(), compacted.max(1)), (last, revision));
        assert!(file.windows(19).any(|bytes| bytes == b"storageVersion3.6.0"));
    }
}

#[test]
fn a_snapshot_of_the_wrong_length_does_not_skip_its_checksum() {
    let file = with_checksum(write(&versions(9, 9), 0));
    let open = |length: usize| {
        let mut file = file.clone();
        file.resize(length, b'\n');
        Reader::open(Cursor::new(file)).map(|reader| reader.has_checksum()).ok()
    };

    for length in file.len() - 4200..file.len() + 600 {
        let expected = match file.len().checked_sub(length) {
            Some(0) => Some(true),
            // This is exactly what a member's database file looks like.
            Some(32) => Some(false),
            _ => None,
        };
        assert_eq!(open(length), expected, "{length} of {} bytes", file.len());
    }
}

#[test]
fn the_checksum_of_a_snapshot_is_compared() {
    let mut file = with_checksum(write(&versions(9, 9), 0));
    assert!(read(&file).is_ok());

    let middle = file.len() / 2;
    file[middle] ^= 1;
    let error = read(&file).err().map(|error| error.to_string());
    assert!(error.is_some_and(|error| error.contains("checksum does not match")));
}

#[test]
fn other_files_are_rejected() {
    for file in [b"".as_slice(), b"hello", &[0; 9000], &vec![0xff; 70_000]] {
        assert!(matches!(read(file), Err(ReadError::Damaged(_))));
    }
}

/// Overwrites bytes of `file`. Most of a page is data, so half of them hit its header and elements.
fn damage(file: &mut [u8], changes: &[(Index, bool, u8)]) {
    for (at, is_near_header, byte) in changes {
        let at = at.index(file.len());
        file[if *is_near_header { at / 4096 * 4096 + at % 4096 % 100 } else { at }] = *byte;
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    /// Without a checksum, damage may go unnoticed. The reader still terminates without a panic.
    #[test]
    fn a_damaged_database_causes_no_panic(
        changes in proptest::collection::vec(any::<(Index, bool, u8)>(), 1..9),
        cut in any::<Index>(),
    ) {
        for mut file in [write(&versions(300, 30), 100), SNAPSHOT[..SNAPSHOT.len() - 32].to_vec()] {
            damage(&mut file, &changes);
            let _ = read_any(&file);
            let _ = read_any(&file[..cut.index(file.len())]);
            let _ = Reader::open(Cursor::new(&file)).and_then(|mut it| it.auth());
        }
    }

    #[test]
    fn a_damaged_snapshot_is_rejected(
        changes in proptest::collection::vec(any::<(Index, bool, u8)>(), 1..9),
        missing_bytes in prop_oneof![0..32_usize, 33..5000_usize],
    ) {
        let mut file = SNAPSHOT[..SNAPSHOT.len() - missing_bytes].to_vec();
        damage(&mut file, &changes);
        prop_assert_eq!(read_any(&file).is_ok(), file == SNAPSHOT);
    }
}

const SNAPSHOT: &[u8] = include_bytes!("data/etcd-3.4.23.db");

/// `etcdctl snapshot save` made the file, after puts of `a` twice, `b` with a lease, `c`, its
/// deletion, a compaction of revision 4, and a put of `d`.
#[test]
fn a_snapshot_of_etcd_is_read() {
    let (versions, leases, compacted) = read_any(SNAPSHOT).expect("etcd wrote it");

    let expected = [(3, "a", Some(1)), (4, "b", Some(6)), (5, "c", Some(4)), (6, "c", None)];
    let (last, first) = versions.split_last().expect("there are some");
    assert_eq!(first, expected.map(|(revision, key, value)| (revision, key.to_owned(), value)));
    assert_eq!(*last, (7, "d".to_owned(), Some(5000)));
    assert_eq!(leases.iter().map(|lease| lease.ttl_seconds).collect::<Vec<_>>(), [600]);
    assert_eq!(compacted, 4);
}

/// etcd 3.7.4 saved the file. It had the key `a`, two users and a role, was restored with
/// `--bump-revision 1000000 --mark-compacted`, and then got the key `b`.
#[test]
fn the_marker_of_a_bumped_revision_is_not_a_key() {
    let file = include_bytes!("data/etcd-3.7.4-bumped.db");
    let (versions, ..) = read_any(file).expect("etcd wrote it");
    let expected = [(2, "a", Some(1)), (1_000_002, "", None), (1_000_003, "b", Some(1))];
    assert_eq!(versions, expected.map(|(revision, key, value)| (revision, key.to_owned(), value)));

    let mut reader = Reader::open(Cursor::new(file)).expect("etcd wrote it");
    let auth = reader.auth().expect("etcd wrote it");
    assert_eq!((auth.users.len(), auth.roles.len()), (2, 1));
}

/// etcd 3.7.4 saved the file with authentication enabled. `ann` has the role `app`, which may read
/// `a` and use the prefix `app/`; `cert` has no password.
#[test]
fn users_and_roles_are_read_and_written() {
    let read = |file: &[u8]| Reader::open(Cursor::new(file)).and_then(|mut it| it.auth()).unwrap();
    let auth = read(include_bytes!("data/etcd-3.7.4-users.db"));

    let users = auth.users.iter().map(|it| (&*it.name, it.hash.is_some(), it.roles.join(",")));
    let expected = [("ann", true, "app"), ("cert", false, ""), ("root", true, "root")];
    assert!(
        auth.is_enabled && users.eq(expected.map(|(a, b, c)| (a, b, c.to_owned()))),
        "{auth:?}"
    );

    let granted = auth.roles[0].permissions.iter().map(|it| (it.kind, &*it.key, &*it.range_end));
    assert!(granted.eq([(0, &b"a"[..], &b""[..]), (2, b"app/", b"app0")]), "{auth:?}");

    let mut writer = Writer::new(Cursor::new(Vec::new())).unwrap();
    writer.set_auth(auth.clone());
    let (file, _) = writer.finish(&Totals { compacted: 0, applied_index: 1, term: 1 }, []).unwrap();
    assert_eq!(read(file.get_ref()), auth);
}

/// The revision, the key and the length of the value of each version.
type Summary = (u64, String, Option<usize>);

fn read_any(file: &[u8]) -> Result<(Vec<Summary>, Vec<Lease>, u64), ReadError> {
    let mut reader = Reader::open(Cursor::new(file))?;
    let mut versions = Vec::new();
    reader.versions(|version| {
        let key = String::from_utf8_lossy(version.key).into_owned();
        versions.push((version.revision, key, version.put.map(|put| put.value.len())));
        Ok::<_, ReadError>(())
    })?;
    Ok((versions, reader.leases()?, reader.compacted()?))
}

struct Listed(Vec<Owned>);

impl Content for Listed {
    fn totals(&self) -> Totals {
        Totals { compacted: 1, applied_index: 7, term: 2 }
    }

    fn shapes(&self) -> Box<dyn Iterator<Item = Shape> + '_> {
        Box::new(self.0.iter().map(|it| it.version().shape(it.value.as_ref().map_or(0, Vec::len))))
    }

    fn versions(&self, add: &mut dyn FnMut(&Version<'_>) -> io::Result<()>) -> io::Result<()> {
        self.0.iter().try_for_each(|owned| add(&owned.version()))
    }

    fn leases(&self) -> Vec<Lease> {
        vec![Lease { id: 1, ttl_seconds: 60 }]
    }
}

#[test]
fn a_streamed_file_is_the_same_as_one_that_is_written_with_seeks() {
    // Around the size of a page, a shape that is wrong by one byte changes the layout.
    let near_page = (3990..4050).map(|value_bytes| (3, value_bytes));
    for (count, value_bytes) in
        near_page.chain([(0, 0), (500, 0), (3, 10), (500, 100), (20, 10_000)])
    {
        let content = Listed(versions(count, value_bytes));
        let mut file = Vec::new();
        let layout = Layout::of(&content).unwrap();
        let length_bytes = layout.length_bytes();
        let sum = layout.write(&content, &mut file).unwrap();

        assert!(file == write(&content.0, 1), "{count} versions");
        assert_eq!((length_bytes, sum), (file.len() as u64, checksum(&*file).unwrap()));
    }

    let layout = Layout::of(&Listed(Vec::new())).unwrap();
    assert!(layout.write(&Listed(versions(500, 100)), io::sink()).is_err(), "another content");
}
