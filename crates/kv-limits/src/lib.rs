//! What can run out or expire in a Quorate cluster. An internal crate.
//!
//! A node has one table of [`Limit`]s, which `kv-gateway` builds and exports as the `kv_limit_*`
//! metrics. `doctor`, the console and the packaged alerts read those metrics. They have no
//! thresholds or remedies of their own: [`Limit::is_near`] and [`Resource::remedy`] are for all.
//!
//! The table omits the limits of a single request, and the budgets that only apply backpressure.
//! A healthy node reaches those in any burst, and recovers by itself.

mod resource;

pub use resource::Resource;

/// A limit is near above this part of it.
const NEAR_PERCENT: u128 = 90;

/// The free space for the next files of the Raft log, which even an empty store needs.
const SPARE_DISK_BYTES: u64 = 128 << 20;

/// A row of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Limit {
    pub resource: Resource,
    /// `client` or `raft`, if each port has its own row.
    pub port: Option<String>,
    /// The name of what expires.
    pub subject: Option<String>,
    pub measure: Measure,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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

    /// Compares the disk space that a node needs with what it can reach.
    ///
    /// A node needs space for a second state to receive a snapshot. That fails before any write
    /// does, because the margin of a full disk is only a part of the state's size.
    pub fn disk(state_bytes: u64, log_bytes: u64, free_bytes: u64) -> Option<Self> {
        let own_bytes = state_bytes.saturating_add(log_bytes);
        let needed_bytes = own_bytes.saturating_add(state_bytes).saturating_add(SPARE_DISK_BYTES);
        Self::usage(Resource::Disk, needed_bytes, own_bytes.saturating_add(free_bytes))
    }

    pub fn expiry(resource: Resource, unix_seconds: u64) -> Self {
        Self::new(resource, Measure::Expiry { unix_seconds })
    }

    fn new(resource: Resource, measure: Measure) -> Self {
        Self { resource, port: None, subject: None, measure }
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
            Measure::Usage { used, max } => u128::from(used) * 100 > u128::from(max) * NEAR_PERCENT,
            Measure::Expiry { unix_seconds } => {
                unix_seconds < now_unix_seconds.saturating_add(self.resource.notice_seconds())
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
