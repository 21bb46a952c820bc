//! [`Abbreviations`]: keeps the memory of a plan independent of the size of its values.
//!
//! The planner only compares values, so it gets the beginning of a long value and a hash. The value
//! is read again when it is shown or written.
//!
//! A compaction of that history therefore interrupts an undo, which reports how far it got.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use kv_proto::{Bytes, KeyValue};
use kv_undo::{Difference, kubernetes};

use crate::failure::{Failure, Result};
use crate::past::{ChangeId, Past};

/// Values up to this size stay as they are. An abbreviation is longer, so it equals none of them.
const VERBATIM_BYTES: usize = 1 << 10;

/// Its key is random, so no client can construct two values with the same hash.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// Where the history has a pair.
#[derive(Clone, Copy)]
pub(crate) enum Source {
    ReplacedBy(ChangeId),
    PutBy(ChangeId),
}

/// What an abbreviation does not show.
struct Original {
    source: Source,
    value_bytes: usize,
    is_kubernetes_object: bool,
}

/// The long values of a plan, by key and abbreviation.
#[derive(Default)]
pub(crate) struct Abbreviations(HashMap<(Bytes, Bytes), Original>);

impl Abbreviations {
    /// Abbreviates a pair so that it can be expanded again.
    pub(crate) fn add(&mut self, pair: KeyValue, source: Source) -> KeyValue {
        let value_bytes = pair.value.len();
        if value_bytes <= VERBATIM_BYTES {
            return pair;
        }

        let is_kubernetes_object = kubernetes::is_object(&pair.key, &pair.value);
        let original = Original { source, value_bytes, is_kubernetes_object };
        let pair = abbreviate(pair);
        self.0.insert((pair.key.clone(), pair.value.clone()), original);
        pair
    }

    pub(crate) fn value_bytes(&self, pair: &KeyValue) -> usize {
        self.original(pair).map_or(pair.value.len(), |original| original.value_bytes)
    }

    pub(crate) fn is_kubernetes_object(&self, step: &Difference) -> bool {
        step.pairs().any(|pair| match self.original(pair) {
            Some(original) => original.is_kubernetes_object,
            None => kubernetes::is_object(&pair.key, &pair.value),
        })
    }

    /// Returns the pair with its full value.
    pub(crate) fn expand(&self, past: &Past, pair: Option<&KeyValue>) -> Result<Option<KeyValue>> {
        let Some(abbreviated) = pair.filter(|pair| pair.value.len() > VERBATIM_BYTES) else {
            return Ok(pair.cloned());
        };

        let original = self.original(abbreviated).ok_or_else(Failure::unexpected)?;
        let stored = match original.source {
            Source::ReplacedBy(change) => past.before(change)?,
            Source::PutBy(change) => past.after(change)?,
        };

        // The source may be another version of the key with the same value, but another lease.
        let value = stored.ok_or_else(Failure::unexpected)?.value;
        Ok(Some(KeyValue { value, ..abbreviated.clone() }))
    }

    fn original(&self, pair: &KeyValue) -> Option<&Original> {
        self.0.get(&(pair.key.clone(), pair.value.clone()))
    }
}

/// Abbreviates a pair that is only compared.
pub(crate) fn abbreviate(mut pair: KeyValue) -> KeyValue {
    if pair.value.len() > VERBATIM_BYTES {
        let hash = HASHER.hash_one(&pair.value).to_be_bytes();
        pair.value = [&pair.value[..VERBATIM_BYTES], &hash[..]].concat().into();
    }
    pair
}
