//! [`Successor`]: the recovered member that suspends this node, and the writes that it lacks.

use std::error::Error;
use std::path::Path;
use std::{fmt, io};

use log::warn;
use raft_core::Payload;
use raft_driver::lifecycle::Markers;
use raft_lifecycle::RecoveryPoint;
use raft_storage::{FileDisk, Log, Options};

use super::superseded::is_of_client;
use crate::config::Settings;

/// The size of one read of the log.
const READ_BYTES: usize = 1 << 20;

/// A member on which a recovery has created a new cluster, while this node kept the old one.
///
/// It displays as the facts that the operator needs to choose between the two clusters.
#[derive(Debug)]
pub(super) struct Successor {
    address: String,
    point: RecoveryPoint,
    later_writes: LaterWrites,
}

/// Whether this node has writes that the recovered member did not have.
#[derive(Clone, Copy, Debug)]
enum LaterWrites {
    Found,
    None,
    /// The entries in question are compacted or unreadable.
    Unknown,
}

impl Successor {
    /// Returns `None` unless a recovery has suspended the node.
    pub(super) fn find(settings: &Settings) -> io::Result<Option<Self>> {
        let dir = &settings.data_dir;
        let Some((address, point)) = Markers::new(dir).superseding_recovery()? else {
            return Ok(None);
        };

        let later_writes = later_writes(dir, &point, |command| is_of_client(command, settings))
            .inspect_err(|error| warn!("cannot read the log in {}: {error}", dir.display()))
            .unwrap_or(LaterWrites::Unknown);
        Ok(Some(Self { address, point, later_writes }))
    }
}

/// Searches the log for client writes after `point`. The last index alone would not show them,
/// because every election appends an entry.
fn later_writes(
    dir: &Path,
    point: &RecoveryPoint,
    is_of_client: impl Fn(&[u8]) -> bool,
) -> Result<LaterWrites, Box<dyn Error>> {
    let disk = FileDisk::existing(dir)?;
    let Some(identity) = raft_storage::identity(&disk)? else { return Ok(LaterWrites::Unknown) };
    let mut options = Options::new(identity.node_id, identity.cluster_id, identity.description);
    options.background = false;
    let (mut log, recovered) = Log::open(disk, &options)?;

    let mut next = recovered.start.index.next();
    while next <= recovered.last.index {
        for entry in log.read(next, recovered.last.index, READ_BYTES)?.iter() {
            if point.lacks(entry.at)
                && matches!(&entry.payload, Payload::Command(command) if is_of_client(command))
            {
                return Ok(LaterWrites::Found);
            }
            next = entry.at.index.next();
        }
    }

    let has_read_all = recovered.damage.is_none() && !point.lacks(recovered.start);
    Ok(if has_read_all { LaterWrites::None } else { LaterWrites::Unknown })
}

impl fmt::Display for Successor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let writes = match self.later_writes {
            LaterWrites::Found => "has later writes, which the recovered cluster lacks",
            LaterWrites::None => "has no later writes",
            LaterWrites::Unknown => "may have later writes, which its log cannot show",
        };
        write!(
            f,
            "The member at {} was recovered with the entries up to {} (term/index). This node \
             {writes}",
            self.address, self.point.last
        )
    }
}
