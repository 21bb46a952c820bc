//! [`Member`]: what all nodes of a cluster know of each other, beside their ids.
//!
//! A node is started with the members of its cluster. What changes later is recorded in the log:
//! [`Records`] are the same on every node. An address from the settings is still tried if the
//! recorded one fails.

use std::collections::BTreeMap;

use raft_core::{ClusterConfig, Command, NodeId, Term};
use raft_driver::replica::RequestError;
use wire::codec::{self, CodecError};

/// A member of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// The address on which it listens for peers (`host:port`).
    pub address: String,
    /// Application data about this member, replicated to every node: its client address, for
    /// example. Opaque to this crate.
    pub context: Vec<u8>,
}

impl Member {
    /// Creates a member with this address (`host:port`) and an empty context.
    pub fn new(address: impl Into<String>) -> Self {
        Self { address: address.into(), context: Vec::new() }
    }

    /// Sets the context.
    #[must_use]
    pub fn with_context(mut self, context: impl Into<Vec<u8>>) -> Self {
        self.context = context.into();
        self
    }
}

impl From<String> for Member {
    fn from(address: String) -> Self {
        Self::new(address)
    }
}

impl From<&str> for Member {
    fn from(address: &str) -> Self {
        Self::new(address)
    }
}

/// The first byte of a command in the log of a [`Node`](crate::Node).
const FOR_STATE: u8 = 0;
const RECORD: u8 = 1;
const SUBMITTED: u8 = 2;

/// Names one attempt to submit a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tag {
    /// A random number for one start of the submitting node.
    pub(crate) run: u64,
    /// Counts that node's attempts.
    pub(crate) number: u64,
    /// The only term in which the command takes effect.
    pub(crate) term: Term,
}

/// The timeline is stored as the context of a node with this id, which has no address and never
/// joins.
pub(crate) const TIMELINE: NodeId = NodeId::new(u64::MAX);

/// Checks that `member` may be added as the learner `id` to `cluster`, which has these `members`.
///
/// # Errors
///
/// If a voter at another address has this id: the record would replace that voter's address.
pub fn check_learner(
    id: NodeId,
    member: &Member,
    cluster: &ClusterConfig,
    members: &BTreeMap<NodeId, Member>,
) -> Result<(), RequestError> {
    let is_elsewhere = members.get(&id).is_none_or(|it| it.address != member.address);
    if id == TIMELINE || cluster.is_voter(id) && is_elsewhere {
        return Err(RequestError::IdInUse(id));
    }
    Ok(())
}

/// A command in the log of a [`Node`](crate::Node).
#[derive(Debug, PartialEq, Eq)]
pub enum NodeCommand<'a> {
    /// For the state machine.
    ForState(&'a [u8]),
    /// For the state machine, from a node that finds the result by this tag.
    Submitted(Tag, &'a [u8]),
    /// Record a member.
    Record {
        /// Its id.
        id: NodeId,
        /// Its address and context.
        member: Member,
        /// The node is about to join.
        is_new: bool,
    },
}

impl NodeCommand<'_> {
    /// Encodes a command for the state machine.
    pub fn for_state(command: &[u8]) -> Command {
        [&[FOR_STATE], command].concat().into()
    }

    /// Encodes a submitted command.
    pub(crate) fn submitted(tag: Tag, command: &[u8]) -> Command {
        let mut bytes = Vec::new();
        Self::append(&mut bytes, Some(tag), command);
        bytes.into()
    }

    /// Appends a command for the state machine, which is a submitted one if it has a tag.
    pub(crate) fn append(bytes: &mut Vec<u8>, tag: Option<Tag>, command: &[u8]) {
        if let Some(Tag { run, number, term }) = tag {
            bytes.push(SUBMITTED);
            bytes.extend_from_slice([run, number, term.get()].map(u64::to_le_bytes).as_flattened());
        } else {
            bytes.push(FOR_STATE);
        }
        bytes.extend_from_slice(command);
    }

    /// Returns the command that names the timeline, and describes the [first
    /// state](super::first_state).
    pub(crate) fn timeline(id: u64, first_state: &[u8]) -> Self {
        let member = Member::default().with_context([&id.to_le_bytes(), first_state].concat());
        Self::Record { id: TIMELINE, member, is_new: true }
    }

    /// Encodes the command for the log.
    ///
    /// # Errors
    ///
    /// If a record is too large.
    pub fn encode(&self) -> Result<Command, CodecError> {
        match self {
            Self::ForState(command) => Ok(Self::for_state(command)),
            Self::Submitted(tag, command) => Ok(Self::submitted(*tag, command)),
            Self::Record { id, member: Member { address, context }, is_new } => {
                let mut bytes = vec![RECORD];
                codec::encode(&mut bytes, &(id.get(), address, context, is_new))?;
                Ok(bytes.into())
            }
        }
    }
}

