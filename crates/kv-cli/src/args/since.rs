//! [`Since`]: the value of `--since`, which is a duration or a time.

use std::time::Duration;

use kv_connect::time::{Zone, now_millis};
use kv_connect::{ambiguity, duration};

use crate::output;

/// A moment in the past.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Since {
    Ago(Duration),
    /// A duration in the form `01:30:00`. It looks like a time of day, but 0.2.0 reads it this way.
    AgoWithColons(Duration),
    At {
        unix_millis: u64,
    },
}

impl Since {
    /// Parses a duration, or else a time in the local zone. A bare number means milliseconds.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        match duration(text) {
            Ok(ago) if text.contains(':') => return Ok(Self::AgoWithColons(ago)),
            Ok(ago) => return Ok(Self::Ago(ago)),
            // A duration of zero is rejected as such, and not tried as a time.
            Err(why) if flags::duration(text).is_ok() => return Err(why),
            Err(_) => {}
        }

        let now = now_millis();
        let zone = Zone::of_system().map_err(|why| why.to_string())?;
        let unix_millis = zone.parse(text, now).map_err(|why| why.to_string())?;
        if unix_millis > now {
            return Err(format!("{} is in the future: check the date", zone.text(unix_millis)));
        }
        Ok(Self::At { unix_millis })
    }

    /// As [`parse`](Self::parse), but rejects a bare number, which is more likely a revision.
    pub(crate) fn parse_with_unit(text: &str) -> Result<Self, String> {
        if text.parse::<u64>().is_ok() {
            return Err("expected a duration with its unit, such as 10m, or a time".into());
        }
        Self::parse(text)
    }

    /// Returns how long ago the moment is now.
    pub(crate) fn elapsed(self) -> Duration {
        match self {
            Self::Ago(ago) | Self::AgoWithColons(ago) => ago,
            Self::At { unix_millis } => {
                Duration::from_millis(now_millis().saturating_sub(unix_millis))
            }
        }
    }

    pub(crate) fn unix_millis(self) -> u64 {
        match self {
            Self::Ago(ago) | Self::AgoWithColons(ago) => {
                now_millis().saturating_sub(ago.as_millis().try_into().unwrap_or(u64::MAX))
            }
            Self::At { unix_millis } => unix_millis,
        }
    }

    /// Fails at a terminal for a duration that is also a time of day.
    pub(crate) fn expect_unambiguous(self) -> Result<(), String> {
        let Self::AgoWithColons(ago) = self else { return Ok(()) };
        let hours = ago.as_secs() / 3600;
        let minutes = ago.as_secs() / 60 % 60;
        let seconds = ago.as_secs() % 60;
        if hours >= 24 {
            return Ok(());
        }

        let clock = format!("{hours:02}:{minutes:02}:{seconds:02}");
        let readings = [
            (format!("'today {clock}'"), "the time of day"),
            (format!("{hours}h{minutes}m{seconds}s"), "the duration"),
        ];
        ambiguity::reject(&format!("--since {clock}"), readings)
    }

    pub(crate) fn warn_if_misleading(self) {
        if matches!(self, Self::AgoWithColons(_)) {
            output::warn(
                "--since HH:MM:SS is a duration: for a time of day, write 'today HH:MM:SS'",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_keep_their_meaning_beside_times() {
        assert_eq!(Since::parse("500"), Ok(Since::Ago(Duration::from_millis(500))));
        assert_eq!(Since::parse("01:30:00"), Ok(Since::AgoWithColons(Duration::from_mins(90))));
        assert_eq!(Since::parse("1970-01-01 0:01 UTC"), Ok(Since::At { unix_millis: 60_000 }));
    }
}
