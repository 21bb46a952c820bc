//! [`ExtraLog`]: how much of the log is worth keeping for a member that is down.
//!
//! A member that returns gets the entries that it has missed, or else the whole state. The entries
//! are cheaper while they are smaller than the state. Every member keeps them, because any member
//! may lead by then.

/// The log takes at most this part of the free space. The history and the next snapshot need that
/// space more.
const FREE_SPACE_DIVISOR: u64 = 4;

/// The size changes in these steps, so that the event loop rarely needs a notice.
const STEP_BYTES: u64 = 1 << 20;

/// The log that is kept beyond `log-keep-entries`.
#[derive(Debug, Default)]
pub(super) struct ExtraLog {
    /// False if the operator has chosen a number of entries, or the cluster has no other member.
    pub(super) is_enabled: bool,
    pub(super) bytes: Option<u64>,
}

impl ExtraLog {
    /// Updates the size, and returns whether it has changed.
    pub(super) fn update(&mut self, state_bytes: u64, free_bytes: u64) -> bool {
        let steps = state_bytes.min(free_bytes / FREE_SPACE_DIVISOR) / STEP_BYTES;
        let bytes = (self.is_enabled && steps > 0).then_some(steps * STEP_BYTES);

        std::mem::replace(&mut self.bytes, bytes) != bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_log_follows_the_state_until_space_is_short() {
        let mut log = ExtraLog { is_enabled: true, bytes: None };

        assert!(log.update(100 * MIB, u64::MAX));
        assert_eq!(log.bytes, Some(100 * MIB));
        assert!(!log.update(100 * MIB + 5000, 400 * MIB));

        assert!(log.update(100 * MIB, 80 * MIB));
        assert_eq!(log.bytes, Some(20 * MIB));
        assert!(log.update(100 * MIB, MIB));
        assert_eq!(log.bytes, None);
    }
}
