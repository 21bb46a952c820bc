//! Imitates a CPU limit, by pausing a process for a part of each period.
//!
//! A control group does the same to a process that has used up its quota. But whether a light load
//! reaches a quota depends on the program and its build, so two programs would get unequal faults.

use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

/// Throttles a child process. Drop this before waiting for the child, which frees its process ID.
#[derive(Debug)]
pub struct Throttle {
    stop: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Throttle {
    pub fn start(pid: u32, pause: Duration, period: Duration) -> Self {
        let pid = Pid::from_raw(pid.try_into().unwrap()).unwrap();
        let running = period.saturating_sub(pause);
        let (stop, stopped) = mpsc::channel();

        let thread = thread::spawn(move || {
            while stopped.recv_timeout(running) == Err(RecvTimeoutError::Timeout) {
                kill_process(pid, Signal::STOP).unwrap();
                thread::sleep(pause);
                kill_process(pid, Signal::CONT).unwrap();
            }
        });
        Self { stop, thread: Some(thread) }
    }
}

impl Drop for Throttle {
    fn drop(&mut self) {
        let _ = self.stop.send(());
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
