//! [`Model`]: which parts of a directory tree are durable, and what a power loss can leave.
//!
//! The model promises less than common file systems do:
//!
//! 1. Unsynced contents of a file may be lost, or read as zeros.
//! 2. A change of names is atomic. It is durable when each directory that it touches was synced.
//! 3. Until then it may be lost although later changes survive, unless those use the same name.
//!
//! Writes are not torn here. The log and the store have their own tests for that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Identifies a file or a directory, whatever its name.
pub(super) type Inode = usize;

pub(super) const ROOT: Inode = 0;

/// A directory, and a name in it.
pub(super) type Entry = (Inode, String);

/// A whole tree, by relative paths. A directory has no contents.
pub(super) type Image = BTreeMap<String, Option<Arc<[u8]>>>;

type Names = BTreeMap<Entry, Inode>;

#[derive(Clone, Debug)]
pub(super) enum Operation {
    CreateFile(Entry, Inode),
    /// Sets or removes these entries atomically.
    ChangeNames(Vec<(Entry, Option<Inode>)>),
    /// Has the whole contents of the file after the write.
    Write(Inode, Arc<[u8]>),
    Sync(Inode),
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Model {
    durable: Names,
    pending: Vec<NameChange>,
    files: BTreeMap<Inode, Contents>,
}

#[derive(Clone, Debug, PartialEq)]
struct NameChange {
    edits: Vec<(Entry, Option<Inode>)>,
    unsynced_directories: BTreeSet<Inode>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Contents {
    synced: Arc<[u8]>,
    current: Arc<[u8]>,
}

/// What becomes of the unsynced contents of files.
#[derive(Clone, Copy)]
enum Writes {
    Kept,
    Lost,
    /// Only the new size survives.
    Zeroed,
}

impl Model {
    pub(super) fn apply(&mut self, operation: &Operation) {
        match operation {
            Operation::CreateFile(entry, inode) => {
                self.files.insert(*inode, Contents::default());
                self.apply(&Operation::ChangeNames(vec![(entry.clone(), Some(*inode))]));
            }
            Operation::ChangeNames(edits) => {
                let unsynced_directories = edits.iter().map(|((parent, _), _)| *parent).collect();
                self.pending.push(NameChange { edits: edits.clone(), unsynced_directories });
            }
            Operation::Write(inode, bytes) => {
                self.files.get_mut(inode).unwrap().current = Arc::clone(bytes);
            }
            Operation::Sync(inode) => match self.files.get_mut(inode) {
                Some(file) => file.synced = Arc::clone(&file.current),
                None => self.sync_directory(*inode),
            },
        }
    }

    fn sync_directory(&mut self, directory: Inode) {
        // A durable change makes the earlier changes of the same names durable too.
        let mut settled = BTreeSet::new();
        for change in self.pending.iter_mut().rev() {
            change.unsynced_directories.remove(&directory);
            if change.unsynced_directories.is_empty() || change.touches(&settled) {
                change.unsynced_directories.clear();
                settled.extend(change.entries().cloned());
            }
        }

        for change in self.pending.extract_if(.., |it| it.unsynced_directories.is_empty()) {
            change.apply_to(&mut self.durable);
        }
    }

    /// Returns a model in which all of `image` is durable.
    pub(super) fn of(image: &Image) -> Self {
        let mut model = Self::default();
        let mut inodes = BTreeMap::from([("", ROOT)]);
        for ((path, contents), inode) in image.iter().zip(ROOT + 1..) {
            let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
            model.durable.insert((inodes[parent], name.to_owned()), inode);
            inodes.insert(path, inode);

            if let Some(bytes) = contents {
                let contents = Contents { synced: Arc::clone(bytes), current: Arc::clone(bytes) };
                model.files.insert(inode, contents);
            }
        }
        model
    }

    /// Returns what a process sees, also after another one was killed.
    pub(super) fn visible(&self) -> Image {
        self.image(|_| false, Writes::Kept)
    }

    /// Returns the trees that a power loss leaves if it loses nothing, everything, the contents of
    /// files, or any single change of names.
    pub(super) fn after_power_loss(&self) -> BTreeSet<Image> {
        let mut images = BTreeSet::from([self.visible(), self.image(|_| true, Writes::Lost)]);
        images.extend([Writes::Lost, Writes::Zeroed].map(|writes| self.image(|_| false, writes)));
        for lost in 0..self.pending.len() {
            images.insert(self.image(|index| index == lost, Writes::Kept));
        }
        images
    }

    fn image(&self, is_lost: impl Fn(usize) -> bool, writes: Writes) -> Image {
        let contents = |inode| self.files.get(&inode).map(|file| file.after(writes));
        self.paths(is_lost).into_iter().map(|(path, inode)| (path, contents(inode))).collect()
    }

    /// Returns all paths that exist without the pending changes whose index `is_lost`.
    pub(super) fn paths(&self, is_lost: impl Fn(usize) -> bool) -> Vec<(String, Inode)> {
        let mut names = self.durable.clone();
        let mut lost = BTreeSet::new();
        for (index, change) in self.pending.iter().enumerate() {
            if is_lost(index) || change.touches(&lost) {
                lost.extend(change.entries().cloned());
            } else {
                change.apply_to(&mut names);
            }
        }

        let mut paths = Vec::new();
        let mut unvisited = vec![(String::new(), ROOT)];
        while let Some((prefix, parent)) = unvisited.pop() {
            let children = names.range((parent, String::new())..(parent + 1, String::new()));
            for ((_, name), inode) in children {
                paths.push((prefix.clone() + name, *inode));
                if !self.files.contains_key(inode) {
                    unvisited.push((format!("{prefix}{name}/"), *inode));
                }
            }
        }
        paths
    }
}

impl NameChange {
    fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.edits.iter().map(|(entry, _)| entry)
    }

    fn touches(&self, entries: &BTreeSet<Entry>) -> bool {
        self.entries().any(|entry| entries.contains(entry))
    }

    fn apply_to(&self, names: &mut Names) {
        for (entry, inode) in &self.edits {
            match inode {
                Some(inode) => names.insert(entry.clone(), *inode),
                None => names.remove(entry),
            };
        }
    }
}

impl Contents {
    fn after(&self, writes: Writes) -> Arc<[u8]> {
        match writes {
            Writes::Kept => Arc::clone(&self.current),
            Writes::Zeroed if self.current.len() > self.synced.len() => {
                let mut bytes = self.synced.to_vec();
                bytes.resize(self.current.len(), 0);
                bytes.into()
            }
            Writes::Lost | Writes::Zeroed => Arc::clone(&self.synced),
        }
    }
}
