//! Finds and signals every process that a command has started.
//!
//! A process group is not enough: on a terminal the command shares its group with the caller, and
//! `timeout`, `setsid` and interactive shells leave the group they were started in. On Linux a
//! *subreaper* adopts all orphans, so they remain its descendants in `/proc`. Other systems have
//! neither, and no descendants are found there.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::thread;
use std::time::{Duration, Instant};

use procfs_core::FromRead;
use procfs_core::process::Stat;
use rustix::process::{Pid, Signal, getpid, kill_process};

/// A process in uninterruptible sleep outlives SIGKILL, but runs no more code of its own.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// The descendants of this process, except for some subtrees.
#[derive(Debug, Default)]
pub(super) struct Descendants {
    excluded: Vec<Pid>,
}

impl Descendants {
    /// Makes this process a subreaper until the value is dropped. Descendants that already exist
    /// are excluded.
    pub(super) fn adopt_new() -> Self {
        set_subreaper(Some(getpid()));
        Self { excluded: running(&[]) }
    }

    pub(super) fn exclude(&mut self, pid: Pid) {
        self.excluded.push(pid);
    }

    pub(super) fn running(&self) -> Vec<Pid> {
        running(&self.excluded)
    }

    /// Sends a signal to every descendant. Returns whether any process received it.
    pub(super) fn signal(&self, signal: Signal) -> bool {
        let mut is_delivered = false;
        for pid in self.running() {
            is_delivered |= kill_process(pid, signal).is_ok();
        }
        is_delivered
    }

    /// Kills every descendant, in rounds: a process may fork between the scan and the signal.
    pub(super) fn kill(&self) {
        let began = Instant::now();
        while self.signal(Signal::KILL) && began.elapsed() < KILL_TIMEOUT {
            thread::sleep(Duration::from_millis(2));
        }
    }
}

impl Drop for Descendants {
    fn drop(&mut self) {
        set_subreaper(None);
    }
}

fn set_subreaper(#[allow(unused_variables, reason = "Linux only")] pid: Option<Pid>) {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::set_child_subreaper(pid) {
        log::debug!("orphaned processes may outlive the lock: {error}");
    }
}

/// Returns the descendants that have not exited, parents before their children.
fn running(excluded: &[Pid]) -> Vec<Pid> {
    // The `/proc` of another PID namespace has other processes under the same numbers.
    let own = fs::read_link("/proc/self").ok().and_then(|link| link.to_str()?.parse().ok());
    if own != Some(std::process::id()) {
        return Vec::new();
    }

    // Groups all processes by parent. Omitting an excluded process cuts off its whole subtree.
    let mut children = BTreeMap::<i32, Vec<(Pid, bool)>>::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let pid = entry.file_name().to_str().and_then(|name| Pid::from_raw(name.parse().ok()?));
        if let Some(pid) = pid.filter(|pid| !excluded.contains(pid))
            && let Ok(stat) = Stat::from_file(entry.path().join("stat"))
        {
            children.entry(stat.ppid).or_default().push((pid, is_running(&stat)));
        }
    }

    // Walks the tree down from this process.
    let mut found = Vec::new();
    let mut parents = vec![getpid()];
    while let Some(parent) = parents.pop() {
        for (pid, is_running) in children.remove(&parent.as_raw_pid()).unwrap_or_default() {
            parents.push(pid);
            if is_running {
                found.push(pid);
            }
        }
    }
    found
}

/// A process whose main thread has exited is shown as a zombie while other threads still run.
fn is_running(stat: &Stat) -> bool {
    stat.state != 'Z' || stat.num_threads != 1
}

/// Returns the exit code as a shell reports it: 128 plus the number of a fatal signal.
pub(super) fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_cannot_hide_behind_its_name_or_its_main_thread() {
        let stat = |state, threads| {
            let zeros = |count| " 0".repeat(count);
            let line = format!("9 (a) Z 1 (b) {state} 7{} {threads}{}", zeros(15), zeros(32));
            let stat = Stat::from_read(line.as_bytes()).unwrap();
            (stat.ppid, is_running(&stat))
        };
        assert_eq!(stat("S", 1), (7, true));
        assert_eq!(stat("Z", 1), (7, false));
        assert_eq!(stat("Z", 2), (7, true));
    }
}
