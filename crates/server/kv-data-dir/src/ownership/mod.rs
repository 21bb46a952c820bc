//! Keeps a data directory usable for the node's user when an operator works in it with `sudo`.
//!
//! There is one rule: a command opens its inputs, and then [acts as the owner](act_as_owner) of the
//! data directory. Each file therefore has the right owner from its creation on, even if the
//! command is killed. A link in the directory cannot make the command write to anything that the
//! owner could not write to.
//!
//! The owner is that of the node's files, or that of the directory if there are none. The command
//! takes the directory's group. If the owner cannot reach the directory, as with a Docker volume on
//! its host, the command keeps the capability to read and search, but not to write. The same
//! applies if root owns a small record, such as `revision-time`.
//!
//! Where the rule cannot apply, the operator is given a `chown` command. This module never changes
//! the owner of an existing file.
//!
//! A command stays root in these cases:
//!
//! - `restore` creates the directory, or finds an empty one that belongs to root.
//! - The log, the state, a stage and the directory do not all have the same owner.
//! - The system is not Linux, or a container withholds the necessary capabilities.
//!
//! Such a command fails if another user has put a link in place of one of the node's files.
//!
//! A node never changes its user, not even for a takeover or with `--force-new-cluster`.

mod switch;

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use log::warn;
use raft_storage::LOCK_FILE;
use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::io::Errno;
use rustix::process::{getegid, geteuid, getuid};

pub use self::switch::Switched;
use crate::names::{self, AUDIT, RECOVERED, RECOVERING, Role};

/// Users filter their logs by this name, so it is independent of the module's path.
const LOG_TARGET: &str = "kv_server::ownership";

const ROOT: u32 = 0;

/// The permission bits with which a group may read and write.
const GROUP_READ_WRITE: u32 = 0o060;

/// The levels of subdirectories that a diagnosis searches: enough for `member/snap/db`.
const MAX_DEPTH: usize = 2;

/// A user and a group. They are numbers, because a container's user often has no name.
#[derive(Clone, Copy, Debug)]
struct Owner {
    user: u32,
    group: u32,
}

impl Owner {
    /// Returns the user as whom the node runs, unless that is root or unknown. `files` is the
    /// result of [`node_files`].
    fn of_node(files: &[NodeFile]) -> Option<Self> {
        // With Kubernetes' `fsGroup`, root owns the volume, and only the files show the node's
        // user. That user writes to the volume through the volume's group.
        let user = files.iter().map(|file| file.metadata.uid()).find(|user| *user != ROOT)?;
        let directory = files.last()?;
        Some(Self { user, group: directory.metadata.gid() })
    }

    fn can_use(self, file: &Metadata) -> bool {
        let is_open_to_group = file.mode() & GROUP_READ_WRITE == GROUP_READ_WRITE;
        file.uid() == self.user || (file.gid() == self.group && is_open_to_group)
    }

    fn chown_command(self, dir: &Path) -> String {
        format!("sudo chown -R {}:{} {}", self.user, self.group, chown_argument(dir))
    }
}

/// A file or directory of a node.
struct NodeFile {
    path: PathBuf,
    metadata: Metadata,
}

impl NodeFile {
    /// Returns true for a file with the role of a record or a note. A command reads, moves or
    /// replaces a record, but never writes into one.
    fn is_record(&self) -> bool {
        let role = self.path.file_name().and_then(|name| names::role(name.to_str()?));
        self.metadata.is_file() && matches!(role, Some(Role::Record | Role::Note))
    }

    fn describe_mismatch(&self) -> String {
        format!(
            "User {} owns {}, but this process runs as user {}",
            self.metadata.uid(),
            self.path.display(),
            geteuid().as_raw()
        )
    }
}

