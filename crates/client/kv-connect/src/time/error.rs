//! [`TimeError`]: why a text names no single moment.

use jiff::civil::{Date, DateTime};
use jiff::tz::Offset;

const EXAMPLES: &str = "expected a time such as '2026-12-26 14:05', 'yesterday 14:05', \
                        '2026-12-26T13:05:00Z' or '10m ago'";

/// Each message says what to write instead.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TimeError {
    #[error("{EXAMPLES}")]
    Syntax,

    #[error("the time of day is missing: {EXAMPLES}")]
    NoTimeOfDay,

    #[error("the unit is missing: write {0}m, {0}h or {0}d")]
    NoUnit(String),

    #[error("expected seconds since 1970, as in @1798290300")]
    UnixSeconds,

    /// A field is out of range, as in February 30.
    #[error("{0}")]
    Invalid(String),

    #[error("{0} is a {weekday}: correct the date or the weekday", weekday = .0.strftime("%A"))]
    WrongWeekday(Date),

    #[error("today is {here} on this machine, but {there} in that time zone: write the date")]
    AmbiguousDay { here: Date, there: Date },

    #[error(
        "the time zone {0} is ambiguous: write an offset such as +01:00, or a name such as \
         Europe/Berlin"
    )]
    AmbiguousZone(String),

    #[error("the offset contradicts the time zone: write only one of them")]
    TwoZones,

    #[error("the time zone {0:?} is unknown on this machine: write an offset such as +01:00")]
    UnknownZone(String),

    #[error(
        "the time zone {0:?} from TZ is unknown on this machine: install tzdata, or unset TZ and \
         write times with their offset"
    )]
    UnknownTz(String),

    #[error(
        "{local} is skipped or repeated in {zone}, because the clocks change then: add the offset, \
         as in '{local}{before}' or '{local}{after}'"
    )]
    ClockChange { local: DateTime, zone: String, before: Offset, after: Offset },
}

impl From<jiff::Error> for TimeError {
    fn from(error: jiff::Error) -> Self {
        Self::Invalid(error.to_string())
    }
}
