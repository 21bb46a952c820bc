//! [`Members`]: the members of the cluster from `--cluster`, and the cluster's id.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use addresses::Address;
use raft_core::{ClusterConfig, NodeId};

/// The ids and Raft addresses of the members with which a cluster starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Members {
    addresses: BTreeMap<u64, Address>,
    /// The id of the cluster, if it does not follow from the members.
    id: Option<u64>,
}

impl FromStr for Members {
    type Err = String;

    /// Parses `1=HOST:PORT,2=HOST:PORT`, or bare addresses, which are numbered from 1.
    fn from_str(text: &str) -> Result<Self, String> {
        let addresses = addresses::members(text).map_err(|error| error.to_string())?;

        // A list with some of the ids is probably a mistake, and would join the wrong nodes.
        let named = text.matches('=').count();
        if named != 0 && named != addresses.len() {
            return Err(
                "only some members have an ID: give every member one, as in 1=HOST:PORT, or omit \
                 all IDs"
                    .into(),
            );
        }

        Ok(Self { addresses: addresses.into_iter().collect(), id: None })
    }
}

impl FromIterator<(u64, Address)> for Members {
    fn from_iter<I: IntoIterator<Item = (u64, Address)>>(members: I) -> Self {
        Self { addresses: members.into_iter().collect(), id: None }
    }
}

impl Members {
    pub fn single(id: u64, address: Address) -> Self {
        Self { addresses: BTreeMap::from([(id, address)]), id: None }
    }

    pub fn address(&self, id: u64) -> Option<&Address> {
        self.addresses.get(&id)
    }

    /// Returns all members in the order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &Address)> {
        self.addresses.iter().map(|(id, address)| (*id, address))
    }

    /// Returns the members other than `own`, as the network takes them.
    pub fn others(&self, own: u64) -> impl Iterator<Item = (NodeId, String)> {
        let others = self.iter().filter(move |(id, _)| *id != own);
        others.map(|(id, address)| (NodeId::new(id), address.to_string()))
    }

    /// Returns the IDs as a list for messages.
    pub fn ids(&self) -> String {
        let ids: Vec<String> = self.addresses.keys().map(u64::to_string).collect();
        ids.join(", ")
    }

    /// Returns true if `others` has the same ids, at any addresses.
    pub fn has_ids_of(&self, others: &Self) -> bool {
        self.addresses.keys().eq(others.addresses.keys())
    }

    /// Returns the Raft configuration in which all members are voters.
    pub fn to_config(&self) -> ClusterConfig {
        ClusterConfig::of_voters(self.addresses.keys().copied().map(NodeId::new))
    }

    /// Returns the id of the cluster. By default this is a hash of the members' ids and addresses,
    /// so that nodes with different member lists do not connect.
    pub fn cluster_id(&self) -> u64 {
        self.id.unwrap_or_else(|| cluster_id_of(&self.to_string()))
    }

    /// Returns the same members with the id of a cluster that was restored or recovered.
    #[must_use]
    pub fn with_cluster_id(self, id: u64) -> Self {
        Self { id: Some(id), ..self }
    }
}

/// Returns the id of a cluster that is described by `origin`.
pub fn cluster_id_of(origin: &str) -> u64 {
    // FNV-1a. The hash must never change, because logs store the id; the standard library's may.
    origin.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

impl fmt::Display for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (id, address)) in self.addresses.iter().enumerate() {
            let comma = if at == 0 { "" } else { "," };
            write!(f, "{comma}{id}={address}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_read_with_ids_or_numbered() {
        let named: Members = "2=b:2, 1=a:1".parse().unwrap();
        let bare: Members = "a:1,b:2".parse().unwrap();
        assert_eq!(named, bare);
        assert_eq!(named.to_string(), "1=a:1,2=b:2");
        assert_eq!(named.cluster_id(), bare.cluster_id());
        let other: Members = "a:1,b:3".parse().unwrap();
        assert_ne!(named.cluster_id(), other.cluster_id());
    }

    #[test]
    fn the_id_of_a_cluster_never_changes() {
        let members: Members = "127.0.0.1:8080,127.0.0.1:8081,127.0.0.1:8082".parse().unwrap();
        assert_eq!(members.cluster_id(), 0xe16e_73c9_df23_d484);
    }

    #[test]
    fn a_restored_cluster_has_the_id_that_it_was_given() {
        let members: Members = "a:1,b:2".parse().unwrap();
        let named = members.clone().with_cluster_id(7);
        assert_eq!((named.cluster_id(), named.to_string()), (7, members.to_string()));
    }

    #[test]
    fn bad_members_are_refused_with_their_value() {
        let said = |text: &str| text.parse::<Members>().unwrap_err();
        assert!(said("1=a:1,1=b:2").contains("id 1 is given twice"));
        assert!(said("1=a:1,b:2").contains("only some members"));
        assert!(said("1=a").contains("HOST:PORT"));
    }
}
