//! [`ClusterCommands`]: the commands that a leader proposes without a client. They raise the
//! feature level, and name the timeline.
//!
//! Rules:
//! 1. The feature level rises to the highest one that every member supports: voters, learners, and
//!    members that are leaving. A member that has not connected since this node started counts as
//!    level 0. A member that is down may return with an earlier release than it has announced, so
//!    every member must also have responded since the last announcement of any of them.
//! 2. At bootstrap, a cluster takes the lowest level of the initial members that its leader has
//!    met. It must not wait for one that may never start; an older latecomer is told to upgrade.
//! 3. The first leader of a restored or recovered cluster names its timeline before it proposes
//!    anything else. Other clusters get theirs together with [`TIMELINE_LEVEL`]. Only the first
//!    name counts: [`Store`](kv_store::Store) ignores later ones.
//! 4. A leader change can lose a command, so it is repeated until the state shows it.
//! 5. The level rises above [`DEFAULT_LEVEL`] only while the settings need that, and only after a
//!    client has asked for it, a member's flags have changed, or this node has bootstrapped the
//!    cluster. A member with an older release cancels that permission, so an upgrade alone never
//!    rules out a rollback.
//! 6. A command that creates a standby or sets a quota requests its level only while its client
//!    keeps retrying it. The request ends when the command is rejected, or when no retry arrives.
//!
//! Levels exist because a node that skipped an unknown command would have a different state from
//! then on. A stored limit does not raise the level by itself, because the limit may come from a
//! flag that an older release has ignored. A client's request for the level is kept only in memory.
//! If a leader change loses that request, the next large request asks again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kv_proto::levels::DEFAULT_LEVEL;
use kv_proto::{ClusterCommand, FEATURE_LEVEL, SettingsChange, TIMELINE_LEVEL};
use kv_store::{ClusterState, Timeline};
use raft_core::{ClusterConfig, NodeId, Time};
use raft_node::low_level::ClusterVersion;

use crate::request_limits::level_for;

/// How long to wait for the effect of a command before it is repeated.
const PAUSE: Duration = Duration::from_secs(1);

/// How long the request for a level waits for the next retry of its command.
const REQUEST_LIFETIME: Duration = Duration::from_secs(1);

