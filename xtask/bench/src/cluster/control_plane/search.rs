//! The search for the highest rate that a cluster sustains.

use xtask::failure::Failure;

/// A cluster that fails at this rate is broken, not slow.
const MIN_RATE: u32 = 20;

/// Low enough that the steps also show the delays of a cluster without load.
const FIRST_RATE: u32 = 125;

/// Doubles the rate until a step fails, and then bisects. Returns a rate that has passed and is
/// within a tenth of one that has failed, or zero.
pub(super) fn highest_rate(
    mut sustains: impl FnMut(u32) -> Result<bool, Failure>,
) -> Result<u32, Failure> {
    let mut passed = 0;
    let mut failed = None;

    loop {
        let rate = match failed {
            None => FIRST_RATE.max(passed * 2),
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
    fn the_result_is_just_below_the_capacity() {
        for capacity in (20..10_000).chain([0]) {
            let found = highest_rate(|rate| Ok(rate <= capacity)).unwrap();
            assert!((found..=found + found / 10).contains(&capacity), "{found} of {capacity}");
        }
    }
}
