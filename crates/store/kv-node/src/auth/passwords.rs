//! [`Passwords`]: checks and hashes passwords.
//!
//! bcrypt takes tens of milliseconds on purpose, so no thread that serves requests may run it. It
//! uses at most half of a processor: after each hash, the next job waits for as long as that took.
//!
//! The algorithm is bcrypt rather than Argon2 because etcd's snapshots contain bcrypt hashes.

use core::net::IpAddr;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use hmac::Mac;
use kv_proto::auth::{AuthError, AuthReply, MAX_PASSWORD_BYTES, Secret};
use kv_proto::{AdminReply, Header, Principal, RpcError};
use kv_store::Auth;
use log::warn;
use raft_core::Time;

use super::throttle::Throttle;
use super::{Tokens, mac, password_change};
use crate::audit::{AuditLog, Client};
use crate::client_source::source;
use crate::clock::SharedClock;
use crate::replica::{Deadline, RequestId, read_error};
use crate::reply::Reply;

/// etcd's default. Its snapshots carry the hashes in both directions.
const COST: u32 = 10;

/// Compared against if there is no hash, so that the time does not reveal which users exist.
const DECOY: &str = "$2a$10$KE7/iXwB0m5TMcLf1EQtU.wA6UsmX.Eu7zdZTl3SM7vyCnwxqOAUq";

/// The minimum time between two warnings about failed logins.
const WARNING_PAUSE: Duration = Duration::from_mins(1);

/// A request that needs bcrypt.
#[derive(Debug)]
pub struct PasswordJob {
    pub(crate) request_id: RequestId,
    pub(crate) header: Header,
    pub(crate) deadline: Deadline,
    pub(crate) work: PasswordWork,
}

impl PasswordJob {
    fn address(&self) -> Option<IpAddr> {
        self.request_id.source.address().map(|address| address.ip())
    }
}

#[derive(Debug)]
pub enum PasswordWork {
    Login { auth: Arc<Auth>, tokens: Tokens, user: String, password: Secret },
    Hash(Secret),
    Change { auth: Arc<Auth>, user: String, current: Secret, new: Secret },
}

/// The jobs that wait, and what earlier ones have found.
#[derive(Debug)]
pub struct Passwords {
    queue: Throttle<PasswordJob>,
    clock: SharedClock,
    audit: AuditLog,
    /// Keeps `accepted` from being a table of fast hashes. It never leaves the process.
    key: Secret,
    /// The last accepted password of each user, as a keyed hash of it and of its bcrypt hash.
    /// etcd's Go client logs in for every stream that it opens.
    accepted: HashMap<Principal, [u8; 32]>,
    rests_until: Time,
    next_warning_at: Time,
}

impl Passwords {
    /// `key` must be random.
    pub fn new(clock: SharedClock, audit: AuditLog, key: Secret) -> Self {
        Self {
            queue: Throttle::new(),
            clock,
            audit,
            key,
            accepted: HashMap::new(),
            rests_until: Time::ZERO,
            next_warning_at: Time::ZERO,
        }
    }

    /// Queues a job. Returns its response if the queue is full.
    pub fn push(&mut self, job: PasswordJob) -> Option<Reply> {
        let name = match &job.work {
            PasswordWork::Login { user, .. } | PasswordWork::Change { user, .. } => user.clone(),
            PasswordWork::Hash(_) => String::new(),
        };
        let rejected = self.queue.push(job.address().map(source), &name, job).err()?;
        Some(Reply::failed(rejected.request_id, RpcError::Busy))
    }

    /// Returns when [`step`](Self::step) has work, if any job waits.
    pub fn due_in(&self) -> Option<Duration> {
        let now = self.clock.now();
        Some(self.queue.next_due(now)?.max(self.rests_until).since(now))
    }

    /// Executes the next job that is due, and returns its response.
    pub fn step(&mut self) -> Option<Reply> {
        let now = self.clock.now();
        if now < self.rests_until {
            return None;
        }

        let job = self.queue.pop(now)?;
        let result = self.execute(&job).map(AdminReply::Auth);
        Some(Reply::admin(job.request_id, job.header, result))
    }

