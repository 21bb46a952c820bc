//! [`Receipt`]: tells the user how to undo a command that has changed many keys.

use kv_client::Kv;
use kv_client::kv_proto::{Range, Revision};
use kv_undo::Spans;

use crate::args::invocation::Invocation;
use crate::keys::{readable, retained};
use crate::output;

/// The maximum number of revision ranges in one command. Linux limits an argument to 128 KiB.
const MAX_SPANS: usize = 4000;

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
            let common_bytes = prefix.iter().zip(key).take_while(|(a, b)| a == b).count();
            prefix.truncate(common_bytes);
        }
    }

    /// Notes a transaction that has changed unknown keys in a range.
    pub(crate) fn add_range(&mut self, revision: Revision, key: &[u8], range_end: &[u8]) {
        // Every key of the range begins with what `key` and this bound have in common.
        let bound: &[u8] = match range_end {
            [0] => &[],
            end if end.is_empty() || end == Range::prefix(key).range_end => key,
            end => end,
        };
        self.add(revision, [key, bound]);
    }

    /// Prints the command that reverts `what`, unless nothing was changed.
    pub(crate) fn print(&self, what: &str, kv: &Kv, invocation: &Invocation) {
        let Some((first, _)) = self.revisions.bounds() else { return };
        let Some(prefix) = &self.prefix else { return };

        let oldest = readable::parts(kv, prefix).and_then(|parts| retained::oldest(kv, &parts[0]));
        match oldest {
            // A large command can push its own beginning out of the history.
            Ok(oldest) if oldest >= first => output::warn(&format!(
                "{what} cannot be undone: the state before it has been compacted already"
            )),
            _ => self.print_unchecked(what, invocation),
        }
    }

    /// As [`print`](Self::print), but without asking whether the history reaches back far enough.
    /// That would triple the cost of a command that is a single request.
    pub(crate) fn print_unchecked(&self, what: &str, invocation: &Invocation) {
        for command in self.commands(invocation) {
            output::note(&format!("to undo {what}, run: {command}"));
        }
    }

    /// Returns the commands that revert exactly these revisions, newest first. Usually it is one.
    pub(super) fn commands(&self, invocation: &Invocation) -> Vec<String> {
        let prefix = self.prefix.as_deref().unwrap_or_default();
        // The common prefix may end inside a character, whose first bytes would have to be escaped.
        let prefix = match str::from_utf8(prefix) {
            Err(cut) if cut.error_len().is_none() => &prefix[..cut.valid_up_to()],
            _ => prefix,
        };

        self.revisions.chunks(MAX_SPANS).rev().map(|spans| invocation.undo(prefix, spans)).collect()
    }
}
