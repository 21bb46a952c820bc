//! Chooses the smallest remedy for a damaged log.
//!
//! 1. If the state has the damaged entries, they are discarded, and the node keeps its vote.
//! 2. Otherwise, if there is another voter, the log is cut at the damage, and the node recovers.
//! 3. Otherwise the rest of the log is the only copy, so nothing is changed.

use std::iter::successors;

use kv_node::snapshots::{position, read_members};
use kv_store::{Store, damaged, old_data};
use log::{error, warn};
use raft_core::{ClusterConfig, Position};
use raft_net_tcp::PEERS_FILE;
use raft_storage::{FileDisk, Log, Options, Recovered, Repaired};

use super::start_error::StartError;
use crate::config::Settings;
use crate::new_cluster::recover::corrected_remains;

/// The size of one read of the log. Beside a damaged state, the log keeps the last two such pieces
/// of the entries that the state has applied.
const PIECE_BYTES: usize = 8 << 20;

/// Closes `log`, and makes it writable if it is damaged.
pub(super) fn repair(
    settings: &Settings,
    disk: &FileDisk,
    options: &Options,
    log: Log<FileDisk>,
    recovered: &Recovered,
) -> Result<(), StartError> {
    let Some(damage) = recovered.damage.clone() else { return Ok(()) };
    let state = corrected_remains(disk);
    let applied = intact_state_position(settings, recovered);

    // The open log holds the lock that a repair needs.
    drop(log);

    // Find out whether another voter exists, from the newest membership that is still readable.
    let state_end = position(state.position());
    let (rest, after_damage) = raft_storage::skip_damage(disk, options, state_end)?.unzip();
    let members = match &after_damage {
        Some(rest) => members(settings, &state, rest),
        // What is left of a damaged manifest may be old, and no log has the changes since then.
        None => members(settings, &damaged::remains(disk.clone(), 0), recovered),
    };
    let has_other_voter = match members {
        Some(members) => {
            let mut voters = members.voters.iter().chain(members.outgoing.iter().flatten());
            voters.any(|id| *id != options.node_id)
        }
        None => has_peers(settings),
    };

    // Remedy 1. If the state is damaged too, another voter can replace it. But that voter may lack
    // the entries after the damage, so they are kept.
    let rest = rest.filter(|_| applied.is_none() && has_other_voter);
    let kept_after = rest.map(|log| start_of_kept_end(log, state_end, settings.memory_bytes));
    let last_discarded = applied.or(kept_after).unwrap_or(Position::ORIGIN);
    if raft_storage::discard_damage(disk, options, last_discarded)? {
        let effect = match applied {
            Some(_) => "Nothing is lost. This node does not need that part of its log",
            None => "This node keeps every entry that its state lacks",
        };
        warn!("{damage}. {effect}, and has discarded the damage. It is a sign of a failing disk");
        return Ok(());
    }

    // Remedy 3: this log is the only copy.
    if !has_other_voter {
        return Err(StartError::Damaged { damage, dir: settings.data_dir.display().to_string() });
    }

    // Remedy 2: cut the log, and fetch the rest.
    if let Some(Repaired { damage, kept, set_aside }) = raft_storage::repair(disk, options)? {
        error!(
            "{damage}. This node keeps its log up to index {}, fetches the rest from the other \
             members, and does not vote until it has them. Damaged files are kept for inspection: \
             {}",
            kept.index,
            set_aside.join(", ")
        );
    }
    Ok(())
}

/// Returns whether the cluster has had other members, as far as that is known without the state.
pub(crate) fn has_peers(settings: &Settings) -> bool {
    // The first member of a cluster that has grown is still alone in its flags.
    settings.members.iter().count() > 1 || settings.data_dir.join(PEERS_FILE).exists()
}

/// Returns the position after which the log is kept beside a damaged state. That includes all
/// entries that the state lacks, but only the newest of the others: to discard the damage, a start
/// copies what it keeps, and a long log would need as much memory and space again.
fn start_of_kept_end(mut log: Log<FileDisk>, stored: Position, memory: Option<u64>) -> Position {
    let start = log.start();
    let end_of_next_piece = |end: &Position| {
        log.read(end.index.next(), stored.index, PIECE_BYTES).ok()?.last_position()
    };
    let ends: Vec<_> = successors(Some(start), end_of_next_piece).collect();

    // A complete log can rebuild the whole state, and may be the only thing that can. Its copy is
    // one segment, which is built in memory.
    let max_copy_bytes = memory.unwrap_or(u64::MAX).min(Options::MAX_SEGMENT_BYTES) / 2;
    let log_bytes = ((ends.len() - 1) * PIECE_BYTES) as u64;
    if start == Position::ORIGIN && log_bytes <= max_copy_bytes {
        return start;
    }

    // Two pieces follow the third end from the back.
    ends[ends.len().saturating_sub(3)]
}

/// Returns the position of the state, if that is intact and has applied anything.
fn intact_state_position(settings: &Settings, recovered: &Recovered) -> Option<Position> {
    // Opening the state must neither convert it nor create an empty one.
    if old_data::is_in(&settings.data_dir) {
        return None;
    }

    let log_start = recovered.start.index.get().max(1);
    let options = kv_store::Options { log_start, ..settings.store_options() };
    let store = Store::open(&settings.data_dir, &options).ok()?;

    // The log is about to lose what the state could be rebuilt from.
    store.scrub().ok()?;
    Some(position(store.position()))
}

/// Returns the members, unless the state is lost or outdated. The remaining log alone is not
/// enough, because its last membership may be arbitrarily old.
fn members(settings: &Settings, state: &Store, recovered: &Recovered) -> Option<ClusterConfig> {
    let applied = state.applied_index();
    if applied < recovered.start.index.get().max(1) {
        return None;
    }

    match recovered.configs.last().filter(|(at, _)| at.get() > applied) {
        Some((_, members)) => Some(ClusterConfig::clone(members)),
        None => read_members(state.members(), &settings.bootstrap_members()).ok(),
    }
}
