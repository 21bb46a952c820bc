//! [`Usage`]: the trusted CAs that the recent clients of a server depend on.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::certificate::AuthorityId;

/// How long a CA stays in use after its last connection. This covers a daily job.
const RETENTION: Duration = Duration::from_hours(25);

/// When each CA last had an open connection. Only trusted CAs are noted, which bounds the size.
#[derive(Default)]
pub(crate) struct Usage(BTreeMap<AuthorityId, Instant>);

impl Usage {
    pub(crate) fn note(&mut self, ca: &AuthorityId, now: Instant) {
        self.0.insert(ca.clone(), now);
    }

    /// Returns the CAs that are in use, and forgets the others.
    pub(crate) fn recent(&mut self, now: Instant) -> BTreeSet<AuthorityId> {
        self.0.retain(|_, used_at| now.duration_since(*used_at) < RETENTION);
        self.0.keys().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ca_is_in_use_until_a_day_after_its_last_connection() {
        let ca = AuthorityId::new(b"name", b"key");
        let start = Instant::now();
        let day = Duration::from_hours(24);

        let mut usage = Usage::default();
        usage.note(&ca, start);
        usage.note(&ca, start + day);

        assert!(usage.recent(start + 2 * day).contains(&ca));
        assert!(usage.recent(start + 3 * day).is_empty());
    }
}
