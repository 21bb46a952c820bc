//! [`QuotaTable`]: the rules, and the states of the prefixes that reject something.

use std::collections::BTreeMap;
use std::ops::Bound;

use kv_proto::quota::{
    Fullness, MAX_PREFIX_BYTES, MAX_RULES, PrefixState, QuotaCommand, QuotaRule,
};
use kv_proto::{Command, LogCommand, Operation, Put, Revision, RpcError, Transaction, Write};

use crate::codec::{Cursor, put_bytes, put_number};

/// The number of closed prefixes at which no further child closes. With the longest prefixes, the
/// table then still fits into one piece of a snapshot.
pub(crate) const MAX_CLOSED: usize = 40_000;

/// In the order of their numbers in the table.
const FULLNESS: [Fullness; 4] =
    [Fullness::Open, Fullness::Full, Fullness::Overfull, Fullness::Sealed];

/// The quotas by prefix of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QuotaTable {
    rules: BTreeMap<Vec<u8>, QuotaRule>,
    /// Invariant: each key is a limited prefix under `rules`, and no state is open.
    closed: BTreeMap<Vec<u8>, Closed>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Closed {
    state: PrefixState,
    /// The revision at which its fullness changed last.
    since: Revision,
    /// A rule has changed since the state was set, so the state may be about another limit.
    is_outdated: bool,
}

/// A limited prefix, with its rule.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scope<'a> {
    pub(crate) prefix: &'a [u8],
    pub(crate) rule: &'a QuotaRule,
}

impl Scope<'_> {
    pub(crate) fn is_child(self) -> bool {
        self.prefix.len() > self.rule.prefix.len()
    }
}

impl QuotaTable {
    #[inline]
    pub(crate) fn has_rules(&self) -> bool {
        !self.rules.is_empty()
    }

    #[inline]
    pub(crate) fn has_closed(&self) -> bool {
        !self.closed.is_empty()
    }

    /// Returns false if no quota rejects this log command, whichever keys exist.
    #[inline]
    pub fn may_reject(&self, command: &[u8]) -> bool {
        self.has_closed() && self.may_reject_command(command)
    }

    #[inline(never)]
    fn may_reject_command(&self, command: &[u8]) -> bool {
        let Ok(LogCommand::Write(write) | LogCommand::Identified(_, write)) =
            LogCommand::decode(command)
        else {
            return false;
        };

        match write {
            Write::Command(Command::Put(put)) => self.may_reject_put(&put),
            Write::Transaction(transaction) => self.may_reject_transaction(&transaction),
            _ => false,
        }
    }

    fn may_reject_transaction(&self, transaction: &Transaction<'_>) -> bool {
        let mut operations = transaction.then.iter().chain(transaction.otherwise.iter());
        operations.any(|operation| match operation {
            Operation::Put(put) => self.may_reject_put(put),
            Operation::Transaction(nested) => self.may_reject_transaction(nested),
            _ => false,
        })
    }

    fn may_reject_put(&self, put: &Put<'_>) -> bool {
        self.scope(put.key).is_some_and(|scope| {
            self.closed.contains_key(scope.prefix)
                || self.state(&scope.rule.prefix).has_max_children
                || !self.can_close(scope)
        })
    }

    /// Returns false if no further child can close.
    pub(crate) fn has_space(&self) -> bool {
        self.closed.len() < MAX_CLOSED
    }

    /// Returns whether the table can hold a state of this prefix. If not, it must not grow.
    pub(crate) fn can_close(&self, scope: Scope<'_>) -> bool {
        self.has_space() || !scope.is_child() || self.closed.contains_key(scope.prefix)
    }

    /// Returns true if a prefix is closed, and a rule has changed since.
    pub(crate) fn is_outdated(&self, prefix: &[u8]) -> bool {
        self.closed.get(prefix).is_some_and(|closed| closed.is_outdated)
    }

