//! [`StoreContent`]: the state of a Quorate store, as the content of etcd's snapshot file.
//!
//! The file has the keys, leases and users of one revision, and no history before it.

use std::io;

use kv_proto::auth::Right;
use kv_proto::{KeyValue, LeaseId, Revision};
use kv_store::snapshot::{Current, Snapshot};

use crate::auth::{Auth, Permission, Role, User};
use crate::record::{Lease, Put, Shape, Version};
use crate::stream::Content;
use crate::writer::Totals;

#[derive(Debug)]
pub struct StoreContent<F> {
    current: Current,
    /// The newest first.
    shapes: Vec<Shape>,
    /// The file of a standby replaces its source, whose clients may have no login.
    is_login_local: bool,
    is_wanted: F,
}

impl<F: Fn() -> bool> StoreContent<F> {
    /// Reads the keys. This and every later read fail as soon as `is_wanted` is false.
    pub fn new(snapshot: Snapshot, is_wanted: F) -> io::Result<Self> {
        let is_login_local =
            snapshot.standby().is_some_and(|it| it.is_closed() && !it.source_auth.is_enabled);

        let mut shapes = Vec::new();
        let current = Current::find_with(snapshot, &is_wanted, |pair, value_bytes| {
            shapes.push(version(pair, 0).shape(value_bytes as usize));
        });
        let current = current.map_err(io::Error::other)?.ok_or(io::ErrorKind::BrokenPipe)?;
        Ok(Self { current, shapes, is_login_local, is_wanted })
    }
}

impl<F: Fn() -> bool> Content for StoreContent<F> {
    fn totals(&self) -> Totals {
        let position = self.current.position();
        let revision = self.current.revision();
        Totals { compacted: revision.get(), applied_index: position.index, term: position.term }
    }

    fn shapes(&self) -> Box<dyn Iterator<Item = Shape> + '_> {
        Box::new(self.shapes.iter().rev().copied())
    }

    fn versions(&self, add: &mut dyn FnMut(&Version<'_>) -> io::Result<()>) -> io::Result<()> {
        let mut last = Revision::ZERO;
        let mut sub = 0;

        for pairs in self.current.pairs() {
            if !(self.is_wanted)() {
                return Err(io::ErrorKind::BrokenPipe.into());
            }

            for pair in pairs.map_err(io::Error::other)? {
                // etcd numbers the changes within one revision.
                sub = if pair.mod_revision == last { sub + 1 } else { 0 };
                last = pair.mod_revision;
                add(&version(&pair, sub))?;
            }
        }
        Ok(())
    }

    fn leases(&self) -> Vec<Lease> {
        let lease = |(id, ttl_millis): &(LeaseId, u64)| Lease {
            id: id.get(),
            ttl_seconds: ttl_millis.div_ceil(1000),
        };
        self.current.leases().iter().map(lease).collect()
    }

    fn auth(&self) -> Auth {
        let auth = self.current.auth();

        let user = |name: String| User {
            hash: auth.user(&name).and_then(|(_, hash)| hash).map(|it| it.expose().to_owned()),
            roles: auth.roles_of(&name).unwrap_or_default(),
            name,
        };
        let permission = |kv_proto::auth::Permission { right, key, range_end, .. }| {
            let kind = match right {
                Right::Read => 0,
                Right::Write => 1,
                Right::ReadWrite => 2,
            };
            Permission { kind, key, range_end }
        };
        let role = |name: String| {
            let permissions = auth.permissions_of(&name).into_iter().flatten();
            Role { permissions: permissions.map(permission).collect(), name }
        };

        Auth {
            is_enabled: auth.is_enabled() && !self.is_login_local,
            revision: auth.revision(),
            users: auth.users().into_iter().map(user).collect(),
            roles: auth.roles().into_iter().map(role).collect(),
        }
    }
}

fn version(pair: &KeyValue, sub: u64) -> Version<'_> {
    let put = Put {
        create_revision: pair.create_revision.get(),
        version: pair.version,
        value: &pair.value,
        lease: pair.lease.map_or(0, LeaseId::get),
    };
    Version { revision: pair.mod_revision.get(), sub, key: &pair.key, put: Some(put) }
}
