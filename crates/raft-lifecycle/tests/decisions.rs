//! Decisions about responses that the simulation of an operator does not produce.

use raft_core::{Index, NodeId, Position, Term};
use raft_lifecycle::{
    Contents, DirectoryId, Former, Intent, Marks, Plan, Response, Roster, RosterPeer, Survey,
    decide,
};

const CLUSTER: u64 = 7;

fn address(id: u64) -> String {
    format!("10.0.0.{id}:8080")
}

/// Returns the response of one of three founders, whose log also has a learner that never ran.
fn response_of(own: u64) -> (String, Response) {
    let mut roster = Roster::new(NodeId::new(own), address(own), CLUSTER);
    roster.applied = Position { term: Term::new(1), index: Index::new(10) };
    (roster.timeline, roster.is_voter) = (Some(1), Some(true));
    for id in (1..=3).filter(|id| *id != own) {
        let mut peer = RosterPeer::new(NodeId::new(id), vec![address(id)]);
        (peer.was_met, peer.is_voter) = (true, Some(true));
        peer.directory = Some(DirectoryId::new(id));
        roster.peers.push(peer);
    }
    let mut learner = RosterPeer::new(NodeId::new(4), Vec::new());
    learner.is_voter = Some(false);
    roster.peers.push(learner);
    (address(own), Response::Running(roster))
}

#[test]
fn the_place_of_an_emptied_node_has_no_member_without_an_address() {
    let others = [1, 2].map(|id| (NodeId::new(id), address(id)));
    let mut intent = Intent::new(NodeId::new(3), CLUSTER, others.clone().into());
    intent.address = Some(address(3));
    let mut survey = Survey::default();
    survey.record([1, 2].map(response_of));
    let plan = decide(&intent, Contents::Empty, &Marks::default(), &survey).plan;
    let Plan::Rejoin(place, _) = plan else { panic!("{plan:?}") };
    assert_eq!(place.peers, others.into());
}

#[test]
fn the_mark_of_a_removed_id_does_not_make_the_new_id_of_a_host_a_lost_member() {
    let plan_with_mark_of = |former| {
        let others = [1, 2, 3].map(|id| (NodeId::new(id), address(id)));
        let mut intent = Intent::new(NodeId::new(9), CLUSTER, others.into());
        (intent.address, intent.is_id_derived, intent.can_join) = (Some(address(4)), true, true);
        let mut responses = [response_of(1), response_of(2), (address(3), Response::Silence)];
        for (_, response) in &mut responses {
            if let Response::Running(roster) = response {
                roster.peers.last_mut().unwrap().addresses.push(address(4));
            }
        }
        let (mut survey, mut marks) = (Survey::default(), Marks::default());
        survey.record(responses);
        marks.former = Some(Former::new(NodeId::new(former), CLUSTER, address(1)));
        decide(&intent, Contents::Empty, &marks, &survey).plan
    };
    // Joining finds out whether this directory has asked for the learner's id.
    assert!(matches!(plan_with_mark_of(9), Plan::Join(Some(_))), "{:?}", plan_with_mark_of(9));
    assert!(matches!(plan_with_mark_of(4), Plan::Wait(_)), "{:?}", plan_with_mark_of(4));
}
