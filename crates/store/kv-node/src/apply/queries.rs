//! Executes the queries that the event loop has queued behind the entries that they must see.
//!
//! The *keyring* holds the certificate authorities of a secure cluster, with their private keys.

use std::sync::Arc;
use std::time::Duration;

use kv_proto::admin::{self, Health, Trace};
use kv_proto::auth::{AuthCall, AuthError, AuthReply, Credentials, Secret};
use kv_proto::certificates::{CertificateList, MAX_LIFETIME_SECONDS, MIN_LIFETIME_SECONDS};
use kv_proto::keyring::{KeyringCall, KeyringReply, KeyringStatus};
use kv_proto::levels::PRIVILEGE_LEVEL;
use kv_proto::log_feed::LogCall;
use kv_proto::standby::StandbyStatus;
use kv_proto::{
    AdminCall, AdminReply, FEATURE_LEVEL, Header, RpcError, RpcReply, Setting, StatusReply,
};
use kv_store::{Need, StoreError};
use raft_core::{Command, Index};
use raft_driver::replica::{StageEvent, WriteStage};

use super::archive::LogTask;
use super::removals::has_left;
use super::revision_times::Moment;
use super::{Applier, AuditSearch, BackupTask, CertificateTerms, Host, ReportTask, Task};
use crate::audit::Client;
use crate::auth::{PasswordJob, PasswordWork};
use crate::reads::{Keys, ReadRequest};
use crate::replica::{
    Deadline, Inspection, Inspector, PendingQuery, Query, ReplicaState, Request, RequestId,
    read_error,
};
use crate::reply::Reply;

/// The response to a query, or `None` if a task sends it or the query needs none.
type Response = Result<Option<RpcReply>, RpcError>;

impl<H: Host> Applier<H> {
    /// Authorizes a query, and executes it. Reads of keys may have to wait for memory.
    pub fn query(&mut self, query: PendingQuery) -> Result<(), StoreError> {
        let PendingQuery { waiter: request_id, query, term, deadline } = query;
        self.requests += 1;
        self.shared.activity.query(self.requests, &request_id, &query);

        if let Err(error) = self.state.authorize(request_id.principal, &query) {
            self.shared.audit.denied_query(self.client(request_id), &query, &error);
            self.batch.push(Reply::failed(request_id, error));
            return Ok(());
        }

        let keys = match query {
            Query::Range(query) => {
                self.state.operations.ranges += 1;
                Keys::Range(query)
            }
            Query::Transaction(bytes) => {
                self.state.operations.transactions += 1;
                Keys::Transaction(bytes)
            }
            Query::CaughtUp => {
                if !self.completeness.is_complete() {
                    self.finish_state();
                }
                return self.open_to_clients();
            }
            Query::Leaderless => return self.open_to_clients(),
            query => {
                let header = self.state.header(term);
                if let Some(result) = self.respond(request_id, header, deadline, query).transpose()
                {
                    let result = result.map(|reply| (header, reply));
                    self.batch.push(Reply { request_id, result });
                }
                return Ok(());
            }
        };

        let request = ReadRequest::new(request_id, keys, term, deadline);
        self.reads.add(request, &self.state, &mut self.batch)
    }

    fn open_to_clients(&mut self) -> Result<(), StoreError> {
        // The first request must find the settings and the watches as current as the state.
        self.flush()?;
        self.host.open_to_clients();
        Ok(())
    }

    /// Executes an authorized query that reads no keys.
    fn respond(
        &mut self,
        request_id: RequestId,
        header: Header,
        deadline: Deadline,
        query: Query,
    ) -> Response {
        let store = self.state.store();
        Ok(Some(match query {
            Query::Range(_)
            | Query::Transaction(_)
            | Query::Status(None)
            | Query::Screened(_)
            | Query::CaughtUp
            | Query::Leaderless => {
                return Err(RpcError::Internal { reason: format!("{query:?} is misrouted") });
            }
            Query::Lease(query, time) => RpcReply::Lease(store.find_lease(&query, time)),
            // After a thaw, a renewal is a write again. Every client retries the error immediately.
            Query::Renewal(ids) => {
                RpcReply::Lease(store.renew_frozen(&ids).ok_or(RpcError::Overwritten)?)
            }
            Query::Time => RpcReply::Time(Some(store.clock().now)),
            Query::Status(Some(status)) => RpcReply::Status(self.status(request_id, *status)),
            Query::Digests(difference) => RpcReply::Digests(self.state.digests(difference)),
            Query::Backup(request) => {
                let snapshots = if request.piece == 0 {
                    self.shared.audit.administered(self.client(request_id), "backup");
                    store.snapshots()
                } else {
                    None
                };
                let task = BackupTask { request_id, header, request, deadline, snapshots };
                return self.spawn(Task::Backup(task));
            }
            Query::Log(call) => return self.read_log(request_id, header, deadline, &call),
            Query::Inspect(inspector, replica) => {
                if let Some(replica) = &replica {
                    self.inspect(&inspector, replica);
                }
                return Ok(None);
            }
            Query::Admin(AdminCall::Report(topic)) => {
                return self.spawn(Task::Report(ReportTask { request_id, header, topic }));
            }
            Query::Admin(call) => admin_reply(self.admin(request_id, call)?),
            Query::Health(health) => admin_reply(AdminReply::Health(self.health(*health))),
            Query::Trace(index, stages) => {
                let stages = stages.iter().map(proto_stage).collect();
                admin_reply(AdminReply::Traced(Trace::new(index.get(), stages)))
            }
            Query::Auth(call) => return self.auth(request_id, header, deadline, *call),
            // The current state permits what admission denied. Every client retries this error
            // immediately.
            Query::Denied(_) => return Err(RpcError::Overwritten),
            Query::Screen(command) => return self.screen(request_id, deadline, command),
            Query::Redirect(error) => return Err(error),
        }))
    }

