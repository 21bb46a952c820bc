//! The service `Lease`.

use std::collections::{HashMap, VecDeque};
use std::pin::pin;

use etcd_messages::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use kv_proto::lease::{MAX_RENEWALS, MAX_TTL_MILLIS};
use kv_proto::{
    Header, LeaseCommand, LeaseId, LeaseQuery, LeaseReply, Principal, Rpc, RpcError, RpcReply,
    RpcResult, Write,
};
use prost::Message;
use prost::bytes::Bytes;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use crate::calls::{Calls, unexpected};
use crate::etcd::basics::status::{Code, LEASE_EXISTS, Result, STOPPED, Status, TTL_TOO_LARGE};
use crate::etcd::encoding::convert::{lease, lease_number, signed};
use crate::etcd::encoding::grpc::{self, PREFIX_BYTES};
use crate::etcd::encoding::stream::{Requests, Responder};
use crate::etcd::state::renewals::{Renewal, Renewed};
use crate::etcd::state::server::Etcd;
use crate::node::Node;

/// The minimum TTL, as in etcd. Its clients check their leases only twice a second.
const MIN_TTL_SECONDS: i64 = 2;

const TOO_MANY_KEYS: Status = Status::new(
    Code::ResourceExhausted,
    "etcdserver: the keys of the lease exceed the 2 GiB of a gRPC message",
);

/// The maximum number of renewal commands that a thread has in flight.
const MAX_COMMANDS: usize = 256;

impl<N: Node> Etcd<N> {
    pub(crate) async fn lease_grant(
        &self,
        request: LeaseGrantRequest,
    ) -> Result<LeaseGrantResponse> {
        // A node with slow elections raises the TTL further.
        let ttl_millis = request.ttl.max(MIN_TTL_SECONDS).unsigned_abs().saturating_mul(1000);
        if ttl_millis > MAX_TTL_MILLIS {
            return Err(TTL_TOO_LARGE);
        }

        let id = (request.id != 0).then(|| lease(request.id));
        match self.change_lease(LeaseCommand::Grant { id, ttl_millis }).await? {
            (header, LeaseReply::Granted { id, ttl_millis }) => Ok(LeaseGrantResponse {
                header: Some(self.header(&header)),
                id: lease_number(id),
                ttl: seconds(ttl_millis),
                error: String::new(),
            }),
            (_, LeaseReply::Exists { .. }) => Err(LEASE_EXISTS),
            _ => Err(unexpected().into()),
        }
    }

    pub(crate) async fn lease_revoke(
        &self,
        request: LeaseRevokeRequest,
    ) -> Result<LeaseRevokeResponse> {
        let id = lease(request.id);
        let (header, _) = self.change_lease(LeaseCommand::Revoke { id }).await?;
        Ok(LeaseRevokeResponse { header: Some(self.header(&header)) })
    }

    async fn change_lease(
        &self,
        command: LeaseCommand,
    ) -> std::result::Result<(Header, LeaseReply), RpcError> {
        lease_reply(self.calls.write(&Write::Lease(command)).await)
    }

    /// Renews leases, and responds in the order of the requests. A client renews many leases on one
    /// stream, so that they must not wait for each other.
    ///
    /// Renewals continue while the connection is busy with other content, such as watch events.
    /// Their responses then leave together, instead of waiting for a turn each.
    pub(crate) async fn lease_keep_alive(
        &self,
        requests: Requests,
        responder: &Responder,
    ) -> Result<()> {
        let mut unsent = Vec::new();
        let result = self.renew_all(requests, responder, &mut unsent).await;

        responder.send_all(&unsent).await?;
        result
    }

    /// Serves a stream until it ends, and leaves its last responses in `unsent`.
    async fn renew_all(
        &self,
        mut requests: Requests,
        responder: &Responder,
        unsent: &mut Vec<LeaseKeepAliveResponse>,
    ) -> Result<()> {
        let mut waiting = VecDeque::new();
        let mut is_open = true;
        let mut is_draining = false;
        let mut has_renewed = false;
        let mut drain = pin!(self.drain.begun());

        loop {
            let has_space = waiting.len() + unsent.len() < MAX_RENEWALS;
            let may_receive = is_open && !is_draining && has_space;
            tokio::select! {
                // In a drain, the renewals that have arrived are completed first.
                biased;
                request = requests.next::<LeaseKeepAliveRequest>(), if may_receive => {
                    match request? {
                        Some(request) => waiting.push_back((request.id, self.renew(request.id))),
                        None => is_open = false,
                    }
                }
                Some((id, renewed)) = first(&mut waiting) => {
                    let (header, ttl_millis) = match renewed {
                        // The client opens another stream, and logs in for it.
                        Err(error) if error.needs_login() && has_renewed => {
                            return Err(Status { code: Code::Unavailable, ..error.into() });
                        }
                        renewed => renewed?,
                    };
                    has_renewed = true;

                    let header = Some(self.header(&header));
                    unsent.push(LeaseKeepAliveResponse { header, id, ttl: seconds(ttl_millis) });
                }
                drained = responder.drained(), if !unsent.is_empty() => {
                    drained?;
                    responder.send_all(&std::mem::take(unsent)).await?;
                }
                () = &mut drain, if is_open && !is_draining => is_draining = true,
                else => return if is_open { Err(STOPPED) } else { Ok(()) },
            }
        }
    }

