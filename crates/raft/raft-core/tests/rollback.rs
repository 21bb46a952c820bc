//! Nodes that run on older copies of their disks, and nodes that are ahead of such a leader.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use raft_core::{
    Action, Body, Boot, ClusterConfig, Config, ConfigChange, DropReason, Entries, Entry, Event,
    HardState, Index, Input, Message, NodeId, Outcome, Payload, PersistId, Position, Raft,
    ReadMode, Snapshot, Term, Ticket, Time,
};

use crate::cluster::{Cluster, Disk, at, hard_state, n};

const A_WHILE: Duration = Duration::from_secs(2);

fn raft(cluster: &Cluster, id: u64) -> &Raft {
    cluster.nodes[&n(id)].raft.as_ref().expect("it is up")
}

fn awaited(cluster: &Cluster, id: u64) -> Vec<u64> {
    raft(cluster, id).awaited_members().into_iter().map(NodeId::get).collect()
}

fn commit(cluster: &mut Cluster, command: &str) {
    let ticket = cluster.propose(n(1), &[command])[0];
    cluster.settle();
    assert!(cluster.is_committed(ticket));
}

/// n1 leads. Returns a copy of the disk of n3 that lacks all later entries.
fn led(cluster: &mut Cluster) -> Disk {
    cluster.elect(n(1));
    cluster.copy_disk(n(3))
}

/// n1 and n3 have committed an entry while n2 was down, and n3 has lost it.
fn rolled_back_beside_a_stopped_node() -> Cluster {
    let mut cluster = Cluster::new(3);
    let copy = led(&mut cluster);
    cluster.crash(n(2), 0);
    commit(&mut cluster, "precious");
    cluster.roll_back(n(3), copy);
    cluster
}

fn assert_recovers(cluster: &mut Cluster) {
    cluster.run(A_WHILE);
    let leader = cluster.leader().expect("a leader");
    assert!(!cluster.status(n(3)).recovering && !raft(cluster, 3).is_rolled_back());
    assert_eq!(cluster.status(n(3)).last, cluster.status(leader).last);
}

#[test]
fn a_node_that_a_heartbeat_shows_its_loss_elects_nobody() {
    let mut cluster = rolled_back_beside_a_stopped_node();
    cluster.time_out(n(1));
    cluster.deliver_kind("Heartbeat");
    cluster.crash(n(1), 0);
    cluster.restart(n(2));
    cluster.run(A_WHILE);
    assert_eq!((cluster.leader(), awaited(&cluster, 3)), (None, vec![1]));
    cluster.restart(n(1));
    assert_recovers(&mut cluster);
}

/// The rejection makes the leader forget what had matched, so no heartbeat shows the loss.
#[test]
fn a_leader_reports_a_loss_that_an_append_finds_until_the_node_knows() {
    let mut cluster = rolled_back_beside_a_stopped_node();
    cluster.persist_everywhere();
    cluster.propose(n(1), &["next"]);
    cluster.deliver_kind("Append");
    cluster.deliver_kind("AppendRejected");
    while cluster.network.take((n(1), n(3)), 0).is_some() {}
    cluster.time_out(n(1));
    cluster.settle();
    assert_eq!(awaited(&cluster, 3), [2]);
}

#[test]
fn the_wait_for_a_member_outlasts_restarts_and_counts_towards_no_quorum() {
    let mut cluster = rolled_back_beside_a_stopped_node();
    cluster.run(Duration::from_millis(100));

    for _ in 0..2 {
        let write = cluster.fresh_number().to_string();
        let write = cluster.propose(n(1), &[&write])[0];
        let read = cluster.read(n(1));
        cluster.run(A_WHILE);

        assert_eq!(awaited(&cluster, 3), [2]);
        for ticket in [write, read] {
            assert!(matches!(cluster.outcome(ticket), None | Some(Outcome::Rejected(_))));
        }

        cluster.crash(n(3), 0);
        cluster.restart(n(3));
    }

    cluster.restart(n(2));
    assert_recovers(&mut cluster);
    assert_eq!(cluster.status(n(3)).boots, 4);
}

