//! Detects `nohup`. The direct way, `sigaction`, would need unsafe code.

use std::process::Command;

use procfs_core::FromRead;
use procfs_core::process::Status;

/// Returns whether this process ignores SIGHUP. Call it before installing a handler for the signal.
pub fn ignores_hangup() -> bool {
    ignored_according_to_proc().unwrap_or_else(child_survives_hangup)
}

/// Returns `None` on a system without Linux's `/proc`.
fn ignored_according_to_proc() -> Option<bool> {
    let status = Status::from_file("/proc/self/status").ok()?;

    // The first signal, SIGHUP, has the lowest bit.
    Some(status.sigign & 1 == 1)
}

/// Returns true if a child process ignores `SIGHUP`. A child process ignores the signals that its
/// parent ignores.
fn child_survives_hangup() -> bool {
    let shell = Command::new("/bin/sh").args(["-c", "kill -s HUP $$"]).output();
    shell.is_ok_and(|output| output.status.success())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn the_fallback_agrees_with_proc() {
        let is_ignored = child_survives_hangup();
        assert_eq!(Some(is_ignored), ignored_according_to_proc());
        println!("ignored: {is_ignored}");
    }

    #[test]
    fn both_dispositions_are_detected() {
        for (flag, is_ignored) in [("--ignore-signal=HUP", true), ("--default-signal=HUP", false)] {
            let mut test = Command::new("env");
            test.arg(flag).arg(std::env::current_exe().unwrap());
            test.args(["the_fallback_agrees_with_proc", "--nocapture"]);

            let printed = String::from_utf8(test.output().unwrap().stdout).unwrap();
            assert!(printed.contains(&format!("ignored: {is_ignored}")), "{printed}");
        }
    }
}
