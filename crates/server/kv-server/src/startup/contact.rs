//! [`ClusterView`]: what a node that joins or rejoins learns from its *contact*, a running member.
//!
//! Such a node talks to the Raft ports of the members. It uses a client port only if the operator
//! has given a client address.

use std::collections::BTreeMap;
use std::time::Duration;

use addresses::Address;
use kv_client::{Connection, ConnectionError, Deadline};
use kv_proto::{
    AdminCall, AdminReply, ClusterCommand, Member, MemberCommand, MemberRecord, Rpc, RpcReply,
    StatusReply, Wanted,
};
use raft_net_tcp::{RequestsError, Roster, Security};

use crate::config::is_anywhere;

/// How long a member may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a member may take to respond.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The members of a cluster, as one of them knows them, and the connection to that one.
pub(super) struct ClusterView {
    pub(super) cluster_id: u64,
    pub(super) members: Vec<Member>,
    pub(super) records: BTreeMap<u64, MemberRecord>,
    /// The member that has responded.
    pub(super) node: Member,
    /// The leader, according to that member.
    leader: Option<u64>,
    /// Why the leader has not responded instead, if a connection to it has failed.
    leader_error: Option<String>,
    /// The contact's description of its cluster and peers. A client port does not provide it.
    pub(super) roster: Option<Roster>,
    connection: Connection,
}

impl ClusterView {
    /// Returns the view of the leader of `contact`, or that of `contact` if it reaches no leader.
    pub(super) fn of(contact: &Address, security: &Security) -> Result<Self, ConnectionError> {
        let (view, roster) = Self::of_contact(contact, security)?;
        let view = Self { roster: roster.clone(), ..view };

        let leader = view.members.iter().find(|it| Some(it.id) == view.leader);
        let Some(leader) = leader.filter(|leader| leader.id != view.node.id) else {
            return Ok(view);
        };

        // The contact knows best where it reaches its leader.
        let mut peers = roster.iter().flat_map(|roster| &roster.peers);
        let reached = peers.find(|it| it.id.get() == leader.id).and_then(|it| it.addresses.first());
        let address = reached.unwrap_or(&leader.raft_address);
        let of_leader = Self::at_raft_port(address, view.cluster_id, security);

        let is_leader = |it: &Self| it.cluster_id == view.cluster_id && it.node.id == leader.id;
        let why = match of_leader {
            Ok(of_leader) if is_leader(&of_leader) => return Ok(Self { roster, ..of_leader }),
            Ok(_) => "another node responds there".to_owned(),
            Err(why) => why.to_string(),
        };
        let leader_error = Some(format!("cannot reach its leader at {address}: {why}"));
        Ok(Self { leader_error, ..view })
    }

    pub(super) fn timeline(&self) -> Option<u64> {
        self.roster.as_ref().and_then(|it| it.timeline).or(self.connection.timeline())
    }

    /// Asks `contact` at its Raft port, or else at its client port.
    fn of_contact(
        contact: &Address,
        security: &Security,
    ) -> Result<(Self, Option<Roster>), ConnectionError> {
        let address = contact.to_string();
        match raft_net_tcp::inquire(&address, security, CONNECT_TIMEOUT) {
            Ok(roster) => {
                Ok((Self::at_raft_port(&address, roster.cluster_id, security)?, Some(roster)))
            }
            // A client port would be asked in plaintext, so anyone could respond.
            Err(why) if security.dials_tls() || matches!(why, RequestsError::Tls(_)) => {
                Err(ConnectionError::Unreachable(why.to_string()))
            }
            // The operator may have given a client address.
            Err(_) => Ok((Self::at_client_port(&address)?, None)),
        }
    }

    fn at_raft_port(
        address: &str,
        cluster_id: u64,
        security: &Security,
    ) -> Result<Self, ConnectionError> {
        let stream = raft_net_tcp::connect_to_join(address, cluster_id, security, CONNECT_TIMEOUT)
            .map_err(|why| ConnectionError::Unreachable(why.to_string()))?;
        Self::ask(Connection::over(stream, &Deadline::after(TIMEOUT))?, address)
    }

    fn at_client_port(address: &str) -> Result<Self, ConnectionError> {
        let connection = Connection::open(address, &Deadline::after(CONNECT_TIMEOUT))?;
        match Self::ask(connection, address) {
            Err(ConnectionError::Refused(why)) if why.is_denial() => {
                let why =
                    "this is a client port, which requires a login: give --join a Raft address";
                Err(ConnectionError::Unreachable(why.into()))
            }
            view => view,
        }
    }

    /// Asks the node that was reached at `address`.
    fn ask(mut connection: Connection, address: &str) -> Result<Self, ConnectionError> {
        let deadline = Deadline::after(TIMEOUT);
        let unexpected = || ConnectionError::Foreign("unexpected response type".to_owned());

        // The records come first: the status then has every member that they have.
        let reply = connection.call(Rpc::Admin(AdminCall::Membership), &deadline)?.reply;
        let RpcReply::Admin(reply) = reply else { return Err(unexpected()) };
        let AdminReply::Membership(membership) = *reply else { return Err(unexpected()) };
        let records = membership.records.0;

        let reply = connection.call(Rpc::Status, &deadline)?.reply;
        let RpcReply::Status(StatusReply { node, mut members }) = reply else {
            return Err(unexpected());
        };

        // A member that is leaving cannot return, so its address and its host are free.
        members.retain(|it| records.get(&it.id).is_none_or(|it| it.wanted != Wanted::Removed));

        // A node that listens everywhere learns its own address only from its first peer.
        for member in members.iter_mut().filter(|member| member.id == node.member.id) {
            if let Ok(own) = member.raft_address.parse::<Address>()
                && let Ok(reached) = address.parse::<Address>()
                && is_anywhere(&own)
            {
                member.raft_address = reached.with_port(own.port()).to_string();
            }
        }

        let cluster_id = connection.welcome().cluster_id;
        Ok(Self {
            cluster_id,
            members,
            records,
            node: node.member,
            leader: node.leader,
            leader_error: None,
            roster: None,
            connection,
        })
    }

    /// Returns true if the members have changed since the bootstrap. Only then does the log name
    /// them.
    pub(super) fn have_members_changed(&self) -> bool {
        self.records.values().any(|record| record.wanted != Wanted::Unchanged)
    }

    /// Fails unless the leader has responded, and says why it has not.
    pub(super) fn check_is_of_leader(&self) -> Result<(), String> {
        if self.leader == Some(self.node.id) {
            return Ok(());
        }
        let no_leader = || "no leader: check that a majority of the nodes is up".to_owned();
        Err(self.leader_error.clone().unwrap_or_else(no_leader))
    }

    /// Sends a change of the members. Only a leader accepts it.
    pub(super) fn change(&mut self, command: MemberCommand) -> Result<(), ConnectionError> {
        let mut bytes = Vec::new();
        ClusterCommand::Members(command).encode(&mut bytes).map_err(ConnectionError::Refused)?;
        let call = Rpc::Write(&bytes);
        self.connection.call(call, &Deadline::after(TIMEOUT)).map(drop)
    }
}
