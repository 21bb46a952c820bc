//! A record: one version of a key, as bytes.

use kv_proto::{Bytes, KeyValue, LeaseId, Revision};

use crate::codec::{Cursor, put_bytes, put_number};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Record<'a> {
    /// The revision that made the change.
    pub(crate) modified: Revision,
    /// The index of the change within that revision.
    pub(crate) sub: u32,
    pub(crate) key: &'a [u8],
    /// `None` for a deletion.
    pub(crate) put: Option<PutRecord<'a>>,
}

/// The value and the metadata of a put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PutRecord<'a> {
    pub(crate) created: Revision,
    pub(crate) version: u64,
    pub(crate) lease: Option<LeaseId>,
    pub(crate) value: &'a [u8],
    /// The allocation that holds exactly `value`, if there is one.
    pub(crate) shared: Option<&'a Bytes>,
}

impl PutRecord<'_> {
    /// Returns the value, without a copy if the value is shared.
    pub(crate) fn owned_value(&self) -> Bytes {
        self.shared.map_or_else(|| self.value.into(), Bytes::clone)
    }
}

/// The bytes of a record. The value is their last part, and may be in a separate allocation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EncodedRecord<'a> {
    /// The whole record, or the part before `shared`.
    pub(super) inline: &'a [u8],
    pub(super) shared: Option<&'a Bytes>,
}

impl<'a> EncodedRecord<'a> {
    pub(super) fn len(self) -> usize {
        self.inline.len() + self.shared.map_or(0, |value| value.len())
    }

    pub(crate) fn decode(self) -> Option<Record<'a>> {
        let mut record = Record::decode(self.inline)?;
        if let Some(value) = self.shared {
            let put = record.put.as_mut()?;
            put.value = value;
            put.shared = Some(value);
        }
        Some(record)
    }
}

impl<'a> From<&'a [u8]> for EncodedRecord<'a> {
    fn from(inline: &'a [u8]) -> Self {
        Self { inline, shared: None }
    }
}

/// A put as it is read back: everything except the key.
#[derive(Clone, Debug)]
pub(crate) struct StoredPut {
    pub(crate) modified: Revision,
    pub(crate) created: Revision,
    pub(crate) version: u64,
    pub(crate) lease: Option<LeaseId>,
    pub(crate) value: Bytes,
}

impl StoredPut {
    /// Returns the put of a record. `None` for a deletion.
    pub(crate) fn of(record: &Record<'_>) -> Option<Self> {
        let put @ PutRecord { created, version, lease, .. } = record.put?;
        Some(Self { modified: record.modified, created, version, lease, value: put.owned_value() })
    }

    /// Stands for a put that was not read yet.
    pub(crate) fn missing() -> Self {
        Self {
            modified: Revision::ZERO,
            created: Revision::ZERO,
            version: 0,
            lease: None,
            value: Bytes::default(),
        }
    }

    /// Returns the pair as clients get it.
    pub(crate) fn into_key_value(self, key: Bytes) -> KeyValue {
        KeyValue {
            key,
            value: self.value,
            create_revision: self.created,
            mod_revision: self.modified,
            version: self.version,
            lease: self.lease,
        }
    }
}

/// The first byte of a record.
const DELETED: u8 = 0;
const PUT: u8 = 1;
const PUT_WITH_LEASE: u8 = 2;

impl<'a> Record<'a> {
    /// Appends the encoded record. `docs/internals/formats/state.md` describes it.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.push(match self.put {
            None => DELETED,
            Some(PutRecord { lease: None, .. }) => PUT,
            Some(PutRecord { lease: Some(_), .. }) => PUT_WITH_LEASE,
        });
        put_number(self.modified.get(), out);
        put_number(u64::from(self.sub), out);
        put_bytes(self.key, out);

        if let Some(put) = &self.put {
            put_number(put.created.get(), out);
            put_number(put.version, out);
            if let Some(lease) = put.lease {
                put_number(lease.get(), out);
            }
            out.extend_from_slice(put.value);
        }
    }

    /// Decodes a record that takes up all of `bytes`.
    pub(crate) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let mut cursor = Cursor(bytes);
        let kind = cursor.byte()?;
        let modified = Revision::new(cursor.number()?);
        let sub = cursor.number_u32()?;
        let key = cursor.bytes().filter(|key| !key.is_empty())?;

        let put = match kind {
            DELETED if cursor.is_empty() => None,
            PUT | PUT_WITH_LEASE => Some(PutRecord {
                created: Revision::new(cursor.number()?),
                version: cursor.number()?,
                lease: match kind {
                    PUT_WITH_LEASE => Some(LeaseId::new(cursor.number()?)),
                    _ => None,
                },
                value: cursor.0,
                shared: None,
            }),
            _ => return None,
        };
        Some(Self { modified, sub, key, put })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples() -> Vec<Record<'static>> {
        let plain = PutRecord {
            created: Revision::new(3),
            version: 1,
            lease: None,
            value: b"a value of some length",
            shared: None,
        };
        let put =
            |put| Record { modified: Revision::new(300), sub: 0, key: b"key", put: Some(put) };
        vec![
            put(plain),
            put(PutRecord { value: b"", ..plain }),
            put(PutRecord { lease: Some(LeaseId::new(0)), ..plain }),
            put(PutRecord { lease: Some(LeaseId::new(u64::MAX)), version: u64::MAX, ..plain }),
            Record { modified: Revision::new(u64::MAX), sub: u32::MAX, key: &[0], put: None },
        ]
    }

    #[test]
    fn every_kind_of_record_comes_back() {
        for record in samples() {
            let mut bytes = Vec::new();
            record.encode(&mut bytes);
            assert_eq!(Record::decode(&bytes), Some(record));
        }
    }

    #[test]
    fn the_bytes_are_what_the_document_says() {
        let mut bytes = Vec::new();
        samples()[0].encode(&mut bytes);
        assert_eq!(bytes, b"\x01\xac\x02\x00\x03key\x03\x01a value of some length");

        bytes.clear();
        Record { modified: Revision::new(2), sub: 1, key: b"k", put: None }.encode(&mut bytes);
        assert_eq!(bytes, [0, 2, 1, 1, b'k']);
    }

    #[test]
    fn what_is_no_record_is_refused() {
        for record in samples() {
            let mut bytes = Vec::new();
            record.encode(&mut bytes);
            let value_bytes = record.put.map_or(0, |put| put.value.len());
            for cut in 0..bytes.len() - value_bytes {
                assert_eq!(Record::decode(&bytes[..cut]), None, "{record:?} cut at {cut}");
            }
            bytes[0] = 3;
            assert_eq!(Record::decode(&bytes), None);
        }

        assert_eq!(Record::decode(&[0, 2, 1, 1, b'k', b'?']), None, "something follows");
        assert_eq!(Record::decode(&[0, 2, 1, 0]), None, "an empty key");
    }
}
