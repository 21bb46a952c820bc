//! [`RestoredAlone`]: the record that a restore leaves for the node's first start, until which the
//! node has met no other.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::{fmt, fs};

use raft_storage::Tree;

use crate::names::RESTORED_ALONE;

/// The contents of [`RESTORED_ALONE`], with one fact on each line.
#[derive(Debug, Default)]
pub struct RestoredAlone {
    /// The Raft addresses of the snapshot's members, if they ran with etcd's flags.
    pub old_members: Vec<String>,
    /// The addresses of the nodes that were found serving as a separate cluster.
    pub rivals: BTreeSet<String>,
    /// Whether the operator has confirmed that the node may start, whatever the others have.
    pub is_confirmed: bool,
}

impl RestoredAlone {
    /// Reads the record of a data directory, and skips unknown lines.
    ///
    /// # Errors
    ///
    /// If the file exists, and cannot be read.
    pub fn read(dir: &Path) -> io::Result<Option<Self>> {
        let file = dir.join(RESTORED_ALONE);
        let text = match fs::read_to_string(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            text => text.map_err(|why| {
                io::Error::new(why.kind(), format!("cannot read {}: {why}", file.display()))
            })?,
        };

        let mut record = Self::default();
        for (name, value) in text.lines().filter_map(|line| line.split_once(' ')) {
            match name {
                "member" => record.old_members.push(value.to_owned()),
                "rival" => _ = record.rivals.insert(value.to_owned()),
                "resolution" => record.is_confirmed = value == "separate",
                _ => {}
            }
        }
        Ok(Some(record))
    }

    /// Replaces the record of a data directory, durably.
    ///
    /// # Errors
    ///
    /// If the file cannot be written.
    pub fn write(&self, dir: &Tree) -> io::Result<()> {
        Ok(dir.replace(RESTORED_ALONE, self.to_string())?)
    }
}

impl fmt::Display for RestoredAlone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for address in &self.old_members {
            writeln!(f, "member {address}")?;
        }
        for address in &self.rivals {
            writeln!(f, "rival {address}")?;
        }
        if self.is_confirmed {
            writeln!(f, "resolution separate")?;
        }
        Ok(())
    }
}
