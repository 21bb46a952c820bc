//! Finds the version of glibc that binaries need.

use std::fmt;
use std::path::PathBuf;
use std::process::Command;

use xtask::failure::Failure;

use super::files::output_of;

/// The oldest glibc on which the binaries of `--target` run. RHEL 8 and Debian 10 have it.
pub(crate) const OLDEST: Version = Version { major: 2, minor: 28 };

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version {
    major: u32,
    minor: u32,
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

/// Returns the highest symbol version of glibc in these ELF files. Static binaries have none.
pub(super) fn newest_version(files: &[PathBuf]) -> Result<Option<Version>, Failure> {
    let symbols = output_of(Command::new("readelf").arg("--version-info").args(files))?;
    Ok(symbols.split_whitespace().filter_map(parse).max())
}

fn parse(symbol_version: &str) -> Option<Version> {
    let mut numbers = symbol_version.strip_prefix("GLIBC_")?.split('.').map(str::parse);
    let major = numbers.next()?.ok()?;
    let minor = numbers.next()?.ok()?;
    Some(Version { major, minor })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_as_numbers() {
        let words = ["GLIBC_2.9", "GLIBC_2.34", "GLIBC_2.2.5", "GLIBC_PRIVATE", "GCC_4.2.0"];
        let newest = words.into_iter().filter_map(parse).max();

        assert_eq!(newest, Some(Version { major: 2, minor: 34 }));
    }
}
