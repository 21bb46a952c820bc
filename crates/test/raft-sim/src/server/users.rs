//! The simulated users: an administrator who adds them and keeps changing their rights, passwords
//! and certificates, and their logins. `ledger::rights` judges what they are allowed.

use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use kv_proto::auth::{AuthCommand, Permission, ROOT, Right, Secret};
use kv_proto::{Caller, Principal, Revision};
use raft_core::Time;

use super::certificates::{Certificate, KeyringChange, MAX_SERIAL};
use super::clients::Asked;
use super::entrance::client;
use super::ledger::Needs;
use super::plan::Plan;
use super::request::ClientRequest;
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
pub(super) type Sender = Option<(u8, Credential)>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Credential {
    Password(Password),
    /// A login with a password, after this many changes of the users.
    Token(Password, u64),
    /// The certificate was issued after this many `revocations` of all certificates of its user.
    Certificate {
        authority: u32,
        revocations: u32,
        serial: u64,
    },
}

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
    Keyring(KeyringChange),
}

#[derive(Debug)]
pub(super) struct Users {
    rng: Rng,
    last_password: Password,
    tokens: [Option<Token>; NAMES.len()],
    certificates: [Option<Certificate>; NAMES.len()],
    last_serial: u64,
}

#[derive(Debug)]
struct Token {
    secret: Secret,
    credential: Credential,
    /// The index and the incarnation of the node that has served the login.
    node: usize,
    start: u64,
    /// Whom the connection of the login acts as on that node.
    principal: Principal,
    /// When it was issued, or last accepted by any node.
    used_at: Time,
    /// When the login was sent.
    requested_at: Time,
    /// The revision of the node at that time.
    base: Revision,
}

impl Users {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            rng: Rng::new(plan.seed, "users"),
            last_password: 0,
            tokens: Default::default(),
            certificates: Default::default(),
            last_serial: 0,
        }
    }

    pub(super) fn any(&mut self) -> u8 {
        self.rng.pick(&[0, 1, 2])
    }

    pub(super) fn log_in(
        &mut self,
        asked: &Asked,
        (user, password): (u8, Password),
        (secret, principal): (Secret, Principal),
        now: Time,
    ) {
        let claims = BASE64_URL_SAFE_NO_PAD.decode(secret.expose()).expect("a node has made it");
        let changes = u64::from_le_bytes(*claims[9..].first_chunk().expect("a node has made it"));

        self.tokens[usize::from(user)] = Some(Token {
            secret,
            credential: Credential::Token(password, changes),
            node: asked.at,
            start: asked.start,
            principal,
            used_at: now,
            requested_at: asked.since,
            base: asked.base,
        });
    }

    /// Discards a credential that a node has rejected. A certificate is usually tried again.
    pub(super) fn log_out(&mut self, user: u8, sender: Sender) {
        if !matches!(sender, Some((_, Credential::Certificate { .. }))) {
            self.tokens[usize::from(user)] = None;
        } else if self.rng.chance(200) {
            self.certificates[usize::from(user)] = None;
        }
    }
}

impl World {
    /// Requests a change of the users from the leader, and schedules the next one.
    pub(super) fn administer(&mut self) -> Checked {
        if self.recovery.is_some() {
            return Ok(());
        }

        // Until the opening, the users come from the source.
        if self.ledger.standby().is_closed() {
            self.schedule_after(Duration::from_millis(200), ScheduledEvent::Administer);
            return Ok(());
        }

        let Users { rng, last_password, certificates, last_serial, .. } = &mut self.users;
        *last_password += 1;
        let rights = self.ledger.rights().current();
        let user = rng.pick(&[1, 2]);
        let auth = self.ledger.copy().auth();

        let certificate = &mut certificates[usize::from(user)];
        if certificate.is_none() && *last_serial < MAX_SERIAL {
            *certificate =
                Certificate::issue(auth, user, *last_serial + 1, rights.revocations(user));
            *last_serial += u64::from(certificate.is_some());
        }

        let missing = rights.missing(*last_password);
        let pause = rng.around(Duration::from_millis(if missing.is_some() { 40 } else { 200 }));
        let change = missing.unwrap_or_else(|| match rng.below(30) {
            _ if !rights.is_enabled => UserChange::Enable(true),
            0 => UserChange::Enable(false),
            1..4 => UserChange::SetPassword(rng.pick(&[0, 1, 2]), *last_password),
            4..14 => UserChange::Keyring(match (certificate, rng.below(5)) {
                (Some(it), 0) => KeyringChange::Revoke { serial: it.serial },
                (Some(_), 1) => KeyringChange::RevokeUser(user),
                _ => KeyringChange::next_step(auth.keyring()),
            }),
            _ => {
                let all = [Right::Read, Right::Write, Right::ReadWrite, Right::ReadWrite];
                let right = rng.chance(750).then(|| rng.pick(&all));
                UserChange::Permit { user, is_wide: rng.coin(), right }
            }
        });

        self.schedule_after(pause, ScheduledEvent::Administer);
        let Some(leader) = self.leader() else { return Ok(()) };
        self.request_from(leader, ClientRequest::Users(change), Duration::from_secs(2)).map(drop)
    }

