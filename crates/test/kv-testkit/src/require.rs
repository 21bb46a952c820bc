//! Checks the tools and privileges that a test needs.
//!
//! Rust's test harness cannot skip a test at run time: a test that returns early counts as passed.
//! So a test that cannot run fails, with a line that `cargo xtask ci` repeats in its summary. The
//! tests of plain `cargo test` therefore must not require anything.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::{env, fs, thread};

use rustix::process::{Resource, geteuid, getrlimit};

/// The environment variable with the directory of the binaries under test.
///
/// Cargo rebuilds only the binaries of the package that it tests. A binary that merely lies in the
/// target directory may be outdated, so the task that has built the binaries names them here.
pub(crate) const PROGRAMS_VARIABLE: &str = "TEST_PROGRAMS";

/// A prerequisite of a test.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Need<'a> {
    /// Quorate's binaries, freshly built.
    Programs,
    /// A program in `PATH`.
    Tool(&'a str),
    /// A command that prints a version, such as `go version`, and the minimum, such as `1.26`.
    Version(&'a str, &'a str),
    /// The library that gives a process another wall clock.
    Faketime,
    /// The user ID 0.
    Root,
    /// Permission to mount file systems, and to create mount namespaces.
    Mounts,
    /// Permission to create network namespaces, and `ip`.
    NetworkNamespaces,
    /// `strace`, and permission to attach it to a running process.
    Tracing,
    /// A hard limit of at least this many open files.
    OpenFiles(u64),
    /// A minimum value of a kernel parameter, such as `net.core.somaxconn`.
    Sysctl(&'a str, u64),
}

/// Fails the current test unless this machine meets the need.
#[track_caller]
pub fn require(need: Need<'_>) {
    let thread = thread::current();
    let test = thread.name().filter(|name| *name != "main").unwrap_or("this task");
    assert!(need.is_met(), "not run: {test} needs {}", need.describe());
}

impl Need<'_> {
    fn is_met(self) -> bool {
        match self {
            Self::Programs => env::var_os(PROGRAMS_VARIABLE).is_some(),
            Self::Tool(name) => {
                let path = env::var_os("PATH").unwrap_or_default();
                env::split_paths(&path).any(|directory| directory.join(name).is_file())
            }
            Self::Version(command, minimum) => {
                output_of(command).is_some_and(|output| version_in(&output) >= version_in(minimum))
            }
            Self::Faketime => find_faketime().is_some(),
            Self::Root => geteuid().is_root(),
            // Root in a container often lacks these capabilities, so only an attempt can tell.
            Self::Mounts => output_of("unshare --mount mount -t tmpfs none /dev").is_some(),
            Self::NetworkNamespaces => output_of("unshare --net ip link set lo up").is_some(),
            Self::Tracing => {
                // With Yama, an ordinary user may trace only the tracer's own children.
                let is_restricted = sysctl("kernel.yama.ptrace_scope").is_some_and(|it| it > 0);
                let may_attach = geteuid().is_root() || !is_restricted;
                may_attach && output_of("strace --daemonize --output=/dev/null true").is_some()
            }
            Self::OpenFiles(count) => {
                getrlimit(Resource::Nofile).maximum.is_none_or(|limit| limit >= count)
            }
            Self::Sysctl(name, minimum) => sysctl(name).is_some_and(|value| value >= minimum),
        }
    }

    fn describe(self) -> String {
        match self {
            Self::Programs => "freshly built binaries: use `cargo xtask system-tests`".into(),
            Self::Tool(name) => format!("`{name}` in PATH"),
            Self::Version(command, minimum) => format!("`{command}` to report {minimum} or later"),
            Self::Faketime => "libfaketime".into(),
            Self::Root => "root".into(),
            Self::Mounts => "`unshare`, `mount`, and permission to mount".into(),
            Self::NetworkNamespaces => {
                "`unshare`, `ip`, and permission to create a network namespace".into()
            }
            Self::Tracing => "a recent `strace`, and permission to trace a process".into(),
            Self::OpenFiles(count) => format!("a hard limit of at least {count} open files"),
            Self::Sysctl(name, minimum) => format!("{name} of at least {minimum}"),
        }
    }
}

/// Requires libfaketime, and returns its path for `LD_PRELOAD`.
#[track_caller]
pub fn faketime() -> PathBuf {
    require(Need::Faketime);
    find_faketime().unwrap()
}

fn find_faketime() -> Option<PathBuf> {
    // Debian has a directory for each architecture.
    let by_architecture = fs::read_dir("/usr/lib").ok()?.flatten().map(|entry| entry.path());
    let directories = by_architecture.chain(["/usr/lib".into(), "/usr/lib64".into()]);
    directories.map(|it| it.join("faketime/libfaketimeMT.so.1")).find(|path| path.exists())
}

/// Runs a command line without quotes. Returns its standard output if it succeeds.
fn output_of(command_line: &str) -> Option<String> {
    let mut words = command_line.split(' ');
    let output = Command::new(words.next()?).args(words).stdin(Stdio::null()).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Returns the components of the first number in `text`: `[1, 26, 8]` for `go version go1.26.8`.
fn version_in(text: &str) -> Vec<u64> {
    let start = text.trim_start_matches(|c: char| !c.is_ascii_digit());
    let version = start.split(|c: char| !c.is_ascii_digit() && c != '.').next().unwrap_or_default();
    version.split('.').map_while(|component| component.parse().ok()).collect()
}

fn sysctl(name: &str) -> Option<u64> {
    let path = format!("/proc/sys/{}", name.replace('.', "/"));
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "a_missing_tool_fails_the_test needs `no-such-tool` in PATH")]
    fn a_missing_tool_fails_the_test() {
        require(Need::Tool("sh"));
        require(Need::Tool("no-such-tool"));
    }

    #[test]
    fn an_old_version_counts_as_a_missing_tool() {
        assert!(Need::Version("echo go version go1.26.8 linux/amd64", "1.26").is_met());
        assert!(Need::Version("echo v22.1.0", "20.19").is_met());

        assert!(!Need::Version("echo go version go1.9.7 linux/amd64", "1.26").is_met());
        assert!(!Need::Version("echo unknown", "1").is_met());
        assert!(!Need::Version("no-such-tool --version", "1").is_met());
    }
}
