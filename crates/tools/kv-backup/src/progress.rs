//! [`Progress`] of long work: a line that is overwritten on a terminal, and log lines elsewhere.
//!
//! A thread prints the line, so the line also appears while the work waits for the storage.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, Sender, bounded};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use log::info;
use units::size_text;

const TERMINAL_INTERVAL: Duration = Duration::from_millis(200);
const FIRST_LOG_DELAY: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The first step of every command that reads an archive.
pub(crate) const READING_INDEX: &str = "reading the archive's index";

#[derive(Debug)]
pub(crate) struct Progress {
    line: Arc<Mutex<Line>>,
    finish: Sender<()>,
    /// `None` if no thread could be started. The work then continues silently.
    printer: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct Line {
    step: String,
    amount: Option<Amount>,
    output: Output,
}

#[derive(Debug)]
enum Output {
    Log,
    /// Has a bar while the line is on the screen. Dropping the bar erases the line.
    Terminal(Option<ProgressBar>),
}

#[derive(Clone, Copy, Debug)]
enum Amount {
    Fraction { done: u64, total: u64 },
    Bytes(u64),
}

impl Progress {
    pub(crate) fn new(step: impl Into<String>) -> Self {
        if ProgressDrawTarget::stderr().is_hidden() {
            Self::start(step.into(), FIRST_LOG_DELAY, Output::Log)
        } else {
            Self::start(step.into(), TERMINAL_INTERVAL, Output::Terminal(None))
        }
    }

    /// For the background work of a service, which nobody waits for.
    pub(crate) fn logged(step: impl Into<String>) -> Self {
        Self::start(step.into(), LOG_INTERVAL, Output::Log)
    }

    /// Starts the thread, which prints the line for the first time after `delay`.
    fn start(step: String, mut delay: Duration, output: Output) -> Self {
        let interval = match output {
            Output::Log => LOG_INTERVAL,
            Output::Terminal(_) => TERMINAL_INTERVAL,
        };
        let line = Arc::new(Mutex::new(Line { step, amount: None, output }));
        let (finish, finished) = bounded(1);

        let shared = Arc::clone(&line);
        let printer = thread::Builder::new().spawn(move || {
            while finished.recv_timeout(delay) == Err(RecvTimeoutError::Timeout) {
                lock(&shared).print();
                delay = interval;
            }
        });
        Self { line, finish, printer: printer.ok() }
    }

    pub(crate) fn begin(&mut self, step: impl Into<String>) {
        let mut line = lock(&self.line);
        line.step = step.into();
        line.amount = None;
    }

    pub(crate) fn show(&mut self, done: u64, total: u64) {
        lock(&self.line).amount = Some(Amount::Fraction { done, total });
    }

    pub(crate) fn show_bytes(&mut self, bytes: u64) {
        lock(&self.line).amount = Some(Amount::Bytes(bytes));
    }

    /// Keeps the line off the terminal while `print` writes there.
    pub(crate) fn suspend<T>(&mut self, print: impl FnOnce() -> T) -> T {
        let mut line = lock(&self.line);
        line.erase();
        print()
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        let _ = self.finish.send(());
        if let Some(printer) = self.printer.take() {
            let _ = printer.join();
        }
        lock(&self.line).erase();
    }
}

fn lock(line: &Mutex<Line>) -> MutexGuard<'_, Line> {
    line.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Line {
    fn print(&mut self) {
        let text = self.to_string();
        match &mut self.output {
            Output::Log => info!("{text}"),
            Output::Terminal(bar) => bar.get_or_insert_with(bar_of_text).set_message(text),
        }
    }

    fn erase(&mut self) {
        if let Output::Terminal(bar) = &mut self.output {
            *bar = None;
        }
    }
}

/// Returns a bar that shows only its message. That never wraps, so a redraw erases no warning.
fn bar_of_text() -> ProgressBar {
    let style = ProgressStyle::with_template("{wide_msg}").expect("the template is a constant");
    ProgressBar::no_length().with_style(style)
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.step)?;
        match self.amount {
            None => Ok(()),
            Some(Amount::Bytes(bytes)) => write!(f, ": {}", size_text(bytes)),
            Some(Amount::Fraction { done, total }) => {
                let percent = u128::from(done.min(total)) * 100 / u128::from(total.max(1));
                write!(f, ": {percent} %")
            }
        }
    }
}
