//! The signature of a [`PasswordChange`], with which a user replaces its own password.
//!
//! A login alone must not suffice, or a stolen token would take the account for good. The current
//! password cannot be part of the command, which enters the log. So a node checks it first, and
//! signs the change with the token key. Any node can then admit the command.

use hmac::{Hmac, Mac};
use kv_proto::Principal;
use kv_proto::auth::{PasswordChange, Secret};
use kv_store::Auth;
use sha2::Sha256;

use super::mac;

/// Makes the signed text longer than that of any token, so that neither can stand for the other.
const PURPOSE: &[u8] = b"a user changes its own password: ";

/// Returns the change of a user's current password to `hash`. `None` while there is no token key.
pub(super) fn sign(auth: &Auth, name: &str, hash: Secret) -> Option<PasswordChange> {
    let (Principal::User { generation, .. }, _) = auth.user(name)? else { return None };
    let mut change = PasswordChange { name: name.into(), generation, hash, signature: Vec::new() };

    change.signature = mac_of(auth, &change)?.finalize().into_bytes().to_vec();
    Some(change)
}

pub(crate) fn is_signed(auth: &Auth, change: &PasswordChange) -> bool {
    mac_of(auth, change).is_some_and(|mac| mac.verify_slice(&change.signature).is_ok())
}

fn mac_of(auth: &Auth, change: &PasswordChange) -> Option<Hmac<Sha256>> {
    // The ID, unlike the name, is never that of another user later.
    let user_id = auth.user(&change.name)?.0.user_id()?;
    let numbers = [user_id, change.generation].map(u32::to_le_bytes);

    let mac = mac(auth.token_key()?, PURPOSE).chain_update(numbers.as_flattened());
    Some(mac.chain_update(change.hash.expose()))
}
