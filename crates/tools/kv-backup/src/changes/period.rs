//! The [`Period`] of `--since` and `--until`, and what is known about the time of a write.

use crate::archive::format::MAX_BLIND_MILLIS;
use crate::choice::{Target, parse_time};
use crate::failure::Failure;
use crate::time::Zone;

/// A range of times that includes both of its ends.
#[derive(Clone, Copy, Debug)]
pub(super) struct Period {
    since_millis: u64,
    until_millis: u64,
}

impl Period {
    pub(super) fn from_flags(
        since: Option<&str>,
        until: Option<&str>,
        zone: &Zone,
    ) -> Result<Self, Failure> {
        let since_millis = since.map_or(Ok(0), |it| parse_time("--since", it, zone))?;
        let until_millis = until.map_or(Ok(u64::MAX), |it| parse_time("--until", it, zone))?;

        if since_millis > until_millis {
            return Err(Failure::usage(format!(
                "--since is {}, which is after --until, {}",
                zone.text(since_millis),
                zone.text(until_millis)
            )));
        }
        Ok(Self { since_millis, until_millis })
    }

    /// Returns the latest moment at which a replay may begin. A full backup can contain writes that
    /// the archiver has received, and dated, a little later.
    pub(super) fn start(self) -> Target {
        Target::At(self.since_millis.saturating_sub(MAX_BLIND_MILLIS))
    }

    pub(super) fn overlaps(self, from_millis: u64, to_millis: u64) -> bool {
        self.since_millis <= to_millis && !self.ends_before(from_millis)
    }

    pub(super) fn ends_before(self, millis: u64) -> bool {
        self.until_millis < millis
    }

    pub(super) fn clamp(self, millis: u64) -> u64 {
        millis.clamp(self.since_millis, self.until_millis)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteTime {
    At(u64),
    /// The write is in a [gap](crate::archive::format::Gap) that begins after this time.
    After(u64),
}

impl WriteTime {
    /// Dates a write between two states that the archiver has seen.
    pub(super) fn between(before_millis: u64, after_millis: u64) -> Self {
        if after_millis.saturating_sub(before_millis) > MAX_BLIND_MILLIS {
            Self::After(before_millis)
        } else {
            Self::At(after_millis)
        }
    }

    pub(super) fn exact(self) -> Option<u64> {
        match self {
            Self::At(millis) => Some(millis),
            Self::After(_) => None,
        }
    }

    pub(super) fn earliest(self) -> u64 {
        match self {
            Self::At(millis) => millis,
            Self::After(millis) => millis + 1,
        }
    }
}