    /// Rejects a write beyond a quota or a share, or returns it to the event loop.
    fn screen(&mut self, waiter: RequestId, deadline: Deadline, command: Command) -> Response {
        let now = self.shared.clock.now();
        deadline.check(now).map_err(|why| read_error(&why))?;

        if let Err(rejection) = self.store().screen(&command) {
            // An operator looks for the client that keeps retrying.
            self.shared.activity.write(self.requests, &waiter, &command);
            return Err(rejection);
        }

        let timeout = deadline.expires_at.since(now);
        let call = Query::Screened(command).into_call();
        self.notices.submit(Request { waiter, timeout, call }).map(|()| None)
    }

    /// Records an archiver's report, and starts the read of the entries that it requests.
    fn read_log(
        &mut self,
        request_id: RequestId,
        header: Header,
        deadline: Deadline,
        call: &LogCall,
    ) -> Response {
        let now = self.shared.clock.now();
        self.archive.note_problem(now, call);
        if let Some(report) = call.archived {
            self.archive.note(now, report);
            self.retain_log(now);
        }

        let (reply, range) = self.archive.plan_read(&self.state, call);
        let Some((first, last)) = range else {
            return Ok(Some(RpcReply::Log(Box::new(reply))));
        };

        if self.archive.is_new_reader(request_id.connection) {
            self.shared.audit.administered(self.client(request_id), "read-log");
        }
        self.spawn(Task::Log(LogTask { request_id, header, deadline, first, last, reply }))
    }

    fn inspect(&self, inspector: &Inspector, replica: &ReplicaState) {
        let store = self.store();
        let history = self.upkeep.history_reach(self.shared.clock.now(), store);
        inspector.0(Inspection {
            replica,
            store,
            is_complete: self.completeness.is_complete(),
            commits: &self.commits,
            operations: self.state.operations,
            history,
            unannounced_memory_bytes: self.memory_limit.unannounced(store),
            backup: self.archive.health(self.shared.clock.now()),
        });
    }

    fn spawn(&mut self, task: Task) -> Response {
        self.host.spawn(task).map(|()| None)
    }

