//! The search for the highest rate that a cluster sustains.

use xtask::failure::Failure;

/// A cluster that fails at this rate is broken, not slow.
const MIN_RATE: u32 = 20;

/// Starts from the known result at `first`, doubles the rate until a step fails, and then bisects.
/// Returns a rate that has passed and is within a tenth of one that has failed, or zero.
pub(super) fn highest_rate(
    first: u32,
    first_passed: bool,
    mut sustains: impl FnMut(u32) -> Result<bool, Failure>,
) -> Result<u32, Failure> {
    let mut passed = if first_passed { first } else { 0 };
    let mut failed = (!first_passed).then_some(first);

    loop {
        let rate = match failed {
            None => passed * 2,
            Some(failed) if failed <= MIN_RATE.max(passed + passed / 10) => return Ok(passed),
            Some(failed) => passed.midpoint(failed),
        };

        if sustains(rate)? {
            passed = rate;
        } else {
            failed = Some(rate);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_result_is_just_below_the_capacity_wherever_the_search_starts() {
        for capacity in (20..10_000).chain([0]) {
            let found = highest_rate(667, capacity >= 667, |rate| Ok(rate <= capacity)).unwrap();
            assert!((found..=found + found / 10).contains(&capacity), "{found} of {capacity}");
        }
    }
}
