//! [`Writer`]: sends the steps of one process to a standby, and keeps its position.

use std::time::{Duration, Instant};

use kv_client::kv_proto::standby::{Standby, StandbyCommand, StandbyStatus, Step};
use kv_client::kv_proto::{ExitCode, Outcome, RpcError};
use kv_client::{Client, Credentials};

use crate::error::{Error, Result};
use crate::etcd::Access;

/// How often a command is sent while its outcome is unknown. A duplicate changes nothing.
const MAX_ATTEMPTS: usize = 3;

/// Only [`refresh`](Self::refresh) adopts a position that another process has reached. So a writer
/// that was overtaken fails until its owner has looked at the standby again.
#[derive(Debug)]
pub struct Writer {
    client: Client,
    /// A client with the other login. Mirroring the users can make either login the valid one.
    spare: Option<Client>,
    first_id: u64,
    /// Rises after a failure, so that a delayed command is not mistaken for its successor.
    id: u64,
    status: StandbyStatus,
    position: u64,
    revision: u64,
    is_copying: bool,
    term: u64,
    sent_at: Instant,
}

impl Writer {
    /// Reads the status of the cluster, which need not be a standby yet.
    pub fn new(client: &Client, access: &Access) -> Result<Self> {
        let spare = access.login.clone().map(|(name, password)| {
            let mut config = client.config();
            config.credentials = Some(Credentials::password(name, password));
            Client::with_config(client.endpoints().all(), config)
        });
        let random = getrandom::u64()
            .map_err(|why| Error::other(format!("cannot get a random number: {why}")))?;
        // The highest bit stays free, so that the ID cannot overflow.
        let id = random >> 1;

        let mut writer = Self {
            client: duplicate(client)?,
            spare: spare.transpose()?,
            first_id: id,
            id,
            status: StandbyStatus::default(),
            position: 0,
            revision: 0,
            is_copying: false,
            term: 0,
            sent_at: Instant::now(),
        };
        writer.refresh()?;
        Ok(writer)
    }

    /// Reads the status, and adopts the current position.
    pub fn refresh(&mut self) -> Result<()> {
        let answer = self.call(Client::standby)?;
        self.adopt(answer.reply, answer.header.revision.get());
        Ok(())
    }

    fn adopt(&mut self, status: StandbyStatus, revision: u64) {
        self.status = status;
        self.revision = revision;
        self.position = self.state().map_or(0, |state| state.position);
        self.is_copying = self.state().is_none_or(|state| state.is_copying);
    }

    /// Returns the state at the last refresh.
    pub fn state(&self) -> Option<&Standby> {
        self.status.standby.as_ref()
    }

    /// Returns the standby's clock at the last refresh.
    pub fn unix_millis(&self) -> u64 {
        self.status.unix_millis
    }

    pub fn position(&self) -> u64 {
        self.position
    }

    pub fn revision(&self) -> u64 {
        self.revision
    }

    pub fn is_copying(&self) -> bool {
        self.is_copying
    }

    /// Returns the standby's Raft term at the last step.
    pub(crate) fn term(&self) -> u64 {
        self.term
    }

    /// Returns the client whose login has worked last.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the cluster ID that the standby reports to etcd's clients.
    pub(crate) fn etcd_cluster_id(&mut self) -> Result<u64> {
        let own_id = self.call(Client::standby)?.header.cluster_id;
        Ok(own_id ^ self.client.timeline().unwrap_or_default())
    }

    /// Returns whether this writer had sent the last command, at the last refresh.
    pub(crate) fn has_written_last(&self) -> bool {
        self.state().is_some_and(|state| (self.first_id..=self.id).contains(&state.writer))
    }

    pub(crate) fn silence(&self) -> Duration {
        self.sent_at.elapsed()
    }

    /// Makes a request, with the other login if the standby rejects the current one.
    pub fn call<T>(
        &mut self,
        mut request: impl FnMut(&mut Client) -> Result<T, kv_client::Error>,
    ) -> Result<T> {
        let mut result = request(&mut self.client);
        if result.as_ref().is_err_and(is_denial) {
            // The connection may be older than the users, and so have skipped its login.
            self.client = duplicate(&self.client)?;
            result = request(&mut self.client);
        }

        if let Some(spare) = &self.spare
            && result.as_ref().is_err_and(is_denial)
        {
            let mut other = duplicate(spare)?;
            let other_result = request(&mut other);
            if !other_result.as_ref().is_err_and(is_denial) {
                self.spare = Some(std::mem::replace(&mut self.client, other));
                result = other_result;
            }
        }
        Ok(result?)
    }

    pub fn send(&mut self, step: Step) -> Result<()> {
        self.send_with(step, &[])
    }

    pub(crate) fn send_with(&mut self, step: Step, changes: &[u8]) -> Result<()> {
        let command = StandbyCommand::new(self.position, self.id, step).with_changes(changes);
        let result = self.execute(&command);

        self.sent_at = Instant::now();
        self.id += u64::from(result.is_err());
        result
    }

    fn execute(&mut self, command: &StandbyCommand) -> Result<()> {
        let interrupts = matches!(command.step, Step::Switch | Step::Cancel);

        let mut attempts = 1;
        let answer = loop {
            match self.call(|client| client.change_standby(command.clone())) {
                Err(Error::Standby(error)) if error.rpc_error() == Some(RpcError::StandbyMoved) => {
                    return self.confirm();
                }
                Err(Error::Standby(error)) if is_unknown(&error) && attempts < MAX_ATTEMPTS => {
                    attempts += 1;
                }
                result => break result?,
            }
        };
        if interrupts {
            return self.confirm();
        }

        self.position += 1;
        self.term = answer.header.term;
        self.revision = answer.header.revision.get();
        if let Step::Copy { is_last, .. } = command.step {
            self.is_copying = !is_last;
        }
        Ok(())
    }

    /// Succeeds if the command in flight is the last one that the standby has applied.
    fn confirm(&mut self) -> Result<()> {
        let answer = self.call(Client::standby)?;
        let is_own = |state: &Standby| state.writer == self.id && state.position > self.position;
        if !answer.reply.standby.as_ref().is_some_and(is_own) {
            return Err(Error::Moved);
        }

        self.adopt(answer.reply, answer.header.revision.get());
        Ok(())
    }
}

/// Returns a client of the same cluster that opens its own connection.
pub(crate) fn duplicate(client: &Client) -> Result<Client> {
    Ok(Client::with_config(client.endpoints().all(), client.config())?)
}

pub(crate) fn is_denial(error: &kv_client::Error) -> bool {
    error.exit_code() == ExitCode::NotPermitted
}

fn is_unknown(error: &kv_client::Error) -> bool {
    error.outcome() == Outcome::Unknown
}