#[test]
fn a_leader_counts_a_waiting_node_as_down() {
    let mut cluster = rolled_back_beside_a_stopped_node();
    cluster.run(A_WHILE);
    assert_eq!((cluster.leader(), awaited(&cluster, 3)), (None, vec![2]));
}

#[test]
fn a_waiting_learner_gets_no_vote() {
    let mut cluster = Cluster::with_joining(3, 1);
    cluster.elect(n(1));
    cluster.change(n(1), ConfigChange::AddLearner(n(4)));
    cluster.run(A_WHILE);

    let copy = cluster.copy_disk(n(4));
    cluster.crash(n(3), 0);
    commit(&mut cluster, "precious");
    cluster.roll_back(n(4), copy);
    commit(&mut cluster, "next");
    cluster.run(A_WHILE);
    assert_eq!(awaited(&cluster, 4), [3]);

    let promotion = cluster.change(n(1), ConfigChange::Promote(n(4)));
    cluster.settle();
    assert!(matches!(cluster.outcome(promotion), Some(Outcome::Rejected(_))));
    commit(&mut cluster, "later");
}

#[test]
fn a_voter_is_not_removed_if_the_rest_would_need_a_waiting_node() {
    let mut cluster = Cluster::new(3);
    let copy = led(&mut cluster);
    commit(&mut cluster, "precious");

    cluster.cut_between(&[2], &[3]);
    cluster.roll_back(n(3), copy);
    commit(&mut cluster, "next");
    cluster.run(A_WHILE);
    assert_eq!(awaited(&cluster, 3), [2]);

    let removal = cluster.change(n(1), ConfigChange::Remove(n(2)));
    cluster.settle();
    assert!(matches!(cluster.outcome(removal), Some(Outcome::Rejected(_))));
    commit(&mut cluster, "later");
}

#[test]
fn a_node_that_forgot_an_election_does_not_help_the_deposed_leader() {
    let mut cluster = Cluster::new(3);
    let copy = led(&mut cluster);
    commit(&mut cluster, "a");
    cluster.time_out(n(1));
    let heartbeat = cluster.network.take((n(1), n(3)), 0).expect("a heartbeat");

    cluster.isolate(n(1));
    cluster.elect(n(2));
    cluster.roll_back(n(3), copy);
    cluster.heal();

    cluster.receive(heartbeat);
    let stale = cluster.propose(n(1), &["stale"])[0];
    cluster.settle_among(&[n(1), n(3)]);
    assert_eq!(cluster.outcome(stale), None);

    cluster.settle_among(&[n(2), n(3)]);
    let status = cluster.status(n(3));
    assert_eq!((status.term, status.vote), (Term::new(2), Some(n(3))));
    assert_recovers(&mut cluster);
}

/// n3 is reverted together with its memory, like a virtual machine, so n3 does not restart. Only
/// the heartbeat round of the read reveals the rollback.
#[test]
fn a_rolled_back_follower_gets_no_stale_read_from_a_deposed_leader() {
    let mut cluster = Cluster::new(3);
    cluster.elect(n(1));
    cluster.read(n(3));
    cluster.settle();
    let reverted = raft(&cluster, 3).clone();

    commit(&mut cluster, "old");
    let deposed = raft(&cluster, 1).clone();
    let now = cluster.now;

    cluster.isolate(n(1));
    cluster.elect(n(2));
    assert!(cluster.status(n(2)).commit > deposed.status().commit);

    // Both nodes continue outside the cluster, which can roll back only disks.
    let mut nodes = BTreeMap::from([(n(1), deposed), (n(3), reverted)]);
    let read = Input::Read(Ticket::new(99), ReadMode::Confirmed);
    let mut inputs = VecDeque::from([(n(3), read)]);

    while let Some((id, input)) = inputs.pop_front() {
        let Some(node) = nodes.get_mut(&id) else { continue };
        let mut actions = Vec::new();
        node.step(now, input, &mut actions);

        for action in actions {
            match action {
                Action::Send(Message { body: Body::ReadIndexReply { index, .. }, .. }) => {
                    panic!("the deposed leader returned the stale read index {index}");
                }
                Action::Resolved(_, Outcome::ReadAt(index)) => panic!("a stale read at {index}"),
                Action::Send(message) => inputs.push_back((message.to, Input::Message(message))),
                Action::Persist(write) => inputs.push_back((id, Input::Persisted(write.id))),
                _ => {}
            }
        }
    }

    assert!(nodes[&n(3)].is_rolled_back());
}

