//! Standard output and standard error of a running server, without waiting for their readers.
//!
//! The reader of a pipe or a terminal may stop reading, and then a write to it blocks. No thread of
//! the server may block there, and no reader may prevent the process from ending. So after
//! [`start`], each stream has a queue and a thread that writes it:
//!
//! 1. Only a process that ends waits for a reader, and only for a limited time.
//! 2. The queue is bounded. A line that does not fit is dropped and counted, and the count is
//!    written in its place.
//! 3. The reason why the process ends always fits, and is the last line.
//!
//! Without [`start`], everything is written directly: a command that ends by itself can wait for
//! its reader.

use std::collections::VecDeque;
use std::fmt::Display;
use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use log::Level;

use crate::output::logging;

/// The maximum size of the queue of one stream.
const MAX_QUEUE_BYTES: usize = 1 << 20;

/// How long a process that ends waits for the readers of both streams.
const FINISH_TIMEOUT: Duration = Duration::from_secs(1);

static STDOUT: OnceLock<Background> = OnceLock::new();
static STDERR: OnceLock<Background> = OnceLock::new();

/// Starts the threads that write standard output and standard error.
pub fn start() -> io::Result<()> {
    let started = Background::start("stdout", io::stdout())?;
    STDOUT.get_or_init(|| started);
    let started = Background::start("stderr", io::stderr())?;
    STDERR.get_or_init(|| started);
    Ok(())
}

pub fn print(line: &dyn Display) {
    write(&STDOUT, io::stdout(), format!("{line}\n").into_bytes());
}

/// Writes a line to standard error, after the name of the program.
pub fn print_error(what: &dyn Display) {
    write(&STDERR, io::stderr(), logging::line(Level::Error, what));
}

/// As [`print_error`], for news that is no error.
pub(crate) fn print_note(what: &dyn Display) {
    write(&STDERR, io::stderr(), logging::line(Level::Info, what));
}

/// Writes a line like [`print_error`], even if the queue is full, and then calls [`finish`].
pub fn alert(what: &dyn Display) {
    write_now(what, Priority::High);
}

/// Prints the reason and ends this process.
pub fn exit(code: i32, why: &dyn Display) -> ! {
    static ENDING: Mutex<()> = Mutex::new(());
    // Never unlocked: of several threads that end the process, one gives its reason.
    let _first = ENDING.lock();
    write_now(why, Priority::Last);
    std::process::exit(code)
}

/// Waits until everything is written, for a limited time.
pub fn finish() {
    let deadline = Instant::now() + FINISH_TIMEOUT;
    for background in [STDOUT.get(), STDERR.get()].into_iter().flatten() {
        background.finish(deadline);
    }
}

fn write_now(what: &dyn Display, priority: Priority) {
    let Some(background) = STDERR.get() else { return print_error(what) };
    background.add(logging::line(Level::Error, what), priority);
    finish();
}

fn write(to: &OnceLock<Background>, mut directly: impl Write, line: Vec<u8>) {
    match to.get() {
        Some(background) => background.add(line, Priority::Normal),
        // If the reader is gone, there is no other place to report that.
        None => _ = directly.write_all(&line).and_then(|()| directly.flush()),
    }
}

/// Standard error for a logger that writes whole lines.
pub fn log_target() -> Box<dyn Write + Send> {
    Box::new(LogTarget)
}

struct LogTarget;

impl Write for LogTarget {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        write(&STDERR, io::stderr(), line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// What happens to a line when the queue is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Priority {
    /// The line is dropped.
    Normal,
    /// The line is added.
    High,
    /// The line is added, and closes the queue.
    Last,
}

/// A stream with its queue and its thread.
#[derive(Clone, Debug, Default)]
struct Background(Arc<SyncedQueue>);

#[derive(Debug, Default)]
struct SyncedQueue {
    queue: Mutex<Queue>,
    added: Condvar,
    /// The queue has become empty, and its last line is written.
    done: Condvar,
}

#[derive(Debug, Default)]
struct Queue {
    lines: VecDeque<Vec<u8>>,
    /// The sum of `lines`.
    size_bytes: usize,
    /// The number of lines that were dropped after the last of `lines`.
    dropped: u64,
    /// The thread is writing a line that it took from `lines`.
    is_writing: bool,
    /// The last line of the process was added.
    is_closed: bool,
}

impl Queue {
    fn push(&mut self, line: Vec<u8>) {
        self.size_bytes += line.len();
        self.lines.push_back(line);
    }

