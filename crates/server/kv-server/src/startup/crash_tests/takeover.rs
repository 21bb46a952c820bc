//! The takeover of etcd's data, and the upkeep of `member/`.

use std::fs;

use raft_driver::lifecycle::Markers;
use raft_storage::Tree;

use super::disk::read_image;
use super::fixtures::{
    ETCD_FILES, check_old_node, create_etcd_member, create_node, etcd_options, etcd_sample, start,
};
use super::harness::Harness;
use super::rejoin::Rejoining;
use super::{Checked, Outcome, Procedure, ensure};
use crate::new_cluster::etcd::{Conversion, DATABASE, Database, addresses};
use crate::startup::{layout, takeover};

/// Converts etcd's database. The variants are the decisions of the members after a crash.
enum Convert {
    ThenConvertAgain,
    /// Another member has converted its database meanwhile.
    ThenFollow,
}

/// Runs a start up to the members' decision. Returns `None` if the node has its log.
fn begin(dir: &Tree) -> Checked<Option<Database>> {
    layout::prepare_on(dir, etcd_options(), None)?;
    if Markers::on(dir).has_usable_log() {
        return Ok(None);
    }

    ensure(takeover::is_convertible(dir.path()), "the node ignores etcd's data")?;
    Ok(Some(Database::open(dir.path())?))
}

impl Procedure for Convert {
    fn set_up(&self, dir: &Tree) {
        create_etcd_member(dir);
    }

    fn run(&self, dir: &Tree) -> Checked {
        let Some(mut database) = begin(dir)? else { return Ok(()) };
        let wal = database.wal()?;

        let mut members = Vec::new();
        for member in database.members(wal)? {
            let address = addresses(&member.peer_urls).next().unwrap();
            members.push((member, address));
        }
        let settings = &kv_proto::SettingsChange::default();
        let conversion = Conversion {
            wal,
            high_water: wal.high_water,
            timeline: 1,
            members: &members,
            settings,
        };
        takeover::convert(&conversion, &mut database, dir)?;
        Ok(())
    }

    fn resume(&self, dir: &Tree) -> Checked {
        match self {
            Self::ThenConvertAgain => self.run(dir),
            Self::ThenFollow => match begin(dir)? {
                Some(database) => Ok(takeover::claim_directory(dir, &database)?),
                None => Ok(()),
            },
        }
    }

    fn check(&self, dir: &Tree) -> Checked<Outcome> {
        ensure(!layout::is_replaced(dir.path(), None)?, "the next start would set the node aside")?;
        ensure(dir.has("etcd-index"), "a removal of member/ would go unnoticed")?;
        let mut database = Database::open(dir.path())?;

        if matches!(self, Self::ThenFollow) && !Markers::on(dir).has_usable_log() {
            Rejoining.run(dir)?;
            return Rejoining.check(dir).map(|_| Outcome::Old);
        }

        let revision = start(dir)?.store.revision();
        ensure(revision.get() == database.revision()?, "revisions are lost")?;
        ensure(!dir.has("converting"), "a lost log would bring etcd's data back")?;
        Ok(Outcome::New)
    }
}

/// A start with etcd's flags, which leaves a placeholder in `member/`.
#[derive(PartialEq)]
enum Mark {
    NewDirectory,
    AfterTakeover,
}

impl Procedure for Mark {
    fn set_up(&self, dir: &Tree) {
        create_node(dir);
        if *self == Self::AfterTakeover {
            create_etcd_member(dir);
            layout::try_to_mark(dir).unwrap();
        }
    }

    fn run(&self, dir: &Tree) -> Checked {
        layout::prepare_on(dir, etcd_options(), None)?;
        layout::try_to_mark(dir)?;
        if layout::has_etcd_data(dir.path()) {
            layout::try_to_retire(dir)?;
        }
        Ok(())
    }

    fn check(&self, dir: &Tree) -> Checked<Outcome> {
        ensure(!layout::is_replaced(dir.path(), None)?, "the next start would set the node aside")?;
        check_old_node(dir)?;
        let database = fs::read(dir.join(DATABASE))?;
        ensure(database.ends_with(b"etcd cannot use it.\n"), "etcd could start here")?;

        if *self == Self::AfterTakeover {
            let member = read_image(&dir.join("member"));
            for (_, sample) in ETCD_FILES {
                let original = etcd_sample(sample);
                let is_kept = member.values().flatten().any(|bytes| **bytes == *original);
                ensure(is_kept, "a file of etcd is lost")?;
            }
        }

        fs::remove_dir_all(dir.join("member"))?;
        ensure(layout::is_replaced(dir.path(), None)?, "a removal of member/ goes unnoticed")?;
        Ok(Outcome::New)
    }
}

/// The members of one restore compare this number, and may run different releases.
#[test]
fn the_fingerprint_of_a_restored_database_is_that_of_earlier_releases() {
    let dir = tempfile::tempdir().unwrap();
    create_etcd_member(&Tree::new(dir.path()));
    let mut database = Database::open(dir.path()).unwrap();

    assert_eq!(database.fingerprint().unwrap(), 3_672_710_646, "as 0.4.0 offers");
}

#[test]
fn damage_that_only_the_conversion_finds_leaves_the_directory_unchanged() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = Tree::new(temporary.path());
    create_etcd_member(&dir);

    // bbolt's key of a version is its revision, an underscore, and its place in that revision.
    let mut reader = etcd_file::Reader::open(fs::File::open(dir.join(DATABASE)).unwrap()).unwrap();
    let mut revisions = Vec::new();
    let read = reader.versions(|version| {
        revisions.push(version.revision);
        Ok::<_, etcd_file::ReadError>(())
    });
    read.unwrap();
    let last = [&revisions.pop().unwrap().to_be_bytes()[..], b"_"].concat();

    // The last revision becomes the lowest.
    let mut bytes = fs::read(dir.join(DATABASE)).unwrap();
    while let Some(at) = bytes.windows(last.len()).position(|it| it == last) {
        bytes[at..at + 8].copy_from_slice(&1_u64.to_be_bytes());
    }
    fs::write(dir.join(DATABASE), bytes).unwrap();

    let before = read_image(temporary.path());
    let error = Convert::ThenConvertAgain.run(&dir).unwrap_err().to_string();
    assert!(error.contains("out of order"), "{error}");
    assert!(read_image(temporary.path()) == before);
}

#[test]
fn an_interrupted_conversion_starts_over() {
    let mut harness = Harness::new(&Convert::ThenConvertAgain);

    harness.assert_survives_faults();
    harness.assert_catches_removed_sync_of(&["data", "data/converting", "data/member/snap"]);
}

#[test]
fn after_an_interrupted_conversion_a_node_can_follow_another_member() {
    Harness::new(&Convert::ThenFollow).assert_survives_faults();
}

#[test]
fn an_interrupted_first_start_is_not_taken_for_a_removal_of_member() {
    let mut harness = Harness::new(&Mark::NewDirectory);

    harness.assert_survives_faults();
    harness.assert_catches_removed_sync_of(&[
        "data",
        "data/etcd-index",
        "data/member",
        "data/member/snap",
        "data/member/snap/db.tmp",
        "data/member/snap/quorate",
    ]);
}

#[test]
fn retiring_the_files_of_etcd_loses_none() {
    let mut harness = Harness::new(&Mark::AfterTakeover);

    harness.assert_survives_faults();
    harness.assert_catches_removed_sync_of(&[
        "data/member",
        "data/member/before-takeover-1",
        "data/member/before-takeover-1/snap",
    ]);
}