impl<'a> NodeCommand<'a> {
    /// Returns the bytes for the state machine, if there are any.
    pub(crate) fn payload(&self) -> &'a [u8] {
        match self {
            Self::ForState(command) | Self::Submitted(_, command) => command,
            Self::Record { .. } => &[],
        }
    }

    /// Decodes a command from the log.
    ///
    /// # Errors
    ///
    /// If the bytes are not a command that this release knows.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, String> {
        match bytes {
            [FOR_STATE, bytes @ ..] => Ok(Self::ForState(bytes)),
            [SUBMITTED, bytes @ ..] => {
                let decoded = codec::decode(bytes).map_err(|error| error.to_string());
                let ((run, number, term), command) = decoded?;
                Ok(Self::Submitted(Tag { run, number, term: Term::new(term) }, command))
            }
            [RECORD, bytes @ ..] => {
                let decoded = codec::decode_all(bytes).map_err(|error| error.to_string());
                let (id, address, context, is_new) = decoded?;
                let member = Member { address, context };
                Ok(Self::Record { id: NodeId::new(id), member, is_new })
            }
            _ => Err("unknown command type: it was written by another version of this program"
                .to_owned()),
        }
    }
}

/// The members that were recorded since the cluster began.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Records(BTreeMap<NodeId, Record>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Record {
    member: Member,
    /// A new member is recorded before it joins, so that the others can reach it then. One that has
    /// joined is forgotten when it leaves.
    has_joined: bool,
}

/// A record in a file: id, address, context, whether it has joined.
pub(crate) type Row = (u64, String, Vec<u8>, bool);

impl Records {
    /// Records a member, or changes its record.
    pub fn record(&mut self, id: NodeId, member: Member, is_new: bool) {
        self.0.insert(id, Record { member, has_joined: !is_new });
    }

    /// Returns the timeline, unless a release before 0.1.2 has founded the cluster.
    pub(crate) fn timeline(&self) -> Option<u64> {
        let context = self.0.get(&TIMELINE)?.member.context.first_chunk()?;
        Some(u64::from_le_bytes(*context))
    }

    /// Returns true if a member was added or moved.
    pub fn has_members(&self) -> bool {
        self.0.keys().any(|id| *id != TIMELINE)
    }

    /// Follows the next configuration of the cluster.
    pub fn follow(&mut self, cluster: &ClusterConfig) {
        self.0.retain(|id, record| {
            let is_member = cluster.is_member(*id);
            let has_left = record.has_joined && !is_member;
            record.has_joined |= is_member;
            !has_left
        });
    }

    /// Returns the members of `cluster`. Those without a record are as this node was started with
    /// them.
    pub fn members(
        &self,
        cluster: &ClusterConfig,
        started_with: &BTreeMap<NodeId, Member>,
    ) -> BTreeMap<NodeId, Member> {
        let of = |id: &NodeId| {
            let recorded = self.0.get(id).map(|record| &record.member);
            recorded.or_else(|| started_with.get(id)).cloned().unwrap_or_default()
        };
        cluster.members().map(|id| (id, of(&id))).collect()
    }

