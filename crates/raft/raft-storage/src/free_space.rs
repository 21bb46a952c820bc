//! [`FreeSpace`]: how much this process may still allocate on a file system.
//!
//! `statvfs` gives every caller the same two figures: the free blocks, and those available to an
//! unprivileged user. On ext4, two reserves make up the difference:
//!
//! 1. The *privileged reserve*, by default 5% of the disk. It is open to the user `resuid`, to the
//!    group `resgid` unless that is 0, and to processes with `CAP_SYS_RESOURCE`. All three refer to
//!    the initial user namespace. The rule is the kernel's `ext4_has_free_clusters`.
//! 2. The *internal reserve*, which ext4 keeps for its metadata. No process can allocate it.
//!
//! On other file systems, and wherever the privilege cannot be established, as on a system without
//! `/proc`, only the available blocks count.
//!
//! The result is too high under a user quota, and with `bigalloc`, whose larger clusters are taken
//! for blocks. So callers must still expect a write to fail for lack of space.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::OnceLock;

const ROOT: u32 = 0;
const CAP_SYS_RESOURCE: u64 = 1 << 24;

/// The fixed inode number of the initial user namespace.
const INITIAL_USER_NAMESPACE: u64 = 0xEFFF_FFFD;

/// The largest internal reserve that ext4 chooses by itself.
const DEFAULT_INTERNAL_BLOCKS: u64 = 4096;

/// Measures one directory. It looks the privilege up only once, because callers measure often.
#[derive(Debug, Default)]
pub(crate) struct FreeSpace {
    allowance: OnceLock<Allowance>,
}

#[derive(Clone, Copy, Debug)]
enum Allowance {
    Ordinary,
    Privileged { internal_blocks: u64 },
}

impl FreeSpace {
    /// Returns `None` if the file system reports no size.
    pub(crate) fn bytes(&self, directory: &Path) -> Option<u64> {
        let disk = rustix::fs::statvfs(directory).ok().filter(|disk| disk.f_blocks > 0)?;

        let blocks = match self.allowance(directory) {
            Allowance::Ordinary => disk.f_bavail,
            // Under a project quota, both figures are the rest of the quota, without any reserve.
            Allowance::Privileged { internal_blocks } => {
                disk.f_bfree.saturating_sub(internal_blocks).max(disk.f_bavail)
            }
        };
        Some(blocks.saturating_mul(disk.f_frsize))
    }

    fn allowance(&self, directory: &Path) -> Allowance {
        if let Some(known) = self.allowance.get() {
            return *known;
        }

        match find_allowance(directory) {
            Ok(found) => *self.allowance.get_or_init(|| found),
            // An error is not cached: the process may only be out of file descriptors for now.
            Err(_) => Allowance::Ordinary,
        }
    }
}

fn find_allowance(directory: &Path) -> io::Result<Allowance> {
    let device = rustix::fs::stat(directory)?.st_dev;
    let device = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    let Some(owners) = ReserveOwners::parse(&read_text("/proc/self/mountinfo")?, &device) else {
        return Ok(Allowance::Ordinary);
    };

    let status = read_text("/proc/self/status")?;
    let process = Credentials::parse(&status).ok_or(io::ErrorKind::InvalidData)?;
    if !owners.admit(&process, UserNamespace::current()?) {
        return Ok(Allowance::Ordinary);
    }

    let internal_blocks = internal_blocks(&device).unwrap_or(DEFAULT_INTERNAL_BLOCKS);
    Ok(Allowance::Privileged { internal_blocks })
}

/// Reads a file that may contain names in any encoding.
fn read_text(path: &str) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(path)?).into_owned())
}

fn internal_blocks(device: &str) -> Option<u64> {
    let link = fs::read_link(format!("/sys/dev/block/{device}")).ok()?;
    let setting = Path::new("/sys/fs/ext4").join(link.file_name()?).join("reserved_clusters");
    fs::read_to_string(setting).ok()?.trim().parse().ok()
}

/// The mount options `resuid` and `resgid`.
#[derive(Debug)]
struct ReserveOwners {
    user: u32,
    group: u32,
}

impl ReserveOwners {
    /// Returns `None` if the device, given as `major:minor`, has another kind of file system.
    fn parse(mountinfo: &str, device: &str) -> Option<Self> {
        let mount = mountinfo.lines().find(|line| line.split(' ').nth(2) == Some(device))?;
        let (_, file_system) = mount.split_once(" - ")?;
        let mut fields = file_system.split(' ');
        if !matches!(fields.next()?, "ext2" | "ext3" | "ext4") {
            return None;
        }

        // The kernel lists any owner but root, even one that comes from the superblock.
        let options = fields.nth(1)?;
        let owner = |prefix| match options.split(',').find_map(|it| it.strip_prefix(prefix)) {
            Some(id) => id.parse().ok(),
            None => Some(ROOT),
        };
        Some(Self { user: owner("resuid=")?, group: owner("resgid=")? })
    }