    /// Adds the number of dropped lines where they are missing.
    fn note_dropped(&mut self) {
        if self.dropped > 0 {
            let count = std::mem::take(&mut self.dropped);
            let lines = if count == 1 { "line was" } else { "lines were" };
            let note = format_args!("{count} {lines} dropped here: the reader was too slow");
            self.push(logging::line(Level::Warn, &note));
        }
    }

    fn pop(&mut self) -> Option<Vec<u8>> {
        if self.lines.is_empty() {
            self.note_dropped();
        }
        let line = self.lines.pop_front()?;
        self.size_bytes -= line.len();
        Some(line)
    }

    fn is_done(&self) -> bool {
        self.lines.is_empty() && self.dropped == 0 && !self.is_writing
    }
}

impl Background {
    fn start(name: &str, stream: impl Write + Send + 'static) -> io::Result<Self> {
        let background = Self::default();
        let writer = background.clone();
        thread::Builder::new().name(name.into()).spawn(move || writer.run(stream))?;
        Ok(background)
    }

    fn run(&self, mut stream: impl Write) {
        let mut queue = self.lock();
        loop {
            let Some(line) = queue.pop() else {
                queue = self.0.added.wait(queue).unwrap_or_else(PoisonError::into_inner);
                continue;
            };

            // The lock is released during the write, which may block.
            queue.is_writing = true;
            drop(queue);
            // If the reader is gone, there is no other place to report that.
            let _ = stream.write_all(&line).and_then(|()| stream.flush());

            queue = self.lock();
            queue.is_writing = false;
            if queue.is_done() {
                self.0.done.notify_all();
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.0.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add(&self, line: Vec<u8>, priority: Priority) {
        let mut queue = self.lock();
        if queue.is_closed {
            return;
        }
        queue.is_closed = priority == Priority::Last;

        // After lines were dropped, half of the queue must be free before it takes more. Otherwise
        // every other line would be the number of dropped ones.
        let max_bytes = if queue.dropped > 0 { MAX_QUEUE_BYTES / 2 } else { MAX_QUEUE_BYTES };
        if priority == Priority::Normal && queue.size_bytes + line.len() > max_bytes {
            queue.dropped += 1;
        } else {
            queue.note_dropped();
            queue.push(line);
        }

        drop(queue);
        self.0.added.notify_one();
    }

    fn finish(&self, deadline: Instant) {
        let left = deadline.saturating_duration_since(Instant::now());
        let is_waiting = |queue: &mut Queue| !queue.is_done();
        // Whether the reader took everything or not, the process ends.
        drop(self.0.done.wait_timeout_while(self.lock(), left, is_waiting));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, Sender, channel};

    use super::*;

    /// A reader that takes nothing before `may_take` is closed.
    struct Reader {
        may_take: Receiver<()>,
        taken: Sender<String>,
    }

    impl Write for Reader {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            let _ = self.may_take.recv();
            let _ = self.taken.send(String::from_utf8_lossy(line).into_owned());
            Ok(line.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn start() -> (Background, Sender<()>, Receiver<String>) {
        let (allow, may_take) = channel();
        let (taken, lines) = channel();
        let background = Background::start("reader", Reader { may_take, taken });
        (background.expect("a thread"), allow, lines)
    }

    #[test]
    fn lines_that_do_not_fit_are_counted_where_they_are_missing() {
        let (background, allow, lines) = start();
        let line = format!("{}\n", "x".repeat((64 << 10) - 1));
        // The thread may have taken one of them out of the queue.
        let fit = MAX_QUEUE_BYTES / line.len();
        for _ in 0..fit + 10 {
            background.add(line.clone().into_bytes(), Priority::Normal);
        }
        background.add(b"last words\n".to_vec(), Priority::Last);
        background.add(b"too late\n".to_vec(), Priority::High);
        drop(allow);
        background.finish(Instant::now() + Duration::from_mins(1));
        let taken: Vec<String> = lines.try_iter().collect();
        let kept = taken.iter().take_while(|taken| **taken == line).count();
        assert!(kept == fit || kept == fit + 1, "{kept} lines were kept");
        let note = format!("kv-server: {} lines were dropped here: ", fit + 10 - kept);
        assert!(taken[kept].starts_with(&note), "{}", taken[kept]);
        assert_eq!(taken[kept + 1..], ["last words\n"]);
    }

    #[test]
    fn a_reader_that_stops_reading_does_not_prevent_the_end() {
        let (background, allow, lines) = start();
        background.add(b"never read\n".to_vec(), Priority::Normal);
        background.finish(Instant::now() + Duration::from_millis(1));
        assert!(lines.try_recv().is_err());
        drop(allow);
    }
}
