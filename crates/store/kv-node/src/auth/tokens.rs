//! [`Tokens`]: issues and verifies the tokens that stand for a login.
//!
//! A token is signed with a replicated key, so every node accepts it and none has to store it:
//!
//! ```text
//! principal (9) | changes of the users (8) | time of issue (8) | HMAC-SHA256 (32), in base64
//! ```
//!
//! It is valid for `auth-token-ttl` after its issue or its last use on this node. etcd's tokens
//! slide in the same way, and some clients never log in again. A node may also limit the age of a
//! token, however it is used, as etcd does with JWT.
//!
//! The token is no JWT, which would add nothing: clients treat tokens as opaque.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use hmac::Mac;
use kv_proto::Principal;
use kv_proto::auth::Secret;
use kv_store::Auth;

use super::mac;

const SIGNATURE_BYTES: usize = 32;

/// The maximum number of tokens whose last use is known. Others count from their issue.
const MAX_USED: usize = 100_000;

/// The minimum time between two searches for expired tokens, in milliseconds.
const SWEEP_MILLIS: u64 = 10_000;

/// The tokens that were used on this node. Clones share them. All times are the node's Unix
/// time in milliseconds: the store's clock stands still when nothing waits for it.
#[derive(Clone, Debug, Default)]
pub struct Tokens {
    used: Arc<Mutex<Used>>,
    max_age_millis: Option<u64>,
}

/// The tokens that were verified. This cache also saves verifying a signature for every request.
#[derive(Default)]
struct Used {
    /// The key that all of these tokens were verified with.
    key: Secret,
    /// For each token: its user, the time of its last use, and when it reaches its maximum age.
    last_uses: HashMap<Box<[u8]>, (Principal, u64, u64)>,
    swept_at: u64,
}

/// The signed part of a token.
struct Claims {
    principal: Principal,
    changes: u64,
    issued_at: u64,
}

impl Tokens {
    /// Accepts no token that is older than `max_age`, and renews none.
    pub fn with_max_age(max_age: Option<Duration>) -> Self {
        let max_age_millis = max_age.map(|it| it.as_millis().try_into().unwrap_or(u64::MAX));
        Self { used: Arc::default(), max_age_millis }
    }

    /// Returns when a token that was issued at this time is too old.
    pub(crate) fn end_of(&self, issued_at: u64) -> u64 {
        issued_at.saturating_add(self.max_age_millis.unwrap_or(u64::MAX))
    }

    /// Returns a new token, or `None` while the cluster has no key.
    pub(crate) fn issue(auth: &Auth, principal: Principal, now: u64) -> Option<Secret> {
        let claims = [&principal.to_bytes()[..], &auth.changes().to_le_bytes(), &now.to_le_bytes()];
        let mut token = claims.concat();
        token.extend(mac(auth.token_key()?, &token).finalize().into_bytes());
        Some(BASE64.encode(token).into())
    }

    /// Returns a successor for a valid token that has had a quarter of its life. Only this node
    /// knows that the token is in use, and its client may soon need another node.
    pub(crate) fn renew(
        &self,
        auth: &Auth,
        token: &Secret,
        now: u64,
        ttl_millis: u64,
    ) -> Option<Secret> {
        let decoded = BASE64.decode(token.expose()).ok()?;
        let claims = Claims::decode(&decoded[..decoded.len().checked_sub(SIGNATURE_BYTES)?])?;

        let is_due = now.saturating_sub(claims.issued_at) >= ttl_millis / 4;
        if !is_due || self.max_age_millis.is_some() {
            return None;
        }
        Self::issue(auth, claims.principal, now)
    }

    /// Returns whom a token stands for. `None` means that it may be newer than `auth`: the node
    /// must catch up before it can tell.
    pub(crate) fn identify(
        &self,
        auth: &Auth,
        token: &[u8],
        now: u64,
        ttl_millis: u64,
    ) -> Option<Principal> {
        let is_live = |since: u64| now < since.saturating_add(ttl_millis);
        let used = &mut *self.used.lock().unwrap_or_else(PoisonError::into_inner);

        // A token that is in use needs no verification, and each use restarts its TTL.
        if auth.token_key() == Some(&used.key)
            && let Some((principal, used_at, ends_at)) = used.last_uses.get_mut(token)
            && now < *ends_at
            && is_live(*used_at)
        {
            *used_at = now;
            return Some(*principal);
        }

        let decoded = BASE64.decode(token).unwrap_or_default();
        let (signed, signature) = decoded.split_at(decoded.len().saturating_sub(SIGNATURE_BYTES));
        let claims = Claims::decode(signed);
        if claims.as_ref().is_some_and(|claims| claims.changes > auth.changes()) {
            return None;
        }
        let (Some(Claims { principal, issued_at, .. }), Some(key)) = (claims, auth.token_key())
        else {
            return Some(Principal::Invalid);
        };

        let ends_at = self.end_of(issued_at);
        let has_expired = !is_live(issued_at) || now >= ends_at;
        if mac(key, signed).verify_slice(signature).is_err() || has_expired {
            return Some(Principal::Invalid);
        }
        let principal = principal.with_proof(auth.token_proof(ends_at));

        // Cache the token. A new signing key invalidates all earlier ones.
        if used.key != *key {
            *used = Used { key: key.clone(), ..Used::default() };
        }
        if now.abs_diff(used.swept_at) >= SWEEP_MILLIS {
            used.last_uses.retain(|_, (_, used_at, _)| is_live(*used_at));
            used.swept_at = now;
        }
        if used.last_uses.len() < MAX_USED {
            used.last_uses.insert(token.into(), (principal, now, ends_at));
        }
        Some(principal)
    }
}

