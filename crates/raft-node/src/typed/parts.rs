//! [`Part`]s: the values in an encoded command, each with its place in the command's type.

use std::collections::BTreeSet;

use rmpv::ValueRef;

use crate::digest::{Name, combine, digest_of_text};

/// A longer array is taken for a list, whose elements have one type.
const MAX_TUPLE_LENGTH: usize = 6;

/// The outline of nil, false, zero, and all that is empty.
pub(super) const BLANK: u64 = 0;

/// A value in a command.
#[derive(Clone, Copy)]
pub(super) struct Part<'a> {
    /// A hash of the fields and variants that lead to it. The elements of a list share their paths,
    /// and so do the entries of a map.
    pub(super) path: u64,
    /// The last string key on the way, which borrows from the encoded command.
    pub(super) key: Option<&'a str>,
    /// If that key is the name of this very field: a hash of the names beside it.
    pub(super) siblings: Option<u64>,
    /// A hash of what else may decide its type: places in tuples, and adjacent tags. They are not
    /// in the path, because they may as well be places in sets, and fields of only one version.
    pub(super) context: u64,
    /// The value, if it is a string.
    pub(super) text: Option<&'a str>,
    /// Equal for equal values: a hash of a scalar, or the length of a collection.
    pub(super) outline: u64,
}

/// An encoded command.
pub(super) struct Parts<'a> {
    root: ValueRef<'a>,
    /// In MessagePack a struct looks like a map, so only these tell its keys from data. Data that
    /// is equal to a name merely gets a path of its own.
    names: &'a BTreeSet<Name>,
}

impl<'a> Parts<'a> {
    pub(super) fn new(mut bytes: &'a [u8], names: &'a BTreeSet<Name>) -> Result<Self, String> {
        let root = rmpv::decode::read_value_ref_with_max_depth(&mut bytes, u16::MAX.into());
        Ok(Self { root: root.map_err(|error| error.to_string())?, names })
    }

    /// Calls `enter` for the command, and for the parts of each value for which it returns true.
    pub(super) fn visit(&self, mut enter: impl FnMut(Part<'a>) -> bool) {
        self.visit_value(
            &self.root,
            Part { path: 0, key: None, siblings: None, context: 0, text: None, outline: BLANK },
            &mut enter,
        );
    }

    fn visit_value(
        &self,
        value: &ValueRef<'a>,
        part: Part<'a>,
        enter: &mut impl FnMut(Part<'a>) -> bool,
    ) {
        if !enter(Part { text: text(value), outline: outline(value), ..part }) {
            return;
        }
        let below = |step| Part { path: combine(part.path, step), siblings: None, ..part };
        match value {
            ValueRef::Array(items) => {
                for (place, item) in (1..).zip(items) {
                    let place = if items.len() <= MAX_TUPLE_LENGTH { place } else { 0 };
                    let context = combine(part.context, place);
                    self.visit_value(item, Part { context, ..below(0) }, enter);
                }
            }
            ValueRef::Map(entries) => {
                // Sums, because the order of a map varies.
                let (mut tags, mut siblings) = (0_u64, 0_u64);
                for (key, item) in entries {
                    let Some(name) = self.name(key) else { continue };
                    let tag = text(item).map(digest_of_text);
                    let tag = tag.filter(|tag| self.names.contains(&Name::Tag(name, *tag)));
                    tags = tags.wrapping_add(tag.unwrap_or(0));
                    siblings = siblings.wrapping_add(name);
                }
                let adjacent_tag = match &entries[..] {
                    [(_, tag), _] => text(tag).map(digest_of_text),
                    _ => None,
                };
                let adjacent_tag =
                    adjacent_tag.filter(|it| self.names.contains(&Name::UnitVariant(*it)));
                for (key, item) in entries {
                    let name = self.name(key);
                    if name.is_none() {
                        // A key may be a struct, which gains and loses fields like any other.
                        self.visit_value(
                            key,
                            Part { key: text(key).or(part.key), ..below(1) },
                            enter,
                        );
                    }
                    let item_part = Part {
                        key: text(key).or(part.key),
                        siblings: name.map(|_| siblings),
                        context: combine(part.context, adjacent_tag.unwrap_or(0)),
                        ..below(combine(tags, name.unwrap_or(2)))
                    };
                    self.visit_value(item, item_part, enter);
                }
            }
            _ => {}
        }
    }

    /// Returns the hash of a key that is the name of a field or a variant.
    fn name(&self, key: &ValueRef<'a>) -> Option<u64> {
        let is_name =
            |hash| [Name::Key(hash), Name::Skipped(hash)].iter().any(|it| self.names.contains(it));
        text(key).map(digest_of_text).filter(|hash| is_name(*hash))
    }
}

fn text<'a>(value: &ValueRef<'a>) -> Option<&'a str> {
    if let ValueRef::String(text) = value { text.into_str() } else { None }
}

fn outline(value: &ValueRef<'_>) -> u64 {
    match value {
        ValueRef::Nil => BLANK,
        ValueRef::Boolean(it) => (*it).into(),
        ValueRef::Integer(it) => it.as_f64().map_or(BLANK, f64::to_bits),
        ValueRef::F32(it) => it.to_bits().into(),
        ValueRef::F64(it) => it.to_bits(),
        ValueRef::String(it) => wire::checksum(it.as_bytes()).into(),
        ValueRef::Binary(it) | ValueRef::Ext(_, it) => wire::checksum(it).into(),
        ValueRef::Array(items) => items.len() as u64,
        ValueRef::Map(entries) => entries.len() as u64,
    }
}
