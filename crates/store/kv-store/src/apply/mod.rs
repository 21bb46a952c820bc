//! Applies commands: what each of them does to the store.
//!
//! `execute` checks a command again, although its proposer has checked it: a replica must not
//! depend on that. `kv` has puts and deletes; `transaction`, `compact`, `import`, `cluster`,
//! `auth`, `keyring`, `alarms`, `memory`, `quota` and `standby` have the other commands. `lease`
//! has the leases, and the ticks that expire them; `identified` applies a write once, however often
//! it is retried.
//! Every change of a key goes through `Store::change`, and every change of the clock, the leases
//! and the outcomes through `Store::change_table`.

mod alarms;
mod auth;
mod cluster;
mod compact;
mod identified;
mod import;
mod keyring;
mod kv;
mod lease;
mod lease_owners;
mod memory;
mod overlay;
mod quota;
mod standby;
mod transaction;

use kv_proto::{
    Command, LeaseCommand, Limits, LogCommand, LogCommandError, Part, Principal, RpcError,
    RpcReply, Write, WriteId,
};

use crate::error::{Failure, StoreError};
use crate::store::Store;

pub use alarms::AlarmClearing;
pub(crate) use alarms::{history_share, less_margin};
pub use identified::without_pairs;
pub use lease::LeaseCounts;
pub(crate) use transaction::first_key_of_transaction;

impl Store {
    #[inline]
    fn command_limits(&self) -> Limits {
        self.rules().command_limits(self.replicated.limits)
    }

    /// Executes a command, or changes nothing and returns the reason. `admitted` gets the identity
    /// of a write whose outcome is to be kept.
    pub(crate) fn execute(
        &mut self,
        command: &[u8],
        admitted: &mut Option<WriteId>,
    ) -> Result<RpcReply, Failure> {
        let hint = self.local.key_hints.next();
        let (principal, unwrapped) = Principal::split(command);
        let limits = self.command_limits();
        let limit_bytes = limits.max_request_bytes;
        if unwrapped.len() > limit_bytes as usize {
            return Err(too_large(Part::Request, unwrapped.len(), limit_bytes).into());
        }

        let command = LogCommand::decode(command);
        if let Ok(command) = &command
            && (self.replicated.auth.is_enabled()
                || matches!(command, LogCommand::Cluster(_))
                    && self.rules().always_authorizes_cluster_commands())
        {
            self.authorize_command(principal, command)?;
        }

        // This rejection must not become the outcome of a write ID, whose retry may succeed.
        if self.is_closed_standby()
            && let Ok(command) = &command
        {
            self.check_closed_standby(command)?;
        }

        let write = match command {
            Ok(LogCommand::Write(write)) => write,
            Ok(LogCommand::Identified(identity, write)) => {
                self.admit(&identity, &write)?;
                self.claim(principal, &identity);
                *admitted = Some(identity);
                write
            }
            Ok(LogCommand::Outcome(identity)) => return self.settle(principal, &identity),
            Ok(LogCommand::Cluster(command)) => {
                return self.command_cluster(command).map(|()| RpcReply::Applied);
            }
            Err(LogCommandError::Refused(error)) => return Err(error.into()),
            // To skip an unknown command would make this replica differ from those that know it.
            Err(LogCommandError::NeedsLevel(level)) => {
                return Err(StoreError::NeedsLevel(level).into());
            }
            Err(_) => {
                return Err(RpcError::malformed("a command of an unknown kind").into());
            }
        };

        match admitted {
            Some(_) => write.validate(&limits.for_long_writes())?,
            None => write.validate(&limits)?,
        }

        let is_allowed_during_import = match &write {
            Write::Import(_) => true,
            Write::Lease(command) => !matches!(command, LeaseCommand::Revoke { .. }),
            _ => false,
        };
        if self.replicated.cluster.is_importing && !is_allowed_during_import {
            return Err(RpcError::Importing.into());
        }
        if !self.replicated.alarms.is_empty() {
            self.check_alarms(&write)?;
        }

        Ok(match write {
            Write::Command(Command::Put(put)) => RpcReply::Put(self.put(&put, hint)?),
            Write::Command(Command::Delete(delete)) => RpcReply::Delete(self.delete(&delete)?),
            Write::Command(Command::Compact(compact)) => RpcReply::Compact(self.compact(compact)?),
            Write::Import(import) => self.import(&import).map(|()| RpcReply::Applied)?,
            Write::Transaction(txn) => RpcReply::Transaction(self.transaction(&txn, hint)?),
            Write::Lease(command) => RpcReply::Lease(self.change_leases(principal, &command)?),
        })
    }
}

fn too_large(part: Part, size_bytes: usize, limit_bytes: u32) -> RpcError {
    RpcError::TooLarge { part, size_bytes: size_bytes as u64, limit_bytes: u64::from(limit_bytes) }
}
