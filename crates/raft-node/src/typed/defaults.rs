//! Finds the default values of a command's fields, which serde does not expose.
//!
//! Each field is removed from the encoded command in turn. If the rest can still be decoded, the
//! value that comes back is the default. That depends only on the types, so it is done once for
//! each combination of fields.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};

use rmpv::Value;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::digest::{Name, digest_of};

/// The cache starts again beyond this number of combinations.
const MAX_CACHED: usize = 1024;

/// The name of a command's type, and the names that occur in a command.
type Shape = (&'static str, BTreeSet<Name>);

static CACHE: Mutex<BTreeMap<Shape, Vec<u64>>> = Mutex::new(BTreeMap::new());

type Entries = Vec<(Value, Value)>;

/// Names a field with this value, or with any. Other versions compute the same number.
pub(super) fn field_id(name: &str, value: Option<&Value>) -> u64 {
    digest_of(&(name, value.map(std::slice::from_ref))).unwrap_or_default()
}

/// Returns the ids of the fields of `command` with their default values. It has these `names`.
pub(super) fn default_fields<C: Serialize + DeserializeOwned>(
    command: &C,
    mut names: BTreeSet<Name>,
) -> Vec<u64> {
    names.retain(|name| matches!(name, Name::Field(..)));
    let shape = (std::any::type_name::<C>(), names);
    let cache = || CACHE.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(ids) = cache().get(&shape) {
        return ids.clone();
    }
    let ids = probe(command).unwrap_or_default();
    let mut cache = cache();
    if cache.len() >= MAX_CACHED {
        cache.clear();
    }
    cache.insert(shape, ids.clone());
    ids
}

fn probe<C: Serialize + DeserializeOwned>(command: &C) -> Option<Vec<u64>> {
    // The names of its fields stand for a struct's type.
    let mut fields = BTreeSet::new();
    edit_structs(command, &mut |entries| {
        let names = names_of(entries);
        fields.extend((0..names.len()).map(|place| (names.clone(), place)));
    })?;
    let mut ids = BTreeSet::new();
    for (names, place) in fields {
        let without = edit_structs(command, &mut |entries| {
            if names_of(entries) == names {
                entries.remove(place);
            }
        })?;
        let mut bytes = Vec::new();
        rmpv::encode::write_value(&mut bytes, &without).ok()?;
        let Ok(completed) = rmp_serde::from_slice::<C>(&bytes) else { continue };
        edit_structs(&completed, &mut |entries| {
            if names_of(entries) == names {
                ids.insert(field_id(&names[place], Some(&entries[place].1)));
            }
        })?;
    }
    Some(ids.into_iter().collect())
}

fn names_of(entries: &Entries) -> Vec<String> {
    entries.iter().map(|(name, _)| name.as_str().unwrap_or_default().to_owned()).collect()
}

/// Encodes a command, and passes the fields of each struct in it to `edit`.
fn edit_structs(command: &impl Serialize, edit: &mut impl FnMut(&mut Entries)) -> Option<Value> {
    let parse = |bytes: Vec<u8>| rmpv::decode::read_value(&mut &bytes[..]).ok();
    let mut named = parse(rmp_serde::to_vec_named(command).ok()?)?;
    walk(&mut named, &parse(rmp_serde::to_vec(command).ok()?)?, edit);
    Some(named)
}

/// Both values are the same one. A struct looks like a map of the program's data in the first, but
/// is an array in the second.
fn walk(named: &mut Value, positional: &Value, edit: &mut impl FnMut(&mut Entries)) {
    match (named, positional) {
        (Value::Array(items), Value::Array(others)) => {
            items.iter_mut().zip(others).for_each(|(item, other)| walk(item, other, edit));
        }
        (Value::Map(entries), Value::Map(others)) => {
            for ((key, value), (other_key, other)) in entries.iter_mut().zip(others) {
                walk(key, other_key, edit);
                walk(value, other, edit);
            }
        }
        (Value::Map(fields), Value::Array(others)) => {
            fields.iter_mut().zip(others).for_each(|((_, value), other)| walk(value, other, edit));
            edit(fields);
        }
        _ => {}
    }
}
