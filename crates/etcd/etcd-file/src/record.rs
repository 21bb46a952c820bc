//! The content of the buckets: versions of keys, and leases, as etcd encodes them.
//!
//! The values are the protobuf messages `mvccpb.KeyValue` and `leasepb.Lease`.

use prost::{Message, length_delimiter_len};

use crate::messages::KeyValue;

/// One version of a key, or its deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version<'a> {
    /// The revision that made the change.
    pub revision: u64,
    /// The index of the change within that revision.
    pub sub: u64,
    /// The key. It is empty in a deletion that only marks the revision of the store.
    pub key: &'a [u8],
    /// `None` for a deletion.
    pub put: Option<Put<'a>>,
}

/// The value and the metadata of a version that is not a deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Put<'a> {
    pub create_revision: u64,
    /// The number of puts since the key was created, including the first.
    pub version: u64,
    pub value: &'a [u8],
    /// The lease of the key; 0 without one.
    pub lease: u64,
}

/// The properties of a version that decide the layout of a file.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    pub(crate) revision: u64,
    /// The lengths of the key and the value in the bucket `key`.
    pub(crate) key_bytes: u32,
    pub(crate) value_bytes: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Lease {
    #[prost(uint64, tag = 1)]
    pub id: u64,
    #[prost(uint64, tag = 2)]
    pub ttl_seconds: u64,
}

/// The length of the key of a version; a deletion has one byte more.
pub(crate) const REVISION_BYTES: usize = 17;

/// The last byte of the key of a deletion.
const TOMBSTONE: u8 = b't';

const SEPARATOR: u8 = b'_';

/// Returns a revision as a key of the bucket `key`.
pub(crate) fn revision_key(revision: u64, sub: u64) -> [u8; REVISION_BYTES] {
    let mut key = [SEPARATOR; REVISION_BYTES];
    key[..8].copy_from_slice(&revision.to_be_bytes());
    key[9..].copy_from_slice(&sub.to_be_bytes());
    key
}

/// Decodes a key of the bucket `key`: the revision, the index within it, and whether it is a
/// deletion.
pub(crate) fn parse_revision(key: &[u8]) -> Option<(u64, u64, bool)> {
    let (revision, rest) = key.split_first_chunk()?;
    let (&SEPARATOR, rest) = rest.split_first()? else { return None };
    let (sub, rest) = rest.split_first_chunk()?;
    let is_deletion = match rest {
        [] => false,
        [TOMBSTONE] => true,
        _ => return None,
    };
    Some((u64::from_be_bytes(*revision), u64::from_be_bytes(*sub), is_deletion))
}

impl<'a> Version<'a> {
    /// Returns the shape of this version with a value of `value_bytes`, in place of its own.
    pub fn shape(&self, value_bytes: usize) -> Shape {
        let put = self.put.map(|put| Put { value: &[], ..put });
        let (key, metadata) = Self { put, ..*self }.encode();

        // The field has a tag of one byte and a length. An empty one is omitted.
        let field_bytes = match value_bytes {
            0 => 0,
            _ => 1 + length_delimiter_len(value_bytes) + value_bytes,
        };

        // A version fits into one request.
        let length = |bytes| u32::try_from(bytes).unwrap_or(u32::MAX);
        Shape {
            revision: self.revision,
            key_bytes: length(key.len()),
            value_bytes: length(metadata.len() + field_bytes),
        }
    }

    /// Returns the key and the value in the bucket `key`.
    pub(crate) fn encode(&self) -> (Vec<u8>, Vec<u8>) {
        let mut key = revision_key(self.revision, self.sub).to_vec();
        let mut pair = KeyValue { key: self.key.to_vec(), ..KeyValue::default() };
        match &self.put {
            None => key.push(TOMBSTONE),
            Some(put) => {
                pair.create_revision = put.create_revision;
                pair.mod_revision = self.revision;
                pair.version = put.version;
                pair.value = put.value.to_vec();
                pair.lease = put.lease;
            }
        }
        (key, pair.encode_to_vec())
    }

    /// Decodes a version into `pair`, whose buffers can serve many versions in turn. Returns `None`
    /// if the version is damaged.
    pub(crate) fn decode(key: &[u8], value: &[u8], pair: &'a mut KeyValue) -> Option<Self> {
        let (revision, sub, is_deletion) = parse_revision(key)?;
        pair.clear();
        pair.merge(value).ok()?;

        // `etcdutl snapshot restore --bump-revision` leaves an empty record at the new revision,
        // and compactions keep it as if it were a key.
        let is_put = !is_deletion && !value.is_empty();
        let KeyValue { create_revision, version, lease, .. } = *pair;
        let put = Put { create_revision, version, value: &pair.value, lease };
        Some(Self { revision, sub, key: &pair.key, put: is_put.then_some(put) })
    }
}

impl Lease {
    /// Returns the key and the value in the bucket `lease`.
    pub(crate) fn to_element(self) -> (Vec<u8>, Vec<u8>) {
        (self.id.to_be_bytes().to_vec(), self.encode_to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_and_leases_come_back_and_have_the_bytes_of_etcd() {
        let pair = &mut KeyValue::default();
        let put = Put { create_revision: 2, version: 300, value: b"v", lease: u64::MAX };
        let version = Version { revision: 4, sub: 1, key: b"k", put: Some(put) };
        let (key, value) = version.encode();
        assert_eq!(key, *b"\0\0\0\0\0\0\0\x04_\0\0\0\0\0\0\0\x01");
        let lease = b"\x30\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01";
        assert_eq!(value, [b"\x0a\x01k\x10\x02\x18\x04\x20\xac\x02\x2a\x01v", &lease[..]].concat());
        assert_eq!(Version::decode(&key, &value, pair), Some(version));

        let deletion = Version { put: None, ..version };
        let (key, value) = deletion.encode();
        assert_eq!((key[REVISION_BYTES], &*value), (b't', b"\x0a\x01k".as_slice()));
        assert_eq!(Version::decode(&key, &value, pair), Some(deletion));

        let lease = Lease { id: 7, ttl_seconds: 60 };
        let (_, value) = lease.to_element();
        assert_eq!(value, b"\x08\x07\x10\x3c");
        assert_eq!(Lease::decode(&*value), Ok(lease));
    }

    #[test]
    fn a_shape_has_the_length_of_the_encoded_version() {
        for value_bytes in [0, 1, 127, 128, 16_384] {
            let value = vec![7; value_bytes];
            let put = Put { create_revision: 2, version: 1, value: &value, lease: 0 };
            let version = Version { revision: 2, sub: 0, key: b"k", put: Some(put) };
            assert_eq!(version.shape(value_bytes).value_bytes as usize, version.encode().1.len());
        }
    }

    #[test]
    fn damaged_messages_are_refused() {
        let pair = &mut KeyValue::default();
        let (key, value) = Version { revision: 4, sub: 0, key: b"key", put: None }.encode();
        for cut in 1..value.len() {
            assert_eq!(Version::decode(&key, &value[..cut], pair), None, "cut at {cut}");
        }

        assert_eq!(Version::decode(&key[..9], &value, pair), None);
        assert_eq!(Version::decode(&[&*key, b"t"].concat(), &value, pair), None);
        assert_eq!(Version::decode(&key, &[0xff; 20], pair), None, "a number without an end");
    }
}