    fn renew(&self, id: i64) -> oneshot::Receiver<Renewed> {
        // Some clients log in once, and then only renew a lease for hours.
        self.use_token();

        let (response, renewed) = oneshot::channel();
        let renewal = Renewal { caller: self.calls.caller, id: lease(id), response };
        self.renewals.push(renewal);
        renewed
    }

    /// Executes renewals forever. A command does not wait for the commit of the previous one.
    pub(crate) async fn serve_renewals(&self) {
        let mut running = JoinSet::new();
        loop {
            // Finished commands count until they are joined, which then takes no time.
            while running.len() >= MAX_COMMANDS {
                running.join_next().await;
            }

            let renewals = self.renewals.take();
            if renewals.is_empty() {
                self.renewals.has_queued.notified().await;
                continue;
            }

            // A command runs with the rights of one principal.
            let mut batches: HashMap<Principal, Vec<Renewal>> = HashMap::new();
            for renewal in renewals {
                batches.entry(renewal.caller.principal()).or_default().push(renewal);
            }
            for batch in batches.into_values() {
                running.spawn(renew_batch(self.calls.for_caller(batch[0].caller), batch));
            }
        }
    }

    /// Returns the encoded response, which may have millions of keys.
    pub(crate) async fn lease_time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<Bytes> {
        let query = LeaseQuery::TimeToLive { id: lease(request.id), keys: request.keys };
        let (mut header, mut reply) = self.ask_lease(query).await?;

        let mut message = vec![0; PREFIX_BYTES];
        if let LeaseReply::Remaining { more: true, .. } = reply {
            self.encode_keys_of(lease(request.id), &mut message).await?;
            // The lease may have ended meanwhile, or have got keys that the caller may not read.
            (header, reply) = self.ask_lease(query).await?;
        }

        let mut response = LeaseTimeToLiveResponse {
            header: Some(self.header(&header)),
            id: request.id,
            ..LeaseTimeToLiveResponse::default()
        };
        match reply {
            LeaseReply::Remaining { granted_millis, remaining_millis, keys, more } => {
                // Some time has passed since the grant, even if the store has not counted any.
                response.ttl = seconds(remaining_millis.saturating_sub(1));
                response.granted_ttl = seconds(granted_millis);
                if !more {
                    response.keys = keys.into_iter().map(Bytes::from_owner).collect();
                    return Ok(grpc::encode(&response));
                }
            }
            // An unknown lease is not an error: its TTL is -1.
            LeaseReply::Unknown => {
                return Ok(grpc::encode(&LeaseTimeToLiveResponse { ttl: -1, ..response }));
            }
            _ => return Err(unexpected().into()),
        }

        // The keys are encoded already. The other fields follow, and then the length is known.
        message.extend(response.encode_to_vec());
        let length = i32::try_from(message.len() - PREFIX_BYTES).map_err(|_| TOO_MANY_KEYS)?;
        message[..PREFIX_BYTES].copy_from_slice(&grpc::prefix(length.cast_unsigned()));
        Ok(message.into())
    }

    /// Appends the keys of a lease to a response, page by page: concatenated messages are one
    /// message with the fields of all.
    async fn encode_keys_of(&self, id: LeaseId, message: &mut Vec<u8>) -> Result<()> {
        let _permit = self.shared.assembly.acquire().await;
        let mut after = None;
        loop {
            let (keys, more) = self.node.lease_keys(id, after).await?;
            after = keys.last().cloned().filter(|_| more);

            let keys = keys.into_iter().map(Bytes::from_owner).collect();
            let page = LeaseTimeToLiveResponse { keys, ..LeaseTimeToLiveResponse::default() };
            message.extend(page.encode_to_vec());
            if after.is_none() {
                return Ok(());
            }
        }
    }

    pub(crate) async fn lease_leases(&self, _: LeaseLeasesRequest) -> Result<LeaseLeasesResponse> {
        let (header, ids) = if self.node.has_leader().await? {
            self.leases_by_expiry().await?
        } else {
            (self.calls.status().await?.0, self.node.own_leases().await??)
        };

        let leases = ids.into_iter().map(|id| LeaseStatus { id: lease_number(id) }).collect();
        Ok(LeaseLeasesResponse { header: Some(self.header(&header)), leases })
    }

