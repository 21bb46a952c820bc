//! Decodes a command, and notes the fields that its type skips.
//!
//! A derived `Deserialize` skips an unknown field by calling `deserialize_ignored_any`. [`Watched`]
//! wraps every object that passes between the type and the MessagePack decoder, in order to see
//! those calls at any depth. It forwards all other calls unchanged.
//!
//! It does not see into flattened structs, or internally tagged and untagged enums: serde buffers
//! their contents, and decodes them from that buffer.
//!
//! serde skips unknown fields silently, which would let the states diverge. So an entry records its
//! writer's `VERSION`, and how many fields that are not blank the writer skips itself. A node of
//! the same version that skips more has other types, and halts. An entry without a writer is not
//! checked. Entries have none until a leader has seen that all members can read it, also in a new
//! cluster.
//!
//! A node cannot learn more by encoding the command again, because another encoding, such as bytes
//! in place of a list, looks like a loss. A false alarm would halt every node on its own log.

use std::cell::{Cell, RefCell};
use std::fmt;

use rmpv::Value;
use serde::de::{
    Deserialize, DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess,
    SeqAccess, VariantAccess, Visitor,
};

/// Returns the command, and the name of each skipped field whose value is not [blank](is_blank).
pub(super) fn decode<C: DeserializeOwned>(bytes: &[u8]) -> Result<(C, Vec<&str>), String> {
    let notes = Notes::default();
    let mut decoder = rmp_serde::Deserializer::from_read_ref(bytes);

    let command = C::deserialize(notes.watch(&mut decoder)).map_err(|error| error.to_string())?;
    Ok((command, notes.skipped.into_inner()))
}

/// Returns true if a derived `Default` may have produced this value. MessagePack does not tell a
/// struct from a map, a tuple from a list, or a `u128` from bytes, so only the contents count.
fn is_blank(value: &Value) -> bool {
    match value {
        Value::Nil => true,
        Value::Boolean(is_set) => !is_set,
        Value::Integer(_) | Value::F32(_) | Value::F64(_) => value.as_f64() == Some(0.0),
        Value::String(text) => text.as_bytes().is_empty(),
        Value::Binary(bytes) | Value::Ext(_, bytes) => bytes.iter().all(|byte| *byte == 0),
        Value::Array(items) => items.iter().all(is_blank),
        Value::Map(entries) => entries.iter().all(|(_, value)| is_blank(value)),
    }
}

#[derive(Default)]
struct Notes<'de> {
    /// When a value is skipped, the last string before it is the name of its field.
    last_string: Cell<&'de str>,
    skipped: RefCell<Vec<&'de str>>,
}

impl<'de> Notes<'de> {
    fn watch<T>(&self, inner: T) -> Watched<'_, 'de, T> {
        Watched { inner, notes: self }
    }
}

/// A deserializer, a visitor, a seed, or the access to a compound value.
struct Watched<'a, 'de, T> {
    inner: T,
    notes: &'a Notes<'de>,
}

