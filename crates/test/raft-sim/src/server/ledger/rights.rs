//! The rules of users. This is a model of its own, which shares no code with the store's decision.
//!
//! 1. A write takes effect only if its sender is permitted at its entry. So a write has no effect
//!    if it begins after its password, token or certificate was revoked.
//! 2. A read shows only a state in which its sender was permitted. Unless it is stale, that holds
//!    at some moment after it was sent.
//! 3. A watch gets no event that was created after its sender had lost the right for good.
//! 4. A denial is true at some moment after the request was sent, also at a node that lags. For a
//!    stale read, a login or a watch, that may be a moment which its node had not left behind.

use kv_proto::auth::Right;
use kv_proto::keyring::Authority;
use kv_proto::{LeaseChange, Revision};
use kv_store::Auth;

use crate::server::certificates::KeyringChange;
use crate::server::read::{Read, Selection};
use crate::server::request::{Change, ClientRequest, Identified};
use crate::server::users::{Credential, NAMES, NARROW_END, Password, Sender, UserChange};

/// All states of the users, each with the revision at which it began.
#[derive(Debug)]
pub(in crate::server) struct RightsHistory(Vec<(Revision, Rights)>);

#[derive(Clone, Copy, Debug, Default)]
pub(in crate::server) struct Rights {
    pub(in crate::server) is_enabled: bool,
    users: [User; NAMES.len()],
    /// The numbers of the oldest and the newest trusted CA; 0 if there is none.
    authorities: (u32, u32),
    /// One bit for each revoked serial number.
    revoked: u128,
    /// The tokens from before this many changes of the users are void.
    tokens_from: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct User {
    password: Option<Password>,
    role_exists: bool,
    has_role: bool,
    /// The permission for the keys below [`NARROW_END`].
    narrow: Option<Right>,
    /// The permission for all keys.
    wide: Option<Right>,
    /// How often all its certificates were revoked.
    revocations: u32,
}

/// What a request requires of its sender.
#[derive(Clone, Copy, Debug)]
pub(in crate::server) enum Needs {
    Root,
    /// Root. A cluster with a CA requires that even while authentication is disabled.
    AlwaysRoot,
    /// At least a login. The rules of leases may ask for more.
    Login,
    /// Exactly the rights to read up to one key and to write up to another.
    Keys {
        read: u8,
        write: Option<u8>,
    },
}

/// Stands for a range without an end.
pub(in crate::server) const ALL_KEYS: u8 = u8::MAX;

impl Default for RightsHistory {
    fn default() -> Self {
        Self(vec![(Revision::ZERO, Rights::default())])
    }
}

impl RightsHistory {
    /// Notes a change that has succeeded at this revision, and has led to `auth`. Returns whether
    /// the change has dropped a CA.
    pub(super) fn push(&mut self, revision: Revision, change: UserChange, auth: &Auth) -> bool {
        let mut rights = self.current();
        rights.apply(change);

        // The steps of a rotation have tests of their own. Here only their effect matters.
        let number =
            |authority: Option<&Authority>| authority.and_then(Authority::number).unwrap_or(0);
        let all = &auth.keyring().authorities;
        let (oldest_before, _) = rights.authorities;
        let oldest = number(all.first());
        rights.authorities = (oldest, number(all.last()));

        let has_dropped = oldest_before > 0 && oldest > oldest_before;
        if has_dropped || change == UserChange::Enable(false) {
            rights.tokens_from = auth.changes() + 1;
        }

        self.0.push((revision, rights));
        has_dropped
    }

    /// Notes that a mirror has replaced all users by those that `changes` create.
    pub(super) fn replace(&mut self, revision: Revision, changes: &[UserChange], is_enabled: bool) {
        let mut rights = Rights { is_enabled, ..Rights::default() };
        for change in changes {
            rights.apply(*change);
        }
        self.0.push((revision, rights));
    }

    /// Returns the number of the current state.
    pub(in crate::server) fn number(&self) -> usize {
        self.0.len() - 1
    }

    pub(in crate::server) fn current(&self) -> Rights {
        self.0[self.number()].1
    }

    /// Returns the state with this number, and all later ones.
    pub(in crate::server) fn since(&self, number: usize) -> impl Iterator<Item = &Rights> {
        self.0[number..].iter().map(|(_, rights)| rights)
    }

    /// Returns the states that were in force while the store had one of these revisions.
    pub(in crate::server) fn during(
        &self,
        first: Revision,
        last: Revision,
    ) -> impl Iterator<Item = &Rights> {
        let start = self.0.partition_point(|(began, _)| *began < first).saturating_sub(1);
        self.0[start..].iter().take_while(move |(began, _)| *began <= last).map(|(_, it)| it)
    }

    /// Returns the states that a node can have, from when it had this revision.
    pub(in crate::server) fn since_revision(
        &self,
        revision: Revision,
    ) -> impl Iterator<Item = &Rights> {
        self.during(revision, Revision::new(u64::MAX))
    }

