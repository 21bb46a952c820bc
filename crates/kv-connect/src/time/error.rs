//! [`TimeError`]: why a text names no single moment.

use std::fmt;

use jiff::civil::{Date, DateTime};
use jiff::tz::Offset;

const EXAMPLES: &str = "expected a time such as '2026-12-26 14:05', 'yesterday 14:05', \
                        '2026-12-26T13:05:00Z' or '10m ago'";

/// Each message says what to write instead.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TimeError {
    Syntax,
    NoTimeOfDay,
    NoUnit(String),
    UnixSeconds,
    /// A field is out of range, as in February 30.
    Invalid(String),
    WrongWeekday(Date),
    /// `today` is another date in the written zone than on this machine.
    AmbiguousDay {
        here: Date,
        there: Date,
    },
    AmbiguousZone(String),
    TwoZones,
    UnknownZone(String),
    UnknownTz(String),
    ClockChange {
        local: DateTime,
        zone: String,
        before: Offset,
        after: Offset,
    },
}

impl fmt::Display for TimeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Syntax => f.write_str(EXAMPLES),
            Self::NoTimeOfDay => write!(f, "the time of day is missing: {EXAMPLES}"),
            Self::NoUnit(number) => {
                write!(f, "the unit is missing: write {number}m, {number}h or {number}d")
            }
            Self::UnixSeconds => f.write_str("expected seconds since 1970, as in @1798290300"),
            Self::Invalid(why) => f.write_str(why),
            Self::WrongWeekday(date) => {
                write!(f, "{date} is a {}: correct the date or the weekday", date.strftime("%A"))
            }
            Self::AmbiguousDay { here, there } => write!(
                f,
                "today is {here} on this machine, but {there} in that time zone: write the date"
            ),
            Self::AmbiguousZone(name) => write!(
                f,
                "the time zone {name} is ambiguous: write an offset such as +01:00, or a name such \
                 as Europe/Berlin"
            ),
            Self::TwoZones => {
                f.write_str("the offset contradicts the time zone: write only one of them")
            }
            Self::UnknownZone(name) => write!(
                f,
                "the time zone {name:?} is unknown on this machine: write an offset such as +01:00"
            ),
            Self::UnknownTz(name) => write!(
                f,
                "the time zone {name:?} from TZ is unknown on this machine: install tzdata, or \
                 unset TZ and write times with their offset"
            ),
            Self::ClockChange { local, zone, before, after } => write!(
                f,
                "{local} is skipped or repeated in {zone}, because the clocks change then: add the \
                 offset, as in '{local}{before}' or '{local}{after}'"
            ),
        }
    }
}

impl std::error::Error for TimeError {}

impl From<jiff::Error> for TimeError {
    fn from(error: jiff::Error) -> Self {
        Self::Invalid(error.to_string())
    }
}
