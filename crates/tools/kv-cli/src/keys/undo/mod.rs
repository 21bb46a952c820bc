//! `undo` and `rollback`: revert changes by writing the earlier values again.
//!
//! 1. [`key`] runs the command for one key, and [`prefix`] for many. If the user names no revisions
//!    of a prefix, [`latest`] finds them.
//! 2. The crate `kv-undo` plans the steps, and reads the cluster through [`remote_history`].
//! 3. [`moved`] rejects a plan that would lose a moved value, and [`no_effect`] an empty one.
//! 4. [`restore`] writes the steps, or [`dry_run`] prints them.
//!
//! An undo is an ordinary write with a new revision. It never removes anything from the history.

mod dry_run;
mod key;
mod latest;
mod moved;
mod no_effect;
mod prefix;
mod remote_history;
pub(crate) mod restore;

use std::io::Write;

use kv_client::{Client, Kv};
use kv_undo::Revisions;

use crate::args::commands::UndoArgs;
use crate::args::invocation::Invocation;
use crate::failure::Failure;
use crate::keys::retained;
use crate::output::Format;

pub(crate) fn run(
    args: &UndoArgs,
    kv: &Kv,
    client: &mut Client,
    format: Format,
    invocation: &Invocation,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let chosen = match args.since {
        Some(since) => {
            let last_kept = retained::revision_at(since, client)?;
            Some(Revisions::From(last_kept.next()))
        }
        None => args.revision.clone(),
    };

    if args.prefix {
        prefix::run(args, chosen, kv, client, format, invocation, out)
    } else {
        key::run(args, chosen.as_ref(), kv, format, invocation, out)
    }
}
