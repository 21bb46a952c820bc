//! The settings whose defaults follow the memory of the machine, or of the container.
//!
//! Nodes may have different values, because no command's result depends on them: buffers are
//! local, and only the leader acts on `keep-memory`, by proposing a compaction in the log.

use std::path::{Path, PathBuf};
use std::{fs, io};

use kv_node::settings::NodeMemory;
use kv_proto::{ClusterSettings, Setting};
use procfs_core::process::MountInfo;
use procfs_core::{FromRead, ProcessCGroup, ProcessCGroups};

const MIB: u64 = 1 << 20;

/// The memory that is assumed on a system that does not report it the way Linux does.
const ASSUMED_BYTES: u64 = 2048 * MIB;

/// Larger caches gain little by default, because the system's page cache has the state file too.
const MAX_CACHE_BYTES: u64 = 128 * MIB;

/// The minimum default for the history, however small the node is.
const MIN_KEEP_BYTES: u64 = 64 * MIB;

/// The minimum default for requests, and for responses: several of the largest ones.
const MIN_IN_FLIGHT_BYTES: u64 = 32 * MIB;

/// The files that report the machine's memory, and the limits of this process's control groups.
///
/// They are found only once, because a machine with containers has thousands of mounts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemorySources(Vec<Source>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Source {
    path: PathBuf,
    /// What precedes the number in its line.
    prefix: &'static str,
    unit_bytes: u64,
}

impl MemorySources {
    /// `root` is the root of the file system.
    pub(super) fn find(root: &Path) -> Self {
        let groups = ProcessCGroups::from_file(root.join("proc/self/cgroup"));
        let groups = groups.map_or_default(|groups| groups.0);

        // Line by line, so that an unusual mount cannot hide the limit of a container.
        let mounts = fs::read_to_string(root.join("proc/self/mountinfo")).unwrap_or_default();
        let mounts = mounts.lines().filter_map(|line| MountInfo::from_line(line).ok());

        let machine =
            Source { path: root.join("proc/meminfo"), prefix: "MemTotal:", unit_bytes: 1024 };
        let of_groups = mounts.filter_map(|mount| group_sources(root, &mount, &groups));
        Self(of_groups.flatten().chain([machine]).filter(|it| it.bytes().is_ok()).collect())
    }

    /// Returns the lowest current value. Returns `None` if any file cannot be read, for example
    /// for lack of descriptors: that must not look like a lifted limit.
    pub(crate) fn bytes(&self) -> Option<u64> {
        let values: io::Result<Vec<_>> = self.0.iter().map(Source::bytes).collect();
        values.ok()?.into_iter().flatten().min()
    }
}

