//! [`Trends`]: a node's recent past, which it records whether or not a page is open.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde_json::{Map, Value, json};

use crate::events::{self, Events, Situation};
use crate::graphs::{Graphs, Moment, STEP_MILLIS, Totals};

/// The graphs and the events of a node. They take less than 100 KiB, and end with the process.
#[derive(Clone, Debug, Default)]
pub struct Trends(Arc<Mutex<(Graphs, Events)>>);

impl Trends {
    /// Takes a sample, which the node must do about once a second. `totals` is called only when a
    /// point of the graphs is due.
    pub fn record(&self, now: Moment, situation: Situation, totals: impl FnOnce() -> Totals) {
        let (graphs, events) = &mut *self.lock();
        graphs.record(now, totals);
        events.record(now.unix_millis, situation);
    }

    /// Returns the node's report. Members of later releases read it, so fields may only be added.
    pub fn to_json(&self) -> String {
        let (graphs, events) = &*self.lock();
        format!(r#"{{"points":{},"events":{}}}"#, graphs.to_json(), json!(events.list()))
    }

    fn lock(&self) -> MutexGuard<'_, (Graphs, Events)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Combines the reports of the members, by id. A member without one has `null` for its points.
pub(crate) fn combine(reports: Map<String, Value>, unix_millis: u64) -> Value {
    let mut points = Map::new();
    let mut lists = Vec::new();
    for (id, mut report) in reports {
        let mut take = |field| report.get_mut(field).map_or_default(Value::take);
        points.insert(id, take("points"));

        let list: Vec<Value> = serde_json::from_value(take("events")).unwrap_or_default();
        // Skip the events of a later release whose kind is unknown here.
        lists.push(list.into_iter().filter_map(|it| serde_json::from_value(it).ok()).collect());
    }

    let events = events::merge(lists);
    json!({ "now": unix_millis, "stepMillis": STEP_MILLIS, "points": points, "events": events })
}
