//! [`RestoredAlone`]: the record that a restore of a single node leaves for the node's first start.

use std::fmt;

/// The contents of [`RESTORED_ALONE`](crate::names::RESTORED_ALONE), with one fact on each line.
#[derive(Debug, Default)]
pub struct RestoredAlone {
    /// The timeline of the snapshot's cluster.
    pub old_timeline: Option<u64>,
    /// The Raft addresses of that cluster's members, if they ran with etcd's flags.
    pub old_members: Vec<String>,
    /// The address of a node that an earlier start has found serving as a separate cluster.
    pub rival: Option<String>,
}

impl RestoredAlone {
    /// Reads the displayed form, and skips unknown lines.
    pub fn parse(text: &str) -> Self {
        let mut record = Self::default();

        for (name, value) in text.lines().filter_map(|line| line.split_once(' ')) {
            match name {
                "timeline" => record.old_timeline = u64::from_str_radix(value, 16).ok(),
                "member" => record.old_members.push(value.to_owned()),
                "rival" => record.rival = Some(value.to_owned()),
                _ => {}
            }
        }
        record
    }
}

impl fmt::Display for RestoredAlone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(timeline) = self.old_timeline {
            writeln!(f, "timeline {timeline:x}")?;
        }
        for address in &self.old_members {
            writeln!(f, "member {address}")?;
        }
        if let Some(address) = &self.rival {
            writeln!(f, "rival {address}")?;
        }
        Ok(())
    }
}
