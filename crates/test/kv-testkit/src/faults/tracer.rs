//! Makes the system calls of a process fail or stall.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::{Need, Process, Signal, programs, require, wait_until};

/// An attached `strace`. Dropping it detaches the tracer, and the process continues.
#[derive(Debug)]
pub struct Tracer(Process);

impl Tracer {
    /// Starts to inject faults, in the syntax of `strace --inject`: `fdatasync:error=EIO`.
    pub fn attach(pid: u32, injection: &str) -> Self {
        require(Need::Tracing);

        let mut command = programs::command("strace");
        command.args(["--follow-forks", "--output=/dev/null", "--inject", injection]);
        command.args(["--attach", &pid.to_string()]);
        let mut strace = Process::spawn(&mut command);

        wait_until("strace to attach", || {
            // The injected fault may end the process before this loop sees the tracer.
            let has_finished = strace.exit_status().is_some_and(|status| status.success());
            has_finished || are_all_threads_traced(pid)
        });
        Self(strace)
    }

    /// Kills the tracer of a process that has exited. A graceful detach would wait forever for
    /// threads whose calls the tracer delays.
    pub fn abandon(mut self) {
        self.0.kill();
    }
}

impl Drop for Tracer {
    fn drop(&mut self) {
        // A timeout during a panic would abort all tests. Dropping the process kills it anyway.
        if !std::thread::panicking() {
            self.0.terminate(Signal::TERM);
        }
    }
}

/// Returns a command that runs `inner` with every sync delayed, and lists the syncs in `trace`.
///
/// Unlike a [`Tracer`], this does not stop the program at its other system calls. The program is
/// the direct child of the caller, so signals reach it.
pub fn with_slow_syncs(inner: &Command, delay: Duration, trace: &Path) -> Command {
    require(Need::Tracing);

    let mut strace = programs::command("strace");
    strace.args(["--daemonize", "--follow-forks", "--seccomp-bpf", "--signal=none", "-tt"]);
    strace.arg("--output").arg(trace);

    // strace stops a new thread at every call until the filter has matched once. The threads of
    // glibc and of Go make one of the last two calls when they start.
    strace.arg("--trace=fsync,fdatasync,set_robust_list,sigaltstack");
    strace.arg(format!("--inject=fsync,fdatasync:delay_enter={}", delay.as_micros()));
    programs::wrap(strace, inner)
}

fn are_all_threads_traced(pid: u32) -> bool {
    let Ok(threads) = fs::read_dir(format!("/proc/{pid}/task")) else { return false };

    threads.flatten().all(|thread| {
        let status = fs::read_to_string(thread.path().join("status")).unwrap_or_default();
        let tracer = status.lines().find_map(|line| line.strip_prefix("TracerPid:"));
        tracer.is_some_and(|pid| pid.trim() != "0")
    })
}
