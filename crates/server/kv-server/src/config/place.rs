//! A node's *place*: its id and its cluster. The flags suggest one, which the peers may correct.

use std::collections::BTreeMap;

use kv_node::members::{Members, cluster_id_of};
use raft_core::NodeId;
use raft_lifecycle::{Intent, Place};

use super::settings::{Settings, is_anywhere};

impl Settings {
    /// Returns what the flags say about the node's place.
    pub(crate) fn intent(&self) -> Intent {
        let own = self.own_address();
        let profile = self.announcement.profile.as_ref();
        // With etcd's flags, the ids follow from a list that installers rewrite.
        let has_etcd_flags = profile.is_some_and(|profile| !profile.peer_urls.is_empty());

        let mut intent = self.intent_as_member();
        intent.is_added = false;
        intent.is_id_derived = self.is_id_of_host || has_etcd_flags;
        intent.is_cluster_id_derived = !self.is_cluster_id_given || has_etcd_flags;
        intent.address = (!is_anywhere(&own)).then(|| own.to_string());
        intent.name = profile.map(|profile| profile.name.clone());
        // After `member add`, a node may have any token, and must still recognize its cluster.
        intent.token = self.token_hash().filter(|_| self.contacts.is_empty());
        intent.needs_permission = self.needs_permission();
        intent.has_record = self.member_record.as_ref().is_some_and(|it| it.find().is_some());
        intent.can_join = true;
        intent.joins = !self.contacts.is_empty();
        intent.recovers = self.etcd.force_new_cluster;
        intent
    }

    /// Returns true if a new cluster needs the operator's permission. etcd's flags imply one, until
    /// the node has a [record](super::member_record).
    pub(crate) fn needs_permission(&self) -> bool {
        self.is_production && !self.has_etcd_layout()
    }

    pub(crate) fn token_hash(&self) -> Option<u64> {
        self.cluster_token.as_deref().map(cluster_id_of)
    }

    /// Returns the intent of a node whose ids are certain, and that gets its state from the others.
    pub(crate) fn intent_as_member(&self) -> Intent {
        let listed = self.members.others(self.node_id).collect();
        let mut intent = Intent::new(NodeId::new(self.node_id), self.members.cluster_id(), listed);
        intent.rejoins = self.rejoins;
        intent.may_rejoin = self.may_rejoin;
        intent.is_added = true;
        intent
    }

    /// Makes this node the member `id`.
    pub(crate) fn place(&mut self, id: u64, members: Members) {
        self.node_id = id;
        self.members = members;
    }

    /// Takes a place that other nodes have named.
    pub(crate) fn move_to(&mut self, place: &Place) -> Result<(), String> {
        let id = place.id.get();
        self.place(id, self.members_with(id, place.cluster_id, &place.peers)?);
        Ok(())
    }

    /// Returns the members of a cluster in which this node has the id `own`.
    pub(crate) fn members_with(
        &self,
        own: u64,
        cluster_id: u64,
        peers: &BTreeMap<NodeId, String>,
    ) -> Result<Members, String> {
        let parse = |(id, address): (&NodeId, &String)| match address.parse() {
            Ok(address) => Ok((id.get(), address)),
            Err(why) => Err(format!("the address of {id} is invalid: {why}")),
        };
        let members = peers.iter().map(parse).chain([Ok((own, self.own_address()))]);
        Ok(members.collect::<Result<Members, _>>()?.with_cluster_id(cluster_id))
    }
}
