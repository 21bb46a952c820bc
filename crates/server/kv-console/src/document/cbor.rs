//! Reads the subset of CBOR (RFC 8949) in which Kubernetes can store custom resources: JSON's data
//! model, with definite lengths, and with text in byte strings.

use super::{Fields, Step, quote_bytes};

/// The tag of self-described CBOR.
pub(super) const MAGIC: &[u8] = b"\xd9\xd9\xf7";

/// Reads what follows [`MAGIC`].
pub(super) fn read(mut rest: &[u8], fields: &mut Fields) -> Option<()> {
    read_item(&mut rest, fields).filter(|()| rest.is_empty())
}

fn read_item(rest: &mut &[u8], fields: &mut Fields) -> Option<()> {
    let (first, argument) = take_head(rest)?;

    // The highest three bits of the first byte are the major type (section 3.1).
    match first {
        // Unsigned integers, negative integers, and strings of bytes or text.
        0x00..0x20 => fields.push(argument.to_string()),
        0x20..0x40 => fields.push((-1 - i128::from(argument)).to_string()),
        0x40..0x80 => fields.push(quote_bytes(take(rest, argument)?)),

        // Arrays and maps. The argument is the number of items or members.
        0x80..0xa0 if argument == 0 => fields.push("[]"),
        0xa0..0xc0 if argument == 0 => fields.push("{}"),
        0x80..0xc0 if fields.is_deepest() => None,
        0x80..0xa0 => (0..usize::try_from(argument).ok()?)
            .try_for_each(|index| fields.below(Step::Index(index), |to| read_item(rest, to))),
        0xa0..0xc0 => read_map(rest, argument, fields),

        // Simple values, and floats of 16, 32 and 64 bits.
        0xf4 => fields.push("false"),
        0xf5 => fields.push("true"),
        0xf6 => fields.push("null"),
        0xf9 => fields.push(format!("{:?}", half(argument.try_into().ok()?)?)),
        0xfa => fields.push(format!("{:?}", f64::from(f32::from_bits(argument.try_into().ok()?)))),
        0xfb => fields.push(format!("{:?}", f64::from_bits(argument))),
        _ => None,
    }
}

/// Sorts the members by name, because Kubernetes writes them in a random order.
fn read_map(rest: &mut &[u8], count: u64, fields: &mut Fields) -> Option<()> {
    let start = fields.list.len();

    // For each added field, the name of the member to which it belongs.
    let mut names = Vec::new();
    for _ in 0..count {
        let (0x40..0x80, length) = take_head(rest)? else { return None };
        let name = str::from_utf8(take(rest, length)?).ok()?;
        fields.below(Step::Name(name), |to| read_item(rest, to))?;
        names.resize(fields.list.len() - start, name);
    }

    let mut members: Vec<_> = names.into_iter().zip(fields.list.drain(start..)).collect();
    members.sort_by_key(|(name, _)| *name);
    fields.list.extend(members.into_iter().map(|(_, field)| field));
    Some(())
}

/// Returns the first byte and the argument of the next item (section 3). Tags are skipped.
fn take_head(rest: &mut &[u8]) -> Option<(u8, u64)> {
    loop {
        let first = *rest.split_off_first()?;
        let argument = match first & 0x1f {
            small @ 0..24 => small.into(),
            size @ 24..28 => {
                let bytes = take(rest, 1 << (size - 24))?;
                bytes.iter().fold(0, |high, byte| high << 8 | u64::from(*byte))
            }
            _ => return None,
        };

        let is_tag = (0xc0..0xe0).contains(&first);
        if !is_tag {
            return Some((first, argument));
        }
    }
}

fn take<'a>(rest: &mut &'a [u8], length: u64) -> Option<&'a [u8]> {
    rest.split_off(..usize::try_from(length).ok()?)
}

/// Converts a finite float of 16 bits (appendix D).
fn half(bits: u16) -> Option<f64> {
    let exponent = i32::from(bits >> 10 & 0x1f);
    let fraction = f64::from(bits & 0x3ff);

    let magnitude = match exponent {
        0 => fraction * 2_f64.powi(-24),
        31 => return None,
        _ => (fraction + 1024.0) * 2_f64.powi(exponent - 25),
    };
    Some(if bits >> 15 == 0 { magnitude } else { -magnitude })
}
