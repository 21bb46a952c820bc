//! [`Pruned`]: how far a series is pruned right now.
//!
//! Readers take no lock, so an archiver may delete an object that a reader has listed. A marker
//! precedes the deletion. A reader that misses an object therefore looks at the markers again.
//!
//! A moment can be pruned while it is being restored. A lock would prevent that, but readers would
//! need write access, and could keep a full storage from being pruned.

use serde::de::DeserializeOwned;

use super::Archive;
use super::format::{Manifest, Name, SeriesId};
use super::series::ALL_PRUNED;
use crate::failure::Failure;

/// The next pruning may delete the marker and its manifest while they are being read.
const MAX_ATTEMPTS: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pruned {
    /// There is no intact marker. Only an intact marker excuses a missing object.
    Nothing,
    /// Everything that precedes this full backup.
    Before(Manifest),
    Everything,
}

impl Pruned {
    pub(crate) fn read(archive: &Archive, series: SeriesId) -> Result<Self, Failure> {
        for _ in 0..MAX_ATTEMPTS {
            if let Some(pruned) = Self::try_read(archive, series)? {
                return Ok(pruned);
            }
        }
        Ok(Self::Nothing)
    }

    /// Returns `None` if the newest marker or its manifest cannot be read.
    fn try_read(archive: &Archive, series: SeriesId) -> Result<Option<Self>, Failure> {
        let index = series.index();
        let listed = archive.storage.list(&index, None)?;
        // The last step in the pruning of a whole series deletes the marker.
        if listed.is_empty() && archive.storage.list(&series.to_string(), None)?.is_empty() {
            return Ok(Some(Self::Everything));
        }

        let markers = listed.iter().filter_map(|it| match Name::parse(&index, &it.name) {
            Some(Name::Marker(first)) => Some(first),
            _ => None,
        });
        let Some(first) = markers.max() else { return Ok(Some(Self::Nothing)) };
        if intact::<()>(archive, &series.marker(first))?.is_none() {
            return Ok(None);
        }

        if first == ALL_PRUNED {
            return Ok(Some(Self::Everything));
        }
        Ok(intact(archive, &series.manifest(first))?.map(Self::Before))
    }

    pub(crate) fn covers(self, name: Name) -> bool {
        match (self, name) {
            (Self::Nothing, _) => false,
            (Self::Everything, _) => true,
            (Self::Before(first), Name::Segment(number)) => number < first.segment,
            (
                Self::Before(first),
                Name::Manifest(number) | Name::Marker(number) | Name::Part { full: number, .. },
            ) => number < first.number,
        }
    }

    /// Returns true if the failure only says that a pruned object is missing.
    pub(crate) fn explains(self, failure: &Failure) -> bool {
        failure.missing.is_some_and(|name| self.covers(name))
    }
}

fn intact<T: DeserializeOwned>(archive: &Archive, name: &str) -> Result<Option<T>, Failure> {
    match archive.header(name) {
        Err(failure) if failure.is_damage() => Ok(None),
        result => Ok(result?.map(|header| header.content)),
    }
}
