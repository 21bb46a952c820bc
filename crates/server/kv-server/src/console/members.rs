//! [`Members`]: the console's connections to the members.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kv_client::{Connection, Deadline};
use kv_console::Peer;
use kv_proto::admin::ReportTopic;
use kv_proto::{AdminCall, Caller, Forward, Header, Member, Origin, Rpc, RpcReply, Welcome};

use crate::cluster::node_calls::NodeCalls;

/// The routes to all members, this node included.
#[derive(Debug)]
pub(crate) struct Members {
    pub(super) calls: NodeCalls,
    own_welcome: Welcome,
    /// A member that takes longer for a request is shown as unreachable.
    timeout: Duration,
    /// Connections are reused: a page asks every second, and TLS handshakes would dominate.
    idle: Mutex<HashMap<u64, Connection>>,
}

impl Members {
    pub(crate) fn new(calls: NodeCalls, own_welcome: Welcome, timeout: Duration) -> Self {
        Self { calls, own_welcome, timeout, idle: Mutex::default() }
    }

    /// Runs `ask` with a connection to `member`. It runs twice if a reused connection fails.
    pub(super) fn ask<T>(
        &self,
        member: &Member,
        caller: Caller,
        ask: impl Fn(&mut dyn Peer) -> Result<T, String>,
    ) -> Result<T, String> {
        if member.id == self.calls.node_id {
            return ask(&mut ThisNode(self));
        }

        let ask_over = |connection| {
            let mut other = OtherMember { connection, caller, timeout: self.timeout };
            let result = ask(&mut other);
            if result.is_ok() {
                self.idle().insert(member.id, other.connection);
            }
            result
        };

        let idle = self.idle().remove(&member.id);
        // A failure on this connection may only mean that the member has restarted since.
        if let Some(Ok(result)) = idle.map(ask_over) {
            return Ok(result);
        }

        let connection = self.calls.connect(member.id, self.timeout);
        ask_over(connection.map_err(|why| why.to_string())?)
    }

    fn idle(&self) -> MutexGuard<'_, HashMap<u64, Connection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct ThisNode<'a>(&'a Members);

impl Peer for ThisNode<'_> {
    fn welcome(&self) -> &Welcome {
        &self.0.own_welcome
    }

    fn call(&mut self, call: Rpc<'_>) -> Result<(Header, RpcReply), String> {
        let response = self.0.calls.call(&call, self.0.timeout);
        response.map(|it| (it.header, it.reply)).map_err(|why| why.to_string())
    }
}

struct OtherMember {
    connection: Connection,
    caller: Caller,
    timeout: Duration,
}

impl Peer for OtherMember {
    fn welcome(&self) -> &Welcome {
        self.connection.welcome()
    }

    fn call(&mut self, call: Rpc<'_>) -> Result<(Header, RpcReply), String> {
        let body = call.to_body().map_err(|why| why.to_string())?;
        let mut origin = Vec::new();

        // This node may be behind, so the member decides who may see its keys and users.
        let call = match call {
            Rpc::Admin(AdminCall::Report(topic))
                if !matches!(topic, ReportTopic::Node | ReportTopic::Trends) =>
            {
                // The time is 0, for unknown, until the leader accepts the request.
                Origin::new(self.caller.principal(), self.caller.source(), 0).encode(&mut origin);
                Rpc::Forward(Forward::on_behalf_of(&origin, &body))
            }
            call => call,
        };

        let response = self.connection.call(call, &Deadline::after(self.timeout));
        response.map(|it| (it.header, it.reply)).map_err(|why| why.to_string())
    }
}
