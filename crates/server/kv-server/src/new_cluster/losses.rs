//! The report of `recover --skip-damaged`: what the new cluster lacks.

use std::fmt;

use kv_store::salvage::{Gap, Loss, Losses};

/// One line for each loss. Keys are escaped, because they may have any bytes.
#[derive(Debug)]
pub(super) struct LossList<'a>(pub(super) &'a Losses);

impl fmt::Display for LossList<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Losses { keys, gaps, uncertain } = self.0;
        if *self.0 == Losses::default() {
            return writeln!(f, "- No key is lost to damage in the state.");
        }

        writeln!(f, "- The state is damaged, and the new cluster will differ from the old one:")?;
        for (key, loss) in keys {
            let key = key.escape_ascii();
            match loss {
                Loss::Deleted(lost) => {
                    writeln!(f, "  lost \"{key}\": its value of revision {lost} is damaged")
                }
                Loss::Older { lost, kept } => writeln!(
                    f,
                    "  older \"{key}\": it has its value of revision {kept} instead of {lost}"
                ),
                Loss::LeaseEnded => {
                    writeln!(f, "  lost \"{key}\": the lease of its last known version has ended")
                }
            }?;
        }

        for (key, end) in uncertain {
            write!(f, "  uncertain \"{}\"", key.escape_ascii())?;
            match end.as_slice() {
                [] => {}
                [0] => write!(f, " and all later keys")?,
                end => write!(f, " up to \"{}\"", end.escape_ascii())?,
            }
            writeln!(f, ": a conditional write may have had another result")?;
        }

        for Gap { max_changes, revisions } in gaps {
            let first = revisions.start();
            let last = revisions.end();
            let changes = if *max_changes == 1 { "change" } else { "changes" };
            writeln!(
                f,
                "  unknown keys: up to {max_changes} {changes} lost in revisions {first} to {last}"
            )?;
        }

        let Some(gap) = gaps.last() else { return Ok(()) };
        writeln!(
            f,
            "- This list is incomplete. Any key that was not written after revision {} may be \
             missing, have an older value, or exist although it was deleted.",
            gap.revisions.end()
        )
    }
}
