//! Whether one version of a program reads all of a command that another version writes.
//!
//! A running node has only its own types, but a simulation has those of both versions. So a typed
//! command makes a round trip: the reader decodes and encodes it, and the writer decodes the
//! result. A field that the reader has ignored comes back with its default value. If that changes
//! the command, the field was needed.
//!
//! Both sides of the comparison are encoded by the writer, so the reader's encoding does not
//! matter. A value that the writer itself encodes differently each time is not compared.

use std::collections::BTreeMap;

use raft_node::StateMachine;
use rmpv::Value;

/// How often a command is encoded before a difference counts. A `HashSet` of two elements keeps its
/// order in half of the attempts.
const ATTEMPTS: usize = 64;

/// Checks that the version `R` reads all of a command that the version `W` writes.
pub(crate) fn check<W: StateMachine, R: StateMachine>(command: &[u8]) -> Result<(), String> {
    raft_node::simulation::check_readable::<W, R>(command)?;
    let Some((writer, reader)) = W::TYPED.zip(R::TYPED) else { return Ok(()) };

    let written = writer.inspect(command)?;
    let read = reader.inspect(command)?;

    // The reader does not claim that the writer understands its form of this command, so there is
    // no way back.
    if read.required_version.min(R::VERSION) > W::VERSION {
        let ignored = read.skipped.iter().find(|name| !written.skipped.contains(name));
        return ignored.map_or(Ok(()), |name| Err(format!("it would ignore the field {name:?}")));
    }

    let returned = writer.reencode(&reader.reencode(written.value)?).map_err(|why| {
        format!("it would write this command in a form that the first version cannot read: {why}")
    })?;
    let returned = Fields::of(&returned)?;

    let own_round_trip = || Fields::of(&writer.reencode(&writer.reencode(written.value)?)?);
    let mut changed = own_round_trip()?.0;
    changed.retain(|field, values| returned.0.get(field) != Some(values));

    // Discard the fields that also differ between the writer's own round trips.
    for _ in 0..ATTEMPTS {
        if changed.is_empty() {
            break;
        }
        let again = own_round_trip()?;
        changed.retain(|field, values| again.0.get(field) == Some(values));
    }

    // The longest path names the changed field most precisely.
    match changed.keys().map(|(path, _)| path).max_by_key(|path| path.len()) {
        None => Ok(()),
        Some(path) if path.is_empty() => Err("it would read another command".to_owned()),
        Some(path) => Err(format!("it would ignore or change the field {:?}", path.join("."))),
    }
}

/// The string keys that lead to a value. The elements of a list share their path.
type Path = Vec<String>;

/// MessagePack does not tell a list from a set, so values are compared in both ways.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Order {
    AsWritten,
    Sorted,
}

/// The values at each path of a command: the scalars, and the sizes of the collections.
struct Fields(BTreeMap<(Path, Order), Vec<String>>);

impl Fields {
    fn of(mut bytes: &[u8]) -> Result<Self, String> {
        // The bytes have passed the depth limit of `rmp_serde`, which counts differently.
        let command = rmpv::decode::read_value_with_max_depth(&mut bytes, u16::MAX.into());
        let command = command.map_err(|error| error.to_string())?;

        let mut by_path = BTreeMap::new();
        collect(&command, &[], &mut by_path);

        let mut fields = BTreeMap::new();
        for (path, mut values) in by_path {
            fields.insert((path.clone(), Order::AsWritten), values.clone());
            values.sort();
            fields.insert((path, Order::Sorted), values);
        }
        Ok(Self(fields))
    }
}

fn collect(value: &Value, path: &[String], by_path: &mut BTreeMap<Path, Vec<String>>) {
    let description = match value {
        Value::Array(items) => {
            for item in items {
                collect(item, path, by_path);
            }
            format!("{} items", items.len())
        }
        Value::Map(entries) => {
            for (key, item) in entries {
                if let Some(name) = key.as_str() {
                    collect(item, &[path, &[name.to_owned()]].concat(), by_path);
                } else {
                    // A key may be a struct, which gains and loses fields like any other.
                    collect(key, path, by_path);
                    collect(item, path, by_path);
                }
            }
            format!("{} entries", entries.len())
        }
        scalar => scalar.to_string(),
    };
    by_path.entry(path.to_vec()).or_default().push(description);
}

#[cfg(test)]
mod tests {
    use std::collections::{HashMap, HashSet};
    use std::ffi::CString;
    use std::marker::PhantomData;

    use raft_node::{Typed, TypedState};
    use serde::de::DeserializeOwned;
    use serde::{Deserialize, Serialize};

    use super::*;

    trait Message: Serialize + DeserializeOwned + Send + 'static {}
    impl<C: Serialize + DeserializeOwned + Send + 'static> Message for C {}

    /// Version `V` of a program, whose commands `C` all require the version `REQUIRED`.
    #[derive(Serialize, Deserialize)]
    struct Program<C, const V: u16, const REQUIRED: u16 = 0>(PhantomData<C>);

    impl<C: Message, const V: u16, const REQUIRED: u16> TypedState for Program<C, V, REQUIRED> {
        type Command = C;
        type Output = ();
        const VERSION: u16 = V;

        fn required_version(_: &C) -> u16 {
            REQUIRED
        }

        fn apply(&mut self, _: C) {}
    }

    /// Checks a command of version 1 against the program `R`.
    fn read_by<R: TypedState, W: Message>(command: &W) -> Result<(), String> {
        let bytes = Typed::<Program<W, 1>>::encode(None, command).unwrap();
        check::<Typed<Program<W, 1>>, Typed<R>>(&bytes)
    }

    /// Checks a command against another version, which has the commands `R`.
    fn read_as<R: Message, W: Message>(command: &W) -> Result<(), String> {
        read_by::<Program<R, 0>, W>(command)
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

        // The verbose version cannot read the terse form, which must therefore be declared as new.
        let verbose = Verbose { tags: Vec::new() };
        assert_eq!(read_by::<Program<Terse, 2, 2>, _>(&verbose), Ok(()));
        assert!(read_by::<Program<Terse, 2>, _>(&verbose).is_err());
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
        let some = || release(Some(1));
        let none = || release(None);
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
    fn each_representation_of_an_enum_keeps_its_variants_apart() {
        check_variants!(rename_all = "snake_case");
        check_variants!(tag = "type");
        check_variants!(tag = "type", content = "content");
        check_variants!(untagged);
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
    fn a_list_may_become_bytes() {
        // Like `serde_bytes`, a `CString` reads both forms and writes bytes.
        assert_eq!(read_as::<CString, _>(&vec![1_u8, 2]), Ok(()));
        assert_eq!(read_as::<Vec<u8>, _>(&c"ab".to_owned()), Ok(()));
    }

    #[test]
    fn a_later_version_may_rename_a_field_only_with_an_alias() {
        #[derive(Serialize, Deserialize)]
        struct WithAlias {
            #[serde(alias = "amount")]
            cents: Option<u32>,
        }
        #[derive(Serialize, Deserialize)]
        struct WithoutAlias {
            cents: Option<u32>,
        }

        let old = Old { amount: 1 };
        assert_eq!(read_by::<Program<WithAlias, 2, 2>, _>(&old), Ok(()));
        assert!(read_by::<Program<WithoutAlias, 2, 2>, _>(&old).unwrap_err().contains("amount"));
    }

    #[test]
    fn a_default_that_would_halt_a_node_of_the_same_version_is_found() {
        assert!(read_by::<Program<Old, 1>, _>(&New::default()).unwrap_err().contains("speed"));
    }
}
