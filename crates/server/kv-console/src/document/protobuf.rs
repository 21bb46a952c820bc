//! Reads the protobuf in which Kubernetes stores its built-in kinds, with the paths and values that
//! `kubectl` would show. A field that the schema lacks has its number as its name.

use std::collections::HashMap;

use jiff::Timestamp;

use super::schema::{self, Member, Message, Shape, Type};
use super::{Fields, Step, json, quote_bytes};

pub(super) const MAGIC: &[u8] = b"k8s\0";

// The wire types, which are the lowest three bits of a tag.
const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const LENGTH: u64 = 2;
const FIXED_32: u64 = 5;

/// The value of a field as it is encoded, before a schema gives it a type.
#[derive(Clone, Copy, PartialEq)]
enum Wire<'a> {
    Integer(u64),
    Bytes(&'a [u8]),
}

/// Reads what follows [`MAGIC`]: an envelope with the type of the object, and the object.
pub(super) fn read(envelope: &[u8], fields: &mut Fields) -> Option<()> {
    let header = bytes_of(envelope, 1)?;
    let version = bytes_of(header, 1)?;
    let kind = bytes_of(header, 2)?;
    fields.below(Step::Name("apiVersion"), |to| to.push(quote_bytes(version)))?;
    fields.below(Step::Name("kind"), |to| to.push(quote_bytes(kind)))?;

    let name = format!("{}/{}", version.escape_ascii(), kind.escape_ascii());
    // Every kind begins with its metadata, so an unknown kind is read as a generic object.
    let schema = schema::message(&name).or_else(|| schema::message("Object"));
    read_message(bytes_of(envelope, 2)?, schema, fields)
}

fn read_message(mut rest: &[u8], schema: Option<&Message>, fields: &mut Fields) -> Option<()> {
    let mut counts = HashMap::new();
    while !rest.is_empty() {
        let (number, wire) = take_field(&mut rest)?;
        let index = *counts.entry(number).and_modify(|it| *it += 1).or_insert(0);

        match schema.and_then(|it| it.get(&number)) {
            Some(&member) => read_known_field(member, index, wire, fields)?,
            None => read_unknown_field(number, index, wire, fields)?,
        }
    }
    Some(())
}

/// Reads a field that has occurred `index` times before in its message.
fn read_known_field(
    Member { name, shape, kind }: Member,
    index: usize,
    wire: Wire<'_>,
    fields: &mut Fields,
) -> Option<()> {
    let read = |to: &mut Fields| read_value(wire, kind, to);
    let is_zero = matches!(wire, Wire::Integer(0) | Wire::Bytes([]));

    match (shape, kind, wire) {
        // The fields of an unnamed message belong to its parent.
        (_, Type::Message(inner), Wire::Bytes(bytes)) if name.is_empty() => {
            read_message(bytes, schema::message(inner), fields)
        }
        (Shape::UnlessZero, ..) if is_zero && !matches!(kind, Type::Message(_)) => Some(()),
        (Shape::List, ..) => {
            fields.below(Step::Name(name), |to| to.below(Step::Index(index), read))
        }
        (Shape::Map, _, Wire::Bytes(entry)) => {
            let key = String::from_utf8_lossy(bytes_of(entry, 1)?);
            let read = |to: &mut Fields| read_value(Wire::Bytes(bytes_of(entry, 2)?), kind, to);
            fields.below(Step::Name(name), |to| to.below(Step::Name(&key), read))
        }
        _ => fields.below(Step::Name(name), read),
    }
}

fn read_unknown_field(
    number: u64,
    index: usize,
    wire: Wire<'_>,
    fields: &mut Fields,
) -> Option<()> {
    let read = |to: &mut Fields| read_value(wire, Type::Unknown, to);

    // Without a schema, only a second item shows that a field is a list.
    fields.below(Step::Name(&number.to_string()), |to| match index {
        0 => read(to),
        _ => to.below(Step::Index(index), read),
    })
}

fn read_value(wire: Wire<'_>, kind: Type, fields: &mut Fields) -> Option<()> {
    let bytes = match wire {
        Wire::Integer(number) if kind == Type::Bool => {
            return fields.push((number != 0).to_string());
        }
        Wire::Integer(number) => return fields.push(number.cast_signed().to_string()),
        Wire::Bytes(bytes) => bytes,
    };

    match kind {
        Type::Time => {
            let seconds = integer_of(bytes, 1)?;
            let nanos = i32::try_from(integer_of(bytes, 2)?).ok()?;
            fields.push(format!("\"{}\"", Timestamp::new(seconds, nanos).ok()?))
        }
        Type::Quantity => fields.push(quote_bytes(bytes_of(bytes, 1)?)),
        Type::Either if integer_of(bytes, 1)? == 0 => {
            fields.push(integer_of(bytes, 2)?.to_string())
        }
        Type::Either => fields.push(quote_bytes(bytes_of(bytes, 3)?)),
        Type::Json => json::read(bytes_of(bytes, 1)?, fields),
        Type::Message(name) => {
            let before = fields.list.len();
            read_message(bytes, schema::message(name), fields)?;
            // The presence of an empty message can matter, as with `emptyDir: {}`.
            if fields.list.len() == before { fields.push("{}") } else { Some(()) }
        }
        Type::Unknown if !fields.is_deepest() && looks_like_message(bytes) => {
            read_message(bytes, None, fields)
        }
        _ => fields.push(quote_bytes(bytes)),
    }
}

/// Guesses, because protobuf writes messages and strings alike. The tags and lengths in a message
/// are mostly control characters.
fn looks_like_message(bytes: &[u8]) -> bool {
    let is_text = str::from_utf8(bytes).is_ok_and(|text| {
        !text.starts_with('\n') && !text.contains(|it: char| it.is_control() && it != '\n')
    });
    !is_text && last_field(bytes, 0).is_ok()
}

/// Returns a string or a message in `message`. An absent one is empty.
fn bytes_of(message: &[u8], number: u64) -> Option<&[u8]> {
    match last_field(message, number).ok()?.unwrap_or(Wire::Bytes(&[])) {
        Wire::Bytes(bytes) => Some(bytes),
        Wire::Integer(_) => None,
    }
}

fn integer_of(message: &[u8], number: u64) -> Option<i64> {
    match last_field(message, number).ok()?.unwrap_or(Wire::Integer(0)) {
        Wire::Integer(integer) => Some(integer.cast_signed()),
        Wire::Bytes(_) => None,
    }
}

struct Malformed;

fn last_field(mut rest: &[u8], wanted: u64) -> Result<Option<Wire<'_>>, Malformed> {
    let mut found = None;
    while !rest.is_empty() {
        let (number, wire) = take_field(&mut rest).ok_or(Malformed)?;
        if number == wanted {
            found = Some(wire);
        }
    }
    Ok(found)
}

fn take_field<'a>(rest: &mut &'a [u8]) -> Option<(u64, Wire<'a>)> {
    let tag = take_varint(rest)?;
    let number = tag >> 3;
    if number == 0 {
        return None;
    }

    let length = match tag & 7 {
        VARINT => return Some((number, Wire::Integer(take_varint(rest)?))),
        FIXED_64 => 8,
        LENGTH => usize::try_from(take_varint(rest)?).ok()?,
        FIXED_32 => 4,
        _ => return None,
    };
    Some((number, Wire::Bytes(rest.split_off(..length)?)))
}

fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    let last = rest.iter().take(10).position(|byte| byte & 0x80 == 0)?;
    let bytes = rest.split_off(..=last)?;
    Some(bytes.iter().rfold(0, |high, byte| high << 7 | u64::from(byte & 0x7f)))
}
