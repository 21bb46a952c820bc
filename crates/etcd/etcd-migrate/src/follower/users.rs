//! Mirrors users and roles.

use std::collections::BTreeMap;

use etcd_file::{Auth, Unsupported};
use kv_client::kv_proto::auth::AuthCommand;
use kv_client::kv_proto::standby::{Problem, SourceAuth, Step};
use kv_client::{Client, Credentials};

use super::Follower;
use crate::error::{Error, Result};
use crate::etcd::Etcd;
use crate::source::Source;

/// The users and roles of a source, at least as new as their version.
#[derive(Debug)]
pub(crate) struct Users {
    commands: Vec<AuthCommand>,
    version: SourceAuth,
}

impl Users {
    /// Downloads a snapshot, unless the source has neither users nor roles.
    pub(crate) fn read(source: &mut Etcd) -> Result<Self> {
        let version = source.auth_version()?;
        let commands = Self::commands(&source.auth()?)?;
        Ok(Self { commands, version })
    }

    pub(crate) fn commands(auth: &Auth) -> Result<Vec<AuthCommand>> {
        auth.commands().map_err(|Unsupported { kind, name, why }| {
            let message = format!("cannot mirror the {kind} {name:?}: {why}; change it in etcd");
            Error::Source(Problem::DoesNotFit, message)
        })
    }
}

impl Follower {
    /// Returns the version of the users that the standby has.
    pub(crate) fn users_version(&self) -> SourceAuth {
        let stored = self.standby.state().map(|state| state.source_auth);
        self.written_users.or(stored).unwrap_or_default()
    }

    /// Needs no snapshot.
    pub fn has_current_users(&mut self) -> Result<bool> {
        Ok(!self.source.have_users_changed(self.users_version())?)
    }

    /// Copies the users and roles if they have changed.
    pub fn sync_users(&mut self) -> Result<()> {
        let version = self.source.auth_version()?;
        if version == self.users_version() {
            return Ok(());
        }
        if version.is_enabled && !self.standby.call(Client::auth_status)?.is_enabled {
            self.require_login()?;
        }

        let mut source = self.source.another();
        let users = self.while_keeping_turn(|_| Users::read(&mut source))?;
        self.write_users(users)
    }

    /// Closes the standby before the download of the users, which can take minutes. Meanwhile, the
    /// roles permit nothing, and only the users of this process have a password.
    fn require_login(&mut self) -> Result<()> {
        let mut passwords = BTreeMap::new();
        if let Some(Credentials::Password { user, password }) =
            self.standby.client().config().credentials
        {
            passwords.insert(user, password);
        }
        if let Some((user, password)) = self.source.access().login.clone() {
            passwords.insert(user, password.into());
        }

        let mut auth = self.source.auth_outline()?;
        for user in &mut auth.users {
            if let Some(password) = passwords.get(&user.name) {
                let hash = self.standby.call(|client| client.hash_password(password.clone()))?;
                user.hash = Some(hash.expose().into());
            }
        }

        // No source has this version, so the real users follow even after an interruption.
        let version = SourceAuth::new(0, true);
        self.write_users(Users { commands: Users::commands(&auth)?, version })
    }

    pub(crate) fn write_users(&mut self, Users { commands, version }: Users) -> Result<()> {
        self.standby.send(Step::Users { commands, source: version })?;
        self.written_users = Some(version);

        // The step may have ended this login, from which further clients are derived.
        self.standby.call(Client::users).map(drop)
    }
}
