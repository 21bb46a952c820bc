//! [`digest_of`]: a hash of a serde value, equal for equal values in every process.
//!
//! Maps, sets and the fields of a struct are hashed in any order, and integers at any width.
//! Fingerprints of commands are saved, so the hash of a value must never change.

use std::cell::Cell;
use std::io::{self, Write};

use rmp_serde::encode::Error;
use serde::ser::{self, Serialize, Serializer};

/// Returns a hash of `value` that does not depend on the iteration order of its maps and sets. It
/// is meant for [`StateMachine::content_digest`](crate::StateMachine::content_digest), and is not
/// cryptographic.
///
/// # Errors
///
/// If the value cannot be serialised.
pub fn digest_of(value: &(impl Serialize + ?Sized)) -> io::Result<u64> {
    Hasher::default().hash(value).map_err(io::Error::other)
}

/// Returns true if `value` has a `Some` that holds nothing, such as `Some(())`. Both MessagePack
/// and [`digest_of`] take that for `None`.
pub(crate) fn has_empty_some(value: &impl Serialize) -> bool {
    let hasher = Hasher::default();
    hasher.hash(value).is_ok() && hasher.has_empty_some.get()
}

/// Returns a hash of the bytes that `write` writes.
pub(crate) fn digest_of_bytes(
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<u64> {
    let mut checksum = Checksum::default();
    write(&mut checksum).map(|()| checksum.finish())
}

/// Returns the number of bytes that `write` writes.
pub(crate) fn length_of(write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> io::Result<u64> {
    let mut length = Length(0);
    write(&mut length).map(|()| length.0)
}

struct Length(u64);

impl Write for Length {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[derive(Default)]
struct Checksum {
    sum: u32,
    length: u64,
}

impl Checksum {
    fn add(&mut self, bytes: &[u8]) {
        self.sum = wire::checksum_append(self.sum, bytes);
        self.length += bytes.len() as u64;
    }

    fn finish(&self) -> u64 {
        combine(self.length, self.sum.into())
    }
}

impl Write for Checksum {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.add(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Hashes two numbers in order, with the finaliser of SplitMix64.
#[inline]
fn combine(first: u64, second: u64) -> u64 {
    let mix = |number: u64| {
        let number = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        number ^ (number >> 31)
    };
    mix(mix(first) ^ second)
}

fn of_bytes(bytes: &[u8]) -> u64 {
    let mut checksum = Checksum::default();
    checksum.add(bytes);
    checksum.finish()
}

/// Hashes values, and notes what it meets in them.
#[derive(Default)]
pub(crate) struct Hasher {
    /// Whether blank struct fields are left out, so that a new field changes no hash.
    pub(crate) omits_blank_fields: bool,
    /// Whether a `Some` holds nothing. MessagePack cannot tell that from `None`.
    pub(crate) has_empty_some: Cell<bool>,
}

impl Hasher {
    pub(crate) fn hash(&self, value: &(impl Serialize + ?Sized)) -> Result<u64, Error> {
        value.serialize(self).map(|part| part.hash)
    }
}

/// The hash of a value, or of one of its parts.
pub(crate) struct Part {
    hash: u64,
    /// Whether a derived `Default` could return it: it is zero, empty, or a first unit variant.
    is_blank: bool,
}

/// The type of a value. The discriminants enter the hashes, so they must not change.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Nothing = 0,
    Boolean = 1,
    Integer = 2,
    Float = 3,
    Bytes = 4,
    Sequence = 5,
    Unordered = 6,
}

#[inline]
fn scalar(kind: Kind, value: u64, is_blank: bool) -> Part {
    Part { hash: combine(kind as u64, value), is_blank }
}

fn nothing() -> Part {
    let is_blank = true;
    scalar(Kind::Nothing, 0, is_blank)
}

/// A value with parts.
pub(crate) struct Compound<'a> {
    hasher: &'a Hasher,
    kind: Kind,
    variant: Option<&'static str>,
    sum: Part,
    /// The hash of the key whose value comes next.
    key: u64,
}

impl<'a> Compound<'a> {
    fn new(hasher: &'a Hasher, kind: Kind, variant: Option<&'static str>) -> Self {
        Self { hasher, kind, variant, sum: Part { hash: 0, is_blank: true }, key: 0 }
    }

    #[inline]
    fn add(&mut self, hash: u64, is_blank: bool) {
        self.sum.is_blank &= is_blank;
        self.sum.hash = if self.kind == Kind::Unordered {
            self.sum.hash.wrapping_add(hash)
        } else {
            combine(self.sum.hash, hash)
        };
    }

    fn add_member(&mut self, value: &(impl Serialize + ?Sized)) -> Result<(), Error> {
        let Part { hash, is_blank } = value.serialize(self.hasher)?;
        self.add(hash, is_blank);
        Ok(())
    }

    /// Unlike a tuple, a collection is blank only if it is empty.
    fn add_element(&mut self, value: &(impl Serialize + ?Sized)) -> Result<(), Error> {
        self.sum.is_blank = false;
        self.add_member(value)
    }

    fn add_field<T: Serialize + ?Sized>(
        &mut self,
        name: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        let Part { hash, is_blank } = value.serialize(self.hasher)?;
        if !(is_blank && self.hasher.omits_blank_fields) {
            self.add(combine(of_bytes(name.as_bytes()), hash), is_blank);
        }
        Ok(())
    }

    fn finish(self) -> Part {
        let variant = self.variant.map_or(0, |name| of_bytes(name.as_bytes()));
        scalar(
            self.kind,
            combine(variant, self.sum.hash),
            self.sum.is_blank && self.variant.is_none(),
        )
    }
}

/// Defines methods that pass their number on to the one for a wider type.
macro_rules! widen {
    ($wide:ident: $($method:ident($narrow:ty)),*) => {$(
        #[inline]
        fn $method(self, value: $narrow) -> Result<Part, Error> {
            self.$wide(value.into())
        }
    )*};
}

impl<'a> Serializer for &'a Hasher {
    type Ok = Part;
    type Error = Error;
    type SerializeSeq = Compound<'a>;
    type SerializeTuple = Compound<'a>;
    type SerializeTupleStruct = Compound<'a>;
    type SerializeTupleVariant = Compound<'a>;
    type SerializeMap = Compound<'a>;
    type SerializeStruct = Compound<'a>;
    type SerializeStructVariant = Compound<'a>;

    widen!(serialize_i128: serialize_i8(i8), serialize_i16(i16), serialize_i32(i32));
    widen!(serialize_u128: serialize_u8(u8), serialize_u16(u16), serialize_u32(u32));
    widen!(serialize_i128: serialize_i64(i64), serialize_u64(u64));
    widen!(serialize_f64: serialize_f32(f32));

    fn is_human_readable(&self) -> bool {
        false
    }

    fn serialize_i128(self, value: i128) -> Result<Part, Error> {
        self.serialize_u128(value.cast_unsigned())
    }

    #[expect(clippy::cast_possible_truncation, reason = "both halves are hashed")]
    #[inline]
    fn serialize_u128(self, value: u128) -> Result<Part, Error> {
        Ok(scalar(Kind::Integer, combine((value >> 64) as u64, value as u64), value == 0))
    }

    fn serialize_f64(self, value: f64) -> Result<Part, Error> {
        Ok(scalar(Kind::Float, value.to_bits(), value.to_bits() == 0))
    }

    fn serialize_bool(self, value: bool) -> Result<Part, Error> {
        Ok(scalar(Kind::Boolean, value.into(), !value))
    }

    fn serialize_char(self, value: char) -> Result<Part, Error> {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_str(self, value: &str) -> Result<Part, Error> {
        self.serialize_bytes(value.as_bytes())
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<Part, Error> {
        Ok(scalar(Kind::Bytes, of_bytes(value), value.is_empty()))
    }

    fn serialize_none(self) -> Result<Part, Error> {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Part, Error> {
        let Part { hash, .. } = value.serialize(self)?;
        self.has_empty_some.update(|has| has || hash == nothing().hash);
        Ok(Part { hash, is_blank: false })
    }

    fn serialize_unit(self) -> Result<Part, Error> {
        Ok(nothing())
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<Part, Error> {
        self.serialize_unit()
    }

    fn serialize_unit_variant(
        self,
        _: &'static str,
        index: u32,
        variant: &'static str,
    ) -> Result<Part, Error> {
        let part = Compound::new(self, Kind::Nothing, Some(variant)).finish();
        Ok(Part { is_blank: index == 0, ..part })
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<Part, Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<Part, Error> {
        let mut compound = Compound::new(self, Kind::Sequence, Some(variant));
        compound.add_element(value)?;
        Ok(compound.finish())
    }

    /// serde's data model has no sets, so only the name of its type tells one from a list.
    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Result<Part, Error> {
        let name = std::any::type_name::<I>().split('<').next().unwrap_or_default();
        let is_unordered = !name.contains('[') && (name.ends_with("Set") || name.ends_with("Heap"));
        let kind = if is_unordered { Kind::Unordered } else { Kind::Sequence };

        let mut compound = Compound::new(self, kind, None);
        items.into_iter().try_for_each(|item| compound.add_element(&item))?;
        Ok(compound.finish())
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Compound<'a>, Error> {
        Ok(Compound::new(self, Kind::Sequence, None))
    }

    fn serialize_tuple(self, _: usize) -> Result<Compound<'a>, Error> {
        self.serialize_seq(None)
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Compound<'a>, Error> {
        self.serialize_seq(None)
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Compound<'a>, Error> {
        Ok(Compound::new(self, Kind::Sequence, Some(variant)))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Compound<'a>, Error> {
        Ok(Compound::new(self, Kind::Unordered, None))
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Compound<'a>, Error> {
        self.serialize_map(None)
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Compound<'a>, Error> {
        Ok(Compound::new(self, Kind::Unordered, Some(variant)))
    }
}

/// Implements one of serde's traits for values with parts.
macro_rules! compound {
    ($trait:ident, $method:ident, $add:ident $(, $name:ident)?) => {
        impl ser::$trait for Compound<'_> {
            type Ok = Part;
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(
                &mut self,
                $($name: &'static str,)?
                value: &T,
            ) -> Result<(), Error> {
                self.$add($($name,)? value)
            }

            fn end(self) -> Result<Part, Error> {
                Ok(self.finish())
            }
        }
    };
}

compound!(SerializeSeq, serialize_element, add_element);
compound!(SerializeTuple, serialize_element, add_member);
compound!(SerializeTupleStruct, serialize_field, add_member);
compound!(SerializeTupleVariant, serialize_field, add_member);
compound!(SerializeStruct, serialize_field, add_field, name);
compound!(SerializeStructVariant, serialize_field, add_field, name);

impl ser::SerializeMap for Compound<'_> {
    type Ok = Part;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.key = self.hasher.hash(key)?;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        let hash = self.hasher.hash(value)?;
        // A map with an entry is not blank, whatever the value is.
        let is_blank = false;
        self.add(combine(self.key, hash), is_blank);
        Ok(())
    }

    fn end(self) -> Result<Part, Error> {
        Ok(self.finish())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, HashMap, HashSet};

    use super::*;

    fn digest(value: &impl Serialize) -> u64 {
        digest_of(value).unwrap()
    }

    #[test]
    fn maps_and_sets_are_equal_in_any_order() {
        let sets = |n| (n, Box::new((0..n).collect::<HashSet<u8>>()));
        let nested = || (0..50).map(sets).collect::<HashMap<_, _>>();
        assert_eq!(digest(&nested()), digest(&nested()));
        assert_eq!(digest(&nested()), digest(&(0..50).map(sets).collect::<BTreeMap<_, _>>()));
    }

    #[test]
    fn values_that_differ_in_order_or_structure_differ() {
        let digests = [
            digest(&vec![1, 2]),
            digest(&vec![2, 1]),
            digest(&vec![vec![1], vec![2]]),
            digest(&vec![vec![1, 2], vec![]]),
            digest(&BTreeMap::from([(1, 2), (3, 4)])),
            digest(&BTreeMap::from([(1, 4), (3, 2)])),
            digest(&[HashSet::from([1]), HashSet::from([2])].as_slice()),
            digest(&[HashSet::from([2]), HashSet::from([1])].as_slice()),
            digest(&("ab", "c")),
            digest(&("a", "bc")),
            digest(&Ok::<u8, u8>(0)),
            digest(&Err::<u8, u8>(0)),
            digest(&Some(0)),
            digest(&None::<u8>),
            digest(&(1_u128 << 64)),
            digest(&1),
        ];
        assert_eq!(HashSet::from(digests).len(), digests.len(), "{digests:?}");
    }

    #[test]
    fn a_saved_fingerprint_stays_valid() {
        #[derive(serde::Serialize)]
        enum Order {
            Buy { items: Vec<(String, i8)>, tags: HashSet<char>, price: Option<f32>, paid: bool },
        }
        let items = vec![("tea".to_owned(), -2)];
        let tags = ['a', 'b'].into();
        assert_eq!(
            digest(&Order::Buy { items, tags, price: Some(0.5), paid: true }),
            14_815_448_399_507_695_204
        );
    }
}
