//! Makes archivers that write different series of one cluster end in a single growing series.
//!
//! Within a series, the race for the next segment decides. But archivers cannot share a series if
//! their recipients or clocks differ, or if the storage has no conditional writes. Two rules apply:
//!
//! 1. An archiver leaves its series as soon as a later series is restorable.
//! 2. An archiver that stands by begins no series while the latest series grows.
//!
//! A series with another history never counts. A cluster that runs from copied disks has the same
//! timeline, but its backup is no substitute.
//!
//! A takeover between different series takes 25 seconds or more, at the default interval.

use std::time::Duration;

use super::cluster::Cluster;
use super::history::{History, compare};
use crate::archive::Archive;
use crate::archive::format::SeriesId;
use crate::archive::series::{Scope, Series};
use crate::failure::Failure;
use crate::signals;

/// Returns a later series that makes the series `own` unnecessary.
pub(super) fn successor(
    archive: &Archive,
    cluster: &Cluster,
    own: SeriesId,
) -> Result<Option<SeriesId>, Failure> {
    let ids = archive.series()?.0.into_iter().rev();
    for id in ids.filter(|id| id.timeline == own.timeline && *id > own) {
        let series = Series::load(archive, id, Scope::Newest)?;
        let is_fork = series.tip.is_some_and(|(_, tip)| tip.fork > own.number);
        if series.base_of_tip().is_some() && !is_fork && may_share_history(cluster, &series) {
            return Ok(Some(id));
        }
    }
    Ok(None)
}

/// Returns true if another archiver adds this cluster's log to `series` within `patience`, or has
/// gone on to another series.
pub(super) fn is_growing(
    archive: &Archive,
    cluster: &Cluster,
    series: &Series,
    patience: Duration,
) -> Result<bool, Failure> {
    let before = archive.series()?.0;
    signals::sleep(patience);
    if archive.series()?.0 != before {
        return Ok(true);
    }

    let later = Series::load(archive, series.id, Scope::Newest)?;
    let has_grown = later.segments.keys().next_back() > series.segments.keys().next_back();
    Ok(has_grown && may_share_history(cluster, &later))
}

fn may_share_history(cluster: &Cluster, series: &Series) -> bool {
    let history = series.tip.map(|(_, tip)| compare(cluster, &tip));
    matches!(history, Some(Ok(History::Same | History::Unknown)))
}
