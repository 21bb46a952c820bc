//! `compact`: discards the history before a revision.

use std::io::Write;

use kv_client::kv_proto::{Compact, Revision, RpcError};
use kv_client::{Client, Kv};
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
    let mut response = client.compact(request(args)?).map_err(Failure::Write)?;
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

/// Prints how far the history would reach back after the compaction.
pub(crate) fn preview(
    args: CompactArgs,
    kv: &Kv,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let oldest = kv.oldest_revision()?;
    let current = kv.revision()?;
    let revision = current.get();
    let wanted = match request(args)? {
        Compact::Revision(asked) => {
            check_revision(asked, oldest, current).map_err(kv_client::Error::Server)?;
            asked.get()
        }
        Compact::Keep(keep) => revision.saturating_sub(keep),
    };

    let compacted = wanted.max(oldest.get());
    let count = compacted - oldest.get();
    let noun = if count == 1 { "revision" } else { "revisions" };
    output::note(&format!("dry run: {count} {noun} would be discarded, which cannot be undone"));

    let text = format!("the oldest revision that can be read would be {compacted}");
    output::result(out, format, &text, &JsonCompacted { revision, compacted })
}

/// Fails as the store would for a compaction at revision `asked`.
fn check_revision(asked: Revision, oldest: Revision, current: Revision) -> Result<(), RpcError> {
    if asked > current {
        return Err(RpcError::FutureRevision { asked, current });
    }
    if asked <= oldest {
        return Err(RpcError::Compacted { asked, compacted: oldest });
    }
    Ok(())
}

fn request(args: CompactArgs) -> Result<Compact, Failure> {
    match (args.revision.or(args.before), args.keep) {
        (Some(revision), _) => Ok(Compact::Revision(Revision::new(revision))),
        (None, Some(keep)) => Ok(Compact::Keep(keep)),
        (None, None) => Err(Failure::Usage("specify --revision or --keep".into())),
    }
}
