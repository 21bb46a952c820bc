//! [`Database`]: the files of a stopped etcd member, which [`convert`] turns into those of a node.

mod convert;

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

use addresses::Address;
use etcd_file::{Member, ReadError, Reader, WalSummary};

pub(crate) use self::convert::{convert, is_unfinished};

/// etcd's database and its write-ahead log, in the data directory.
pub(crate) const DATABASE: &str = "member/snap/db";
pub(crate) const WAL: &str = "member/wal";

/// etcd's database. It is locked, so etcd cannot start on it. Errors are sentences.
pub(crate) struct Database {
    reader: Reader<File>,
    dir: PathBuf,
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
        let mut reader = Reader::open(file).map_err(explain)?;
        let applied_index = reader.applied_index().map_err(explain)?;
        Ok(Self { reader, dir: dir.to_owned(), applied_index })
    }

    pub(crate) fn wal(&self) -> Result<WalSummary, String> {
        WalSummary::read(&self.dir.join(WAL), self.applied_index).map_err(|why| {
            let why = match why {
                ReadError::Io(why) => why.to_string(),
                _ => "it is empty or damaged".to_owned(),
            };
            format!(
                "cannot read {WAL}: {why}. If etcd ran with --wal-dir, link that directory there; \
                 if there is only a database, run 'etcdutl snapshot restore' on it"
            )
        })
    }

    /// Returns the current revision. Reads all keys, so it finds damage too.
    pub(crate) fn revision(&mut self) -> Result<u64, String> {
        let mut revision = self.reader.compacted().map_err(explain)?.max(1);
        let read = self.reader.versions(|version| {
            revision = revision.max(version.revision);
            Ok(())
        });
        read.map(|()| revision).map_err(explain)
    }

    pub(crate) fn members(&mut self) -> Result<Vec<Member>, String> {
        if self.reader.is_corrupt().map_err(explain)? {
            return Err("etcd has raised the CORRUPT alarm, so its members may differ: replace \
                        the member that it names, and disarm it, before the takeover"
                .into());
        }
        self.reader.members().map_err(explain)
    }
}

/// Returns the address in the first peer URL of a member.
pub(crate) fn raft_address(member: &Member) -> Result<String, String> {
    first_address(&member.peer_urls).ok_or_else(|| {
        format!("the peer URLs of member {:x} are not supported: {:?}", member.id, member.peer_urls)
    })
}

fn first_address(urls: &[String]) -> Option<String> {
    let url = urls.first()?;
    let address = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"))?;
    address.trim_end_matches('/').parse::<Address>().ok().map(|it| it.to_string())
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
