//! The service `Cluster`: the members.
//!
//! A change is recorded first, and the leader executes it in steps. Clients expect its effect
//! with the response, so the methods wait for it. A new voter counts for the majority only when it
//! has started and caught up, but is listed as a voter from the start.

use std::time::{Duration, Instant};

use etcd_messages::{
    MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse, ResponseHeader,
};
use kv_node::member_ids::MemberIds;
use kv_node::replica::NO_SUCCESSOR;
use kv_proto::{
    ClusterCommand, MemberCommand, MemberProfile, MemberRecord, NewMember, Rpc, RpcError,
    StatusReply, Wanted,
};
use kv_report::Report;

use super::reconfiguration::Change;
use crate::etcd::basics::status::{
    BAD_URLS, Code, LEARNER_NOT_READY, MEMBER_NOT_FOUND, NOT_A_LEARNER, Result, Status, TIMED_OUT,
    TOO_FEW_STARTED, URL_EXISTS,
};
use crate::etcd::state::server::Etcd;
use crate::node::Node;

/// The interval at which a change in progress is polled.
const CHANGE_PAUSE: Duration = Duration::from_millis(20);

/// How long the leader may take for a recorded change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// etcd chooses TLS for each peer, while a node uses it for all of its peers or for none.
const NO_PEER_TLS: Status = Status::new(
    Code::InvalidArgument,
    "etcdserver: given member URLs are invalid, because the members use no TLS between them: \
     restart all of them with https peer URLs instead",
);

/// The scheme of a member's URLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scheme {
    Http,
    Https,
}

impl<N: Node> Etcd<N> {
    pub(crate) async fn member_list(
        &self,
        request: MemberListRequest,
    ) -> Result<MemberListResponse> {
        if request.linearizable {
            self.calls.confirm_here().await?;
        }
        let (header, members) = self.members().await?;
        Ok(MemberListResponse { header: Some(header), members: self.translate_all(members) })
    }

    /// Announces a member. It takes its place when it starts with `--join`.
    pub(crate) async fn member_add(&self, request: MemberAddRequest) -> Result<MemberAddResponse> {
        let raft_address = address(&request.peer_urls, self.peer_scheme())?;
        let role = if request.is_learner { NewMember::Learner } else { NewMember::Voter };
        let mut id = self.free_id(&raft_address).await?;
        self.check(Change::Add { is_learner: request.is_learner }).await?;

        loop {
            let add = MemberCommand::Add {
                id,
                raft_address: raft_address.clone(),
                client_address: String::new(),
                role,
            };
            match self.change_members(add).await {
                Ok(()) => break,
                // Concurrent additions choose the same id, and one of them gets it.
                Err(error @ RpcError::InvalidArgument { .. }) => {
                    let next = self.free_id(&raft_address).await?;
                    if next == id {
                        return Err(error.into());
                    }
                    id = next;
                }
                Err(error) => return Err(error.into()),
            }
        }

        self.record_urls(id, String::new(), request.peer_urls).await?;
        self.wait_until(|report| follows_as_learner(report, id) || is_connected(report, id))
            .await?;

        let (header, members) = self.members().await?;
        let members = self.translate_all(members);
        let member = members.iter().find(|member| member.id == self.translate(id)).cloned();
        Ok(MemberAddResponse { header: Some(header), member, members })
    }

    /// Returns the id for a new member at this address.
    async fn free_id(&self, raft_address: &str) -> Result<u64> {
        let members = self.confirmed_members().await?;
        if is_taken(raft_address, members.iter()) {
            return Err(URL_EXISTS);
        }

        // The ids of removed members are not used again.
        let records = self.node.report().await?.members;
        let used = members.iter().map(|member| member.id).chain(records.0.keys().copied());
        Ok(MemberIds::after(used.max().unwrap_or_default()))
    }

