//! Limits the bytes per second of a snapshot.

use std::num::NonZeroU64;
use std::time::{Duration, Instant};

/// The largest slice, in bytes. Small slices keep the flow even, and let a cancelled transfer stop
/// soon.
const MAX_SLICE_BYTES: usize = 64 << 10;

/// The smallest slice, in bytes, so that a slow flow does not cost a system call for each byte.
const MIN_SLICE_BYTES: usize = 1 << 10;

/// The minimum number of slices per second, as far as [`MIN_SLICE_BYTES`] allows.
const SLICES_PER_SECOND: u64 = 20;

/// The longest unused time that later slices make up for. At a high rate, a slice is due every few
/// microseconds, and the flow would otherwise lose the time of each write and each late wake-up.
const MAX_CREDIT: Duration = Duration::from_millis(10);

/// Limits the rate of a flow of bytes.
///
/// Invariant: in any span of time, at most the bytes pass that the rate allows for that span and
/// for [`MAX_CREDIT`], and one slice more.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    bytes_per_second: Option<NonZeroU64>,
    /// When the next slice may pass.
    next: Instant,
}

impl RateLimiter {
    /// Creates a limiter; `None` stands for no limit.
    pub(crate) fn new(bytes_per_second: Option<NonZeroU64>, now: Instant) -> Self {
        Self { bytes_per_second, next: now }
    }

    /// Sets the limit for the next slices.
    pub(crate) fn set(&mut self, bytes_per_second: Option<NonZeroU64>) {
        self.bytes_per_second = bytes_per_second;
    }

    /// Returns the size of a slice.
    pub(crate) fn slice_bytes(&self) -> usize {
        let Some(rate) = self.bytes_per_second else { return MAX_SLICE_BYTES };
        let slice = usize::try_from(rate.get() / SLICES_PER_SECOND).unwrap_or(usize::MAX);
        slice.clamp(MIN_SLICE_BYTES, MAX_SLICE_BYTES)
    }

    /// Returns how long to wait before the next slice.
    pub(crate) fn wait(&self, now: Instant) -> Duration {
        self.next.saturating_duration_since(now)
    }

    /// Records that a slice of `bytes` bytes passes.
    pub(crate) fn consume(&mut self, bytes: usize, now: Instant) {
        if let Some(rate) = self.bytes_per_second {
            let nanos = bytes as u128 * 1_000_000_000 / u128::from(rate.get());
            let takes = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
            let earliest = now.checked_sub(MAX_CREDIT).unwrap_or(now);
            self.next = self.next.max(earliest) + takes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// How many bytes go within `span`, of a flow that always has more.
    fn bytes_in(rate: Option<u64>, span: Duration) -> usize {
        let start = Instant::now();
        let mut limiter = RateLimiter::new(rate.and_then(NonZeroU64::new), start);
        let mut now = start;
        let mut bytes = 0;
        while now < start + span && bytes < 1 << 30 {
            limiter.consume(limiter.slice_bytes(), now);
            bytes += limiter.slice_bytes();
            now += limiter.wait(now);
        }
        bytes
    }

    #[test]
    fn no_more_goes_than_the_rate_allows_and_a_slice() {
        for rate in [1 << 10, 100_000, MIB, 64 * MIB] {
            let bytes = bytes_in(Some(rate), Duration::from_secs(10)) as u64;
            assert!(bytes <= 10 * rate + MAX_SLICE_BYTES as u64, "{bytes} at {rate}");
            assert!(bytes + MAX_SLICE_BYTES as u64 >= 10 * rate, "{bytes} at {rate}");
        }
        assert_eq!(bytes_in(None, Duration::from_secs(10)), 1 << 30, "no limit");
    }

    #[test]
    fn late_wake_ups_do_not_lower_the_rate() {
        let start = Instant::now();
        let mut limiter = RateLimiter::new(NonZeroU64::new(512 * MIB), start);
        let mut now = start;
        for _ in 0..512 * 16 {
            limiter.consume(MAX_SLICE_BYTES, now);
            if !limiter.wait(now).is_zero() {
                now += limiter.wait(now) + Duration::from_millis(1);
            }
        }
        assert!(now - start < Duration::from_millis(1010), "{:?}", now - start);
    }

    #[test]
    fn what_was_not_used_is_not_saved_up() {
        let start = Instant::now();
        let mut limiter = RateLimiter::new(NonZeroU64::new(MIB), start);
        let later = start + Duration::from_hours(1);
        limiter.consume(limiter.slice_bytes(), later);
        assert!(limiter.wait(later) > Duration::ZERO);
    }
}
