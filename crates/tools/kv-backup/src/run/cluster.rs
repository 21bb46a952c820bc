//! [`Cluster`]: the members of the cluster that is archived, and connections to them.
//!
//! A *timeline* is an ID that tells separately created clusters apart, even with the same members.
//!
//! After a restore, the archiver follows the new cluster as soon as that serves most endpoints.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kv_client::kv_proto::auth::{AuthCall, AuthReply};
use kv_client::kv_proto::log_feed::{LogCall, LogReply};
use kv_client::kv_proto::{AdminReply, ExitCode, Header, Rpc, RpcReply, Setting, SettingsChange};
use kv_client::{Client, Config, Connection, ConnectionError, Credentials, Deadline};
use kv_connect::{ConnectArgs, logins};
use log::{info, warn};

use super::endpoints_file;
use super::login::Login;
use crate::failure::Failure;

/// A member that does not respond must not delay the others for long.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// A handle to the cluster. Clones share what is known about the members.
#[derive(Clone, Debug)]
pub(super) struct Cluster {
    /// The endpoints that the operator has named.
    given: Vec<String>,
    /// The file in a directory of credentials that has named them.
    endpoints_file: Option<PathBuf>,
    login: Arc<Login>,
    known: Arc<Mutex<Known>>,
    /// How many of the best addresses this handle tries last.
    skipped: usize,
}

#[derive(Clone, Debug, Default)]
struct Known {
    timeline: Option<u64>,
    /// Whether the cluster has been told to expect a backup.
    is_announced: bool,
    /// The client addresses, with that of the leader last: reading costs a follower least.
    members: Vec<String>,
}

impl Cluster {
    pub(super) fn new(args: ConnectArgs) -> Result<Self, String> {
        let given = args.endpoints()?;
        Ok(Self {
            given,
            endpoints_file: args.endpoints_file.clone(),
            login: Login::new(args, CONNECT_TIMEOUT)?.into(),
            known: Arc::default(),
            skipped: 0,
        })
    }

    /// Finds the cluster, and returns its timeline.
    pub(super) fn discover(&self) -> Result<u64, Failure> {
        let previous = self.known().timeline;
        let timeline = match previous {
            Some(timeline) if !self.is_replaced() => timeline,
            _ => self.timeline_of_given()?,
        };
        if previous != Some(timeline) {
            *self.known() = Known { timeline: Some(timeline), ..Known::default() };
        }

        self.first(|address| self.learn_members(address, &mut self.connect(address)?))?;
        self.check_service()?;
        Ok(timeline)
    }

    /// Tells the discovered cluster to expect a backup.
    pub(super) fn announce(&self) -> Result<(), Failure> {
        if !self.known().is_announced {
            self.announce_backup()?;
            self.known().is_announced = true;
        }
        Ok(())
    }

    /// Returns true if the discovered cluster has TLS or users, or is expected to get users.
    pub(super) fn is_protected(&self) -> Result<bool, Failure> {
        // With a login, the session would outlast the enabling of authentication, unchecked.
        if self.login.has_tls_or_user() {
            return Ok(true);
        }

        let users =
            self.first(|address| self.client(address)?.users().map_err(|it| of_client(&it)));
        Ok(!users?.is_empty())
    }

    /// Returns true if the endpoints now belong to another cluster, as after a restore, and the
    /// previous cluster does not serve. A leftover node of that cluster has no quorum.
    pub(super) fn is_replaced(&self) -> bool {
        let own = self.known().timeline;
        self.timeline_of_given().is_ok_and(|timeline| Some(timeline) != own)
            && self.check_service().is_err()
    }

    fn check_service(&self) -> Result<(), Failure> {
        self.first(|address| {
            let mut connection = self.connect(address)?;
            self.read(address, &mut connection, LogCall::default()).map(drop)
        })
    }

