//! The content of the buckets: versions of keys, and leases, as etcd encodes them.
//!
//! The values are the protobuf messages `mvccpb.KeyValue` and `leasepb.Lease`.

use crate::protobuf::{Field, field_bytes, for_each_field, put_bytes, put_number};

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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    pub id: u64,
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

        // A version fits into one request.
        let length = |bytes| u32::try_from(bytes).unwrap_or(u32::MAX);
        Shape {
            revision: self.revision,
            key_bytes: length(key.len()),
            value_bytes: length(metadata.len() + field_bytes(5, value_bytes)),
        }
    }

    /// Returns the key and the value in the bucket `key`.
    pub(crate) fn encode(&self) -> (Vec<u8>, Vec<u8>) {
        let mut key = revision_key(self.revision, self.sub).to_vec();
        let value_bytes = self.put.map_or(0, |put| put.value.len());
        let mut value = Vec::with_capacity(self.key.len() + value_bytes + 48);
        put_bytes(1, self.key, &mut value);
        match &self.put {
            None => key.push(TOMBSTONE),
            Some(put) => {
                put_number(2, put.create_revision, &mut value);
                put_number(3, self.revision, &mut value);
                put_number(4, put.version, &mut value);
                put_bytes(5, put.value, &mut value);
                put_number(6, put.lease, &mut value);
            }
        }
        (key, value)
    }

    /// Decodes a version. Returns `None` if it is damaged.
    pub(crate) fn decode(key: &[u8], value: &'a [u8]) -> Option<Self> {
        let (revision, sub, is_deletion) = parse_revision(key)?;

        let mut key: &[u8] = &[];
        let mut put = Put { create_revision: 0, version: 0, value: &[], lease: 0 };
        for_each_field(value, |field| match field {
            (1, Field::Bytes(bytes)) => key = bytes,
            (2, Field::Number(number)) => put.create_revision = number,
            (4, Field::Number(number)) => put.version = number,
            (5, Field::Bytes(bytes)) => put.value = bytes,
            (6, Field::Number(number)) => put.lease = number,
            _ => {}
        })?;

        // `etcdutl snapshot restore --bump-revision` leaves an empty record at the new revision,
        // and compactions keep it as if it were a key.
        let is_put = !is_deletion && !value.is_empty();
        Some(Self { revision, sub, key, put: is_put.then_some(put) })
    }
}

impl Lease {
    /// Returns the key and the value in the bucket `lease`.
    pub(crate) fn encode(&self) -> (Vec<u8>, Vec<u8>) {
        let mut value = Vec::new();
        put_number(1, self.id, &mut value);
        put_number(2, self.ttl_seconds, &mut value);
        (self.id.to_be_bytes().to_vec(), value)
    }

    /// Decodes a lease. Returns `None` if it is damaged.
    pub(crate) fn decode(value: &[u8]) -> Option<Self> {
        let mut lease = Self { id: 0, ttl_seconds: 0 };
        for_each_field(value, |field| match field {
            (1, Field::Number(id)) => lease.id = id,
            (2, Field::Number(seconds)) => lease.ttl_seconds = seconds,
            _ => {}
        })?;
        Some(lease)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_and_leases_come_back_and_have_the_bytes_of_etcd() {
        let put = Put { create_revision: 2, version: 300, value: b"v", lease: u64::MAX };
        let version = Version { revision: 4, sub: 1, key: b"k", put: Some(put) };
        let (key, value) = version.encode();
        assert_eq!(key, *b"\0\0\0\0\0\0\0\x04_\0\0\0\0\0\0\0\x01");
        let lease = b"\x30\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01";
        assert_eq!(value, [b"\x0a\x01k\x10\x02\x18\x04\x20\xac\x02\x2a\x01v", &lease[..]].concat());
        assert_eq!(Version::decode(&key, &value), Some(version));

        let deletion = Version { put: None, ..version };
        let (key, value) = deletion.encode();
        assert_eq!((key[REVISION_BYTES], &*value), (b't', b"\x0a\x01k".as_slice()));
        assert_eq!(Version::decode(&key, &value), Some(deletion));

        let lease = Lease { id: 7, ttl_seconds: 60 };
        assert_eq!(Lease::decode(&lease.encode().1), Some(lease));
    }

    #[test]
    fn damaged_messages_are_refused() {
        let (key, value) = Version { revision: 4, sub: 0, key: b"key", put: None }.encode();
        for cut in 1..value.len() {
            assert_eq!(Version::decode(&key, &value[..cut]), None, "cut at {cut}");
        }

        assert_eq!(Version::decode(&key[..9], &value), None);
        assert_eq!(Version::decode(&[&*key, b"t"].concat(), &value), None);
        assert_eq!(Version::decode(&key, &[0xff; 20]), None, "a number without an end");
    }
}
