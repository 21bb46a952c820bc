//! The settings whose defaults follow the memory of the machine, or of the container.
//!
//! Nodes may have different values, because no command's result depends on them: buffers are
//! local, and only the leader acts on `keep-memory`, by proposing a compaction in the log.

use std::fs;
use std::path::Path;

use kv_proto::{ClusterSettings, Setting};

const MIB: u64 = 1 << 20;

/// The memory that is assumed on a system that does not report it the way Linux does.
const ASSUMED_BYTES: u64 = 2048 * MIB;

/// Larger caches gain little by default, because the system's page cache has the state file too.
const MAX_CACHE_BYTES: u64 = 128 * MIB;

/// What version 0.1.1 allows for history. An upgrade must not shorten it.
const MIN_KEEP_BYTES: u64 = 64 * MIB;

/// The minimum default for requests, and for responses: several of the largest ones.
const MIN_IN_FLIGHT_BYTES: u64 = 32 * MIB;

/// Returns the memory that this process may use, if the system reports it.
pub(super) fn available_bytes() -> Option<u64> {
    memory_bytes(Path::new("/"))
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

pub(crate) fn memory_defaults(memory_bytes: Option<u64>) -> ClusterSettings {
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

/// Returns the lowest of the machine's memory and the limits of the control groups of this process.
/// `root` is the root of the file system.
fn memory_bytes(root: &Path) -> Option<u64> {
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap_or_default();
    let machine_kib = field(&read("proc/meminfo"), "MemTotal:");
    let groups = read("proc/self/cgroup");
    let mounts = read("proc/self/mountinfo");

    let limits = mounts.lines().filter_map(|mount| group_limit(root, mount, &groups));
    limits.chain(machine_kib.map(|kib| kib.saturating_mul(1024))).min()
}

/// Returns the limit of this process in the control groups of one line of `mountinfo`, if any.
fn group_limit(root: &Path, mount: &str, groups: &str) -> Option<u64> {
    // The format is `ID PARENT DEVICE ROOT MOUNT_POINT ... - TYPE SOURCE OPTIONS`.
    let (location, kind) = mount.split_once(" - ")?;
    let mut location = location.split(' ');
    let mounted_group = location.nth(3)?;
    let mount_point = location.next()?;
    let mut kind = kind.split(' ');

    let has = |list: &str, controller| list.split(',').any(|name| name == controller);
    // Version 2 has one hierarchy, which lists no controllers.
    let (controller, files) = match (kind.next()?, kind.nth(1)?) {
        ("cgroup2", _) => ("", ["memory.max", "memory.high"].as_slice()),
        ("cgroup", options) if has(options, "memory") => {
            ("memory", ["memory.limit_in_bytes"].as_slice())
        }
        _ => return None,
    };

    // Each line of `groups` is `ID:CONTROLLERS:PATH`.
    let mut groups = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let (_, group) = groups.find(|(controllers, _)| has(controllers, controller))?;
    // A container may see only its own group, under a name that it cannot resolve.
    let group = Path::new(group).strip_prefix(mounted_group).unwrap_or(Path::new(""));
    let top = root.join(mount_point.trim_start_matches('/'));

    // The limits of the parents apply too. "max" stands for none.
    let limits = group.ancestors().flat_map(|group| {
        let directory = top.join(group);
        let read = move |file| fs::read_to_string(directory.join(file)).unwrap_or_default();
        // Version 1 also reports the limit of the parents that are not mounted.
        let inherited = field(&read("memory.stat"), "hierarchical_memory_limit ");
        files.iter().filter_map(move |file| read(file).trim().parse().ok()).chain(inherited)
    });
    limits.min()
}

/// Returns the number that follows `name` at the start of a line.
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
        memory_bytes(root.path()).map(|bytes| bytes / MIB)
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
        assert_eq!(memory_bytes(Path::new("/no/such/root")), None);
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