impl Claims {
    fn decode(bytes: &[u8]) -> Option<Self> {
        let (rest, issued_at) = bytes.split_last_chunk()?;
        let (principal, changes) = rest.split_last_chunk()?;
        let principal = Principal::from_bytes(principal);
        // Only users have tokens.
        principal.user_id()?;

        Some(Self {
            principal,
            changes: u64::from_le_bytes(*changes),
            issued_at: u64::from_le_bytes(*issued_at),
        })
    }
}

impl std::fmt::Debug for Used {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} tokens", self.last_uses.len())
    }
}

#[cfg(test)]
mod tests {
    use kv_proto::auth::{AuthCommand, ROOT};
    use kv_proto::{ClusterCommand, Limits};
    use kv_store::{Position, Store};

    use super::*;

    const TTL: u64 = 100;

    fn apply(store: &mut Store, commands: impl IntoIterator<Item = AuthCommand>) -> Arc<Auth> {
        for command in commands {
            let mut bytes = Vec::new();
            Principal::Node.enclose(&mut bytes);
            ClusterCommand::Auth(command).encode(&mut bytes).unwrap();
            let at = Position { term: 1, index: store.applied_index() + 1 };
            store.apply(at, &bytes).unwrap().result.unwrap();
        }
        Arc::clone(store.auth())
    }

    fn enable(key: &str) -> [AuthCommand; 2] {
        [AuthCommand::Enable, AuthCommand::ProvideTokenKey(key.into())]
    }

    /// Returns a store with authentication, root, and a token from time 1000.
    fn logged_in() -> (Store, Principal, Vec<u8>) {
        let mut store = Store::new(Limits::default());
        let add = AuthCommand::AddUser { name: ROOT.into(), hash: None };
        apply(&mut store, [add, AuthCommand::GrantRole { user: ROOT.into(), role: ROOT.into() }]);
        let auth = apply(&mut store, enable("first"));
        let root = auth.user(ROOT).unwrap().0.with_proof(auth.token_proof(u64::MAX));
        (store, root, Tokens::issue(&auth, root, 1000).unwrap().expose().into())
    }

    #[test]
    fn a_token_lives_as_long_as_it_is_used_on_the_same_node() {
        let (store, root, token) = logged_in();
        let node = Tokens::default();
        for now in [1099, 1198, 1297] {
            assert_eq!(node.identify(store.auth(), &token, now, TTL), Some(root));
        }
        let other_node = Tokens::default().identify(store.auth(), &token, 1297, TTL);
        assert_eq!(other_node, Some(Principal::Invalid));
        assert_eq!(node.identify(store.auth(), &token, 1397, TTL), Some(Principal::Invalid));
    }

    #[test]
    fn a_maximum_age_ends_a_token_that_is_in_use_and_no_successor_extends_it() {
        let (store, root, token) = logged_in();
        let auth = store.auth();
        let node = Tokens::with_max_age(Some(Duration::from_millis(150)));
        let found = [1080, 1149, 1150].map(|now| node.identify(auth, &token, now, TTL).unwrap());
        let root = root.with_proof(auth.token_proof(1150));
        assert_eq!(found, [root, root, Principal::Invalid]);
        let token = Secret::from(String::from_utf8(token).unwrap());
        assert!(Tokens::default().renew(auth, &token, 1080, TTL).is_some());
        assert!(node.renew(auth, &token, 1080, TTL).is_none());
    }

    #[test]
    fn no_changed_or_shortened_token_stands_for_a_user() {
        let (store, _, token) = logged_in();
        let node = Tokens::default();
        let bytes = BASE64.decode(&token).unwrap();
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            for forged in [&changed[..], &bytes[..at]] {
                let found =
                    node.identify(store.auth(), BASE64.encode(forged).as_bytes(), 1000, TTL);
                assert!(matches!(found, None | Some(Principal::Invalid)), "byte {at}: {found:?}");
            }
        }
    }

    #[test]
    fn disabling_ends_every_token_and_a_lagging_node_cannot_tell() {
        let (mut store, root, token) = logged_in();
        let node = Tokens::default();
        let lagging = Arc::clone(store.auth());
        assert_eq!(node.identify(&lagging, &token, 1000, TTL), Some(root));
        apply(&mut store, [AuthCommand::Disable]);
        let auth = apply(&mut store, enable("second"));
        assert_eq!(node.identify(&auth, &token, 1000, TTL), Some(Principal::Invalid));
        let newer = Tokens::issue(&auth, root, 1000).unwrap();
        assert_eq!(node.identify(&lagging, newer.expose().as_bytes(), 1000, TTL), None);
    }
}
