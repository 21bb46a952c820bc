//! Version 0.1.2 let anyone remove root from a secure cluster while authentication was disabled.

use kv_proto::auth::{AuthCommand, ROOT};

use crate::Auth;

impl Auth {
    /// Returns the next command that gives a secure cluster its root back, without a password.
    pub fn restoration_of_root(&self) -> Option<AuthCommand> {
        if !self.is_secure() || self.is_root(ROOT) {
            return None;
        }

        Some(match self.user(ROOT) {
            None => AuthCommand::AddUser { name: ROOT.into(), hash: None },
            // Anyone may have chosen this password.
            Some((_, Some(_hash))) => AuthCommand::DeleteUser { name: ROOT.into() },
            Some((_, None)) => AuthCommand::GrantRole { user: ROOT.into(), role: ROOT.into() },
        })
    }
}