/// Makes this thread, and the threads that it starts, act as the owner of `dir` until the result is
/// dropped. Where that is impossible, warns and names the `chown` that the node will need.
///
/// # Errors
///
/// If the thread keeps its user, and would follow a link of another user.
pub fn act_as_owner(dir: &Path) -> io::Result<Option<Switched>> {
    let files = node_files(dir);
    let Some(owner) = Owner::of_node(&files) else { return Ok(None) };
    if owner.user == geteuid().as_raw() {
        return Ok(None);
    }

    let (foreign_records, foreign_data): (Vec<_>, Vec<_>) =
        files.iter().filter(|file| !owner.can_use(&file.metadata)).partition(|it| it.is_record());
    let mut to_read = vec![dir];
    to_read.extend(foreign_records.iter().map(|file| file.path.as_path()));

    let obstacle = match foreign_data.first() {
        // The owner could not write to this file. The node may well run as root, as containers
        // often do in a directory of the host's user.
        Some(file) => format!("{} belongs to user {}", file.path.display(), file.metadata.uid()),
        None => match Switched::to(owner, &to_read) {
            Ok(switched) => return Ok(Some(switched)),
            Err(error) => error.to_string(),
        },
    };

    // A caller who has forgotten `sudo` creates no files.
    if is_denied(dir, Access::WRITE_OK) {
        return Ok(None);
    }

    let problem = format!("this command cannot act as user {} ({obstacle})", owner.user);
    if let Some(link) = find_foreign_link(dir) {
        return Err(io::Error::other(format!(
            "{problem}, so it does not follow the link {}: remove the link",
            link.display()
        )));
    }

    let chown = owner.chown_command(dir);
    warn!(
        target: LOG_TARGET,
        "{problem}. If the node runs as that user, run this afterwards: {chown}"
    );
    Ok(None)
}

/// Returns a link that a command would follow, and that root has not created.
fn find_foreign_link(dir: &Path) -> Option<PathBuf> {
    let entries = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten();
    // The audit log may be on another disk, and no command opens it.
    let is_opened = |name: &str| name != AUDIT && is_of_node(name);

    entries(dir)
        .filter(|entry| entry.file_name().to_str().is_some_and(is_opened))
        .chain(entries(&dir.join(RECOVERING)))
        .chain(entries(&dir.join(RECOVERED)))
        .find(|entry| entry.metadata().is_ok_and(|it| it.is_symlink() && it.uid() != ROOT))
        .map(|entry| entry.path())
}

/// Warns if root starts a node in the directory of another user. The node keeps its user, because
/// it may need root's certificates or ports.
pub fn warn_of_start_as_root(dir: &Path) {
    // The first start creates the lock file, so this node has always run as root.
    let is_usual = fs::metadata(dir.join(LOCK_FILE)).is_ok_and(|lock| lock.uid() == ROOT);
    if !geteuid().is_root() || is_usual {
        return;
    }

    if let Some(owner) = Owner::of_node(&node_files(dir)) {
        warn!(
            target: LOG_TARGET,
            "this node runs as root in a directory of user {}. If you later start the node as \
             that user, first run: {}",
            owner.user,
            owner.chown_command(dir)
        );
    }
}

/// Returns the advice for root, who is about to create a node in a directory that shows no other
/// user. Call this before the directory is created.
pub fn advice_for_new_node(dir: &Path) -> Option<String> {
    if !geteuid().is_root() || Owner::of_node(&node_files(dir)).is_some() {
        return None;
    }

    // Missing parents are created too, and only their owner may enter them.
    let is_missing = |path: &&Path| !path.as_os_str().is_empty() && !path.exists();
    let outermost = dir.ancestors().take_while(is_missing).last().unwrap_or(dir);
    Some(format!(
        "The files belong to root. If the node runs as another user, such as the packages' \
         kv-server, run: sudo chown -R kv-server: {}",
        chown_argument(outermost)
    ))
}

/// Explains the failure of a subcommand, if another user owns a file of the node in `dir`.
pub fn diagnose_command(dir: &Path) -> Option<String> {
    if getuid().is_root() {
        return diagnose_start(dir);
    }

    let mismatch = find_denied(dir)?.describe_mismatch();
    Some(format!("{mismatch}. Run the command with sudo"))
}

