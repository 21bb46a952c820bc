//! Changes of users and roles, and the rules for write IDs while authentication is enabled.

use std::sync::Arc;

use kv_proto::auth::{AuthCommand, AuthError, Secret};
use kv_proto::keyring::Keyring;
use kv_proto::standby::SourceAuth;
use kv_proto::{
    KeyValue, LogCommand, OperationReply, Principal, RpcError, RpcReply, TransactionReply, WriteId,
};

use super::identified::without_pairs;
use crate::auth::{Auth, Certificates, MirroredNames, Need, Table};
use crate::error::Failure;
use crate::store::Store;
use crate::tables::outcomes::Known;
use crate::tables::timed::TableChange;
use crate::tables::{AUTH, CERTIFICATES, KEYRING, MIRRORED_NAMES, TOKEN_KEY};

/// The maximum size of the table. Every commit of the state file writes all of it.
const MAX_TABLE_BYTES: usize = 512 << 10;

impl Store {
    pub fn auth(&self) -> &Arc<Auth> {
        &self.replicated.auth
    }

    /// Decodes the users and roles from the tables. Returns `None` if they are invalid.
    pub(crate) fn load_auth(&mut self) -> Option<()> {
        let key = str::from_utf8(self.tables.get(TOKEN_KEY)).ok()?;
        let key = (!key.is_empty()).then(|| Secret::from(key));
        let keyring = Keyring::decode(self.tables.get(KEYRING))?;
        let certificates = Certificates::decode(self.tables.get(CERTIFICATES))?;
        let table = Table::decode(self.tables.get(AUTH))?;

        self.replicated.auth = Arc::new(Auth::new(table, key, keyring, certificates));
        // Publish within the entry, so that a watch sees the change before any later event.
        self.local.shared_auth.set(Arc::clone(&self.replicated.auth));
        Some(())
    }

    pub(super) fn change_auth(&mut self, command: &AuthCommand) -> Result<(), RpcError> {
        if let AuthCommand::Keyring(change) = command {
            return self.change_keyring(change);
        }
        if self.rules().rejects_ineffective_auth_changes() {
            self.replicated.auth.check_effect(command)?;
        }

        let mut table = self.replicated.auth.table().after(command)?;
        let mut key = self.replicated.auth.token_key().filter(|_| table.is_enabled).cloned();
        if let AuthCommand::ProvideTokenKey(provided) = command
            && table.is_enabled
            && key.is_none()
        {
            key = Some(provided.clone());
            table.changes += 1;
        }
        if table == *self.replicated.auth.table() {
            return Ok(());
        }

        let bytes = table.encode();
        // Only additions are limited: counters grow too, and must not block other commands.
        let adds = matches!(
            command,
            AuthCommand::AddUser { .. }
                | AuthCommand::AddRole { .. }
                | AuthCommand::GrantRole { .. }
                | AuthCommand::GrantPermission { .. }
                | AuthCommand::GrantPrivilege { .. }
        );
        if adds && bytes.len() > MAX_TABLE_BYTES {
            return Err(AuthError::TooMany.into());
        }

        self.replicated.digest.bytes(&bytes);
        self.set_table(AUTH, bytes);
        self.set_table(TOKEN_KEY, key.unwrap_or_default().expose().into());
        self.load_auth();
        Ok(())
    }

    /// Replaces the users and roles that a standby has from its source.
    pub(super) fn mirror_auth(
        &mut self,
        commands: &[AuthCommand],
        source: SourceAuth,
    ) -> Result<(), RpcError> {
        let mut names = MirroredNames::decode(self.tables.get(MIRRORED_NAMES));
        let table = self.replicated.auth.mirroring(commands, source, &mut names)?;

        let bytes = table.encode();
        if bytes.len() > MAX_TABLE_BYTES {
            return Err(AuthError::TooMany.into());
        }

        self.replicated.digest.bytes(&bytes);
        self.set_table(AUTH, bytes);
        self.set_table(MIRRORED_NAMES, names.encode());
        self.load_auth();
        Ok(())
    }

