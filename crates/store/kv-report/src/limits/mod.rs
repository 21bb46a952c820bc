//! What can run out or expire in a Quorate cluster.
//!
//! A node has one [table](crate::Report::limits) of [`Limit`]s, which `/metrics`, `doctor` and the
//! console show. Neither they nor the packaged alerts have thresholds or remedies of their own:
//! [`Limit::is_near`] and [`Resource::remedy`] are for all.
//!
//! The table omits the limits of a single request, and the budgets that only apply backpressure.
//! A healthy node reaches those in any burst, and recovers by itself.

mod resource;

use serde::{Deserialize, Serialize};

pub use self::resource::Resource;

/// A limit is near when less than this fraction of it remains.
const USAGE_DIVISOR: u64 = 10;

/// Automatic renewal comes before this last fraction of a certificate's lifetime.
const LIFETIME_DIVISOR: u64 = 12;

/// The Raft log grows by whole files, so less free space could vanish without a warning.
const MIN_DISK_NOTICE_BYTES: u64 = 32 << 20;

/// A tenth of a large shared disk is far more than a small store needs.
const MAX_DISK_NOTICE_BYTES: u64 = 2 << 30;

/// A row of the table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Limit {
    pub resource: Resource,
    /// `client` or `raft`, if each port has its own row.
    pub port: Option<String>,
    /// The name of what expires.
    pub subject: Option<String>,
    pub measure: Measure,
    /// The limit is near when less than this remains, in the unit of the measure.
    notice: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Measure {
    /// In bytes for memory, the quota and the disk, and otherwise a count.
    Usage {
        used: u64,
        max: u64,
    },
    Expiry {
        unix_seconds: u64,
    },
}

impl Limit {
    /// Returns `None` for an unlimited resource.
    pub fn usage(resource: Resource, used: u64, max: u64) -> Option<Self> {
        // "Unlimited" is `u64::MAX`, of which the memory limit is a fraction.
        let is_limited = max < u64::MAX / 4;
        is_limited.then(|| Self::new(resource, Measure::Usage { used, max }))
    }

    /// Returns the row of a whole file system, which other programs may fill too.
    ///
    /// A node needs space for a second state to receive a snapshot. That fails before any write
    /// does, because the margin of a full disk is only a part of the state's size.
    pub fn disk(used_bytes: u64, free_bytes: u64, state_bytes: u64) -> Option<Self> {
        let row = Self::usage(Resource::Disk, used_bytes, used_bytes.saturating_add(free_bytes))?;
        let spare_bytes = row.notice.clamp(MIN_DISK_NOTICE_BYTES, MAX_DISK_NOTICE_BYTES);
        Some(Self { notice: spare_bytes.max(state_bytes), ..row })
    }

    pub fn expiry(resource: Resource, unix_seconds: u64) -> Self {
        Self::new(resource, Measure::Expiry { unix_seconds })
    }

    fn new(resource: Resource, measure: Measure) -> Self {
        let notice = match measure {
            Measure::Usage { max, .. } => max.div_ceil(USAGE_DIVISOR),
            Measure::Expiry { .. } => resource.notice_seconds(),
        };
        Self { resource, port: None, subject: None, measure, notice }
    }

    /// Shortens the notice for a short-lived certificate, which would otherwise always be near.
    #[must_use]
    pub fn with_lifetime(self, seconds: u64) -> Self {
        Self { notice: self.notice.min(seconds / LIFETIME_DIVISOR), ..self }
    }

    #[must_use]
    pub fn of_port(self, port: &str) -> Self {
        Self { port: Some(port.to_owned()), ..self }
    }

    /// Sets the subject, without the characters that a metric's label would have to escape.
    #[must_use]
    pub fn named(self, subject: &str) -> Self {
        let subject = subject.replace(|it: char| it.is_control() || "\"\\".contains(it), "");
        Self { subject: Some(subject).filter(|it| !it.is_empty()), ..self }
    }

    /// Returns true if an operator should act now. That includes a limit that is exceeded.
    pub fn is_near(&self, now_unix_seconds: u64) -> bool {
        match self.measure {
            Measure::Usage { used, max } => used.saturating_add(self.notice) > max,
            Measure::Expiry { unix_seconds } => {
                unix_seconds < now_unix_seconds.saturating_add(self.notice)
            }
        }
    }

    /// Returns the use and the maximum, unless the row has a date.
    pub fn used_and_max(&self) -> Option<(u64, u64)> {
        match self.measure {
            Measure::Usage { used, max } => Some((used, max)),
            Measure::Expiry { .. } => None,
        }
    }

    pub fn expires_at_unix_seconds(&self) -> Option<u64> {
        match self.measure {
            Measure::Usage { .. } => None,
            Measure::Expiry { unix_seconds } => Some(unix_seconds),
        }
    }
}
