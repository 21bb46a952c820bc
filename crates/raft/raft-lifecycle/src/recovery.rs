//! A recovery supersedes the old cluster.
//!
//! A recovery turns one member into a new cluster. If the other members return with their data,
//! they still dial that member, and [`find_successor`] tells them to suspend their service. A drill
//! recovers a copy of the same directory, and leaves the same record. Only the address tells the
//! copy from the member, so no response counts unless it comes from the recorded address.
//!
//! Old members that cannot reach the recovered one learn nothing, and keep serving.

use std::collections::BTreeMap;
use std::fmt;

use raft_core::{Index, NodeId, Position, Term};

use crate::intent::differ;
use crate::roster::{DirectoryId, Roster};

/// The data from which a cluster was recovered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecoveryPoint {
    /// The timeline of the old cluster.
    pub timeline: u64,
    /// The survivor's data directory, as the old cluster has it on record.
    pub directory: DirectoryId,
    /// The last entry of the old cluster that the survivor had.
    pub last: Position,
}

impl RecoveryPoint {
    /// Creates a recovery point.
    pub fn new(timeline: u64, directory: DirectoryId, last: Position) -> Self {
        Self { timeline, directory, last }
    }

    /// Returns true if the survivor cannot have had the old cluster's entry at this position.
    pub fn lacks(&self, entry: Position) -> bool {
        // A later leader may have replaced the survivor's last entries.
        entry.index > self.last.index || entry.term > self.last.term
    }

    fn parse(line: &str) -> Option<Self> {
        let numbers = line.split(' ').map(|word| u64::from_str_radix(word, 16).ok());
        let [timeline, directory, term, index] = numbers.collect::<Option<Vec<_>>>()?[..] else {
            return None;
        };
        let last = Position::new(Term::new(term), Index::new(index));
        Some(Self::new(timeline, DirectoryId::new(directory), last))
    }
}

/// A bounded list of recoveries, oldest first. It displays as one line for each.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recoveries(Vec<RecoveryPoint>);

impl Recoveries {
    /// Keeps a roster small, however often a cluster is recovered.
    const MAX_LENGTH: usize = 16;

    /// Reads the displayed form. A damaged line is no evidence, and is skipped.
    pub fn parse(text: &str) -> Self {
        text.lines().filter_map(RecoveryPoint::parse).collect()
    }

    /// Reads the record of a recovered node. The result is empty if the record is of another
    /// cluster: Quorate 0.2.0 leaves the file in place when it replaces the log.
    pub fn from_record(text: &str, cluster_id: u64) -> Self {
        let header = Self::default().to_record(cluster_id);
        text.strip_prefix(&header).map_or_default(Self::parse)
    }

    /// Returns the record of a node whose recoveries have led to the cluster with this id.
    pub fn to_record(&self, cluster_id: u64) -> String {
        format!("cluster {cluster_id:x}\n{self}")
    }

    /// Appends a recovery. A full list drops its oldest one.
    pub fn push(&mut self, point: RecoveryPoint) {
        if self.0.len() == Self::MAX_LENGTH {
            self.0.remove(0);
        }
        self.0.push(point);
    }

    /// Returns the recoveries, oldest first.
    pub fn points(&self) -> &[RecoveryPoint] {
        &self.0
    }
}

impl FromIterator<RecoveryPoint> for Recoveries {
    fn from_iter<I: IntoIterator<Item = RecoveryPoint>>(points: I) -> Self {
        let mut recoveries = Self::default();
        for point in points {
            recoveries.push(point);
        }
        recoveries
    }
}

impl fmt::Display for Recoveries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for RecoveryPoint { timeline, directory, last } in &self.0 {
            writeln!(f, "{timeline:x} {directory} {:x} {:x}", last.term.get(), last.index.get())?;
        }
        Ok(())
    }
}

/// Returns a voter of the node `own` that was recovered as a new cluster. The node must then stop
/// serving, and keep its files.
///
/// `rosters` are the responses to the node's own inquiries, and `recorded` has the recorded
/// addresses of its peers. The operator has `dismissed` some recoveries.
pub fn find_successor<'a>(
    own: &Roster,
    recorded: &BTreeMap<NodeId, String>,
    dismissed: &Recoveries,
    rosters: &[&'a Roster],
) -> Option<(&'a Roster, RecoveryPoint)> {
    let timeline = own.timeline?;

    rosters.iter().find_map(|&roster| {
        let member = own.peer(roster.node_id)?;
        let mut points = roster.recovered_from.points().iter();
        let point =
            points.find(|it| it.timeline == timeline && Some(it.directory) == member.directory)?;

        // The node's own records may be outdated, so any member that knows as much can object.
        let informed =
            rosters.iter().filter(|it| it.timeline == own.timeline && it.applied >= own.applied);
        let is_missed = informed.chain([&own]).all(|it| misses_voter(it, member.id, point));

        let is_at_record = recorded.get(&member.id) == Some(&roster.address);
        let is_dismissed = dismissed.points().contains(point);
        (is_at_record && is_missed && !is_dismissed).then_some((roster, *point))
    })
}

/// Returns true if `id` is a disconnected voter, whose directory was not replaced.
fn misses_voter(roster: &Roster, id: NodeId, point: &RecoveryPoint) -> bool {
    roster.peer(id).is_some_and(|peer| {
        peer.is_voter == Some(true)
            && !peer.is_connected
            && !differ(peer.directory, Some(point.directory))
    })
}

/// Whether a node had the flag for a recovery at its previous start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum PreviousStart {
    /// The previous start had the flag.
    WithFlag,
    /// The previous start did not have the flag, or nothing suggests that it did.
    #[default]
    WithoutFlag,
    /// Its directory was recovered, and Quorate 0.2.0 has not recorded the flag.
    Unrecorded,
}

impl PreviousStart {
    /// Returns true if the flag at this start is no new request of the operator.
    pub(crate) fn makes_flag_leftover(self) -> bool {
        // A flag that is wrongly ignored costs a restart. One that is wrongly obeyed splits the
        // cluster.
        self != Self::WithoutFlag
    }
}