    /// Raises the revision of the users and roles, as part of the current entry.
    pub(crate) fn raise_auth_revision(&mut self, minimum: u64) {
        let mut table = self.replicated.auth.table().clone();
        if table.revision >= minimum {
            return;
        }
        table.revision = minimum;

        let bytes = table.encode();
        self.replicated.digest.bytes(&bytes);
        self.set_table(AUTH, bytes);
        self.load_auth();
    }

    /// Decides whether a command may run. A denial is not recorded as the outcome of a write ID: a
    /// client that may have a duplicate in flight must query the outcome before trusting a denial.
    #[inline(never)]
    pub(super) fn authorize_command(
        &mut self,
        principal: Principal,
        command: &LogCommand<'_>,
    ) -> Result<(), Failure> {
        let (LogCommand::Identified(id, _) | LogCommand::Outcome(id)) = command else {
            return Ok(self.authorize(principal, Need::Command(command))?);
        };

        // A write ID reads, erases and blocks the outcomes of its whole client number.
        let owner = self.replicated.timed.outcomes.owner(id.client);
        if owner.is_some_and(|owner| Some(owner) != principal.user_id()) {
            self.authorize(principal, Need::AnyUser)?;
            return Err(RpcError::NotPermitted.into());
        }

        // Look up the outcome before the permissions: an applied write must never look denied.
        if let Known::Outcome(outcome) =
            self.replicated.timed.outcomes.find(id, self.replicated.timed.now)
        {
            let mut first = self.recorded(outcome);
            if first.result.as_ref().is_ok_and(|reply| !self.may_see(principal, reply)) {
                first.result = Ok(RpcReply::Outcome(without_pairs(&first.result)));
            }
            return Err(Failure::Duplicate(first.into()));
        }

        self.authorize(principal, Need::Command(command))?;
        self.check_share(principal)
    }

    /// Keeps one user from filling the table of outcomes, which would stop everyone's writes.
    fn check_share(&mut self, principal: Principal) -> Result<(), Failure> {
        let Some(user) = principal.user_id() else { return Ok(()) };
        if self.replicated.timed.outcomes.has_share(user)
            || self.authorize(principal, Need::Root).is_ok()
        {
            return Ok(());
        }

        if let Some(until) = self.replicated.timed.outcomes.expired(self.replicated.timed.now) {
            self.forget_outcomes(until);
        }
        if self.replicated.timed.outcomes.has_share(user) {
            Ok(())
        } else {
            Err(RpcError::Busy.into())
        }
    }

    /// Assigns a client number to the first user that writes with it. The caller has checked that
    /// the outcome table has space.
    #[inline]
    pub(super) fn claim(&mut self, principal: Principal, id: &WriteId) {
        if let Some(user) = principal.user_id()
            && self.replicated.auth.is_enabled()
            && self.replicated.timed.outcomes.owner(id.client).is_none()
        {
            let WriteId { client, lowest_unanswered, until_millis: until, .. } = *id;
            self.change_table(TableChange::Client { client, lowest_unanswered, until });
            self.change_table(TableChange::Owner { client, user });
        }
    }

    /// Returns whether `principal` may read every key-value pair in `reply`.
    fn may_see(&self, principal: Principal, reply: &RpcReply) -> bool {
        let readable =
            |pair: &KeyValue| self.authorize(principal, Need::Read(&pair.key, b"")).is_ok();
        match reply {
            RpcReply::Put(put) => put.prev.iter().all(readable),
            RpcReply::Delete(delete) => delete.prev.iter().all(readable),
            RpcReply::Transaction(transaction) => all_pairs(transaction, &readable),
            _ => true,
        }
    }
}

/// Returns whether a predicate holds for every pair in the reply, including nested transactions.
fn all_pairs(transaction: &TransactionReply, holds: &impl Fn(&KeyValue) -> bool) -> bool {
    transaction.replies.iter().all(|reply| match reply {
        OperationReply::Put(put) => put.prev.iter().all(holds),
        OperationReply::Delete(delete) => delete.prev.iter().all(holds),
        OperationReply::Range(range) => range.kvs.iter().all(holds),
        OperationReply::Transaction(nested) => all_pairs(nested, holds),
        _ => false,
    })
}