    pub(crate) async fn member_remove(
        &self,
        MemberRemoveRequest { id }: MemberRemoveRequest,
    ) -> Result<MemberRemoveResponse> {
        let id = self.translate(id);
        self.calls.confirm().await?;
        // A node that removes itself may not be able to list the members afterwards.
        let (header, mut members) = self.members().await?;
        find(&members, id)?;
        self.check(Change::Remove(id)).await?;

        self.record_address(id).await?;
        members.retain(|member| member.id != id);
        self.change_members(MemberCommand::Remove { id }).await.map_err(|error| match error {
            RpcError::InvalidArgument { reason } if reason == NO_SUCCESSOR => {
                Status::new(Code::FailedPrecondition, NO_SUCCESSOR)
            }
            RpcError::InvalidArgument { .. } => TOO_FEW_STARTED,
            error => error.into(),
        })?;

        // The removal is final, but the next list must show that too. The removed node itself gets
        // no further entries.
        if id != self.node_id {
            let unlisted = async {
                while self.calls.status().await?.1.members.iter().any(|member| member.id == id) {
                    tokio::time::sleep(CHANGE_PAUSE).await;
                }
                Ok(())
            };
            tokio::time::timeout(CHANGE_TIMEOUT, unlisted).await.unwrap_or(Err(TIMED_OUT))?;
        }
        Ok(MemberRemoveResponse { header: Some(header), members: self.translate_all(members) })
    }

    pub(crate) async fn member_update(
        &self,
        MemberUpdateRequest { id, peer_urls }: MemberUpdateRequest,
    ) -> Result<MemberUpdateResponse> {
        let id = self.translate(id);
        let address = address(&peer_urls, self.peer_scheme())?;
        let members = self.confirmed_members().await?;
        let name = find(&members, id)?.name.clone();
        if is_taken(&address, members.iter().filter(|member| member.id != id)) {
            return Err(URL_EXISTS);
        }

        // The URLs are recorded first, because the move may cut this node off.
        self.record_urls(id, name, peer_urls.clone()).await?;
        let command =
            MemberCommand::Move { id, raft_address: address, client_address: String::new() };
        self.change_members(command).await?;
        // If this is the node that moves, the leader may not reach it any more.
        if id != self.node_id {
            self.calls.confirm().await?;
        }

        let (header, mut members) = self.members().await?;
        for member in members.iter_mut().filter(|member| member.id == id) {
            member.peer_urls.clone_from(&peer_urls);
        }
        Ok(MemberUpdateResponse { header: Some(header), members: self.translate_all(members) })
    }

    pub(crate) async fn member_promote(
        &self,
        MemberPromoteRequest { id }: MemberPromoteRequest,
    ) -> Result<MemberPromoteResponse> {
        let id = self.translate(id);
        if !find(&self.confirmed_members().await?, id)?.is_learner {
            return Err(NOT_A_LEARNER);
        }
        if !is_connected(&self.node.report().await?, id) {
            return Err(LEARNER_NOT_READY);
        }

        self.check(Change::Promote).await?;
        self.change_members(MemberCommand::Promote { id }).await?;
        self.wait_until(|report| !follows_as_learner(report, id)).await?;
        self.calls.confirm().await?;

        let (header, members) = self.members().await?;
        Ok(MemberPromoteResponse { header: Some(header), members: self.translate_all(members) })
    }

    /// Applies etcd's `--strict-reconfig-check`, if it is enabled.
    async fn check(&self, change: Change) -> Result<()> {
        if !self.shared.settings.member_rules.checks_quorum {
            return Ok(());
        }

        let (_, members) = self.members().await?;
        let report = self.node.report().await?;
        let is_announced = |id| report.members.0.get(&id).is_some_and(MemberRecord::is_announced);
        change.check(&members, is_announced, |id| is_connected(&report, id))
    }

    /// Records the address of an initial member that has no record, so that the cluster still knows
    /// the address after the member's removal.
    async fn record_address(&self, id: u64) -> Result<()> {
        if !self.shared.settings.member_rules.keeps_removed_urls {
            return Ok(());
        }

        let records = self.node.report().await?.members;
        let is_recorded = records.0.get(&id).is_some_and(|it| !it.raft_address.is_empty());
        let (_, status) = self.calls.status().await?;
        if !is_recorded
            && let Some(member) = status.members.into_iter().find(|member| member.id == id)
        {
            let raft_address = member.raft_address;
            let client_address = String::new();
            self.change_members(MemberCommand::Move { id, raft_address, client_address }).await?;
        }
        Ok(())
    }

