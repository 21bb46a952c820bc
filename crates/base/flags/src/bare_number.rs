//! Warnings about durations and sizes without a unit: `3600` is valid, but rarely means 3.6 s.

use std::time::Duration;

use units::{Size, bare, duration_text};

/// Returns a warning that says how the duration `text` of `name` was read, if it has no unit.
pub(crate) fn bare_duration_warning(name: &str, text: &str) -> Option<String> {
    let millis = bare(text)?;
    Some(warning(name, millis, "milliseconds", &duration_text(Duration::from_millis(millis))))
}

/// Returns a warning that says how the size `text` of `name` was read, if it has no unit.
pub(crate) fn bare_size_warning(name: &str, text: &str) -> Option<String> {
    let bytes = bare(text)?;
    let written = Size(bytes).to_string();
    let suffix = if written.ends_with('B') { "" } else { "B" };
    Some(warning(name, bytes, "bytes", &(written + suffix)))
}

fn warning(name: &str, number: u64, unit: &str, written: &str) -> String {
    format!(
        "{name} {number} has no unit, and is read as {number} {unit}; add a unit, as in {written}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bare_number_other_than_zero_gets_a_warning_with_a_valid_replacement() {
        let message = "timeout 3600 has no unit, and is read as 3600 milliseconds; add a unit, \
                    as in 3600ms";
        assert_eq!(bare_duration_warning("timeout", "3600").as_deref(), Some(message));

        for (text, written) in [("256", "256B"), ("2048", "2KiB")] {
            let message = bare_size_warning("size", text).expect("it has no unit");
            assert!(message.ends_with(written), "{message}");
            assert_eq!(written.parse::<Size>(), text.parse());
        }

        for text in ["0", "5s", "1KiB", "unlimited"] {
            assert_eq!(bare_duration_warning("a", text).or(bare_size_warning("a", text)), None);
        }
    }
}
