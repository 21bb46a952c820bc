//! The way of a simulated request into a node: through [`admit`], and on to the leader if it is
//! forwarded.
//!
//! Admission is the server's real check of permissions and limits. An admitted request goes to
//! [`World::turn`], which runs one iteration of the node's event loop. A request's `number`
//! identifies it in the whole simulation, and also serves as its ID on the wire.

use std::net::SocketAddr;
use std::time::Duration;

use kv_node::admission::{Admitted, Forwarded, Operation, admit};
use kv_node::replica::{Event, Request, RequestId};
use kv_node::reply::Reply;
use kv_proto::{Caller, Forward, Limits, Origin, Principal, Rpc, RpcError, RpcRequest};

use super::request::ClientRequest;
use super::world::World;
use crate::violation::{Checked, check};

/// The connection of all clients. The requests of a node itself have another one.
pub(super) const CONNECTION: u64 = 1;

/// The time in an [`Origin`] whose request no leader has accepted yet.
const UNKNOWN_TIME: u64 = 0;

/// How a client's request reaches the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// A follower responds with a redirect.
    Direct,
    /// The client cannot reach the leader, so a follower forwards the request.
    Forwarded,
}

/// A request that a node forwards if it turns out not to lead.
#[derive(Clone, Debug)]
pub(super) struct Relayed {
    origin: Origin,
    body: Vec<u8>,
}

/// Returns the caller with this principal, from the address of its user.
pub(super) fn client(user: u8, principal: Principal) -> Caller {
    Caller::Client(SocketAddr::from(([10, 0, 0, user], 1)), principal)
}

impl World {
    /// Passes a request through a node's admission. A node that is down counts as shutting down.
    pub(super) fn admit(
        &self,
        node_index: usize,
        caller: Caller,
        request: RpcRequest<'_>,
    ) -> Result<Admitted, RpcError> {
        let shared = &self.nodes[node_index].process.as_ref().ok_or(RpcError::ShuttingDown)?.shared;
        let operation = Operation::Rpc(CONNECTION, request);
        let now = || shared.clock.unix_millis();
        admit(caller, operation, &Limits::default(), &shared.auth.get(), &now)
    }

    /// Encodes and sends the request with this number.
    pub(super) fn send_request(
        &mut self,
        node_index: usize,
        caller: Caller,
        number: usize,
        what: ClientRequest,
        route: Route,
    ) -> Checked {
        let id = number as u64;
        let timeout = self.clients.timeout(number);
        let Some(body) = what.body(id, &self.mirrors) else {
            // No real client can send this request, so it bypasses admission.
            let waiter = RequestId { connection: CONNECTION, request: id, ..RequestId::default() };
            let request = Request { waiter, timeout, call: what.call(id, &self.mirrors) };
            return self.turn(node_index, vec![Event::Requests(vec![request])]);
        };
        if route == Route::Direct {
            return self.submit(node_index, caller, number, decode(&body));
        }

        // Check on the way that a client cannot forge the sender of a forwarded request.
        let node = Origin::new(Principal::Node, caller.source(), UNKNOWN_TIME).to_bytes();
        let forged = Rpc::Forward(Forward::on_behalf_of(&node, &body));
        let is_denied = self.admit(node_index, caller, request(number, timeout, forged)).is_err();
        check(is_denied, "only a member can name another sender", || format!("#{number}"))?;

        self.submit(node_index, caller, number, Rpc::Forward(Forward::new(&body)))
    }

    /// Sends a request from a follower to the leader that it has named. The response comes from
    /// there.
    pub(super) fn forward(
        &mut self,
        (from, to): (usize, usize),
        number: usize,
        Relayed { origin, body }: &Relayed,
    ) -> Checked {
        let member = Caller::Member(self.nodes[from].id.get());
        let mut sender = Vec::new();
        origin.encode(&mut sender);
        self.submit(to, member, number, Rpc::Forward(Forward::on_behalf_of(&sender, body)))
    }

    fn submit(
        &mut self,
        node_index: usize,
        caller: Caller,
        number: usize,
        call: Rpc<'_>,
    ) -> Checked {
        match self.admit(node_index, caller, request(number, self.clients.timeout(number), call)) {
            Ok(Admitted::Request(request)) => {
                self.turn(node_index, vec![Event::Requests(vec![request])])
            }
            // As the gateway does, the node tries the request by itself first.
            Ok(Admitted::Forward(forwarded)) => {
                let Forwarded { caller, body, .. } = *forwarded;
                let origin = Origin::new(caller.principal(), caller.source(), UNKNOWN_TIME);
                self.clients.relay(number, Relayed { origin, body: body.clone() });
                self.submit(node_index, caller, number, decode(&body))
            }
            Ok(other) => unreachable!("#{number} is admitted as {other:?}"),
            Err(error) => {
                let connection = CONNECTION;
                let request = number as u64;
                let request_id = RequestId { connection, request, ..RequestId::default() };
                self.handle_response(node_index, Reply::failed(request_id, error))
            }
        }
    }
}

fn request(number: usize, timeout: Duration, call: Rpc<'_>) -> RpcRequest<'_> {
    RpcRequest::new(number as u64, timeout.as_millis().try_into().unwrap_or(u32::MAX), call)
}

pub(super) fn decode(body: &[u8]) -> Rpc<'_> {
    RpcRequest::decode(body).expect("the simulation has encoded it").call
}
