//! Resource usage of processes, from `/proc`.

use std::collections::HashMap;
use std::ffi::OsString;
use std::time::Duration;
use std::{fs, thread};

use rustix::param::clock_ticks_per_second;
use xtask::failure::{Context, Failure};

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    /// CPU time since the start, in microseconds. Its resolution is one clock tick, usually 10 ms.
    pub(super) cpu_micros: u64,
    /// Resident memory, in KiB.
    pub(super) memory_kib: u64,
    /// The part of that memory that no file backs, in KiB.
    pub(super) anonymous_kib: u64,
}

impl Usage {
    /// Returns the memory in millions of bytes.
    pub(super) fn megabytes(self) -> u64 {
        self.memory_kib * 1024 / 1_000_000
    }

    pub(super) fn anonymous_megabytes(self) -> u64 {
        self.anonymous_kib * 1024 / 1_000_000
    }
}

/// Returns the resource usage of a process.
pub(super) fn of(pid: u32) -> Result<Usage, Failure> {
    let read = |file: &str| {
        let path = format!("/proc/{pid}/{file}");
        fs::read_to_string(&path).context(|| format!("cannot read {path}"))
    };
    let stat = read("stat")?;
    let status = read("status")?;

    let usage = parse(&stat, &status, clock_ticks_per_second());
    usage.ok_or_else(|| Failure::new(format!("/proc/{pid} does not look as Linux has it")))
}

/// Returns the bytes that a process has read from disks, and those of the pages it has dirtied.
pub(super) fn disk_bytes(pid: u32) -> Option<(u64, u64)> {
    let io = fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
    let field = |label| io.lines().find_map(|line| line.strip_prefix(label))?.parse().ok();
    field("read_bytes: ").zip(field("write_bytes: "))
}

/// Returns the ID of each thread of a process, and how often it was switched onto a core.
pub(super) fn context_switches(pid: u32) -> impl Iterator<Item = (u32, u64)> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    threads.filter_map(|thread| {
        let id = thread.file_name().to_str()?.parse().ok()?;
        let fields = fs::read_to_string(thread.path().join("schedstat")).ok()?;
        Some((id, fields.split_whitespace().nth(2)?.parse().ok()?))
    })
}

/// The CPU time of each thread of a process in nanoseconds, for work of less than a clock tick.
pub(super) struct ThreadTimes(HashMap<OsString, u64>);

impl ThreadTimes {
    /// Waits until the process has finished its background work, and returns its times.
    pub(super) fn when_idle(pid: u32) -> Result<Self, Failure> {
        const INTERVAL: Duration = Duration::from_millis(40);

        let mut before = Self::of(pid)?;
        for _ in 0..1000 {
            thread::sleep(INTERVAL);
            let now = Self::of(pid)?;
            if now.since(&before) < INTERVAL / 50 {
                return Ok(now);
            }
            before = now;
        }
        Err(Failure::new(format!("process {pid} does not become idle")))
    }

    fn of(pid: u32) -> Result<Self, Failure> {
        let path = format!("/proc/{pid}/task");
        let threads = fs::read_dir(&path).context(|| format!("cannot read {path}"))?;

        // A thread may exit meanwhile.
        let times = threads.flatten().filter_map(|thread| {
            let fields = fs::read_to_string(thread.path().join("schedstat")).ok()?;
            Some((thread.file_name(), fields.split(' ').next()?.parse().ok()?))
        });
        Ok(Self(times.collect()))
    }

    pub(super) fn since(&self, before: &Self) -> Duration {
        let nanos = self.0.iter().map(|(id, now)| now - before.0.get(id).unwrap_or(&0));
        Duration::from_nanos(nanos.sum())
    }
}

/// Returns the user and system time of a process together, in clock ticks.
fn ticks(stat: &str) -> Option<u64> {
    // The second field is the name of the program in brackets, which can contain spaces.
    let (_, after_name) = stat.rsplit_once(')')?;
    let mut fields = after_name.split_whitespace().skip(11).map(str::parse::<u64>);

    let user = fields.next()?.ok()?;
    let system = fields.next()?.ok()?;
    Some(user + system)
}

fn micros(ticks: u64, ticks_per_second: u64) -> u64 {
    ticks * 1_000_000 / ticks_per_second.max(1)
}

fn kibibytes(status: &str, label: &str) -> Option<u64> {
    let amount = status.lines().find_map(|line| line.strip_prefix(label))?;
    amount.trim().strip_suffix("kB")?.trim().parse().ok()
}

fn parse(stat: &str, status: &str, ticks_per_second: u64) -> Option<Usage> {
    Some(Usage {
        cpu_micros: micros(ticks(stat)?, ticks_per_second),
        memory_kib: kibibytes(status, "VmRSS:")?,
        anonymous_kib: kibibytes(status, "RssAnon:")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_with_brackets_in_its_name_is_read_right() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194560 100 0 0 0 250 50 7 5 20 0 5 0 1 2 3";
        let status = "Name:\ta) b\nVmRSS:\t    2048 kB\nRssAnon:\t 512 kB\nThreads:\t5\n";
        let usage = parse(stat, status, 100).expect("it is right");
        assert_eq!((usage.cpu_micros, usage.memory_kib), (3_000_000, 2048));
        assert_eq!(usage.anonymous_kib, 512);
    }

    #[test]
    fn this_process_can_be_looked_at() {
        assert!(of(std::process::id()).expect("Linux").memory_kib > 0);
    }
}