    /// Returns the passwords that a user has had, the latest first.
    pub(in crate::server) fn passwords(&self, user: u8) -> impl Iterator<Item = Password> {
        let all = self.0.iter().rev().filter_map(move |it| it.1.users[usize::from(user)].password);
        let mut later = None;
        all.filter(move |password| later.replace(*password) != Some(*password))
    }
}

impl Rights {
    fn apply(&mut self, change: UserChange) {
        let users = &mut self.users;
        match change {
            UserChange::AddUser(user, password) | UserChange::SetPassword(user, password) => {
                users[usize::from(user)].password = Some(password);
            }
            UserChange::AddRole(user) => users[usize::from(user)].role_exists = true,
            UserChange::GrantRole(user) => users[usize::from(user)].has_role = true,
            UserChange::Permit { user, is_wide, right } => {
                let user = &mut users[usize::from(user)];
                let permission = if is_wide { &mut user.wide } else { &mut user.narrow };
                *permission = right;
            }
            UserChange::Enable(is_enabled) => self.is_enabled = is_enabled,
            UserChange::Keyring(KeyringChange::Revoke { serial }) => self.revoked |= 1 << serial,
            UserChange::Keyring(KeyringChange::RevokeUser(user)) => {
                users[usize::from(user)].revocations += 1;
            }
            UserChange::Keyring(_) => {}
        }
    }

    /// Returns whether the sender has a valid credential and the needed rights. User 0 is root.
    pub(in crate::server) fn permits(&self, sender: Sender, needs: Needs) -> bool {
        let has_ca = self.authorities.0 > 0;
        let is_enforced = self.is_enabled || (has_ca && matches!(needs, Needs::AlwaysRoot));
        if !is_enforced {
            return true;
        }

        let Some((number, credential)) = sender else { return false };
        let user = self.users[usize::from(number)];
        if !self.is_valid(user, credential) {
            return false;
        }

        match needs {
            _ if number == 0 => true,
            Needs::Root | Needs::AlwaysRoot => false,
            Needs::Login => true,
            Needs::Keys { read, write } => {
                user.has(Right::Read, read) && write.is_none_or(|last| user.has(Right::Write, last))
            }
        }
    }

    fn is_valid(&self, user: User, credential: Credential) -> bool {
        match credential {
            Credential::Password(password) => user.password == Some(password),
            Credential::Token(password, changes) => {
                user.password == Some(password) && changes >= self.tokens_from
            }
            Credential::Certificate { authority, revocations, serial } => {
                (self.authorities.0..=self.authorities.1).contains(&authority)
                    && revocations == user.revocations
                    && self.revoked >> serial & 1 == 0
            }
        }
    }

    pub(in crate::server) fn revocations(&self, user: u8) -> u32 {
        self.users[usize::from(user)].revocations
    }

    /// Returns the next change that sets the users up. A new user gets this password.
    pub(in crate::server) fn missing(&self, password: Password) -> Option<UserChange> {
        (0..).zip(&self.users).find_map(|(number, user)| match user {
            User { password: None, .. } => Some(UserChange::AddUser(number, password)),
            User { role_exists: false, .. } if number > 0 => Some(UserChange::AddRole(number)),
            User { has_role: false, .. } => Some(UserChange::GrantRole(number)),
            _ => None,
        })
    }
}

impl User {
    /// Returns whether the user has the `wanted` right for the keys up to `last`.
    fn has(self, wanted: Right, last: u8) -> bool {
        let grants = |right| right == Some(wanted) || right == Some(Right::ReadWrite);
        grants(self.wide) || (last < NARROW_END && grants(self.narrow))
    }
}

impl Needs {
    /// Returns what a request needs, or `None` if anyone may send it.
    pub(in crate::server) fn of(what: ClientRequest) -> Option<Self> {
        let reads = |read| Self::Keys { read, write: None };
        let changes = |last| Self::Keys { read: last, write: Some(last) };

        Some(match what {
            ClientRequest::Write(change) | ClientRequest::Identified(Identified { change, .. }) => {
                match change {
                    Change::Put { lease: LeaseChange::Attach(_), .. }
                    | Change::Grant(_)
                    | Change::Revoke(_) => Self::Login,
                    Change::Put { key, .. } | Change::CompareAndSwap { key, .. } => changes(key),
                    Change::Delete { key } => changes(key.unwrap_or(ALL_KEYS)),
                    Change::GuardedDelete { .. } => changes(ALL_KEYS),
                    Change::Nested { key, .. } => {
                        Self::Keys { read: ALL_KEYS, write: Some(key + 1) }
                    }
                }
            }
            // kv-client finds the oldest revision with this read. It reveals nothing, because the
            // first revision holds no key.
            ClientRequest::Read(Read {
                selection: Selection::Key(0),
                revision: Some(Revision::FRESH),
                ..
            })
            | ClientRequest::Renew(_)
            | ClientRequest::Leases
            | ClientRequest::Outcome(_)
            | ClientRequest::Time
            | ClientRequest::Status => Self::Login,
            ClientRequest::Read(read) => reads(read.selection.last_key()),
            ClientRequest::GuardedRead { .. } => reads(ALL_KEYS),
            ClientRequest::Users(UserChange::Keyring(change)) if change.is_for_nodes() => {
                return None;
            }
            ClientRequest::Users(
                UserChange::Keyring(_) | UserChange::SetPassword(0, _) | UserChange::GrantRole(0),
            )
            | ClientRequest::Standby(_) => Self::AlwaysRoot,
            ClientRequest::Compact(_)
            | ClientRequest::AddMember { .. }
            | ClientRequest::RemoveMember { .. }
            | ClientRequest::Users(_)
            | ClientRequest::Set(..)
            | ClientRequest::Quota { .. }
            | ClientRequest::Digests => Self::Root,
            ClientRequest::SkipTime { .. } | ClientRequest::Login { .. } => return None,
        })
    }
}
