//! Limits a member's memory and page cache, as a container does.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{self, Command};

use kv_testkit::programs;
use units::Size;
use xtask::failure::{Context, Failure};

/// A control group, which is removed on drop.
pub(super) struct MemoryLimit(PathBuf);

impl MemoryLimit {
    pub(super) fn create(node: usize, size: Size) -> Result<Self, Failure> {
        let failed = || "--memory needs root, and the memory controller of cgroups".to_owned();
        let groups = fs::read_to_string("/proc/self/cgroup").context(failed)?;

        let root = Path::new("/sys/fs/cgroup");
        let (parent, file) = match groups.lines().find_map(|line| line.split_once(":memory:/")) {
            Some((_, own)) => (root.join("memory").join(own), "memory.limit_in_bytes"),
            // In version 2, only the root may have both processes and children with limits.
            None => (root.to_owned(), "memory.max"),
        };

        let group = Self(parent.join(format!("kv-bench-{}-{node}", process::id())));
        fs::create_dir(&group.0).context(failed)?;
        fs::write(group.0.join(file), size.0.to_string()).context(failed)?;
        Ok(group)
    }

    /// Returns a command that enters the group first, because a node reads its limit at startup.
    pub(super) fn wrap(&self, server: &Command) -> Command {
        let mut shell = programs::command("sh");
        shell.args(["-c", r#"echo $$ > "$0/cgroup.procs" && exec "$@""#]).arg(&self.0);
        programs::wrap(shell, server)
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}
