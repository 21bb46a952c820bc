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
const NAP: Duration = Duration::from_millis(1);

/// Minimum standstill of a processor to report. A running processor never delays the thread with
/// the highest priority for so long.
const LEAST_OF_PROCESSOR: Duration = Duration::from_millis(5);

/// Minimum standstill of the disk to report, above the usual wait for other writes.
const LEAST_OF_DISK: Duration = Duration::from_millis(20);

/// Pause of the disk monitor after a sync.
const REST: Duration = Duration::from_millis(20);

const BLOCK_BYTES: usize = 4096;

/// A period in which a part of the machine did not respond.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Standstill {
    /// In microseconds since 1970.
    pub(super) span: Range<u64>,
    pub(super) of: Part,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    Processor(usize),
    Disk,
}

impl Part {
    fn least(self) -> Duration {
        match self {
            Self::Processor(_) => LEAST_OF_PROCESSOR,
            Self::Disk => LEAST_OF_DISK,
        }
    }
}

impl Standstill {
    /// Creates a standstill of this length that ends now.
    fn ended(of: Part, took: Duration) -> Self {
        let until = now_us();
        let took = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        Self { span: until.saturating_sub(took)..until, of }
    }

    pub(super) fn took_us(&self) -> u64 {
        self.span.end - self.span.start
    }
}

/// Runs `work`, and monitors the processors and the disk of `folder` meanwhile.
///
/// Prints a message if the user may not monitor the processors.
pub(super) fn during<T>(
    folder: &Path,
    work: impl FnOnce() -> Result<T, Failure>,
) -> Result<(T, Vec<Standstill>), Failure> {
    let processors = sched_getaffinity(None).map_err(io::Error::from);
    let processors = processors.context(|| "cannot ask for the processors".into())?;
    let path = folder.join("monitor");
    let about_disk = || format!("cannot watch the disk with {}", path.display());
    let file = OpenOptions::new().create_new(true).write(true).open(&path);
    let file = file.context(about_disk)?;
    let is_over = AtomicBool::new(false);
    let done = thread::scope(|scope| {
        let watched = (0..CpuSet::MAX_CPU).filter(|number| processors.is_set(*number));
        let is_over = &is_over;
        let processors: Vec<_> =
            watched.map(|number| scope.spawn(move || watch_processor(number, is_over))).collect();
        let disk = scope.spawn(|| watch_disk(&file, is_over).context(about_disk));
        let done = work();
        is_over.store(true, Ordering::Relaxed);
        let mut seen = joined(disk)?;
        for processor in processors {
            match joined(processor) {
                Ok(mut more) => seen.append(&mut more),
                Err(failure) => eprintln!("{failure}"),
            }
        }
        Ok((done?, seen))
    });
    std::fs::remove_file(&path).context(about_disk)?;
    done
}

fn joined<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn watch_processor(number: usize, is_over: &AtomicBool) -> Result<Vec<Standstill>, Failure> {
    go_first_on(number).context(|| format!("cannot watch processor {number}"))?;
    let mut seen = Vec::new();
    while !is_over.load(Ordering::Relaxed) {
        let began = Instant::now();
        thread::sleep(NAP);
        note(&mut seen, Part::Processor(number), began.elapsed());
    }
    Ok(seen)
}

/// Binds this thread to the processor, and gives it priority over all others.
fn go_first_on(number: usize) -> io::Result<()> {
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
    let mut seen = Vec::new();
    file.write_all_at(&block, 0)?;
    file.sync_all()?;
    while !is_over.load(Ordering::Relaxed) {
        let began = Instant::now();
        file.write_all_at(&block, 0)?;
        file.sync_data()?;
        note(&mut seen, Part::Disk, began.elapsed());
        thread::sleep(REST);
    }
    Ok(seen)
}

fn note(seen: &mut Vec<Standstill>, of: Part, took: Duration) {
    if took >= of.least() {
        seen.push(Standstill::ended(of, took));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_worth_telling_is_told_with_its_time() {
        let mut seen = Vec::new();
        note(&mut seen, Part::Disk, Duration::from_millis(19));
        note(&mut seen, Part::Processor(1), Duration::from_millis(4));
        note(&mut seen, Part::Processor(1), Duration::from_millis(7));
        let [it] = &seen[..] else { panic!("one of them: {seen:?}") };
        assert_eq!((it.of, it.took_us()), (Part::Processor(1), 7_000));
        assert!(it.span.end <= now_us());
    }

    #[test]
    fn what_is_watched_comes_back_and_nothing_stays_in_the_folder() {
        let folder = tempfile::tempdir().expect("a folder");
        let work = || {
            thread::sleep(Duration::from_millis(5));
            Ok("done")
        };
        let (done, _) = during(folder.path(), work).expect("the disk works");
        assert_eq!(done, "done");
        assert_eq!(std::fs::read_dir(folder.path()).expect("a folder").count(), 0);
        let failed = during(folder.path(), || Err::<(), _>(Failure::new("no")));
        assert_eq!(failed.expect_err("it failed").to_string(), "no");
        assert_eq!(std::fs::read_dir(folder.path()).expect("a folder").count(), 0);
    }
}
