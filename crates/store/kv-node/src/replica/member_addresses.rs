//! [`MemberAddresses`]: the addresses of the members of the cluster.

use std::collections::{BTreeMap, BTreeSet};

use addresses::Address;
use kv_proto::{Member, MemberRecords};

use crate::members::Members;

/// The members with their addresses. Each member sends its client address when it connects.
#[derive(Clone, Debug)]
pub struct MemberAddresses {
    members: BTreeMap<u64, Member>,
    /// The members that have sent their client address. A record may be that of the cluster from
    /// which this one was copied.
    introduced: BTreeSet<u64>,
}

impl MemberAddresses {
    /// Starts with the Raft addresses of all members, and the client address of node `own`.
    pub fn new(members: &Members, own: u64, client_address: String) -> Self {
        let member = |(id, address): (u64, &Address)| {
            (id, Member { id, raft_address: address.to_string(), client_address: None })
        };
        let mut addresses =
            Self { members: members.iter().map(member).collect(), introduced: BTreeSet::new() };

        addresses.learn(own, client_address);
        // This node's address may be a wildcard, so its record must be able to replace it.
        addresses.introduced.clear();
        addresses
    }

    pub(crate) fn learn(&mut self, id: u64, client_address: String) {
        if let Some(member) = self.members.get_mut(&id) {
            member.client_address = Some(client_address);
            self.introduced.insert(id);
        }
    }

    /// Follows the records of the members that were added, removed or moved. Removed ones stay,
    /// because they vote for a while: the apply thread knows when they have left.
    pub(crate) fn follow(&mut self, records: &MemberRecords) {
        for (id, record) in &records.0 {
            let unknown = || Member { id: *id, raft_address: String::new(), client_address: None };
            let member = self.members.entry(*id).or_insert_with(unknown);
            if !record.raft_address.is_empty() {
                member.raft_address.clone_from(&record.raft_address);
            }
            if !record.client_address.is_empty() && !self.introduced.contains(id) {
                member.client_address = Some(record.client_address.clone());
            }
        }
    }

    pub(crate) fn client_address(&self, id: u64) -> Option<String> {
        self.members.get(&id).and_then(|member| member.client_address.clone())
    }

    pub(crate) fn member(&self, id: u64) -> Member {
        let unknown = || Member { id, raft_address: String::new(), client_address: None };
        self.members.get(&id).cloned().unwrap_or_else(unknown)
    }

    pub(crate) fn members(&self) -> Vec<Member> {
        self.members.values().cloned().collect()
    }
}
