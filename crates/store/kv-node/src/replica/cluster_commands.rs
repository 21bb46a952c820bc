//! [`ClusterCommands`]: the commands that a leader proposes without a client. They raise the
//! feature level, and name the timeline.
//!
//! Rules:
//! 1. A leader raises its cluster to the *floor*, [`MIN_FEATURE_LEVEL`], immediately. It asks no
//!    member, because the handshake admits no peer below the floor.
//! 2. The level rises above the floor only for an operator's command that needs it, and only while
//!    that command is being retried. So an upgrade alone never rules out a rollback.
//! 3. For such a rise, every member must support the level: voters, learners, and members that are
//!    leaving. A member that is down may return with an earlier release than it has announced, so
//!    every member must also have responded since the last announcement of any of them.
//! 4. At bootstrap, a cluster takes the lowest level of the initial members that its leader has
//!    met. It must not wait for one that may never start; an older latecomer is told to upgrade.
//! 5. The first leader of a restored or recovered cluster names its timeline before it proposes
//!    anything else. Other clusters get theirs together with the floor. Only the first name
//!    counts: [`Store`](kv_store::Store) ignores later ones.
//! 6. A leader change can lose a command, so it is repeated until the state shows it.
//!
//! Levels exist because a node that skipped an unknown command would have a different state from
//! then on. A follower never waits for the floor: its leader may be of a release that stays below
//! it, as 0.5.0 does.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use kv_proto::levels::MIN_FEATURE_LEVEL;
use kv_proto::{ClusterCommand, FEATURE_LEVEL};
use kv_store::{ClusterState, Timeline};
use raft_core::{ClusterConfig, NodeId, Time};
use raft_driver::ClusterVersion;

/// How long to wait for the effect of a command before it is repeated.
const PAUSE: Duration = Duration::from_secs(1);

/// The commands of one node, and the data for their rules.
#[derive(Clone, Debug)]
pub struct ClusterCommands {
    own: NodeId,
    floor: u32,
    /// The highest feature level that this node supports.
    own_level: u32,
    /// The level that a client's command of this event loop iteration needs, or 0.
    needed_level: u32,
    /// The feature level of the cluster after the last applied entry.
    feature_level: u32,
    /// The feature level that each peer sent last.
    levels: BTreeMap<NodeId, u32>,
    /// The peers that were heard since the last announcement or election. Only their levels are
    /// current.
    confirmed: BTreeSet<NodeId>,
    /// The command that names the timeline of a restored cluster, while it has no name.
    begin: Option<ClusterCommand>,
    /// The name that this node would give any other timeline, while that has none.
    name: Option<u64>,
    /// This node is about to become the leader that bootstraps the cluster.
    founds_next: bool,
    /// This node leads a cluster that is bootstrapping, and has proposed nothing yet.
    is_founder: bool,
    /// The commands that are due. They enter the log together.
    queued: Vec<ClusterCommand>,
    /// When the last command was proposed.
    proposed_at: Option<Time>,
}

impl ClusterCommands {
    /// Creates the commands of node `own`, with the feature level and timeline of its state.
    /// `begin` is the [`ClusterCommand::BeginTimeline`] for a timeline without a name. The caller
    /// creates it, because its id is random and this module must be deterministic.
    pub fn new(own: NodeId, cluster: ClusterState, begin: ClusterCommand) -> Self {
        let name = match (cluster.timeline, &begin) {
            (Timeline::Original, ClusterCommand::BeginTimeline { id, .. }) => Some(*id),
            _ => None,
        };

        Self {
            own,
            floor: MIN_FEATURE_LEVEL,
            own_level: FEATURE_LEVEL,
            needed_level: 0,
            feature_level: cluster.feature_level,
            levels: BTreeMap::new(),
            confirmed: BTreeSet::new(),
            begin: (cluster.timeline == Timeline::Awaited).then_some(begin),
            name,
            founds_next: false,
            is_founder: false,
            queued: Vec::new(),
            proposed_at: None,
        }
    }

