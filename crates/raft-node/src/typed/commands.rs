//! Whether a version of a program reads a command completely, and whether two commands are equal.
//!
//! serde skips unknown fields in silence, and cannot report those in flattened structs or tagged
//! enums. So a reader encodes the command again, and looks for the parts that have not survived.
//! Values are not compared, because equal ones may be encoded differently each time.
//!
//! It may lose one kind of part: a field that has its default value, and so means the same as a
//! command without it. Only the writer knows the defaults, and lists them with the command.
//! A field that is not listed may be lost only if it is zero or empty.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use rmpv::Value;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::defaults::{default_fields, field_id, tag_of, value_hash};
use super::parse;
use crate::digest::{Hasher, Name, combine, digest_of};
use crate::typed_hooks::Ignorable;

const MAX_FIELDS: usize = 256;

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

    /// Returns the fields that another version may ignore: those with their default value, and
    /// those that this version does not read back itself.
    pub(super) fn ignorable_fields(&self) -> Result<Vec<Ignorable>, String> {
        let mut fields = default_fields(&self.command, self.names());
        fields
            .extend(self.lost_fields(&fields)?.into_keys().map(|id| Ignorable { id, value: None }));
        Ok(fields)
    }

    /// Checks that this version reads all but the `ignorable` fields.
    pub(super) fn verify(&self, ignorable: &[Ignorable]) -> Result<(), String> {
        match self.lost_fields(ignorable)?.pop_first() {
            Some((_, name)) => Err(format!("it would ignore or change the field {name:?}")),
            None => Ok(()),
        }
    }

    fn names(&self) -> BTreeSet<Name> {
        let hasher = Hasher { names: Some(RefCell::default()), ..Hasher::default() };
        // A command that cannot be serialised is reported by `lost_fields`.
        _ = hasher.hash(&self.command);
        hasher.names.unwrap_or_default().into_inner()
    }

    /// Returns the ids and names of the innermost fields around the parts that decoding has lost.
    fn lost_fields(&self, ignorable: &[Ignorable]) -> Result<BTreeMap<u64, String>, String> {
        let again = rmp_serde::to_vec_named(&self.command).map_err(|error| error.to_string())?;
        let mut lost = BTreeMap::new();
        if again == self.bytes {
            return Ok(lost);
        }
        let (written, read, names) = (parse(self.bytes)?, parse(&again)?, self.names());
        let root = Place { names: &names, path: 0, name: "", siblings: &[], is_field: true };
        // By their paths, and without their order, which varies in maps and sets.
        let mut kept = HashMap::<u64, (usize, HashSet<&str>)>::new();
        visit(&read, root, &mut |place, value| {
            let (count, strings) = kept.entry(place.path).or_default();
            *count += 1;
            strings.extend(value.as_str());
            true
        });
        let (mut written_strings, mut replaced_paths) = (HashSet::new(), HashMap::new());
        visit(&written, root, &mut |place, value| {
            written_strings.extend(value.as_str().map(|text| (place.path, text)));
            true
        });
        visit(&written, root, &mut |place, value| {
            let (count, strings) = kept.entry(place.path).or_default();
            // `#[serde(other)]` loses nothing but the name of an unknown variant.
            let is_fallback = |text: &&str| {
                !written_strings.contains(&(place.path, *text))
                    && names.iter().any(|it| matches!(it, Name::UnitVariant(it) if it == text))
            };
            let is_replaced = value.as_str().is_some_and(|text| !strings.contains(text))
                && *replaced_paths
                    .entry(place.path)
                    .or_insert_with(|| strings.iter().any(is_fallback));
            // First, because in a list of untagged variants it could use up the count of another.
            if place.is_ignorable(value, ignorable) {
                return false;
            }
            let is_kept = !is_replaced && *count > 0;
            if is_kept {
                *count -= 1;
            } else {
                lost.insert(place.id(false), place.name.to_owned());
            }
            is_kept
        });
        Ok(lost)
    }
}

/// Where a value is.
#[derive(Clone, Copy)]
struct Place<'a> {
    /// The names in the command as this version reads it.
    names: &'a BTreeSet<Name>,
    /// A hash of the way there.
    path: u64,
    /// The last map key on that way that is a string, and the entries of its map.
    name: &'a str,
    siblings: &'a [(Value, Value)],
    /// Whether the value is that of the key, and not a part of it.
    is_field: bool,
}

