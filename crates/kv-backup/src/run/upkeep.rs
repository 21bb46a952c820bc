//! Checks now and then that the storage still has what the newest moment needs, and prunes.

use std::time::Duration;

use log::warn;

use super::reports::Status;
use crate::archive::Archive;
use crate::archive::format::SeriesId;
use crate::archive::series::{Scope, Series};
use crate::args::RunArgs;
use crate::failure::Failure;
use crate::prune::Pruner;
use crate::signals;

/// The time between two checks, in upload intervals: five minutes by default.
const INTERVALS: u32 = 150;

pub(super) fn run(archive: &Archive, id: SeriesId, args: &RunArgs, status: &Status) {
    let often = args.keep.map_or(Duration::MAX, |keep| (keep / 10).max(args.interval));
    let pause = often.min(args.interval * INTERVALS);
    let mut pruner = args.keep.map(|keep| Pruner::new(archive.clone(), keep));
    // An archiver that restarts more often than that must prune too.
    let mut next = pause.min(args.interval * 10);
    while status.sleep(std::mem::replace(&mut next, pause)) {
        let Some(archived) = status.archived() else { continue };
        let result = Series::load(archive, id, Scope::Newest).and_then(|series| {
            if archived.is_restorable && !is_complete(archive, &series)? {
                warn!("objects of series {id} have disappeared: taking a full backup");
                status.lose_full(if series.fulls.is_empty() { u64::MAX } else { series.last_full });
                return Ok(());
            }
            pruner.as_mut().map_or(Ok(()), |pruner| pruner.prune(&series))
        });
        if let (Err(failure), false) = (result, signals::is_stopping()) {
            warn!("cannot check or prune the archive: {failure}");
        }
    }
}

/// Looks only at listings. Finding damaged content is the task of `verify`.
fn is_complete(archive: &Archive, series: &Series) -> Result<bool, Failure> {
    let Some(full) = series.base_of_tip() else { return Ok(false) };
    let parts = archive.storage.list(&series.id.parts(full.number, full.attempt), None)?;
    Ok(parts.iter().map(|it| it.bytes).sum::<u64>() >= full.bytes)
}
