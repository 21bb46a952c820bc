//! The revision and the term with which a cluster continues after `etcdutl snapshot restore`.
//!
//! etcd's snapshot has no timestamp, so a [`Bump`](super::Bump) cannot follow from its age. Both
//! numbers follow the clock instead. They then exceed those of the old cluster, and also those of
//! an earlier restore of the same snapshot, which a constant would repeat.

use kv_proto::Revision;

/// The start of 2026, in microseconds since 1970. Counting from 1970 would take too many digits.
const EPOCH_MICROS: u64 = 1_767_225_600_000_000;

/// Where the clock stops, in 2054, so that even a wrong clock yields only 14 digits.
const MAX_ELAPSED_MICROS: u64 = 900_000_000_000_000;

/// The bump that etcd's manual advises.
const MIN_BUMP: u64 = 1_000_000_000;

/// More elections than a cluster has in its life.
const MIN_TERM: u64 = 1_000_000;

fn elapsed_micros(now_micros: u64) -> u64 {
    now_micros.saturating_sub(EPOCH_MICROS).min(MAX_ELAPSED_MICROS)
}

/// Returns the first revision of a cluster whose snapshot is at `current`.
pub(crate) fn first_revision(current: u64, now_micros: u64) -> Revision {
    let elapsed = elapsed_micros(now_micros);

    // At 100,000 revisions a second, the clock outruns the clusters, and bumps do not add up.
    let of_clock = elapsed / 10;
    // A snapshot is ahead of the clock after another bump. Its restores must rise all the same.
    let of_snapshot = current.saturating_add(MIN_BUMP + elapsed / 1000);
    Revision::new(of_clock.max(of_snapshot))
}

/// Returns the first term. The cluster may keep its id, under which Patroni rejects a lower term.
pub(crate) fn first_term(now_micros: u64) -> u64 {
    MIN_TERM + elapsed_micros(now_micros) / 1_000_000
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;
    const YEAR: u64 = 365 * 86_400 * SECOND;
    const NOW: u64 = EPOCH_MICROS + YEAR;

    #[test]
    fn a_later_restore_of_one_snapshot_exceeds_the_earlier_one() {
        for current in [5, first_revision(5, NOW).get(), 50_000_000_000_000] {
            let first = first_revision(current, NOW).get();
            assert!(first >= current + MIN_BUMP);
            assert!(first_revision(current, NOW + SECOND).get() >= first + 1000);
        }
        assert!(first_term(NOW + SECOND) > first_term(NOW));
    }

    #[test]
    fn monthly_restores_for_twenty_years_keep_14_digits() {
        let restore = |current, month| first_revision(current, NOW + month * (YEAR / 12)).get();
        assert!((0..240).fold(5, restore) < 10_u64.pow(14));
    }

    #[test]
    fn a_wrong_clock_still_raises_both_numbers_within_their_limits() {
        for now_micros in [0, u64::MAX] {
            assert!((MIN_BUMP + 5..10_u64.pow(14)).contains(&first_revision(5, now_micros).get()));
            // A member ignores a leap of 2^32 terms.
            assert!((MIN_TERM..1 << 31).contains(&first_term(now_micros)));
        }
    }
}
