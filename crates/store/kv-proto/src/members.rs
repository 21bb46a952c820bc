//! Membership changes, and the store's record of them.
//!
//! A command records the desired state. Whichever node leads then converges on it step by step: a
//! new member starts as a learner and is promoted once it has caught up.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::error::RpcError;
use crate::table;

/// A membership change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberCommand {
    /// Adds a member.
    Add {
        /// Its ID, which must never have been used.
        id: u64,
        /// Its Raft address, as `HOST:PORT`.
        raft_address: String,
        /// Its client address, as `HOST:PORT`. Empty for a member that is only announced: on
        /// startup, it resends this command with its address and takes the announced role.
        client_address: String,
        /// Its desired role.
        role: NewMember,
    },
    /// Promotes a learner to voter once it has caught up.
    Promote {
        /// The learner.
        id: u64,
    },
    /// Removes a member. Its ID is never used again.
    Remove {
        /// The member.
        id: u64,
    },
    /// Updates the addresses of a member.
    Move {
        /// The member.
        id: u64,
        /// Its Raft address, as `HOST:PORT`.
        raft_address: String,
        /// Its client address, as `HOST:PORT`. Empty to keep the current one.
        client_address: String,
    },
}

/// The desired role of a new member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum NewMember {
    /// Becomes a voter once it has caught up.
    Voter,
    /// Replicates the log, but never votes.
    Learner,
    /// Atomically replaces this voter once it has caught up.
    ReplacementOf(u64),
}

/// What the store records of a member that was added, removed or moved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberRecord {
    /// Its Raft address; empty if unchanged since bootstrap.
    pub raft_address: String,
    /// Its client address; empty if unchanged since bootstrap.
    pub client_address: String,
    /// Its desired state.
    pub wanted: Wanted,
}

impl MemberRecord {
    /// Returns true for a member that was added in advance, and has not started yet.
    pub fn is_announced(&self) -> bool {
        matches!(self.wanted, Wanted::Member(_)) && self.client_address.is_empty()
    }
}

/// The desired state of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Wanted {
    /// The node keeps the role that it had at bootstrap.
    Unchanged,
    /// The node has, or will get, the role that it was added with.
    Member(NewMember),
    /// The node is no longer a member.
    Removed,
}

/// The records of all members that were added, removed or moved, by their IDs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberRecords(pub BTreeMap<u64, MemberRecord>);

impl MemberRecords {
    /// Records a command.
    ///
    /// # Errors
    ///
    /// Fails, and changes nothing, if the command conflicts with the records.
    pub fn apply(&mut self, command: MemberCommand) -> Result<(), RpcError> {
        let reject = |reason: String| Err(RpcError::invalid(reason));

        match command {
            MemberCommand::Add { id, raft_address, client_address, role } => {
                if let Some(record) = self.0.get_mut(&id) {
                    // An announced member adds itself again when it starts.
                    if record.is_announced() && record.raft_address == raft_address {
                        record.client_address = client_address;
                        return Ok(());
                    }
                    return reject(format!("node {id} is or was a member: use a new id"));
                }

                let has_address = |record: &MemberRecord| {
                    record.wanted != Wanted::Removed && record.raft_address == raft_address
                };
                if let Some((other, _)) = self.0.iter().find(|(_, record)| has_address(record)) {
                    return reject(format!("node {other} is at {raft_address} already"));
                }

                let wanted = Wanted::Member(role);
                self.0.insert(id, MemberRecord { raft_address, client_address, wanted });
            }
            MemberCommand::Promote { id } => match self.0.get_mut(&id) {
                Some(record) if record.wanted == Wanted::Member(NewMember::Learner) => {
                    record.wanted = Wanted::Member(NewMember::Voter);
                }
                Some(record) if record.wanted == Wanted::Removed => {
                    return reject(format!("node {id} was removed"));
                }
                // The member is a voter already, or will become one.
                _ => {}
            },
            MemberCommand::Remove { id } => self.record(id).wanted = Wanted::Removed,
            MemberCommand::Move { id, raft_address, client_address } => {
                if self.0.get(&id).is_some_and(|record| record.wanted == Wanted::Removed) {
                    return reject(format!("node {id} was removed"));
                }

                let record = self.record(id);
                record.raft_address = raft_address;
                if !client_address.is_empty() {
                    record.client_address = client_address;
                }
            }
        }
        Ok(())
    }

