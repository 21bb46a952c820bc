//! Whether a version of a program reads a command completely, and whether two commands are equal.
//!
//! serde skips unknown fields in silence, and cannot report those in flattened structs or tagged
//! enums. So a reader encodes the command again, and looks for the parts that have not survived.
//!
//! It may lose one kind of part: a field that has its default value, and so means the same as a
//! command without it. Only the writer knows the defaults, and lists such fields with the command.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher as _};

use rmpv::ValueRef;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::digest::{Hasher, combine};

/// A command in MessagePack, and what this version reads of it.
pub(super) struct Decoded<'a, C> {
    bytes: &'a [u8],
    pub(super) command: C,
}

impl<'a, C: Serialize + DeserializeOwned> Decoded<'a, C> {
    pub(super) fn new(bytes: &'a [u8]) -> Result<Self, String> {
        let command = rmp_serde::from_slice(bytes).map_err(|error| error.to_string())?;
        Ok(Self { bytes, command })
    }

    /// Returns a hash that is equal for equal commands, also after one has gained a field.
    pub(super) fn fingerprint(&self) -> Option<u64> {
        Hasher { omitted: &self.default_fields(), blank_fields: None }.hash(&self.command).ok()
    }

    /// Returns the names of the fields that another version may ignore: those with their default
    /// value, and those that this version does not read back itself.
    pub(super) fn ignorable_fields(&self) -> Result<Vec<String>, String> {
        let mut names: Vec<_> = self.default_fields().into_iter().map(str::to_owned).collect();
        names.extend(self.lost_fields(&names)?);
        Ok(names)
    }

    /// Checks that this version reads all but the `ignorable` fields.
    pub(super) fn verify(&self, ignorable: &[String]) -> Result<(), String> {
        let lost = self.lost_fields(ignorable)?.pop_first();
        lost.map_or(Ok(()), |name| Err(format!("it would ignore or change the field {name:?}")))
    }

    /// Returns the fields without which the command is the same. Each candidate costs a decoding,
    /// so only blank fields are tried.
    fn default_fields(&self) -> Vec<&'static str> {
        let hasher = Hasher { omitted: &[], blank_fields: Some(RefCell::default()) };
        let Ok(hash) = hasher.hash(&self.command) else { return Vec::new() };
        let is_default = |name: &&str| {
            let without = rmp_serde::from_slice::<C>(&renamed(self.bytes, name));
            without.is_ok_and(|it| Hasher::default().hash(&it).is_ok_and(|it| it == hash))
        };
        hasher.blank_fields.into_iter().flat_map(RefCell::into_inner).filter(is_default).collect()
    }

    /// Returns the innermost field names around the parts that decoding has lost.
    fn lost_fields(&self, ignorable: &[String]) -> Result<BTreeSet<String>, String> {
        let again = rmp_serde::to_vec_named(&self.command).map_err(|error| error.to_string())?;
        let mut lost = BTreeSet::new();
        if again == self.bytes {
            return Ok(lost);
        }
        // Counted without their order, which varies in maps and sets.
        let mut kept = HashMap::<u64, usize>::new();
        visit(&parse(&again)?, 0, "", &mut |part, _| {
            *kept.entry(part).or_default() += 1;
            true
        });
        visit(&parse(self.bytes)?, 0, "", &mut |part, name| {
            let count = kept.get_mut(&part).filter(|count| **count > 0);
            let is_kept = count.map(|count| *count -= 1).is_some();
            if !is_kept && !ignorable.iter().any(|it| it == name) {
                lost.insert(name.to_owned());
            }
            is_kept
        });
        Ok(lost)
    }
}

/// Returns `bytes` with another name for this field, so that a decoder takes it for missing. If the
/// name also occurs as data, the command changes, and the field merely does not count as a default.
fn renamed(bytes: &[u8], name: &str) -> Vec<u8> {
    let (mut bytes, encoded) = (bytes.to_vec(), rmp_serde::to_vec(name).unwrap_or_default());
    for end in encoded.len()..=bytes.len() {
        if !name.is_empty() && bytes[..end].ends_with(&encoded) {
            bytes[end - name.len()..end].fill(0);
        }
    }
    bytes
}

fn parse(mut bytes: &[u8]) -> Result<ValueRef<'_>, String> {
    rmpv::decode::read_value_ref(&mut bytes).map_err(|error| error.to_string())
}

/// Calls `enter` for `value`, and for its parts if that returns true. It is passed a hash of the
/// part and of the map keys that lead to it, and the last of those keys that is a string.
fn visit(value: &ValueRef<'_>, path: u64, name: &str, enter: &mut impl FnMut(u64, &str) -> bool) {
    let path = combine(path, shallow_hash(value));
    if !enter(path, name) {
        return;
    }
    match value {
        ValueRef::Array(items) => items.iter().for_each(|item| visit(item, path, name, enter)),
        ValueRef::Map(entries) => {
            for (key, item) in entries {
                if let ValueRef::String(name) = key {
                    let path = combine(path, shallow_hash(key));
                    visit(item, path, name.as_str().unwrap_or_default(), enter);
                } else {
                    // A key may be a struct, which gains and loses fields like any other.
                    visit(key, path, name, enter);
                    visit(item, !path, name, enter);
                }
            }
        }
        _ => {}
    }
}