    /// Records the peer URLs of a member that is listed as `name`, unless its address is all there
    /// is to them. Among members with etcd's flags, a new member always gets a profile, which says
    /// that its name is still to come.
    async fn record_urls(&self, id: u64, name: String, peer_urls: Vec<String>) -> Result<()> {
        let mut profiles = self.node.report().await?.profiles;
        let expects_names = self.shared.settings.member_rules.expects_names
            || profiles.0.values().any(has_etcd_flags);
        let awaits_name = expects_names && name.is_empty();

        let profile = match profiles.0.remove(&id) {
            Some(known) => MemberProfile::new(known.name, peer_urls, known.client_urls),
            None if awaits_name || peer_urls.len() > 1 => {
                MemberProfile::new(name, peer_urls, Vec::new())
            }
            None => return Ok(()),
        };
        let mut bytes = Vec::new();
        ClusterCommand::Describe(id, Box::new(profile)).encode(&mut bytes)?;

        self.calls.call(&Rpc::Write(&bytes)).await?;
        Ok(self.calls.confirm().await?)
    }

    async fn change_members(&self, command: MemberCommand) -> std::result::Result<(), RpcError> {
        let mut bytes = Vec::new();
        ClusterCommand::Members(command).encode(&mut bytes)?;

        let started = Instant::now();
        loop {
            match self.calls.call(&Rpc::Write(&bytes)).await {
                // An earlier removal is in progress.
                Err(RpcError::Busy) if started.elapsed() < CHANGE_TIMEOUT => {
                    tokio::time::sleep(CHANGE_PAUSE).await;
                }
                done => return done.map(drop),
            }
        }
    }

    async fn wait_until(&self, is_done: impl Fn(&Report) -> bool) -> Result<()> {
        let done = async move {
            loop {
                let report = self.node.report().await?;
                if is_done(&report) {
                    return Ok(());
                }
                tokio::time::sleep(CHANGE_PAUSE).await;
            }
        };
        tokio::time::timeout(CHANGE_TIMEOUT, done).await.unwrap_or(Err(TIMED_OUT))
    }

    /// Returns the members after every change that any node has acknowledged.
    async fn confirmed_members(&self) -> Result<Vec<etcd_messages::Member>> {
        self.calls.confirm().await?;
        Ok(self.members().await?.1)
    }

    /// Returns the members, with a header that has no revision: etcd's has none here.
    async fn members(&self) -> Result<(ResponseHeader, Vec<etcd_messages::Member>)> {
        let (header, StatusReply { members, .. }) = self.calls.status().await?;
        let Report { members: records, mut profiles, .. } = self.node.report().await?;

        let expects_names = self.shared.settings.member_rules.expects_names;
        let is_initial = |id| records.0.get(&id).is_none_or(|it| it.wanted == Wanted::Unchanged);
        let is_bootstrapped_as_etcd = is_initial(self.node_id)
            || profiles.0.iter().any(|(id, profile)| is_initial(*id) && has_etcd_flags(profile));

        let members = members.into_iter().map(|member| {
            let record = records.0.get(&member.id);
            let is_announced = record.is_some_and(MemberRecord::is_announced);
            let profile = profiles.0.remove(&member.id);

            // A member with etcd's flags is an initial one, or has a profile from `MemberAdd`. Any
            // other member may never announce a name.
            let may_have_etcd_flags =
                profile.is_some() || (is_bootstrapped_as_etcd && is_initial(member.id));
            let awaits_name = is_announced || (expects_names && may_have_etcd_flags);

            let profile = profile.unwrap_or_default();
            let client_urls = member
                .client_address
                .map(|address| urls(&address, self.client_scheme(), profile.client_urls));
            etcd_messages::Member {
                id: member.id,
                name: match profile.name {
                    // Clients take a member without a name for one that has not started.
                    // Cluster API removes a member whose name belongs to no machine.
                    name if awaits_name || !name.is_empty() => name,
                    _ => format!("node{}", member.id),
                },
                peer_urls: urls(&member.raft_address, self.peer_scheme(), profile.peer_urls),
                client_urls: client_urls.unwrap_or_default(),
                is_learner: record
                    .is_some_and(|it| it.wanted == Wanted::Member(NewMember::Learner)),
            }
        });

        Ok((ResponseHeader { revision: 0, ..self.header(&header) }, members.collect()))
    }

