//! [`Finding`]: a problem and its remedy.

use serde::Serialize;

/// The health of a cluster, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Availability {
    Available,
    /// Reads and writes succeed, but not on every node, or with less redundancy.
    Degraded,
    /// At least the writes that add data are rejected.
    RejectsWrites,
    /// Requests may reach different clusters or leaders.
    Split,
    /// No leader has a quorum.
    Unavailable,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The affected node, or `None` for the whole cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
    /// One sentence with the value that is wrong.
    pub problem: String,
    pub remedy: String,
    /// The state of a cluster that has only this problem.
    #[serde(skip)]
    pub effect: Availability,
}

impl Finding {
    pub(crate) fn new(
        node: Option<u64>,
        problem: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self {
            node,
            problem: problem.into(),
            remedy: remedy.into(),
            effect: Availability::Degraded,
        }
    }

    pub(crate) fn causing(self, effect: Availability) -> Self {
        Self { effect, ..self }
    }

    /// Returns "cluster", or the name of the node.
    pub fn place(&self) -> String {
        self.node.map_or_else(|| "cluster".into(), |id| format!("node {id}"))
    }
}
