//! Stops an `undo` that would revert the destination of a move without restoring its source.

use kv_undo::{LostMove, Revisions};

use crate::args::invocation::Invocation;
use crate::escape;
use crate::failure::Failure;
use crate::keys::receipt::Receipt;

/// Fails if an undo of these revisions would lose any moved value.
pub(super) fn expect_none(
    lost: &[LostMove],
    revisions: &Revisions,
    invocation: &Invocation,
) -> Result<(), Failure> {
    let Some(LostMove { revision, from, to, .. }) = lost.first() else { return Ok(()) };

    let from = escape::abridged(from);
    let to = escape::abridged(to);
    let mut why = format!(
        "revision {revision} has moved the value of {from} to {to}, and this would not restore \
         {from}, so only the history would have that value; to accept that, add --force"
    );

    // Suggests moving the values back, except after exact revisions: with those, the user has most
    // likely run that very command.
    if matches!(revisions, Revisions::From(_)) && lost.iter().all(|moved| moved.is_reversible) {
        let mut back = Receipt::default();
        for LostMove { revision, keys, .. } in lost {
            back.add(*revision, keys.iter().map(|key| &**key));
        }
        for command in back.commands(invocation) {
            why.extend(["\nto move it back, run: ", &command]);
        }
    }
    Err(Failure::Comparison(why))
}