    /// Returns the timeline of all endpoints that respond, or else that of their majority.
    fn timeline_of_given(&self) -> Result<u64, Failure> {
        let mut counts = BTreeMap::<u64, usize>::new();
        let mut failure = None;
        for address in &self.given {
            match self.greet(address).map(|it| it.timeline()) {
                Ok(Some(timeline)) => *counts.entry(timeline).or_default() += 1,
                Ok(None) => {
                    failure = Some(Failure::unavailable(format!(
                        "{address} has no timeline yet: the cluster is starting"
                    )));
                }
                Err(why) => failure = failure.or(Some(why)),
            }
        }

        let is_clear = |count: usize| counts.len() == 1 || 2 * count > self.given.len();
        match (counts.iter().find(|(_, count)| is_clear(**count)), failure) {
            (Some((timeline, _)), _) => Ok(*timeline),
            (None, Some(failure)) if counts.is_empty() => Err(failure),
            _ => Err(Failure::unavailable(
                "the endpoints belong to different clusters: see 'kv-cli status'",
            )),
        }
    }

    /// Sets `backup-max-age`, unless an operator has. The nodes then expect reports.
    fn announce_backup(&self) -> Result<(), Failure> {
        self.first(|address| {
            let mut client = self.client(address)?;
            let [set, _] = client.settings().map_err(|it| of_client(&it))?.reply;

            if set.get(Setting::BackupMaxAge) == Some(0) {
                warn!(
                    "backup-max-age is 0, so the cluster neither monitors this backup nor retains \
                     its log for it: run 'kv-cli config set backup-max-age 10m'"
                );
            } else if set.get(Setting::BackupMaxAge).is_none() {
                let change = SettingsChange::expecting_backup();
                client.change_settings(change).map_err(|it| of_client(&it))?;
                let age = Duration::from_millis(SettingsChange::BACKUP_MAX_AGE_MILLIS);
                let age = units::duration_text(age);
                info!("set backup-max-age to {age}: the cluster reports an older backup as stale");
            }
            Ok(())
        })
    }

    /// Returns the addresses to try, the best first.
    pub(super) fn addresses(&self) -> Vec<String> {
        let mut addresses = self.known().members.clone();
        let others: Vec<_> = self.given.iter().filter(|it| !addresses.contains(it)).collect();
        addresses.extend(others.into_iter().cloned());

        let first = self.skipped % addresses.len().max(1);
        addresses.rotate_left(first);
        addresses
    }

    /// Returns false if the node has left the cluster, or the archiver follows another cluster now.
    pub(super) fn includes(&self, address: &str, connection: &Connection) -> bool {
        let timeline = self.known().timeline;
        connection.timeline() == timeline && self.addresses().iter().any(|it| it == address)
    }

    /// Tries the addresses in order, and returns the first success. A denial ends the search.
    pub(super) fn first<T>(
        &self,
        mut attempt: impl FnMut(&str) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut failures = Vec::new();
        for address in self.addresses() {
            match attempt(&address) {
                Ok(result) => return Ok(result),
                // Each failed login would count against this machine.
                Err(failure) if failure.code == ExitCode::NotPermitted => return Err(failure),
                Err(failure) => failures.push(failure.text),
            }
        }
        Err(Failure::unavailable(failures.join("; ")))
    }

    /// Returns a handle that prefers the members after the first `count`.
    pub(super) fn skipping(&self, count: usize) -> Self {
        Self { skipped: count, ..self.clone() }
    }

    /// Returns a client that begins at this member.
    pub(super) fn client(&self, address: &str) -> Result<Client, Failure> {
        self.connect(address)?;
        Client::with_config([address], self.login.config()).map_err(|it| of_client(&it))
    }

    pub(super) fn read(
        &self,
        address: &str,
        connection: &mut Connection,
        call: LogCall,
    ) -> Result<(Header, LogReply), Failure> {
        match self.call(address, connection, Rpc::Log(Box::new(call)))? {
            (header, RpcReply::Log(reply)) => Ok((header, *reply)),
            _ => Err(Failure::unavailable(format!("{address} sent an unexpected reply"))),
        }
    }

