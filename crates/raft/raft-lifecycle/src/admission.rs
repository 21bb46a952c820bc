//! [`admit`]: the rules of the handshake between two nodes with the same cluster id.

use raft_core::{NodeId, Position};

use crate::intent::differ;
use crate::roster::{DirectoryId, Roster};

/// One side of a handshake. A node without discovery leaves some fields out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Party {
    /// Its timeline.
    pub timeline: Option<u64>,
    /// The node is a founder that has only heard of its timeline, and has no entry yet.
    pub is_latecomer: bool,
    /// Its log is known to have no entry.
    pub is_empty: bool,
    /// The hash of its cluster's token.
    pub token: Option<u64>,
    /// A hash of its name, while it is a founder without entries.
    pub name: Option<u32>,
    /// A hash of the name that it has on record for the other side.
    pub name_on_record: Option<u32>,
    /// Its data directory.
    pub directory: Option<DirectoryId>,
    /// Whether the directory replaces a lost one.
    pub rejoins: bool,
    /// The directory that it has on record for the other side.
    pub on_record: Option<DirectoryId>,
}

/// Why a node does not admit another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Objection {
    /// They belong to different foundings or restores.
    Timeline,
    /// They were founded with different tokens, or this node is new and not the expected member.
    Token,
    /// The other node is not a member.
    NoMember,
    /// The other node is known with another directory.
    Directory,
    /// One of the two has no timeline, so they may belong to different ones. The other node must
    /// not stop because of this.
    Unproven,
    /// This node is known to the other one with another directory.
    OwnDirectory,
}

/// Decides whether `own` admits `other`. If so, it records the other's directory first.
///
/// # Errors
///
/// The first objection that applies.
pub fn admit(own: &Party, other: &Party, is_peer: bool) -> Result<(), Objection> {
    // The clusters are compared first: another cluster's members say nothing about this one's.
    if differ(own.timeline, other.timeline) {
        return Err(Objection::Timeline);
    }
    if differ(own.token, other.token) || differ(own.name, other.name_on_record) {
        return Err(Objection::Token);
    }

    // A latecomer and other empty founders could form a majority that bootstraps a second cluster.
    if own.is_latecomer && (other.is_empty || other.timeline.is_none()) && !other.rejoins {
        return Err(Objection::Unproven);
    }

    // A node without a timeline cannot tell whether its records describe the other's cluster.
    let can_judge = own.timeline.is_some() || other.timeline.is_none();
    let judge = |objection| Err(if can_judge { objection } else { Objection::Unproven });
    if !is_peer {
        return judge(Objection::NoMember);
    }
    if differ(own.on_record, other.directory) && !other.rejoins {
        return judge(Objection::Directory);
    }

    // The other node's entries would give this emptied node a history, and hide its data loss.
    if differ(other.on_record, own.directory) && !own.rejoins {
        return Err(Objection::OwnDirectory);
    }
    Ok(())
}

/// Returns whether a node that is not among this node's peers may nevertheless be a member.
///
/// The log of a member holds the entry that added it. If this node has `applied` everything in that
/// log and still does not know the other node, the other node was removed or has not been added
/// yet.
pub fn is_ahead(last_of_other: Position, applied: Position) -> bool {
    last_of_other > applied
}

/// Returns whether `other` may connect although it is no peer, because it knows more of the same
/// history (Raft thesis, §4.1).
pub fn is_guest(own: &Party, applied: Position, other: &Party, last_of_other: Position) -> bool {
    is_same_history(own.timeline, other.timeline)
        && is_ahead(last_of_other, applied)
        && admit(own, other, true).is_ok()
}

/// Returns whether `roster` proves that node `own`, whose log ends at `last`, was removed: the
/// roster's node has applied at least that much of the same history, and does not list `own`.
pub fn shows_removal(roster: &Roster, own: NodeId, timeline: Option<u64>, last: Position) -> bool {
    last != Position::ORIGIN
        && !is_ahead(last, roster.applied)
        && is_same_history(timeline, roster.timeline)
        && roster.peer(own).is_none()
}

/// Compares two timelines. A node learns its timeline from the log, so `own` may be unknown yet.
fn is_same_history(own: Option<u64>, other: Option<u64>) -> bool {
    own.is_none() || own == other
}
