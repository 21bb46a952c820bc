//! Whether a version of a program reads a command completely, and whether two commands are equal.
//!
//! serde skips unknown fields in silence, and cannot report those in flattened structs or tagged
//! enums. So a reader encodes the command again, and looks for the parts that have not survived.
//! Values are not compared, because equal ones may be encoded differently each time.
//!
//! It may lose one kind of part: a field without which the command is the same. Only the writer can
//! tell. It hides each field in turn, decodes the rest, and marks the field if its value comes
//! back.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::parts::{BLANK, Part, Parts};
use crate::digest::{Hasher, Name, combine, digest_of_text};

/// How often a command is decoded to find its defaults: this many times, and more while the decoded
/// bytes stay below the second limit.
const MIN_PROBES: usize = 48;
const PROBE_BYTES: usize = 128 << 10;

/// The minimum size of a field with its name. A command has a mark for each step of this size.
const FIELD_BYTES: usize = 3;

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

    /// Returns marks for the fields that another version may ignore: those with their default
    /// value, and those that this version does not read back itself.
    pub(super) fn ignorable_fields(&self) -> Result<Vec<u8>, String> {
        let names = self.names();
        let mut fields = BTreeMap::<&str, BTreeMap<u64, Vec<Part<'_>>>>::new();
        Parts::new(self.bytes, &names)?.visit(|part| {
            if let Some((key, siblings)) = part.key.zip(part.siblings) {
                let place = combine(combine(part.path, part.context), siblings);
                fields.entry(key).or_default().entry(place).or_default().push(part);
            }
            true
        });
        // A version that lacks a field ignores it everywhere, so one probe for each name usually
        // does. Only a name that several types share needs one for each place.
        let group = |places: BTreeMap<_, Vec<_>>| {
            let places: Vec<_> = places.into_values().collect();
            (places.concat(), Some(places).filter(|it| it.len() > 1).unwrap_or_default())
        };
        let mut groups: VecDeque<_> = fields.into_values().map(group).collect();
        let (mut marks, mut probes) = (Vec::new(), MIN_PROBES + PROBE_BYTES / self.bytes.len());
        while let Some((parts, places)) = groups.pop_front().filter(|_| probes > 0) {
            // Different values cannot all be one default.
            let is_candidate = parts.iter().all(|part| part.outline == parts[0].outline);
            probes -= usize::from(is_candidate);
            if is_candidate && self.has_default(&parts) {
                for part in parts {
                    self.mark(&mut marks, part.key);
                }
            } else {
                groups.extend(places.into_iter().map(|parts| (parts, Vec::new())));
            }
        }
        self.find_lost(&marks.clone(), |key| self.mark(&mut marks, key))?;
        Ok(marks)
    }

    /// Checks that this version reads all but the fields with these marks.
    pub(super) fn verify(&self, marks: &[u8]) -> Result<(), String> {
        let mut lost = None;
        self.find_lost(marks, |key| _ = lost.get_or_insert(key.unwrap_or_default().to_owned()))?;
        lost.map_or(Ok(()), |name| Err(format!("it would ignore or change the field {name:?}")))
    }

    fn names(&self) -> BTreeSet<Name> {
        let hasher = Hasher { names: Some(RefCell::default()), ..Hasher::default() };
        // A command that cannot be serialised is reported by `find_lost`.
        _ = hasher.hash(&self.command);
        hasher.names.unwrap_or_default().into_inner()
    }

    /// Returns where a key that borrows from the command begins.
    fn offset(&self, key: &str) -> usize {
        key.as_ptr().addr() - self.bytes.as_ptr().addr()
    }

    /// Returns the byte and the bit of a field's mark. Without a key, it is that of the command.
    fn place_of_mark(&self, key: Option<&str>) -> (usize, u8) {
        let number = key.map_or(0, |key| 1 + self.offset(key) / FIELD_BYTES);
        (number / 8, 1 << (number % 8))
    }

    fn mark(&self, marks: &mut Vec<u8>, key: Option<&str>) {
        let (byte, bit) = self.place_of_mark(key);
        marks.resize(marks.len().max(byte + 1), 0);
        marks[byte] |= bit;
    }

    /// Returns true if the command is the same without these fields, which have one name.
    fn has_default(&self, fields: &[Part<'_>]) -> bool {
        let (mut hidden, mut name) = (self.bytes.to_vec(), "");
        for key in fields.iter().filter_map(|field| field.key) {
            hidden[self.offset(key)..][..key.len()].fill(0);
            name = key;
        }
        // Only this field is compared: another one may be serialised differently each time.
        let values = |command: &C| Hasher::hash_of_key(command, name).ok();
        // The program's conversions may rely on the field.
        let without = catch_unwind(AssertUnwindSafe(|| rmp_serde::from_slice(&hidden).ok()));
        without.ok().flatten().is_some_and(|without| values(&without) == values(&self.command))
    }

    /// Reports the last key on the way to each part that has no mark, and that decoding has lost.
    fn find_lost(&self, marks: &[u8], mut report: impl FnMut(Option<&str>)) -> Result<(), String> {
        let again = rmp_serde::to_vec_named(&self.command).map_err(|error| error.to_string())?;
        if again == self.bytes {
            return Ok(());
        }
        let names = self.names();
        let written = Parts::new(self.bytes, &names)?;
        // Counted without their order, which varies in maps and sets.
        let (mut counts, mut texts) = (HashMap::<u64, usize>::new(), HashMap::<_, isize>::new());
        Parts::new(&again, &names)?.visit(|Part { path, text, .. }| {
            *counts.entry(path).or_default() += 1;
            if let Some(text) = text {
                *texts.entry((path, text)).or_default() += 1;
            }
            true
        });
        let mut surplus = HashMap::<u64, usize>::new();
        written.visit(|Part { path, text, .. }| {
            *surplus.entry(path).or_default() += 1;
            if let Some(text) = text {
                *texts.entry((path, text)).or_default() -= 1;
            }
            true
        });
        surplus.retain(|path, written| *written > counts.get(path).copied().unwrap_or(0));
        // `#[serde(other)]` loses nothing but the name of an unknown variant, and puts another one
        // in its place.
        let is_variant = |text| names.contains(&Name::UnitVariant(digest_of_text(text)));
        let gained = texts.iter().filter(|((_, text), gain)| **gain > 0 && is_variant(text));
        let has_fallback: HashSet<_> = gained.map(|((path, _), _)| *path).collect();
        written.visit(|Part { path, key, text, outline, .. }| {
            let (byte, bit) = self.place_of_mark(key);
            let is_marked = marks.get(byte).is_some_and(|marks| marks & bit != 0);
            // It may be missing, and the count that of another variant's field.
            if is_marked && surplus.contains_key(&path) {
                return false;
            }
            let is_replaced =
                has_fallback.contains(&path) && text.is_some_and(|it| texts[&(path, it)] < 0);
            if let Some(count) = counts.get_mut(&path).filter(|count| **count > 0 && !is_replaced) {
                *count -= 1;
                return true;
            }
            // This version has read such a field, and has not written it because it is blank.
            let is_skipped =
                |key| outline == BLANK && names.contains(&Name::Skipped(digest_of_text(key)));
            if !(is_marked || key.is_some_and(is_skipped)) {
                report(key);
            }
            false
        });
        Ok(())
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
    fn a_blank_value_of_a_skipped_field_is_no_default() {
        #[derive(Serialize, Deserialize)]
        struct Later {
            amount: u32,
            #[serde(default, skip_serializing_if = "Option::is_none")]
            enabled: Option<bool>,
        }
        assert_eq!(read_as::<Old, _>(&Later { amount: 1, enabled: None }), Ok(()));
        assert!(read_as::<Old, _>(&Later { amount: 1, enabled: Some(false) }).is_err());
    }

    #[test]
    fn a_default_list_has_an_order_and_may_be_flattened() {
        #[derive(Serialize, Deserialize)]
        struct Later {
            #[serde(flatten)]
            old: Old,
            #[serde(default = "sites")]
            sites: Vec<u8>,
        }
        fn sites() -> Vec<u8> {
            vec![1, 2]
        }
        assert_eq!(read_as::<Old, _>(&Later { old: Old { amount: 1 }, sites: sites() }), Ok(()));
        assert!(read_as::<Old, _>(&Later { old: Old { amount: 1 }, sites: vec![2, 1] }).is_err());
    }

    #[test]
    fn the_items_of_a_batch_are_judged_by_their_own_variant_and_fields() {
        #[derive(Serialize, Deserialize)]
        enum First {
            Reserve { at: Option<u8>, speed: Speed },
            Release { at: Option<u8> },
        }
        #[derive(Serialize, Deserialize)]
        enum Second {
            Reserve {
                at: Option<u8>,
                speed: Speed,
            },
            Release {
                #[serde(skip_serializing_if = "Option::is_none")]
                at: Option<u8>,
                #[serde(default)]
                speed: Speed,
            },
        }
        let reserve = || Second::Reserve { at: Some(1), speed: Speed::Normal };
        let release = |at| Second::Release { at, speed: Speed::Normal };
        let (some, none) = (|| release(Some(1)), || release(None));
        for batch in [vec![some()], vec![some(), none()], vec![reserve(), some()]] {
            assert_eq!(read_as::<Vec<First>, _>(&batch), Ok(()));
        }
        let express = Second::Release { at: None, speed: Speed::Express };
        assert!(read_as::<Vec<First>, _>(&vec![reserve(), none(), express]).is_err());
    }

    /// Defines two versions of an enum with these attributes, and checks a batch of both variants.
    macro_rules! check_variants {
        ($($attribute:tt)*) => {{
            #[derive(Serialize, Deserialize)]
            #[serde($($attribute)*)]
            enum First {
                Reserve { item: u8, speed: Speed },
                Release { order: u8 },
            }
            #[derive(Serialize, Deserialize)]
            #[serde($($attribute)*)]
            enum Second {
                Reserve { item: u8, speed: Speed },
                Release { order: u8, #[serde(default)] speed: Speed },
            }
            let batch = |speed| {
                let reserve = Second::Reserve { item: 1, speed: Speed::Express };
                vec![reserve, Second::Release { order: 1, speed }]
            };
            assert_eq!(read_as::<Vec<First>, _>(&batch(Speed::Normal)), Ok(()));
            assert!(read_as::<Vec<First>, _>(&batch(Speed::Express)).is_err());
        }};
    }

    #[test]
    fn a_default_struct_is_not_searched_for_in_another_variant() {
        #[derive(Serialize, Deserialize)]
        #[serde(tag = "type", content = "content")]
        enum Command<T> {
            Start { limits: New },
            Stop(T),
        }
        #[derive(Serialize, Deserialize)]
        struct Stop {
            #[serde(default)]
            limits: New,
        }
        #[derive(Serialize, Deserialize)]
        struct Empty {}
        let stop = Command::Stop(Stop { limits: New::default() });
        let batch = vec![stop, Command::Start { limits: New::default() }];
        assert_eq!(read_as::<Vec<Command<Empty>>, _>(&batch), Ok(()));
    }

    #[test]
    fn each_representation_of_an_enum_keeps_its_variants_apart() {
        check_variants!(rename_all = "snake_case");
        check_variants!(tag = "type");
        check_variants!(tag = "type", content = "content");
        check_variants!(untagged);
    }

    #[test]
    fn a_tree_is_decoded_a_bounded_number_of_times() {
        thread_local!(static NODES: std::cell::Cell<usize> = const { std::cell::Cell::new(0) });
        #[derive(Serialize, Deserialize)]
        struct Tree {
            #[serde(default = "zero", deserialize_with = "count")]
            weight: usize,
            children: Vec<Tree>,
        }
        fn zero() -> usize {
            0
        }
        fn count<'de, D: serde::Deserializer<'de>>(from: D) -> Result<usize, D::Error> {
            NODES.set(NODES.get() + 1);
            usize::deserialize(from)
        }
        fn tree(depth: usize) -> Tree {
            Tree {
                weight: depth,
                children: (0..4.min(4 * depth)).map(|_| tree(depth - 1)).collect(),
            }
        }
        assert_eq!(read_as::<Tree, _>(&tree(4)), Ok(()));
        assert!(NODES.get() < 341 * 100, "{} decodings of 341 nodes", NODES.get());
    }

    #[test]
    fn an_earlier_command_does_not_decide_about_a_later_one() {
        #[derive(Serialize, Deserialize)]
        struct Call<T> {
            id: u8,
            #[serde(flatten)]
            operation: T,
        }
        #[derive(Serialize, Deserialize)]
        #[serde(tag = "method", content = "params")]
        enum Operation<L> {
            Grant { amount: u64, fee: u64 },
            Lock(L),
        }
        let call = |operation| Call { id: 1, operation };
        for operation in [Operation::Grant { amount: 1, fee: 9 }, Operation::Lock(New::default())] {
            assert_eq!(read_as::<Call<Operation<Old>>, _>(&call(operation)), Ok(()));
        }
    }

    #[test]
    fn a_skipped_or_default_parent_excuses_no_new_field() {
        #[derive(Serialize, Deserialize)]
        struct Order<T: Default> {
            #[serde(skip_serializing_if = "Option::is_none")]
            fee: Option<u8>,
            #[serde(default)]
            line: T,
        }
        #[derive(Serialize, Deserialize)]
        struct Line {
            #[serde(default)]
            fee: u8,
        }
        impl Default for Line {
            fn default() -> Self {
                Self { fee: 3 }
            }
        }
        #[derive(Default, Serialize, Deserialize)]
        struct Empty {}
        let verdict =
            |fee, line| read_as::<Order<Empty>, _>(&Order { fee, line: Line { fee: line } });
        assert_eq!(verdict(None, 0), Ok(()));
        assert!(verdict(None, 50).is_err() && verdict(Some(1), 3).is_err());
    }

    #[test]
    fn a_conversion_that_panics_without_a_field_fails_no_command() {
        #[derive(Clone, Serialize, Deserialize)]
        struct Raw {
            id: Option<u8>,
        }
        #[derive(Clone, Serialize, Deserialize)]
        #[serde(from = "Raw")]
        struct Strict {
            id: u8,
        }
        impl From<Raw> for Strict {
            fn from(raw: Raw) -> Self {
                Self { id: raw.id.expect("it is always written") }
            }
        }
        assert_eq!(read_as::<Strict, _>(&Strict { id: 1 }), Ok(()));
    }

    #[test]
    fn data_that_looks_like_a_tag_or_a_field_changes_no_verdict() {
        type Command<T> = (Tagged<T>, HashMap<String, String>);
        for _ in 0..100 {
            let labels = [("type", "Pay"), ("fee", ""), ("team", "ops")];
            let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
            let command: Command<New> = (Tagged::Pay(New::default()), labels);
            assert_eq!(read_as::<Command<New>, _>(&command), Ok(()));
            assert_eq!(read_as::<Command<Old>, _>(&command), Ok(()));
        }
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
            let command = (Letters(['a', 'b'].into()), New::default());
            assert_eq!(read_as::<(Letters, Old), _>(&command), Ok(()));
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
        assert!(read_as::<Vec<Lenient>, _>(&["Unknown".to_owned(), "Express".to_owned()]).is_err());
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
