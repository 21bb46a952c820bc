//! [`Events`]: the elections, member changes and alarms that a node has noticed.
//!
//! A node compares its [`Situation`] with the previous one. Each member does so, and [`merge`]
//! makes one list of theirs, so an event outlives the restart of any node that has seen it.
//!
//! Only a leader knows when something happens in the cluster. Another node may learn of it hours
//! later, so its time is only an upper bound. A change that is undone between two samples is
//! missed, except for an alarm that has rejected a write.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kv_proto::admin::Alarm;
use kv_proto::standby::Phase;
use serde::{Deserialize, Serialize};

/// The events that a node keeps, and that the page shows.
const MAX_EVENTS: usize = 100;

/// The samples are a second apart, unless the node was paused.
const PAUSE_MILLIS: u64 = 1300;

/// The range of log indexes for an event that is not tied to a log entry.
const ANY_INDEX: (u64, u64) = (0, u64::MAX);

/// What a node knows at one moment.
#[derive(Clone, Debug, Default)]
pub struct Situation {
    pub id: u64,
    pub term: u64,
    pub leader: Option<u64>,
    pub applied_index: u64,
    pub last_index: u64,
    /// On a leader, the members that have not responded for longer than an election timeout.
    pub silent: BTreeSet<u64>,
    pub is_disk_full: bool,
    pub is_corrupt: bool,
    /// The writes that an alarm has rejected on this node since its start.
    pub alarm_rejections: u64,
    /// `None` while the node replays or receives old entries, which must not appear as new events.
    pub replicated: Option<Replicated>,
}

/// The part of a situation that comes from the log.
#[derive(Clone, Debug, Default)]
pub struct Replicated {
    /// Whether each member votes.
    pub members: BTreeMap<u64, bool>,
    pub alarms: BTreeSet<Alarm>,
    pub is_importing: bool,
    pub standby: Option<Phase>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Election,
    Member,
    Alarm,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Event {
    /// When the node noticed the event, in milliseconds since 1970.
    at: u64,
    /// Whether the event happened at that time. Otherwise it may have happened earlier.
    is_exact: bool,
    kind: Kind,
    text: String,
    /// The first and the last log index that may have caused the event. They distinguish one event
    /// that two nodes have seen from two events with the same text.
    indexes: (u64, u64),
}

impl Event {
    /// Returns an event that the node has witnessed at this time.
    fn exact(at: u64, kind: Kind, text: String) -> Self {
        Self { at, is_exact: true, kind, text, indexes: ANY_INDEX }
    }

    /// Returns whether another node's event describes the same occurrence.
    fn matches(&self, other: &Self) -> bool {
        let overlaps = other.indexes.0 <= self.indexes.1 && self.indexes.0 <= other.indexes.1;
        overlaps && other.text == self.text
    }
}

#[derive(Debug, Default)]
pub(crate) struct Events {
    last: Option<Situation>,
    last_at: u64,
    /// The latest term whose leader has been recorded.
    led_term: u64,
    list: VecDeque<Event>,
}

impl Events {
    pub(crate) fn record(&mut self, at: u64, mut now: Situation) {
        let before = self.last.take().unwrap_or_else(|| {
            self.add(Event::exact(at, Kind::Member, format!("node {} started", now.id)));
            Situation::default()
        });

        // After a pause of this node, all others seem to have been silent.
        if at.saturating_sub(self.last_at) > PAUSE_MILLIS {
            now.silent.retain(|peer| before.silent.contains(peer));
        }

        let leads = now.leader == Some(now.id);
        if let Some(leader) = now.leader
            && now.term > self.led_term
        {
            let text = format!("node {leader} became the leader of term {}", now.term);
            self.add(Event { at, is_exact: leads, kind: Kind::Election, text, indexes: ANY_INDEX });
            self.led_term = now.term;
        }

        for (kind, text) in own_changes(&before, &now) {
            self.add(Event::exact(at, kind, text));
        }

        if let (Some(old), Some(new)) = (&before.replicated, &now.replicated) {
            for (kind, text) in replicated_changes(old, new) {
                let indexes = (before.applied_index + 1, now.last_index);
                self.add(Event { at, is_exact: leads, kind, text, indexes });
            }
        }

        self.last = Some(now);
        self.last_at = at;
    }

    fn add(&mut self, event: Event) {
        if self.list.len() == MAX_EVENTS {
            self.list.pop_front();
        }
        self.list.push_back(event);
    }

