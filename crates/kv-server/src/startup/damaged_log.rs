//! Chooses the smallest remedy for a damaged log.
//!
//! 1. If the state has the damaged entries, they are discarded, and the node keeps its vote.
//! 2. Otherwise, if there is another voter, the log is cut at the damage, and the node recovers.
//! 3. Otherwise the rest of the log is the only copy, so nothing is changed.

use kv_node::snapshots::{position, read_members};
use kv_store::{Store, damaged, released};
use log::{error, warn};
use raft_core::{ClusterConfig, Position};
use raft_storage::{FileDisk, Log, Options, Recovered, Repaired};

use super::recovery::{has_peers, store_options};
use super::start_error::StartError;
use crate::config::Settings;
use crate::offline::recover::after_harmless_damage;

/// The size of a segment of the log.
const MAX_COPIED_BYTES: usize = 16 << 20;

/// Closes `log`, and makes it writable if it is damaged.
pub(super) fn repair(
    settings: &Settings,
    disk: &FileDisk,
    options: &Options,
    log: Log<FileDisk>,
    recovered: &Recovered,
) -> Result<(), StartError> {
    let Some(damage) = recovered.damage.clone() else { return Ok(()) };
    let state = damaged::remains(disk.clone(), recovered.start.index.get());
    let has_other_voter = members(settings, &state, recovered).map_or_else(
        || has_peers(settings),
        |it| it.voters.iter().chain(it.outgoing.iter().flatten()).any(|id| *id != options.node_id),
    );
    let applied = stored(settings, recovered);
    // It holds the lock that a repair needs.
    drop(log);
    let last_discarded = match applied {
        // Another voter can replace a damaged state, but may lack the entries after the damage.
        None if has_other_voter => start_of_small_rest(disk)?,
        _ => applied,
    };
    if raft_storage::discard_damage(disk, options, last_discarded.unwrap_or(Position::ORIGIN))? {
        let assurance = if applied.is_some() { "Nothing is lost. " } else { "" };
        warn!(
            "{damage}. {assurance}This node does not need that part of its log, and has discarded \
             it. Damage is a sign of a failing disk"
        );
        return Ok(());
    }
    if !has_other_voter {
        return Err(StartError::Damaged { damage, dir: settings.data_dir.display().to_string() });
    }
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

/// Returns the position before the intact end of the log, if that end fits into a segment. To
/// discard the damage, a start copies it, and a long log would need as much memory and space again.
fn start_of_small_rest(disk: &FileDisk) -> Result<Option<Position>, StartError> {
    let Some(identity) = raft_storage::identity(disk)? else { return Ok(None) };
    let Some((mut log, rest)) = after_harmless_damage(disk, &identity)? else { return Ok(None) };
    let read = log.read(rest.start.index.next(), rest.last.index, MAX_COPIED_BYTES);
    let last_read = read.ok().and_then(|entries| entries.last_position());
    Ok((last_read.unwrap_or(rest.start) == rest.last).then_some(rest.start))
}

/// Returns the position of the state, if that is intact and has applied anything.
fn stored(settings: &Settings, recovered: &Recovered) -> Option<Position> {
    // Opening the state must neither convert it nor create an empty one.
    if released::is_in(&settings.data_dir) {
        return None;
    }
    let log_start = recovered.start.index.get().max(1);
    let options = kv_store::Options { log_start, ..store_options(settings) };
    let store = Store::open(&settings.data_dir, &options).ok()?;
    // The log is about to lose what the state could be rebuilt from.
    store.scrub().ok()?;
    Some(position(store.position()))
}

/// Returns the members, unless only the part of the log before the damage names them. That may be
/// any time ago.
fn members(settings: &Settings, state: &Store, recovered: &Recovered) -> Option<ClusterConfig> {
    let applied = Some(state.applied_index()).filter(|it| *it > 0)?;
    match recovered.configs.last().filter(|(at, _)| at.get() > applied) {
        Some((_, members)) => Some(ClusterConfig::clone(members)),
        None => read_members(state.members(), &settings.bootstrap_members()).ok(),
    }
}