    /// Acts as a release with another floor and another highest level, to test upgrades.
    #[must_use]
    pub fn supporting(self, levels: RangeInclusive<u32>) -> Self {
        let (floor, own_level) = levels.into_inner();
        Self { floor, own_level, ..self }
    }

    #[inline]
    pub(crate) fn floor(&self) -> u32 {
        self.floor
    }

    /// Notes the feature level of a peer. Peers send it on every connection, so a downgrade is
    /// noticed.
    pub(crate) fn learn_level(&mut self, peer: NodeId, feature_level: u32) {
        self.levels.insert(peer, feature_level);
        self.confirmed.clear();
    }

    /// Notes that a client's command waits for this level. That counts only until the next call of
    /// [`due`](Self::due): a level rises for good, so it must not do so for a command that is gone.
    pub(crate) fn need_level(&mut self, level: u32) {
        self.needed_level = self.needed_level.max(level);
    }

    /// Notes that a peer is running, with the level that it sent last.
    #[inline]
    pub(crate) fn confirm(&mut self, peer: NodeId) {
        if self.feature_level < self.own_level {
            self.confirmed.insert(peer);
        }
    }

    /// Notes that an applied entry has changed the feature level or the timeline.
    pub(crate) fn learn_version(&mut self, cluster: ClusterVersion) {
        self.feature_level = cluster.feature_level;
        self.proposed_at = None;
        if cluster.timeline.is_some() {
            self.begin = None;
            self.name = None;
        }
    }

    /// Notes that this node is about to lead a cluster whose log holds no command.
    pub(crate) fn found(&mut self) {
        self.founds_next = true;
    }

    /// Notes that this node has become the leader. A command of an earlier leader may be lost, so
    /// it is proposed again immediately.
    pub(crate) fn lead(&mut self) {
        self.is_founder = std::mem::take(&mut self.founds_next);
        self.proposed_at = None;
        self.needed_level = 0;
        self.confirmed.clear();
    }

    /// Returns true while a restored cluster still shows the revision of its backup.
    pub(crate) fn awaits_timeline(&self) -> bool {
        self.begin.is_some()
    }

    /// Returns true if a member is known to run a release below this level.
    pub(crate) fn is_held_below(&self, level: u32, members: &ClusterConfig) -> bool {
        members.members().any(|id| self.level_of(id).is_some_and(|known| known < level))
    }

    /// Returns the next command that the leader must propose now. Each goes in front of those that
    /// were returned before it.
    pub(crate) fn due(&mut self, now: Time, members: &ClusterConfig) -> Option<ClusterCommand> {
        let wanted = std::mem::take(&mut self.needed_level).max(self.floor);

        // This runs in every iteration of the event loop, almost always with nothing left to do.
        if self.begin.is_none() && self.name.is_none() && self.feature_level >= wanted {
            return None;
        }

        if self.queued.is_empty() && self.proposed_at.is_none_or(|at| now >= at + PAUSE) {
            self.queue(wanted, members);
            if !self.queued.is_empty() {
                self.proposed_at = Some(now);
            }
        }
        self.queued.pop()
    }

    /// Queues the commands that are due, in the order of the log.
    fn queue(&mut self, wanted: u32, members: &ClusterConfig) {
        if let Some(begin) = &self.begin {
            self.queued.push(begin.clone());
            return;
        }

        let is_founding = std::mem::take(&mut self.is_founder);
        let level = if is_founding {
            // A new cluster has no older release to return to, unless an initial member runs one.
            members.members().filter_map(|id| self.level_of(id)).fold(self.own_level, u32::min)
        } else if members.members().all(|id| self.has_confirmed(id, wanted)) {
            wanted
        } else {
            self.floor
        };

        if level > self.feature_level {
            self.queued.push(ClusterCommand::RaiseFeatureLevel(level));
        }
        if let Some(id) = self.name {
            self.queued.push(ClusterCommand::NameTimeline { id, is_founding });
        }
    }