    /// Returns the login that a user without a token usually begins with. Some use an old password.
    pub(super) fn due_login(&mut self, user: u8) -> Option<ClientRequest> {
        let rights = self.ledger.rights();
        let rng = &mut self.users.rng;
        let is_due = rights.current().is_enabled && self.users.tokens[usize::from(user)].is_none();
        let passwords = rights.passwords(user).filter(|_| is_due);

        let recent_count = if rng.chance(200) { 2 } else { 1 };
        let password = passwords.take(recent_count).last()?;
        rng.chance(800).then_some(ClientRequest::Login { user, password })
    }

    /// Presents a user's certificate or token to a node, or uses the connection of its login.
    /// Returns `None` if the node is down, or too far behind to tell.
    pub(super) fn identify(
        &mut self,
        node_index: usize,
        user: u8,
    ) -> Result<Option<(Caller, Sender)>, Violation> {
        let Some(process) = self.nodes[node_index].serving() else { return Ok(None) };
        let Users { rng, tokens, certificates, .. } = &mut self.users;
        if let Some(certificate) = &certificates[usize::from(user)]
            && rng.chance(400)
        {
            let principal = process.shared.auth.get().certified(&certificate.user);
            let sender = Some((user, certificate.credential));
            return Ok(principal.map(|principal| (client(user, principal), sender)));
        }

        let Some(token) = &mut tokens[usize::from(user)] else {
            return Ok(Some((client(user, Principal::Anonymous), None)));
        };
        let sender = Some((user, token.credential));
        let is_still_connected =
            token.node == node_index && self.nodes[node_index].runs(token.start);
        if is_still_connected && rng.coin() {
            return Ok(Some((client(user, token.principal), sender)));
        }

        let Some(principal) = process.shared.identify(token.secret.expose().as_bytes()) else {
            return Ok(None);
        };

        // Tokens count whole milliseconds.
        let ttl = self.plan.sizes.token_ttl;
        let rounding = Duration::from_millis(1);
        if principal == Principal::Invalid {
            let may_have_expired = self.now.since(token.requested_at) + rounding >= ttl;
            let mut states = self.ledger.rights().since_revision(token.base);
            let is_void = may_have_expired
                || states.any(|it| !it.is_enabled || !it.permits(sender, Needs::Login));
            check(is_void, "a new token is accepted", || {
                format!("not by node {}", node_index + 1)
            })?;
            self.tally.reach("tokens rejected");
            return Ok(Some((client(user, principal), None)));
        }

        let idle = self.now.since(token.used_at);
        check(idle <= ttl + rounding, "an unused token expires", || {
            format!("node {} accepts one after {idle:?}", node_index + 1)
        })?;
        token.used_at = self.now;
        Ok(Some((client(user, principal), sender)))
    }

    /// Returns a user as if it had just logged in, for requests that must not wait for that.
    pub(super) fn logged_in(&self, user: u8) -> (Caller, Sender) {
        let known = self.ledger.copy().auth().user(NAMES[usize::from(user)]);
        let principal = known.map_or_default(|user| user.0);

        let password = self.ledger.rights().passwords(user).next();
        let sender = password.map(|password| (user, Credential::Password(password)));
        (client(user, principal), sender)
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
                let role = name(user);
                let key = vec![0];
                let range_end = vec![if is_wide { 0 } else { NARROW_END }];
                match right {
                    Some(right) => {
                        let permission = Permission::new(right, key, range_end);
                        AuthCommand::GrantPermission { role, permission }
                    }
                    None => AuthCommand::RevokePermission { role, key, range_end },
                }
            }
            Self::Keyring(change) => change.command(),
            Self::Enable(true) => AuthCommand::Enable,
            Self::Enable(false) => AuthCommand::Disable,
        }
    }
}

/// Hashes a password with bcrypt's lowest cost. The salt is fixed to keep runs deterministic.
fn hash(password: Password) -> Secret {
    let parts = bcrypt::hash_with_salt(password.to_string(), 4, [0; 16]);
    parts.expect("the cost is valid").format_for_version(bcrypt::Version::TwoA).into()
}
