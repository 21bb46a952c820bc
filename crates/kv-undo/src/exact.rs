//! Finds what chosen revisions have changed, and what other revisions did to those keys later.

use std::collections::BTreeMap;

use kv_proto::{Bytes, Event, EventKind, Range, Revision};

use crate::difference::content;
use crate::{Difference, Events, History, Spans};

/// What an undo does with a key to which a later revision has written the same value again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rewrites {
    /// Skips the key: the later write may be a corrected import with some of the same values.
    Keep,
    /// Reverts the key as if the later write had not happened.
    Revert,
}

/// What other revisions have done to a key after the chosen ones.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Later {
    Untouched,
    /// The key has its earlier state again, as after an interrupted undo.
    Reverted,
    Overwritten,
}

/// A key that the chosen revisions have changed.
pub(crate) struct ChangedKey {
    pub(crate) difference: Difference,
    pub(crate) later: Later,
}

impl ChangedKey {
    fn add_chosen(&mut self, event: Event) {
        // Another revision wrote the key between two chosen ones. The undo restores that write.
        if self.later != Later::Untouched {
            self.difference.before = event.prev;
        }

        self.difference.after = (event.kind == EventKind::Put).then_some(event.kv);
        self.later = Later::Untouched;
    }

    fn add_other(&mut self, event: Event, rewrites: Rewrites) {
        let pair = (event.kind == EventKind::Put).then_some(event.kv);
        let written = content(pair.as_ref());

        if written == content(self.difference.before.as_ref()) {
            self.later = Later::Reverted;
        } else if rewrites == Rewrites::Revert && written == content(self.difference.after.as_ref())
        {
            self.difference.after = pair;
            self.later = Later::Untouched;
        } else {
            self.later = Later::Overwritten;
        }
    }
}

/// Follows the `keys` that the `chosen` revisions have changed, up to the revision `now`.
pub(crate) fn changed_keys<H: History>(
    history: &H,
    keys: &Range,
    chosen: &Spans,
    now: Revision,
    rewrites: Rewrites,
) -> Result<BTreeMap<Bytes, ChangedKey>, H::Error> {
    let (first, last) = chosen.bounds().unwrap_or_default();

    let mut changed = BTreeMap::new();
    let mut visit = |event: Event| {
        if chosen.contains(event.kv.mod_revision) {
            let entry = changed.entry(event.kv.key.clone()).or_insert_with(|| ChangedKey {
                difference: Difference { before: event.prev.clone(), after: None },
                later: Later::Untouched,
            });
            entry.add_chosen(event);
        } else if let Some(entry) = changed.get_mut(&event.kv.key) {
            entry.add_other(event, rewrites);
        }
    };

    history.scan(keys, &Spans::from(first..=last), Events::WithPrevious, &mut visit)?;
    history.scan(keys, &Spans::from(last.next()..=now), Events::All, &mut visit)?;

    Ok(changed)
}
