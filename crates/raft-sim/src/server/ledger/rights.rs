//! The rules of users. This is a model of its own, which shares no code with the store's decision.
//!
//! 1. A write takes effect only if its sender is permitted at its entry.
//! 2. A read shows only a state in which its sender was permitted. Unless it is stale, that holds
//!    at some moment after it was sent.
//! 3. A watch gets no event that was created after its sender had lost the right for good.
//! 4. A denial is true at some moment after the request was sent, also at a node that lags. For a
//!    stale read, a login or a watch, that may be a moment which its node had not left behind.

use kv_proto::auth::Right;
use kv_proto::{LeaseChange, Revision};

use crate::server::asked::{Change, Identified, What};
use crate::server::read::{Read, Selection};
use crate::server::users::{NAMES, NARROW_END, Password, Sender, UserChange};

/// All states of the users, each with the revision at which it began.
#[derive(Debug)]
pub(in crate::server) struct RightsHistory(Vec<(Revision, Rights)>);

#[derive(Clone, Copy, Debug, Default)]
pub(in crate::server) struct Rights {
    pub(in crate::server) is_enabled: bool,
    users: [User; NAMES.len()],
}

#[derive(Clone, Copy, Debug, Default)]
struct User {
    password: Option<Password>,
    role_exists: bool,
    has_role: bool,
    narrow: Option<Right>,
    wide: Option<Right>,
}

#[derive(Clone, Copy, Debug)]
pub(in crate::server) enum Needs {
    Root,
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
    /// Notes a change that has succeeded at this revision.
    pub(super) fn push(&mut self, revision: Revision, change: UserChange) {
        let mut rights = self.current();
        let users = &mut rights.users;
        match change {
            UserChange::AddUser(user, password) | UserChange::SetPassword(user, password) => {
                users[usize::from(user)].password = Some(password);
            }
            UserChange::AddRole(user) => users[usize::from(user)].role_exists = true,
            UserChange::GrantRole(user) => users[usize::from(user)].has_role = true,
            UserChange::Permit { user, is_wide, right } => {
                let user = &mut users[usize::from(user)];
                *if is_wide { &mut user.wide } else { &mut user.narrow } = right;
            }
            UserChange::Enable(is_enabled) => rights.is_enabled = is_enabled,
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
    pub(in crate::server) fn from(&self, revision: Revision) -> impl Iterator<Item = &Rights> {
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
    pub(in crate::server) fn permit(&self, sender: Sender, needs: Needs) -> bool {
        if !self.is_enabled {
            return true;
        }
        let Some((number, password)) = sender else { return false };
        let user = self.users[usize::from(number)];
        let has = |wanted, last: u8| {
            let grants = |right| right == Some(wanted) || right == Some(Right::ReadWrite);
            grants(user.wide) || last < NARROW_END && grants(user.narrow)
        };
        user.password == Some(password)
            && match needs {
                _ if number == 0 => true,
                Needs::Root => false,
                Needs::Login => true,
                Needs::Keys { read, write } => {
                    has(Right::Read, read) && write.is_none_or(|last| has(Right::Write, last))
                }
            }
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

impl Needs {
    /// Returns what a request needs, or `None` if anyone may send it.
    pub(in crate::server) fn of(what: What) -> Option<Self> {
        let reads = |read| Self::Keys { read, write: None };
        let changes = |last| Self::Keys { read: last, write: Some(last) };
        Some(match what {
            What::Write(change) | What::Identified(Identified { change, .. }) => match change {
                Change::Put { lease: LeaseChange::Attach(_), .. }
                | Change::Grant(_)
                | Change::Revoke(_) => Self::Login,
                Change::Put { key, .. } | Change::CompareAndSwap { key, .. } => changes(key),
                Change::Delete { key } => changes(key.unwrap_or(ALL_KEYS)),
                Change::GuardedDelete { .. } => changes(ALL_KEYS),
                Change::Nested { key, .. } => Self::Keys { read: ALL_KEYS, write: Some(key + 1) },
            },
            // kv-client finds the oldest revision so. The first revision holds no key.
            What::Read(Read {
                selection: Selection::Key(0),
                revision: Some(Revision::FRESH),
                ..
            }) => Self::Login,
            What::Read(read) => reads(read.selection.last_key()),
            What::GuardedRead { .. } => reads(ALL_KEYS),
            What::Renew(_) | What::Leases | What::Outcome(_) | What::Time | What::Status => {
                Self::Login
            }
            What::Compact(_)
            | What::AddMember { .. }
            | What::RemoveMember { .. }
            | What::Users(_)
            | What::Set(..)
            | What::Digests => Self::Root,
            What::SkipTime { .. } | What::Login { .. } => return None,
        })
    }
}