    /// Returns the addresses to which node `own` connects: those of the members, and of the nodes
    /// that are about to join. A new node knows no members yet: it connects to those with which it
    /// was started. An unknown address is empty: that member announces it, or another one knows it.
    pub fn peers(
        &self,
        own: NodeId,
        cluster: &ClusterConfig,
        started_with: &BTreeMap<NodeId, Member>,
    ) -> BTreeMap<NodeId, String> {
        let mut peers = self.members(cluster, started_with);
        if peers.is_empty() {
            peers.clone_from(started_with);
        }

        peers.extend(self.0.iter().map(|(id, record)| (*id, record.member.clone())));
        peers.retain(|id, _| *id != own && *id != TIMELINE);
        peers.into_iter().map(|(id, member)| (id, member.address)).collect()
    }

    pub(crate) fn to_rows(&self) -> Vec<Row> {
        let row = |(id, record): (&NodeId, &Record)| {
            let Member { address, context } = record.member.clone();
            (id.get(), address, context, record.has_joined)
        };
        self.0.iter().map(row).collect()
    }

    pub(crate) fn from_rows(rows: Vec<Row>) -> Self {
        let record = |(id, address, context, has_joined)| {
            (NodeId::new(id), Record { member: Member { address, context }, has_joined })
        };
        Self(rows.into_iter().map(record).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: NodeId = NodeId::new(1);
    const TWO: NodeId = NodeId::new(2);
    const THREE: NodeId = NodeId::new(3);

    fn addresses(peers: &BTreeMap<NodeId, String>) -> String {
        peers.iter().map(|(id, at)| format!("{id} {at}")).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn a_command_is_decoded_as_it_was_encoded() {
        let member = Member::new("b:1").with_context("clients: b:2");
        let record = NodeCommand::Record { id: TWO, member, is_new: true };
        let submitted = NodeCommand::Submitted(Tag { run: 1, number: 2, term: Term::new(3) }, b"x");
        for command in
            [submitted, NodeCommand::ForState(b""), NodeCommand::ForState(b"\x01x"), record]
        {
            let bytes = command.encode().expect("it is small");
            assert_eq!(NodeCommand::decode(&bytes), Ok(command));
        }
        assert!(NodeCommand::decode(b"").is_err());
        assert!(NodeCommand::decode(b"\x01\xff").is_err());
        let newer = NodeCommand::decode(b"\x07").expect_err("there is no such kind");
        assert!(newer.contains("another version"), "{newer}");
    }

    #[test]
    fn a_member_is_known_from_its_record_to_its_end() {
        let started_with = BTreeMap::from([(ONE, "a:1".into()), (TWO, "b:1".into())]);
        let mut cluster = ClusterConfig::of_voters([ONE, TWO]);
        let mut records = Records::default();
        let peers = |records: &Records, cluster: &ClusterConfig| {
            addresses(&records.peers(ONE, cluster, &started_with))
        };
        records.record(THREE, "c:1".into(), true);
        assert_eq!(peers(&records, &cluster), "n2 b:1, n3 c:1");
        assert!(!records.members(&cluster, &started_with).contains_key(&THREE));
        // A change of another member does not end the record of one that is about to join.
        records.follow(&cluster);
        cluster.learners.insert(THREE);
        records.follow(&cluster);
        assert_eq!(records.members(&cluster, &started_with)[&THREE].address, "c:1");
        records.record(TWO, "d:1".into(), false);
        assert_eq!(peers(&records, &cluster), "n2 d:1, n3 c:1");
        let rows = records.to_rows();
        assert_eq!(Records::from_rows(rows), records);
        cluster.learners.remove(&THREE);
        cluster.voters.remove(&TWO);
        records.follow(&cluster);
        assert_eq!(records, Records::default());
        assert_eq!(peers(&records, &cluster), "");
    }

    #[test]
    fn a_new_node_connects_to_those_with_which_it_was_started() {
        let started_with = BTreeMap::from([(ONE, "a:1".into()), (TWO, "b:1".into())]);
        let peers = Records::default().peers(TWO, &ClusterConfig::default(), &started_with);
        assert_eq!(addresses(&peers), "n1 a:1");
    }
}
