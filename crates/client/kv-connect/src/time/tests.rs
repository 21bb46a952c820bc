//! The parser with a fixed clock and fixed zones.

use super::*;

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;

/// 2026-12-26 13:15 UTC.
const NOW: u64 = 1_798_290_900_000;

fn central_europe() -> Zone {
    Zone(TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap())
}

fn in_utc(zone: &Zone, text: &str, now: u64) -> String {
    zone.parse(text, now).map_or_else(|error| error.to_string(), rfc_3339)
}

#[test]
fn every_way_to_write_a_moment_gives_the_same_time() {
    let zone = central_europe();
    let moment = NOW - 10 * MINUTE;
    assert_eq!(zone.text(moment), "2026-12-26 14:05:00.000+01:00");

    for text in [
        "2026-12-26 14:05",
        " 2026-12-26  14:05:00 ",
        "2026-12-26T14:05",
        "20261226T1305 UTC",
        "14:05",
        "14:05:00",
        "Today 2:05pm",
        "14:05 today",
        "2026-12-26t14:05 CET",
        "13:05Z",
        "13:05utc",
        "13:05[UTC]",
        "2026-12-26T14:05:00+01",
        "8:05-05:00",
        "2026-12-26 13:05 UTC",
        "2026-12-26 8:05 -05:00",
        "2026-12-26 14:05:00 +0100",
        "2026-12-26T13:05Z[+01:00]",
        "10m ago",
        "10 minutes ago",
        "@1798290300",
        &zone.text(moment),
        // From date, with several locales and flags.
        "Sat Dec 26 14:05:00 CET 2026",
        "Sat Dec 26 13:05:00 UTC 2026",
        "Sat Dec 26 10:05:00 -03 2026",
        "Sat Dec 26 02:05:00 PM CET 2026",
        "Sat 26 Dec 2026 02:05:00 PM CET",
        "Sat 26 Dec 13:05:00 GMT 2026",
        "Saturday 26 December 2026 02:05:00 PM CET",
        "Saturday, 26 December, 2026 02:05:00 PM CET",
        "2026-12-26T14:05:00,000000000+01:00",
        // From git log and openssl.
        "Sat Dec 26 14:05:00 2026 +0100",
        "Dec 26 13:05:00 2026 GMT",
        // From kubectl.
        "2026-12-26T13:05:00Z",
        "Sat, 26 Dec 2026 14:05:00 +0100",
        "2026-12-26 13:05:00 +0000 UTC",
        "2026-12-26 05:05:00 -0800 PST",
        "2026-12-26 10:05:00 -0300 -03",
        "10m",
    ] {
        assert_eq!(zone.parse(text, NOW), Ok(moment), "{text}");
    }
}

#[test]
fn days_hours_and_fractions_are_read_exactly() {
    for (text, expected) in [
        ("2026-12-26 9:05", "2026-12-26T08:05:00.000Z"),
        ("yesterday 14:05", "2026-12-25T13:05:00.000Z"),
        ("12:05 AM", "2026-12-25T23:05:00.000Z"),
        ("12:05 PM", "2026-12-26T11:05:00.000Z"),
        ("@1798290300.123456789", "2026-12-26T13:05:00.123Z"),
        ("Sun Dec  6 09:05:00 CET 2026", "2026-12-06T08:05:00.000Z"),
        ("Sun Oct 25 02:30:00 CEST 2026", "2026-10-25T00:30:00.000Z"),
        ("Sun Oct 25 02:30:00 CET 2026", "2026-10-25T01:30:00.000Z"),
    ] {
        assert_eq!(in_utc(&central_europe(), text, NOW), expected, "{text}");
    }
}

#[test]
fn a_time_of_day_has_the_date_of_its_own_zone() {
    let california = Zone(TimeZone::posix("PST8").unwrap());
    let evening = NOW - 11 * HOUR;
    assert_eq!(in_utc(&california, "02:00 UTC", evening), "2026-12-26T02:00:00.000Z");
    assert_eq!(in_utc(&california, "18:00", evening), "2026-12-26T02:00:00.000Z");
    assert!(in_utc(&california, "yesterday 02:00 UTC", evening).ends_with("write the date"));

    let japan = Zone(TimeZone::posix("JST-9").unwrap());
    let morning = NOW + 10 * HOUR;
    assert_eq!(in_utc(&japan, "23:00Z", morning), "2026-12-26T23:00:00.000Z");
}

#[test]
fn a_zone_name_comes_from_the_machines_database() {
    let name = "America/Chicago";
    let expected = TimeZone::get(name).map(|_| NOW).or(Err(TimeError::UnknownZone(name.into())));
    assert_eq!(central_europe().parse("7:15 America/Chicago", NOW), expected);
}

#[test]
fn a_text_that_names_no_single_moment_is_rejected() {
    for (text, part) in [
        ("2026-10-25 02:30", "02:30:00+02' or '2026-10-25T02:30:00+01'"),
        ("2026-03-29 02:30", "add the offset"),
        ("2026-03-29 02:30 CET", "CET is ambiguous"),
        ("2026-07-01 14:05 CET", "CET is ambiguous"),
        ("Sat Dec 26 14:05:00 CST 2026", "CST is ambiguous"),
        ("14:05 UTC+2", "UTC+2 is ambiguous"),
        ("14:05 +01:00 UTC", "contradicts"),
        ("14:05 +01:00 +02:00", "contradicts"),
        ("14:05 Europe/Atlantis", "is unknown"),
        ("Fri Dec 26 14:05:00 UTC 2026", "is a Saturday"),
        ("2026-02-30 14:05", "day"),
        ("2026-12-26", "time of day is missing"),
        ("yesterday", "time of day is missing"),
        ("10 ago", "unit is missing"),
        ("1M ago", "expected a duration"),
        ("@1798290300000", "seconds since 1970"),
        ("@5m", "seconds since 1970"),
        ("", "expected a time"),
        ("2026", "expected a time"),
        ("Friday 14:05", "expected a time"),
        ("Dec 26 14:05", "expected a time"),
        ("26-12-26 14:05", "expected a time"),
        ("Dec 2026 14:05", "expected a time"),
        ("Dec 26 14:05 26", "expected a time"),
        ("2026-12-26 14:05 2026", "expected a time"),
        ("14:5", "expected a time"),
        ("2:05 +01:00 PM", "expected a time"),
        ("14:05 +01:00 Fri", "expected a time"),
        ("14:05 PM", "expected a time"),
        ("14:05 15:05", "expected a time"),
        ("yesterday 2026-12-26 14:05", "expected a time"),
        ("26.12.2026 14:05", "expected a time"),
        ("14:05 午後", "expected a time"),
    ] {
        let error = central_europe().parse(text, NOW).expect_err(text).to_string();
        assert!(error.contains(part), "{text}: {error}");
    }
}
