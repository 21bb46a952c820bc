//! [`LocalHistory`]: lets the planner of an undo read this node's own state, within limits.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kv_proto::{Command, Event, KeyValue, LeaseChange, LeaseId, Put, Range, Revision, Span, Write};
use kv_store::Need;
use kv_undo::{Difference, Events, History, Spans};

use crate::abbreviations::{Abbreviations, Source, abbreviate};
use crate::failure::{Failure, Result};
use crate::key;
use crate::node::Node;
use crate::past::{ChangeId, Past};

/// The limits of a plan, which is in the node's memory. `kv-cli undo` has none.
pub(crate) const MAX_KEYS: usize = 5_000;
const MAX_BYTES: usize = 32 << 20;
const MAX_TIME: Duration = Duration::from_secs(10);

/// The memory that the planner needs for a pair, apart from its key and value.
const PAIR_OVERHEAD_BYTES: usize = 256;

/// A history whose long values are [abbreviated](crate::abbreviations).
pub(crate) struct LocalHistory<'a, N> {
    node: &'a N,
    past: &'a Past,
    /// Later revisions are invisible, so that a plan can be repeated.
    now: Revision,
    /// The command to run if a limit is exceeded.
    alternative: String,
    deadline: Instant,
    used_bytes: Cell<usize>,
    abbreviations: RefCell<Abbreviations>,
}

impl<'a, N: Node> LocalHistory<'a, N> {
    pub(crate) fn new(node: &'a N, past: &'a Past, now: Revision, alternative: String) -> Self {
        let deadline = Instant::now() + MAX_TIME;
        Self {
            node,
            past,
            now,
            alternative,
            deadline,
            used_bytes: Cell::new(0),
            abbreviations: RefCell::default(),
        }
    }

    pub(crate) fn into_abbreviations(self) -> Abbreviations {
        self.abbreviations.into_inner()
    }

    pub(crate) fn check_keys(&self, count: usize) -> Result<()> {
        if count > MAX_KEYS {
            return Err(self.exceeded(&format!("more than {MAX_KEYS} keys have changed")));
        }
        Ok(())
    }

    fn check_time(&self) -> Result<()> {
        if Instant::now() >= self.deadline {
            return Err(self.exceeded("too much has changed since"));
        }
        Ok(())
    }

    /// Abbreviates a pair that the planner may keep, and accounts for it.
    fn keep(&self, pair: KeyValue, source: Source) -> Result<KeyValue> {
        let pair = self.abbreviations.borrow_mut().add(pair, source);
        let bytes = PAIR_OVERHEAD_BYTES + pair.key.len() + pair.value.len();
        self.used_bytes.set(self.used_bytes.get() + bytes);

        if self.used_bytes.get() > MAX_BYTES {
            return Err(self.exceeded(&format!("more than {} MiB have changed", MAX_BYTES >> 20)));
        }
        self.check_time()?;
        Ok(pair)
    }

    fn keep_any(&self, pair: Option<KeyValue>, source: Source) -> Result<Option<KeyValue>> {
        pair.map(|pair| self.keep(pair, source)).transpose()
    }

    fn exceeded(&self, limit: &str) -> Failure {
        Failure::Invalid(format!("{limit}: use '{}'", self.alternative))
    }
}

impl<N: Node> History for LocalHistory<'_, N> {
    type Error = Failure;

    fn readable(&self) -> Result<Vec<Range>> {
        // `Past` omits the keys that the user may not read.
        Ok(vec![Range::prefix(b"")])
    }

    fn oldest(&self, _: &Range) -> Result<Revision> {
        Ok(self.past.oldest())
    }

    fn scan(
        &self,
        keys: &Range,
        revisions: &Spans,
        events: Events,
        mut visit: impl FnMut(Event),
    ) -> Result<()> {
        let Some((first, last)) = revisions.bounds().filter(|(first, _)| *first <= self.now) else {
            return Ok(());
        };
        let keys = Span::parse(&keys.key, &keys.range_end).map_err(|_| Failure::unexpected())?;
        let span = (Revision::new(first.get().saturating_sub(1)), last.min(self.now));

        self.past.scan(
            b"",
            span,
            || self.check_time(),
            |id, change| {
                let is_wanted = events.only_kind().is_none_or(|kind| kind == change.kind());
                if !is_wanted || !revisions.contains(id.revision) || !keys.contains(change.key()) {
                    return Ok(());
                }

                let mut event = change.event(None);
                if events == Events::WithPrevious {
                    event.prev = self.keep_any(self.past.before(id)?, Source::ReplacedBy(id))?;
                }

                // The planner keeps no pairs from the other scans.
                event.kv = if matches!(events, Events::Puts | Events::WithPrevious) {
                    self.keep(event.kv, Source::PutBy(id))?
                } else {
                    abbreviate(event.kv)
                };
                visit(event);
                Ok(())
            },
        )
    }

    fn differences(
        &self,
        prefix: &[u8],
        before: Revision,
        after: Revision,
    ) -> Result<Vec<Difference>> {
        // The first and the last change of each key.
        let mut changed = BTreeMap::<Vec<u8>, (ChangeId, ChangeId)>::new();
        self.past.scan(
            prefix,
            (before, after),
            || self.check_time(),
            |id, change| {
                let (_, last) = changed.entry(change.key().into()).or_insert((id, id));
                *last = id;
                self.check_keys(changed.len())
            },
        )?;

        let mut differences = Vec::new();
        for (first, last) in changed.into_values() {
            self.check_time()?;
            let difference =
                Difference { before: self.past.before(first)?, after: self.past.after(last)? };
            if !difference.is_empty() {
                let before = self.keep_any(difference.before, Source::ReplacedBy(first))?;
                let after = self.keep_any(difference.after, Source::PutBy(last))?;
                differences.push(Difference { before, after });
            }
        }
        Ok(differences)
    }

    fn get(&self, key: &[u8]) -> Result<Option<KeyValue>> {
        self.check_time()?;
        Ok(key::read(self.node, key, None)?.map(abbreviate))
    }

    fn is_kubernetes_object(&self, step: &Difference) -> bool {
        self.abbreviations.borrow().is_kubernetes_object(step)
    }

    fn has_lease(&self, id: LeaseId) -> Result<bool> {
        self.check_time()?;
        Ok(self.node.inspect(move |store| key::ttl(store, id).is_some())?)
    }

    fn is_foreign_lease(&self, id: LeaseId, key: &[u8]) -> Result<bool> {
        self.check_time()?;
        let principal = self.node.principal();
        let key = key.to_vec();

        Ok(self.node.inspect(move |store| {
            let is_denied = |lease| {
                let write = Write::Command(Command::Put(Put { lease, ..Put::new(&key, b"") }));
                store.authorize(principal, Need::Write(&write)).is_err()
            };
            is_denied(LeaseChange::Attach(id)) && !is_denied(LeaseChange::Detach)
        })?)
    }
}
