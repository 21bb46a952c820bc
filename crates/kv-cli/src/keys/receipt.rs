//! [`Receipt`]: tells the user how to undo a command that has changed many keys.

use kv_client::Kv;
use kv_client::kv_proto::{Range, Revision};

use crate::args::invocation::Invocation;
use crate::args::revisions::Spans;
use crate::keys::retained;
use crate::{escape, output};

/// More ranges of revisions than this are too long for a command.
const MAX_SPANS: usize = 100;

/// The revisions that a command has written, and where.
#[derive(Debug, Default)]
pub(crate) struct Receipt {
    revisions: Spans,
    /// The longest prefix that all keys have in common.
    prefix: Option<Vec<u8>>,
}

impl Receipt {
    /// Notes a transaction that has changed these keys.
    pub(crate) fn add<'a>(&mut self, revision: Revision, keys: impl IntoIterator<Item = &'a [u8]>) {
        self.revisions.push(revision);
        for key in keys {
            let prefix = self.prefix.get_or_insert_with(|| key.to_vec());
            prefix.truncate(prefix.iter().zip(key).take_while(|(a, b)| a == b).count());
        }
    }

    /// Prints the command that reverts `what`, unless nothing was changed.
    pub(crate) fn print(&self, what: &str, kv: &Kv, invocation: &Invocation) {
        let (Some((first, last)), Some(prefix)) = (self.revisions.bounds(), &self.prefix) else {
            return;
        };
        // Half a character would have to be escaped.
        let prefix = match str::from_utf8(prefix) {
            Err(cut) if cut.error_len().is_none() => &prefix[..cut.valid_up_to()],
            _ => prefix,
        };
        // A large command can push its own beginning out of the history.
        if retained::oldest(kv, &Range::prefix(prefix)).is_ok_and(|oldest| oldest >= first) {
            return output::warn(&format!(
                "{what} cannot be undone: the state before it has been compacted already"
            ));
        }
        output::note(&if self.revisions.count() <= MAX_SPANS {
            format!("to undo {what}, run: {}", invocation.undo(prefix, &self.revisions))
        } else {
            format!(
                "to undo {what}, and all that others have changed under {} meanwhile, run: {}",
                escape::for_shell(prefix),
                invocation.undo(prefix, format_args!("{first}-{last}"))
            )
        });
    }
}
