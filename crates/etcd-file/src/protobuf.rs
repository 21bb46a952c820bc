//! Reads and writes the fields of protobuf messages by their numbers.
//!
//! The crate needs only a few fields of each of etcd's messages, so it has no generated types.

use prost::encoding::{decode_varint, encode_varint, encoded_len_varint};

/// The value of a field of a message.
pub(crate) enum Field<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

// The wire types, which are the lowest three bits of a tag.
const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const LENGTH: u64 = 2;
const FIXED_32: u64 = 5;

/// Appends a number. Zero is the default value, and is omitted.
pub(crate) fn put_number(field: u64, number: u64, out: &mut Vec<u8>) {
    if number != 0 {
        encode_varint(field << 3 | VARINT, out);
        encode_varint(number, out);
    }
}

/// Appends bytes, unless there are none.
pub(crate) fn put_bytes(field: u64, bytes: &[u8], out: &mut Vec<u8>) {
    if !bytes.is_empty() {
        encode_varint(field << 3 | LENGTH, out);
        encode_varint(bytes.len() as u64, out);
        out.extend_from_slice(bytes);
    }
}

/// Returns how much [`put_bytes`] appends for bytes of this length.
pub(crate) fn field_bytes(field: u64, length: usize) -> usize {
    if length == 0 {
        return 0;
    }
    encoded_len_varint(field << 3 | LENGTH) + encoded_len_varint(length as u64) + length
}

/// Calls `take` with the number and the value of each field. Returns `None` if the message is
/// damaged.
pub(crate) fn for_each_field<'a>(
    mut message: &'a [u8],
    mut take: impl FnMut((u64, Field<'a>)),
) -> Option<()> {
    while !message.is_empty() {
        let tag = decode_varint(&mut message).ok()?;
        let field = match tag & 7 {
            VARINT => Field::Number(decode_varint(&mut message).ok()?),
            FIXED_64 => Field::Bytes(take_bytes(&mut message, 8)?),
            LENGTH => {
                let length = decode_varint(&mut message).ok()?;
                Field::Bytes(take_bytes(&mut message, usize::try_from(length).ok()?)?)
            }
            FIXED_32 => Field::Bytes(take_bytes(&mut message, 4)?),
            _ => return None,
        };
        take((tag >> 3, field));
    }
    Some(())
}

/// Returns a numeric field, or 0 if the field is missing.
pub(crate) fn number(message: &[u8], field: u64) -> u64 {
    let mut found = 0;
    for_each_field(message, |it| match it {
        (at, Field::Number(number)) if at == field => found = number,
        _ => {}
    });
    found
}

/// Returns a field of bytes or a nested message, which is empty if the field is missing.
pub(crate) fn bytes(message: &[u8], field: u64) -> &[u8] {
    let mut found: &[u8] = &[];
    for_each_field(message, |it| match it {
        (at, Field::Bytes(bytes)) if at == field => found = bytes,
        _ => {}
    });
    found
}

fn take_bytes<'a>(message: &mut &'a [u8], length: usize) -> Option<&'a [u8]> {
    let (taken, rest) = message.split_at_checked(length)?;
    *message = rest;
    Some(taken)
}
