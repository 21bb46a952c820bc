//! [`TestDisk`]: a temporary directory that records every change, and can be full.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, ThreadId};

use durable_fs::{FileSystem, Os};
use raft_storage::{LOCK_FILE, Tree};
use tempfile::TempDir;

use super::model::{Entry, Image, Inode, Model, Operation, ROOT};

/// Above the inodes of [`Model::of`].
static NEXT_INODE: AtomicUsize = AtomicUsize::new(1 << 16);

#[derive(Clone, Debug)]
pub(super) struct Step {
    pub(super) description: String,
    pub(super) operation: Operation,
}

#[derive(Debug)]
pub(super) struct TestDisk {
    root: TempDir,
    test_thread: ThreadId,
    state: Mutex<DiskState>,
}

#[derive(Debug, Default)]
struct DiskState {
    /// The model's inode and the first path for each real inode.
    inodes: BTreeMap<u64, (Inode, String)>,
    steps: Vec<Step>,
    /// How many more operations get disk space. `None` means all.
    allocations_left: Option<usize>,
    was_full: bool,
}

impl TestDisk {
    /// Creates the files that are visible in `model`.
    pub(super) fn new(model: &Model) -> Arc<Self> {
        // Starting a node syncs its files, which takes no time in memory.
        let root = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        write_image(&model.visible(), root.path());

        let mut state = DiskState::default();
        for (path, inode) in model.paths(|_| false).into_iter().chain([(".".to_owned(), ROOT)]) {
            let real = root.path().join(&path).metadata().unwrap().ino();
            state.inodes.insert(real, (inode, path));
        }
        Arc::new(Self { root, test_thread: thread::current().id(), state: Mutex::new(state) })
    }

    pub(super) fn data_dir(self: &Arc<Self>) -> Tree {
        Tree::on(self.clone(), self.root.path().join("data"))
    }

    pub(super) fn steps(&self) -> Vec<Step> {
        self.state().steps.clone()
    }

    pub(super) fn image(&self) -> Image {
        read_image(self.root.path())
    }

    pub(super) fn fill_after(&self, allocations: usize) {
        self.state().allocations_left = Some(allocations);
    }

    pub(super) fn was_full(&self) -> bool {
        self.state().was_full
    }

    fn state(&self) -> MutexGuard<'_, DiskState> {
        self.state.lock().unwrap()
    }

    fn allocate(&self) -> io::Result<()> {
        let mut state = self.state();
        if state.allocations_left != Some(0) {
            state.allocations_left = state.allocations_left.map(|left| left - 1);
            return Ok(());
        }

        // The store's writer thread retries until an operator frees space.
        if thread::current().id() != self.test_thread {
            state.allocations_left = None;
        }
        state.was_full = true;
        Err(ErrorKind::StorageFull.into())
    }

    fn relative(&self, path: &Path) -> String {
        let path = path.strip_prefix(self.root.path()).unwrap().to_str().unwrap();
        if path.is_empty() { "." } else { path }.to_owned()
    }

    fn look_up(&self, real: &Metadata) -> (Inode, String) {
        self.state().inodes.get(&real.ino()).expect("a file that the `Tree` has created").clone()
    }

    fn inode(&self, path: &Path) -> io::Result<Inode> {
        Ok(self.look_up(&path.metadata()?).0)
    }

    fn entry(&self, path: &Path) -> io::Result<Entry> {
        let name = path.file_name().unwrap().to_str().unwrap();
        Ok((self.inode(path.parent().unwrap())?, name.to_owned()))
    }

    fn register(&self, path: &Path) -> io::Result<Inode> {
        let inode = NEXT_INODE.fetch_add(1, Ordering::Relaxed);
        self.state().inodes.insert(path.metadata()?.ino(), (inode, self.relative(path)));
        Ok(inode)
    }

    fn record(&self, verb: &str, path: &str, operation: Operation) {
        self.state().steps.push(Step { description: format!("{verb} {path}"), operation });
    }

    fn record_name(&self, verb: &str, path: &Path, inode: Option<Inode>) -> io::Result<()> {
        let operation = Operation::ChangeNames(vec![(self.entry(path)?, inode)]);
        self.record(verb, &self.relative(path), operation);
        Ok(())
    }

    fn record_write(&self, file: &File) -> io::Result<()> {
        let metadata = file.metadata()?;
        let mut bytes = vec![0; metadata.len().try_into().unwrap()];
        file.read_exact_at(&mut bytes, 0)?;

        let (inode, path) = self.look_up(&metadata);
        self.record("write", &path, Operation::Write(inode, bytes.into()));
        Ok(())
    }
}

