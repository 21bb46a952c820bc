//! Decides whether a history is linearizable, without a search.
//!
//! Every response names a revision, so there is only one possible order: by revision, and the call
//! that made a revision before those that found it. The history is right if a plain map gives the
//! same responses in this order, and no call comes before one that had ended when it began.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_proto::{
    Bytes, Compare, Consistency, DeleteReply, KeyValue, LeaseChange, LeaseId, Operation,
    OperationReply, Put, PutReply, Range, RangeReply, Revision, Span, Target, TransactionReply,
};

#[derive(Clone, Debug)]
pub(super) enum Action {
    Operation(Operation<'static>),
    /// Its reply is that of a delete.
    Revoke(LeaseId),
}

#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) action: Action,
    pub(super) began: Duration,
    pub(super) ended: Duration,
    pub(super) revision: Revision,
    pub(super) reply: OperationReply,
}

/// A revision, a key, and its new pair unless it was deleted.
pub(super) type Change = (Revision, Bytes, Option<KeyValue>);

type Keys = BTreeMap<Bytes, KeyValue>;

/// Checks the calls to a fresh store. Returns the changes that a watch must have reported.
pub(super) fn check(mut calls: Vec<Call>) -> Result<Vec<Change>, String> {
    calls.sort_by_key(|call| (call.revision, !changes(&call.reply), call.began));
    let mut model = Model {
        history: BTreeMap::from([(Revision::FRESH, Keys::new())]),
        revision: Revision::FRESH,
        ..Model::default()
    };

    let mut latest_begin = Duration::ZERO;
    for call in calls {
        if call.ended < latest_begin {
            return Err(format!("a call that began later has an older state than {call:?}"));
        }
        // A stale read may be old, but cannot come from the future.
        if !may_be_stale(&call.action) {
            latest_begin = latest_begin.max(call.began);
        }

        let reply = model.apply(&call.action);
        if (model.revision, &reply) != (call.revision, &call.reply) {
            return Err(format!("expected {reply:?} at {}, found {call:?}", model.revision));
        }
    }
    Ok(model.changes)
}

fn may_be_stale(action: &Action) -> bool {
    let Action::Operation(Operation::Range(query)) = action else { return false };
    query.range.options.consistency == Consistency::Stale
}

fn changes(reply: &OperationReply) -> bool {
    match reply {
        OperationReply::Put(_) => true,
        OperationReply::Delete(delete) => delete.deleted > 0,
        OperationReply::Transaction(transaction) => transaction.replies.iter().any(changes),
        _ => false,
    }
}

#[derive(Default)]
struct Model {
    keys: Keys,
    revision: Revision,
    history: BTreeMap<Revision, Keys>,
    changes: Vec<Change>,
}

impl Model {
    fn apply(&mut self, action: &Action) -> OperationReply {
        let reply = match action {
            Action::Operation(operation) => self.execute(operation),
            Action::Revoke(lease) => self.delete(|pair| pair.lease == Some(*lease), false),
        };
        if changes(&reply) {
            self.revision = self.revision.next();
            self.history.insert(self.revision, self.keys.clone());
        }
        reply
    }

    fn execute(&mut self, operation: &Operation<'_>) -> OperationReply {
        match operation {
            Operation::Put(put) => self.put(put),
            Operation::Delete(delete) => {
                let span = Span::parse(delete.key, delete.range_end).unwrap();
                self.delete(|pair| span.contains(&pair.key), delete.prev)
            }
            Operation::Range(query) => self.read(&query.range),
            Operation::Transaction(transaction) => {
                let holds = transaction.compare.iter().all(|compare| self.holds(compare));
                let branch = if holds { &transaction.then } else { &transaction.otherwise };
                let replies = branch.iter().map(|operation| self.execute(operation)).collect();
                OperationReply::Transaction(TransactionReply::new(holds, replies))
            }
            other => panic!("no client sends {other:?}"),
        }
    }

