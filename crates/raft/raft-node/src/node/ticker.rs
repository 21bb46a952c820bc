//! [`Ticker`]: decides when a leader proposes a tick for the results of a typed state.
//!
//! A [`TypedState`](crate::TypedState) keeps a table of idempotency keys and their results. A tick
//! is a log entry that tells all nodes how much time has passed, so that they expire the same keys.

use std::time::Duration;

use raft_core::Time;

use crate::state::typed_hooks::TICK_INTERVAL;

#[derive(Debug, Default)]
pub(super) struct Ticker {
    /// Whether this node's table has no space for new keys.
    pub(super) is_full: bool,
    /// A typed command is about to be proposed. An idle cluster writes no ticks.
    pub(super) has_command: bool,
    /// When this leader's last tick was proposed. The time before its first tick does not count:
    /// keys from before the first tick of the log would suddenly age by all of it.
    last_at: Option<Time>,
    /// Whether the last tick has said that the table is full.
    was_full: Option<bool>,
}

impl Ticker {
    /// Starts again, because other leaders have counted the time since this node's last term.
    pub(super) fn on_elected(&mut self) {
        *self = Self { is_full: self.is_full, ..Self::default() };
    }

    /// Returns the elapsed time and whether the table is full, if a tick is due.
    pub(super) fn due(&mut self, now: Time) -> Option<(Duration, bool)> {
        let elapsed = now.since(self.last_at.unwrap_or(now));
        let has_command = std::mem::take(&mut self.has_command);
        let is_wanted = has_command || self.is_full || self.was_full == Some(true);
        let has_news = elapsed >= TICK_INTERVAL || self.was_full != Some(self.is_full);
        if !(is_wanted && has_news) {
            return None;
        }

        self.last_at = Some(now);
        self.was_full = Some(self.is_full);
        Some((elapsed, self.is_full))
    }
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};

    use super::*;
    use crate::{StateMachine, Typed, TypedState};

    fn due(ticker: &mut Ticker, millis: u64, has_command: bool) -> Option<u128> {
        ticker.has_command = has_command;
        ticker.due(Time::ZERO + Duration::from_millis(millis)).map(|it| it.0.as_millis())
    }

    #[test]
    fn ticks_precede_commands_and_count_only_the_time_since_the_first_of_this_term() {
        let mut ticker = Ticker::default();
        let steps = [(500, false), (9000, false), (9500, true), (9600, true), (10_500, true)];
        let ticks = steps.map(|(millis, has_command)| due(&mut ticker, millis, has_command));
        assert_eq!(ticks, [None, None, Some(0), None, Some(1000)]);
        ticker.on_elected();
        assert_eq!(due(&mut ticker, 99_000, true), Some(0));
    }

    #[derive(Serialize, Deserialize)]
    struct Count(u64);

    impl TypedState for Count {
        type Command = ();
        type Output = u64;
        const REMEMBERED_KEYS: usize = 1;

        fn apply(&mut self, (): ()) -> u64 {
            self.0 += 1;
            self.0
        }
    }

    #[test]
    fn a_key_from_just_before_the_first_tick_is_young() {
        let command = |key| Typed::<Count>::encode(Some(key), &()).unwrap();
        let tick = Typed::<Count>::TYPED.unwrap().tick;
        let mut count = Typed::new(Count(0));

        // The log has a key without a tick before it, and this leader is idle for an hour.
        let mut ticker = Ticker::default();
        assert_eq!(ticker.due(Time::ZERO), None);
        assert_eq!(count.apply(&command("first")), Ok(1));

        for (second, key, expected) in [(3600, "second", 2), (3601, "first", 1)] {
            ticker.has_command = true;
            let (elapsed, is_full) = ticker.due(Time::ZERO + Duration::from_secs(second)).unwrap();
            _ = count.apply(&tick(elapsed, is_full).unwrap());
            assert_eq!(count.apply(&command(key)), Ok(expected));
        }
    }

    #[test]
    fn a_full_table_gets_ticks_without_commands_until_it_has_space() {
        let mut ticker = Ticker { is_full: true, ..Ticker::default() };
        assert_eq!([0, 1, 1000].map(|at| due(&mut ticker, at, false)), [Some(0), None, Some(1000)]);
        ticker.is_full = false;
        assert_eq!([1001, 9000].map(|at| due(&mut ticker, at, false)), [Some(1), None]);
    }
}