impl Source {
    /// Returns `None` if the file sets no limit, which it spells "max".
    fn bytes(&self) -> io::Result<Option<u64>> {
        match fs::read_to_string(&self.path) {
            Ok(text) => Ok(field(&text, self.prefix).map(|it| it.saturating_mul(self.unit_bytes))),
            // The file appears when the group's memory controller is enabled.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Returns how much of the page cache a node may fill in advance. `memory_bytes` is its limit, of
/// which the state's index takes `index_bytes`.
pub(crate) fn read_ahead_bytes(memory_bytes: Option<u64>, index_bytes: u64) -> u64 {
    let own_bytes = memory_bytes.unwrap_or(ASSUMED_BYTES).saturating_sub(index_bytes);

    // Other programs on the machine, such as an API server, may have taken most of it.
    let machine = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let unused_kib = field(&machine, "MemAvailable:").unwrap_or(u64::MAX);

    // The other half is for requests, responses and the pages that clients ask for.
    own_bytes.min(unused_kib.saturating_mul(1024)) / 2
}

pub(crate) fn node_memory(bytes: Option<u64>) -> NodeMemory {
    NodeMemory { bytes, defaults: memory_defaults(bytes) }
}

fn memory_defaults(memory_bytes: Option<u64>) -> ClusterSettings {
    let memory_bytes = memory_bytes.unwrap_or(ASSUMED_BYTES);
    let fraction = |divisor: u64| (memory_bytes / divisor / MIB).max(1) * MIB;

    // These settings have a fixed default, which suits a large machine and is their maximum here.
    let in_flight = |setting: Setting, bytes: u64| {
        let max_bytes = setting.default_value().unwrap_or(u64::MAX);
        (setting, bytes.clamp(MIN_IN_FLIGHT_BYTES, max_bytes))
    };

    let defaults = [
        (Setting::KeepMemory, fraction(8).max(MIN_KEEP_BYTES)),
        (Setting::CacheSize, fraction(64).min(MAX_CACHE_BYTES)),
        in_flight(Setting::MaxAnswerMemory, fraction(8)),
        in_flight(Setting::MaxRequestMemory, fraction(8)),
    ];
    defaults.into_iter().collect()
}

/// Returns the files that limit this process in the control groups of one mount.
fn group_sources(root: &Path, mount: &MountInfo, groups: &[ProcessCGroup]) -> Option<Vec<Source>> {
    let (group, files) = match mount.fs_type.as_str() {
        "cgroup2" => {
            // Version 2 has one hierarchy, which has the number 0.
            let group = groups.iter().find(|group| group.hierarchy == 0)?;
            (group, [("memory.max", ""), ("memory.high", "")])
        }
        "cgroup" if mount.super_options.contains_key("memory") => {
            let group = groups.iter().find(|it| it.controllers.iter().any(|it| it == "memory"))?;
            // Version 1 also reports the limit of the parents that are not mounted.
            let inherited = ("memory.stat", "hierarchical_memory_limit ");
            (group, [("memory.limit_in_bytes", ""), inherited])
        }
        _ => return None,
    };

    // A container may see only its own group, under a name that it cannot resolve.
    let group = Path::new(&group.pathname).strip_prefix(&mount.root).unwrap_or(Path::new(""));
    let top = root.join(mount.mount_point.strip_prefix("/").ok()?);

    // The limits of the parents apply too.
    let sources = group.ancestors().flat_map(|group| {
        let directory = top.join(group);
        files.map(|(file, prefix)| Source { path: directory.join(file), prefix, unit_bytes: 1 })
    });
    Some(sources.collect())
}

/// Returns the number that follows `name` at the start of a line.
///
/// procfs does not read the files of a control group, and rejects a `meminfo` that lacks any of the
/// kernel's usual fields, as that of a sandbox may.
fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const V2: &str = "30 24 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw";
    const V1: &str = "40 36 0:36 /docker/ab /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n\
                      41 36 0:37 /docker/ab /sys/fs/cgroup/pids ro - cgroup cgroup rw,pids";

    /// Returns the MiB of a process on a machine with 8 GiB, and these files in `/sys/fs/cgroup`.
    fn mebibytes(mounts: &str, groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        };
        write("proc/meminfo", "MemTotal:        8388608 kB\nMemFree: 1 kB");
        write("proc/self/mountinfo", mounts);
        write("proc/self/cgroup", groups);
        for (path, text) in files {
            write(&format!("sys/fs/cgroup/{path}"), text);
        }
        MemorySources::find(root.path()).bytes().map(|bytes| bytes / MIB)
    }

    #[test]
    fn the_lowest_limit_of_the_machine_and_the_control_groups_counts() {
        let half = "536870912";
        let one = "1073741824";
        assert_eq!(mebibytes("", "", &[]), Some(8192));
        assert_eq!(mebibytes(V2, "0::/", &[("memory.max", "max")]), Some(8192));
        assert_eq!(mebibytes(V2, "0::/", &[("memory.max", one)]), Some(1024));
        let service = [("a/b/memory.max", "max"), ("a/memory.max", one), ("c/memory.max", half)];
        assert_eq!(mebibytes(V2, "0::/a/b", &service), Some(1024));
        assert_eq!(
            mebibytes(V2, "0::/a", &[("a/memory.max", one), ("a/memory.high", half)]),
            Some(512)
        );

        let groups = "5:pids:/x\n4:memory:/docker/ab\n0::/";
        let limit = "memory/memory.limit_in_bytes";
        let none = (limit, "9223372036854771712");
        assert_eq!(mebibytes(V1, groups, &[none]), Some(8192));
        assert_eq!(mebibytes(V1, groups, &[(limit, half)]), Some(512));
        assert_eq!(mebibytes(V1, "4:memory:/elsewhere", &[(limit, half)]), Some(512));
        let of_pod = ("memory/memory.stat", "rss 1\nhierarchical_memory_limit 1073741824");
        assert_eq!(mebibytes(V1, groups, &[none, of_pod]), Some(1024));
        assert_eq!(MemorySources::find(Path::new("/no/such/root")).bytes(), None);
    }

    #[test]
    fn a_limit_may_appear_later_and_a_failed_read_does_not_lift_it() {
        let root = tempfile::tempdir().unwrap();
        let [parent, own] = ["parent", "own"].map(|name| root.path().join(name));
        let source = |path: &Path| Source { path: path.to_owned(), prefix: "", unit_bytes: 1 };
        let sources = MemorySources(vec![source(&parent), source(&own)]);

        fs::write(&parent, "900").unwrap();
        assert_eq!(sources.bytes(), Some(900));
        fs::write(&own, "500").unwrap();
        assert_eq!(sources.bytes(), Some(500));

        fs::remove_file(&own).unwrap();
        fs::create_dir(&own).unwrap();
        assert_eq!(sources.bytes(), None);
    }

    #[test]
    fn the_defaults_grow_with_the_memory_and_are_valid() {
        for (memory, expected) in [
            (4, [64, 1, 32, 32]),
            (512, [64, 8, 64, 64]),
            (2000, [250, 31, 250, 250]),
            (65_536, [8192, 128, 1024, 256]),
        ] {
            let defaults = memory_defaults(Some(memory * MIB));
            let values = [
                Setting::KeepMemory,
                Setting::CacheSize,
                Setting::MaxAnswerMemory,
                Setting::MaxRequestMemory,
            ]
            .map(|setting| {
                assert_eq!(setting.check(defaults.limit(setting)), Ok(()));
                defaults.limit(setting) / MIB
            });
            assert_eq!(values, expected);
        }
    }
}
