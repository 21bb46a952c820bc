//! The limit on the open files and sockets of this process.

use std::io;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// `OPEN_MAX` of macOS. That system reports no hard limit, but enforces `kern.maxfilesperproc`
/// regardless of the soft limit. Linux always reports a hard limit.
const ASSUMED_HARD_LIMIT: u64 = 10_240;

/// Returns the soft limit. `None` means no limit.
pub fn open_file_limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Raises the soft limit as far as the system allows.
pub fn raise_open_file_limit() -> io::Result<()> {
    let limit = getrlimit(Resource::Nofile);
    Ok(setrlimit(Resource::Nofile, raised(limit))?)
}

fn raised(limit: Rlimit) -> Rlimit {
    let hard = limit.maximum.unwrap_or(ASSUMED_HARD_LIMIT);
    Rlimit { current: limit.current.map(|soft| soft.max(hard)), ..limit }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_rises_to_a_finite_number_and_never_falls() {
        for (current, maximum, expected) in [
            (Some(1024), Some(524_288), Some(524_288)),
            (Some(256), Some(256), Some(256)),
            (Some(256), None, Some(10_240)),
            (Some(60_000), None, Some(60_000)),
            (None, None, None),
        ] {
            assert_eq!(raised(Rlimit { current, maximum }), Rlimit { current: expected, maximum });
        }
    }
}
