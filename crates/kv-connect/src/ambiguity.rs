//! Arguments that have two plausible meanings, of which the wrong one destroys data.
//!
//! A person at a terminal must choose a clear spelling. A script keeps the documented meaning.

use std::io::{self, IsTerminal};

/// Returns whether no standard stream is redirected, as when a person types the command.
pub fn is_at_terminal() -> bool {
    io::stdin().is_terminal() && io::stdout().is_terminal() && io::stderr().is_terminal()
}

/// Fails at a terminal. Each of the `readings` is a clear spelling and its meaning.
pub fn reject(typed: &str, readings: [(String, &str); 2]) -> Result<(), String> {
    if !is_at_terminal() {
        return Ok(());
    }

    let [first, second] = readings.map(|(spelling, meaning)| format!("{spelling} for {meaning}"));
    Err(format!("{typed} is ambiguous: write {first}, or {second}"))
}

/// Fails at a terminal for a retention such as `1m`, which is a month in other tools.
pub fn check_retention(typed: &str) -> Result<(), String> {
    retention_readings(typed.trim()).map_or(Ok(()), |readings| reject(typed, readings))
}

fn retention_readings(typed: &str) -> Option<[(String, &'static str); 2]> {
    let count: u64 = typed.strip_suffix('m')?.trim_end().parse().ok()?;
    let may_be_months = (1..60).contains(&count);
    may_be_months
        .then(|| [(format!("{count}min"), "minutes"), (format!("{}d", 30 * count), "months")])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_spellings_of_an_ambiguous_retention_are_valid_and_clear() {
        let spellings = retention_readings("1m").unwrap().map(|(spelling, _)| spelling);
        assert_eq!(spellings, ["1min", "30d"]);
        assert_eq!(flags::duration("1m"), flags::duration("1min"));

        for clear in ["1min", "30d", "7ms", "0", "90m", "1h30m", "1month"] {
            assert_eq!(retention_readings(clear), None, "{clear}");
        }
    }
}
