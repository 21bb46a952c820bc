//! Whether a version of a program reads a command completely, and whether two commands are equal.
//!
//! serde skips unknown fields in silence, and cannot report those in flattened structs or tagged
//! enums. So a reader encodes the command again, and looks for the parts that have not survived.
//! Values are not compared, because equal ones may be encoded differently each time.
//!
//! It may lose one kind of part: a field that has its default value, and so means the same as a
//! command without it. Only the writer knows the defaults, and lists them with the command.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap, HashSet};

use rmpv::Value;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::defaults::{default_fields, field_id};
use super::parse;
use crate::digest::{Hasher, Name, combine, digest_of};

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

    /// Returns a hash that is equal for equal commands, also after one has gained a blank field.
    pub(super) fn fingerprint(&self) -> Option<u64> {
        Hasher { omits_blank_fields: true, ..Hasher::default() }.hash(&self.command).ok()
    }

    /// Returns the ids of the fields that another version may ignore: those with their default
    /// value, and those that this version does not read back itself.
    pub(super) fn ignorable_fields(&self) -> Result<Vec<u64>, String> {
        let mut ids = default_fields(&self.command, self.names());
        ids.extend(self.lost_fields(&ids)?.iter().map(|name| field_id(name, None)));
        Ok(ids)
    }

    /// Checks that this version reads all but the `ignorable` fields.
    pub(super) fn verify(&self, ignorable: &[u64]) -> Result<(), String> {
        let lost = self.lost_fields(ignorable)?.pop_first();
        lost.map_or(Ok(()), |name| Err(format!("it would ignore or change the field {name:?}")))
    }

    fn names(&self) -> BTreeSet<Name> {
        let hasher = Hasher { names: Some(RefCell::default()), ..Hasher::default() };
        // A command that cannot be serialised is reported by `lost_fields`.
        _ = hasher.hash(&self.command);
        hasher.names.unwrap_or_default().into_inner()
    }

    /// Returns the innermost field names around the parts that decoding has lost.
    fn lost_fields(&self, ignorable: &[u64]) -> Result<BTreeSet<String>, String> {
        let again = rmp_serde::to_vec_named(&self.command).map_err(|error| error.to_string())?;
        let mut lost = BTreeSet::new();
        if again == self.bytes {
            return Ok(lost);
        }
        let (written, read) = (parse(self.bytes)?, parse(&again)?);
        // Counted without their order, which varies in maps and sets.
        let mut kept = HashMap::<u64, usize>::new();
        visit(&read, 0, "", &mut |path, _, _| {
            *kept.entry(path).or_default() += 1;
            true
        });
        let mut report = |name: &str| {
            if !ignorable.contains(&field_id(name, None)) {
                lost.insert(name.to_owned());
            }
        };
        let mut strings = HashMap::<u64, HashSet<String>>::new();
        visit(&written, 0, "", &mut |path, name, value| {
            if let Some(text) = value.as_str() {
                strings.entry(path).or_default().insert(text.to_owned());
            }
            let count = kept.get_mut(&path).filter(|count| **count > 0);
            let is_kept = count.map(|count| *count -= 1).is_some();
            if !is_kept && !ignorable.contains(&field_id(name, Some(value))) {
                report(name);
            }
            is_kept
        });
        // `#[serde(other)]` loses nothing but the name of an unknown variant.
        let names = self.names();
        visit(&read, 0, "", &mut |path, name, value| {
            let is_variant =
                |text| names.iter().any(|it| matches!(it, Name::UnitVariant(it) if *it == text));
            if let Some((text, written)) = value.as_str().zip(strings.get(&path))
                && !written.contains(text)
                && is_variant(text)
            {
                report(name);
            }
            true
        });
        Ok(lost)
    }
}

/// Calls `enter` for `value`, and for its parts if that returns true. It is also passed a hash of
/// the way there, and the last map key on it that is a string.
fn visit(value: &Value, path: u64, name: &str, enter: &mut impl FnMut(u64, &str, &Value) -> bool) {
    if !enter(path, name, value) {
        return;
    }
    match value {
        Value::Array(items) => items.iter().for_each(|it| visit(it, combine(path, 0), name, enter)),
        Value::Map(entries) => {
            for (key, item) in entries {
                if let Some(name) = key.as_str() {
                    visit(item, combine(path, digest_of(name).unwrap_or_default()), name, enter);
                } else {
                    // A key may be a struct, which gains and loses fields like any other.
                    visit(key, combine(path, 1), name, enter);
                    visit(item, combine(path, 2), name, enter);
                }
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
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
        assert_eq!(read_as::<Old, _>(&Later { amount: 1, notifies: true }), Ok(()));
    }

    #[test]
    fn data_and_other_fields_with_the_same_name_do_not_hide_a_default() {
        #[derive(Serialize, Deserialize)]
        struct Order<T> {
            fee: u64,
            memo: String,
            extras: HashMap<String, u64>,
            item: T,
        }
        fn order<T>(item: T) -> Order<T> {
            Order { fee: 0, memo: "fee".into(), extras: [("fee".into(), 0)].into(), item }
        }
        assert_eq!(read_as::<Order<Old>, _>(&order(New::default())), Ok(()));
        assert!(read_as::<Order<Old>, _>(&order(New { fee: 1, ..New::default() })).is_err());
        assert_eq!(fingerprint(&order(New::default())), fingerprint(&order(Old { amount: 0 })));
    }

    #[test]
    fn a_value_that_is_encoded_differently_each_time_is_read_completely() {
        #[derive(Clone, Serialize, Deserialize)]
        #[serde(from = "String", into = "String")]
        struct Letters(HashSet<char>);
        impl From<String> for Letters {
            fn from(text: String) -> Self {
                Self(text.chars().collect())
            }
        }
        impl From<Letters> for String {
            fn from(letters: Letters) -> Self {
                letters.0.into_iter().collect()
            }
        }
        for _ in 0..100 {
            assert_eq!(read_as::<Letters, _>(&Letters(['a', 'b'].into())), Ok(()));
        }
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
