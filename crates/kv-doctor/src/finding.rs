//! [`Finding`]: a problem and its remedy.

use serde::Serialize;

#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The node that has it. `None` for the whole cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
    /// One sentence with the value that is wrong.
    pub problem: String,
    pub remedy: String,
    /// Writes are rejected, or may go to the wrong cluster.
    #[serde(skip)]
    pub is_critical: bool,
}

impl Finding {
    pub(crate) fn new(
        node: Option<u64>,
        problem: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self { node, problem: problem.into(), remedy: remedy.into(), is_critical: false }
    }

    pub(crate) fn critical(
        node: Option<u64>,
        problem: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self { is_critical: true, ..Self::new(node, problem, remedy) }
    }

    /// Returns "cluster", or the name of the node.
    pub fn place(&self) -> String {
        self.node.map_or_else(|| "cluster".into(), |id| format!("node {id}"))
    }
}