#[test]
fn a_heartbeat_does_not_commit_replaced_entries_that_the_copy_brings_back() {
    let mut cluster = Cluster::new(3);
    cluster.elect(n(3));
    cluster.isolate(n(3));
    cluster.propose(n(3), &["x", "y", "z"]);
    cluster.settle();
    let copy = cluster.copy_disk(n(3));

    cluster.elect(n(1));
    cluster.heal();
    cluster.run(A_WHILE);

    cluster.roll_back(n(3), copy);
    cluster.run(A_WHILE);
    assert_eq!(cluster.status(n(3)).commit, Index::new(1));

    cluster.propose(n(1), &["a"]);
    assert_recovers(&mut cluster);
    assert_eq!(cluster.status(n(3)).vote, Some(n(3)));
}

#[test]
fn a_learner_that_never_ran_is_not_awaited() {
    let mut cluster = Cluster::with_joining(3, 1);
    cluster.crash(n(4), 0);
    let copy = led(&mut cluster);
    cluster.change(n(1), ConfigChange::AddLearner(n(4)));
    commit(&mut cluster, "a");
    cluster.roll_back(n(3), copy);
    assert_recovers(&mut cluster);
}

#[test]
fn members_are_awaited_as_the_leaders_log_adds_and_removes_them() {
    let mut cluster = Cluster::with_joining(4, 1);
    let copy = led(&mut cluster);
    cluster.join(n(1), n(5));
    cluster.crash(n(5), 0);
    cluster.roll_back(n(3), copy);
    cluster.run(A_WHILE);
    assert_eq!(awaited(&cluster, 3), [5]);
    cluster.change(n(1), ConfigChange::Remove(n(5)));
    assert_recovers(&mut cluster);
}

#[test]
fn one_of_two_voters_recovers_although_the_leader_restarts() {
    let mut cluster = Cluster::new(2);
    cluster.elect(n(1));
    let copy = cluster.copy_disk(n(2));
    commit(&mut cluster, "a");

    cluster.roll_back(n(2), copy);
    cluster.time_out(n(1));
    cluster.deliver_kind("Heartbeat");
    assert!(raft(&cluster, 2).is_rolled_back());

    cluster.crash(n(1), 0);
    cluster.restart(n(1));
    cluster.run(A_WHILE);
    assert!(cluster.leader().is_some() && !cluster.status(n(2)).recovering);
}

#[test]
fn a_late_rejection_and_a_damaged_log_are_no_rollback() {
    let mut cluster = Cluster::new(3);
    cluster.elect(n(1));
    commit(&mut cluster, "a");
    cluster.crash(n(2), 0);

    let body = Body::AppendRejected { prev: Index::new(2), hint: Position::ORIGIN };
    cluster.receive(Message { from: n(3), to: n(1), term: Term::new(1), body });
    assert_recovers(&mut cluster);

    cluster.crash(n(3), 0);
    cluster.damage(n(3), Index::new(2));
    cluster.restart(n(3));
    assert_recovers(&mut cluster);
}

