//! [`JoinGuard`]: gathers a member's evidence about a server that joins, for [`decide`].

use std::sync::atomic::Ordering;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use kv_node::admission::operator_command;
use kv_node::joins::{Applicant, JoinRejection, JoinRules, Seat, decide};
use kv_node::shared::SharedState;
use kv_port::{ClientPortTls, JoinCheck};
use kv_proto::auth::CertifiedUser;
use kv_proto::{Caller, ClusterCommand, MemberCommand, MemberRecord, Rpc, RpcError};
use kv_store::Need;
use log::warn;
use pacing::LogThrottle;
use wire::transport::Transport;

use crate::config::{Settings, TlsSettings};

/// A rejected server exits, and its supervisor may start it again and again.
const WARNING_PAUSE: Duration = Duration::from_mins(1);

/// Checks the servers that ask this node for a place in the cluster.
#[derive(Debug)]
pub(crate) struct JoinGuard {
    /// A new member must be admitted, whether or not clients must log in.
    is_closed: bool,
    tls: TlsSettings,
    client_tls: Option<ClientPortTls>,
    shared: SharedState,
    rejections: Mutex<LogThrottle>,
}

impl JoinGuard {
    pub(crate) fn new(
        settings: &Settings,
        client_tls: Option<&ClientPortTls>,
        shared: SharedState,
    ) -> Self {
        Self {
            is_closed: settings.has_closed_joins(),
            tls: settings.tls.clone(),
            client_tls: client_tls.cloned(),
            shared,
            rejections: Mutex::new(LogThrottle::new(WARNING_PAUSE)),
        }
    }

    /// Returns the user that an unfamiliar name in a peer certificate stands for, if the client
    /// port would take it for one. Reads this node's certificate files.
    fn user_named(&self, name: &str) -> Option<CertifiedUser> {
        let names_users = self.client_tls.as_ref().is_some_and(|tls| tls.names_users);
        let may_be_user = names_users && self.tls.shares_ca() && !self.tls.is_own_peer_name(name);
        may_be_user.then(|| CertifiedUser::new(name.to_owned(), None))
    }

    #[cold]
    fn check_change(
        &self,
        change: &MemberCommand,
        caller: Caller,
        stream: &dyn Transport,
    ) -> Result<(), RpcError> {
        let MemberCommand::Add { id, raft_address, client_address, .. } = change else {
            return Ok(());
        };

        // An outdated state may lack the announcement, or the users.
        if !self.shared.has_complete_state.load(Ordering::Acquire) {
            return Err(RpcError::Busy);
        }

        let is_authorized = match caller {
            // In a secure cluster, only a join token yields a certificate for the Raft port.
            Caller::Joining => self.is_secure() && stream.is_encrypted(),
            // Either this is the announcement itself, or admission demands the role root.
            Caller::Client(..) => client_address.is_empty() || self.shared.auth.get().is_enabled(),
            Caller::Member(_) | Caller::Local => true,
        };
        let records = self.shared.member_records.get();
        let record = records.0.get(id).filter(|record| record.raft_address == *raft_address);
        let is_announced = record.is_some_and(MemberRecord::is_announced);
        let seat = if is_authorized || is_announced { Seat::Invited } else { Seat::Uninvited };

        self.check(seat, None).map_err(|why| {
            let mut rejections = self.rejections.lock().unwrap_or_else(PoisonError::into_inner);
            if rejections.is_due((), Instant::now()) {
                warn!("rejected a new member at {}: {why}", raft_address.escape_debug());
            }

            // `member add` may have named another spelling, or another URL of the same server.
            RpcError::invalid(format!(
                "{why}. The member's first peer URL must have exactly the address {}",
                raft_address.escape_debug()
            ))
        })
    }

    /// Checks a server that rejoins with an unfamiliar name in its certificate.
    pub(crate) fn check_rejoin(&self, name: &str) -> Result<(), String> {
        self.check(Seat::OfMember, self.user_named(name).as_ref()).map_err(|why| why.to_string())
    }

    fn check<'a>(
        &self,
        seat: Seat,
        user: Option<&'a CertifiedUser>,
    ) -> Result<(), JoinRejection<'a>> {
        let auth = self.shared.auth.get();
        let lacks_root = |principal| auth.authorize(principal, Need::Root).is_err();
        let limited = user.filter(|user| auth.certified(user).is_some_and(lacks_root));

        let limited_user = limited.map(|user| user.name.as_str());
        let needs_invitation = self.is_closed || auth.is_enabled();
        let rules = JoinRules { needs_invitation, cluster_token: None };
        decide(Applicant { seat, cluster_token: None, limited_user }, rules)
    }

    fn is_secure(&self) -> bool {
        self.client_tls.as_ref().is_some_and(|tls| tls.is_automatic)
    }
}

impl JoinCheck for JoinGuard {
    fn check_call(
        &self,
        call: &Rpc<'_>,
        caller: Caller,
        stream: &dyn Transport,
    ) -> Result<(), RpcError> {
        if let Rpc::Write(bytes) = call
            && let Some(ClusterCommand::Members(change)) = operator_command(bytes)
        {
            return self.check_change(&change, caller, stream);
        }
        Ok(())
    }
}
