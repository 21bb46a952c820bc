//! The records of a data directory about recoveries, and about the members of a lost cluster.
//!
//! Each has its own file.

use std::io;

use raft_lifecycle::{
    Decision, FormerMembers, Intent, Marks, Recoveries, RecoveryPoint, Resolution,
};
use raft_storage::META_FILE;

use super::markers::{FORMER_MEMBERS, Markers, RECOVERED_FROM, SUPERSEDED_BY};
use super::rejoin::Rejoin;
use super::superseded::Superseded;

#[expect(clippy::missing_errors_doc, reason = "each fails if the disk does")]
impl Markers {
    /// Returns the recoveries that have led to the cluster with this id.
    pub fn recovered_from(&self, cluster_id: u64) -> io::Result<Recoveries> {
        let record = self.read(RECOVERED_FROM)?.unwrap_or_default();
        Ok(Recoveries::from_record(&record, cluster_id))
    }

    /// Stores the recoveries that have led to the cluster with this id.
    pub fn set_recovered_from(&self, cluster_id: u64, recoveries: &Recoveries) -> io::Result<()> {
        self.replace(RECOVERED_FROM, &recoveries.to_record(cluster_id))
    }

    /// Marks the directory as superseded by the recovered member at `address`.
    pub(crate) fn supersede_by(&self, address: &str, point: RecoveryPoint) -> io::Result<()> {
        let mut recoveries = self.dismissed_recoveries()?;
        recoveries.push(point);

        // The cause comes first. Without it, the directory would pass for that of a twin.
        self.replace(SUPERSEDED_BY, &recoveries.to_string())?;
        Superseded::mark(self.dir.path(), address)
    }

    /// Returns the address and the data of the recovered member, while it suspends this node.
    pub fn superseding_recovery(&self) -> io::Result<Option<(String, RecoveryPoint)>> {
        // Without `meta`, the files were set aside, and their removal was interrupted.
        let marker = Superseded::find(self.dir.path())?.filter(|_| self.dir.has(META_FILE));
        let Some(address) = marker.and_then(|it| it.contact) else { return Ok(None) };

        Ok(self.superseded_by()?.points().last().map(|point| (address, *point)))
    }

    /// Returns the recoveries whose suspension the operator has lifted.
    pub fn dismissed_recoveries(&self) -> io::Result<Recoveries> {
        if self.marks()?.resolution == Some(Resolution::Separate) {
            self.superseded_by()
        } else {
            Ok(Recoveries::default())
        }
    }

    fn superseded_by(&self) -> io::Result<Recoveries> {
        Ok(Recoveries::parse(&self.read(SUPERSEDED_BY)?.unwrap_or_default()))
    }

    /// Reads everything that a starting node has stored for its decision.
    pub fn evidence(&self, intent: &Intent) -> io::Result<Marks> {
        let mut marks = self.marks_of_empty(intent)?;
        let members = self.read(FORMER_MEMBERS)?;
        marks.former_members = members.as_deref().and_then(FormerMembers::parse);

        // A rejoin that has begun needs no second confirmation.
        if !intent.may_rejoin && self.is_rejoining() {
            marks.resolution = Some(Resolution::Rejoin);
        }
        Ok(marks)
    }

    /// Stores the evidence of a decision that was made with the marks `before`.
    pub fn store_evidence(&self, before: &Marks, decision: &Decision) -> io::Result<()> {
        if let Some(former) = &decision.former {
            self.remember_since(before, former.clone())?;
        }
        if let Some(members) = &decision.former_members {
            self.replace(FORMER_MEMBERS, &members.to_string())?;
        }
        Ok(())
    }

    /// Removes the member list of a node that starts. Nothing would keep the list up to date.
    pub fn remove_former_members(&self) -> io::Result<()> {
        self.remove(FORMER_MEMBERS)
    }

    /// Makes an emptied node a new one, because all members of its cluster are empty.
    pub fn forget_cluster(&self) -> io::Result<()> {
        log::warn!("all members of this node's former cluster are empty: starting as a new node");
        Rejoin::abandon(self.dir.path())?;
        self.set_joined(None)?;

        let mut marks = Marks::default();
        marks.resolution = self.marks()?.resolution;
        self.store(&marks)?;
        self.remove_former_members()
    }
}
