//! [`Keep`]: how long an archive keeps its moments, and how an operator confirms a shorter time.
//!
//! Each segment records the retention. A typing error would delete backups, so an archiver applies
//! a much shorter value only after `prune` has left a confirmation of it.
//!
//! An archiver that stands by adopts a longer retention from the active one, unless its own value
//! is confirmed. A confirmation does not affect an archiver with another `--keep`.

use std::fmt;
use std::time::Duration;

use jiff::{Span, SpanRelativeTo};
use log::debug;
use object_store::PutPayload;

use crate::archive::Archive;
use crate::archive::storage::Storage;
use crate::failure::Failure;
use crate::time::duration_with_unit;

const DAY_MILLIS: u64 = 86_400_000;

/// A confirmation expires, so that a pruning in an emergency does not approve a later mistake.
const CONFIRMATION_MILLIS: u64 = DAY_MILLIS;

/// A retention. A longer one compares as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Keep {
    Millis(u64),
    Everything,
}

impl Keep {
    /// Parses the value of `--keep`.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        // Other tools read `m` as months, and a new archive has no retention to compare with.
        let count = text.trim().strip_suffix('m').map(|it| it.trim_end().parse::<u8>());
        if let Some(Ok(count @ 1..60)) = count {
            return Err(format!(
                "this is ambiguous: write {count}months, or {count}min for minutes"
            ));
        }

        let duration = match with_months(text.trim()) {
            Some(duration) => duration,
            None => duration_with_unit(text).map_err(|why| format!("{why}; a month is 1month"))?,
        };
        Ok(Self::Millis(duration.as_millis().try_into().unwrap_or(u64::MAX)))
    }

    pub(crate) fn from_millis(millis: Option<u64>) -> Self {
        millis.map_or(Self::Everything, Self::Millis)
    }

    pub(crate) fn millis(self) -> Option<u64> {
        match self {
            Self::Millis(millis) => Some(millis),
            Self::Everything => None,
        }
    }

    /// Returns true if this retention is below half of the recorded one.
    pub(crate) fn needs_confirmation(self, recorded: Self) -> bool {
        self.millis().is_some_and(|millis| Self::Millis(millis.saturating_mul(2)) < recorded)
    }
}

/// Parses a duration that has months of 30 days, or years of 365 days.
fn with_months(text: &str) -> Option<Duration> {
    let span: Span = text.parse().ok()?;
    let days = i64::from(span.get_years()) * 365 + i64::from(span.get_months()) * 30;
    let days = u64::try_from(days).ok().filter(|days| *days > 0)?;

    let rest = span.years(0).months(0).to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
    Duration::from_millis(days * DAY_MILLIS).checked_add(rest.try_into().ok()?)
}

/// Spells the unit out, because a misread unit is the likely mistake.
impl fmt::Display for Keep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self::Millis(millis) = *self else { return f.write_str("everything") };

        let units =
            [(DAY_MILLIS, "day"), (3_600_000, "hour"), (60_000, "minute"), (1000, "second")];
        let largest = units.into_iter().find(|(unit, _)| millis.is_multiple_of(*unit));
        let (unit, name) = largest.unwrap_or((1, "millisecond"));
        let plural = if millis == unit { "" } else { "s" };
        write!(f, "{} {name}{plural}", millis / unit)
    }
}

/// The empty objects `retention/TIMELINE/KEEP-WATCHED`. Each counts for all series of a cluster.
pub(crate) struct Confirmations {
    storage: Storage,
    dir: String,
}

impl Confirmations {
    pub(crate) fn of(archive: &Archive, timeline: u64) -> Self {
        Self { storage: archive.storage.sibling("retention"), dir: format!("{timeline:016x}") }
    }

    /// Confirms a retention, in place of any other. `watched_millis` is from the last segment.
    pub(crate) fn record(&self, keep_millis: u64, watched_millis: u64) -> Result<(), Failure> {
        self.withdraw();
        let name = self.name(keep_millis, watched_millis);
        self.storage.create(&name, &PutPayload::new()).map(drop)
    }

    /// Returns true if exactly this retention was confirmed recently.
    pub(crate) fn allow(&self, keep: Keep, watched_millis: u64) -> bool {
        self.list().into_iter().any(|(keep_millis, confirmed_at)| {
            Keep::Millis(keep_millis) == keep
                && watched_millis.saturating_sub(confirmed_at) <= CONFIRMATION_MILLIS
        })
    }

    /// Deletes the confirmations. One that cannot be deleted expires.
    pub(crate) fn withdraw(&self) {
        let names: Vec<_> = self.list().into_iter().map(|(keep, at)| self.name(keep, at)).collect();
        if let Err(failure) = self.storage.delete(&names) {
            debug!("{failure}");
        }
    }

    fn name(&self, keep_millis: u64, watched_millis: u64) -> String {
        format!("{}/{keep_millis}-{watched_millis}", self.dir)
    }

    /// Lists the directory, or returns nothing after an error. A listing that fails confirms
    /// nothing, and must not stop the backup.
    fn list(&self) -> Vec<(u64, u64)> {
        let listed = self.storage.list(&self.dir, None).inspect_err(|failure| debug!("{failure}"));
        let parsed = listed.unwrap_or_default().into_iter().filter_map(|object| {
            let (keep, watched) = object.name.split_once('-')?;
            Some((keep.parse().ok()?, watched.parse().ok()?))
        });
        parsed.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::encryption::Keys;
    use crate::archive::storage::tests::location;

    fn keep(text: &str) -> Keep {
        Keep::parse(text).unwrap()
    }

    #[test]
    fn a_month_is_spelled_out_and_the_released_units_keep_their_meaning() {
        for (text, meaning) in [
            ("1min", "1 minute"),
            ("90m", "90 minutes"),
            ("1w", "7 days"),
            ("1500ms", "1500 milliseconds"),
            ("1month", "30 days"),
            ("3 months", "90 days"),
            ("1mo12h", "732 hours"),
            ("1year", "365 days"),
        ] {
            assert_eq!(keep(text).to_string(), meaning);
            assert_eq!(keep(&meaning.replace(' ', "")), keep(text));
        }
        for text in ["1m", " 1 m", "1M", "0months", "-1month", "1 month ago", "7"] {
            assert!(Keep::parse(text).unwrap_err().contains("1month"), "{text}");
        }
    }

    #[test]
    fn only_less_than_half_of_the_recorded_retention_needs_a_confirmation() {
        assert!(keep("83h").needs_confirmation(keep("7d")));
        assert!(keep("1year").needs_confirmation(Keep::Everything));
        assert!(!keep("84h").needs_confirmation(keep("7d")));
        assert!(!Keep::Everything.needs_confirmation(Keep::Everything));
    }

    #[test]
    fn a_confirmation_is_for_one_value_one_cluster_and_one_day() {
        let dir = tempfile::tempdir().unwrap();
        let storage = location(dir.path().to_str().unwrap()).open().unwrap();
        let archive = Archive { storage, keys: Keys::default() };
        let confirmations = Confirmations::of(&archive, 1);
        confirmations.record(1000, 4).unwrap();
        confirmations.record(60_000, 5).unwrap();

        assert!(confirmations.allow(keep("1min"), 5 + DAY_MILLIS));
        assert!(!confirmations.allow(keep("1min"), 6 + DAY_MILLIS));
        assert!(!confirmations.allow(keep("1s"), 5));
        assert!(!Confirmations::of(&archive, 2).allow(keep("1min"), 5));
        assert_eq!(archive.series().unwrap(), (vec![], vec![]));
    }
}