    /// Returns the ids of all leases, starting with the one that expires first.
    async fn leases_by_expiry(&self) -> std::result::Result<(Header, Vec<LeaseId>), RpcError> {
        let mut all: Vec<(LeaseId, u64)> = Vec::new();
        loop {
            let after = all.last().map(|(id, _)| *id);
            let (header, reply) = self.page_of_leases(LeaseQuery::Expiries { after }).await?;
            let LeaseReply::Expiries { leases, more } = reply else { return Err(unexpected()) };

            let is_last = !more || leases.is_empty();
            all.extend(leases);
            if is_last {
                all.sort_unstable_by_key(|(id, expiry_millis)| (*expiry_millis, *id));
                return Ok((header, all.into_iter().map(|(id, _)| id).collect()));
            }
        }
    }

    /// Reads a page of the list of leases. To authorize any page, the node checks the keys of all
    /// leases. So only the first and the last page are read with the caller's rights.
    async fn page_of_leases(
        &self,
        query: LeaseQuery,
    ) -> std::result::Result<(Header, LeaseReply), RpcError> {
        if let LeaseQuery::List { after: Some(_) } | LeaseQuery::Expiries { after: Some(_) } = query
        {
            let (header, page) = lease_reply(self.calls.as_node().call(&Rpc::Lease(query)).await)?;
            if let LeaseReply::Leases { more: true, .. } | LeaseReply::Expiries { more: true, .. } =
                page
            {
                return Ok((header, page));
            }
        }
        self.ask_lease(query).await
    }

    pub(crate) async fn ask_lease(
        &self,
        query: LeaseQuery,
    ) -> std::result::Result<(Header, LeaseReply), RpcError> {
        lease_reply(self.calls.call(&Rpc::Lease(query)).await)
    }
}

/// Renews the leases of one principal with one command.
async fn renew_batch<N: Node>(calls: Calls<N>, mut renewals: Vec<Renewal>) {
    let ids = renewals.iter().map(|renewal| renewal.id).collect();
    let renewed = match lease_reply(calls.write(&Write::Lease(LeaseCommand::Renew { ids })).await) {
        Ok((header, LeaseReply::Renewed { ttl_millis })) => Ok((header, ttl_millis)),
        Ok(_) => Err(unexpected()),
        // One forbidden lease must not cost the same user its others, so the batch is bisected. The
        // halves get their own tasks, or the next batch would wait for the client that causes this.
        Err(RpcError::NotPermitted) if renewals.len() > 1 => {
            for half in [renewals.split_off(renewals.len() / 2), renewals] {
                spawn_batch(calls.for_caller(calls.caller), half);
            }
            return;
        }
        Err(error) => Err(error),
    };

    for (at, Renewal { response, .. }) in renewals.into_iter().enumerate() {
        let result = match &renewed {
            Ok((header, ttls)) => Ok((*header, ttls.get(at).copied().unwrap_or_default())),
            Err(error) => Err(error.clone()),
        };
        // The client may have left.
        let _ = response.send(result);
    }
}

fn spawn_batch<N: Node>(calls: Calls<N>, renewals: Vec<Renewal>) {
    // A denial ends its stream, and with it the need for the other renewals of that stream.
    if renewals.iter().any(|renewal| !renewal.response.is_closed()) {
        tokio::spawn(renew_batch(calls, renewals));
    }
}

/// Waits for the first of several renewals. Loses nothing if it is cancelled.
async fn first(
    waiting: &mut VecDeque<(i64, oneshot::Receiver<Renewed>)>,
) -> Option<(i64, Renewed)> {
    let (id, renewed) = waiting.front_mut()?;
    let first = (*id, renewed.await.unwrap_or(Err(RpcError::ShuttingDown)));
    waiting.pop_front();
    Some(first)
}

fn lease_reply(done: RpcResult) -> std::result::Result<(Header, LeaseReply), RpcError> {
    match done? {
        (header, RpcReply::Lease(reply)) => Ok((header, reply)),
        _ => Err(unexpected()),
    }
}

fn seconds(millis: u64) -> i64 {
    signed(millis / 1000)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;
    use crate::Settings;
    use crate::node::Unresponsive;

    #[tokio::test]
    async fn a_renewal_does_not_wait_for_the_commit_of_the_previous_one() {
        let node = Arc::new(Unresponsive::default());
        let etcd = Etcd::new(Arc::clone(&node), Settings::without_timeouts());

        let renew_in_turn = async {
            let mut pending = Vec::new();
            for id in 1..=3 {
                pending.push(etcd.renew(id));
                node.admitted.notified().await;
            }
        };
        tokio::select! {
            () = renew_in_turn => {}
            () = etcd.serve_renewals() => unreachable!(),
            () = tokio::time::sleep(Duration::from_secs(30)) => panic!("a renewal is held back"),
        }
    }
}
