//! [`Node`]: what the console needs of the server.

use std::thread;
use std::time::{Duration, Instant};

use kv_proto::auth::{AuthCall, AuthReply};
use kv_proto::write_id::WriteIds;
use kv_proto::{
    AdminCall, AdminReply, Header, Limits, Member, Outcome, Principal, Revision, Rpc, RpcError,
    RpcReply, RpcResult, StatusReply, Welcome, Write, WriteId,
};
use kv_store::{Browser, Need, Store};

use crate::demo::DemoControl;
use crate::failure::{Failure, Result};

/// How long a request is retried, and how long the node may take to apply a write afterwards.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(25);

/// The node that serves the console, for the caller of one call.
pub trait Node: Sync {
    fn principal(&self) -> Principal;

    /// Makes one attempt at a request of the caller, through the node's admission.
    ///
    /// # Errors
    ///
    /// The same errors that any client can get.
    fn send(&self, call: &Rpc<'_>) -> RpcResult;

    /// Runs `look` on the apply thread, so `look` must return within milliseconds.
    ///
    /// # Errors
    ///
    /// If the node does not respond, or its state cannot be trusted.
    fn inspect<T: Send + 'static>(
        &self,
        look: impl Fn(&Store) -> T + Send + Sync + 'static,
    ) -> std::result::Result<T, RpcError>;

    /// Lets `ask` send requests to a member. The requests have this node's rights, except that
    /// another member limits a report with keys or users to what the caller may see.
    ///
    /// # Errors
    ///
    /// Why the member did not respond.
    fn with_member<T>(
        &self,
        member: &Member,
        ask: impl Fn(&mut dyn Peer) -> std::result::Result<T, String>,
    ) -> std::result::Result<T, String>;

    /// Returns whether the timing is slow enough to record Raft's steps.
    fn is_paced(&self) -> bool;

    /// Returns the controls of the demo that this node is a part of.
    fn demo(&self) -> Option<&DemoControl>;
}

/// A member, which may be the node itself.
pub trait Peer {
    /// Returns the member's part of the handshake.
    fn welcome(&self) -> &Welcome;

    fn call(&mut self, call: Rpc<'_>) -> std::result::Result<(Header, RpcReply), String>;
}

/// The requests that several calls share.
pub(crate) trait Requests: Node {
    /// Retries a request while it has had no effect and may yet succeed, as during an election.
    fn retry(&self, call: &Rpc<'_>) -> RpcResult {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        loop {
            match self.send(call) {
                Err(error)
                    if error.is_temporary()
                        && error.outcome() == Outcome::NotApplied
                        && Instant::now() < deadline => {}
                result => return result,
            }
            thread::sleep(RETRY_PAUSE);
        }
    }

    /// Executes a write, and waits until this node has applied it: the page reads from here.
    fn write(&self, write: &Write<'_>) -> Result<(Header, RpcReply)> {
        let mut bytes = Vec::new();
        write.encode(&mut bytes)?;

        // etcd's API can store larger values than a plain write allows. A write with an ID can too.
        let is_large = bytes.len() > Limits::default().max_value_bytes as usize;
        let id = if is_large { self.write_id()? } else { None };
        let call = id.map_or(Rpc::Write(&bytes), |id| Rpc::WriteOnce(id, &bytes));

        let (header, reply) = self.retry(&call).map_err(Failure::Write)?;
        self.reaches(header.revision);
        Ok((header, reply))
    }

    /// Waits for a few seconds until this node has applied a revision. Returns whether it has.
    fn reaches(&self, revision: Revision) -> bool {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        loop {
            match self.inspect(Store::revision).map(|applied| applied >= revision) {
                Ok(false) if Instant::now() < deadline => thread::sleep(RETRY_PAUSE),
                result => return result.unwrap_or(false),
            }
        }
    }

    /// Returns a new write ID, or `None` if the cluster does not support them yet.
    fn write_id(&self) -> Result<Option<WriteId>> {
        let (_, RpcReply::Time(millis)) = self.retry(&Rpc::Time)? else {
            return Err(Failure::unexpected());
        };

        let mut ids = WriteIds::default();
        ids.learn_time(millis, Duration::ZERO);
        Ok(ids.allocate())
    }

    /// Shows `look` what the caller may see of the store.
    fn browse<T: Send + 'static>(
        &self,
        look: impl Fn(Browser<'_>) -> Result<T> + Send + Sync + 'static,
    ) -> Result<T> {
        let principal = self.principal();
        self.inspect(move |store| look(store.browse(principal)?))?
    }

    fn require(&self, need: Need<'static>) -> Result<()> {
        let principal = self.principal();
        Ok(self.inspect(move |store| store.authorize(principal, need))??)
    }

    fn status(&self) -> Result<(Header, StatusReply)> {
        match self.send(&Rpc::Status)? {
            (header, RpcReply::Status(status)) => Ok((header, status)),
            _ => Err(Failure::unexpected()),
        }
    }

    fn admin(&self, call: AdminCall) -> Result<AdminReply> {
        match self.retry(&Rpc::Admin(call))? {
            (_, RpcReply::Admin(reply)) => Ok(*reply),
            _ => Err(Failure::unexpected()),
        }
    }

    fn auth(&self, call: AuthCall) -> Result<AuthReply> {
        let (_, RpcReply::Admin(reply)) = self.retry(&Rpc::Auth(Box::new(call)))? else {
            return Err(Failure::unexpected());
        };
        if let AdminReply::Auth(reply) = *reply { Ok(reply) } else { Err(Failure::unexpected()) }
    }
}

impl<N: Node> Requests for N {}
