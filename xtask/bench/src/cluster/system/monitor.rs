//! Detects moments in which the machine itself stood still during a measurement.
//!
//! A virtual machine can lose its processors for a while, or its disk can stop responding. Such a
//! moment delays requests although no server is slow. Monitors without any other work detect it:
//!
//! - One thread per processor sleeps for a millisecond at a time, with a higher priority than
//!   everything that is measured. If it sleeps for longer, its processor did not run.
//! - One thread writes and syncs 4 KiB in a file of its own, fifty times a second. It also waits
//!   for the writes of the nodes, so a long sync is the fault of the disk only if the nodes do not
//!   overload it.

use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use rustix::thread::{CpuSet, gettid, sched_getaffinity, sched_setaffinity};
use xtask::failure::{Context, Failure};

use super::timeline::now_us;

/// Sleep time of a processor monitor.
const PROCESSOR_PAUSE: Duration = Duration::from_millis(1);

/// Minimum standstill of a processor to report. A running processor never delays the thread with
/// the highest priority for so long.
const MIN_PROCESSOR_STANDSTILL: Duration = Duration::from_millis(5);

/// Minimum standstill of the disk to report, above the usual wait for other writes.
const MIN_DISK_STANDSTILL: Duration = Duration::from_millis(20);

/// Pause of the disk monitor after a sync.
const DISK_PAUSE: Duration = Duration::from_millis(20);

const BLOCK_BYTES: usize = 4096;

/// A period in which a part of the machine did not respond.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Standstill {
    /// In microseconds since 1970.
    pub(super) span: Range<u64>,
    pub(super) part: Part,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    Processor(usize),
    Disk,
}

impl Part {
    fn min_standstill(self) -> Duration {
        match self {
            Self::Processor(_) => MIN_PROCESSOR_STANDSTILL,
            Self::Disk => MIN_DISK_STANDSTILL,
        }
    }
}

impl Standstill {
    /// Creates a standstill of this length that ends now.
    fn ended(part: Part, took: Duration) -> Self {
        let until = now_us();
        let took = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        Self { span: until.saturating_sub(took)..until, part }
    }

    pub(super) fn duration_us(&self) -> u64 {
        self.span.end - self.span.start
    }
}

/// Runs `work`, and monitors the processors and the disk of `directory` meanwhile.
///
/// Prints a message if the user may not monitor the processors.
pub(super) fn during<T>(
    directory: &Path,
    work: impl FnOnce() -> Result<T, Failure>,
) -> Result<(T, Vec<Standstill>), Failure> {
    let processors = sched_getaffinity(None)
        .map_err(io::Error::from)
        .context(|| "cannot ask for the processors".into())?;

    let path = directory.join("monitor");
    let disk_failed = || format!("cannot watch the disk with {}", path.display());
    let file = OpenOptions::new().create_new(true).write(true).open(&path).context(disk_failed)?;

    let is_over = AtomicBool::new(false);
    let result = thread::scope(|scope| {
        let watched = (0..CpuSet::MAX_CPU).filter(|number| processors.is_set(*number));
        let is_over = &is_over;
        let processors: Vec<_> =
            watched.map(|number| scope.spawn(move || watch_processor(number, is_over))).collect();
        let disk = scope.spawn(|| watch_disk(&file, is_over).context(disk_failed));

        let result = work();
        is_over.store(true, Ordering::Relaxed);

        let mut standstills = join(disk)?;
        for processor in processors {
            match join(processor) {
                Ok(mut more) => standstills.append(&mut more),
                Err(failure) => eprintln!("{failure}"),
            }
        }
        Ok((result?, standstills))
    });

    std::fs::remove_file(&path).context(disk_failed)?;
    result
}

fn join<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn watch_processor(number: usize, is_over: &AtomicBool) -> Result<Vec<Standstill>, Failure> {
    pin_with_top_priority(number).context(|| format!("cannot watch processor {number}"))?;

    let mut standstills = Vec::new();
    while !is_over.load(Ordering::Relaxed) {
        let began = Instant::now();
        thread::sleep(PROCESSOR_PAUSE);
        record_if_long(&mut standstills, Part::Processor(number), began.elapsed());
    }
    Ok(standstills)
}

/// Binds this thread to the processor, and gives it priority over all others.
fn pin_with_top_priority(number: usize) -> io::Result<()> {
    let mut only = CpuSet::new();
    only.set(number);
    sched_setaffinity(None, &only)?;

    let thread = gettid().as_raw_nonzero().to_string();
    // `rustix` has no function for scheduling priorities.
    let chrt = Command::new("chrt")
        .args(["--fifo", "--pid", "1", &thread])
        .stdin(Stdio::null())
        .status()?;
    if chrt.success() {
        return Ok(());
    }
    Err(io::Error::other(format!("`chrt --fifo` ended with {chrt}: a monitor has to be root")))
}

fn watch_disk(file: &File, is_over: &AtomicBool) -> io::Result<Vec<Standstill>> {
    let block = [0x5a; BLOCK_BYTES];
    let mut standstills = Vec::new();
    file.write_all_at(&block, 0)?;
    file.sync_all()?;

    while !is_over.load(Ordering::Relaxed) {
        let began = Instant::now();
        file.write_all_at(&block, 0)?;
        file.sync_data()?;
        record_if_long(&mut standstills, Part::Disk, began.elapsed());
        thread::sleep(DISK_PAUSE);
    }
    Ok(standstills)
}

fn record_if_long(standstills: &mut Vec<Standstill>, part: Part, took: Duration) {
    if took >= part.min_standstill() {
        standstills.push(Standstill::ended(part, took));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_worth_telling_is_told_with_its_time() {
        let mut standstills = Vec::new();
        record_if_long(&mut standstills, Part::Disk, Duration::from_millis(19));
        record_if_long(&mut standstills, Part::Processor(1), Duration::from_millis(4));
        record_if_long(&mut standstills, Part::Processor(1), Duration::from_millis(7));

        let [standstill] = &standstills[..] else { panic!("one of them: {standstills:?}") };
        assert_eq!((standstill.part, standstill.duration_us()), (Part::Processor(1), 7_000));
        assert!(standstill.span.end <= now_us());
    }

    #[test]
    fn what_is_watched_comes_back_and_nothing_stays_in_the_folder() {
        let directory = tempfile::tempdir().expect("a folder");
        let work = || {
            thread::sleep(Duration::from_millis(5));
            Ok("done")
        };
        let (result, _) = during(directory.path(), work).expect("the disk works");
        assert_eq!(result, "done");
        assert_eq!(std::fs::read_dir(directory.path()).expect("a folder").count(), 0);
        let failed = during(directory.path(), || Err::<(), _>(Failure::new("no")));
        assert_eq!(failed.expect_err("it failed").to_string(), "no");
        assert_eq!(std::fs::read_dir(directory.path()).expect("a folder").count(), 0);
    }
}
