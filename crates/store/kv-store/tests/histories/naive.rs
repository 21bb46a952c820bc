//! The naive model of everything besides the keys: time, leases, outcomes, imports, compactions.

use std::collections::BTreeMap;

use kv_proto::write_id::MAX_VALID_MILLIS;
use kv_proto::{
    Compact, CompactReply, Import, KeyValue, LeaseId, LeaseReply, Revision, RpcError, RpcReply,
    WriteId, WriteOutcome,
};
use kv_store::{Applied, Clock};

use super::steps::Change;
use crate::model::{Model, Write, compacted_by};

type Answer = Result<RpcReply, RpcError>;

/// A whole store at the latest feature level.
#[derive(Default)]
pub(super) struct Naive {
    pub(super) keys: Model,
    pub(super) now: u64,
    compacted: Revision,
    is_importing: bool,
    outcomes: Vec<(WriteId, Applied)>,
    /// The lowest unanswered number and the latest `until` of each client.
    clients: BTreeMap<u64, (u64, u64)>,
    /// The latest `until` that was dropped for its age.
    forgotten: u64,
}

/// The model does not say why a command is invalid.
const INVALID: Answer = Err(RpcError::InvalidArgument { reason: String::new() });

impl Naive {
    pub(super) fn revision(&self) -> Revision {
        Revision::new(self.keys.revision())
    }

    pub(super) fn compacted(&self) -> Revision {
        self.compacted.max(Revision::FRESH)
    }

    pub(super) fn applied(&self, result: Answer) -> Applied {
        Applied { revision: self.revision(), result }
    }

    pub(super) fn change(&mut self, change: &Change) -> Answer {
        let reply = match *change {
            Change::Grant(id, _) if self.keys.leases.contains_key(&id) => LeaseReply::Exists { id },
            Change::Grant(id, ttl_millis) => {
                self.keys.leases.insert(id, (ttl_millis, self.now));
                LeaseReply::Granted { id, ttl_millis }
            }
            _ if self.is_importing => return INVALID,
            Change::Revoke(lease) if !self.keys.leases.contains_key(&lease) => {
                return Err(RpcError::LeaseNotFound { lease });
            }
            Change::Revoke(id) => LeaseReply::Revoked { deleted: self.end_leases(&[id]) },
            Change::Keys(ref write) => return self.keys.apply(write, self.compacted()),
        };
        Ok(RpcReply::Lease(reply))
    }

    pub(super) fn renew(&mut self, ids: &[LeaseId]) -> RpcReply {
        let renew = |id| {
            let Some((ttl, renewed)) = self.keys.leases.get_mut(id) else { return 0 };
            *renewed = self.now;
            *ttl
        };
        RpcReply::Lease(LeaseReply::Renewed { ttl_millis: ids.iter().map(renew).collect() })
    }

    pub(super) fn compact(&mut self, compact: Compact) -> Answer {
        if self.is_importing {
            return INVALID;
        }
        self.compacted = compacted_by(compact, self.revision(), self.compacted())?;
        Ok(RpcReply::Compact(CompactReply { compacted: self.compacted(), overdue: 0 }))
    }

    pub(super) fn tick(&mut self, millis: u64) -> RpcReply {
        self.now += millis;
        if self.is_importing {
            return RpcReply::Applied;
        }
        let mut ended: Vec<_> = self.ends().filter(|(_, end)| *end <= self.now).collect();
        ended.sort_by_key(|(id, end)| (*end, *id));
        for (id, _) in ended {
            self.end_leases(&[id]);
        }
        let mut stays = |until: u64| {
            let stays = self.now < until + 600_000;
            if !stays {
                self.forgotten = self.forgotten.max(until);
            }
            stays
        };
        self.outcomes.retain(|(identity, _)| stays(identity.until_millis));
        self.clients.retain(|_, (_, until)| stays(*until));
        RpcReply::Applied
    }

    /// A lease ends when more than its time to live has passed.
    fn ends(&self) -> impl Iterator<Item = (LeaseId, u64)> {
        self.keys.leases.iter().map(|(id, (ttl, renewed))| (*id, renewed + ttl + 1))
    }

