//! The safety properties, and the [`Judge`] that records their first violation.

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Rule {
    /// [`raft_core::invariants`] hold from each state of a node to the next.
    OwnInvariants,
    /// Election Safety (paper figure 3), over the whole past.
    OneLeaderATerm,
    /// Log Matching.
    LogsMatch,
    /// Leader Completeness, of leaders that are and those to come.
    LeadersAreComplete,
    /// State Machine Safety: what one node takes for committed, or applies, no other contradicts.
    OneHistory,
    /// A quorum of the configuration in force had it on disk when it was committed. A node that
    /// recovers counts for what it lost, because it gives no vote that would go against it.
    CommittedIsDurable,
    /// Votes and acknowledgements that leave a node are on its disk.
    PromisedIsDurable,
    /// Neither its term nor its vote in that term is changed by a crash.
    VotesOutliveCrashes,
    /// A proposal reported as committed is committed, and one reported as failed never will be.
    OutcomesAreTrue,
    /// No node drops a message as invalid. Not checked if the members change, because messages
    /// from a removed node are dropped.
    NothingIsDropped,
    /// A node can restart from whatever it has written.
    NodesStartAgain,
    /// A node gets a vote only when everything that is committed is on its disk.
    NewVotersHaveCaughtUp,
    /// While one voter replaces another, every decision needs a majority of the old voters as well.
    ReplacementsAreJoint,
    /// A node stores every entry that a leader can commit by its acknowledgement.
    AcknowledgedIsStored,
    /// A read covers every entry that any node had committed when the read began.
    ReadsAreCurrent,
}

impl Rule {
    pub const ALL: [Self; 15] = [
        Self::OwnInvariants,
        Self::OneLeaderATerm,
        Self::LogsMatch,
        Self::LeadersAreComplete,
        Self::OneHistory,
        Self::CommittedIsDurable,
        Self::PromisedIsDurable,
        Self::VotesOutliveCrashes,
        Self::OutcomesAreTrue,
        Self::NothingIsDropped,
        Self::NodesStartAgain,
        Self::NewVotersHaveCaughtUp,
        Self::ReplacementsAreJoint,
        Self::AcknowledgedIsStored,
        Self::ReadsAreCurrent,
    ];

    /// Whether it holds even after a majority has lost committed entries.
    pub(crate) const fn outlasts_data_loss(self) -> bool {
        matches!(
            self,
            Self::OwnInvariants
                | Self::PromisedIsDurable
                | Self::VotesOutliveCrashes
                | Self::NodesStartAgain
                | Self::AcknowledgedIsStored
        )
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::OwnInvariants => "every node keeps its own rules",
            Self::OneLeaderATerm => "a term has one leader",
            Self::LogsMatch => "logs that share a position are equal up to it",
            Self::LeadersAreComplete => "a leader has all that was committed before",
            Self::OneHistory => "nodes agree on what is committed",
            Self::CommittedIsDurable => "what is committed is durable on a quorum",
            Self::PromisedIsDurable => "what is promised is durable",
            Self::VotesOutliveCrashes => "no crash changes a vote",
            Self::OutcomesAreTrue => "every outcome is true",
            Self::NothingIsDropped => "no message of a member is nonsense",
            Self::NodesStartAgain => "a node can start with what it wrote",
            Self::NewVotersHaveCaughtUp => "a new voter has all that is committed",
            Self::ReplacementsAreJoint => "a replacement needs the old majority and the new one",
            Self::AcknowledgedIsStored => "a node stores what it acknowledges",
            Self::ReadsAreCurrent => "a read sees all that was committed before it",
        }
    }
}

/// Notes the first rule that is broken, of those that are watched.
#[derive(Debug)]
pub(crate) struct Judge<'a> {
    watched: &'a [Rule],
    broken: Option<Rule>,
}

impl<'a> Judge<'a> {
    pub(crate) fn new(watched: &'a [Rule]) -> Self {
        Self { watched, broken: None }
    }

    pub(crate) fn require(&mut self, holds: bool, rule: Rule) {
        if !holds && self.broken.is_none() && self.watched.contains(&rule) {
            self.broken = Some(rule);
        }
    }

    pub(crate) fn broken(&self) -> Option<Rule> {
        self.broken
    }
}