    pub(super) fn learn_members(
        &self,
        address: &str,
        connection: &mut Connection,
    ) -> Result<(), Failure> {
        if let (_, RpcReply::Status(mut status)) = self.call(address, connection, Rpc::Status)? {
            status.members.sort_by_key(|it| Some(it.id) == status.node.leader);
            let members = status.members.into_iter().filter_map(|it| it.client_address);

            let mut known = self.known();
            // A node without a leader may not know the addresses of the others.
            let is_informed = status.node.leader.is_some() || known.members.is_empty();
            if is_informed && connection.timeline() == known.timeline {
                let before = std::mem::replace(&mut known.members, members.collect());
                // Only the members of a node with a leader are current.
                if let Some(file) = &self.endpoints_file
                    && status.node.leader.is_some()
                    && before != known.members
                {
                    endpoints_file::follow(file, &before, &known.members);
                }
            }
        }
        Ok(())
    }

    /// Keeps a saved login alive, as each command of `kv-cli` does.
    pub(super) fn renew_login(&self, address: &str, connection: &mut Connection) {
        let Some(old) = self.login.saved_token(connection.timeline()) else { return };
        let call = Rpc::Auth(Box::new(AuthCall::Login(Credentials::Token(old.clone()))));

        // The login fails while authentication is disabled. Any other cause of a failure also
        // fails the next report, so the error is ignored here.
        if let Ok((_, RpcReply::Admin(reply))) = self.call(address, connection, call)
            && let AdminReply::Auth(AuthReply::LoggedIn { token, .. }) = *reply
            && token != old
        {
            logins::renew(&old, &token);
        }
    }

    fn call(
        &self,
        address: &str,
        connection: &mut Connection,
        call: Rpc<'_>,
    ) -> Result<(Header, RpcReply), Failure> {
        let result = connection.call(call, &Deadline::after(self.login.timeout()));
        result.map(|it| (it.header, it.reply)).map_err(|it| of_connection(address, &it))
    }

    pub(super) fn connect(&self, address: &str) -> Result<Connection, Failure> {
        let check = |connection: Connection| match connection.timeline() {
            timeline if timeline == self.known().timeline => Ok(connection),
            None => {
                Err(Failure::unavailable(format!("{address} is starting, or has no state yet")))
            }
            _ => Err(Failure::unavailable(format!("{address} does not have this cluster's state"))),
        };

        // An address that a member has given up may belong to anyone, who must get no password.
        let anonymous = check(self.greet(address)?)?;
        self.login.attempt(|config| match config.credentials {
            Some(_) => check(open(address, config)?),
            None => Ok(anonymous),
        })
    }

    /// Connects without logging in.
    fn greet(&self, address: &str) -> Result<Connection, Failure> {
        open(address, &self.login.anonymous())
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn open(address: &str, config: &Config) -> Result<Connection, Failure> {
    Connection::open_with(address, config, &Deadline::after(config.timeout))
        .map_err(|it| of_connection(address, &it))
}

fn of_connection(address: &str, error: &ConnectionError) -> Failure {
    match error {
        ConnectionError::Refused(error) if ExitCode::of(error) == ExitCode::NotPermitted => {
            denied(&format!("{address}: {error}"))
        }
        error => Failure::unavailable(format!("{address}: {error}")),
    }
}

pub(super) fn of_client(error: &kv_client::Error) -> Failure {
    match error.exit_code() {
        ExitCode::NotPermitted => denied(&error.to_string()),
        _ => Failure::unavailable(error.to_string()),
    }
}

fn denied(why: &str) -> Failure {
    let remedy = "check the credentials: an archiver needs a role with the privilege backup";
    Failure::new(ExitCode::NotPermitted, format!("{why}; {remedy}"))
}
