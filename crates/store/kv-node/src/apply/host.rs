//! [`Host`]: what the apply thread needs from the process around it.

use std::io;
use std::time::Duration;

use kv_proto::admin::ReportTopic;
use kv_proto::audit::AuditQuery;
use kv_proto::auth::{AuthError, Secret};
use kv_proto::certificates::{IssuedCertificate, MAX_LIFETIME_SECONDS};
use kv_proto::keyring::{TokenHash, UserCertificate};
use kv_proto::{BackupRequest, ClusterSettings, Header, RpcError, Sending};
use kv_store::Auth;
use kv_store::snapshot::Snapshots;
use raft_core::Index;

use super::archive::LogTask;
use super::revision_times::SavedTimes;
use crate::auth::PasswordJob;
use crate::replica::{Deadline, RequestId};

/// What a new certificate has besides its user.
#[derive(Clone, Copy, Debug)]
pub struct CertificateTerms {
    pub lifetime_seconds: u64,
    /// The serial number of the certificate that it renews.
    pub serial: Option<u64>,
}

impl Default for CertificateTerms {
    fn default() -> Self {
        Self { lifetime_seconds: MAX_LIFETIME_SECONDS, serial: None }
    }
}

/// The services of the process. No method may block for long. The defaults suit a host without
/// certificates or a network.
pub trait Host {
    /// Starts a task, which responds by itself. An error is the response instead.
    fn spawn(&mut self, task: Task) -> Result<(), RpcError>;

    /// Returns a key to sign tokens with.
    fn random_key(&mut self) -> io::Result<Secret>;

    /// Records durably that the node has [caught up](super::Completeness::CatchingUp).
    fn caught_up(&mut self);

    /// Begins to serve etcd's clients, because the node has caught up since its start, or has found
    /// no leader. May be called twice.
    fn open_to_clients(&mut self) {}

    /// Creates a join token, and what the cluster stores of it.
    fn join_token(&self, _auth: &Auth) -> Result<(Secret, TokenHash), RpcError> {
        Err(AuthError::NoAuthority.into())
    }

    fn issue_certificate(
        &self,
        _auth: &Auth,
        _user: &str,
        _terms: CertificateTerms,
    ) -> Result<(UserCertificate, IssuedCertificate), RpcError> {
        Err(AuthError::NoAuthority.into())
    }

    /// Returns how long this node's log took to sync an entry, if that is known.
    fn sync_time(&self, _index: Index) -> Option<Duration> {
        None
    }

    /// Returns the progress of the snapshots that this node is sending.
    fn sending(&mut self) -> Vec<Sending> {
        Vec::new()
    }

    /// Returns what [`save_times`](Self::save_times) has saved in earlier runs, or its beginning.
    fn saved_times(&mut self) -> Vec<u8> {
        Vec::new()
    }

    /// Starts to save the times of revisions. Returns false if it has dropped them.
    fn save_times(&mut self, _times: SavedTimes) -> bool {
        true
    }

    /// Is called at the start, and whenever the settings that the cluster stores may have changed.
    fn follow_settings(&mut self, _stored: &ClusterSettings) {}
}

/// An authorized request that would take the apply thread too long.
#[derive(Debug)]
pub enum Task {
    Password(PasswordJob),
    Audit(AuditSearch),
    Backup(BackupTask),
    Log(LogTask),
    Report(ReportTask),
}

#[derive(Debug)]
pub struct AuditSearch {
    pub request_id: RequestId,
    pub header: Header,
    pub query: AuditQuery,
}

#[derive(Debug)]
pub struct BackupTask {
    pub request_id: RequestId,
    pub header: Header,
    pub request: BackupRequest,
    pub deadline: Deadline,
    /// With the first piece: the state that the backup shows. `None` for a store without a file.
    pub snapshots: Option<Snapshots>,
}

#[derive(Debug)]
pub struct ReportTask {
    pub request_id: RequestId,
    pub header: Header,
    pub topic: ReportTopic,
}