    fn admit(&self, process: &Credentials, namespace: UserNamespace) -> bool {
        match namespace {
            UserNamespace::Initial => {
                process.user == self.user
                    || (self.group != ROOT && process.groups.contains(&self.group))
                    || process.capabilities & CAP_SYS_RESOURCE != 0
            }
            UserNamespace::SharingRoot => process.user == ROOT && self.user == ROOT,
            UserNamespace::Other => false,
        }
    }
}

/// The identity with which a process accesses files, as its own user namespace shows it.
#[derive(Debug)]
struct Credentials {
    user: u32,
    groups: Vec<u32>,
    capabilities: u64,
}

impl Credentials {
    fn parse(status: &str) -> Option<Self> {
        let field = |name| status.lines().find_map(|line| line.strip_prefix(name));
        // The ID for file access follows the real, the effective and the saved one.
        let file_id = |name| field(name)?.split_whitespace().nth(3)?.parse::<u32>().ok();

        let mut groups = vec![file_id("Gid:")?];
        for group in field("Groups:")?.split_whitespace() {
            groups.push(group.parse().ok()?);
        }

        let capabilities = u64::from_str_radix(field("CapEff:")?.trim(), 16).ok()?;
        Some(Self { user: file_id("Uid:")?, groups, capabilities })
    }
}

#[derive(Clone, Copy, Debug)]
enum UserNamespace {
    Initial,
    /// Its root is the machine's root, but its capabilities mean nothing to ext4.
    SharingRoot,
    /// For example that of a rootless container.
    Other,
}

impl UserNamespace {
    fn current() -> io::Result<Self> {
        match fs::metadata("/proc/self/ns/user") {
            Ok(namespace) if namespace.ino() == INITIAL_USER_NAMESPACE => Ok(Self::Initial),
            // The machine's root owns `/proc`. `uid_map` would only describe the parent namespace.
            Ok(_) if fs::metadata("/proc")?.uid() == ROOT => Ok(Self::SharingRoot),
            Ok(_) => Ok(Self::Other),
            // The kernel was built without user namespaces.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::Initial),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::UserNamespace::{Initial, Other, SharingRoot};
    use super::*;

    const MOUNTS: &str = "30 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw,discard\n\
                          31 30 8:17 / /data rw - ext4 /dev/sdb1 rw,resuid=70,resgid=80\n\
                          32 30 8:33 / /other rw - xfs /dev/sdc1 rw,noquota\n";

    #[test]
    fn the_reserve_is_open_to_its_user_its_group_and_the_capability() {
        let all = "000001ffffffffff";
        let all_others = "000001fffeffffff";

        for (case, device, user, [group, supplementary], capabilities, namespace, expected) in [
            ("root", "8:1", 0, [0, 0], "0", Initial, true),
            ("root's group", "8:1", 5, [0, 0], "0", Initial, false),
            ("the capability", "8:1", 5, [5, 5], "1000000", Initial, true),
            ("root, but not resuid", "8:17", 0, [0, 0], all_others, Initial, false),
            ("resuid", "8:17", 70, [5, 5], "0", Initial, true),
            ("resgid", "8:17", 5, [80, 5], "0", Initial, true),
            ("supplementary resgid", "8:17", 5, [5, 80], "0", Initial, true),
            ("a rootless container", "8:1", 0, [0, 0], all, Other, false),
            ("root in a namespace", "8:1", 0, [0, 0], all, SharingRoot, true),
            ("the capability in a namespace", "8:17", 0, [0, 0], all, SharingRoot, false),
            ("XFS", "8:33", 0, [0, 0], all, Initial, false),
        ] {
            let status = format!(
                "Uid:\t1\t2\t3\t{user}\nGid:\t1\t2\t3\t{group}\nGroups:\t4 {supplementary} \n\
                 CapPrm:\t{all}\nCapEff:\t{capabilities}\n"
            );
            let process = Credentials::parse(&status).unwrap();

            let owners = ReserveOwners::parse(MOUNTS, device);
            assert_eq!(owners.is_some_and(|it| it.admit(&process, namespace)), expected, "{case}");
        }
    }
}
