//! The commands of [quotas by prefix](crate::quotas), and what a full prefix rejects.

use std::collections::BTreeMap;
use std::sync::Arc;

use kv_proto::quota::{Fullness, MAX_CHILDREN, PrefixState, QuotaCommand, QuotaUnit};
use kv_proto::span::Span;
use kv_proto::{Command, LeaseCommand, LogCommand, Principal, RpcError, Write, prefix_end};

use crate::mvcc::index::pair_size_bytes;
use crate::mvcc::live_key::LiveKey;
use crate::quotas::{MAX_CLOSED, SMALL_STEP_BYTES, Scope};
use crate::store::Store;
use crate::tables::QUOTAS;
use crate::tables::outcomes::Known;

/// The last step of a pair in a prefix that the log has sealed is at most this fraction of its
/// size, so that small pairs cannot multiply the size of the prefix.
const LAST_STEP_DIVISOR: u64 = 3;

/// How a transaction changes the usage of the limited prefixes.
pub(super) struct Growth<'s> {
    store: &'s Store,
    prefixes: BTreeMap<Vec<u8>, Difference>,
}

#[derive(Default)]
struct Difference {
    keys: i64,
    bytes: i64,
}

impl<'s> Growth<'s> {
    pub(super) fn new(store: &'s Store) -> Self {
        Self { store, prefixes: BTreeMap::new() }
    }

    pub(super) fn add(&mut self, key: &[u8], value_bytes: usize) {
        self.count(key, value_bytes, 1);
    }

    pub(super) fn remove(&mut self, old: &LiveKey<'_>) {
        self.count(old.key, old.live.value_bytes as usize, -1);
    }

    fn count(&mut self, key: &[u8], value_bytes: usize, sign: i64) {
        let Some(scope) = self.store.replicated.quotas.scope(key) else { return };
        let difference = self.prefixes.entry(scope.prefix.to_vec()).or_default();
        difference.keys += sign;
        difference.bytes += sign * pair_size_bytes(key, value_bytes).cast_signed();
    }

    /// Returns whether the prefix of a counted key grows in a unit whose limit it has reached.
    pub(super) fn enlarges_prefix_of(&self, key: &[u8]) -> bool {
        self.store.replicated.quotas.scope(key).is_some_and(|Scope { prefix, rule }| {
            let Difference { keys, bytes } = self.prefixes[prefix];
            let state = self.store.replicated.quotas.state(prefix);

            // An open prefix rejects only when there are too many prefixes. Both limits count then.
            let limits_keys = rule.max_keys.is_some() && (state.has_max_keys || state.is_open());
            let limits_bytes =
                rule.max_bytes.is_some() && (state.fullness > Fullness::Open || state.is_open());
            (limits_keys && keys > 0) || (limits_bytes && bytes > 0)
        })
    }
}

impl Store {
    /// Checks a log command against the quotas and the shares of leases before it is proposed.
    /// Changes nothing, and leaves every other fault of the command to [`apply`](Self::apply).
    ///
    /// # Errors
    ///
    /// If a quota would reject the command now, or a pair would exceed its allowance.
    pub fn screen(&self, command: &[u8]) -> Result<(), RpcError> {
        let timed = &self.replicated.timed;
        let write = match LogCommand::decode(command) {
            // Its clients must get the error that they retry.
            _ if self.is_closed_standby() => return Ok(()),
            Ok(LogCommand::Write(write)) => write,
            // A duplicate gets the outcome of its write.
            Ok(LogCommand::Identified(id, write))
                if id.validate().is_ok() && timed.outcomes.find(&id, timed.now) == Known::New =>
            {
                write
            }
            _ => return Ok(()),
        };

        match write {
            Write::Command(Command::Put(put)) => {
                put.value.map_or(Ok(()), |value| self.screen_put(put.key, value.len()))
            }
            Write::Transaction(transaction) => self.screen_transaction(&transaction),
            Write::Lease(LeaseCommand::Grant { .. }) => {
                self.screen_grant(Principal::split(command).0)
            }
            _ => Ok(()),
        }
    }

    /// As [`check_quota`](Self::check_quota), with what only this replica knows.
    pub(super) fn screen_put(&self, key: &[u8], value_bytes: usize) -> Result<(), RpcError> {
        let Some(scope) = self.replicated.quotas.scope(key) else { return Ok(()) };
        let usage = &self.local.usage;
        let checked = self.check_quota(key, value_bytes);

        let Some(old) = self.index.find_near(key, &mut None) else {
            if checked.is_err() && usage.lacks_memory(scope) {
                return Err(RpcError::invalid(format!(
                    "the prefix \"{}\" has reached its quota of the memory, which is running \
                     out: delete keys, or give the nodes more memory",
                    scope.prefix.escape_ascii()
                )));
            }
            return checked;
        };

        let old_bytes = pair_size_bytes(key, old.live.value_bytes as usize);
        match usage.allowance(scope, key, old_bytes).zip(scope.rule.max_bytes) {
            Some((allowed_bytes, limit)) if pair_size_bytes(key, value_bytes) > allowed_bytes => {
                Err(QuotaUnit::Bytes.reached(scope.prefix, limit))
            }
            _ => checked,
        }
    }