/// Explains the failure of a start, if another user owns a file of the node in `dir`.
pub fn diagnose_start(dir: &Path) -> Option<String> {
    let denied = find_denied(dir)?;
    let mismatch = denied.describe_mismatch();

    // A `chown` to an operator who starts a service's node by hand would lock the service out.
    let user = denied.metadata.uid();
    if user != ROOT {
        return Some(format!(
            "{mismatch}. Start the node as user {user}. If the node's user has changed, change \
             the owner of the directory and its contents"
        ));
    }

    let caller = Owner { user: geteuid().as_raw(), group: getegid().as_raw() };
    let chown = caller.chown_command(dir);
    Some(format!("{mismatch}. If {} is the node's user, run: {chown}", caller.user))
}

/// Returns a file of the node in `dir` that this process cannot use because another user owns it.
fn find_denied(dir: &Path) -> Option<NodeFile> {
    let known_files = all_known_files(dir);

    // A recursive `chown` of a directory that was named by mistake, such as /var/lib, does harm.
    let has_entries = fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some());
    if has_entries && known_files.is_empty() {
        return None;
    }

    let is_obstacle = |file: &NodeFile, access| {
        file.metadata.uid() != geteuid().as_raw() && is_denied(&file.path, access)
    };
    node_files(dir)
        .into_iter()
        .find(|file| !file.is_record() && is_obstacle(file, Access::READ_OK | Access::WRITE_OK))
        .or_else(|| known_files.into_iter().find(|file| is_obstacle(file, Access::READ_OK)))
}

fn is_denied(path: &Path, access: Access) -> bool {
    accessat(CWD, path, access, AtFlags::EACCESS) == Err(Errno::ACCESS)
}

fn is_of_node(name: &str) -> bool {
    names::moves_with_node(name) || name == LOCK_FILE
}

/// Lists the entries of `dir` that its node must be able to write, and lastly `dir` itself. Other
/// entries, such as `lost+found` or a backup, may belong to anyone while the node works.
fn node_files(dir: &Path) -> Vec<NodeFile> {
    let Some(metadata) = fs::metadata(dir).ok().filter(Metadata::is_dir) else { return Vec::new() };

    let mut files = list(dir, is_of_node);
    files.push(NodeFile { path: dir.to_owned(), metadata });
    files
}

/// Lists the entries of `dir` that are in the table of names, and then their contents.
fn all_known_files(dir: &Path) -> Vec<NodeFile> {
    let mut files = Vec::new();
    let mut level = list(dir, |name| names::role(name).is_some());

    for _ in 0..MAX_DEPTH {
        let directories = level.iter().filter(|file| file.metadata.is_dir());
        let next_level = directories.flat_map(|it| list(&it.path, |_| true)).collect();
        files.append(&mut level);
        level = next_level;
    }

    files.append(&mut level);
    files
}

/// Lists entries of a directory, without links. Errors are left to the code that needs the files.
fn list(dir: &Path, is_selected: fn(&str) -> bool) -> Vec<NodeFile> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut files: Vec<_> = entries
        .filter(|entry| entry.file_name().to_str().is_some_and(is_selected))
        .filter_map(|entry| Some(NodeFile { metadata: entry.metadata().ok()?, path: entry.path() }))
        .filter(|file| !file.metadata.is_symlink())
        .collect();
    files.sort_by(|left, right| left.path.cmp(&right.path));
    files
}

/// Formats a directory for a shell. A link is resolved, because `chown -R` would change only the
/// link itself.
fn chown_argument(dir: &Path) -> String {
    let resolved = fs::canonicalize(dir).or_else(|_| std::path::absolute(dir));
    let text = resolved.as_deref().unwrap_or(dir).display().to_string();
    flags::shell_word(&text)
}
