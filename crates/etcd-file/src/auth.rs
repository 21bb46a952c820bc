//! Users and roles: the buckets `auth`, `authUsers` and `authRoles`.
//!
//! The values are the messages `authpb.User` and `authpb.Role`, under their names.

use crate::protobuf::{Field, for_each_field, put_bytes, put_number};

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

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    pub name: String,
    /// In the order of their keys. The same range may occur twice.
    pub permissions: Vec<Permission>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Permission {
    /// 0 to read, 1 to write, 2 for both.
    pub kind: u64,
    /// The first key.
    pub key: Vec<u8>,
    /// The end of the range, as in a request.
    pub range_end: Vec<u8>,
}

impl User {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut value = Vec::new();
        put_bytes(1, self.name.as_bytes(), &mut value);
        put_bytes(2, self.hash.as_deref().unwrap_or_default().as_bytes(), &mut value);
        for role in &self.roles {
            put_bytes(3, role.as_bytes(), &mut value);
        }

        // The only option is `no_password`.
        let mut options = Vec::new();
        put_number(1, self.hash.is_none().into(), &mut options);
        put_bytes(4, &options, &mut value);
        value
    }

    pub(crate) fn decode(value: &[u8]) -> Option<Self> {
        let mut name: &[u8] = &[];
        let mut hash: &[u8] = &[];
        let mut roles = Vec::new();
        let mut options: &[u8] = &[];
        for_each_field(value, |field| match field {
            (1, Field::Bytes(bytes)) => name = bytes,
            (2, Field::Bytes(bytes)) => hash = bytes,
            (3, Field::Bytes(bytes)) => roles.push(text(bytes)),
            (4, Field::Bytes(bytes)) => options = bytes,
            _ => {}
        })?;

        // The option `no_password` overrides a stored hash.
        let mut has_password = !hash.is_empty();
        for_each_field(options, |field| has_password &= !matches!(field, (1, Field::Number(1..))))?;
        let hash = if has_password { Some(text(hash)?) } else { None };

        Some(Self { name: text(name)?, hash, roles: roles.into_iter().collect::<Option<_>>()? })
    }
}

impl Role {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut value = Vec::new();
        put_bytes(1, self.name.as_bytes(), &mut value);
        for Permission { kind, key, range_end } in &self.permissions {
            let mut permission = Vec::new();
            put_number(1, *kind, &mut permission);
            put_bytes(2, key, &mut permission);
            put_bytes(3, range_end, &mut permission);
            put_bytes(2, &permission, &mut value);
        }
        value
    }

    pub(crate) fn decode(value: &[u8]) -> Option<Self> {
        let mut name: &[u8] = &[];
        let mut permissions = Vec::new();
        for_each_field(value, |field| match field {
            (1, Field::Bytes(bytes)) => name = bytes,
            (2, Field::Bytes(bytes)) => permissions.push(Permission::decode(bytes)),
            _ => {}
        })?;

        Some(Self {
            name: text(name)?,
            permissions: permissions.into_iter().collect::<Option<_>>()?,
        })
    }
}

impl Permission {
    fn decode(value: &[u8]) -> Option<Self> {
        let mut permission = Self::default();
        for_each_field(value, |field| match field {
            (1, Field::Number(kind)) => permission.kind = kind,
            (2, Field::Bytes(key)) => permission.key = key.to_vec(),
            (3, Field::Bytes(end)) => permission.range_end = end.to_vec(),
            _ => {}
        })?;
        Some(permission)
    }
}

fn text(bytes: &[u8]) -> Option<String> {
    String::from_utf8(bytes.to_vec()).ok()
}
