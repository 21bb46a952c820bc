//! [`Fields`]: the day, the time of day and the zone, as a text has them.
//!
//! The order of the words in the output of `date` depends on the locale, so each word is recognized
//! by its form. An unknown word and a repeated field are errors.

use jiff::civil::{Date, Time, Weekday};
use jiff::fmt::strtime::{self, Meridiem};
use jiff::fmt::temporal::{DateTimeParser, Pieces, PiecesOffset};
use jiff::tz::{Offset, TimeZone};

use super::TimeError;

pub(super) struct Fields {
    pub(super) day: Day,
    pub(super) time: Time,
    pub(super) offset: Option<Offset>,
    pub(super) zone: Option<WrittenZone>,
}

#[derive(Clone, Copy)]
pub(super) enum Day {
    Omitted,
    Today,
    Yesterday,
    Date(Date),
}

pub(super) enum WrittenZone {
    /// UTC, or a name such as Europe/Berlin.
    Exact(TimeZone),
    Abbreviation(String),
}

impl Fields {
    pub(super) fn parse(text: &str) -> Result<Self, TimeError> {
        let words: Vec<_> = text.split_whitespace().collect();
        if let Ok(pieces) = Pieces::parse(&without_space_before_offset(&words.join(" "))) {
            return Self::from_iso_8601(&pieces);
        }

        let mut found = Words::default();
        for word in words {
            found.add(word.trim_end_matches(','))?;
        }
        Ok(Self { day: found.day()?, time: found.time()?, offset: found.offset, zone: found.zone })
    }

    fn from_iso_8601(pieces: &Pieces<'_>) -> Result<Self, TimeError> {
        // After Z, a zone in brackets only says how to display the time (RFC 9557).
        let is_utc = pieces.offset() == Some(PiecesOffset::Zulu);
        Ok(Self {
            day: Day::Date(pieces.date()),
            time: pieces.time().ok_or(TimeError::NoTimeOfDay)?,
            offset: pieces.to_numeric_offset(),
            zone: pieces.to_time_zone()?.filter(|_| !is_utc).map(WrittenZone::Exact),
        })
    }
}

fn without_space_before_offset(text: &str) -> String {
    let text = text.replace(" +", "+").replace(" -", "-").replace(" Z", "Z");
    match text.strip_suffix("UTC") {
        Some(time) => format!("{}Z", time.trim_end()),
        None => text,
    }
}

/// What the words so far have said.
#[derive(Default)]
struct Words {
    day: Option<Day>,
    year: Option<i16>,
    month: Option<i8>,
    day_of_month: Option<i8>,
    weekday: Option<Weekday>,
    time: Option<Time>,
    meridiem: Option<Meridiem>,
    offset: Option<Offset>,
    zone: Option<WrittenZone>,
}

impl Words {
    fn add(&mut self, word: &str) -> Result<(), TimeError> {
        if let Some((before, zone)) = word.strip_suffix(']').and_then(|rest| rest.split_once('[')) {
            self.add_zone(zone)?;
            return self.add(before);
        }

        match word.chars().next() {
            None => Ok(()),
            Some('+' | '-') => self.add_offset(word),
            Some('0'..='9') => self.add_digits(word),
            Some(_) => self.add_name(word),
        }
    }

    fn add_digits(&mut self, word: &str) -> Result<(), TimeError> {
        let separator = word.chars().find(|c| !c.is_ascii_digit());
        let leading_digits = word.bytes().take_while(u8::is_ascii_digit).count();

        match (leading_digits, separator) {
            (1 | 2, Some(':')) => self.add_time(word),
            (4, Some('-')) => {
                let (date, time) = word.split_once(['T', 't']).unwrap_or((word, ""));
                set(&mut self.day, Day::Date(Date::strptime("%Y-%m-%d", date)?))?;
                self.add(time)
            }
            (1 | 2, None) => set(&mut self.day_of_month, word.parse().or(Err(TimeError::Syntax))?),
            (4, None) => set(&mut self.year, word.parse().or(Err(TimeError::Syntax))?),
            _ => Err(TimeError::Syntax),
        }
    }