    /// Returns true if a member is known to be running a release with this level (rule 3).
    fn has_confirmed(&self, id: NodeId, level: u32) -> bool {
        let is_current = id == self.own || self.confirmed.contains(&id);
        is_current && self.level_of(id).is_some_and(|known| known >= level)
    }

    /// Returns true if a command that does not show its effect yet may be proposed again, and notes
    /// that it is.
    pub(crate) fn may_repeat(&mut self, now: Time) -> bool {
        let is_due = self.proposed_at.is_none_or(|at| now >= at + PAUSE);
        if is_due {
            self.proposed_at = Some(now);
        }
        is_due
    }

    /// Returns `None` for a member that has not connected since this node started.
    fn level_of(&self, id: NodeId) -> Option<u32> {
        if id == self.own {
            return Some(self.own_level);
        }
        self.levels.get(&id).copied()
    }
}

#[cfg(test)]
mod tests {
    use kv_proto::Revision;

    use super::*;

    const BEGIN: ClusterCommand =
        ClusterCommand::BeginTimeline { id: 7, revision: Revision::new(1000) };
    const FLOOR: u32 = MIN_FEATURE_LEVEL;
    const NEXT: u32 = FLOOR + 1;
    const RAISE: ClusterCommand = ClusterCommand::RaiseFeatureLevel(FLOOR);
    const RAISE_TO_NEXT: ClusterCommand = ClusterCommand::RaiseFeatureLevel(NEXT);
    const NAME: ClusterCommand = ClusterCommand::NameTimeline { id: 7, is_founding: false };

    fn node(id: u64) -> NodeId {
        NodeId::new(id)
    }

    fn after(seconds: u64) -> Time {
        Time::ZERO + Duration::from_secs(seconds)
    }

    /// Returns the commands of a release that has two levels above the floor.
    fn commands(cluster: ClusterState) -> ClusterCommands {
        ClusterCommands::new(node(1), cluster, BEGIN).supporting(FLOOR..=NEXT + 1)
    }

    fn at_floor() -> ClusterCommands {
        let timeline = Timeline::Founded(7);
        commands(ClusterState { feature_level: FLOOR, timeline, ..ClusterState::default() })
    }

    /// Returns the commands that are due after a client has sent one of the next level.
    fn due_for_client(
        commands: &mut ClusterCommands,
        members: &ClusterConfig,
    ) -> Vec<ClusterCommand> {
        commands.need_level(NEXT);
        due(commands, 0, members)
    }

    /// Returns the commands that are due, in the order of the log.
    fn due(
        commands: &mut ClusterCommands,
        seconds: u64,
        members: &ClusterConfig,
    ) -> Vec<ClusterCommand> {
        let mut due: Vec<_> =
            std::iter::from_fn(|| commands.due(after(seconds), members)).collect();
        due.reverse();
        due
    }

    #[test]
    fn the_floor_waits_for_no_member() {
        let members = ClusterConfig::of_voters([1, 2, 3].map(node));
        for feature_level in 0..FLOOR {
            let mut commands = commands(ClusterState { feature_level, ..ClusterState::default() });
            assert_eq!(due(&mut commands, 0, &members), [RAISE, NAME]);
            commands.learn_version(ClusterVersion { feature_level: FLOOR, timeline: Some(7) });
            assert_eq!(due(&mut commands, 9, &members), [], "it is done");
        }
    }

    #[test]
    fn an_upgrade_does_not_pass_the_floor_whatever_was_asked_before() {
        let members = ClusterConfig::of_voters([1, 2].map(node));
        let mut commands = at_floor();
        commands.learn_level(node(2), FLOOR);
        commands.confirm(node(2));
        assert_eq!(due_for_client(&mut commands, &members), []);

        commands.learn_level(node(2), NEXT + 1);
        commands.confirm(node(2));
        assert_eq!(due(&mut commands, 0, &members), [], "the command came before the upgrade");
        assert_eq!(due_for_client(&mut commands, &members), [RAISE_TO_NEXT]);
        assert_eq!(due(&mut commands, 9, &members), [], "only a retry repeats a lost rise");
    }

