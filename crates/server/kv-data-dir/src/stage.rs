//! [`Stage`]: the subdirectory in which a procedure assembles its result.

use std::io;

use raft_storage::{LOCK_FILE, META_FILE, OpenError, Tree, TreeError};

/// A subdirectory of the data directory whose name records how far a procedure has come. That name
/// is durable whenever a `Stage` exists.
///
/// A stage ends in one of three ways: its files [become the node](Self::publish), it is
/// [kept](Self::keep_as) under a numbered name, or it is [removed](Self::remove).
#[derive(Debug)]
pub struct Stage {
    dir: Tree,
    tree: Tree,
}

impl Stage {
    /// Creates an empty stage, in place of an incomplete one.
    pub fn begin(dir: &Tree, name: &str) -> Result<Self, StageError> {
        dir.child(name).remove_all()?;
        Self::open(dir, name)
    }

    /// Continues with the stage of an interrupted procedure, or creates an empty one.
    pub fn open(dir: &Tree, name: &str) -> Result<Self, StageError> {
        let tree = dir.child(name);
        tree.create_directory()?;
        Ok(Self { dir: dir.clone(), tree })
    }

    pub fn tree(&self) -> &Tree {
        &self.tree
    }

    /// Renames the stage, which marks its contents as complete.
    pub fn advance(self, name: &str) -> Result<Self, StageError> {
        let tree = self.dir.child(name);
        self.tree.sync()?;
        self.tree.rename_to(&tree)?;
        self.dir.sync()?;
        Ok(Self { tree, ..self })
    }

    /// Gives the stage its final, numbered name.
    pub fn keep_as(self, prefix: &str) -> Result<Tree, StageError> {
        let name = next_numbered(&self.dir, prefix);
        Ok(self.advance(&name)?.tree)
    }

    /// Moves the files of a complete node into the data directory, and removes the stage. An
    /// interrupted call can be retried.
    pub fn publish(self) -> Result<(), StageError> {
        let mut names = self.tree.file_names()?;
        names.retain(|name| name != META_FILE && name != LOCK_FILE);
        move_durably(&self.tree, &self.dir, &names)?;
        move_durably(&self.tree, &self.dir, &[META_FILE])?;

        self.remove()
    }

    pub fn remove(self) -> Result<(), StageError> {
        self.tree.remove_all()?;
        Ok(self.dir.sync()?)
    }
}

/// Moves those of the entries that an earlier attempt has not moved, and makes all moves durable.
pub fn move_durably(from: &Tree, to: &Tree, names: &[impl AsRef<str>]) -> Result<(), StageError> {
    for name in from.names()? {
        if names.iter().any(|selected| selected.as_ref() == name) {
            from.move_to(&name, to)?;
        }
    }

    to.sync()?;
    Ok(from.sync()?)
}

/// Returns the first name of the form `prefix-1` that is free in `dir`.
pub fn next_numbered(dir: &Tree, prefix: &str) -> String {
    format!("{prefix}-{}", count_numbered(dir, prefix) + 1)
}

/// Returns the name before [`next_numbered`].
pub fn last_numbered(dir: &Tree, prefix: &str) -> String {
    format!("{prefix}-{}", count_numbered(dir, prefix))
}

fn count_numbered(dir: &Tree, prefix: &str) -> usize {
    let exists =
        |number: &usize| dir.join(&format!("{prefix}-{number}")).symlink_metadata().is_ok();
    (1..usize::MAX).take_while(exists).count()
}

/// The reason why a step of a procedure has failed. It names the path.
#[derive(Debug, thiserror::Error)]
pub enum StageError {
    /// The directory cannot be created or locked.
    #[error("{0}")]
    Open(OpenError),
    #[error("{0}")]
    Disk(io::Error),
}

impl From<OpenError> for StageError {
    fn from(error: OpenError) -> Self {
        Self::Open(error)
    }
}

impl From<TreeError> for StageError {
    fn from(error: TreeError) -> Self {
        Self::Disk(error.into())
    }
}
