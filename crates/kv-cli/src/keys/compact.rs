//! `compact`: discards the history before a revision.

use std::io::Write;

use kv_client::Client;
use kv_client::kv_proto::{Compact, Revision};
use serde::Serialize;

use crate::args::commands::CompactArgs;
use crate::failure::Failure;
use crate::output::{self, Format};

#[derive(Serialize)]
struct JsonCompacted {
    revision: u64,
    compacted: u64,
}

/// Compacts the history, and returns once the old versions have been discarded.
pub(crate) fn run(
    args: CompactArgs,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let compact = match (args.revision.or(args.before), args.keep) {
        (Some(revision), _) => Compact::Revision(Revision::new(revision)),
        (None, Some(keep)) => Compact::Keep(keep),
        (None, None) => return Err(Failure::Usage("specify --revision or --keep".into())),
    };
    let mut response = client.compact(compact).map_err(Failure::Write)?;
    let compacted = response.reply.compacted;

    // Each request discards a limited number of versions, so that other clients never wait for
    // long. Further requests, which keep every revision, follow for as long as the backlog shrinks.
    let mut backlog = u64::MAX;
    while (1..backlog).contains(&response.reply.overdue) {
        backlog = response.reply.overdue;
        // An error is not reported as a failed write: the first request has already succeeded.
        response = client.compact(Compact::Keep(u64::MAX))?;
    }

    let text = format!("the oldest revision that can be read is {compacted}");
    let revision = response.header.revision.get();
    output::result(out, format, &text, &JsonCompacted { revision, compacted: compacted.get() })
}
