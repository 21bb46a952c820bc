//! [`Database`]: the files of a stopped etcd member. A [`Conversion`] makes a node of them.

mod convert;

use std::fs::{File, TryLockError};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use addresses::Address;
use etcd_file::{Member, ReadError, Reader, Sha256, WalSummary, members_of_log};
use kv_proto::admin::Alarm;

pub(crate) use self::convert::Conversion;

/// etcd's database and its write-ahead log, in the data directory.
pub(crate) const DATABASE: &str = "member/snap/db";
pub(crate) const WAL: &str = "member/wal";

/// The directory of the [`DATABASE`].
pub(crate) const SNAP: &str = "member/snap";

/// etcd's database. It is locked, so etcd cannot start on it. Errors are sentences.
pub(crate) struct Database {
    reader: Reader<File>,
    dir: PathBuf,
    wal_dir: PathBuf,
    inode: u64,
    /// The index of the last entry that it has.
    pub(crate) applied_index: u64,
}

impl Database {
    /// Opens the database in a data directory.
    pub(crate) fn open(dir: &Path) -> Result<Self, String> {
        let file = File::open(dir.join(DATABASE)).map_err(|why| explain(why.into()))?;
        // A file system without locks does not let etcd run either.
        if matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)) {
            return Err("etcd is still running on it: stop etcd first".into());
        }

        let inode = file.metadata().map_err(|why| explain(why.into()))?.ino();
        let mut reader = Reader::open(file).map_err(explain)?;
        let applied_index = reader.applied_index().map_err(explain)?;
        Ok(Self { reader, dir: dir.to_owned(), wal_dir: dir.join(WAL), inode, applied_index })
    }

    /// Follows etcd's `--wal-dir`, if that is given.
    pub(crate) fn with_wal_dir(self, given: Option<&Path>) -> Self {
        let Some(given) = given else { return self };

        // The flag has no effect on a running node, so a later restore may well omit it. The log
        // that the flag names then belongs to an earlier database.
        let has_restored_log = self
            .wal()
            .is_ok_and(|wal| wal.is_restored && wal.high_water.index >= self.applied_index);
        if has_restored_log { self } else { Self { wal_dir: given.to_owned(), ..self } }
    }

    /// Returns false if the file was removed or replaced since it was opened.
    pub(crate) fn is_in_place(&self) -> bool {
        self.dir.join(DATABASE).metadata().is_ok_and(|it| it.ino() == self.inode)
    }

    pub(crate) fn wal(&self) -> Result<WalSummary, String> {
        read_wal(&self.wal_dir, self.applied_index)
    }

    /// Returns the revision that etcd would start with.
    pub(crate) fn revision(&mut self) -> Result<u64, String> {
        let compacted = self.reader.compacted().map_err(explain)?;
        let last = self.reader.last_revision().map_err(explain)?;
        Ok(last.max(compacted).max(1))
    }

    /// Returns a number that differs between the databases of two snapshots. This reads all keys.
    ///
    /// The members of one restore may run different releases, so the definition must not change.
    pub(crate) fn fingerprint(&mut self) -> Result<u32, String> {
        let mut hash = Sha256::default();
        let read = self.reader.versions(|version| {
            hash.update(&version.revision.to_be_bytes());
            hash.update(version.key);
            hash.update(version.put.map_or(&[][..], |put| put.value));
            Ok(())
        });
        read.map_err(explain)?;

        // Users and leases change without a new revision.
        hash.update(&self.reader.auth().map_err(explain)?.revision.to_be_bytes());
        for lease in self.reader.leases().map_err(explain)? {
            hash.update(&lease.id.to_be_bytes());
        }

        Ok(hash.finish().first_chunk().copied().map_or(0, u32::from_be_bytes))
    }

    pub(crate) fn members(&mut self, wal: WalSummary) -> Result<Vec<Member>, String> {
        if self.reader.alarms().map_err(explain)?.iter().any(|it| it.0 == Alarm::Corrupt) {
            return Err("etcd has raised the CORRUPT alarm, so its members may differ: replace \
                        the member that it names, and disarm it, before the takeover"
                .into());
        }

        // A restore by an earlier release of etcd leaves the old cluster's members in the database.
        if let Some(members) = self.reader.members().map_err(explain)?.filter(|_| !wal.is_restored)
        {
            return Ok(members);
        }

        members_of_log(&self.dir.join(SNAP), &self.wal_dir, self.applied_index, wal).map_err(|why| {
            let why = match why {
                ReadError::Damaged(what) => what.to_owned(),
                ReadError::Io(why) => why.to_string(),
                other => other.to_string(),
            };
            format!(
                "its members cannot be established: {why}. Nothing was changed. Start etcd again, \
                 save a snapshot, and restore that on all members"
            )
        })
    }
}

/// Summarizes etcd's log from `index` on. This takes no lock, so etcd may be running.
pub(crate) fn read_wal(wal_dir: &Path, index: u64) -> Result<WalSummary, String> {
    WalSummary::read(wal_dir, index).map_err(|why| {
        let why = match why {
            ReadError::Io(why) => why.to_string(),
            _ => "it is empty or damaged".to_owned(),
        };
        format!(
            "cannot read {}: {why}. Give this node the same --wal-dir as etcd, if any; if there is \
             only a database, run 'etcdutl snapshot restore' on it",
            wal_dir.display()
        )
    })
}

/// Returns the addresses in those URLs that a node can connect to.
pub(crate) fn addresses(urls: &[String]) -> impl Iterator<Item = Address> {
    urls.iter().filter_map(|url| {
        let address = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"))?;
        address.trim_end_matches('/').parse().ok()
    })
}

fn explain(error: ReadError) -> String {
    match error {
        ReadError::Io(why) => format!("cannot read {DATABASE}: {why}"),
        ReadError::Damaged(what) => format!(
            "{DATABASE} is damaged: {what}; replace this member with etcd, or restore a snapshot"
        ),
        other => other.to_string(),
    }
}