    /// Returns the sender of a request, for the audit log.
    fn client(&self, request_id: RequestId) -> Client<'_> {
        let name = self.store().auth().name_of(request_id.principal);
        Client { name, source: request_id.source }
    }

    /// Completes the event loop's part of a status.
    fn status(&mut self, request_id: RequestId, mut status: StatusReply) -> StatusReply {
        status.node.sending = self.host.sending();
        if let Ok(membership) = self.membership() {
            status.members.retain(|member| !has_left(member.id, &membership));
        }

        let (applied_index, state_digest) = self.store().digest();
        status.node.applied_index = applied_index;
        // The steps of the digest are invertible, so two readings could reveal a value.
        let is_root = self.store().authorize(request_id.principal, Need::Root).is_ok();
        status.node.state_digest = if is_root { state_digest } else { 0 };
        status
    }

    /// Completes the event loop's part of the node's health.
    fn health(&self, mut health: Health) -> Health {
        let store = self.store();
        let cluster = store.cluster();
        health.timeline = cluster.timeline.id();
        health.feature_level = cluster.feature_level;
        health.supported_level = FEATURE_LEVEL;

        health.has_complete_state = self.completeness.is_complete();
        health.is_importing = cluster.is_importing;
        health.alarms = store.alarms().iter().map(|(kind, _)| kind).collect();
        health.alarms.dedup();
        health.revision = store.revision();
        health.keys = store.stats().live_keys;
        health.size_in_use = store.size_in_use();
        health
    }

    fn admin(&self, request_id: RequestId, call: AdminCall) -> Result<AdminReply, RpcError> {
        let now = Moment::of(&*self.shared.clock);
        Ok(match call {
            // The event loop has completed the transfer.
            AdminCall::TransferLeadership { .. } => {
                self.shared.audit.administered(self.client(request_id), "transfer-leader");
                AdminReply::LeadershipTransferred
            }
            AdminCall::Settings => {
                let set = self.store().settings();
                AdminReply::Settings { in_force: self.shared.settings.values(&set), set }
            }
            AdminCall::Membership => AdminReply::Membership(self.membership()?),
            AdminCall::Standby => {
                let mut status = StandbyStatus::default();
                status.standby = self.store().standby().cloned();
                status.unix_millis = self.shared.clock.unix_millis();
                AdminReply::Standby(Box::new(status))
            }
            AdminCall::StandbyNode(notes) => {
                self.shared.standby_node.add_notes(notes);
                AdminReply::StandbyNode(Box::new(self.shared.standby_node.get()))
            }
            AdminCall::Quotas => {
                AdminReply::Quotas(self.store().quota_report(request_id.principal))
            }
            AdminCall::SyncTime { index } => {
                let took = self.host.sync_time(Index::new(index));
                AdminReply::SyncTime { micros: took.and_then(|it| it.as_micros().try_into().ok()) }
            }
            AdminCall::RevisionAgo { millis } => {
                AdminReply::RevisionAgo(self.revision_times.at(now, Duration::from_millis(millis)))
            }
            AdminCall::RevisionAge { revision } => {
                let age = self.revision_times.age(now, revision);
                let millis = age.and_then(|it| it.as_millis().try_into().ok());
                AdminReply::RevisionAge { millis }
            }
            other => return Err(RpcError::Internal { reason: format!("{other:?} has no reply") }),
        })
    }

    /// Executes a login, or a question about users.
    fn auth(
        &mut self,
        request_id: RequestId,
        header: Header,
        deadline: Deadline,
        call: AuthCall,
    ) -> Response {
        let auth = Arc::clone(self.store().auth());
        let slow = |work| Task::Password(PasswordJob { request_id, header, deadline, work });

        let reply = match call {
            AuthCall::Status => {
                let user = auth.name_of(request_id.principal).filter(|_| auth.is_enabled());
                AuthReply::Status {
                    is_enabled: auth.is_enabled(),
                    revision: auth.revision(),
                    user: user.map(str::to_owned),
                }
            }
            AuthCall::Login(_) | AuthCall::PreparePassword { .. } if !auth.is_enabled() => {
                return Err(AuthError::NotEnabled.into());
            }
            // The leader is about to provide the key. Every client retries this error.
            AuthCall::Login(_) if auth.token_key().is_none() => return Err(RpcError::NoLeader),
            AuthCall::Login(Credentials::Password { user, password }) => {
                let tokens = self.shared.tokens.clone();
                return self.spawn(slow(PasswordWork::Login { auth, tokens, user, password }));
            }
            AuthCall::Login(Credentials::Token(token)) => self.log_in_again(token)?,
            AuthCall::Hash(password) => return self.spawn(slow(PasswordWork::Hash(password))),
            AuthCall::PreparePassword { current, new } => {
                self.require_self_service()?;
                let user = auth.name_of(request_id.principal).ok_or(AuthError::NoCredentials)?;
                let user = user.to_owned();
                return self.spawn(slow(PasswordWork::Change { auth, user, current, new }));
            }
            AuthCall::Audit(query) => {
                return self.spawn(Task::Audit(AuditSearch { request_id, header, query }));
            }
            AuthCall::Users => AuthReply::Names(auth.users()),
            AuthCall::User(name) => AuthReply::Names(auth.roles_of(&name)?),
            AuthCall::Roles => AuthReply::Names(auth.roles()),
            AuthCall::Role(name) => AuthReply::Permissions(auth.permissions_of(&name)?),
            AuthCall::Privileges(role) => AuthReply::Privileges(auth.privileges_of(&role)?),
            AuthCall::OwnedLeases { after } => {
                self.store().owned_leases(request_id.principal, after)
            }
            AuthCall::LeaseHolders => {
                AuthReply::LeaseHolders(self.store().lease_holders(request_id.principal))
            }
            AuthCall::Keyring(call) => AuthReply::Keyring(self.keyring(request_id, call)?),
        };
        Ok(Some(admin_reply(AdminReply::Auth(reply))))
    }

    fn keyring(&self, request_id: RequestId, call: KeyringCall) -> Result<KeyringReply, RpcError> {
        let auth = self.store().auth();
        Ok(match call {
            KeyringCall::Status => KeyringReply::Status(KeyringStatus {
                stage: auth.keyring().stage,
                authorities: auth.keyring().authority_ids(),
                confirmed: auth.keyring().confirmed.clone(),
                revoked: auth.revoked().clone(),
            }),
            KeyringCall::List if auth.keyring().authorities.is_empty() => {
                return Err(AuthError::NoAuthority.into());
            }
            KeyringCall::List => KeyringReply::List(CertificateList {
                certificates: auth.list_certificates(),
                is_recording: true,
            }),
            KeyringCall::NewJoinToken => {
                let (token, hash) = self.host.join_token(auth)?;
                KeyringReply::JoinToken(token, hash)
            }
            KeyringCall::Issue(user) => {
                let user_id = auth.user(&user).and_then(|(user, _)| user.user_id());
                let user_id = user_id.unwrap_or_default();
                self.issue(request_id, &user, auth.certificate_lifetime_seconds(user_id))?
            }
            KeyringCall::IssueFor { user, lifetime_seconds } => {
                self.issue(request_id, &user, lifetime_seconds)?
            }
            KeyringCall::Renew => self.renew(request_id)?,
        })
    }

    fn issue(
        &self,
        request_id: RequestId,
        user: &str,
        lifetime_seconds: u64,
    ) -> Result<KeyringReply, RpcError> {
        if !(MIN_LIFETIME_SECONDS..=MAX_LIFETIME_SECONDS).contains(&lifetime_seconds) {
            return Err(RpcError::invalid("a certificate must be valid for an hour to a year"));
        }

        let terms = CertificateTerms { lifetime_seconds, serial: None };
        let (issued, record) = self.host.issue_certificate(self.store().auth(), user, terms)?;
        // Audited here, because the client may never record the certificate in the log.
        self.shared.audit.issued(self.client(request_id), user, issued.serial);
        Ok(KeyringReply::Issued(issued, Some(record)))
    }

    /// Issues a successor of the sender's certificate.
    fn renew(&self, request_id: RequestId) -> Result<KeyringReply, RpcError> {
        self.require_self_service()?;

        let auth = self.store().auth();
        let principal = request_id.principal;
        let (id, user) = principal.certificate().zip(auth.name_of(principal)).ok_or_else(|| {
            RpcError::invalid("only a certificate that this cluster has issued can be renewed")
        })?;

        let lifetime_seconds = auth.renewal_of(id, self.shared.clock.unix_millis() / 1000)?;
        let terms = CertificateTerms { lifetime_seconds, serial: Some(id.serial) };
        let (issued, record) = self.host.issue_certificate(auth, user, terms)?;
        self.shared.audit.renewed(self.client(request_id), id.serial);
        Ok(KeyringReply::Issued(issued, Some(record)))
    }

    fn require_self_service(&self) -> Result<(), RpcError> {
        if self.store().cluster().feature_level >= PRIVILEGE_LEVEL {
            return Ok(());
        }
        Err(RpcError::invalid(
            "this needs feature level 10, which ends the way back to 0.5.0: root raises the level \
             with its first 'kv-cli role grant-privilege' or 'kv-cli cert client --valid-for'",
        ))
    }

    /// Verifies the token of an earlier login, and renews the token if that is due.
    fn log_in_again(&self, token: Secret) -> Result<AuthReply, AuthError> {
        let auth = self.store().auth();
        let principal = self.shared.identify(token.expose().as_bytes());
        let principal = principal.filter(|it| auth.name_of(*it).is_some());
        let principal = principal.ok_or(AuthError::InvalidToken)?;

        let ttl_millis = self.shared.settings.get(Setting::AuthTokenTtl);
        let now = self.shared.clock.unix_millis();
        let renewed = self.shared.tokens.renew(auth, &token, now, ttl_millis);
        Ok(AuthReply::LoggedIn { principal, token: renewed.unwrap_or(token) })
    }
}

fn admin_reply(reply: AdminReply) -> RpcReply {
    RpcReply::Admin(Box::new(reply))
}

/// Returns a stage of a write as clients get it.
fn proto_stage(stage: &WriteStage) -> admin::TraceStage {
    let event = match stage.event {
        StageEvent::Durable(node) => admin::StageEvent::Durable { node: node.get() },
        StageEvent::Committed => admin::StageEvent::Committed,
        StageEvent::Applied => admin::StageEvent::Applied,
    };
    admin::TraceStage::new(event, u64::try_from(stage.after.as_micros()).unwrap_or(u64::MAX))
}
