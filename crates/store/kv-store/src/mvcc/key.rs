//! A key as the index holds it.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;

/// The longest key that the index stores inline. A [`Key`] takes three words with it.
const SHORT_BYTES: usize = 22;

/// What a key takes in memory if it is short: its entry in a leaf that is two thirds full, its
/// history, and the place of its record.
const INDEXED_BYTES: u64 = 48 + 64 + 8;

/// The bytes of a key, in byte order.
///
/// A lookup compares a key with some twenty others. Short keys are stored inline, so only long ones
/// cost an allocation, and a cache miss for each comparison.
#[derive(Clone)]
pub(crate) struct Key(Repr);

#[derive(Clone)]
enum Repr {
    /// The first `len` of `bytes`.
    Short {
        len: u8,
        bytes: [u8; SHORT_BYTES],
    },
    Long(Box<[u8]>),
}

impl Key {
    /// Returns what a key takes in memory with its latest version, approximately.
    pub(crate) fn memory_bytes(key: &[u8]) -> u64 {
        INDEXED_BYTES + Self::heap_bytes(key)
    }

    /// Returns what each copy of a key allocates, with the allocator's header and alignment.
    pub(crate) fn heap_bytes(key: &[u8]) -> u64 {
        if key.len() > SHORT_BYTES { (key.len() as u64 + 8).next_multiple_of(16) } else { 0 }
    }

    pub(crate) fn as_slice(&self) -> &[u8] {
        match &self.0 {
            Repr::Short { len, bytes } => &bytes[..usize::from(*len)],
            Repr::Long(bytes) => bytes,
        }
    }

    /// Moves the key out and leaves an empty one.
    pub(crate) fn take(&mut self) -> Self {
        std::mem::replace(self, Self(Repr::Short { len: 0, bytes: [0; SHORT_BYTES] }))
    }

    #[inline]
    fn head(&self) -> Head {
        match &self.0 {
            Repr::Short { bytes, .. } => head(bytes),
            // A long key is longer than a head, so the fallback is never used.
            Repr::Long(bytes) => bytes.first_chunk().map_or((u128::MAX, u64::MAX), head),
        }
    }
}

impl From<&[u8]> for Key {
    fn from(key: &[u8]) -> Self {
        let mut bytes = [0; SHORT_BYTES];
        match (u8::try_from(key.len()), bytes.get_mut(..key.len())) {
            (Ok(len), Some(place)) => {
                place.copy_from_slice(key);
                Self(Repr::Short { len, bytes })
            }
            _ => Self(Repr::Long(key.into())),
        }
    }
}

/// Lets maps be searched for bytes. Their order is that of the keys.
impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        self.as_slice()
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.as_slice() == other.as_slice()
    }
}

impl Eq for Key {}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Self) -> Ordering {
        self.head().cmp(&other.head()).then_with(|| self.as_slice().cmp(other.as_slice()))
    }
}

/// A key to search for, prepared for many comparisons.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SearchKey<'a> {
    head: Head,
    key: &'a [u8],
}

impl<'a> SearchKey<'a> {
    pub(crate) fn new(key: &'a [u8]) -> Self {
        let mut bytes = [0; SHORT_BYTES];
        let shared = key.len().min(SHORT_BYTES);
        bytes[..shared].copy_from_slice(&key[..shared]);
        Self { head: head(&bytes), key }
    }

    /// Compares it with a key of the index.
    #[inline]
    pub(crate) fn cmp_to(&self, key: &Key) -> Ordering {
        self.head.cmp(&key.head()).then_with(|| self.key.cmp(key.as_slice()))
    }

    /// A hash of one byte, which differs for most keys, also for those with a common prefix or
    /// suffix.
    pub(crate) fn tag(&self) -> u8 {
        const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;

        let high = (self.head.0 >> 64) as u64;
        let low = self.head.0 & u128::from(u64::MAX);
        let head = high.rotate_left(21) ^ self.head.1.rotate_left(43);
        let mut folded = head ^ u64::try_from(low).unwrap_or_default();

        // The keys of Kubernetes share far more than their head, and may differ anywhere behind it.
        if let Some((_, rest @ [_, ..])) = self.key.split_at_checked(SHORT_BYTES) {
            for word in rest.as_chunks::<8>().0.iter().chain(self.key.last_chunk()) {
                folded = folded.wrapping_mul(SPREAD).rotate_left(29) ^ u64::from_be_bytes(*word);
            }
        }

        // Only the highest byte of a product depends on all bits.
        folded.wrapping_mul(SPREAD).to_be_bytes()[0]
    }

    pub(crate) fn is_at_or_after(&self, key: &Key) -> bool {
        self.cmp_to(key) != Ordering::Less
    }
}

/// The first [`SHORT_BYTES`] of a key as two numbers, padded with zeros. Heads that differ have the
/// order of their keys. Keys with equal heads may still differ.
type Head = (u128, u64);

fn head(bytes: &[u8; SHORT_BYTES]) -> Head {
    let mut rest = [0; 8];
    rest[..SHORT_BYTES - 16].copy_from_slice(&bytes[16..]);
    let first = bytes.first_chunk().copied().map_or(0, u128::from_be_bytes);
    (first, u64::from_be_bytes(rest))
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.as_slice().escape_ascii())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_of_every_length_come_back_and_keep_their_order() {
        let bytes: Vec<u8> = (0..64).collect();
        for length in 0..64 {
            let key = Key::from(&bytes[..length]);
            let longer = Key::from(&bytes[..=length]);
            assert_eq!(key.as_slice(), &bytes[..length]);
            assert!(key < longer && key == key.clone());
            let other = Key::from([&bytes[..length], &[0xff]].concat().as_slice());
            assert!(longer < other, "the last byte decides");
        }
    }

    #[test]
    fn a_search_key_compares_with_keys_as_its_bytes_do() {
        let pieces: [&[u8]; 7] = [b"", b"\0", b"\0\0", b"a", b"a\0", b"b", b"\xff"];
        let starts = [0, 1, 7, 15, 16, 20, 21, 22, 23, 40].map(|length| vec![b'k'; length]);
        let keys: Vec<_> =
            starts.iter().flat_map(|start| pieces.map(|end| [start, end].concat())).collect();
        for (search_key, key) in
            keys.iter().flat_map(|key| keys.iter().map(move |other| (key, other)))
        {
            let order = SearchKey::new(search_key).cmp_to(&Key::from(key.as_slice()));
            assert_eq!(order, search_key.cmp(key), "{search_key:?} and {key:?}");
        }
    }

    #[test]
    fn a_key_takes_three_words() {
        assert_eq!(size_of::<Key>(), 24);
        assert_eq!(size_of::<Option<Key>>(), 24);
    }
}