    fn execute(&mut self, job: &PasswordJob) -> Result<AuthReply, RpcError> {
        job.deadline.check(self.clock.now()).map_err(|why| read_error(&why))?;

        match &job.work {
            PasswordWork::Hash(password) => self.timed(|| hash(password)).map(AuthReply::Hash),
            PasswordWork::Login { auth, tokens, user, password } => {
                let principal = self.log_in(job, auth, user, password)?;

                let now = self.clock.unix_millis();
                let token = Tokens::issue(auth, principal, now);
                let principal = principal.with_proof(auth.token_proof(tokens.end_of(now)));
                Ok(AuthReply::LoggedIn { principal, token: token.ok_or(RpcError::NoLeader)? })
            }
            PasswordWork::Change { auth, user, current, new } => {
                self.log_in(job, auth, user, current)?;

                let change = password_change::sign(auth, user, self.timed(|| hash(new))?);
                change.map(AuthReply::Password).ok_or(RpcError::NoLeader)
            }
        }
    }

    /// Checks a password, and records the attempt.
    fn log_in(
        &mut self,
        job: &PasswordJob,
        auth: &Auth,
        user: &str,
        password: &Secret,
    ) -> Result<Principal, AuthError> {
        let principal = self.check(auth, user, password.expose());
        let name = auth.user(user).map(|_| user);
        let client = Client { name, source: job.request_id.source };
        let Some(principal) = principal else {
            self.audit.login_failed(client);
            self.note_failure(job, user);
            return Err(AuthError::LoginFailed);
        };

        self.audit.logged_in(client);
        Ok(principal)
    }

    /// Slows down further logins from the job's address, and warns the operator.
    fn note_failure(&mut self, job: &PasswordJob, user: &str) {
        let now = self.clock.now();
        self.queue.fail(job.address().map(source), user, now);

        if now >= self.next_warning_at {
            self.next_warning_at = now + WARNING_PAUSE;
            let from = job.address().map_or("another node".to_owned(), |it| it.to_string());
            warn!("a login from {from} failed; further failures are not logged for a minute");
        }
    }

    /// Returns the user if the password is correct.
    ///
    /// Runs only when the throttle allows it. If a remembered password were accepted sooner, the
    /// lack of a quick response would reveal a wrong guess at no cost.
    fn check(&mut self, auth: &Auth, user: &str, password: &str) -> Option<Principal> {
        let known = auth.user(user).and_then(|(principal, hash)| Some((principal, hash?.expose())));
        let (principal, hash) = known.unwrap_or((Principal::Invalid, DECOY));

        let proof = mac(&self.key, hash.as_bytes()).chain_update(password).finalize().into_bytes();
        if self.accepted.get(&principal).is_some_and(|accepted| *accepted == *proof) {
            return Some(principal);
        }
        let is_right = self.timed(|| bcrypt::verify(password, hash).unwrap_or(false));
        if !is_right || known.is_none() || !(1..=MAX_PASSWORD_BYTES).contains(&password.len()) {
            return None;
        }

        self.accepted.retain(|principal, _| auth.name_of(*principal).is_some());
        self.accepted.insert(principal, proof.into());
        Some(principal)
    }

    /// Runs `work`, and delays the next job by as long as that took.
    fn timed<T>(&mut self, work: impl FnOnce() -> T) -> T {
        let started = self.clock.now();
        let result = work();
        let now = self.clock.now();
        self.rests_until = now + now.since(started);
        result
    }
}

/// Returns the bcrypt hash of a password, in the form that etcd writes.
pub fn hash(password: &Secret) -> Result<Secret, RpcError> {
    if password.expose().len() > MAX_PASSWORD_BYTES {
        return Err(AuthError::PasswordTooLong.into());
    }

    match bcrypt::hash_with_result(password.expose(), COST) {
        Ok(parts) => Ok(parts.format_for_version(bcrypt::Version::TwoA).into()),
        Err(error) => {
            Err(RpcError::Internal { reason: format!("cannot hash a password: {error}") })
        }
    }
}