/// The commands of one node, and the data for their rules.
#[derive(Clone, Debug)]
pub struct ClusterCommands {
    own: NodeId,
    /// The highest feature level that this node supports.
    own_level: u32,
    /// The level that the settings need.
    wanted_level: u32,
    /// The highest level that rule 5 permits. A restart forgets it, and the next request that needs
    /// the level restores it.
    permitted_level: u32,
    /// The level that a client's command is waiting for. It is all or nothing: a lower level would
    /// rule out a rollback, and not serve that command.
    requested_level: Option<u32>,
    /// When that command was retried last. `None` until the next iteration supplies the time.
    requested_at: Option<Time>,
    /// A raised limit in a member's flags may be from before an upgrade: this node has such flags
    /// too, or has met a release that ignores them.
    may_flags_be_old: bool,
    /// The feature level of the cluster after the last applied entry.
    feature_level: u32,
    /// The feature level that each peer sent last.
    levels: BTreeMap<NodeId, u32>,
    /// The peers that were heard since the last announcement, election, or attempt to raise the
    /// level. Only their levels are current.
    confirmed: BTreeSet<NodeId>,
    /// The command that names the timeline of a restored cluster, while it has no name.
    begin: Option<ClusterCommand>,
    /// The name that this node would give any other timeline, while that has none.
    name: Option<u64>,
    /// This node is about to become the leader that bootstraps the cluster.
    founds_next: bool,
    /// This node leads a cluster that is bootstrapping, and has proposed nothing yet.
    is_founder: bool,
    /// The level that this node has proposed last, until the state shows it.
    rising_to: Option<u32>,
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
            own_level: FEATURE_LEVEL,
            wanted_level: DEFAULT_LEVEL,
            permitted_level: DEFAULT_LEVEL,
            requested_level: None,
            requested_at: None,
            may_flags_be_old: false,
            feature_level: cluster.feature_level,
            levels: BTreeMap::new(),
            confirmed: BTreeSet::new(),
            begin: (cluster.timeline == Timeline::Awaited).then_some(begin),
            name,
            founds_next: false,
            is_founder: false,
            rising_to: None,
            queued: Vec::new(),
            proposed_at: None,
        }
    }

    /// Acts as a release that supports only this feature level, for simulations of upgrades.
    #[must_use]
    pub fn supporting(self, own_level: u32) -> Self {
        Self { own_level, ..self }
    }

    /// Notes the feature level of a peer. Peers send it on every connection, so a downgrade is
    /// noticed.
    pub(crate) fn learn_level(&mut self, peer: NodeId, feature_level: u32) {
        self.levels.insert(peer, feature_level);
        self.permitted_level = feature_level.clamp(DEFAULT_LEVEL, self.permitted_level);
        self.requested_level = self.requested_level.filter(|level| *level <= feature_level);
        self.may_flags_be_old |= feature_level <= DEFAULT_LEVEL;
        self.confirmed.clear();
    }

    /// Notes the feature level that the settings need.
    pub(crate) fn want_level(&mut self, level: u32) {
        if self.wanted_level != level {
            self.wanted_level = level;
            self.confirmed.clear();
        }
    }

    /// Notes that a client has asked for something that needs this level.
    pub(crate) fn permit_level(&mut self, level: u32, members: &ClusterConfig) {
        if level > self.permitted_level && !self.is_held_below(level, members) {
            self.permitted_level = level;
            self.confirmed.clear();
        }
    }

    /// Notes that a client's command needs this level, whatever the settings are.
    pub(crate) fn request_level(&mut self, level: u32, members: &ClusterConfig) {
        let is_supported = level <= self.own_level && !self.is_held_below(level, members);
        if is_supported && Some(level) > self.requested_level {
            self.requested_level = Some(level);
            self.confirmed.clear();
        }
        if self.requested_level == Some(level) {
            self.requested_at = None;
        }
    }

    /// Notes that a command was rejected for want of this level (rule 6).
    pub(crate) fn end_request(&mut self, level: u32) {
        self.requested_level = self.requested_level.filter(|requested| *requested != level);
    }

    /// Notes the settings that this node proposes at every start.
    #[must_use]
    pub fn announcing(mut self, own_settings: &SettingsChange) -> Self {
        self.may_flags_be_old = level_for(own_settings) > DEFAULT_LEVEL;
        self
    }

    /// Returns true if a raised limit must be the operator's recent choice, regardless of which
    /// node proposes it.
    pub(crate) fn is_raised_limit_new(&self) -> bool {
        !self.may_flags_be_old && self.wanted_level <= DEFAULT_LEVEL
    }

    /// Returns the level at which the rise stops.
    fn target_level(&self) -> u32 {
        self.wanted_level.min(self.permitted_level).max(self.requested_level.unwrap_or(0))
    }

    /// Notes that a peer is running, with the level that it sent last.
    #[inline]
    pub(crate) fn confirm(&mut self, peer: NodeId) {
        if self.feature_level < self.target_level() {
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
        self.rising_to = self.rising_to.filter(|level| *level > cluster.feature_level);
    }

    /// Notes that this node is about to lead a cluster whose log holds no command.
    pub(crate) fn found(&mut self) {
        self.founds_next = true;

        // A new cluster has no older release to return to, unless an initial member runs one.
        let lowest = self.levels.values().copied().fold(self.own_level, u32::min);
        self.permitted_level = lowest.max(DEFAULT_LEVEL);
    }

    /// Notes that this node has become the leader. A command of an earlier leader may be lost, so
    /// it is proposed again immediately.
    pub(crate) fn lead(&mut self) {
        self.is_founder = std::mem::take(&mut self.founds_next);
        self.proposed_at = None;
        self.rising_to = None;
        self.requested_level = None;
        self.confirmed.clear();
    }

    /// Returns true while a restored cluster still shows the revision of its backup.
    pub(crate) fn awaits_timeline(&self) -> bool {
        self.begin.is_some()
    }

    /// Returns true if a member is known to run a release below this level.
    pub(crate) fn is_held_below(&self, level: u32, members: &ClusterConfig) -> bool {
        members.members().any(|id| self.levels.get(&id).is_some_and(|known| *known < level))
    }

    /// Returns true if this node, as the leader, is raising the level or about to do so.
    /// `all_respond` says whether every member can be expected to confirm its level.
    pub(crate) fn is_rising(&self, members: &ClusterConfig, all_respond: bool) -> bool {
        self.rising_to.is_some() || all_respond && self.common_level(members) > self.feature_level
    }

    /// Returns the next command that the leader must propose now. Each goes in front of those that
    /// were returned before it.
    pub(crate) fn due(&mut self, now: Time, members: &ClusterConfig) -> Option<ClusterCommand> {
        if let Some(level) = self.requested_level
            && now >= *self.requested_at.get_or_insert(now) + REQUEST_LIFETIME
        {
            self.end_request(level);
        }

        // This runs in every iteration of the event loop, almost always with nothing left to do.
        if self.begin.is_none() && self.name.is_none() && self.feature_level >= self.target_level()
        {
            return None;
        }

        if self.queued.is_empty() && self.proposed_at.is_none_or(|at| now >= at + PAUSE) {
            self.queue(members);
            if !self.queued.is_empty() {
                self.proposed_at = Some(now);
            }
        }
        self.queued.pop()
    }

    /// Queues the commands that are due, in the order of the log.
    fn queue(&mut self, members: &ClusterConfig) {
        if let Some(begin) = &self.begin {
            self.queued.push(begin.clone());
            return;
        }

        // A confirmation counts only if it arrives after the rise has become possible, whether
        // through an upgrade or through a removal.
        if self.common_level(members) <= self.feature_level {
            self.confirmed.clear();
        }
        let is_current = |id: NodeId| id == self.own || self.confirmed.contains(&id);
        let may_rise = self.is_founder || members.members().all(is_current);
        let supported = if may_rise { self.common_level(members) } else { 0 };
        let level = supported.max(self.feature_level);

        let is_founding = std::mem::take(&mut self.is_founder);
        if level > self.feature_level {
            self.rising_to = Some(level);
            self.confirmed.clear();
            self.queued.push(ClusterCommand::RaiseFeatureLevel(level));
        }
        if level >= TIMELINE_LEVEL
            && let Some(id) = self.name
        {
            self.queued.push(ClusterCommand::NameTimeline { id, is_founding });
        }
    }

    /// Returns the highest level that all members support; at bootstrap, all known ones (rule 2).
    fn common_level(&self, members: &ClusterConfig) -> u32 {
        let counts =
            |id: &NodeId| !self.is_founder || *id == self.own || self.levels.contains_key(id);
        members.members().filter(counts).map(|id| self.level_of(id)).min().unwrap_or(0)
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

    fn level_of(&self, id: NodeId) -> u32 {
        if id == self.own {
            return self.own_level.min(self.target_level());
        }

        // A later release may support a higher level, but the log must only hold commands that this
        // node can apply.
        self.levels.get(&id).map_or(0, |level| self.target_level().min(*level))
    }
}

#[cfg(test)]
mod tests {
    use kv_proto::Revision;

    use super::*;

    const BEGIN: ClusterCommand =
        ClusterCommand::BeginTimeline { id: 7, revision: Revision::new(1000) };
    const RAISE: ClusterCommand = ClusterCommand::RaiseFeatureLevel(DEFAULT_LEVEL);
    const NAME: ClusterCommand = ClusterCommand::NameTimeline { id: 7, is_founding: false };

    fn node(id: u64) -> NodeId {
        NodeId::new(id)
    }

    fn after(seconds: u64) -> Time {
        Time::ZERO + Duration::from_secs(seconds)
    }

    fn commands(cluster: ClusterState) -> ClusterCommands {
        ClusterCommands::new(node(1), cluster, BEGIN)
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
    fn the_level_waits_for_every_member_the_learners_too() {
        let mut members = ClusterConfig::of_voters([1, 2].map(node));
        members.learners.insert(node(3));
        let mut commands = commands(ClusterState::default());
        assert_eq!(due(&mut commands, 0, &members), []);
        commands.learn_level(node(2), FEATURE_LEVEL);
        assert_eq!(due(&mut commands, 0, &members), [], "node 3 is down");
        commands.learn_level(node(3), 0);
        assert_eq!(due(&mut commands, 0, &members), [], "node 3 runs an earlier release");
        assert!(!commands.is_rising(&members, true));
        commands.learn_level(node(3), FEATURE_LEVEL + 5);
        assert!(commands.is_rising(&members, true));
        commands.confirm(node(2));
        commands.confirm(node(3));
        assert_eq!(due(&mut commands, 0, &members), [RAISE, NAME]);
        commands.learn_version(ClusterVersion { feature_level: DEFAULT_LEVEL, timeline: Some(7) });
        assert_eq!(due(&mut commands, 9, &members), [], "it is done");
        assert!(!commands.is_rising(&members, true));
    }

    #[test]
    fn an_announcement_does_not_count_while_its_member_is_down() {
        let members = ClusterConfig::of_voters([1, 2, 3].map(node));
        let mut commands = commands(ClusterState::default());
        let mut start = |id, level| {
            commands.learn_level(node(id), level);
            commands.confirm(node(id));
            due(&mut commands, 0, &members)
        };
        assert_eq!(start(2, FEATURE_LEVEL), []);
        assert_eq!(start(3, FEATURE_LEVEL), [], "node 2 was stopped to be downgraded");
        assert_eq!(start(2, 0), []);
        assert_eq!(start(2, FEATURE_LEVEL), [], "node 3 may be down by now");
        commands.confirm(node(3));
        assert_eq!(due(&mut commands, 0, &members), [RAISE, NAME]);
    }

    #[test]
    fn a_response_does_not_count_if_it_came_before_the_last_old_member_was_removed() {
        let mut commands = commands(ClusterState::default());
        commands.learn_level(node(2), FEATURE_LEVEL);
        commands.learn_level(node(3), 0);
        commands.confirm(node(2));
        assert_eq!(due(&mut commands, 0, &ClusterConfig::of_voters([1, 2, 3].map(node))), []);
        let members = ClusterConfig::of_voters([1, 2].map(node));
        assert_eq!(due(&mut commands, 0, &members), [], "node 2 may be down by now");
        commands.confirm(node(2));
        assert_eq!(due(&mut commands, 0, &members), [RAISE, NAME]);
    }

    #[test]
    fn a_new_cluster_takes_the_lowest_level_of_the_nodes_that_have_met() {
        let members = ClusterConfig::of_voters([1, 2, 3].map(node));
        let found_with = |level| {
            let mut commands = commands(ClusterState::default());
            commands.learn_level(node(2), level);
            commands.found();
            commands.lead();
            (due(&mut commands, 0, &members), commands)
        };
        let name = ClusterCommand::NameTimeline { id: 7, is_founding: true };
        assert_eq!(found_with(FEATURE_LEVEL).0, [RAISE, name]);
        let (proposed, mut commands) = found_with(3);
        assert_eq!(proposed, [ClusterCommand::RaiseFeatureLevel(3)]);
        commands.learn_version(ClusterVersion { feature_level: 3, timeline: None });
        commands.learn_level(node(2), FEATURE_LEVEL);
        assert_eq!(due(&mut commands, 9, &members), [], "an existing cluster waits for node 3");
    }

    #[test]
    fn an_upgrade_does_not_pass_the_default_level_whatever_was_asked_before() {
        let members = ClusterConfig::of_voters([1, 2].map(node));
        let mut commands = commands(ClusterState::default());
        commands.learn_version(ClusterVersion { feature_level: DEFAULT_LEVEL, timeline: Some(7) });
        commands.want_level(FEATURE_LEVEL);
        let upgrade = |commands: &mut ClusterCommands| {
            commands.learn_level(node(2), FEATURE_LEVEL);
            commands.confirm(node(2));
            due(commands, 0, &members)
        };
        assert_eq!(upgrade(&mut commands), [], "nobody has asked");

        commands.permit_level(FEATURE_LEVEL, &members);
        commands.learn_level(node(2), DEFAULT_LEVEL);
        assert_eq!(upgrade(&mut commands), [], "node 2 was rolled back after the request");

        commands.learn_level(node(2), DEFAULT_LEVEL);
        commands.permit_level(FEATURE_LEVEL, &members);
        assert_eq!(upgrade(&mut commands), [], "the request came before the upgrade");

        commands.permit_level(FEATURE_LEVEL, &members);
        assert_eq!(due(&mut commands, 0, &members), [], "node 2 may be down by now");
        commands.confirm(node(2));
        let raise = ClusterCommand::RaiseFeatureLevel(FEATURE_LEVEL);
        assert_eq!(due(&mut commands, 0, &members), [raise]);
    }

    #[test]
    fn a_request_that_an_older_member_prevents_does_not_raise_the_level_part_of_the_way() {
        let members = ClusterConfig::of_voters([1, 2].map(node));
        let mut commands = commands(ClusterState::default());
        commands.learn_version(ClusterVersion { feature_level: DEFAULT_LEVEL, timeline: Some(7) });
        let mut start = |level, is_requested| {
            if is_requested {
                commands.request_level(FEATURE_LEVEL, &members);
            }
            commands.learn_level(node(2), level);
            commands.confirm(node(2));
            due(&mut commands, 0, &members)
        };

        assert_eq!(start(FEATURE_LEVEL - 1, true), []);
        assert_eq!(start(FEATURE_LEVEL, false), [], "the request came before the upgrade");
        assert_eq!(start(FEATURE_LEVEL, true), [ClusterCommand::RaiseFeatureLevel(FEATURE_LEVEL)]);
    }

    #[test]
    fn a_request_ends_with_its_command() {
        let members = ClusterConfig::of_voters([1, 2].map(node));
        let raises_after = |meanwhile: &dyn Fn(&mut ClusterCommands)| {
            let mut commands = commands(ClusterState::default());
            let version = ClusterVersion { feature_level: DEFAULT_LEVEL, timeline: Some(7) };
            commands.learn_version(version);
            commands.learn_level(node(2), FEATURE_LEVEL);
            commands.request_level(FEATURE_LEVEL, &members);
            assert_eq!(due(&mut commands, 0, &members), [], "node 2 is down");

            meanwhile(&mut commands);
            commands.confirm(node(2));
            !due(&mut commands, 9, &members).is_empty()
        };
        let retry =
            |commands: &mut ClusterCommands| commands.request_level(FEATURE_LEVEL, &members);

        assert!(raises_after(&retry));
        assert!(!raises_after(&|_| {}), "the client has given up");
        assert!(!raises_after(&|commands| {
            retry(commands);
            commands.end_request(FEATURE_LEVEL);
        }));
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
