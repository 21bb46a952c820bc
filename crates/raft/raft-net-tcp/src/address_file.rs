//! [`AddressFile`]: keeps the [`AddressBook`] in the data directory.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use durable_fs::AtomicWrite;
use raft_core::{Index, NodeId};
use raft_lifecycle::{AddressBook, Addresses};

use crate::sync::lock;

/// The file in the data directory that has the addresses in the flags of the last start.
pub const FILE: &str = "addresses";

#[derive(Debug)]
pub(crate) struct AddressFile {
    path: Option<PathBuf>,
    book: Mutex<AddressBook>,
}

impl AddressFile {
    /// Compares the flags with those of the last start. Without a directory, none has changed.
    pub(crate) fn open(directory: Option<&Path>, now: &Addresses<'_>) -> Self {
        let Some(path) = directory.map(|directory| directory.join(FILE)) else {
            return Self { path: None, book: Mutex::default() };
        };

        // If the file is lost, the flags count as changed. That makes no node call a stranger.
        let text = fs::read_to_string(&path).unwrap_or_else(|error| {
            if error.kind() != ErrorKind::NotFound {
                log::warn!("cannot read {}: {error}", path.display());
            }
            String::new()
        });

        let stored = AddressBook::parse(&text);
        let mut book = stored.clone();
        for peer in book.start(now) {
            log::warn!(
                "this node has moved, and its flags named only new addresses, so it does not call \
                 {peer} at the old one. Unless {peer} has moved too, add its address to the flags; \
                 in a copy of a cluster, remove that member"
            );
        }

        let file = Self { path: Some(path), book: Mutex::new(book.clone()) };
        if book != stored {
            file.store(&book);
        }
        file
    }

    pub(crate) fn address(&self, peer: NodeId, recorded: &str, applied: Index) -> String {
        lock(&self.book).address(peer, recorded, applied).to_owned()
    }

    /// See [`AddressBook::confirm`]. Only one thread calls this.
    pub(crate) fn confirm(&self, peer: NodeId, applied: Index) {
        let mut book = lock(&self.book);
        let changed = book.confirm(peer, applied).then(|| book.clone());

        // The event loop needs the lock, and must not wait for the disk.
        drop(book);
        if let Some(book) = changed {
            self.store(&book);
        }
    }

    fn store(&self, book: &AddressBook) {
        let Some(path) = &self.path else { return };
        // A node must start on a full disk too.
        if let Err(error) = AtomicWrite::new(path, 0o600).write(book.to_string()) {
            log::warn!("{error}; keep the addresses in the flags for the next start");
        }
    }
}
