//! Single decisions: the rules for founding, and responses that the simulation of an operator does
//! not produce.

use std::collections::BTreeMap;

use raft_core::{Index, NodeId, Position, Term};
use raft_lifecycle::{
    Caller, Contents, DirectoryId, Former, FormerMembers, Founder, Intent, Marks, Plan, Reason,
    Recoveries, RecoveryPoint, Resolution, Response, Roster, RosterPeer, Survey, decide,
    find_successor, review,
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
    let intent = intent_of_third();
    let mut survey = Survey::default();
    survey.record([1, 2].map(response_of));
    let plan = decide(&intent, Contents::Empty, &Marks::default(), &survey).plan;
    let Plan::Rejoin(place, _) = plan else { panic!("{plan:?}") };
    assert_eq!(place.peers, intent.listed);
}

/// Returns the intent of one of `count` founders, on a network and with no option.
fn founder(own: u64, count: u64) -> Intent {
    let others = (1..=count).filter(|id| *id != own).map(|id| (NodeId::new(id), address(id)));
    let mut intent = Intent::new(NodeId::new(own), CLUSTER, others.collect());
    intent.address = Some(address(own));
    intent
}

/// Returns the intent of the third of three founders, with `--auto-rejoin`.
fn intent_of_third() -> Intent {
    let mut intent = founder(3, 3);
    intent.may_rejoin = true;
    intent
}

