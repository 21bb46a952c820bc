//! Encodes the store's pairs as the field `kvs` of a `RangeResponse`.
//!
//! [Converting](super::convert::key_value) a pair to its generated type takes two allocations,
//! which a list would pay for each of its pairs.

use kv_proto::{KeyValue, LeaseId};
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};

use super::convert::signed;

const KVS_FIELD: u32 = 2;

/// A field of `mvccpb.KeyValue`. On the wire, it is a key, a varint, and any bytes.
struct Field<'a> {
    wire_type: WireType,
    varint: u64,
    bytes: &'a [u8],
}

impl<'a> Field<'a> {
    fn of_bytes(bytes: &'a [u8]) -> Self {
        Self { wire_type: WireType::LengthDelimited, varint: bytes.len() as u64, bytes }
    }

    fn of_number(varint: u64) -> Self {
        Self { wire_type: WireType::Varint, varint, bytes: &[] }
    }
}

pub(crate) fn encode(pairs: &[KeyValue], out: &mut Vec<u8>) {
    for pair in pairs {
        encode_key(KVS_FIELD, WireType::LengthDelimited, out);
        encode_varint(message_bytes(pair) as u64, out);

        for (tag, field) in fields(pair) {
            encode_key(tag, field.wire_type, out);
            encode_varint(field.varint, out);
            out.extend_from_slice(field.bytes);
        }
    }
}

/// Returns how much [`encode`] appends.
pub(crate) fn encoded_bytes(pairs: &[KeyValue]) -> usize {
    let messages = pairs.iter().map(message_bytes);
    messages.map(|bytes| key_len(KVS_FIELD) + encoded_len_varint(bytes as u64) + bytes).sum()
}

fn message_bytes(pair: &KeyValue) -> usize {
    fields(pair)
        .map(|(tag, it)| key_len(tag) + encoded_len_varint(it.varint) + it.bytes.len())
        .sum()
}

/// Returns the fields with their numbers. Protobuf omits those that are zero or empty.
fn fields(pair: &KeyValue) -> impl Iterator<Item = (u32, Field<'_>)> {
    let count = |number| Field::of_number(signed(number).cast_unsigned());
    let all = [
        (1, Field::of_bytes(&pair.key)),
        (2, count(pair.create_revision.get())),
        (3, count(pair.mod_revision.get())),
        (4, count(pair.version)),
        (5, Field::of_bytes(&pair.value)),
        (6, Field::of_number(pair.lease.map_or(0, LeaseId::get))),
    ];
    all.into_iter().filter(|(_, field)| field.varint != 0)
}

#[cfg(test)]
mod tests {
    use etcd_messages::RangeResponse;
    use kv_proto::Revision;
    use prost::Message;

    use super::super::convert::key_values;
    use super::*;

    #[test]
    fn the_bytes_are_those_of_the_generated_type() {
        let samples = [(0, 0), (1, 127), (128, 128), (1 << 40, 20_000), (u64::MAX, 1)];
        let pairs = samples.map(|(number, value_bytes)| KeyValue {
            key: b"key".as_slice().into(),
            value: vec![7; value_bytes].into(),
            create_revision: Revision::new(number / 2),
            mod_revision: Revision::new(number),
            version: number / 3,
            lease: (number > 1).then(|| LeaseId::new(number)),
        });

        let mut encoded = Vec::new();
        encode(&pairs, &mut encoded);

        let response = RangeResponse { kvs: key_values(pairs.to_vec()), ..Default::default() };
        assert!(encoded == response.encode_to_vec());
        assert_eq!(encoded_bytes(&pairs), encoded.len());
    }
}
