//! Checks now and then that the storage still has what the newest moment needs, and prunes.

use std::time::{Duration, Instant};

use log::warn;

use super::status::Status;
use crate::archive::Archive;
use crate::archive::format::{Manifest, SeriesId};
use crate::archive::series::{Scope, Series};
use crate::failure::Failure;
use crate::prune::Pruner;
use crate::signals;

/// The time between two looks at one object, and between two listings, in upload intervals.
const INTERVALS_PER_LOOK: u32 = 5;
const INTERVALS_PER_LISTING: u32 = 150;

/// Runs until the session ends. Ends it, and returns true, if objects have disappeared.
pub(super) fn run(
    archive: &Archive,
    (id, previous): (SeriesId, Option<SeriesId>),
    interval: Duration,
    keep_millis: Option<u64>,
    status: &Status,
) -> bool {
    let often = Duration::from_millis(keep_millis.unwrap_or(u64::MAX) / 10);
    let pause = often.min(interval * INTERVALS_PER_LISTING);
    let mut pruner = keep_millis.map(|keep| Pruner::new(archive.clone(), keep));
    let mut listed_at = None::<Instant>;
    while status.sleep(interval * INTERVALS_PER_LOOK) {
        // An archiver that stands by does not prune. One whose storage is full has to.
        let base = status.base();
        if base.is_none() && !status.is_storage_full() {
            continue;
        }
        // A directory that was emptied or unmounted takes new segments without any error.
        let look = |base: Manifest| archive.storage.get(&id.manifest(base.number), Some(1));
        let is_gone = base.is_some_and(|base| look(base) == Ok(None));
        if !is_gone && listed_at.is_some_and(|at| at.elapsed() < pause) {
            continue;
        }
        listed_at = Some(Instant::now());
        let result = Series::load(archive, id, Scope::Newest).and_then(|mut series| {
            // On a full storage, a new series can begin only when the previous one makes space.
            if let (None, Some(previous)) = (base, previous) {
                series = Series::load(archive, previous, Scope::Newest)?;
            }
            let is_complete = is_complete(archive, &series)?;
            // Rule 2 of the pruner makes this safe even if the newest backup is incomplete.
            if let Some(pruner) = pruner.as_mut().filter(|_| is_complete || base.is_none()) {
                pruner.prune(&series)?;
            }
            Ok(is_complete)
        });
        match result {
            Ok(false) if base.is_some() => {
                status.finish();
                return true;
            }
            Err(failure) if !signals::is_stopping() => {
                warn!("cannot check or prune the archive: {failure}");
            }
            Ok(_) | Err(_) => {}
        }
    }
    false
}

/// Looks only at listings. Finding damaged content is the task of `verify`.
fn is_complete(archive: &Archive, series: &Series) -> Result<bool, Failure> {
    let Some(full) = series.base_of_log() else { return Ok(false) };
    let parts = archive.storage.list(&series.id.parts(full.number, full.attempt), None)?;
    Ok(parts.iter().map(|it| it.bytes).sum::<u64>() >= full.bytes)
}
