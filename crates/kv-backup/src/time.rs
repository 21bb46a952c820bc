//! Times as people type and read them. Everywhere else, a time is in milliseconds since 1970.

use std::env;
use std::time::SystemTime;

use jiff::civil::{DateTime, Time};
use jiff::fmt::temporal::Pieces;
use jiff::tz::AmbiguousOffset::{Fold, Gap};
use jiff::tz::TimeZone;
use jiff::{Timestamp, Zoned};

use crate::failure::Failure;

const EXAMPLES: &str = "expected a time such as '2026-12-26 14:05', '14:05:30', \
                        '2026-12-26T13:05:00Z' or '10m ago'";

pub(crate) fn now_millis() -> u64 {
    let since = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    since.as_millis().try_into().unwrap_or(u64::MAX)
}

/// The time zone of this machine.
#[derive(Clone, Debug)]
pub(crate) struct Zone(TimeZone);

impl Zone {
    /// A machine without a zone has UTC. A `TZ` that is unknown is an error, because a restore
    /// would be hours off.
    pub(crate) fn of_system() -> Result<Self, Failure> {
        match (TimeZone::try_system(), env::var("TZ")) {
            (Ok(zone), _) if !zone.is_unknown() => Ok(Self(zone)),
            (_, Ok(name)) if !matches!(&*name, "" | "UTC") => Err(Failure::usage(format!(
                "the time zone {name:?} from TZ is unknown on this machine: install tzdata, or \
                 unset TZ and write times with their offset"
            ))),
            _ => Ok(Self::utc()),
        }
    }

    pub(crate) fn utc() -> Self {
        Self(TimeZone::UTC)
    }

    pub(crate) fn name(&self) -> &str {
        self.0.iana_name().unwrap_or("the local time zone")
    }

    /// Formats a time so that [`parse`](Self::parse) reads it exactly, in any zone.
    pub(crate) fn text(&self, millis: u64) -> String {
        self.at(millis).strftime("%Y-%m-%d %H:%M:%S%.3f%:z").to_string()
    }

    fn at(&self, millis: u64) -> Zoned {
        timestamp(millis).to_zoned(self.0.clone())
    }

    /// Parses the value of `--at`. A time of day without a date is one of today.
    pub(crate) fn parse(&self, text: &str, now_millis: u64) -> Result<u64, String> {
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        if let Some(duration) = ["ago", "Ago", "AGO"].iter().find_map(|it| text.strip_suffix(it)) {
            let millis = duration_with_unit(duration.trim())?.as_millis();
            return Ok(now_millis.saturating_sub(millis.try_into().unwrap_or(u64::MAX)));
        }
        let text = text.replace(" +", "+").replace(" -", "-").replace(" Z", "Z");
        let text = text.strip_suffix("UTC").map_or(text.clone(), |it| format!("{}Z", it.trim()));
        let (zone, civil) = (self.0.clone(), self.civil(&text, now_millis)?);
        let time = match civil {
            Typed::Exact(time) => time,
            Typed::Local(local) => {
                let time = zone.to_ambiguous_timestamp(local);
                if let Gap { before, after } | Fold { before, after } = time.offset() {
                    return Err(format!(
                        "{local} is skipped or repeated in {}, because the clocks change then: \
                         add the offset, as in '{local}{before}' or '{local}{after}'",
                        self.name()
                    ));
                }
                time.unambiguous().map_err(|why| why.to_string())?
            }
        };
        Ok(time.as_millisecond().try_into().unwrap_or(0))
    }

    fn civil(&self, text: &str, now_millis: u64) -> Result<Typed, String> {
        let zero = if text.find(':') == Some(1) { "0" } else { "" };
        let today = format!("{} {zero}{text}", self.at(now_millis).date());
        // Without a colon, "2026" would pass for 20:26.
        let is_of_today = matches!(text.find(':'), Some(1 | 2));
        let text = if is_of_today { &today } else { text };
        let pieces = Pieces::parse(text).map_err(|_| EXAMPLES)?;
        let time: Time = pieces.time().ok_or(format!("the time of day is missing: {EXAMPLES}"))?;
        if pieces.time_zone_annotation().is_some() {
            let zoned = text.parse::<Zoned>().map_err(|why| why.to_string())?;
            return Ok(Typed::Exact(zoned.timestamp()));
        }
        match pieces.offset() {
            Some(_) => text.parse().map(Typed::Exact).map_err(|_| EXAMPLES.into()),
            None => Ok(Typed::Local(pieces.date().to_datetime(time))),
        }
    }
}

enum Typed {
    Exact(Timestamp),
    Local(DateTime),
}

/// Formats a time as RFC 3339, for JSON.
pub(crate) fn rfc_3339(millis: u64) -> String {
    format!("{:.3}", timestamp(millis))
}

fn timestamp(millis: u64) -> Timestamp {
    let time = millis.try_into().ok().and_then(|it| Timestamp::from_millisecond(it).ok());
    time.unwrap_or(Timestamp::MAX)
}

/// Parses a duration. Elsewhere a bare number means milliseconds, but `--keep 7` must not.
pub(crate) fn duration_with_unit(text: &str) -> Result<std::time::Duration, String> {
    if text.trim().parse::<f64>().is_ok() {
        return Err(format!("the unit is missing: write {text}m, {text}h or {text}d"));
    }
    kv_connect::duration(text.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-12-26 13:15 UTC.
    const NOW: u64 = 1_798_290_900_000;

    fn central_europe() -> Zone {
        Zone(TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap())
    }

    #[test]
    fn every_way_to_write_a_moment_gives_the_same_time() {
        let (zone, moment) = (central_europe(), NOW - 600_000);
        assert_eq!(zone.text(moment), "2026-12-26 14:05:00.000+01:00");
        for text in [
            "2026-12-26 14:05",
            " 2026-12-26  14:05:00 ",
            "2026-12-26T14:05",
            "14:05",
            "13:05Z",
            "2026-12-26T14:05:00+01",
            "8:05-05:00",
            "2026-12-26T13:05:00Z",
            "2026-12-26 13:05 UTC",
            "2026-12-26 08:05 -05:00",
            "2026-12-26 14:05:00 +0100",
            "10m ago",
            "10 minutes ago",
            &zone.text(moment),
        ] {
            assert_eq!(zone.parse(text, NOW), Ok(moment), "{text}");
        }
    }

    #[test]
    fn a_time_that_could_mean_two_moments_is_rejected() {
        for (text, part) in [
            ("2026-10-25 02:30", "02:30:00+02' or '2026-10-25T02:30:00+01'"),
            ("2026-03-29 02:30", "add the offset"),
            ("2026-12-26", "time of day is missing"),
            ("10 ago", "unit is missing"),
            ("1M ago", "expected a duration"),
            ("10m", "'10m ago'"),
            ("2026", "expected a time"),
            ("2026-12-26 14:05 CET", "expected a time"),
            ("26.12.2026 14:05", "expected a time"),
        ] {
            let error = central_europe().parse(text, NOW).unwrap_err();
            assert!(error.contains(part), "{text}: {error}");
        }
    }
}
