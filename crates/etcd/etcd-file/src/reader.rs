//! [`Reader`]: reads a database file.

use std::io::{self, Read, Seek, SeekFrom};

use kv_proto::admin::Alarm;
use prost::Message;

use crate::auth::{self, Auth, Role, User};
use crate::checksum::{CHECKSUM_BYTES, checksum};
use crate::member::Member;
use crate::messages::{AlarmMember, KeyValue};
use crate::page::{
    BRANCH, BUCKET, Element, HEADER_BYTES, LEAF, Meta, element, number_16, number_32, number_64,
};
use crate::record::{Lease, Version, parse_revision};

/// The sizes of pages that bbolt uses: those of memory pages, on any processor.
const PAGE_SIZES: std::ops::RangeInclusive<u32> = 512..=64 << 10;

/// The maximum depth of a tree. Even with pages of 512 bytes, this is enough for any file.
const MAX_LEVELS: usize = 32;

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    #[error("the snapshot cannot be read: {0}")]
    Io(#[from] io::Error),
    /// The file is not an etcd database, or is damaged.
    #[error("this is not a valid etcd snapshot: {0}; save it again")]
    Damaged(&'static str),
}

/// Takes the key and the value of an element.
type TakePair<'a, E> = dyn FnMut(&[u8], &[u8]) -> Result<(), E> + 'a;

/// Takes the kind, the key and the value of a leaf's element.
type TakeElement<'a, E> = dyn FnMut(u32, &[u8], &[u8]) -> Result<(), E> + 'a;

/// Reads a database file, or a snapshot that `etcdctl` saved.
#[derive(Debug)]
pub struct Reader<R> {
    from: R,
    meta: Meta,
    has_checksum: bool,
}

/// The location of a bucket, according to its value in the root bucket.
enum Bucket {
    Missing,
    /// The page is part of the value.
    Inline(Vec<u8>),
    /// The number of the bucket's root page.
    At(u64),
}

/// Which leaves of a tree are read.
#[derive(Clone, Copy)]
enum Leaves {
    All,
    Last,
}

impl<R: Read + Seek> Reader<R> {
    /// Opens a file. A file with a checksum is read once in full, and verified.
    pub fn open(mut from: R) -> Result<Self, ReadError> {
        let length_bytes = from.seek(SeekFrom::End(0))?;
        let checksum_bytes = CHECKSUM_BYTES as u64;
        let has_checksum = length_bytes % 512 == checksum_bytes;

        let database_bytes = if has_checksum {
            from.seek(SeekFrom::Start(0))?;
            let database_bytes = length_bytes - checksum_bytes;
            let found = checksum((&mut from).take(database_bytes))?;
            let mut expected = [0; CHECKSUM_BYTES];
            from.read_exact(&mut expected)?;
            if found != expected {
                return Err(ReadError::Damaged("its checksum does not match"));
            }
            database_bytes
        } else {
            length_bytes
        };

        let meta = Self::find_meta(&mut from)?;

        // Only its length shows that a file has a checksum. A snapshot that lost or gained a few
        // bytes must not pass for a member's database, which has none.
        let page_bytes = u64::from(meta.page_bytes);
        if database_bytes % page_bytes != 0 || database_bytes / page_bytes < meta.pages {
            return Err(ReadError::Damaged("it is truncated or has extra bytes at its end"));
        }

        Ok(Self { from, meta, has_checksum })
    }

    /// Returns whether a checksum has verified the file. A member's database file has none.
    pub fn has_checksum(&self) -> bool {
        self.has_checksum
    }

    /// Returns the newer copy of the metadata.
    ///
    /// The offset of the second copy is the page size. The first copy, which records that size, may
    /// be damaged, so every possible size is tried.
    fn find_meta(from: &mut R) -> Result<Meta, ReadError> {
        let mut found: Option<Meta> = None;
        let sizes = (9..=16).map(|shift| 1_u64 << shift);
        for offset in std::iter::once(0).chain(sizes) {
            let mut page = Vec::new();
            from.seek(SeekFrom::Start(offset))?;
            from.take(128).read_to_end(&mut page)?;
            let Some(meta) = Meta::decode(&page) else { continue };

            let is_possible =
                PAGE_SIZES.contains(&meta.page_bytes) && meta.page_bytes.is_power_of_two();
            let is_in_place = offset == 0 || offset == u64::from(meta.page_bytes);
            let is_later = found.is_none_or(|found| found.transaction < meta.transaction);
            if is_possible && is_in_place && is_later {
                found = Some(meta);
            }
        }

        found.ok_or(ReadError::Damaged("it has no database header"))
    }

    /// Returns the oldest revision that can be read; 0 if nothing was compacted.
    pub fn compacted(&mut self) -> Result<u64, ReadError> {
        let mut compacted = 0;
        self.for_each::<ReadError>(b"meta", &mut |key, value| {
            if matches!(key, b"finishedCompactRev" | b"scheduledCompactRev") {
                let revision = parse_revision(value);
                let (revision, ..) =
                    revision.ok_or(ReadError::Damaged("invalid compaction record"))?;
                compacted = compacted.max(revision);
            }
            Ok(())
        })?;
        Ok(compacted)
    }

    /// Returns true if `etcdutl snapshot restore --bump-revision` has raised the revision, and no
    /// server has run on the database since.
    pub fn is_bumped(&mut self) -> Result<bool, ReadError> {
        let mut finished = 0;
        self.for_each::<ReadError>(b"meta", &mut |key, value| {
            if let (b"finishedCompactRev", Some((revision, ..))) = (key, parse_revision(value)) {
                finished = revision;
            }
            Ok(())
        })?;

        // The command adds a record without a key, and schedules a compaction up to it. The record
        // may be the last one for long, but a server finishes the compaction at its start.
        let mut marker = None;
        let mut pair = KeyValue::default();
        self.for_each_in::<ReadError>(b"key", Leaves::Last, &mut |key, value| {
            let version = Version::decode(key, value, &mut pair).filter(|it| it.key.is_empty());
            marker = version.map(|it| it.revision);
            Ok(())
        })?;

        let scheduled = self.compacted()?;
        Ok(marker == Some(scheduled) && finished < scheduled)
    }

    /// Returns the index of the last log entry that the database has: etcd's consistent index.
    pub fn applied_index(&mut self) -> Result<u64, ReadError> {
        let mut index = 0;
        self.for_each::<ReadError>(b"meta", &mut |key, value| {
            if let (b"consistent_index", Ok(bytes)) = (key, value.try_into()) {
                index = u64::from_be_bytes(bytes);
            }
            Ok(())
        })?;
        Ok(index)
    }

    /// Returns the members, if a cluster of etcd 3.6 or later has written the database. Otherwise
    /// its list may be outdated: see [`members_of_log`](crate::members_of_log).
    pub fn members(&mut self) -> Result<Option<Vec<Member>>, ReadError> {
        let mut version = Vec::<u32>::new();
        self.for_each::<ReadError>(b"cluster", &mut |key, value| {
            if let (b"clusterVersion", Ok(text)) = (key, str::from_utf8(value)) {
                version = text.split('.').map_while(|part| part.parse().ok()).collect();
            }
            Ok(())
        })?;
        if version < vec![3, 6] {
            return Ok(None);
        }

        let mut members = Vec::new();
        self.for_each::<ReadError>(b"members", &mut |_, value| {
            members.push(Member::decode(value).ok_or(ReadError::Damaged("invalid member record"))?);
            Ok(())
        })?;
        Ok(Some(members))
    }

    /// Returns the alarms that are raised, each with the member that it names.
    pub fn alarms(&mut self) -> Result<Vec<(Alarm, u64)>, ReadError> {
        let mut alarms = Vec::new();
        self.for_each::<ReadError>(b"alarm", &mut |key, _| {
            let raised =
                AlarmMember::decode(key).or(Err(ReadError::Damaged("invalid alarm record")))?;
            let kind = match raised.alarm {
                1 => Alarm::NoSpace,
                2 => Alarm::Corrupt,
                _ => return Ok(()),
            };
            alarms.push((kind, raised.member_id));
            Ok(())
        })?;
        Ok(alarms)
    }

    /// Calls `take` with every version of every key, in the order of their revisions.
    pub fn versions<E: From<ReadError>>(
        &mut self,
        mut take: impl FnMut(&Version<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut pair = KeyValue::default();
        self.for_each(b"key", &mut |key, value| {
            let version = Version::decode(key, value, &mut pair);
            take(&version.ok_or(ReadError::Damaged("invalid key version"))?)
        })
    }

    /// Returns the revision of the last version, or 0 if there is none. Reads only a few pages.
    pub fn last_revision(&mut self) -> Result<u64, ReadError> {
        // bbolt removes an empty leaf when it commits, so the last leaf has the last version.
        let mut revision = 0;
        let mut pair = KeyValue::default();
        self.for_each_in::<ReadError>(b"key", Leaves::Last, &mut |key, value| {
            let version = Version::decode(key, value, &mut pair);
            revision = version.ok_or(ReadError::Damaged("invalid key version"))?.revision;
            Ok(())
        })?;
        Ok(revision)
    }

    /// Returns all leases, in the order of their ids.
    pub fn leases(&mut self) -> Result<Vec<Lease>, ReadError> {
        let mut leases = Vec::new();
        self.for_each(b"lease", &mut |_, value| {
            leases.push(Lease::decode(value).or(Err(ReadError::Damaged("invalid lease record")))?);
            Ok::<_, ReadError>(())
        })?;
        Ok(leases)
    }

    pub fn auth(&mut self) -> Result<Auth, ReadError> {
        let mut all = Auth::default();
        self.for_each::<ReadError>(b"auth", &mut |key, value| {
            match (key, value.try_into()) {
                (auth::ENABLED, _) => all.is_enabled = value == [1],
                (auth::REVISION, Ok(bytes)) => all.revision = u64::from_be_bytes(bytes),
                _ => {}
            }
            Ok(())
        })?;

        self.for_each::<ReadError>(b"authUsers", &mut |_, value| {
            all.users.push(User::decode(value).ok_or(ReadError::Damaged("invalid user record"))?);
            Ok(())
        })?;

        self.for_each::<ReadError>(b"authRoles", &mut |_, value| {
            all.roles.push(Role::decode(value).or(Err(ReadError::Damaged("invalid role record")))?);
            Ok(())
        })?;
        Ok(all)
    }

    /// Calls `take` with the keys and values of a bucket, in order.
    fn for_each<E: From<ReadError>>(
        &mut self,
        name: &[u8],
        take: &mut TakePair<'_, E>,
    ) -> Result<(), E> {
        self.for_each_in(name, Leaves::All, take)
    }

    fn for_each_in<E: From<ReadError>>(
        &mut self,
        name: &[u8],
        leaves: Leaves,
        take: &mut TakePair<'_, E>,
    ) -> Result<(), E> {
        let mut bucket = Bucket::Missing;
        let root = self.meta.root;
        self.walk(root, Leaves::All, &mut |kind, key, value| {
            if kind == BUCKET && key == name {
                let root = number_64(value, 0).ok_or(ReadError::Damaged("invalid bucket"))?;
                bucket = match value.get(HEADER_BYTES..) {
                    Some(page) if root == 0 => Bucket::Inline(page.to_vec()),
                    _ => Bucket::At(root),
                };
            }
            Ok::<_, ReadError>(())
        })?;

        match bucket {
            Bucket::Missing => Ok(()),
            Bucket::Inline(page) => visit(&page, &mut |element| match element {
                Element::Leaf { key, value, .. } => take(key, value),
                Element::Branch { .. } => {
                    Err(ReadError::Damaged("a branch page where a leaf was expected").into())
                }
            }),
            Bucket::At(root) => self.walk(root, leaves, &mut |_, key, value| take(key, value)),
        }
    }

    /// Calls `take` with the elements of the leaves below a page, in order.
    fn walk<E: From<ReadError>>(
        &mut self,
        root: u64,
        leaves: Leaves,
        take: &mut TakeElement<'_, E>,
    ) -> Result<(), E> {
        // A stack of the pages to visit, each with its level.
        let mut waiting = vec![(root, 0)];
        // In an intact file, no page is reached twice. A cycle in a damaged one must not keep the
        // reader busy for ever.
        let mut left = self.meta.pages;
        let mut buffer = Vec::new();

        while let Some((id, level)) = waiting.pop() {
            left = left.checked_sub(1).ok_or(ReadError::Damaged("its pages form a cycle"))?;
            let page = self.page(id, &mut buffer)?;

            let mut below = Vec::new();
            visit(page, &mut |element| match element {
                Element::Leaf { kind, key, value } => take(kind, key, value),
                Element::Branch { page, .. } if level < MAX_LEVELS => {
                    below.push((page, level + 1));
                    Ok(())
                }
                Element::Branch { .. } => Err(ReadError::Damaged("its tree is too deep").into()),
            })?;
            match leaves {
                Leaves::All => waiting.extend(below.into_iter().rev()),
                Leaves::Last => waiting.extend(below.pop()),
            }
        }
        Ok(())
    }

    /// Reads a page and its overflow pages. The buffer only grows, so that it is zeroed only once.
    fn page<'b>(&mut self, id: u64, buffer: &'b mut Vec<u8>) -> Result<&'b [u8], ReadError> {
        const OUTSIDE: ReadError = ReadError::Damaged("a page lies outside the file");
        if id >= self.meta.pages {
            return Err(OUTSIDE);
        }

        // `open` has checked that the file has all pages.
        let page_bytes = self.meta.page_bytes as usize;
        buffer.resize(buffer.len().max(page_bytes), 0);
        self.from.seek(SeekFrom::Start(id * u64::from(self.meta.page_bytes)))?;
        self.from.read_exact(&mut buffer[..page_bytes])?;

        let overflow_pages = number_32(buffer, 12).ok_or(OUTSIDE)?;
        if number_64(buffer, 0) != Some(id) {
            return Err(ReadError::Damaged("a page has the wrong page number"));
        }
        if u64::from(overflow_pages) >= self.meta.pages - id {
            return Err(OUTSIDE);
        }

        let end = (overflow_pages as usize + 1) * page_bytes;
        buffer.resize(buffer.len().max(end), 0);
        self.from.read_exact(&mut buffer[page_bytes..end])?;
        Ok(&buffer[..end])
    }
}

/// Calls `take` with the elements of a page.
fn visit<E: From<ReadError>>(
    page: &[u8],
    take: &mut dyn FnMut(Element<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let (Some(kind @ (BRANCH | LEAF)), Some(count)) = (number_16(page, 8), number_16(page, 10))
    else {
        return Err(ReadError::Damaged("a page has an unexpected type").into());
    };

    for at in 0..usize::from(count) {
        let element = element(page, kind, at);
        take(element.ok_or(ReadError::Damaged("an element lies outside its page"))?)?;
    }
    Ok(())
}
