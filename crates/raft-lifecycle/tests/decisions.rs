//! Decisions about responses that the simulation of an operator does not produce.

use raft_core::{Index, NodeId, Position, Term};
use raft_lifecycle::{
    Contents, DirectoryId, Intent, Marks, Plan, Reason, Resolution, Response, Roster, RosterPeer,
    Survey, decide,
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

fn intent_of_third() -> Intent {
    let others = [1, 2].map(|id| (NodeId::new(id), address(id)));
    let mut intent = Intent::new(NodeId::new(3), CLUSTER, others.into());
    intent.address = Some(address(3));
    intent
}

#[test]
fn without_automatic_rejoins_an_emptied_member_waits_for_the_operator() {
    let mut intent = intent_of_third();
    intent.may_rejoin = false;
    let mut marks = Marks::default();
    let of_earlier_release = [1, 2].map(|id| (address(id), Response::EarlierRelease));

    for responses in [[1, 2].map(response_of), of_earlier_release] {
        let mut survey = Survey::default();
        survey.record(responses);
        marks.resolution = None;
        let decision = decide(&intent, Contents::Empty, &marks, &survey);
        assert_eq!(decision.plan, Plan::Wait(Reason::RejoinUnconfirmed));

        marks.former = marks.former.or(decision.former);
        marks.resolution = Some(Resolution::Rejoin);
        let plan = decide(&intent, Contents::Empty, &marks, &survey).plan;
        assert!(matches!(plan, Plan::Rejoin(..)), "{plan:?}");
    }
}
