//! One page of the file, as bytes. All numbers are little-endian.
//!
//! ```text
//! offset  size  what
//!      0     8  the number of the page
//!      8     2  its kind: 1 branch, 2 leaf, 4 meta, 16 free pages
//!     10     2  the number of its elements
//!     12     4  the number of overflow pages that follow
//!     16    16  each element. Leaf: kind (4), key offset (4), key length (4), value length (4).
//!               Branch: key offset (4), key length (4), child page (8)
//!            -  the keys, in a leaf each with its value
//! ```
//!
//! The offset of a key is relative to the start of its element.

/// The size of the pages that are written. A file says which size it has.
pub(crate) const PAGE_BYTES: usize = 4096;

pub(crate) const HEADER_BYTES: usize = 16;
pub(crate) const ELEMENT_BYTES: usize = 16;

pub(crate) const BRANCH: u16 = 1;
pub(crate) const LEAF: u16 = 2;
pub(crate) const META: u16 = 4;
pub(crate) const FREE_PAGES: u16 = 16;

/// The kind of a leaf's element whose value is a bucket.
pub(crate) const BUCKET: u32 = 1;

const MAGIC: u32 = 0xED0C_DAED;
const FORMAT: u32 = 2;

/// The length of the metadata before its checksum.
const META_BYTES: usize = 56;

/// The metadata of a file. There are two copies, on the first two pages; the later one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Meta {
    pub(crate) page_bytes: u32,
    /// The root page of the bucket that contains all other buckets.
    pub(crate) root: u64,
    /// The page that lists the free pages.
    pub(crate) free_pages: u64,
    pub(crate) pages: u64,
    pub(crate) transaction: u64,
}

impl Meta {
    /// Returns the page with the metadata.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut page = header(self.transaction % 2, META, 0, 0);
        for number in [MAGIC, FORMAT, self.page_bytes, 0] {
            page.extend_from_slice(&number.to_le_bytes());
        }
        for number in [self.root, 0, self.free_pages, self.pages, self.transaction] {
            page.extend_from_slice(&number.to_le_bytes());
        }

        let checksum = fnv_1a(&page[HEADER_BYTES..]);
        page.extend_from_slice(&checksum.to_le_bytes());
        page.resize(PAGE_BYTES, 0);
        page
    }

    /// Decodes a page that may have metadata.
    pub(crate) fn decode(page: &[u8]) -> Option<Self> {
        let meta = page.get(HEADER_BYTES..HEADER_BYTES + META_BYTES + 8)?;
        let is_valid = number_32(meta, 0)? == MAGIC
            && number_32(meta, 4)? == FORMAT
            && number_64(meta, META_BYTES)? == fnv_1a(&meta[..META_BYTES]);
        if !is_valid {
            return None;
        }

        Some(Self {
            page_bytes: number_32(meta, 8)?,
            root: number_64(meta, 16)?,
            free_pages: number_64(meta, 32)?,
            pages: number_64(meta, 40)?,
            transaction: number_64(meta, 48)?,
        })
    }
}

/// Returns whether a file that starts with these bytes is an etcd database or snapshot, intact or
/// not. The first 32 bytes are enough.
pub fn is_database(start: &[u8]) -> bool {
    number_32(start, HEADER_BYTES) == Some(MAGIC)
}

