//! A small shop that uses the demo, so that the console has something to show: a counter, a queue
//! and a document with a field that changes.
//!
//! It has a few fixed keys, and gives one up as soon as somebody else has changed it.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use kv_client::{Client, Error};
use kv_proto::{Compare, Delete, Put, Revision, Transaction};
use serde_json::json;

use crate::config::TimingMode;

/// The prefix of all its keys.
pub(super) const PREFIX: &str = "shop/";

/// The number of keys in its queue.
const SLOTS: u64 = 3;

/// The value of a key, or `None` for a missing one.
type Content = Option<Vec<u8>>;

/// Makes one change after the other on another thread, until the process exits.
pub(super) fn start(mut client: Client, mode: TimingMode) {
    // The console has told the story of one write before the next begins.
    let pause = Duration::from_secs(match mode {
        TimingMode::Fast => 1,
        TimingMode::Debug => 4,
        TimingMode::Demo => 12,
    });

    thread::spawn(move || {
        let mut written = BTreeMap::new();
        for step in 0..=u64::MAX {
            thread::sleep(pause);
            let (name, content) = change(step);
            let key = format!("{PREFIX}{name}");
            let own = written.entry(name).or_insert_with(|| vec![None]);
            // Failures are expected, because the user breaks the cluster on purpose.
            let _ = write(&mut client, key.as_bytes(), content, own);
        }
    });
}

/// Returns the name of the key that a step changes, and its new content.
fn change(step: u64) -> (String, Content) {
    let order = step / 4 + 1;
    let queued = |order| format!("queue/{}", order % SLOTS);
    let (name, value) = match step % 4 {
        0 => ("orders".into(), json!(order)),
        1 => (queued(order), json!({ "order": order, "item": "tea" })),
        2 => ("stock/tea".into(), json!({ "name": "Green tea", "left": 99 - order % 100 })),
        _ => return (queued(order - 1), None),
    };
    (name, Some(value.to_string().into_bytes()))
}

/// Changes a key if it has one of the contents in `own`: the last one that was written, and those
/// whose outcome is unknown.
fn write(
    client: &mut Client,
    key: &[u8],
    content: Content,
    own: &mut Vec<Content>,
) -> Result<(), Error> {
    let pair = client.get(key)?.reply;
    let found = pair.as_ref().map(|pair| pair.value.to_vec());
    own.retain(|it| *it == found);
    if own.is_empty() || found == content {
        return Ok(());
    }

    own.push(content.clone());
    let operation = match &content {
        Some(value) => Put::new(key, value).into(),
        None => Delete::key(key).into(),
    };
    let guard = Compare::unchanged_since(key, pair.map_or(Revision::ZERO, |it| it.mod_revision));
    if client.transaction(&Transaction::new([guard], [operation]))?.reply.succeeded {
        *own = vec![content];
    }
    Ok(())
}