    /// Encodes the records. An empty set encodes to no bytes.
    ///
    /// # Errors
    ///
    /// Fails if the records exceed the codec's limit, which allows several thousand.
    pub fn encode(&self) -> Result<Vec<u8>, RpcError> {
        table::encode(self)
    }

    /// Decodes the records. Returns `None` if the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        table::decode(bytes)
    }

    /// Returns the record of a member. An initial member gets its record on the first change.
    fn record(&mut self, id: u64) -> &mut MemberRecord {
        let unchanged = || MemberRecord {
            raft_address: String::new(),
            client_address: String::new(),
            wanted: Wanted::Unchanged,
        };
        self.0.entry(id).or_insert_with(unchanged)
    }

    /// Returns true if this node was removed.
    pub fn is_removed(&self, id: u64) -> bool {
        self.0.get(&id).is_some_and(|record| record.wanted == Wanted::Removed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(id: u64, at: &str, role: NewMember) -> MemberCommand {
        let raft_address = format!("{at}:1");
        let client_address = format!("{at}:2");
        MemberCommand::Add { id, raft_address, client_address, role }
    }

    #[test]
    fn an_id_is_used_once_and_an_address_by_one_member() {
        let mut records = MemberRecords::default();
        records.apply(add(4, "d", NewMember::Voter)).unwrap();
        assert!(records.apply(add(4, "e", NewMember::Voter)).is_err(), "the id is taken");
        assert!(records.apply(add(5, "d", NewMember::Voter)).is_err(), "the address is taken");
        records.apply(MemberCommand::Remove { id: 4 }).unwrap();
        assert!(records.is_removed(4));
        assert!(records.apply(add(4, "d", NewMember::Voter)).is_err(), "it was used");
        records.apply(add(5, "d", NewMember::Voter)).unwrap();
    }

    #[test]
    fn records_come_back_and_none_have_no_bytes() {
        let mut records = MemberRecords::default();
        assert_eq!(records.encode().unwrap(), b"");
        records.apply(add(4, "d", NewMember::ReplacementOf(2))).unwrap();
        let bytes = records.encode().unwrap();
        assert_eq!(MemberRecords::decode(&bytes), Some(records));
        for cut in 1..bytes.len() {
            assert_eq!(MemberRecords::decode(&bytes[..cut]), None);
        }
    }

    #[test]
    fn an_announced_member_starts_once() {
        let mut records = MemberRecords::default();
        let raft_address = "d:1".to_owned();
        let client_address = String::new();
        let role = NewMember::Learner;
        records.apply(MemberCommand::Add { id: 4, raft_address, client_address, role }).unwrap();
        assert!(records.apply(add(4, "e", NewMember::Voter)).is_err(), "it is another machine");
        records.apply(add(4, "d", NewMember::Voter)).unwrap();
        assert_eq!(records.0[&4].wanted, Wanted::Member(role));
        assert!(records.apply(add(4, "d", role)).is_err(), "it would have forgotten its log");
    }

    #[test]
    fn only_a_learner_is_promoted() {
        let mut records = MemberRecords::default();
        records.apply(add(4, "d", NewMember::Learner)).unwrap();
        records.apply(MemberCommand::Promote { id: 4 }).unwrap();
        assert_eq!(records.0[&4].wanted, Wanted::Member(NewMember::Voter));
        records.apply(MemberCommand::Promote { id: 1 }).unwrap();
        assert!(!records.0.contains_key(&1), "it votes since the cluster began");
        records.apply(MemberCommand::Remove { id: 4 }).unwrap();
        assert!(records.apply(MemberCommand::Promote { id: 4 }).is_err());
    }

    #[test]
    fn a_member_that_moves_stays_what_it_is() {
        let mut records = MemberRecords::default();
        let to = |id, at: &str| MemberCommand::Move {
            id,
            raft_address: at.to_owned(),
            client_address: String::new(),
        };
        records.apply(to(1, "a:1")).unwrap();
        assert_eq!(records.0[&1].wanted, Wanted::Unchanged);
        assert_eq!(records.0[&1].raft_address, "a:1");
        records.apply(MemberCommand::Remove { id: 1 }).unwrap();
        assert!(records.apply(to(1, "b:1")).is_err(), "it was removed");
    }
}