/// Defines methods that forward their arguments, and watch their visitor.
macro_rules! forward_with_visitor {
    ($($method:ident($($argument:ident: $type:ty),*);)*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(
            self,
            $($argument: $type,)*
            visitor: V,
        ) -> Result<V::Value, Self::Error> {
            self.inner.$method($($argument,)* self.notes.watch(visitor))
        }
    )*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Watched<'_, 'de, D> {
    type Error = D::Error;

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        let value = Value::deserialize(self.inner)?;
        if !is_blank(&value) {
            self.notes.skipped.borrow_mut().push(self.notes.last_string.get());
        }
        visitor.visit_unit()
    }

    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }

    forward_with_visitor! {
        deserialize_any();
        deserialize_bool();
        deserialize_i8();
        deserialize_i16();
        deserialize_i32();
        deserialize_i64();
        deserialize_i128();
        deserialize_u8();
        deserialize_u16();
        deserialize_u32();
        deserialize_u64();
        deserialize_u128();
        deserialize_f32();
        deserialize_f64();
        deserialize_char();
        deserialize_str();
        deserialize_string();
        deserialize_bytes();
        deserialize_byte_buf();
        deserialize_option();
        deserialize_unit();
        deserialize_seq();
        deserialize_map();
        deserialize_identifier();
        deserialize_unit_struct(name: &'static str);
        deserialize_newtype_struct(name: &'static str);
        deserialize_tuple(length: usize);
        deserialize_tuple_struct(name: &'static str, length: usize);
        deserialize_struct(name: &'static str, fields: &'static [&'static str]);
        deserialize_enum(name: &'static str, variants: &'static [&'static str]);
    }
}

/// Defines the methods of a visitor for values that have no fields.
macro_rules! forward_scalars {
    ($($method:ident($($value:ident: $type:ty)?);)*) => {$(
        #[inline]
        fn $method<E: Error>(self, $($value: $type)?) -> Result<Self::Value, E> {
            self.inner.$method($($value)?)
        }
    )*};
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Watched<'_, 'de, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    #[inline]
    fn visit_borrowed_str<E: Error>(self, text: &'de str) -> Result<V::Value, E> {
        self.notes.last_string.set(text);
        self.inner.visit_borrowed_str(text)
    }

    #[inline]
    fn visit_some<D: Deserializer<'de>>(self, from: D) -> Result<V::Value, D::Error> {
        self.inner.visit_some(self.notes.watch(from))
    }

    #[inline]
    fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<V::Value, D::Error> {
        self.inner.visit_newtype_struct(self.notes.watch(from))
    }

    #[inline]
    fn visit_seq<A: SeqAccess<'de>>(self, access: A) -> Result<V::Value, A::Error> {
        self.inner.visit_seq(self.notes.watch(access))
    }

    #[inline]
    fn visit_map<A: MapAccess<'de>>(self, access: A) -> Result<V::Value, A::Error> {
        self.inner.visit_map(self.notes.watch(access))
    }

    #[inline]
    fn visit_enum<A: EnumAccess<'de>>(self, access: A) -> Result<V::Value, A::Error> {
        self.inner.visit_enum(self.notes.watch(access))
    }

    forward_scalars! {
        visit_none();
        visit_unit();
        visit_bool(value: bool);
        visit_i8(value: i8);
        visit_i16(value: i16);
        visit_i32(value: i32);
        visit_i64(value: i64);
        visit_i128(value: i128);
        visit_u8(value: u8);
        visit_u16(value: u16);
        visit_u32(value: u32);
        visit_u64(value: u64);
        visit_u128(value: u128);
        visit_f32(value: f32);
        visit_f64(value: f64);
        visit_char(value: char);
        visit_str(value: &str);
        visit_string(value: String);
        visit_bytes(value: &[u8]);
        visit_borrowed_bytes(value: &'de [u8]);
        visit_byte_buf(value: Vec<u8>);
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Watched<'_, 'de, S> {
    type Value = S::Value;

    #[inline]
    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<S::Value, D::Error> {
        self.inner.deserialize(self.notes.watch(from))
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Watched<'_, 'de, A> {
    type Error = A::Error;

    #[inline]
    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        self.inner.next_element_seed(self.notes.watch(seed))
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Watched<'_, 'de, A> {
    type Error = A::Error;

    #[inline]
    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        self.inner.next_key_seed(self.notes.watch(seed))
    }

    #[inline]
    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.inner.next_value_seed(self.notes.watch(seed))
    }

    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint()
    }
}

impl<'a, 'de, A: EnumAccess<'de>> EnumAccess<'de> for Watched<'a, 'de, A> {
    type Error = A::Error;
    type Variant = Watched<'a, 'de, A::Variant>;

    #[inline]
    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Self::Variant), A::Error> {
        let (variant, contents) = self.inner.variant_seed(seed)?;
        Ok((variant, self.notes.watch(contents)))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Watched<'_, 'de, A> {
    type Error = A::Error;

    fn unit_variant(self) -> Result<(), A::Error> {
        self.inner.unit_variant()
    }

    #[inline]
    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        self.inner.newtype_variant_seed(self.notes.watch(seed))
    }

    forward_with_visitor! {
        tuple_variant(length: usize);
        struct_variant(fields: &'static [&'static str]);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::Ipv4Addr;
    use std::time::Duration;

    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(PartialEq, Eq, PartialOrd, Ord, Deserialize)]
    struct Old {
        item: String,
    }

    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
    struct New<T> {
        item: &'static str,
        extra: T,
    }

    fn skipped_by<R: DeserializeOwned>(command: &impl Serialize) -> Vec<String> {
        let bytes = rmp_serde::to_vec_named(command).unwrap();
        let (_, skipped) = decode::<R>(&bytes).unwrap();
        skipped.into_iter().map(str::to_owned).collect()
    }

    fn is_noted(extra: impl Serialize) -> bool {
        !skipped_by::<Old>(&New { item: "tea", extra }).is_empty()
    }

    #[test]
    fn a_skipped_field_is_noted_unless_it_is_blank() {
        assert!(!is_noted((0, 0.0, false, "", None::<u8>, Vec::<u8>::new())));
        assert!(!is_noted(0_u128));
        assert!(!is_noted(Duration::ZERO));

        assert!(is_noted(-1));
        assert!(is_noted(0.5));
        assert!(is_noted(true));
        assert!(is_noted("text"));
        assert!(is_noted([0, 1]));
        assert!(is_noted(1_u128));
        assert!(is_noted(Duration::from_secs(1)));
    }

    #[test]
    fn a_skipped_field_is_noted_at_any_depth() {
        #[derive(Serialize, Deserialize)]
        struct Wrapper<T>(T);

        #[derive(Serialize, Deserialize)]
        enum Place<T: Ord> {
            Newtype(Option<Wrapper<T>>),
            Tuple(u8, T),
            Struct { map: BTreeMap<T, T> },
        }

        let new = New { item: "tea", extra: 1 };
        let places = vec![
            Place::Newtype(Some(Wrapper(new))),
            Place::Tuple(0, new),
            Place::Struct { map: [(new, new)].into() },
        ];
        assert_eq!(skipped_by::<Vec<Place<Old>>>(&places), ["extra"; 4]);
    }

    #[test]
    fn types_with_a_special_encoding_are_decoded() {
        let command = (Ipv4Addr::LOCALHOST, i128::MIN, u128::MAX, 'é', Value::Ext(1, vec![2]));
        let bytes = rmp_serde::to_vec_named(&command).unwrap();
        assert_eq!(decode(&bytes), Ok((command, Vec::new())));
    }
}
