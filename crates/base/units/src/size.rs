//! Sizes in bytes, as people type and read them.

use std::fmt;
use std::str::FromStr;

/// A number of bytes: `1048576`, `64KiB`, `1.5GiB` or `1GB`. The `B` is optional, and units
/// without an `i` are powers of 1000, as in Kubernetes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Size(pub u64);

/// The units in which sizes are printed, each with its power of two.
const UNITS: [(&str, u32); 3] = [("KiB", 10), ("MiB", 20), ("GiB", 30)];

impl FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // Without a unit, `1.5` would be rounded.
        let has_unit = text.ends_with(char::is_alphabetic);
        let bytes = if has_unit { parse_size::parse_size(text).ok() } else { text.parse().ok() };
        bytes.map(Self).ok_or_else(|| {
            "expected a number of bytes, or a size such as 64KiB, 32MiB or 1GiB".to_owned()
        })
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, bits) in UNITS.into_iter().rev() {
            if self.0 > 0 && self.0.is_multiple_of(1 << bits) {
                return write!(f, "{}{name}", self.0 >> bits);
            }
        }
        write!(f, "{}", self.0)
    }
}

/// Formats a measured size with a suitable unit and one decimal place. It rounds down, so that a
/// size below a limit never reads as the limit.
pub fn size_text(bytes: u64) -> String {
    match UNITS.into_iter().rev().find(|(_, shift)| bytes >> shift > 0) {
        Some((unit, shift)) => {
            let tenths = (u128::from(bytes) * 10) >> shift;
            format!("{}.{} {unit}", tenths / 10, tenths % 10)
        }
        None => format!("{bytes} bytes"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measured_sizes_are_rounded_down() {
        assert_eq!(size_text(1023), "1023 bytes");
        assert_eq!(size_text(1536), "1.5 KiB");
        assert_eq!(size_text((2 << 30) - 1), "1.9 GiB");
    }

    #[test]
    fn sizes_come_back_as_they_were_written() {
        for (text, bytes) in [("0", 0), ("1000", 1000), ("64KiB", 65_536), ("1GiB", 1 << 30)] {
            assert_eq!(text.parse(), Ok(Size(bytes)));
            assert_eq!(Size(bytes).to_string(), text);
        }

        for (text, bytes) in
            [("1GB", 1_000_000_000), ("1Gi", 1 << 30), ("1.5 kib", 1536), ("2k", 2000)]
        {
            assert_eq!(text.parse(), Ok(Size(bytes)), "{text}");
        }

        for wrong in ["", "KiB", "1.5", "9XB", "-1", "-1KiB", "99999999999GiB"] {
            let message = wrong.parse::<Size>().expect_err(wrong);
            assert_eq!(
                message, "expected a number of bytes, or a size such as 64KiB, 32MiB or 1GiB",
                "{wrong}"
            );
        }
    }
}
