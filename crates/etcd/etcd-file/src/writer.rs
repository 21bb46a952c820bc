//! [`Writer`]: writes a database file.

use std::io::{self, Seek, SeekFrom, Write};

use prost::Message;

use crate::auth::{self, Auth};
use crate::page::{BUCKET, FREE_PAGES, Meta, PAGE_BYTES, header};
use crate::record::{Lease, Shape, Version, revision_key};
use crate::tree::{Pages, Tree};

/// The pages before the data: two copies of the metadata, and the list of free pages, of which
/// there are none.
const FIRST_PAGES: usize = 3;
pub(crate) const FIRST_PAGES_BYTES: usize = FIRST_PAGES * PAGE_BYTES;
const FREE_PAGES_AT: u64 = 2;

/// The schema version that the file declares. etcd 3.6 introduced the field and rejects versions
/// above its own, later releases upgrade the file, and earlier ones ignore the field.
pub const STORAGE_VERSION: &str = "3.6.0";

/// What the file says of the store as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Totals {
    /// The oldest revision that can be read; 0 or 1 if nothing was compacted. The store's revision
    /// is this one, or that of the last version if it is later.
    pub compacted: u64,
    /// The index of the last log entry that the store has applied.
    pub applied_index: u64,
    /// The term of that entry.
    pub term: u64,
}

/// Writes a database file, version by version. Takes little memory, whatever the size of the file.
#[derive(Debug)]
pub struct Writer<W> {
    pages: Pages<W>,
    versions: Tree,
    last_revision: u64,
    auth: Auth,
}

impl<W: Write + Seek> Writer<W> {
    /// Begins a file. `out` must be empty.
    pub fn new(out: W) -> io::Result<Self> {
        let mut pages = Pages { out, next: 0 };
        for _ in 0..FIRST_PAGES {
            // A placeholder: the metadata is known only in `finish`.
            pages.write(vec![0; PAGE_BYTES])?;
        }
        Ok(Self { pages, versions: Tree::default(), last_revision: 1, auth: Auth::default() })
    }

    /// Adds a version of a key. Versions must come in the order of their revisions. After a
    /// compaction, the version that each key had at that revision comes first.
    pub fn add(&mut self, version: &Version<'_>) -> io::Result<()> {
        let (key, value) = version.encode();
        self.last_revision = version.revision;
        self.versions.push(0, &key, &value, &mut self.pages)
    }

    /// Adds zeros that take the space of a version.
    pub(crate) fn add_blank(&mut self, shape: Shape) -> io::Result<()> {
        let key = vec![0; shape.key_bytes as usize];
        let value = vec![0; shape.value_bytes as usize];
        self.last_revision = shape.revision;
        self.versions.push(0, &key, &value, &mut self.pages)
    }

    pub fn set_auth(&mut self, auth: Auth) {
        self.auth = auth;
    }

    /// Completes the file, and returns it with its length in bytes. The leases must come in the
    /// order of their ids.
    pub fn finish(
        mut self,
        totals: &Totals,
        leases: impl IntoIterator<Item = Lease>,
    ) -> io::Result<(W, u64)> {
        // etcdutl takes the revision from the last version, for `snapshot status` and as the base
        // of `--bump-revision`. A deletion of the empty key carries it, which no client can see.
        if self.last_revision < totals.compacted {
            self.add(&Version { revision: totals.compacted, sub: 0, key: &[], put: None })?;
        }

        let Self { mut pages, versions, auth, .. } = self;
        let versions = versions.finish(&mut pages)?;
        let leases = bucket(leases.into_iter().map(Lease::to_element), &mut pages)?;
        let meta = meta_bucket(totals, &mut pages)?;

        let auth_state = [
            (auth::ENABLED, vec![u8::from(auth.is_enabled)]),
            (auth::REVISION, auth.revision.max(1).to_be_bytes().to_vec()),
        ];
        let auth_state = bucket(auth_state, &mut pages)?;
        let roles = bucket(
            auth.roles.iter().map(|it| (it.name.as_bytes(), it.encode_to_vec())),
            &mut pages,
        )?;
        let users =
            bucket(auth.users.iter().map(|it| (it.name.as_bytes(), it.encode())), &mut pages)?;

        let empty = Tree::default().finish(&mut pages)?;
        // Every bucket that etcd has, in the order of their names.
        let buckets = [
            ("alarm", &empty),
            ("auth", &auth_state),
            ("authRoles", &roles),
            ("authUsers", &users),
            ("cluster", &empty),
            ("key", &versions),
            ("lease", &leases),
            ("members", &empty),
            ("members_removed", &empty),
            ("meta", &meta),
        ];
        let mut tree = Tree::default();
        for (name, bucket) in buckets {
            tree.push(BUCKET, name.as_bytes(), bucket, &mut pages)?;
        }
        let root = tree.finish_root(&mut pages)?;

        // The root is known now, so the placeholders at the start can be overwritten.
        let Pages { mut out, next } = pages;
        out.seek(SeekFrom::Start(0))?;
        for transaction in [0, 1] {
            let page_bytes = u32::try_from(PAGE_BYTES).unwrap_or(u32::MAX);
            let meta =
                Meta { page_bytes, root, free_pages: FREE_PAGES_AT, pages: next, transaction };
            out.write_all(&meta.encode())?;
        }
        out.write_all(&header(FREE_PAGES_AT, FREE_PAGES, 0, 0))?;

        let length_bytes = out.seek(SeekFrom::End(0))?;
        out.flush()?;
        Ok((out, length_bytes))
    }
}

/// Writes a bucket with these pairs, which must be in the order of their keys.
fn bucket(
    pairs: impl IntoIterator<Item = (impl AsRef<[u8]>, Vec<u8>)>,
    pages: &mut Pages<impl Write>,
) -> io::Result<Vec<u8>> {
    let mut tree = Tree::default();
    for (key, value) in pairs {
        tree.push(0, key.as_ref(), &value, pages)?;
    }
    tree.finish(pages)
}

fn meta_bucket(totals: &Totals, pages: &mut Pages<impl Write>) -> io::Result<Vec<u8>> {
    let Totals { compacted, applied_index, term } = *totals;
    let compacted_at = revision_key(compacted, 0);
    let mut tree = Tree::default();

    // Without a storage version, as after `etcdutl migrate` to 3.5, etcd takes a file that lacks
    // this field or the term for one of 3.4. The content is unused: a restore names new members.
    tree.push(0, b"confState", b"{}", pages)?;
    tree.push(0, b"consistent_index", &applied_index.max(1).to_be_bytes(), pages)?;
    if compacted > 1 {
        tree.push(0, b"finishedCompactRev", &compacted_at, pages)?;
        tree.push(0, b"scheduledCompactRev", &compacted_at, pages)?;
    }
    tree.push(0, b"storageVersion", STORAGE_VERSION.as_bytes(), pages)?;
    tree.push(0, b"term", &term.max(1).to_be_bytes(), pages)?;
    tree.finish(pages)
}
