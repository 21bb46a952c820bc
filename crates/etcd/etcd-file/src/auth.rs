//! Users and roles: the buckets `auth`, `authUsers` and `authRoles`.
//!
//! The values are the messages `authpb.User` and `authpb.Role`, under their names.

use prost::Message;

use crate::messages::{StoredUser, UserOptions};

pub(crate) const ENABLED: &[u8] = b"authEnabled";
pub(crate) const REVISION: &[u8] = b"authRevision";

/// The users and roles of a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Auth {
    /// Whether clients must log in.
    pub is_enabled: bool,
    /// Increases with every change of a user or role; 0 if the file lacks the field.
    pub revision: u64,
    /// In the order of their names.
    pub users: Vec<User>,
    /// In the order of their names.
    pub roles: Vec<Role>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    pub name: String,
    /// The bcrypt hash of the password. `None` if the user can log in only with a certificate.
    pub hash: Option<String>,
    /// The names of the user's roles, in order.
    pub roles: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct Role {
    #[prost(string, tag = 1)]
    pub name: String,
    /// In the order of their keys. The same range may occur twice.
    #[prost(message, repeated, tag = 2)]
    pub permissions: Vec<Permission>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct Permission {
    /// 0 to read, 1 to write, 2 for both.
    #[prost(uint64, tag = 1)]
    pub kind: u64,
    /// The first key.
    #[prost(bytes, tag = 2)]
    pub key: Vec<u8>,
    /// The end of the range, as in a request.
    #[prost(bytes, tag = 3)]
    pub range_end: Vec<u8>,
}

impl User {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let stored = StoredUser {
            name: self.name.clone(),
            password: self.hash.clone().unwrap_or_default().into_bytes(),
            roles: self.roles.clone(),
            options: self.hash.is_none().then_some(UserOptions { no_password: true }),
        };
        stored.encode_to_vec()
    }

    pub(crate) fn decode(value: &[u8]) -> Option<Self> {
        let StoredUser { name, password, roles, options } = StoredUser::decode(value).ok()?;

        // The option `no_password` overrides a stored hash.
        let has_password = !password.is_empty() && !options.is_some_and(|it| it.no_password);
        let hash = if has_password { Some(String::from_utf8(password).ok()?) } else { None };

        Some(Self { name, hash, roles })
    }
}
