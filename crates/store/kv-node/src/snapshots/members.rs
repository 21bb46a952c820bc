//! Encodes the members of the cluster, which are stored with the state.

use std::collections::BTreeSet;

use raft_core::{ClusterConfig, NodeId};
use wire::codec;

/// Voters, outgoing voters, learners: as a configuration in the log,
/// `docs/internals/formats/log.md`.
type Row = (Vec<u64>, Option<Vec<u64>>, Vec<u64>);

pub fn write_members(cluster: &ClusterConfig) -> Vec<u8> {
    let ids = |ids: &BTreeSet<NodeId>| ids.iter().map(|id| id.get()).collect::<Vec<_>>();
    let outgoing = cluster.outgoing.as_ref().map(ids);
    let row: Row = (ids(&cluster.voters), outgoing, ids(&cluster.learners));

    let mut bytes = Vec::new();
    // Encoding fails only for a cluster of a hundred thousand nodes.
    if codec::encode(&mut bytes, &row).is_err() {
        bytes.clear();
    }
    bytes
}

/// Decodes the members. Empty `bytes` mean `bootstrap_members`.
///
/// # Errors
///
/// A message, if the bytes are malformed.
pub fn read_members(
    bytes: &[u8],
    bootstrap_members: &ClusterConfig,
) -> Result<ClusterConfig, String> {
    if bytes.is_empty() {
        return Ok(bootstrap_members.clone());
    }

    let (voters, outgoing, learners): Row = codec::decode_all(bytes)
        .map_err(|error| format!("the members in the state cannot be decoded: {error}"))?;
    let ids = |ids: Vec<u64>| ids.into_iter().map(NodeId::new).collect();
    Ok(ClusterConfig { voters: ids(voters), outgoing: outgoing.map(ids), learners: ids(learners) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_decoded_and_none_are_the_bootstrap_members() {
        let bootstrap_members = ClusterConfig::of_voters([1, 2, 3].map(NodeId::new));
        assert_eq!(read_members(&[], &bootstrap_members), Ok(bootstrap_members.clone()));
        let joint = ClusterConfig {
            voters: [4, 5].map(NodeId::new).into(),
            outgoing: Some(bootstrap_members.voters.clone()),
            learners: [9].map(NodeId::new).into(),
        };
        let bytes = write_members(&joint);
        assert_eq!(read_members(&bytes, &bootstrap_members), Ok(joint));
        for cut in 1..bytes.len() {
            assert!(read_members(&bytes[..cut], &bootstrap_members).is_err(), "cut at {cut}");
        }
    }
}
