//! Decisions about responses that the simulation of an operator does not produce.

use std::collections::BTreeMap;

use raft_core::{Index, NodeId, Position, Term};
use raft_lifecycle::{
    Contents, DirectoryId, Former, FormerMembers, Founder, Intent, Marks, Plan, Reason, Recoveries,
    RecoveryPoint, Resolution, Response, Roster, RosterPeer, Survey, decide, find_successor,
    review,
};

const CLUSTER: u64 = 7;

fn address(id: u64) -> String {
    format!("10.0.0.{id}:8080")
}

/// Returns the response of one of three founders, whose log also has a learner that never ran.
fn response_of(own: u64) -> (String, Response) {
    let mut roster = Roster::new(NodeId::new(own), address(own), CLUSTER);
    roster.applied = Position { term: Term::new(1), index: Index::new(10) };
    roster.timeline = Some(1);
    roster.is_voter = Some(true);

    for id in (1..=3).filter(|id| *id != own) {
        let mut peer = RosterPeer::new(NodeId::new(id), vec![address(id)]);
        peer.was_met = true;
        peer.is_voter = Some(true);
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

fn at(term: u64, index: u64) -> Position {
    Position::new(Term::new(term), Index::new(index))
}

fn roster_of(own: u64) -> Roster {
    let (_, Response::Running(mut roster)) = response_of(own) else { unreachable!() };
    roster.peers[2].addresses = vec![address(4)];
    roster
}

/// Returns the marks of the emptied node 3 after it has seen these rosters, with restarts between.
fn marks_after(rosters: impl IntoIterator<Item = Roster>) -> Marks {
    let mut marks = Marks::default();
    for roster in rosters {
        let mut survey = Survey::default();
        let silent = [1, 2, 4].map(|id| (address(id), Response::Silence));
        survey.record(
            silent.into_iter().chain([(roster.address.clone(), Response::Running(roster))]),
        );

        let decision = decide(&intent_of_third(), Contents::Empty, &marks, &survey);
        marks.former = decision.former;
        if let Some(members) = decision.former_members {
            marks.former_members = FormerMembers::parse(&members.to_string());
        }
    }
    marks
}

/// Returns true if node 3 forgets its cluster after these rounds of responses of nodes 1, 2 and 4.
fn forgets(intent: &Intent, marks: &Marks, rounds: &[[Response; 3]]) -> bool {
    let mut survey = Survey::default();
    survey.finish_listening();
    for round in rounds {
        survey.record([1, 2, 4].map(address).into_iter().zip(round.clone()));
    }
    decide(intent, Contents::Empty, marks, &survey).plan == Plan::Forget
}

const ALL_EMPTY: [Response; 3] = [Response::Emptied, Response::Emptied, Response::Emptied];
const LEARNER_SILENT: [Response; 3] = [Response::Emptied, Response::Emptied, Response::Silence];

#[test]
fn a_cluster_is_forgotten_only_if_all_members_and_learners_are_empty_in_one_round() {
    let intent = intent_of_third();
    let marks = marks_after([roster_of(1)]);
    assert!(forgets(&intent, &marks, &[ALL_EMPTY]));

    for other in [Response::Silence, Response::Former, Response::Starting, Response::Secured] {
        let round = [other, Response::Emptied, Response::Emptied];
        assert!(!forgets(&intent, &marks, &[LEARNER_SILENT, round.clone()]));
        assert!(!forgets(&intent, &marks, &[round, LEARNER_SILENT]));
    }
}

#[test]
fn the_newest_member_list_counts_in_whatever_order_the_lists_were_seen() {
    let without_learner = |index| {
        let mut roster = roster_of(2);
        roster.peers.pop();
        roster.applied = at(1, index);
        roster
    };

    for (index, is_learner_removed) in [(9, false), (11, true)] {
        for rosters in
            [[roster_of(1), without_learner(index)], [without_learner(index), roster_of(1)]]
        {
            let marks = marks_after(rosters);
            assert_eq!(forgets(&intent_of_third(), &marks, &[LEARNER_SILENT]), is_learner_removed);
        }
    }
}

#[test]
fn a_cluster_is_not_forgotten_without_its_whole_list_or_against_the_flags() {
    let mut marks = marks_after([roster_of(1)]);
    let flags: [fn(&mut Intent); 2] = [|it| it.rejoins = true, |it| it.may_rejoin = false];
    for set_flag in flags {
        let mut intent = intent_of_third();
        set_flag(&mut intent);
        assert!(!forgets(&intent, &marks, &[ALL_EMPTY]));
        assert_eq!(Response::before_start(&intent, Contents::Empty, &marks), Response::Former);
    }

    let truncated = marks.former_members.unwrap().to_string().replace("10.0.0.4:8080\n", "");
    marks.former_members = FormerMembers::parse(&truncated);
    assert!(!forgets(&intent_of_third(), &marks, &[ALL_EMPTY]));

    for addresses in [vec![], vec![address(2)]] {
        let mut roster = roster_of(1);
        roster.peers[2].addresses = addresses;
        assert!(!forgets(&intent_of_third(), &marks_after([roster]), &[ALL_EMPTY]));
    }
}

/// Node 3 has asked node 2 and the recovered node 1.
struct Inquiry {
    own: Roster,
    fellow: Roster,
    recovered: Roster,
    dismissed: Recoveries,
}

fn is_superseded_after(change: fn(&mut Inquiry)) -> bool {
    let mut recovered = Roster::new(NodeId::new(1), address(1), CLUSTER + 1);
    recovered.lineage.succeed(CLUSTER);
    recovered.recovered_from.push(RecoveryPoint::new(1, DirectoryId::new(1), at(1, 10)));
    let mut inquiry = Inquiry {
        own: roster_of(3),
        fellow: roster_of(2),
        recovered,
        dismissed: Recoveries::default(),
    };
    change(&mut inquiry);

    let Inquiry { own, fellow, recovered, dismissed } = &inquiry;
    find_successor(own, &intent_of_third().listed, dismissed, &[fellow, recovered]).is_some()
}

#[test]
fn only_a_voter_that_was_recovered_in_its_place_supersedes_a_cluster() {
    assert!(is_superseded_after(|_| {}));

    let harmless = |case, change| assert!(!is_superseded_after(change), "{case}");
    harmless("a restored backup", |it| it.recovered.recovered_from = Recoveries::default());
    harmless("a copy at another address", |it| it.recovered.address = address(9));
    harmless("a copy at another member's address", |it| it.recovered.address = address(2));
    harmless("another timeline", |it| it.own.timeline = Some(2));
    harmless("another directory", |it| it.own.peers[0].directory = Some(DirectoryId::new(9)));
    harmless("no directory on record", |it| it.own.peers[0].directory = None);
    harmless("a learner", |it| it.own.peers[0].is_voter = Some(false));
    harmless("a removed member", |it| drop(it.own.peers.remove(0)));
    harmless("a removal that the node has missed", |it| drop(it.fellow.peers.remove(0)));
    harmless("a member that has moved", |it| it.fellow.peers[0].is_connected = true);
    harmless("a lifted suspension", |it| it.dismissed = it.recovered.recovered_from.clone());
}

#[test]
fn a_resolved_node_joins_the_recovered_member_although_its_flags_do_not_name_it() {
    let mut recovered = Roster::new(NodeId::new(2), address(2), CLUSTER + 1);
    recovered.applied = at(1, 10);
    recovered.timeline = Some(2);
    recovered.lineage.succeed(CLUSTER);
    let mut survey = Survey::default();
    survey.record([(address(2), Response::Running(recovered))]);
    survey.finish_listening();

    // After a takeover, the flags do not yield the cluster's id.
    let mut alone = Intent::new(NodeId::new(1), CLUSTER + 2, BTreeMap::new());
    alone.address = Some(address(1));
    alone.is_cluster_id_derived = true;
    alone.can_join = true;
    let mut with_other_contacts = alone.clone();
    with_other_contacts.joins = true;

    let join = Plan::Join(Some(address(2)));
    for intent in [alone, with_other_contacts] {
        let mut marks = Marks::default();
        marks.former = Some(Former::new(intent.id, intent.cluster_id, address(2)));
        assert_ne!(decide(&intent, Contents::Empty, &marks, &survey).plan, join);

        marks.resolution = Some(Resolution::Rejoin);
        assert_eq!(decide(&intent, Contents::Empty, &marks, &survey).plan, join);
    }
}

#[test]
fn the_record_of_a_recovery_counts_only_for_its_own_cluster() {
    let record = "cluster 1a\n7 00000000000000ff 2 10\n";
    let recoveries = Recoveries::from_record(record, 0x1a);

    assert_eq!(recoveries.points(), [RecoveryPoint::new(7, DirectoryId::new(255), at(2, 16))]);
    assert_eq!(recoveries.to_record(0x1a), record);
    assert_eq!(Recoveries::from_record(record, 0x1).points(), []);
}

#[test]
fn an_initial_member_yields_only_if_the_member_with_a_majority_expects_it_at_its_address() {
    for (expected_at, yields) in [(3, true), (9, false)] {
        let mut with_majority = roster_of(2);
        with_majority.peers[0].is_connected = true;
        with_majority.peers[1].addresses = vec![address(expected_at)];
        let mut survey = Survey::default();
        survey.record([response_of(1), (address(2), Response::Running(with_majority))]);

        let founder = Founder {
            intent: &intent_of_third(),
            marks: &Marks::default(),
            directory: DirectoryId::new(30),
            timeline: Some(2),
            has_entries: true,
            may_have_client_data: true,
        };
        assert_eq!(review(founder, &survey).is_some(), yields);
    }
}