#[test]
fn by_default_an_emptied_member_waits_for_the_operator() {
    let intent = founder(3, 3);
    let mut marks = Marks::default();
    let mut survey = Survey::default();
    survey.record([1, 2].map(response_of));

    let decision = decide(&intent, Contents::Empty, &marks, &survey);
    assert_eq!(decision.plan, Plan::Wait(Reason::RejoinUnconfirmed));

    marks.former = decision.former;
    marks.resolution = Some(Resolution::Rejoin);
    let plan = decide(&intent, Contents::Empty, &marks, &survey).plan;
    assert!(matches!(plan, Plan::Rejoin(..)), "{plan:?}");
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

fn new(id: u64) -> (String, Response) {
    (address(id), Response::New { id: NodeId::new(id), cluster_id: CLUSTER, token: None })
}

/// Returns the roster of one of `count` founders, which has an empty log and has met nobody.
fn founding(own: u64, count: u64) -> Roster {
    let mut roster = Roster::new(NodeId::new(own), address(own), CLUSTER);
    roster.last = Some(Position::ORIGIN);
    roster.is_voter = Some(true);

    for (id, address) in founder(own, count).listed {
        let mut peer = RosterPeer::new(id, vec![address]);
        peer.is_voter = Some(true);
        roster.peers.push(peer);
    }
    roster
}

/// Returns the roster of one of three founders, in a cluster that has never met node 3.
fn without_third(own: u64) -> Roster {
    let mut roster = founding(own, 3);
    roster.applied = at(1, 10);
    roster.timeline = Some(1);
    roster.peers[0].was_met = true;
    roster
}

fn running(roster: Roster) -> (String, Response) {
    (roster.address.clone(), Response::Running(roster))
}

fn permission() -> Marks {
    let mut marks = Marks::default();
    marks.may_bootstrap = true;
    marks
}

/// Returns the intent of one of three founders with etcd's flags.
fn with_etcd_flags(own: u64, has_record: bool) -> Intent {
    let mut intent = founder(own, 3);
    intent.needs_permission = false;
    intent.has_record = has_record;
    intent
}

/// Returns the plan of an empty node after one round of responses.
fn plan_of(
    intent: &Intent,
    marks: &Marks,
    responses: impl IntoIterator<Item = (String, Response)>,
) -> Plan {
    let mut survey = Survey::default();
    survey.record(responses);
    survey.finish_listening();
    decide(intent, Contents::Empty, marks, &survey).plan
}

fn silent(id: u64) -> BTreeMap<NodeId, String> {
    BTreeMap::from([(NodeId::new(id), address(id))])
}

#[test]
fn a_founding_needs_a_permission_and_all_founders() {
    let intent = founder(3, 3);
    let unpermitted = plan_of(&intent, &Marks::default(), [new(1), new(2)]);
    assert_eq!(unpermitted, Plan::Wait(Reason::NoPermission));

    let incomplete = plan_of(&intent, &permission(), [new(1), (address(2), Response::Silence)]);
    assert_eq!(incomplete, Plan::Wait(Reason::FoundersSilent(silent(2))));

    let plan = plan_of(&intent, &permission(), [new(1), new(2)]);
    let Plan::Found(place) = plan else { panic!("{plan:?}") };
    assert!(place.marks.may_bootstrap, "it must outlast a crash before the log exists");
}

#[test]
fn one_permission_counts_for_all_founders() {
    let none = Marks::default();
    let second = plan_of(&founder(2, 3), &none, [running(founding(1, 3)), new(3)]);
    let Plan::Found(place) = second else { panic!("{second:?}") };
    assert!(!place.marks.may_bootstrap);

    let third = plan_of(&founder(3, 3), &none, [1, 2].map(without_third).map(running));
    let Plan::Found(place) = third else { panic!("{third:?}") };
    assert_eq!(place.marks.timeline, Some(1));
}

/// Such a founder could keep its empty log, and would permit a second cluster at any later time.
#[test]
fn no_founder_follows_that_the_first_election_does_not_need() {
    let plan_of_node = |own, runners: &[u64]| {
        let respond = |id| if runners.contains(&id) { running(founding(id, 5)) } else { new(id) };
        plan_of(&founder(own, 5), &Marks::default(), (1..=5).filter(|id| *id != own).map(respond))
    };
    let waits_for = |id| Plan::Wait(Reason::Founding { address: address(id) });

    assert!(matches!(plan_of_node(1, &[4]), Plan::Found(_)));
    assert_eq!(plan_of_node(2, &[4]), waits_for(1));
    assert!(matches!(plan_of_node(2, &[1, 4]), Plan::Found(_)));
    assert_eq!(plan_of_node(5, &[1, 4]), waits_for(2));
    assert_eq!(plan_of_node(3, &[1, 2, 4]), waits_for(1));
}

#[test]
fn a_node_that_has_entered_or_rejoined_passes_on_no_permission() {
    let changes: [fn(&mut Roster); 2] = [|it| it.is_voter = None, |it| it.is_recovering = true];
    for change in changes {
        let mut roster = founding(1, 3);
        change(&mut roster);
        let plan = plan_of(&founder(2, 3), &Marks::default(), [running(roster), new(3)]);
        assert_eq!(plan, Plan::Wait(Reason::NoPermission));
    }
}

#[test]
fn a_founder_that_was_met_is_not_new_although_it_says_so() {
    let mut survivor = founding(1, 3);
    survivor.peers[1].was_met = true;

    let plan = plan_of(&founder(2, 3), &Marks::default(), [running(survivor), new(3)]);
    assert_eq!(plan, Plan::Wait(Reason::FoundersSilent(silent(3))));
}

/// Nodes 2 and 3 may have acknowledged writes while node 1 was down.
#[test]
fn a_seat_is_not_taken_beside_a_member_that_has_lost_its_records() {
    for response in [new(2).1, Response::Emptied, Response::Former] {
        let responses = [running(without_third(1)), (address(2), response)];
        let plan = plan_of(&founder(3, 3), &Marks::default(), responses);
        assert_eq!(plan, Plan::Wait(Reason::SeatUnconfirmed(silent(2))));
    }
}

#[test]
fn a_record_on_one_founder_holds_back_all_until_that_one_has_a_permission() {
    let none = Marks::default();
    let recorded = with_etcd_flags(1, true);
    let unrecorded = with_etcd_flags(2, false);
    let response = |marks| (address(1), Response::before_start(&recorded, Contents::Empty, marks));

    assert_eq!(plan_of(&recorded, &none, [new(2), new(3)]), Plan::Wait(Reason::HasRecord));
    for marks in [Marks::default(), permission()] {
        let plan = plan_of(&unrecorded, &marks, [response(&none), new(3)]);
        assert_eq!(plan, Plan::Wait(Reason::PeerWasMember { address: address(1) }));
    }

    let permitted = permission();
    assert!(matches!(plan_of(&recorded, &permitted, [new(2), new(3)]), Plan::Found(_)));
    assert!(matches!(plan_of(&unrecorded, &none, [response(&permitted), new(3)]), Plan::Found(_)));
}

#[test]
fn founders_that_all_have_a_record_each_name_their_own() {
    let responses = [2, 3].map(|id| (address(id), Response::Emptied));
    let plan = plan_of(&with_etcd_flags(1, true), &Marks::default(), responses);
    assert_eq!(plan, Plan::Wait(Reason::HasRecord));
}

#[test]
fn a_record_blocks_neither_a_join_nor_a_rejoin_nor_a_restore() {
    let none = Marks::default();
    let mut intent = with_etcd_flags(3, true);
    intent.is_cluster_id_derived = true;

    let mut confirmed = Marks::default();
    confirmed.resolution = Some(Resolution::Rejoin);
    let plan = plan_of(&intent, &confirmed, [1, 2].map(response_of));
    assert!(matches!(plan, Plan::Rejoin(..)), "{plan:?}");

    // Node 2 has a record too, and the backup was restored on node 1 alone.
    let mut restored = founding(1, 3);
    restored.cluster_id = CLUSTER + 1;
    restored.applied = at(1, 10);
    restored.lineage.succeed(CLUSTER);
    let responses = [running(restored), (address(2), Response::Emptied)];
    let plan = plan_of(&intent, &none, responses.clone());
    assert_eq!(plan, Plan::Wait(Reason::RestoredMinority { address: address(1) }));
    let plan = plan_of(&intent, &confirmed, responses);
    assert!(matches!(plan, Plan::Enter(_)), "{plan:?}");

    intent.joins = true;
    assert_eq!(plan_of(&intent, &none, [new(1), new(2)]), Plan::Join(None));
}

#[test]
fn a_permission_never_outranks_a_sign_of_a_cluster() {
    let mut stranger = without_third(1);
    stranger.cluster_id = CLUSTER + 1;
    let with_data = [response_of(1).1, Response::Running(stranger)];
    let without_roster =
        [Response::Former, Response::Emptied, Response::Starting, Response::Secured];

    for sign in with_data.into_iter().chain(without_roster) {
        let plan = plan_of(&founder(3, 3), &permission(), [(address(1), sign.clone()), new(2)]);
        assert!(matches!(plan, Plan::Wait(_)), "{sign:?}: {plan:?}");
    }

    // This cluster has the same ids and addresses, and differs only in the names.
    let mut named = founder(3, 3);
    named.name = Some("new-3".into());
    let mut namesake = without_third(1);
    namesake.peers[0].was_met = false;
    namesake.peers[1].name = Some("old-3".into());
    let plan = plan_of(&named, &permission(), [running(namesake), new(2)]);
    assert!(matches!(plan, Plan::Wait(Reason::OtherCluster { .. })), "{plan:?}");

    // All founders are new, but a member that was added later calls.
    let mut survey = Survey::default();
    survey.record([new(1), new(2), (address(4), Response::Silence)]);
    survey.note_caller(Caller::new(address(4), Some(NodeId::new(3)), true));
    survey.finish_listening();
    let plan = decide(&founder(3, 3), Contents::Empty, &permission(), &survey).plan;
    assert_eq!(plan, Plan::Wait(Reason::Claimed { address: address(4) }));

    let mut marks = permission();
    marks.former = Some(Former::new(NodeId::new(3), CLUSTER, address(1)));
    let plan = plan_of(&founder(3, 3), &marks, [new(1), new(2)]);
    assert_eq!(plan, Plan::Wait(Reason::WasMember { source: address(1) }));
}