impl Place<'_> {
    fn id(&self, is_tagged: bool) -> u64 {
        // For each entry of a large map, to hash all keys would be slow. No struct is that large.
        let siblings = if self.siblings.len() > MAX_FIELDS { &[] } else { self.siblings };
        field_id(siblings, is_tagged, self.name)
    }

    fn is_ignorable(&self, value: &Value, ignorable: &[Ignorable]) -> bool {
        // An element of a list is covered by its field.
        if !self.is_field {
            return false;
        }
        let ids = [false, true].map(|is_tagged| self.id(is_tagged));
        let mut listed = ignorable.iter().filter(|field| ids.contains(&field.id)).peekable();
        if listed.peek().is_none() {
            return is_blank(value);
        }
        listed.any(|field| field.value.is_none_or(|hash| hash == value_hash(value)))
    }
}

fn is_blank(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.is_empty(),
        Value::Map(entries) => entries.is_empty(),
        Value::Nil | Value::Boolean(false) => true,
        other => other.as_f64() == Some(0.0) || other.as_slice().is_some_and(<[u8]>::is_empty),
    }
}

/// Calls `enter` for `value`, and for its parts if that returns true.
fn visit<'a>(
    value: &'a Value,
    place: Place<'a>,
    enter: &mut impl FnMut(Place<'a>, &'a Value) -> bool,
) {
    if !enter(place, value) {
        return;
    }
    let below = |step| Place { path: combine(place.path, step), is_field: false, ..place };
    match value {
        Value::Array(items) => items.iter().for_each(|item| visit(item, below(0), enter)),
        Value::Map(siblings) => {
            // The variants in a list must not share their paths.
            let tag = tag_of(siblings, place.names).unwrap_or_default();
            for (key, item) in siblings {
                if let Some(name) = key.as_str() {
                    let step = combine(tag, digest_of(name).unwrap_or_default());
                    visit(item, Place { name, siblings, is_field: true, ..below(step) }, enter);
                } else {
                    // A key may be a struct, which gains and loses fields like any other.
                    visit(key, below(1), enter);
                    visit(item, below(2), enter);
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

    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Before {
        Deposit {
            fee: u64,
            speed: Speed,
        },
        Withdraw {},
        #[serde(other)]
        Unknown,
    }

    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum After {
        Deposit {
            fee: u64,
            speed: Speed,
        },
        Withdraw {
            #[serde(default)]
            fee: u64,
            #[serde(default)]
            speed: Speed,
        },
        Close,
    }

    #[test]
    fn variants_with_the_same_fields_have_their_own_defaults() {
        let deposit = || After::Deposit { fee: 1, speed: Speed::Express };
        let withdraw = |fee| After::Withdraw { fee, speed: Speed::Normal };
        assert_eq!(read_as::<Before, _>(&deposit()), Ok(()));
        assert_eq!(read_as::<Before, _>(&withdraw(0)), Ok(()));
        assert_eq!(read_as::<Vec<Before>, _>(&vec![deposit(), withdraw(0)]), Ok(()));
        assert!(read_as::<Vec<Before>, _>(&vec![deposit(), withdraw(1)]).is_err());
        let free = After::Deposit { fee: 0, speed: Speed::Normal };
        assert!(read_as::<Vec<Before>, _>(&vec![free, withdraw(1)]).is_err());
    }

    #[test]
    fn a_later_version_reads_what_it_fills_in_or_leaves_out() {
        #[derive(Serialize, Deserialize)]
        struct Terse {
            #[serde(default, skip_serializing_if = "Vec::is_empty")]
            tags: Vec<u8>,
        }
        #[derive(Serialize, Deserialize)]
        struct Verbose {
            tags: Vec<u8>,
        }
        let batch = vec![Before::Deposit { fee: 0, speed: Speed::Express }, Before::Withdraw {}];
        assert_eq!(read_as::<Vec<After>, _>(&batch), Ok(()));
        assert_eq!(read_as::<Terse, _>(&Verbose { tags: Vec::new() }), Ok(()));
    }

    #[test]
    fn an_unknown_tag_is_noticed_although_the_reader_has_a_fallback() {
        assert!(read_as::<Before, _>(&After::Close).is_err());
    }

    #[test]
    fn a_default_may_be_a_set_and_belongs_to_one_struct() {
        #[derive(Serialize, Deserialize)]
        struct Order<T> {
            #[serde(default = "many")]
            fee: HashSet<u8>,
            gift: T,
        }
        #[derive(Serialize, Deserialize)]
        struct Gift {
            amount: u32,
            #[serde(default)]
            fee: HashSet<u8>,
        }
        #[derive(Serialize, Deserialize)]
        struct Plain {
            gift: Old,
        }
        fn many() -> HashSet<u8> {
            (0..20).collect()
        }
        assert_eq!(read_as::<Plain, _>(&Order { fee: many(), gift: Old { amount: 1 } }), Ok(()));
        let order = Order { fee: many(), gift: Gift { amount: 1, fee: many() } };
        assert!(read_as::<Order<Old>, _>(&order).is_err());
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
