//! [`review`]: a founder that runs finds out that it was a member of a cluster before.
//!
//! An emptied founder cannot know that while the others are down. It starts as a founder, and may
//! found a *twin* of its cluster. That looks just like a new installation which is called by a
//! leftover node of an old one, so a cluster that has been founded needs strong evidence to yield.

use crate::cluster::{Cluster, Standing, clusters};
use crate::decision::{EmptyNode, Plan};
use crate::intent::Intent;
use crate::marks::{Marks, Resolution};
use crate::reason::Reason;
use crate::roster::{DirectoryId, Roster};
use crate::survey::{Response, Survey};

/// A running node that has started as a founder, on an empty data directory.
#[derive(Clone, Copy, Debug)]
pub struct Founder<'a> {
    /// Its flags.
    pub intent: &'a Intent,
    /// Its marks.
    pub marks: &'a Marks,
    /// Its data directory.
    pub directory: DirectoryId,
    /// Its timeline, if it has one.
    pub timeline: Option<u64>,
    /// Whether its log has an entry.
    pub has_entries: bool,
    /// False if it is known that no client has written to it.
    pub may_have_client_data: bool,
}

/// Returns a node of the cluster that the founder belongs to, if that is not the one that it runs.
/// The founder must then stop serving, and mark its directory as superseded.
pub fn review<'a>(founder: Founder<'_>, survey: &'a Survey) -> Option<&'a Roster> {
    let Founder { intent, marks, directory, .. } = founder;
    if founder.has_entries {
        let clusters = clusters(intent, marks, survey, Some(directory));
        return clusters.iter().find(|it| is_original(founder, it)).map(|it| it.source);
    }

    // A founder without entries has nothing to lose, so it decides as it would at a start.
    let decision = EmptyNode::new(intent, marks, survey, Some(directory)).weigh();
    let source = match (decision.former, decision.plan) {
        (Some(former), _) => former.source,
        (None, Plan::Enter(place)) => place.source?,
        (None, Plan::Wait(Reason::RestoredMinority { address })) => address,
        (None, Plan::Join(contact)) => contact?,
        _ => return None,
    };

    match survey.current.get(&source)? {
        Response::Running(roster) => Some(roster),
        _ => None,
    }
}

/// Returns true if the founder's own cluster is a twin of this one.
fn is_original(founder: Founder<'_>, cluster: &Cluster<'_>) -> bool {
    let (Standing::Member(member) | Standing::Doubtful(member)) = cluster.standing else {
        return false;
    };

    // Client data is given up only if both the address and the name match the member's record.
    let is_same_member = match &founder.intent.address {
        Some(address) => {
            member.is_at(address)
                && (founder.intent.name == member.name || !founder.may_have_client_data)
        }
        None => !founder.may_have_client_data,
    };

    let misses_it = |roster: &&Roster| {
        // The other timeline has never admitted the founder's directory, so it has met another.
        roster.reaches_majority()
            && roster.peer(member.id).is_some_and(|it| it.was_met && !it.is_connected)
    };
    // Members can disagree about an address, so one and the same member must make the whole claim.
    let expects_it_here = |roster: &&Roster| {
        let is_here = |address| roster.peer(member.id).is_some_and(|it| it.is_at(address));
        founder.intent.address.as_deref().is_none_or(is_here)
    };

    is_same_member
        && founder.marks.resolution != Some(Resolution::Separate)
        && founder.timeline.is_some()
        && cluster.exists()
        && cluster.source.timeline != founder.timeline
        && member.directory != Some(founder.directory)
        && cluster.current.iter().any(|it| misses_it(it) && expects_it_here(it))
}
