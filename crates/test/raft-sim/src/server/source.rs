//! [`Source`]: a model of the store that a standby copies. It shares no code with the real store.

use std::collections::BTreeSet;

use kv_proto::auth::{AuthCommand, Right};
use kv_proto::standby::SourceAuth;
use kv_proto::{ImportedChange, ImportedPut, KeyValue, LeaseId, Revision};

use super::plan::Workload;
use super::request::LEASES;
use super::users::{Password, UserChange};
use crate::rng::Rng;

/// The TTL of every lease. It is short, so that a standby would expire the leases if it could.
pub(super) const TTL_MILLIS: u64 = 1000;

/// The source's passwords lie above those that the standby's administrator chooses later.
const FIRST_PASSWORD: Password = 1_000_000;

#[derive(Debug)]
pub(super) struct Source {
    /// The pairs at each revision, from 0 on, in the order of their keys.
    states: Vec<Vec<KeyValue>>,
    /// A mirror that is behind this revision has to copy.
    pub(super) compacted: Revision,
    pub(super) leases: BTreeSet<LeaseId>,
    pub(super) auth: SourceAuth,
    /// The commands that create the [`users`]. They are kept because hashing passwords is slow.
    pub(super) user_commands: Vec<AuthCommand>,
}

impl Source {
    pub(super) fn new() -> Self {
        Self {
            states: vec![Vec::new(); 2],
            compacted: Revision::FRESH,
            leases: BTreeSet::new(),
            auth: SourceAuth::default(),
            user_commands: Vec::new(),
        }
    }

    pub(super) fn revision(&self) -> Revision {
        Revision::new(self.states.len() as u64 - 1)
    }

    pub(super) fn at(&self, revision: Revision) -> Option<&[KeyValue]> {
        self.states.get(usize::try_from(revision.get()).ok()?).map(Vec::as_slice)
    }

    pub(super) fn current(&self) -> &[KeyValue] {
        &self.states[self.states.len() - 1]
    }

    /// Executes a random request of an application.
    pub(super) fn write(&mut self, workload: &Workload, rng: &mut Rng) {
        let mut pairs = self.current().to_vec();
        let lease = LeaseId::new(1 + rng.below(LEASES));

        match rng.below(30) {
            0 => self.compacted = self.revision(),
            1 => pairs.clear(),
            2 => {
                self.leases.remove(&lease);
                pairs.retain(|pair| pair.lease != Some(lease));
            }
            3..7 => _ = self.leases.insert(lease),
            _ => {
                let keys: BTreeSet<u8> = (0..=rng.below(3)).map(|_| workload.key(rng)).collect();
                for key in keys {
                    pairs.retain(|pair| pair.key[0] != key);
                    if rng.chance(800) {
                        let lease = (rng.coin() && self.leases.contains(&lease)).then_some(lease);
                        let length = rng.below(workload.value_bytes / 3);
                        let value = (0..length).map(|_| rng.pick(b"abcdef")).collect();
                        pairs.push(self.successor(key, value, lease));
                    }
                }
                pairs.sort_by_key(|pair| pair.key[0]);
            }
        }

        if pairs != self.current() {
            self.states.push(pairs);
        }
    }

    fn successor(&self, key: u8, value: Vec<u8>, lease: Option<LeaseId>) -> KeyValue {
        let mod_revision = self.revision().next();
        let old = self.current().iter().find(|pair| pair.key[0] == key);
        KeyValue {
            key: [key].as_slice().into(),
            value: value.into(),
            create_revision: old.map_or(mod_revision, |old| old.create_revision),
            mod_revision,
            version: old.map_or(1, |old| old.version + 1),
            lease,
        }
    }

    /// Begins the next version of the [`users`]. The second version enables authentication.
    pub(super) fn change_users(&mut self) {
        self.auth = SourceAuth::new(self.auth.revision + 1, self.auth.revision > 0);
        self.user_commands = users(self.auth).into_iter().map(UserChange::command).collect();
    }

    /// Returns the changes of the revisions after `revision`, up to `last`.
    pub(super) fn changes(&self, revision: Revision, last: Revision) -> Vec<ImportedChange<'_>> {
        let at = |revision| self.at(revision).expect("the source has reached the revision");
        let earlier = (revision.get()..last.get()).map(Revision::new);
        earlier.flat_map(|it| differences(at(it), at(it.next()), it.next())).collect()
    }
}

/// Returns the changes that turn `old` into `new`, which is the state at `revision`.
pub(super) fn differences<'a>(
    old: &'a [KeyValue],
    new: &'a [KeyValue],
    revision: Revision,
) -> Vec<ImportedChange<'a>> {
    let puts = new.iter().filter(|pair| !old.contains(pair)).map(|pair| {
        let put = ImportedPut::new(pair.create_revision, pair.version, pair.lease, &pair.value);
        ImportedChange::new(pair.mod_revision, 0, &pair.key, Some(put))
    });
    let deleted = old.iter().filter(|pair| new.iter().all(|it| it.key != pair.key));
    let deletions = deleted.map(|pair| ImportedChange::new(revision, 0, &pair.key, None));

    let mut changes: Vec<_> = puts.chain(deletions).collect();
    changes.sort_by_key(|change| (change.revision, change.key));
    for changes in changes.chunk_by_mut(|one, other| one.revision == other.revision) {
        for (sub, change) in (0..).zip(changes) {
            change.sub = sub;
        }
    }
    changes
}

/// Returns the changes that create a version of the source's users in an empty store.
pub(super) fn users(version: SourceAuth) -> Vec<UserChange> {
    let mut rng = Rng::new(version.revision, "source users");
    let mut changes = Vec::new();

    for user in 0..3 {
        // Each version changes the password of one user.
        let generation = (version.revision + u64::from(user)) / 3;
        changes.push(UserChange::AddUser(user, FIRST_PASSWORD + 3 * generation + u64::from(user)));
        if user > 0 {
            let right = Some(rng.pick(&[Right::Read, Right::Write, Right::ReadWrite]));
            changes.push(UserChange::AddRole(user));
            changes.push(UserChange::Permit { user, is_wide: rng.coin(), right });
        }
        changes.push(UserChange::GrantRole(user));
    }
    changes
}