    pub(super) fn change_quota(&mut self, command: &QuotaCommand) -> Result<(), RpcError> {
        Arc::make_mut(&mut self.replicated.quotas).change_rule(command)?;
        self.save_quotas();
        self.local.usage.follow_rules(&self.replicated.quotas);
        Ok(())
    }

    pub(super) fn change_prefix_states(&mut self, states: &[(Vec<u8>, PrefixState)]) {
        let had_space = self.replicated.quotas.has_space();
        let table = Arc::make_mut(&mut self.replicated.quotas);
        for (prefix, state) in states {
            table.set_state(prefix, *state, self.replicated.revision);
        }
        self.save_quotas();

        // Whether the table has space decides for all other prefixes whether they can close.
        let table = &self.replicated.quotas;
        if table.has_space() != had_space {
            self.local.usage.review_all(table);
        }
        for scope in states.iter().filter_map(|(prefix, _)| table.scope(prefix)) {
            self.local.usage.review(table, scope);
        }
    }

    fn save_quotas(&mut self) {
        let bytes = self.replicated.quotas.encode();
        self.replicated.digest.bytes(&bytes);
        self.set_table(QUOTAS, bytes);
    }

    /// Rejects a put of a value with this length if the state of its prefix forbids it.
    #[inline(never)]
    pub(super) fn check_quota(&self, key: &[u8], value_bytes: usize) -> Result<(), RpcError> {
        let Some(scope) = self.replicated.quotas.scope(key) else { return Ok(()) };
        let old = self.index.find(key).and_then(|id| self.index.found(key, id));

        // Nothing would stop this prefix at its limit.
        if !self.replicated.quotas.can_close(scope)
            && old.as_ref().is_none_or(|old| value_bytes > old.live.value_bytes as usize)
        {
            return Err(RpcError::invalid(format!(
                "no child of a quota can grow while {MAX_CLOSED} prefixes are full: delete keys \
                 under those, or raise their limits with 'kv-cli quota set'"
            )));
        }

        match old {
            Some(old) => self.check_growth(scope, old, value_bytes),
            None => self.check_new_key(scope),
        }
    }

    fn check_new_key(&self, scope: Scope<'_>) -> Result<(), RpcError> {
        let Scope { prefix, rule } = scope;
        let table = &self.replicated.quotas;
        let state = table.state(prefix);

        // The rule may have lost a limit since the state was set.
        if let Some(limit) = rule.max_bytes.filter(|_| state.fullness > Fullness::Open) {
            return Err(QuotaUnit::Bytes.reached(prefix, limit));
        }
        if let Some(limit) = rule.max_keys.filter(|_| state.has_max_keys) {
            return Err(QuotaUnit::Keys.reached(prefix, limit));
        }

        // One tenant's children must not lock out another tenant. Only root grants permissions, so
        // these exceptions are bounded too.
        if scope.is_child()
            && table.state(&rule.prefix).has_max_children
            && self.index.count(Span::parse(prefix, &prefix_end(prefix))?) == 0
            && !self.replicated.auth.has_permission_under(prefix)
        {
            return Err(QuotaUnit::Children.reached(&rule.prefix, MAX_CHILDREN));
        }
        Ok(())
    }

    fn check_growth(
        &self,
        scope: Scope<'_>,
        old: LiveKey<'_>,
        value_bytes: usize,
    ) -> Result<(), RpcError> {
        let table = &self.replicated.quotas;
        let Some(limit) = scope.rule.max_bytes else { return Ok(()) };
        let old_bytes = old.live.value_bytes as usize;

        let allowed_bytes = match table.state(scope.prefix).fullness {
            Fullness::Open | Fullness::Full => return Ok(()),
            Fullness::Overfull => SMALL_STEP_BYTES,
            Fullness::Sealed if Some(old.modified) <= table.since(scope.prefix) => {
                SMALL_STEP_BYTES.min(pair_size_bytes(old.key, old_bytes) / LAST_STEP_DIVISOR)
            }
            Fullness::Sealed => 0,
        };

        if value_bytes.saturating_sub(old_bytes) as u64 > allowed_bytes {
            return Err(QuotaUnit::Bytes.reached(scope.prefix, limit));
        }
        Ok(())
    }
}
