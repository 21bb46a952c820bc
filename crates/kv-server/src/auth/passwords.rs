//! [`Passwords`]: the thread that checks and hashes passwords.
//!
//! bcrypt takes tens of milliseconds on purpose, so no thread that serves requests may run it. This
//! one uses at most half of a processor: after each hash it sleeps for as long as the hash took.

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, TrySendError, bounded};
use hmac::Mac;
use kv_proto::auth::{AuthError, AuthReply, MAX_PASSWORD_BYTES, Secret};
use kv_proto::{AdminReply, Header, Principal, RpcError, RpcReply};
use kv_store::Auth;
use log::warn;
use pacing::LogThrottle;
use raft_node::Clock;

use super::throttle::{Throttle, source};
use super::{Tokens, mac, random_key};
use crate::audit::Client;
use crate::clients::{Replies, Reply};
use crate::replica::{Deadline, RequestId, read_error};

/// etcd's default. Its snapshots carry the hashes in both directions.
const COST: u32 = 10;

/// Compared against if there is no hash, so that the time does not reveal which users exist.
const DECOY: &str = "$2a$10$KE7/iXwB0m5TMcLf1EQtU.wA6UsmX.Eu7zdZTl3SM7vyCnwxqOAUq";

/// The maximum number of jobs that arrive during one hash.
const MAX_ARRIVALS: usize = 4096;

/// The minimum time between two warnings about failed logins.
const WARNING_PAUSE: Duration = Duration::from_mins(1);

/// A request that needs bcrypt.
#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) request_id: RequestId,
    pub(crate) header: Header,
    pub(crate) deadline: Deadline,
    pub(crate) task: Task,
}

impl Job {
    fn address(&self) -> Option<IpAddr> {
        self.request_id.source.address().map(|address| address.ip())
    }
}

#[derive(Debug)]
pub(crate) enum Task {
    Login { auth: Arc<Auth>, user: String, password: Secret },
    Hash(Secret),
}

/// A handle to the thread, which ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Passwords {
    jobs: Sender<Job>,
    replies: Replies,
}

impl Passwords {
    pub(crate) fn start(replies: Replies, clock: Clock) -> io::Result<Self> {
        let (jobs, arrivals) = bounded(MAX_ARRIVALS);
        let worker = Worker {
            queue: Throttle::new(),
            replies: replies.clone(),
            clock,
            key: random_key()?,
            accepted: HashMap::new(),
            rest: Duration::ZERO,
            warnings: LogThrottle::new(WARNING_PAUSE),
        };
        thread::Builder::new().name("passwords".into()).spawn(move || worker.run(&arrivals))?;
        Ok(Self { jobs, replies })
    }

    /// Queues a job, or rejects it as busy.
    pub(crate) fn submit(&self, job: Job) {
        if let Err(TrySendError::Full(job) | TrySendError::Disconnected(job)) =
            self.jobs.try_send(job)
        {
            respond(&self.replies, &job, Err(RpcError::Busy));
        }
    }
}

struct Worker {
    queue: Throttle<Job>,
    replies: Replies,
    clock: Clock,
    /// Keeps `accepted` from being a table of fast hashes. It never leaves the process.
    key: Secret,
    /// The last accepted password of each user, as a keyed hash of it and of its bcrypt hash.
    /// etcd's Go client logs in for every stream that it opens.
    accepted: HashMap<Principal, [u8; 32]>,
    /// How long to sleep after the last job.
    rest: Duration,
    warnings: LogThrottle,
}

impl Worker {
    fn run(mut self, arrivals: &Receiver<Job>) {
        loop {
            let arrived = match self.queue.next_due(Instant::now()) {
                Some(due_at) => arrivals.recv_deadline(due_at),
                None => arrivals.recv().map_err(RecvTimeoutError::from),
            };
            if matches!(arrived, Err(RecvTimeoutError::Disconnected)) {
                return;
            }
            for job in arrived.into_iter().chain(arrivals.try_iter().take(MAX_ARRIVALS)) {
                let name =
                    if let Task::Login { user, .. } = &job.task { user } else { "" }.to_owned();
                if let Err(job) = self.queue.push(job.address().map(source), &name, job) {
                    respond(&self.replies, &job, Err(RpcError::Busy));
                }
            }
            if let Some(job) = self.queue.pop(Instant::now()) {
                let result = self.execute(&job);
                respond(&self.replies, &job, result);
                thread::sleep(std::mem::take(&mut self.rest));
            }
        }
    }

    fn execute(&mut self, job: &Job) -> Result<AuthReply, RpcError> {
        job.deadline.check(self.clock.now()).map_err(|why| read_error(&why))?;
        let (auth, user, password) = match &job.task {
            Task::Hash(password) => return self.timed(|| hash(password)).map(AuthReply::Hash),
            Task::Login { auth, user, password } => (auth, user, password),
        };
        let principal = self.check(auth, user, password.expose());
        let name = auth.user(user).map(|_| &**user);
        self.replies
            .audit
            .login(Client { name, source: job.request_id.source }, principal.is_some());
        let Some(principal) = principal else {
            self.queue.fail(job.address().map(source), user, Instant::now());
            if self.warnings.is_due((), Instant::now()) {
                let from = job.address().map_or("another node".to_owned(), |it| it.to_string());
                warn!("a login from {from} failed; further failures are not logged for a minute");
            }
            return Err(AuthError::LoginFailed.into());
        };
        let token = Tokens::issue(auth, principal, Tokens::now()).ok_or(RpcError::NoLeader)?;
        Ok(AuthReply::LoggedIn { principal, token })
    }

    /// Runs only when the throttle allows it. If a remembered password were accepted sooner, the
    /// lack of a quick answer would reveal a wrong guess at no cost.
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

    fn timed<T>(&mut self, work: impl FnOnce() -> T) -> T {
        let started = Instant::now();
        let result = work();
        self.rest = started.elapsed();
        result
    }
}

/// Returns the bcrypt hash of a password, in the form that etcd writes.
pub(crate) fn hash(password: &Secret) -> Result<Secret, RpcError> {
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

fn respond(replies: &Replies, job: &Job, result: Result<AuthReply, RpcError>) {
    let result = result.map(|it| (job.header, RpcReply::Admin(Box::new(AdminReply::Auth(it)))));
    replies.send(vec![Reply { request_id: job.request_id, result }]);
}