    fn put(&mut self, put: &Put<'_>) -> OperationReply {
        let old = self.keys.get(put.key);
        let revision = self.revision.next();
        let pair = KeyValue {
            key: put.key.into(),
            value: put.value.unwrap().into(),
            create_revision: old.map_or(revision, |old| old.create_revision),
            mod_revision: revision,
            version: old.map_or(1, |old| old.version + 1),
            lease: if let LeaseChange::Attach(lease) = put.lease { Some(lease) } else { None },
        };

        self.changes.push((revision, pair.key.clone(), Some(pair.clone())));
        let prev = self.keys.insert(pair.key.clone(), pair).filter(|_| put.prev);
        OperationReply::Put(PutReply { prev })
    }

    fn delete(&mut self, selects: impl Fn(&KeyValue) -> bool, prev: bool) -> OperationReply {
        let gone: Vec<_> = self.keys.values().filter(|pair| selects(pair)).cloned().collect();
        for pair in &gone {
            self.keys.remove(&pair.key);
            self.changes.push((self.revision.next(), pair.key.clone(), None));
        }

        let deleted = gone.len() as u64;
        OperationReply::Delete(DeleteReply { deleted, prev: if prev { gone } else { Vec::new() } })
    }

    fn read(&self, range: &Range) -> OperationReply {
        let keys = range.options.revision.map_or(&self.keys, |old| &self.history[&old]);
        let span = range.span().unwrap();
        let kvs: Vec<_> = keys.values().filter(|pair| span.contains(&pair.key)).cloned().collect();
        OperationReply::Range(RangeReply { count: kvs.len() as u64, kvs, ..RangeReply::default() })
    }

    fn holds(&self, compare: &Compare<'_>) -> bool {
        let pair = self.history[&self.revision].get(compare.key);
        let ordering = match compare.target {
            Target::Value(value) => pair.map(|pair| (*pair.value).cmp(value)),
            Target::Version(version) => Some(pair.map_or(0, |pair| pair.version).cmp(&version)),
            other => panic!("no client compares {other:?}"),
        };
        ordering.is_some_and(|ordering| compare.operator.admits(ordering))
    }
}

#[test]
fn wrong_histories_are_rejected() {
    // Two puts, with a read before, between and after them. No two calls overlap.
    let mut model = Model { revision: Revision::FRESH, ..Model::default() };
    let get = || Range::key("key").into();
    let put = |value| Put::new(b"key", value).into();
    let operations = [get(), put(b"1"), get(), put(b"2"), get()];
    let right = (0..).zip(operations).map(|(second, operation)| {
        let action = Action::Operation(operation);
        let began = Duration::from_secs(second);
        let reply = model.apply(&action);
        Call { action, began, ended: began, revision: model.revision, reply }
    });
    let right: Vec<Call> = right.collect();

    let accepts = |change: fn(&mut Vec<Call>)| {
        let mut calls = right.clone();
        change(&mut calls);
        check(calls).is_ok()
    };

    assert!(accepts(|_| ()));
    assert!(accepts(|calls| calls[2].ended = Duration::MAX), "a slow answer");
    assert!(
        !accepts(|calls| (calls[2].began, calls[2].ended) = (calls[4].began, calls[4].ended)),
        "a stale read"
    );
    assert!(
        !accepts(|calls| (calls[4].began, calls[4].ended) = (calls[2].began, calls[2].ended)),
        "a read of the future"
    );
    assert!(!accepts(|calls| calls[4].reply = calls[2].reply.clone()), "a lost write");
    assert!(!accepts(|calls| drop(calls.remove(3))), "a refused write that was applied");
    assert!(!accepts(|calls| calls[3].revision = calls[1].revision), "two leaders");
    assert!(
        !accepts(|calls| calls[3].revision = calls[3].revision.next()),
        "a write applied twice"
    );
}