    pub(crate) fn rules(&self) -> impl Iterator<Item = &QuotaRule> {
        self.rules.values()
    }

    /// Returns the prefixes that are not open, and begin with `start`.
    pub(crate) fn closed_under<'a>(&'a self, start: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        let from_start = self.closed.range::<[u8], _>((Bound::Included(start), Bound::Unbounded));
        from_start.map(|(prefix, _)| prefix.as_slice()).take_while(move |it| it.starts_with(start))
    }

    pub(crate) fn state(&self, prefix: &[u8]) -> PrefixState {
        self.closed.get(prefix).map_or_default(|closed| closed.state)
    }

    /// Returns the revision since which a prefix that is not open has its fullness.
    pub(crate) fn since(&self, prefix: &[u8]) -> Option<Revision> {
        self.closed.get(prefix).map(|closed| closed.since)
    }

    /// Returns the limited prefix that a key belongs to. A limited prefix belongs to itself.
    pub(crate) fn scope<'a>(&'a self, key: &'a [u8]) -> Option<Scope<'a>> {
        let key = &key[..key.len().min(MAX_PREFIX_BYTES)];
        let rule = self.rule_of(key)?;

        let start = rule.prefix.len();
        let slash = key[start..].iter().position(|byte| *byte == b'/');
        let end = slash.filter(|_| rule.is_per_child).map_or(start, |at| start + at + 1);
        Some(Scope { prefix: &key[..end], rule })
    }

    /// Returns the rule with the longest prefix of `key`.
    pub(crate) fn rule_of(&self, mut key: &[u8]) -> Option<&QuotaRule> {
        loop {
            let up_to_key = (Bound::Unbounded, Bound::Included(key));
            let (prefix, rule) = self.rules.range::<[u8], _>(up_to_key).next_back()?;
            let shared = key.iter().zip(prefix).take_while(|(one, other)| one == other).count();
            if shared == prefix.len() {
                return Some(rule);
            }

            // A rule for a longer part of the key would lie between this one and the key.
            key = &key[..shared];
        }
    }

    /// Changes a rule, or nothing if that fails. A prefix that stays limited keeps its state, so
    /// that a new limit lets no burst of writes through.
    pub(crate) fn change_rule(&mut self, command: &QuotaCommand) -> Result<(), RpcError> {
        let changed = match command {
            QuotaCommand::Set(rule) => {
                rule.validate()?;
                if self.rules.len() >= MAX_RULES && !self.rules.contains_key(&rule.prefix) {
                    return Err(RpcError::invalid(format!(
                        "a cluster has at most {MAX_RULES} quotas: replace several by one for \
                         each child of their common prefix"
                    )));
                }
                self.rules.insert(rule.prefix.clone(), rule.clone());
                &rule.prefix
            }
            QuotaCommand::Remove(prefix) => {
                self.rules.remove(prefix);
                prefix
            }
        };

        let mut closed = std::mem::take(&mut self.closed);
        closed.retain(|prefix, _| self.is_limited(prefix));
        for (prefix, closed) in &mut closed {
            closed.is_outdated |= prefix.starts_with(changed);
        }
        self.closed = closed;
        Ok(())
    }

    /// Changes the state of a prefix at the revision `current`. Ignores a prefix that is not
    /// limited: its rule may have changed since the leader proposed this.
    pub(crate) fn set_state(&mut self, prefix: &[u8], state: PrefixState, current: Revision) {
        let fits = self.scope(prefix).is_some_and(|it| it.prefix == prefix && self.can_close(it));
        let before = self.closed.remove(prefix);
        if state.is_open() || !fits {
            return;
        }

        let unchanged = before.filter(|before| before.state.fullness == state.fullness);
        let since = unchanged.map_or(current, |before| before.since);
        self.closed.insert(prefix.to_vec(), Closed { state, since, is_outdated: false });
    }

    fn is_limited(&self, prefix: &[u8]) -> bool {
        self.scope(prefix).is_some_and(|scope| scope.prefix == prefix)
    }

    /// Encodes the table. It is empty without rules.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        if !self.has_rules() {
            return out;
        }

        put_number(self.rules.len() as u64, &mut out);
        for rule in self.rules() {
            put_bytes(&rule.prefix, &mut out);
            out.push(rule.is_per_child.into());
            put_number(rule.max_bytes.unwrap_or(0), &mut out);
            put_number(rule.max_keys.unwrap_or(0), &mut out);
        }

        for (prefix, Closed { state, since, is_outdated }) in &self.closed {
            put_bytes(prefix, &mut out);
            out.push(state.fullness as u8);
            out.push(state.has_max_keys.into());
            out.push(state.has_max_children.into());
            out.push((*is_outdated).into());
            put_number(since.get(), &mut out);
        }
        out
    }

    /// Returns `None` if the bytes are invalid.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut table = Self::default();
        if bytes.is_empty() {
            return Some(table);
        }

        let mut cursor = Cursor(bytes);
        for _ in 0..cursor.number()? {
            let mut rule = QuotaRule::new(cursor.bytes()?, None, None);
            rule.is_per_child = cursor.byte()? != 0;
            rule.max_bytes = Some(cursor.number()?).filter(|limit| *limit > 0);
            rule.max_keys = Some(cursor.number()?).filter(|limit| *limit > 0);
            table.change_rule(&QuotaCommand::Set(rule)).ok()?;
        }

        while !cursor.is_empty() {
            let prefix = cursor.bytes()?;
            let fullness = *FULLNESS.get(usize::from(cursor.byte()?))?;
            let state = PrefixState::new(fullness, cursor.byte()? != 0, cursor.byte()? != 0);
            let is_outdated = cursor.byte()? != 0;
            let since = Revision::new(cursor.number()?);

            if state.is_open() || !table.is_limited(prefix) {
                return None;
            }
            table.closed.insert(prefix.to_vec(), Closed { state, since, is_outdated });
        }
        Some(table)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(rules: impl IntoIterator<Item = QuotaRule>) -> QuotaTable {
        let mut table = QuotaTable::default();
        for rule in rules {
            table.change_rule(&QuotaCommand::Set(rule)).expect("it is valid");
        }
        table
    }

    #[test]
    fn a_key_belongs_to_the_longest_rule_or_to_its_child() {
        let rule = |prefix: &str| QuotaRule::new(prefix, Some(1), None);
        let table = table([rule("/").per_child(), rule("/a/b"), rule("/a/bc/").per_child()]);
        let long = format!("/{}/key", "x".repeat(MAX_PREFIX_BYTES));

        for (key, expected) in [
            ("other", None),
            ("/", Some("/")),
            ("/key", Some("/")),
            ("//key", Some("//")),
            ("/a/a/key", Some("/a/")),
            ("/a/c", Some("/a/")),
            ("/a/bd/key", Some("/a/b")),
            ("/a/bc/key", Some("/a/bc/")),
            ("/a/bc/d/e/key", Some("/a/bc/d/")),
            (long.as_str(), Some("/")),
        ] {
            let found = table.scope(key.as_bytes()).map(|scope| scope.prefix);
            assert_eq!(found, expected.map(str::as_bytes), "{key}");
        }
    }

    #[test]
    fn every_byte_is_as_documented() {
        let mut table = table([QuotaRule::new("/", Some(300), None).per_child()]);
        let state = PrefixState::new(Fullness::Sealed, true, false);
        table.set_state(b"/a/", state, Revision::new(7));
        table.set_state(b"/a/no-child/", state, Revision::new(7));

        let bytes = table.encode();
        assert_eq!(bytes, b"\x01\x01/\x01\xac\x02\0\x03/a/\x03\x01\0\0\x07");
        assert_eq!(QuotaTable::decode(&bytes), Some(table));
        assert_eq!(QuotaTable::decode(&bytes[..bytes.len() - 1]), None);
    }
}