    #[test]
    fn the_next_level_waits_for_every_member_the_learners_too() {
        let mut members = ClusterConfig::of_voters([1, 2].map(node));
        members.learners.insert(node(3));
        let mut commands = at_floor();
        commands.learn_level(node(2), NEXT);
        commands.confirm(node(2));
        assert_eq!(due_for_client(&mut commands, &members), [], "node 3 is down");

        let mut start_learner = |level| {
            commands.learn_level(node(3), level);
            commands.confirm(node(2));
            commands.confirm(node(3));
            (commands.is_held_below(NEXT, &members), due_for_client(&mut commands, &members))
        };
        assert_eq!(start_learner(FLOOR), (true, vec![]));
        assert_eq!(start_learner(NEXT + 5), (false, vec![RAISE_TO_NEXT]));
    }

    #[test]
    fn an_announcement_does_not_count_while_its_member_is_down() {
        let members = ClusterConfig::of_voters([1, 2, 3].map(node));
        let mut commands = at_floor();
        let mut start = |id, level| {
            commands.learn_level(node(id), level);
            commands.confirm(node(id));
            due_for_client(&mut commands, &members)
        };
        assert_eq!(start(2, NEXT), []);
        assert_eq!(start(3, NEXT), [], "node 2 was stopped to be downgraded");
        assert_eq!(start(2, FLOOR), []);
        assert_eq!(start(2, NEXT), [], "node 3 may be down by now");

        commands.confirm(node(3));
        commands.lead();
        assert_eq!(due_for_client(&mut commands, &members), [], "both may be down by now");

        commands.confirm(node(2));
        commands.confirm(node(3));
        assert_eq!(due_for_client(&mut commands, &members), [RAISE_TO_NEXT]);
    }

    #[test]
    fn a_new_cluster_takes_the_lowest_level_of_the_nodes_that_have_met() {
        let members = ClusterConfig::of_voters([1, 2, 3].map(node));
        let found_with = |level| {
            let mut commands = commands(ClusterState::default());
            commands.learn_level(node(2), level);
            commands.found();
            commands.lead();
            due(&mut commands, 0, &members)
        };

        for (of_peer, expected) in [(FLOOR, FLOOR), (NEXT, NEXT), (NEXT + 5, NEXT + 1)] {
            let name = ClusterCommand::NameTimeline { id: 7, is_founding: true };
            assert_eq!(found_with(of_peer), [ClusterCommand::RaiseFeatureLevel(expected), name]);
        }
    }

    #[test]
    fn a_command_that_does_not_show_is_repeated_and_by_a_new_leader_at_once() {
        let members = ClusterConfig::of_voters([node(1)]);
        let mut commands = commands(ClusterState::default());
        assert_eq!(due(&mut commands, 0, &members), [RAISE, NAME]);
        assert_eq!(due(&mut commands, 0, &members), []);
        assert_eq!(due(&mut commands, 1, &members), [RAISE, NAME]);
        commands.lead();
        assert_eq!(due(&mut commands, 1, &members), [RAISE, NAME]);
    }

    #[test]
    fn the_timeline_of_a_restore_is_named_once_and_before_anything_else() {
        let members = ClusterConfig::of_voters([node(1)]);
        let timeline = Timeline::Awaited;
        let awaits = ClusterState { timeline, ..ClusterState::default() };
        let mut commands = commands(awaits);
        assert_eq!(due(&mut commands, 0, &members), [BEGIN]);
        // Another leader was faster.
        commands.learn_version(ClusterVersion { feature_level: 0, timeline: Some(8) });
        assert_eq!(due(&mut commands, 0, &members), [RAISE]);
    }
}