impl FileSystem for TestDisk {
    fn create_directory(&self, path: &Path) -> io::Result<()> {
        self.allocate()?;
        Os.create_directory(path)?;
        self.record_name("create", path, Some(self.register(path)?))
    }

    fn create_file(&self, path: &Path, mode: u32) -> io::Result<File> {
        self.allocate()?;
        let file = Os.create_file(path, mode)?;

        let operation = Operation::CreateFile(self.entry(path)?, self.register(path)?);
        self.record("create", &self.relative(path), operation);
        Ok(file)
    }

    fn write_at(&self, file: &File, bytes: &[u8], offset_bytes: u64) -> io::Result<()> {
        if offset_bytes + bytes.len() as u64 > file.metadata()?.len() {
            self.allocate()?;
        }
        Os.write_at(file, bytes, offset_bytes)?;
        self.record_write(file)
    }

    fn copy(&self, from: &File, to: &File) -> io::Result<()> {
        self.allocate()?;
        Os.copy(from, to)?;
        self.record_write(to)
    }

    fn set_size(&self, file: &File, size_bytes: u64) -> io::Result<()> {
        Os.set_size(file, size_bytes)?;
        self.record_write(file)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.allocate()?;
        Os.rename(from, to)?;

        let edits = vec![(self.entry(from)?, None), (self.entry(to)?, Some(self.inode(to)?))];
        self.record("rename to", &self.relative(to), Operation::ChangeNames(edits));
        Ok(())
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.allocate()?;
        Os.hard_link(from, to)?;
        self.record_name("link", to, Some(self.inode(to)?))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        Os.remove_file(path)?;
        self.record_name("remove", path, None)
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        for name in Tree::new(path).names()? {
            let child = path.join(name);
            if child.is_dir() { self.remove_directory(&child) } else { self.remove_file(&child) }?;
        }

        fs::remove_dir(path)?;
        self.record_name("remove", path, None)
    }

    fn sync_file(&self, file: &File) -> io::Result<()> {
        let (inode, path) = self.look_up(&file.metadata()?);
        self.record("sync", &path, Operation::Sync(inode));
        Ok(())
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        self.record("sync", &self.relative(path), Operation::Sync(self.inode(path)?));
        Ok(())
    }

    fn sync_name(&self, path: &Path) -> io::Result<()> {
        if path == self.root.path() { Ok(()) } else { self.sync_directory(path.parent().unwrap()) }
    }
}

/// Reads a tree, without its lock files.
pub(super) fn read_image(root: &Path) -> Image {
    let mut image = Image::new();
    for name in Tree::new(root).names().unwrap_or_default() {
        let path = root.join(&name);
        if path.is_dir() {
            let inner = read_image(&path).into_iter();
            image.extend(inner.map(|(inner, contents)| (format!("{name}/{inner}"), contents)));
            image.insert(name, None);
        } else if name != LOCK_FILE {
            image.insert(name, Some(fs::read(path).unwrap().into()));
        }
    }
    image
}

pub(super) fn write_image(image: &Image, root: &Path) {
    fs::create_dir_all(root).unwrap();
    for (path, contents) in image {
        match contents {
            Some(bytes) => fs::write(root.join(path), bytes).unwrap(),
            None => fs::create_dir_all(root.join(path)).unwrap(),
        }
    }
}
