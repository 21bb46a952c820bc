//! [`Since`]: the value of `--since`, which is a duration or a time.

use std::time::Duration;

use kv_connect::duration;
use kv_connect::time::{Zone, now_millis};

/// A moment in the past.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Since {
    Ago(Duration),
    At { unix_millis: u64 },
}

impl Since {
    /// Parses a duration, or else a time in the local zone.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        // A bare number is more likely a revision than milliseconds.
        if text.parse::<u64>().is_ok() {
            return Err("expected a duration with its unit, such as 10m, or a time".into());
        }

        match duration(text) {
            Ok(ago) if text.contains(':') && ago < Duration::from_hours(24) => {
                return Err(describe_readings(ago));
            }
            Ok(ago) => return Ok(Self::Ago(ago)),
            // A duration of zero is rejected as such, and not tried as a time.
            Err(why) if units::duration(text).is_ok() => return Err(why),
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

    /// Returns how long ago the moment is now.
    pub(crate) fn elapsed(self) -> Duration {
        match self {
            Self::Ago(ago) => ago,
            Self::At { unix_millis } => {
                Duration::from_millis(now_millis().saturating_sub(unix_millis))
            }
        }
    }

    pub(crate) fn unix_millis(self) -> u64 {
        match self {
            Self::Ago(ago) => {
                now_millis().saturating_sub(ago.as_millis().try_into().unwrap_or(u64::MAX))
            }
            Self::At { unix_millis } => unix_millis,
        }
    }
}

/// Explains both meanings of a text such as `14:05:30`. The wrong one would revert other changes.
fn describe_readings(ago: Duration) -> String {
    let hours = ago.as_secs() / 3600;
    let minutes = ago.as_secs() / 60 % 60;
    let seconds = ago.as_secs() % 60;
    format!(
        "this is ambiguous: write 'today {hours:02}:{minutes:02}:{seconds:02}' for the time of \
         day, or {hours}h{minutes}m{seconds}s for the duration"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_keep_their_meaning_beside_times() {
        assert_eq!(Since::parse("500ms"), Ok(Since::Ago(Duration::from_millis(500))));
        assert_eq!(Since::parse("36:00:00"), Ok(Since::Ago(Duration::from_hours(36))));
        assert_eq!(Since::parse("1970-01-01 0:01 UTC"), Ok(Since::At { unix_millis: 60_000 }));
    }
}