/// An earlier release ends the recovery, and leaves the upper half of `boots` as it is.
#[test]
fn a_mark_that_an_earlier_release_left_behind_is_removed() {
    let left = HardState { boots: (1 << 32) + 7, ..hard_state(1, None) };
    let mut cluster = Cluster::with_disks(3, |_| {}, |_| Disk::with(left, Vec::new()));
    cluster.settle();
    let stored = cluster.nodes[&n(1)].disk.durable.hard_state;
    assert!(stored.boots > left.boots && stored.starts() == 8);
    assert!(!HardState { recovering: true, ..stored }.is_rolled_back());
}

fn members() -> ClusterConfig {
    ClusterConfig::of_voters([1, 2, 3].map(n))
}

/// n1, which has committed and compacted everything up to 3/80. It follows n2.
struct Ahead(Raft);

impl Ahead {
    fn following_in(term: u64) -> Self {
        let end = at(3, 80);
        let boot = Boot {
            hard_state: hard_state(term, None),
            start: end,
            last: end,
            applied: end,
            commit: end.index,
            ..Boot::new(members())
        };
        let mut node = Self(Raft::restore(Config::new(n(1)), boot, Time::ZERO).expect("it fits"));
        node.step(Input::Wake);
        node.step(Input::Persisted(PersistId::new(1)));
        node.receive(Body::Heartbeat { commit: Index::ZERO, round: 1 });
        node
    }

    fn step(&mut self, input: Input) -> Vec<Action> {
        let mut actions = Vec::new();
        self.0.step(Time::ZERO, input, &mut actions);
        actions
    }

    fn receive(&mut self, body: Body) -> Vec<Action> {
        self.step(Input::Message(Message { from: n(2), to: n(1), term: self.0.term(), body }))
    }
}

fn append(prev: Position, entry: Position, commit: u64) -> Body {
    let entries = Entries::from(vec![Entry { at: entry, payload: Payload::Noop }]);
    Body::Append { prev, entries, commit: Index::new(commit) }
}

fn contradiction() -> Action {
    Action::Trace(Event::MessageDropped { from: n(2), reason: DropReason::ConflictsWithCommitted })
}

#[test]
fn a_node_ahead_of_its_leader_accepts_no_entries_and_no_snapshot() {
    let snapshot = |at| Body::Snapshot(Snapshot { at, cluster: Arc::new(members()) });
    for body in [
        append(at(1, 9), at(5, 10), 9),
        append(at(2, 90), at(5, 91), 9),
        snapshot(at(5, 10)),
        snapshot(at(4, 80)),
        snapshot(at(2, 90)),
    ] {
        assert_eq!(Ahead::following_in(5).receive(body.clone()), [contradiction()], "{body:?}");
    }
}

#[test]
fn compacted_entries_are_acknowledged_only_to_a_leader_that_can_have_the_rest() {
    for (term, commit, is_acknowledged) in [(5, 9, true), (3, 80, true), (3, 9, false)] {
        let actions = Ahead::following_in(term).receive(append(at(3, 9), at(3, 10), commit));
        let body = Body::Appended { matched: Index::new(10) };
        let reply = Action::Send(Message { from: n(1), to: n(2), term: Term::new(term), body });
        assert_eq!(actions, Vec::from_iter(is_acknowledged.then_some(reply)), "{term} {commit}");
    }
}

#[test]
fn a_node_ahead_of_its_leader_serves_no_read() {
    for (index, is_served) in [(79, false), (80, true)] {
        let mut node = Ahead::following_in(3);
        let ticket = Ticket::new(1);
        let asked = node.step(Input::Read(ticket, ReadMode::Confirmed));
        let [Action::Send(Message { body: Body::ReadIndex { id, .. }, .. })] = asked[..] else {
            panic!("{asked:?}");
        };
        let index = Index::new(index);
        let actions = node.receive(Body::ReadIndexReply { id, index });
        assert_eq!(actions.contains(&Action::Resolved(ticket, Outcome::ReadAt(index))), is_served);
        assert_eq!(actions.contains(&contradiction()), !is_served);
    }
}
