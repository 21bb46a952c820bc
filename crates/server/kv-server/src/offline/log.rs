//! `log inspect` and `log verify`: read the log of a stopped node.

use std::io::Write;
use std::path::Path;

use raft_storage::inspect::inspect as print;
use raft_storage::{FileDisk, Recovered, Verified};

use super::OfflineError;
use crate::log_messages;
use crate::new_cluster::recover::after_harmless_damage;

/// Prints every record of the log in `dir`.
pub fn inspect(dir: &Path, out: &mut impl Write) -> Result<(), OfflineError> {
    let recovered = print(&FileDisk::existing(dir)?, out)?;
    check_damage(&recovered)
}

/// Reads the whole log in `dir`, and prints a summary.
///
/// # Errors
///
/// If there is no log, it is damaged, or `out` cannot be written. For a damaged log, the summary
/// covers the part before the damage.
pub fn verify(dir: &Path, out: &mut impl Write) -> Result<(), OfflineError> {
    let disk = FileDisk::existing(dir)?;
    let Verified { identity, segments, records, recovered } = raft_storage::verify(&disk)?;
    let Recovered { start, last, commit, hard_state, torn, damage, .. } = &recovered;

    let (verdict, of_what) = match damage {
        None => ("intact", "it holds"),
        Some(_) => ("DAMAGED", "before the damage it holds"),
    };
    writeln!(
        out,
        "the log of node {} in {} is {verdict}: {of_what} {} after {start} up to {last} \
         (term/index), in {} of {}; term {}, commit {commit}",
        identity.node_id.get(),
        dir.display(),
        log_messages::entries(last.index.since(start.index)),
        log_messages::counted(records, "record", "records"),
        log_messages::counted(segments, "segment", "segments"),
        hard_state.term,
    )?;

    if let Some(torn) = torn {
        writeln!(
            out,
            "the log ends with a torn write at byte {} of {}; it was never acknowledged, and is \
             discarded at the next start",
            torn.offset_bytes, torn.file
        )?;
    }

    // This check fails while a node runs in the directory. Then only the damage is reported.
    if damage.is_some()
        && let Ok(Some((_, rest))) = after_harmless_damage(&disk, &identity)
    {
        writeln!(
            out,
            "no entry that the state lacks is damaged: a start or 'recover' keeps the log up to {}",
            rest.last
        )?;
    }

    check_damage(&recovered)
}

/// Returns an error if the log is damaged, so that the exit code shows it.
fn check_damage(recovered: &Recovered) -> Result<(), OfflineError> {
    match &recovered.damage {
        None => Ok(()),
        Some(damage) => Err(OfflineError::Rejected(damage.to_string())),
    }
}
