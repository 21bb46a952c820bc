//! `history`: prints the retained changes of a key, or of all keys with a prefix.

use std::collections::HashMap;
use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use kv_client::kv_proto::{Event, EventKind, Range, Watch};
use kv_client::{Client, Kv};
use kv_connect::time::now_millis;

use crate::auth::audit;
use crate::failure::Failure;
use crate::interrupt;
use crate::keys::retained;
use crate::output::events::Author;
use crate::output::{Format, events, written};

/// The maximum number of revisions that are dated without the audit log. Each takes a request.
const MAX_DATED_REVISIONS: usize = 100;

/// What the argument of `history` names.
#[derive(Clone, Copy)]
pub(crate) enum Scope {
    Key,
    Prefix,
}

pub(crate) fn run(
    key: &[u8],
    scope: Scope,
    kv: &Kv,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let keys = match scope {
        Scope::Key => Range::key(key),
        Scope::Prefix => Range::prefix(key),
    };
    let changes = changes(keys, kv)?;

    // Scripts depend on the number of columns, and may read the rest of a line as the value.
    let is_piped_text = format == Format::Text && !io::stdout().is_terminal();
    let mut authors = match scope {
        Scope::Prefix if is_piped_text => HashMap::new(),
        Scope::Key | Scope::Prefix => audit::authors(&changes, client),
    };
    if !is_piped_text {
        add_times(&mut authors, &changes, client);
    }

    written(events::print(out, format, &changes, &authors))?;
    if changes.is_empty() { Err(Failure::NotFound) } else { Ok(()) }
}

/// Dates the newest changes that are not in the audit log, as in a cluster without users.
fn add_times(authors: &mut HashMap<u64, Author>, changes: &[Event], client: &mut Client) {
    let mut undated: Vec<_> = changes.iter().rev().map(|event| event.kv.mod_revision).collect();
    undated.dedup();
    undated.retain(|revision| !authors.contains_key(&revision.get()));
    undated.truncate(MAX_DATED_REVISIONS);
    if undated.is_empty() {
        return;
    }
    let Ok(status) = client.cluster_status() else { return };

    // No node applies a change early, so the earliest time is the most accurate.
    let mut unix_seconds: HashMap<u64, u64> = HashMap::new();
    for node in status.nodes.iter().filter(|node| node.status.is_ok()) {
        let Some(address) = &node.member.client_address else { continue };
        let Ok(ages) = client.revision_ages(address, &undated) else { continue };
        let now = Duration::from_millis(now_millis());
        for (revision, age) in undated.iter().zip(ages) {
            let Some(age) = age else { continue };
            let earliest = unix_seconds.entry(revision.get()).or_insert(u64::MAX);
            *earliest = now.saturating_sub(age).as_secs().min(*earliest);
        }
    }

    for (revision, seconds) in unix_seconds {
        authors.insert(revision, Author { user: None, time: units::time_text(seconds) });
    }
}

/// Returns every retained change of these keys, oldest first.
pub(super) fn changes(mut keys: Range, kv: &Kv) -> Result<Vec<Event>, Failure> {
    let oldest = retained::oldest(kv, &keys)?;
    let later = Watch::new(&*keys.key, &*keys.range_end).from_revision(oldest.next());

    // Each value at the oldest revision counts as a put.
    keys.options.revision = Some(oldest);
    let mut changes = Vec::new();
    for pair in kv.pairs(keys) {
        changes.push(Event::new(EventKind::Put, pair?, None));
    }
    changes.sort_by_key(|event| event.kv.mod_revision);

    for event in kv.changes(later)? {
        interrupt::check()?;
        changes.push(event?);
    }
    Ok(changes)
}
