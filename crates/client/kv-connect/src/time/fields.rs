//! [`Fields`]: the day, the time of day and the zone, as a text has them.
//!
//! A text is ISO 8601, or else has the form `[DAY] TIME [AM|PM] [ZONE]`. The year may also follow
//! the time. jiff parses each part. It has no parser for the abbreviation of a zone, which `date`
//! prints.

use jiff::civil::{Date, Time};
use jiff::fmt::strtime::{self, Meridiem};
use jiff::fmt::temporal::{DateTimeParser, Pieces, PiecesOffset};
use jiff::tz::{Offset, TimeZone};

use super::TimeError;

/// The dates that `date` and `kubectl` print in English locales, after one of the [`WEEKDAYS`].
const DATES: [&str; 6] = ["%F", "%FT", "%b %d %Y", "%B %d %Y", "%d %b %Y", "%d %B %Y"];
const WEEKDAYS: [&str; 3] = ["", "%a ", "%A "];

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
        let words: Vec<_> = text.split_whitespace().map(|it| it.trim_end_matches(',')).collect();
        let text = words.join(" ");
        if let Ok(pieces) = Pieces::parse(&without_space_before_offset(&text)) {
            return Self::from_iso_8601(&pieces);
        }

        let Some((before, time, after)) = split_at_time(&text) else {
            return parse_day(&text).and(Err(TimeError::NoTimeOfDay));
        };
        let mut after: Vec<_> = after.split([' ', '[', ']']).filter(|it| !it.is_empty()).collect();

        // `date` and `git log` print the year after the time, and people write "14:05 yesterday".
        let end_of_day = after.iter().position(|word| is_digits(word) || parse_day(word).is_ok());
        let end_of_day = end_of_day.map(|position| after.remove(position));
        let day = parse_day(&format!("{before} {}", end_of_day.unwrap_or_default()))?;

        let meridiem = after.first().and_then(|word| strtime::parse("%p", word).ok()?.meridiem());
        let time = parse_time(time, meridiem)?;

        let mut fields = Self { day, time, offset: None, zone: None };
        for word in &after[usize::from(meridiem.is_some())..] {
            fields.add_zone(word)?;
        }
        Ok(fields)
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

    /// Adds an offset or the name of a zone. Go prints both, as in `-0800 PST`.
    fn add_zone(&mut self, word: &str) -> Result<(), TimeError> {
        if !word.starts_with(['+', '-']) {
            return match self.zone.replace(parse_zone(word)?) {
                Some(_) => Err(TimeError::Syntax),
                None => Ok(()),
            };
        }

        let zone = DateTimeParser::new().parse_time_zone(word).or(Err(TimeError::Syntax))?;
        let offset = zone.to_fixed_offset()?;

        // Go repeats the offset of a zone that has no abbreviation, as in "-0300 -03".
        match self.offset.replace(offset) {
            Some(earlier) if earlier != offset => Err(TimeError::TwoZones),
            _ => Ok(()),
        }
    }
}

fn without_space_before_offset(text: &str) -> String {
    let text = text.replace(" +", "+").replace(" -", "-").replace(" Z", "Z");
    match text.strip_suffix("UTC") {
        Some(time) => format!("{}Z", time.trim_end()),
        None => text,
    }
}

/// Returns the text before the time of day, that time, and the text after it.
fn split_at_time(text: &str) -> Option<(&str, &str, &str)> {
    let before = text[..text.find(':')?].trim_end_matches(|c: char| c.is_ascii_digit());
    let rest = &text[before.len()..];
    let after = rest.trim_start_matches(|c| matches!(c, '0'..='9' | ':' | '.' | ','));
    Some((before, rest.strip_suffix(after)?, after))
}

fn parse_day(text: &str) -> Result<Day, TimeError> {
    // The formats have an upper-case T, and jiff reads names in any case.
    let text = text.trim().to_ascii_uppercase();
    match &*text {
        "" => return Ok(Day::Omitted),
        "TODAY" => return Ok(Day::Today),
        "YESTERDAY" => return Ok(Day::Yesterday),
        _ => {}
    }

    let mut formats = WEEKDAYS.iter().flat_map(|day| DATES.map(|date| format!("{day}{date}")));
    let parsed = formats.find_map(|format| strtime::parse(format, &text).ok());

    // jiff would read 26-12-26 as the year 26, which selects the whole history.
    let mut parsed = parsed.filter(|it| it.year() >= Some(1000)).ok_or(TimeError::Syntax)?;

    // jiff checks the weekday too, but its message does not say what to write.
    let weekday = parsed.weekday();
    parsed.set_weekday(None);
    let date = parsed.to_date()?;
    if weekday.is_some_and(|weekday| weekday != date.weekday()) {
        return Err(TimeError::WrongWeekday(date));
    }
    Ok(Day::Date(date))
}

/// Reads `9:05` or `09:05:30.5`. `%H:%M` would also accept `14:5`, which may be a mistyped `14:50`.
fn parse_time(text: &str, meridiem: Option<Meridiem>) -> Result<Time, TimeError> {
    let padding = if text.find(':') == Some(1) { "0" } else { "" };
    let time: Time = format!("{padding}{text}").parse().or(Err(TimeError::Syntax))?;

    let hour = match (meridiem, time.hour()) {
        (None, hour) => hour,
        (Some(Meridiem::AM), hour @ 1..=12) => hour % 12,
        (Some(Meridiem::PM), hour @ 1..=12) => hour % 12 + 12,
        (Some(_), _) => return Err(TimeError::Syntax),
    };
    Ok(time.with().hour(hour).build()?)
}

fn parse_zone(word: &str) -> Result<WrittenZone, TimeError> {
    if ["UTC", "GMT", "Z"].iter().any(|name| word.eq_ignore_ascii_case(name)) {
        Ok(WrittenZone::Exact(TimeZone::UTC))
    } else if word.contains('/') {
        TimeZone::get(word).map(WrittenZone::Exact).or(Err(TimeError::UnknownZone(word.into())))
    } else if word.contains(['+', '-']) {
        // UTC+2 is east of Greenwich in everyday use, but west of it in the variable TZ.
        Err(TimeError::AmbiguousZone(word.into()))
    } else if is_abbreviation(word) {
        Ok(WrittenZone::Abbreviation(word.into()))
    } else {
        Err(TimeError::Syntax)
    }
}

/// An abbreviation after an offset is not checked, so a misplaced `PM` must not pass for one.
fn is_abbreviation(word: &str) -> bool {
    let is_other_field = ["%p", "%a", "%b"].iter().any(|it| strtime::parse(it, word).is_ok());
    word.len() <= 5 && word.bytes().all(|byte| byte.is_ascii_alphabetic()) && !is_other_field
}

fn is_digits(word: &str) -> bool {
    word.bytes().all(|byte| byte.is_ascii_digit())
}
