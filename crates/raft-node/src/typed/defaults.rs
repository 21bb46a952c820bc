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

use crate::digest::{Name, combine, digest_of};
use crate::typed_hooks::Ignorable;

/// The cache starts again beyond this number of combinations.
const MAX_CACHED: usize = 1024;

/// The name of a command's type, and the names that occur in a command.
type Shape = (&'static str, BTreeSet<Name>);

static CACHE: Mutex<BTreeMap<Shape, Vec<Ignorable>>> = Mutex::new(BTreeMap::new());

type Entries = Vec<(Value, Value)>;

/// Returns the id of the field `name` among these `fields` of a struct. Their names stand for its
/// type, together with the first value if that `is_tagged`.
pub(super) fn field_id(fields: &[(Value, Value)], is_tagged: bool, name: &str) -> u64 {
    let tag = fields.first().filter(|_| is_tagged).and_then(|(_, tag)| tag.as_str());
    digest_of(&(names_of(fields), tag, name)).unwrap_or_default()
}

/// Returns the hash of the tag, if these `fields` are a variant of a tagged enum with these
/// `names`.
pub(super) fn tag_of(fields: &[(Value, Value)], names: &BTreeSet<Name>) -> Option<u64> {
    let (key, value) = fields.first()?;
    let (key, hash) = (key.as_str()?, digest_of(value.as_str()?).ok()?);
    let is_tag = |name: &Name| matches!(*name, Name::Tag(field, it) if (field, it) == (key, hash));
    names.iter().any(is_tag).then_some(hash)
}

/// Returns a hash of a value that does not depend on the order of its parts, which may be a set's.
pub(super) fn value_hash(value: &Value) -> u64 {
    match value {
        Value::Array(items) => combine(0, items.iter().map(value_hash).fold(0, u64::wrapping_add)),
        Value::Map(entries) => {
            let hashes = entries.iter().map(|(key, it)| combine(value_hash(key), value_hash(it)));
            combine(1, hashes.fold(0, u64::wrapping_add))
        }
        scalar => digest_of(scalar).unwrap_or_default(),
    }
}

/// Returns the fields of `command` that have a default. It has these `names`.
pub(super) fn default_fields<C: Serialize + DeserializeOwned>(
    command: &C,
    names: BTreeSet<Name>,
) -> Vec<Ignorable> {
    let shape = (std::any::type_name::<C>(), names);
    let cache = || CACHE.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(defaults) = cache().get(&shape) {
        return defaults.clone();
    }
    let defaults = probe(command, &shape.1).unwrap_or_default();
    let mut cache = cache();
    if cache.len() >= MAX_CACHED {
        cache.clear();
    }
    cache.insert(shape, defaults.clone());
    defaults
}

fn probe<C: Serialize + DeserializeOwned>(
    command: &C,
    names: &BTreeSet<Name>,
) -> Option<Vec<Ignorable>> {
    let ids_of = |fields: &Entries| -> Vec<u64> {
        let is_tagged = tag_of(fields, names).is_some();
        names_of(fields).iter().map(|name| field_id(fields, is_tagged, name)).collect()
    };
    let place_of = |id, fields: &Entries| ids_of(fields).iter().position(|it| *it == id);
    let (mut ids, mut defaults) = (BTreeSet::new(), BTreeSet::new());
    edit_structs(command, &mut |fields| ids.extend(ids_of(fields)))?;
    for id in ids {
        let without = edit_structs(command, &mut |fields| {
            if let Some(place) = place_of(id, fields) {
                fields.remove(place);
            }
        })?;
        let mut bytes = Vec::new();
        rmpv::encode::write_value(&mut bytes, &without).ok()?;
        let Ok(completed) = rmp_serde::from_slice::<C>(&bytes) else { continue };
        edit_structs(&completed, &mut |fields| {
            if let Some(place) = place_of(id, fields) {
                defaults.insert(Ignorable { id, value: Some(value_hash(&fields[place].1)) });
            }
        })?;
    }
    Some(defaults.into_iter().collect())
}

fn names_of(fields: &[(Value, Value)]) -> Vec<&str> {
    fields.iter().map(|(name, _)| name.as_str().unwrap_or_default()).collect()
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
