//! Times as people type and read them. Everywhere else, a time is in milliseconds since 1970.
//!
//! `fields` splits a text into a day, a time of day and a zone, and [`Zone`] finds the moment that
//! they name. A text that could name two moments is an error, because a restore would be hours off.
//!
//! What the parser does not do: it reads no other language than English, and no numeric date such
//! as 01/02/2026, whose order depends on the country.
//!
//! `UTC+2` is ambiguous, because it has the opposite sign in `TZ`. An abbreviation such as `CST` is
//! ambiguous unless this machine's zone uses it at that time.

mod error;
mod fields;
#[cfg(test)]
mod tests;

use std::env;
use std::time::SystemTime;

use jiff::Timestamp;
use jiff::civil::{Date, DateTime};
use jiff::tz::AmbiguousOffset::{Fold, Gap, Unambiguous};
use jiff::tz::TimeZone;

pub use self::error::TimeError;
use self::fields::{Day, Fields, WrittenZone};

/// Returns the time of this machine's clock.
pub fn now_millis() -> u64 {
    let since = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    since.as_millis().try_into().unwrap_or(u64::MAX)
}

/// Formats a time as RFC 3339, for JSON.
pub fn rfc_3339(millis: u64) -> String {
    format!("{:.3}", timestamp(millis))
}

/// The time zone in which the user reads and types times.
#[derive(Clone, Debug)]
pub struct Zone(TimeZone);

impl Zone {
    /// Returns the zone of this machine, or UTC if it has none. An unknown `TZ` is an error.
    pub fn of_system() -> Result<Self, TimeError> {
        match (TimeZone::try_system(), env::var("TZ")) {
            (Ok(zone), _) if !zone.is_unknown() => Ok(Self(zone)),
            (_, Ok(name)) if !matches!(&*name, "" | "UTC") => Err(TimeError::UnknownTz(name)),
            _ => Ok(Self::utc()),
        }
    }

    pub fn utc() -> Self {
        Self(TimeZone::UTC)
    }

    pub fn name(&self) -> &str {
        self.0.iana_name().unwrap_or("the local time zone")
    }

    /// Formats a time so that [`parse`](Self::parse) reads it exactly, in any zone.
    pub fn text(&self, millis: u64) -> String {
        let time = timestamp(millis).to_zoned_datetime(self.0.clone());
        time.strftime("%Y-%m-%d %H:%M:%S%.3f%:z").to_string()
    }

    /// Parses a moment. A time before 1970 becomes 0.
    pub fn parse(&self, text: &str, now_millis: u64) -> Result<u64, TimeError> {
        let text = text.trim();
        if let Some(age_millis) = age_millis(text)? {
            return Ok(now_millis.saturating_sub(age_millis));
        }

        let time = match text.strip_prefix('@') {
            Some(seconds) => unix_time(seconds).ok_or(TimeError::UnixSeconds)?,
            None => self.resolve(&Fields::parse(text)?, timestamp(now_millis))?,
        };
        Ok(time.as_millisecond().try_into().unwrap_or(0))
    }

    fn resolve(&self, fields: &Fields, now: Timestamp) -> Result<Timestamp, TimeError> {
        let zone = match (&fields.zone, fields.offset) {
            (Some(WrittenZone::Exact(zone)), _) => zone.clone(),
            (_, Some(offset)) => offset.to_time_zone(),
            (_, None) => self.0.clone(),
        };
        let local = self.date(fields.day, &zone, now)?.to_datetime(fields.time);

        match (&fields.zone, fields.offset) {
            (_, Some(offset)) => {
                let time = offset.to_timestamp(local)?;
                (zone.to_offset(time) == offset).then_some(time).ok_or(TimeError::TwoZones)
            }
            (Some(WrittenZone::Abbreviation(name)), None) => self.abbreviated(local, name),
            (_, None) => Self(zone).unambiguous(local),
        }
    }

    /// Returns the date of a time of day in the zone `written`.
    fn date(&self, day: Day, written: &TimeZone, now: Timestamp) -> Result<Date, TimeError> {
        let today = written.to_datetime(now).date();
        let local_today = self.0.to_datetime(now).date();

        match day {
            Day::Date(date) => Ok(date),
            Day::Today | Day::Yesterday if today != local_today => {
                Err(TimeError::AmbiguousDay { here: local_today, there: today })
            }
            Day::Omitted | Day::Today => Ok(today),
            Day::Yesterday => Ok(today.yesterday()?),
        }
    }

    fn unambiguous(&self, local: DateTime) -> Result<Timestamp, TimeError> {
        match self.0.to_ambiguous_timestamp(local).offset() {
            Unambiguous { offset } => Ok(offset.to_timestamp(local)?),
            Gap { before, after } | Fold { before, after } => {
                Err(TimeError::ClockChange { local, zone: self.name().into(), before, after })
            }
        }
    }

    /// Several zones share an abbreviation such as CST or IST. So an abbreviation is valid only if
    /// `date` would have printed it on this machine at that time.
    fn abbreviated(&self, local: DateTime, name: &str) -> Result<Timestamp, TimeError> {
        let candidates = self.0.to_ambiguous_timestamp(local);
        let mut times = vec![candidates.earlier()?, candidates.later()?];
        times.dedup();
        times.retain(|&time| {
            self.0.to_datetime(time) == local
                && self.0.to_offset_info(time).abbreviation().eq_ignore_ascii_case(name)
        });

        match times[..] {
            [time] => Ok(time),
            _ => Err(TimeError::AmbiguousZone(name.into())),
        }
    }
}

/// Parses `10m ago`, or `10m` as in the column AGE of `kubectl`. Returns `None` for other forms.
fn age_millis(text: &str) -> Result<Option<u64>, TimeError> {
    let before_ago = ["ago", "Ago", "AGO"].iter().find_map(|ago| text.strip_suffix(ago));
    // The names of zones such as America/Chicago end in the same letters.
    let before_ago = before_ago.filter(|_| !text.contains('/')).map(str::trim);
    let is_number = before_ago.unwrap_or(text).parse::<f64>().is_ok();

    let age = match before_ago {
        Some(number) if is_number => return Err(TimeError::NoUnit(number.into())),
        Some(age) => Some(crate::duration(age).map_err(TimeError::Invalid)?),
        // The duration parser would accept 2026 as milliseconds, and 14:05:30 as 14 hours.
        None if is_number || text.contains(':') => None,
        None => crate::duration(text).ok(),
    };
    Ok(age.map(|age| age.as_millis().try_into().unwrap_or(u64::MAX)))
}

fn unix_time(seconds: &str) -> Option<Timestamp> {
    let is_decimal = seconds.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    let since_1970 = format!("{seconds}s").parse().ok().filter(|_| is_decimal)?;
    Timestamp::from_duration(since_1970).ok()
}

fn timestamp(millis: u64) -> Timestamp {
    let time = millis.try_into().ok().and_then(|millis| Timestamp::from_millisecond(millis).ok());
    time.unwrap_or(Timestamp::MAX)
}