    /// Gives the members of a response the IDs of etcd's API. Until then, they have their nodes'.
    fn translate_all(&self, mut members: Vec<etcd_messages::Member>) -> Vec<etcd_messages::Member> {
        for member in &mut members {
            member.id = self.translate(member.id);
        }
        members
    }

    fn peer_scheme(&self) -> Scheme {
        if self.shared.settings.peers_use_tls { Scheme::Https } else { Scheme::Http }
    }

    fn client_scheme(&self) -> Scheme {
        // While the ports serve both, a client must not be led from TLS back to plaintext.
        let uses_tls = self.shared.settings.clients_use_tls || self.is_encrypted;
        if uses_tls { Scheme::Https } else { Scheme::Http }
    }
}

fn find(members: &[etcd_messages::Member], id: u64) -> Result<&etcd_messages::Member> {
    members.iter().find(|member| member.id == id).ok_or(MEMBER_NOT_FOUND)
}

/// Returns true if a member has announced this profile from etcd's flags.
fn has_etcd_flags(profile: &MemberProfile) -> bool {
    !profile.name.is_empty() && !profile.peer_urls.is_empty() && !profile.client_urls.is_empty()
}

fn is_taken<'m>(
    address: &str,
    mut members: impl Iterator<Item = &'m etcd_messages::Member>,
) -> bool {
    let urls = [url(address, Scheme::Http), url(address, Scheme::Https)];
    members.any(|member| member.peer_urls.iter().any(|url| urls.contains(url)))
}

fn is_connected(report: &Report, id: u64) -> bool {
    id == report.node_id || report.peers.iter().any(|peer| peer.id == id && peer.is_connected)
}

fn follows_as_learner(report: &Report, id: u64) -> bool {
    id == report.node_id && report.raft.is_learner
        || report.peers.iter().any(|peer| peer.id == id && peer.is_learner)
}

fn url(address: &str, scheme: Scheme) -> String {
    match scheme {
        Scheme::Http => format!("http://{address}"),
        Scheme::Https => format!("https://{address}"),
    }
}

/// Returns the URLs that a member has announced, unless it has moved since, or they lack its TLS.
fn urls(address: &str, scheme: Scheme, announced: Vec<String>) -> Vec<String> {
    let is_at_address = |url: &String| {
        let given = url.split_once("://").map_or("", |(_, rest)| rest.trim_end_matches('/'));
        let is_there = given.eq_ignore_ascii_case(address);
        let lacks_tls = scheme == Scheme::Https && url.starts_with("http://");
        url.starts_with("unix") || (is_there && !lacks_tls)
    };

    if announced.iter().any(is_at_address) { announced } else { vec![url(address, scheme)] }
}

/// Returns the address in the first URL of a member. Nodes connect only to that one.
fn address(urls: &[String], scheme: Scheme) -> Result<String> {
    let [url, ..] = urls else { return Err(BAD_URLS) };
    let secure = url.strip_prefix("https://");
    if secure.is_some() && scheme == Scheme::Http {
        return Err(NO_PEER_TLS);
    }

    let address = secure.or(url.strip_prefix("http://")).unwrap_or(url).trim_end_matches('/');
    let (host, port) = address.rsplit_once(':').ok_or(BAD_URLS)?;
    let is_valid = !host.is_empty() && !address.contains('/') && port.parse::<u16>().is_ok();
    if is_valid { Ok(address.to_owned()) } else { Err(BAD_URLS) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_have_a_url_with_a_port() {
        let address = |urls: &[&str]| {
            address(&urls.iter().map(|url| (*url).to_owned()).collect::<Vec<_>>(), Scheme::Http)
        };

        assert_eq!(super::address(&["https://a:1".into()], Scheme::Https), Ok("a:1".to_owned()));
        assert_eq!(address(&["http://10.0.0.4:8080"]), Ok("10.0.0.4:8080".to_owned()));
        assert_eq!(address(&["http://[::1]:8080/"]), Ok("[::1]:8080".to_owned()));
        assert_eq!(address(&["https://a:1"]), Err(NO_PEER_TLS));
        for wrong in [&[][..], &["http://a"]] {
            assert_eq!(address(wrong), Err(BAD_URLS), "{wrong:?}");
        }
    }
}