    fn pairs_of(&self, ids: &[LeaseId]) -> Vec<KeyValue> {
        let mut pairs = self.keys.pairs(b"\0", b"\0", u64::MAX);
        pairs.retain(|pair| pair.lease.is_some_and(|id| ids.contains(&id)));
        pairs
    }

    fn end_leases(&mut self, ids: &[LeaseId]) -> u64 {
        let pairs = self.pairs_of(ids);
        let revision = self.keys.revision() + 1;
        self.keys.history.extend(pairs.iter().map(|pair| (pair.key.to_vec(), revision, None)));
        self.keys.made += u64::from(!pairs.is_empty());
        self.keys.leases.retain(|id, _| !ids.contains(id));
        pairs.len() as u64
    }

    pub(super) fn clock(&self) -> Clock {
        Clock {
            now: self.now,
            next_end: self.ends().map(|(_, end)| end).min().filter(|_| !self.is_importing),
            shortest_ttl: self.keys.leases.values().map(|(ttl, _)| *ttl).min(),
            is_awaited: !self.keys.leases.is_empty() || !self.clients.is_empty(),
            is_frozen: false,
        }
    }

    pub(super) fn time_to_live(&self, id: LeaseId) -> LeaseReply {
        self.keys.leases.get(&id).map_or(LeaseReply::Unknown, |(ttl, renewed)| {
            LeaseReply::Remaining {
                granted_millis: *ttl,
                remaining_millis: (renewed + ttl + 1).saturating_sub(self.now).min(*ttl),
                keys: self.pairs_of(&[id]).into_iter().map(|pair| pair.key).collect(),
                more: false,
            }
        })
    }

    /// Takes a copy of a write, or without a change the question about its outcome.
    pub(super) fn identified(&mut self, identity: WriteId, change: Option<&Change>) -> Applied {
        let WriteId { client, number, lowest_unanswered, until_millis: until, .. } = identity;
        if matches!(change, Some(Change::Keys(Write::Txn(txn))) if txn.borrowed().is_read_only()) {
            return self.applied(INVALID);
        }

        let lowest = self.clients.get_mut(&client).map_or(lowest_unanswered, |(lowest, _)| {
            *lowest = lowest_unanswered.max(*lowest);
            *lowest
        });
        self.outcomes.retain(|(it, _)| it.client != client || it.number >= lowest);

        let kept = self.outcomes.iter().find(|(it, _)| (it.client, it.number) == (client, number));
        let not_applied = Ok(RpcReply::Outcome(WriteOutcome::NotApplied));
        let result = match kept {
            Some((_, first)) if first.result.is_ok() && first.result != not_applied => {
                return first.clone();
            }
            Some((_, first)) => first.result.clone(),
            None if number < lowest || until <= self.forgotten => {
                Ok(RpcReply::Outcome(WriteOutcome::Forgotten))
            }
            None if until < self.now => not_applied,
            None if until > self.now + MAX_VALID_MILLIS => INVALID,
            None => {
                let result = change.map_or(not_applied, |change| self.change(change));
                self.outcomes.push((identity, self.applied(result.clone())));
                let (_, latest) = self.clients.entry(client).or_insert((lowest, until));
                *latest = until.max(*latest);
                result
            }
        };
        self.applied(result)
    }

    /// Takes an import whose changes follow from the pairs that exist.
    pub(super) fn import(&mut self, import: &Import<'_>) -> Answer {
        if !self.is_importing && self.revision() > Revision::FRESH {
            return INVALID;
        }
        let mut leases = import.changes.iter().filter_map(|change| change.put?.lease);
        if let Some(lease) = leases.find(|id| !self.keys.leases.contains_key(id)) {
            return Err(RpcError::LeaseNotFound { lease });
        }

        for change in &import.changes {
            let pair = change.put.map(|put| KeyValue {
                key: change.key.into(),
                value: put.value.into(),
                create_revision: put.create_revision,
                mod_revision: change.revision,
                version: put.version,
                lease: put.lease,
            });
            self.keys.history.push((change.key.to_vec(), change.revision.get(), pair));
        }

        self.keys.made = import.revision.get() - 1;
        self.compacted = import.revision;
        self.is_importing = !import.is_last;
        if import.is_last {
            self.keys.leases.values_mut().for_each(|(_, renewed)| *renewed = self.now);
        }
        Ok(RpcReply::Applied)
    }
}