    /// Reads `9:05` or `09:05:30.5`, and a suffix such as `pm` or `+01:00`.
    fn add_time(&mut self, word: &str) -> Result<(), TimeError> {
        let end = word.find(|c| !matches!(c, '0'..='9' | ':' | '.' | ','));
        let (time, suffix) = word.split_at(end.unwrap_or(word.len()));
        let padding = if time.find(':') == Some(1) { "0" } else { "" };

        set(&mut self.time, format!("{padding}{time}").parse().or(Err(TimeError::Syntax))?)?;
        self.add(suffix)
    }

    fn add_offset(&mut self, word: &str) -> Result<(), TimeError> {
        let zone = DateTimeParser::new().parse_time_zone(word).or(Err(TimeError::Syntax))?;
        let offset = zone.to_fixed_offset()?;

        // Go repeats the offset of a zone that has no abbreviation, as in "-0300 -03".
        match self.offset.replace(offset) {
            Some(earlier) if earlier != offset => Err(TimeError::TwoZones),
            _ => Ok(()),
        }
    }

    fn add_name(&mut self, word: &str) -> Result<(), TimeError> {
        let formats = ["%b", "%B", "%a", "%A", "%p"];
        let named =
            formats.iter().find_map(|format| strtime::parse(format, word).ok()).unwrap_or_default();

        if let Some(month) = named.month() {
            set(&mut self.month, month)
        } else if let Some(weekday) = named.weekday() {
            set(&mut self.weekday, weekday)
        } else if let Some(meridiem) = named.meridiem() {
            set(&mut self.meridiem, meridiem)
        } else if word.eq_ignore_ascii_case("today") {
            set(&mut self.day, Day::Today)
        } else if word.eq_ignore_ascii_case("yesterday") {
            set(&mut self.day, Day::Yesterday)
        } else {
            self.add_zone(word)
        }
    }

    fn add_zone(&mut self, word: &str) -> Result<(), TimeError> {
        let is_utc = ["UTC", "GMT", "Z"].iter().any(|name| word.eq_ignore_ascii_case(name));
        let is_abbreviation =
            word.len() <= 5 && word.bytes().all(|byte| byte.is_ascii_alphabetic());

        let zone = if is_utc {
            WrittenZone::Exact(TimeZone::UTC)
        } else if word.contains('/') {
            WrittenZone::Exact(TimeZone::get(word).or(Err(TimeError::UnknownZone(word.into())))?)
        } else if word.contains(['+', '-']) {
            // UTC+2 is east of Greenwich in everyday use, but west of it in the variable TZ.
            return Err(TimeError::AmbiguousZone(word.into()));
        } else if is_abbreviation && self.time.is_some() {
            WrittenZone::Abbreviation(word.into())
        } else {
            return Err(TimeError::Syntax);
        };
        set(&mut self.zone, zone)
    }

    fn day(&self) -> Result<Day, TimeError> {
        let day = match (self.day, self.year, self.month, self.day_of_month) {
            (day, None, None, None) => day.unwrap_or(Day::Omitted),
            (None, Some(year), Some(month), Some(day)) => Day::Date(Date::new(year, month, day)?),
            _ => return Err(TimeError::Syntax),
        };

        match (day, self.weekday) {
            (_, None) => Ok(day),
            (Day::Date(date), Some(weekday)) if date.weekday() == weekday => Ok(day),
            (Day::Date(date), Some(_)) => Err(TimeError::WrongWeekday(date)),
            (_, Some(_)) => Err(TimeError::Syntax),
        }
    }

    fn time(&self) -> Result<Time, TimeError> {
        let time = self.time.ok_or(TimeError::NoTimeOfDay)?;
        let hour = match (self.meridiem, time.hour()) {
            (None, hour) => hour,
            (Some(Meridiem::AM), hour @ 1..=12) => hour % 12,
            (Some(Meridiem::PM), hour @ 1..=12) => hour % 12 + 12,
            (Some(_), _) => return Err(TimeError::Syntax),
        };
        Ok(time.with().hour(hour).build()?)
    }
}

/// Sets a field, which a text may specify only once.
fn set<T>(field: &mut Option<T>, value: T) -> Result<(), TimeError> {
    match field.replace(value) {
        None => Ok(()),
        Some(_) => Err(TimeError::Syntax),
    }
}
