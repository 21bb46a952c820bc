//! [`Ticker`]: decides when a leader proposes a tick for the results of a typed state.

use std::time::Duration;

use raft_core::Time;

use crate::typed_hooks::{Pressure, TICK_INTERVAL};

#[derive(Debug, Default)]
pub(super) struct Ticker {
    /// What this node's table needs.
    pub(super) pressure: Pressure,
    /// A typed command is about to be proposed. An idle cluster writes no ticks.
    pub(super) has_command: bool,
    /// When this leader's last tick was proposed, or else its term began.
    last_at: Option<Time>,
    last_pressure: Option<Pressure>,
}

impl Ticker {
    /// Starts again, because other leaders have counted the time since this node's last term.
    pub(super) fn on_elected(&mut self) {
        *self = Self { pressure: self.pressure, ..Self::default() };
    }

    /// Returns the elapsed time and the pressure, if a tick is due.
    pub(super) fn due(&mut self, now: Time) -> Option<(Duration, Pressure)> {
        let elapsed = now.since(*self.last_at.get_or_insert(now));
        let has_pressure = [self.pressure, self.last_pressure.unwrap_or_default()]
            .iter()
            .any(|pressure| *pressure != Pressure::default());
        let is_wanted = std::mem::take(&mut self.has_command) || has_pressure;
        let has_news = elapsed >= TICK_INTERVAL || self.last_pressure != Some(self.pressure);
        (is_wanted && has_news).then(|| {
            self.last_at = Some(now);
            self.last_pressure = Some(self.pressure);
            (elapsed, self.pressure)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn due(ticker: &mut Ticker, millis: u64, has_command: bool) -> Option<u128> {
        ticker.has_command = has_command;
        ticker.due(Time::ZERO + Duration::from_millis(millis)).map(|it| it.0.as_millis())
    }

    #[test]
    fn ticks_precede_commands_and_count_only_the_time_of_this_term() {
        let mut ticker = Ticker::default();
        let steps = [(500, false), (9000, false), (9500, true), (9600, true), (10_500, true)];
        let ticks = steps.map(|(millis, has_command)| due(&mut ticker, millis, has_command));
        assert_eq!(ticks, [None, None, Some(9000), None, Some(1000)]);
        ticker.on_elected();
        assert_eq!(due(&mut ticker, 99_000, true), Some(0));
    }

    #[test]
    fn a_full_table_gets_ticks_without_commands_until_it_has_space() {
        let pressure = Pressure { forget: 0, is_full: true };
        let mut ticker = Ticker { pressure, ..Ticker::default() };
        assert_eq!([0, 1, 1000].map(|at| due(&mut ticker, at, false)), [Some(0), None, Some(1000)]);
        ticker.pressure = Pressure::default();
        assert_eq!([1001, 9000].map(|at| due(&mut ticker, at, false)), [Some(1), None]);
    }
}
