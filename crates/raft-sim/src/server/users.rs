//! The users: an administrator who adds them and keeps changing their rights and passwords, and
//! their logins. `ledger::rights` judges what they are allowed.

use std::time::Duration;

use kv_proto::auth::{AuthCommand, Permission, ROOT, Right, Secret};
use kv_proto::{Caller, Principal, Revision};
use raft_core::Time;

use super::asked::What;
use super::clients::Asked;
use super::entrance::client;
use super::plan::Plan;
use super::schedule::ScheduledEvent;
use super::world::World;
use crate::rng::Rng;
use crate::violation::{Checked, Violation, check};

/// The users, each with a role of the same name. The first is root.
pub(super) const NAMES: [&str; 3] = [ROOT, "ann", "bob"];

/// The keys below this one are the narrow range of permissions. The wide one has all keys.
pub(super) const NARROW_END: u8 = 3;

/// The number of a password. No two are equal.
pub(super) type Password = u64;

/// Who has sent a request, as the client knows it. `None` without a valid login.
pub(super) type Sender = Option<(u8, Password)>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UserChange {
    AddUser(u8, Password),
    AddRole(u8),
    GrantRole(u8),
    SetPassword(u8, Password),
    /// Grants, replaces or revokes the permission for one of the two ranges.
    Permit {
        user: u8,
        is_wide: bool,
        right: Option<Right>,
    },
    Enable(bool),
}

#[derive(Debug)]
pub(super) struct Users {
    rng: Rng,
    last_password: Password,
    tokens: [Option<Token>; NAMES.len()],
}

#[derive(Debug)]
struct Token {
    secret: Secret,
    password: Password,
    /// When it was issued, or last accepted by any node.
    used_at: Time,
    /// The time of the request for it, and the revision of its node then.
    asked: (Time, Revision),
}

impl Users {
    pub(super) fn new(plan: &Plan) -> Self {
        Self { rng: Rng::new(plan.seed, "users"), last_password: 0, tokens: Default::default() }
    }

    pub(super) fn any(&mut self) -> u8 {
        self.rng.pick(&[0, 1, 2])
    }

    pub(super) fn log_in(
        &mut self,
        asked: &Asked,
        (user, password): (u8, Password),
        secret: Secret,
        now: Time,
    ) {
        let asked = (asked.since, asked.base);
        self.tokens[usize::from(user)] = Some(Token { secret, password, used_at: now, asked });
    }

    pub(super) fn log_out(&mut self, user: u8) {
        self.tokens[usize::from(user)] = None;
    }
}

impl World {
    /// The administrator asks the leader for a change, and comes back after a while.
    pub(super) fn administer(&mut self) -> Checked {
        if self.recovery.is_some() {
            return Ok(());
        }
        let Users { rng, last_password, .. } = &mut self.users;
        *last_password += 1;
        let (rights, user) = (self.ledger.rights().current(), rng.pick(&[1, 2]));
        let missing = rights.missing(*last_password);
        let pause = rng.around(Duration::from_millis(if missing.is_some() { 40 } else { 200 }));
        let change = missing.unwrap_or_else(|| match rng.below(20) {
            _ if !rights.is_enabled => UserChange::Enable(true),
            0 => UserChange::Enable(false),
            1..4 => UserChange::SetPassword(rng.pick(&[0, 1, 2]), *last_password),
            _ => {
                let all = [Right::Read, Right::Write, Right::ReadWrite, Right::ReadWrite];
                let right = rng.chance(750).then(|| rng.pick(&all));
                UserChange::Permit { user, is_wide: rng.coin(), right }
            }
        });
        self.later(pause, ScheduledEvent::Administer);
        let Some(leader) = self.leader() else { return Ok(()) };
        self.ask_of(leader, What::Users(change), Duration::from_secs(2)).map(drop)
    }

    /// Returns the login that a user without a token usually begins with. Some use an old password.
    pub(super) fn due_login(&mut self, user: u8) -> Option<What> {
        let (rights, rng) = (self.ledger.rights(), &mut self.users.rng);
        let is_due = rights.current().is_enabled && self.users.tokens[usize::from(user)].is_none();
        let passwords = rights.passwords(user).filter(|_| is_due);
        let password = passwords.take(if rng.chance(200) { 2 } else { 1 }).last()?;
        rng.chance(800).then_some(What::Login { user, password })
    }

    /// Presents a user's token to a node, as every call of etcd's API does. Returns `None` if the
    /// node is down, or too far behind to tell.
    pub(super) fn identify(
        &mut self,
        at: usize,
        user: u8,
    ) -> Result<Option<(Caller, Sender)>, Violation> {
        let Some(process) = self.nodes[at].serving() else { return Ok(None) };
        let Some(token) = &mut self.users.tokens[usize::from(user)] else {
            return Ok(Some((client(user, Principal::Anonymous), None)));
        };
        let Some(principal) = process.shared.identify(token.secret.expose().as_bytes()) else {
            return Ok(None);
        };
        // Tokens count whole milliseconds.
        let (ttl, rounding) = (self.plan.sizes.token_ttl, Duration::from_millis(1));
        if principal == Principal::Invalid {
            let is_void = self.now.since(token.asked.0) + rounding >= ttl
                || self.ledger.rights().from(token.asked.1).any(|it| !it.is_enabled);
            check(is_void, "a new token is accepted", || format!("not by node {}", at + 1))?;
            self.tally.reach("tokens rejected");
            return Ok(Some((client(user, principal), None)));
        }
        let idle = self.now.since(token.used_at);
        check(idle <= ttl + rounding, "an unused token expires", || {
            format!("node {} accepts one after {idle:?}", at + 1)
        })?;
        token.used_at = self.now;
        Ok(Some((client(user, principal), Some((user, token.password)))))
    }

    /// Returns a user as if it had just logged in, for requests that must not wait for that.
    pub(super) fn logged_in(&self, user: u8) -> (Caller, Sender) {
        let known = self.ledger.copy().auth().user(NAMES[usize::from(user)]);
        let password = self.ledger.rights().passwords(user).next();
        (client(user, known.map(|it| it.0).unwrap_or_default()), password.map(|it| (user, it)))
    }
}

impl UserChange {
    pub(super) fn command(self) -> AuthCommand {
        let name = |user: u8| NAMES[usize::from(user)].to_owned();
        match self {
            Self::AddUser(user, password) => {
                AuthCommand::AddUser { name: name(user), hash: Some(hash(password)) }
            }
            Self::AddRole(user) => AuthCommand::AddRole { name: name(user) },
            Self::GrantRole(user) => AuthCommand::GrantRole { user: name(user), role: name(user) },
            Self::SetPassword(user, password) => {
                AuthCommand::SetPassword { name: name(user), hash: hash(password) }
            }
            Self::Permit { user, is_wide, right } => {
                let (role, key) = (name(user), vec![0]);
                let range_end = vec![if is_wide { 0 } else { NARROW_END }];
                match right {
                    Some(right) => {
                        let permission = Permission::new(right, key, range_end);
                        AuthCommand::GrantPermission { role, permission }
                    }
                    None => AuthCommand::RevokePermission { role, key, range_end },
                }
            }
            Self::Enable(true) => AuthCommand::Enable,
            Self::Enable(false) => AuthCommand::Disable,
        }
    }
}

/// Returns a hash with the lowest cost, and always the same one.
fn hash(password: Password) -> Secret {
    let parts = bcrypt::hash_with_salt(password.to_string(), 4, [0; 16]);
    parts.expect("the cost is valid").format_for_version(bcrypt::Version::TwoA).into()
}
