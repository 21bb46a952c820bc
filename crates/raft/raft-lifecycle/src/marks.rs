//! [`Marks`]: what a node has stored about its cluster, besides its log.

use std::fmt;
use std::str::FromStr;

use raft_core::NodeId;

use crate::former_members::FormerMembers;
use crate::roster::Lineage;

/// What a node has learned about its cluster before its log could tell it. It displays as the
/// contents of its file: one mark a line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Marks {
    /// Set while the node has no log, but knows that it had one.
    pub former: Option<Former>,
    /// The members of that cluster. They have their own file.
    pub former_members: Option<FormerMembers>,
    /// The operator's decision about a cluster that claims the node.
    pub resolution: Option<Resolution>,
    /// The operator lets the node bootstrap a cluster once. The permission ends when the node has a
    /// log, takes a place in an existing cluster, or learns that a cluster expects it.
    pub may_bootstrap: bool,
    /// The timeline that the node has entered. Without it, a node would follow any timeline until
    /// it has received its state.
    pub timeline: Option<u64>,
    /// Where its cluster comes from.
    pub lineage: Lineage,
}

/// The evidence that an empty node was a member.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Former {
    /// Its id at that time.
    pub id: NodeId,
    /// The id of its cluster.
    pub cluster_id: u64,
    /// The timeline of its cluster, if that is known.
    pub timeline: Option<u64>,
    /// The address of the node that has said so. Empty if that is unknown.
    pub source: String,
}

impl Former {
    /// Creates the evidence for an unknown timeline.
    pub fn new(id: NodeId, cluster_id: u64, source: impl Into<String>) -> Self {
        Self { id, cluster_id, timeline: None, source: source.into() }
    }
}

/// The operator's decision about a cluster that claims a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Resolution {
    /// The node is that member.
    Rejoin,
    /// The node has nothing to do with a cluster that its flags do not list.
    Separate,
}

impl fmt::Display for Marks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(Former { id, cluster_id, timeline, source }) = &self.former {
            let timeline = timeline.map_or_else(|| "-".to_owned(), |it| format!("{it:x}"));
            writeln!(f, "former {:x} {cluster_id:x} {timeline} {source}", id.get())?;
        }
        match self.resolution {
            Some(Resolution::Rejoin) => writeln!(f, "resolution rejoin")?,
            Some(Resolution::Separate) => writeln!(f, "resolution separate")?,
            None => {}
        }
        if self.may_bootstrap {
            writeln!(f, "permission bootstrap")?;
        }
        if let Some(timeline) = self.timeline {
            writeln!(f, "timeline {timeline:x}")?;
        }

        let Lineage { token, predecessors } = &self.lineage;
        if let Some(token) = token {
            writeln!(f, "token {token:x}")?;
        }
        for predecessor in predecessors {
            writeln!(f, "predecessor {predecessor:x}")?;
        }
        Ok(())
    }
}

impl FromStr for Marks {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut marks = Self::default();
        for (number, line) in (1..).zip(text.lines()) {
            // A line that was skipped could be the one that keeps this node from founding.
            marks.read(line).ok_or_else(|| format!("line {number} is not understood"))?;
        }
        Ok(marks)
    }
}

impl Marks {
    /// Notes that the node was a member. The operator did not know that when permitting a
    /// bootstrap, so the permission ends.
    pub fn remember(&mut self, former: Former) {
        self.former = Some(former);
        self.may_bootstrap = false;
    }

    /// Returns true if the node has learned, or was told, that it is a member of a cluster.
    pub fn knows_of_cluster(&self) -> bool {
        self.former.is_some() || self.resolution == Some(Resolution::Rejoin)
    }

    /// For a node without entries: returns true if the node has entered a restored cluster before
    /// that cluster's first election. The members had no names then, so the node must compare its
    /// name in each handshake.
    pub fn has_entered_early(&self) -> bool {
        self.timeline.is_none() && !self.lineage.predecessors.is_empty()
    }

    /// Returns the members of the cluster in [`former`](Self::former), if the node has seen them.
    pub(crate) fn members_of_former(&self) -> Option<&FormerMembers> {
        let former = self.former.as_ref()?;
        self.former_members.as_ref().filter(|members| members.is_of(former))
    }

    /// Sets the mark that `line` describes. Returns `None` if the line is not understood.
    fn read(&mut self, line: &str) -> Option<()> {
        let hex = |word| u64::from_str_radix(word, 16).ok();
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["former", id, cluster_id, timeline, ref source @ ..] => {
                let former = Former::new(NodeId::new(hex(id)?), hex(cluster_id)?, source.concat());
                self.former = Some(Former { timeline: hex(timeline), ..former });
            }
            ["resolution", "rejoin"] => self.resolution = Some(Resolution::Rejoin),
            ["resolution", "separate"] => self.resolution = Some(Resolution::Separate),
            ["permission", "bootstrap"] => self.may_bootstrap = true,
            ["timeline", id] => self.timeline = Some(hex(id)?),
            ["token", hash] => self.lineage.token = Some(hex(hash)?),
            ["predecessor", id] => self.lineage.succeed(hex(id)?),
            [] => {}
            _ => return None,
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_are_read_as_they_were_written_and_nothing_is_skipped() {
        let text = "former 2 ab 7 b:1\nresolution rejoin\ntimeline 7\ntoken c\npredecessor d\n";
        for text in [text, "former 2 ab - \nresolution separate\n", "permission bootstrap\n", ""] {
            assert_eq!(text.parse::<Marks>().unwrap().to_string(), text);
        }
        let damaged = text.replace("token", "tokeN").parse::<Marks>();
        assert_eq!(damaged, Err("line 4 is not understood".to_owned()));
    }
}
