//! Reads JSON without interpreting it: numbers keep their digits, and duplicate names all appear.

use std::fmt;

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::{Fields, Step};

pub(super) fn read(value: &[u8], fields: &mut Fields) -> Option<()> {
    walk(serde_json::from_slice(value).ok()?, fields)
}

fn walk(json: &RawValue, fields: &mut Fields) -> Option<()> {
    let text = json.get();
    if fields.is_deepest() {
        fields.push(text)
    } else if text.starts_with('{') {
        let Members(members) = serde_json::from_str(text).ok()?;
        if members.is_empty() {
            return fields.push("{}");
        }

        members.iter().try_for_each(|(name, it)| fields.below(Step::Name(name), |to| walk(it, to)))
    } else if text.starts_with('[') {
        let items: Vec<&RawValue> = serde_json::from_str(text).ok()?;
        if items.is_empty() {
            return fields.push("[]");
        }

        let mut items = items.iter().enumerate();
        items.try_for_each(|(index, it)| fields.below(Step::Index(index), |to| walk(it, to)))
    } else {
        fields.push(text)
    }
}

/// The members of an object in their order. A map would drop duplicates.
#[derive(Default)]
struct Members<'a>(Vec<(String, &'a RawValue)>);

impl<'de> Deserialize<'de> for Members<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for Members<'de> {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}
