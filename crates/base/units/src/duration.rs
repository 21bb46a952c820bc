//! Durations and times, as people type and read them.

use std::time::Duration;

use jiff::{SignedDuration, Span, SpanRelativeTo, Timestamp};

/// Parses `50ms`, `1.5s`, `1h30m`, `7d` and the like, or a bare number of milliseconds. A day has
/// 24 hours.
///
/// # Errors
///
/// A message that says what to write instead.
pub fn duration(text: &str) -> Result<Duration, String> {
    // The parsers below reject more than 2^63 milliseconds, which `duration_text` may write.
    if let Ok(millis) = text.strip_suffix("ms").unwrap_or(text).parse() {
        return Ok(Duration::from_millis(millis));
    }

    // Only a `Span` has days, and only a `SignedDuration` has the range of the milliseconds above.
    let with_days = |_| text.parse::<Span>()?.to_duration(SpanRelativeTo::days_are_24_hours());
    let parsed = text.parse::<SignedDuration>().or_else(with_days).and_then(Duration::try_from);

    match parsed {
        // Settings are stored in milliseconds, and 0 often means "no limit".
        Ok(parsed) if !parsed.subsec_nanos().is_multiple_of(1_000_000) => {
            Err("expected a whole number of milliseconds, such as 1ms".to_owned())
        }
        Ok(parsed) if u64::try_from(parsed.as_millis()).is_err() => {
            Err(format!("too long: the maximum is {}h", u64::MAX / 3_600_000))
        }
        Ok(parsed) => Ok(parsed),
        Err(_) => Err("expected a duration such as 50ms, 5s, 1h30m or 7d".to_owned()),
    }
}

/// Writes a duration in the largest unit that has no fraction. [`duration`] reads it.
pub fn duration_text(duration: Duration) -> String {
    let millis = duration.as_millis();
    let units = [(3_600_000, "h"), (60_000, "m"), (1_000, "s")];
    match units.into_iter().find(|(unit, _)| millis > 0 && millis.is_multiple_of(*unit)) {
        Some((unit, name)) => format!("{}{name}", millis / unit),
        None => format!("{millis}ms"),
    }
}

/// Formats seconds since 1970 as in `2027-01-31T08:00:00Z`.
pub fn time_text(unix_seconds: u64) -> String {
    let time =
        unix_seconds.try_into().ok().and_then(|seconds| Timestamp::from_second(seconds).ok());
    format!("{:.0}", time.unwrap_or(Timestamp::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_written_as_people_write_them() {
        for text in ["0ms", "90s", "5m", "1500ms", "24h"] {
            assert_eq!(duration(text).as_ref().map(|it| duration_text(*it)).as_deref(), Ok(text));
        }
    }

    #[test]
    fn durations_have_units_and_bare_numbers_are_milliseconds() {
        assert_eq!(duration("5s"), Ok(Duration::from_secs(5)));
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(duration("50"), Ok(Duration::from_millis(50)));
        assert_eq!(duration("2m"), Ok(Duration::from_mins(2)));
        assert_eq!(duration("3h"), Ok(Duration::from_hours(3)));
        assert_eq!(duration("0"), Ok(Duration::ZERO));
    }

    #[test]
    fn units_can_be_combined_and_include_days() {
        for (text, seconds) in [("1h30m", 5400), ("7d", 604_800), ("1d12h", 129_600), ("1.5m", 90)]
        {
            assert_eq!(duration(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
    }

    #[test]
    fn what_is_no_duration_is_told_what_to_write() {
        let too_long = ["99999999999999999999s", "18446744073709551616"];
        for none in
            ["", "s", "soon", "-1s", "1s ago", "1.5", "1mo", "1y", "٣s"].iter().chain(&too_long)
        {
            let message = duration(none).expect_err(none);
            assert!(message.contains("such as 50ms, 5s"), "{none}: {message}");
        }
        assert!(duration("500us").expect_err("it would be 0").contains("milliseconds"));
        assert!(duration("5124095576031h").expect_err("too long").contains("5124095576030h"));
        assert!(duration("5124095576030h").is_ok());
    }
}