    pub(crate) fn list(&self) -> &VecDeque<Event> {
        &self.list
    }
}

/// Returns the changes that only this node can report. Each text names the node.
fn own_changes(before: &Situation, now: &Situation) -> Vec<(Kind, String)> {
    let id = now.id;
    let mut changes = Vec::new();

    if let (Some(leader), None) = (before.leader, now.leader) {
        let what = if leader == id { "stepped down" } else { "lost its leader" };
        changes.push((Kind::Election, format!("node {id} {what}")));
    }

    for peer in now.silent.difference(&before.silent) {
        changes.push((Kind::Member, format!("node {peer} does not respond to node {id}")));
    }

    // A member is also missing from the set if it was removed, or if this node no longer leads.
    let is_member = |peer| now.replicated.as_ref().is_some_and(|it| it.members.contains_key(peer));
    if now.leader == Some(id) && now.term == before.term {
        for peer in before.silent.difference(&now.silent).filter(|peer| is_member(*peer)) {
            changes.push((Kind::Member, format!("node {peer} responds to node {id} again")));
        }
    }

    if now.is_disk_full != before.is_disk_full {
        let what = if now.is_disk_full { "is full" } else { "has free space again" };
        changes.push((Kind::Alarm, format!("the disk of node {id} {what}")));
    }

    // A compaction can clear an alarm before any sample sees it, but its clients have noticed.
    let has_alarm = |it: &Situation| it.replicated.as_ref().is_some_and(|it| !it.alarms.is_empty());
    if now.alarm_rejections > before.alarm_rejections && !has_alarm(before) && !has_alarm(now) {
        changes.push((Kind::Alarm, format!("an alarm briefly rejected writes on node {id}")));
    }

    if now.is_corrupt && !before.is_corrupt {
        changes.push((Kind::Alarm, format!("the state of node {id} differs from the majority's")));
    }
    changes
}

fn replicated_changes(before: &Replicated, now: &Replicated) -> Vec<(Kind, String)> {
    let mut changes = Vec::new();
    for id in before.members.keys().chain(now.members.keys()).collect::<BTreeSet<_>>() {
        let what = match (before.members.get(id), now.members.get(id)) {
            (None | Some(false), Some(true)) => "became a voter",
            (None | Some(true), Some(false)) => "became a learner",
            (Some(_), None) => "was removed",
            _ => continue,
        };
        changes.push((Kind::Member, format!("node {id} {what}")));
    }

    for alarm in now.alarms.symmetric_difference(&before.alarms) {
        let what = if now.alarms.contains(alarm) { "raised" } else { "cleared" };
        changes.push((Kind::Alarm, format!("the alarm {} was {what}", alarm.name())));
    }

    if let Some(phase) = now.standby.filter(|_| now.standby != before.standby) {
        let what = match phase {
            Phase::Mirroring if before.standby.is_none() => "the cluster became a standby",
            Phase::Mirroring => "the switch was cancelled",
            Phase::Switching => "a switch began",
            Phase::Drained => "the switch drained the source",
            Phase::Open => "the standby was opened",
        };
        changes.push((Kind::Alarm, what.into()));
    }

    if now.is_importing != before.is_importing {
        let what = match (now.standby, now.is_importing) {
            (None, true) => "an import began",
            (None, false) => "the import ended",
            (Some(_), true) => "a copy of the source began",
            (Some(_), false) => "the copy of the source ended",
        };
        changes.push((Kind::Alarm, what.into()));
    }
    changes
}

/// Returns the latest events of all nodes, the newest first, each with its best known time.
pub(crate) fn merge(nodes: Vec<Vec<Event>>) -> Vec<Event> {
    let lists = nodes.into_iter().enumerate();
    let mut all: Vec<_> =
        lists.flat_map(|(node, list)| list.into_iter().map(move |it| (node, it))).collect();

    // Of several reports of one event, keep an exact one, or else the earliest.
    all.sort_by_key(|(_, event)| (!event.is_exact, event.at));
    let mut kept: Vec<(usize, Event)> = Vec::new();
    for (node, event) in all {
        let is_duplicate =
            kept.iter().any(|(other_node, other)| *other_node != node && event.matches(other));
        if !is_duplicate {
            kept.push((node, event));
        }
    }

    kept.sort_by_key(|(_, event)| event.at);
    kept.into_iter().rev().take(MAX_EVENTS).map(|(_, event)| event).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Node {
        events: Events,
        situation: Situation,
    }

    impl Node {
        /// Starts a follower of node 1, or that leader, at this time.
        fn start(id: u64, at: u64) -> Self {
            let members = [(1, true), (2, true), (3, true)].into();
            let replicated = Some(Replicated { members, ..Replicated::default() });
            let first =
                Situation { id, term: 1, leader: Some(1), replicated, ..Situation::default() };
            let mut node = Self { events: Events::default(), situation: first };
            node.sees(at, |_| {});
            node
        }

        fn sees(&mut self, at: u64, change: impl FnOnce(&mut Situation)) {
            change(&mut self.situation);
            self.events.record(at, self.situation.clone());
        }

        fn applies(&mut self, at: u64, index: u64, change: impl FnOnce(&mut Replicated)) {
            self.sees(at, |it| {
                it.applied_index = index;
                it.last_index = index;
                change(it.replicated.as_mut().unwrap());
            });
        }
    }

    /// Returns the merged events from this time on, the oldest first.
    fn story(since: u64, nodes: &[&Node]) -> Vec<String> {
        let lists = nodes.iter().map(|node| node.events.list().iter().cloned().collect());
        let events = merge(lists.collect()).into_iter().rev().filter(|it| it.at >= since);
        let line = |it: Event| {
            let precision = if it.is_exact { "at" } else { "by" };
            format!("{precision} {}: {}", it.at, it.text)
        };
        events.map(line).collect()
    }

    #[test]
    fn a_paused_leader_blames_nobody_else() {
        let mut leader = Node::start(1, 0);
        leader.sees(5000, |it| it.silent = [2, 3].into());
        leader.sees(6000, |it| it.silent = [3].into());

        assert_eq!(story(1, &[&leader]), ["at 6000: node 3 does not respond to node 1"]);
    }

    #[test]
    fn a_restart_is_no_election_and_only_the_leader_knows_the_time_of_one() {
        let leader = Node::start(1, 0);
        let restarted = Node::start(2, 50);

        assert_eq!(story(1, &[&restarted, &leader]), ["at 50: node 2 started"]);
        let alone = ["at 50: node 2 started", "by 50: node 1 became the leader of term 1"];
        assert_eq!(story(1, &[&restarted]), alone);
    }

    #[test]
    fn each_alarm_is_listed_once_even_if_a_node_learns_of_it_late() {
        let mut leader = Node::start(1, 0);
        let mut late = Node::start(2, 0);

        for (node, delay) in [(&mut leader, 0), (&mut late, 100)] {
            node.applies(delay + 1, 10, |it| it.alarms = [Alarm::NoSpace].into());
            node.applies(delay + 2, 20, |it| it.alarms.clear());
        }
        late.applies(200, 30, |it| it.alarms = [Alarm::NoSpace].into());

        let expected = [
            "at 1: the alarm NOSPACE was raised",
            "at 2: the alarm NOSPACE was cleared",
            "by 200: the alarm NOSPACE was raised",
        ];
        assert_eq!(story(1, &[&late, &leader]), expected);
    }

    #[test]
    fn an_alarm_between_two_samples_is_known_by_the_writes_that_it_has_rejected() {
        let mut node = Node::start(1, 0);
        node.sees(1, |it| it.alarm_rejections = 1);
        node.situation.alarm_rejections = 2;
        node.applies(2, 10, |it| it.alarms = [Alarm::NoSpace].into());

        let brief = "at 1: an alarm briefly rejected writes on node 1";
        assert_eq!(story(1, &[&node]), [brief, "at 2: the alarm NOSPACE was raised"]);
    }

    #[test]
    fn a_silent_member_has_not_returned_when_it_is_removed_or_the_leader_steps_down() {
        let mut node = Node::start(1, 0);
        node.sees(1, |it| it.silent = [3].into());
        node.situation.silent.clear();
        node.applies(2, 10, |it| it.members = [(1, true), (2, true), (4, false)].into());
        node.sees(3, |it| it.silent = [2].into());
        node.situation.silent.clear();
        node.sees(4, |it| it.leader = None);

        let expected = [
            "at 1: node 3 does not respond to node 1",
            "at 2: node 3 was removed",
            "at 2: node 4 became a learner",
            "at 3: node 2 does not respond to node 1",
            "at 4: node 1 stepped down",
        ];
        assert_eq!(story(1, &[&node]), expected);
    }

    #[test]
    fn a_replayed_past_is_no_news_and_the_list_is_bounded() {
        let mut node = Node::start(2, 0);
        let replicated = node.situation.replicated.take();
        node.sees(1, |_| {});
        node.situation.replicated = replicated;
        node.applies(2, 10, |it| it.is_importing = true);
        assert_eq!(story(1, &[&node]), [""; 0]);

        (2..500).for_each(|term| node.sees(term, |it| it.term = term));
        assert_eq!(node.events.list().len(), MAX_EVENTS);
    }
}