pub(crate) fn header(id: u64, kind: u16, count: u16, overflow: u32) -> Vec<u8> {
    let mut page = Vec::with_capacity(PAGE_BYTES);
    page.extend_from_slice(&id.to_le_bytes());
    page.extend_from_slice(&kind.to_le_bytes());
    page.extend_from_slice(&count.to_le_bytes());
    page.extend_from_slice(&overflow.to_le_bytes());
    page
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Element<'a> {
    Leaf { kind: u32, key: &'a [u8], value: &'a [u8] },
    Branch { key: &'a [u8], page: u64 },
}

/// Collects the elements of a page, in the order of their keys.
#[derive(Debug, Default)]
pub(crate) struct PageBuilder {
    /// The elements. Their key offsets depend on the final count, so `take` fills them in.
    elements: Vec<[u8; ELEMENT_BYTES]>,
    /// Where each key starts in `data`.
    key_starts: Vec<usize>,
    data: Vec<u8>,
    first_key: Vec<u8>,
    is_branch: bool,
}

impl PageBuilder {
    /// Returns whether an element fits whose key and value have this size. Any element fits into
    /// an empty page, which then gets overflow pages.
    pub(crate) fn fits(&self, bytes: usize) -> bool {
        self.elements.is_empty() || self.size_bytes() + ELEMENT_BYTES + bytes <= PAGE_BYTES
    }

    pub(crate) fn push(&mut self, element: Element<'_>) {
        self.key_starts.push(self.data.len());

        let mut bytes = [0; ELEMENT_BYTES];
        let (key, value) = match element {
            Element::Leaf { kind, key, value } => {
                bytes[..4].copy_from_slice(&kind.to_le_bytes());
                bytes[8..12].copy_from_slice(&length(key).to_le_bytes());
                bytes[12..].copy_from_slice(&length(value).to_le_bytes());
                (key, value)
            }
            Element::Branch { key, page } => {
                self.is_branch = true;
                bytes[4..8].copy_from_slice(&length(key).to_le_bytes());
                bytes[8..].copy_from_slice(&page.to_le_bytes());
                (key, [].as_slice())
            }
        };

        if self.elements.is_empty() {
            self.first_key = key.to_vec();
        }
        self.elements.push(bytes);
        self.data.extend_from_slice(key);
        self.data.extend_from_slice(value);
    }

    /// Removes the last element of a branch page. Returns its key and its child page.
    pub(crate) fn pop_child(&mut self) -> Option<(Vec<u8>, u64)> {
        let element = self.elements.pop()?;
        let key_start = self.key_starts.pop()?;
        Some((self.data.split_off(key_start), number_64(&element, 8)?))
    }

    pub(crate) fn size_bytes(&self) -> usize {
        HEADER_BYTES + self.elements.len() * ELEMENT_BYTES + self.data.len()
    }

    /// Returns the page without padding, and its first key. The builder is empty afterwards.
    pub(crate) fn take(&mut self, id: u64) -> (Vec<u8>, Vec<u8>) {
        let Self { mut elements, key_starts, data, first_key, is_branch } = std::mem::take(self);

        // Between an element and its key lie the remaining elements, and the earlier keys' data.
        let count = elements.len();
        let offset_field = if is_branch { 0 } else { 4 };
        for (index, (element, key_start)) in elements.iter_mut().zip(key_starts).enumerate() {
            let key_offset = (count - index) * ELEMENT_BYTES + key_start;
            let bytes = u32::try_from(key_offset).unwrap_or(u32::MAX).to_le_bytes();
            element[offset_field..offset_field + 4].copy_from_slice(&bytes);
        }

        let size_bytes = HEADER_BYTES + count * ELEMENT_BYTES + data.len();
        let overflow_pages = u32::try_from(size_bytes.div_ceil(PAGE_BYTES) - 1).unwrap_or(u32::MAX);
        // A page has fewer elements than bytes.
        let count = u16::try_from(count).unwrap_or(u16::MAX);

        let mut page = header(id, if is_branch { BRANCH } else { LEAF }, count, overflow_pages);
        page.reserve_exact(size_bytes.next_multiple_of(PAGE_BYTES) - page.len());
        page.extend(elements.iter().flatten());
        page.extend_from_slice(&data);
        (page, first_key)
    }
}

/// Returns element `at` of a page of this kind, if it lies within the page.
pub(crate) fn element(page: &[u8], kind: u16, at: usize) -> Option<Element<'_>> {
    let start = HEADER_BYTES + at * ELEMENT_BYTES;
    let fields = page.get(start..start + ELEMENT_BYTES)?;
    let slice = |offset: u32, length: u32| {
        let from = start.checked_add(offset as usize)?;
        page.get(from..from.checked_add(length as usize)?)
    };

    if kind == BRANCH {
        let key_offset = number_32(fields, 0)?;
        let key_length = number_32(fields, 4)?;
        let child = number_64(fields, 8)?;
        return Some(Element::Branch { key: slice(key_offset, key_length)?, page: child });
    }

    let kind = number_32(fields, 0)?;
    let key_offset = number_32(fields, 4)?;
    let key_length = number_32(fields, 8)?;
    let value_length = number_32(fields, 12)?;

    let key = slice(key_offset, key_length)?;
    let value = slice(key_offset.checked_add(key_length)?, value_length)?;
    Some(Element::Leaf { kind, key, value })
}

pub(crate) fn number_16(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

pub(crate) fn number_32(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

pub(crate) fn number_64(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// Keys and values are shorter than 4 GiB: etcd and this store limit them to a few mebibytes.
fn length(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).unwrap_or(u32::MAX)
}

/// The hash with which bbolt checks its metadata.
fn fnv_1a(bytes: &[u8]) -> u64 {
    const BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0000_0100_0000_01b3;
    bytes.iter().fold(BASIS, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(PRIME))
}