/// Hashes a scalar, or the kind of a collection.
fn shallow_hash(value: &ValueRef<'_>) -> u64 {
    let mut hasher = DefaultHasher::new();
    match value {
        ValueRef::Nil => 0.hash(&mut hasher),
        ValueRef::Array(_) => 1.hash(&mut hasher),
        ValueRef::Map(_) => 2.hash(&mut hasher),
        ValueRef::Boolean(it) => (3, it).hash(&mut hasher),
        ValueRef::Integer(it) => (4, it.as_i64(), it.as_u64()).hash(&mut hasher),
        ValueRef::F32(it) => (5, f64::from(*it).to_bits()).hash(&mut hasher),
        ValueRef::F64(it) => (5, it.to_bits()).hash(&mut hasher),
        ValueRef::String(it) => (6, it.as_bytes()).hash(&mut hasher),
        ValueRef::Binary(it) | ValueRef::Ext(_, it) => (6, it).hash(&mut hasher),
    }
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use serde::Deserialize;

    use super::*;

    /// Returns what a node with the type `R` says about a command that another one has written.
    fn read_as<R: Serialize + DeserializeOwned, W: Serialize + DeserializeOwned>(
        command: &W,
    ) -> Result<(), String> {
        let bytes = rmp_serde::to_vec_named(command).unwrap();
        Decoded::<R>::new(&bytes)?.verify(&Decoded::<W>::new(&bytes)?.ignorable_fields()?)
    }

    fn fingerprint<C: Serialize + DeserializeOwned>(command: &C) -> u64 {
        let bytes = rmp_serde::to_vec_named(command).unwrap();
        Decoded::<C>::new(&bytes).unwrap().fingerprint().unwrap()
    }

    #[derive(PartialEq, Eq, Hash, Serialize, Deserialize)]
    struct Old {
        amount: u32,
    }

    #[derive(Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
    enum Speed {
        #[default]
        Normal,
        Express,
    }

    #[derive(Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
    struct New {
        amount: u64,
        #[serde(default)]
        fee: u64,
        #[serde(default)]
        speed: Speed,
        note: Option<String>,
    }

    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Tagged<T> {
        Pay(T),
    }

    #[test]
    fn a_field_may_be_ignored_only_while_it_has_its_default_value() {
        let plain = || New { amount: 5, ..New::default() };
        assert_eq!(read_as::<Old, _>(&plain()), Ok(()));
        assert_eq!(read_as::<New, _>(&Old { amount: 0 }), Ok(()));
        for (name, command) in [
            ("fee", New { fee: 5, ..plain() }),
            ("speed", New { speed: Speed::Express, ..plain() }),
            ("note", New { note: Some(String::new()), ..plain() }),
        ] {
            assert!(read_as::<Old, _>(&command).unwrap_err().contains(name));
            let nested = vec![Tagged::Pay(plain()), Tagged::Pay(command)];
            assert!(read_as::<Vec<Tagged<Old>>, _>(&nested).unwrap_err().contains(name));
        }
    }

    #[test]
    fn a_zero_that_is_not_the_default_may_not_be_ignored() {
        #[derive(Serialize, Deserialize)]
        struct Later {
            amount: u32,
            #[serde(default = "yes")]
            notifies: bool,
        }
        fn yes() -> bool {
            true
        }
        assert!(read_as::<Old, _>(&Later { amount: 1, notifies: false }).is_err());
    }

    #[test]
    fn an_unknown_variant_is_noticed_although_the_reader_has_a_fallback() {
        #[derive(Serialize, Deserialize)]
        enum Lenient {
            Normal,
            #[serde(other)]
            Unknown,
        }
        assert_eq!(read_as::<Lenient, _>(&Speed::Normal), Ok(()));
        assert!(read_as::<Lenient, _>(&Speed::Express).is_err());
    }

    #[test]
    fn a_version_reads_its_own_commands_in_any_order_and_with_skipped_fields() {
        #[derive(Serialize, Deserialize)]
        struct Order {
            items: HashMap<New, HashSet<u8>>,
            #[serde(skip_deserializing)]
            trace: String,
        }
        let item = |amount| (New { amount, ..New::default() }, (0..20).collect());
        let order = Order { items: (0..20).map(item).collect(), trace: "local".into() };
        assert_eq!(read_as::<Order, _>(&order), Ok(()));
        assert_eq!(read_as::<HashMap<Old, HashSet<u8>>, _>(&order.items), Ok(()));
    }

    #[test]
    fn a_fingerprint_survives_new_fields_with_their_defaults() {
        let old = fingerprint(&Old { amount: 0 });
        assert_eq!(fingerprint(&New::default()), old);
        assert_ne!(fingerprint(&New { fee: 1, ..New::default() }), old);
        assert_ne!(fingerprint(&New { speed: Speed::Express, ..New::default() }), old);
    }
}
