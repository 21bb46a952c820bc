//! Checks now and then that the storage still has what the newest moment needs, and prunes.

use std::time::{Duration, Instant};

use log::warn;

use super::status::Status;
use crate::archive::Archive;
use crate::archive::format::SeriesId;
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
    id: SeriesId,
    interval: Duration,
    keep_millis: Option<u64>,
    status: &Status,
) -> bool {
    let often = Duration::from_millis(keep_millis.unwrap_or(u64::MAX) / 10);
    let pause = often.min(interval * INTERVALS_PER_LISTING);
    let mut pruner = keep_millis.map(|keep| Pruner::new(archive.clone(), keep));
    let mut listed_at = None::<Instant>;
    while status.sleep(interval * INTERVALS_PER_LOOK) {
        // An archiver that stands by has none, and must not prune.
        let Some(base) = status.base() else { continue };
        // A directory that was emptied or unmounted takes new segments without any error.
        let is_gone = archive.storage.get(&id.manifest(base.number), Some(1)) == Ok(None);
        if !is_gone && listed_at.is_some_and(|at| at.elapsed() < pause) {
            continue;
        }
        listed_at = Some(Instant::now());
        let result = Series::load(archive, id, Scope::Newest).and_then(|series| {
            let is_complete = is_complete(archive, &series)?;
            if let Some(pruner) = pruner.as_mut().filter(|_| is_complete) {
                pruner.prune(&series)?;
            }
            Ok(is_complete)
        });
        match result {
            Ok(false) => {
                status.finish();
                return true;
            }
            Err(failure) if !signals::is_stopping() => {
                warn!("cannot check or prune the archive: {failure}");
            }
            Ok(true) | Err(_) => {}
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
