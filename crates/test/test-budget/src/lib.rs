//! Decides how many cases a randomised test runs: all in CI, and a quarter elsewhere.
//!
//! Use it for a test that takes more than a second. A test that has to *find* a planted bug keeps
//! its full number, and so does a check of all cases of some kind.
//!
//! This crate is internal: its API may change in any release.

use std::env;

/// Returns `all` if the environment variable `CI` is set, and otherwise a quarter of it.
pub fn cases(all: u32) -> u32 {
    share(all, env::var_os("CI").is_some())
}

fn share(all: u32, is_ci: bool) -> u32 {
    if is_ci { all } else { all.div_ceil(4) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ci_runs_every_case_and_other_runs_at_least_one() {
        assert_eq!(share(2000, true), 2000);
        assert_eq!(share(2000, false), 500);
        assert_eq!(share(1, false), 1);
    }
}
