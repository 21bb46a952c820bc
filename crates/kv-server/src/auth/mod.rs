//! Authentication: turns passwords, tokens and certificate names into principals.
//!
//! What a principal may do is decided in `kv-store`. Here are the parts that need a clock, random
//! numbers or much processor time: `tokens`, the thread of `passwords` with its `throttle`, and
//! `reset`, the way back in for an operator who is locked out.

mod passwords;
pub(crate) mod reset;
mod throttle;
mod tokens;

use std::io;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use hmac::{Hmac, KeyInit, Mac};
use kv_proto::auth::Secret;
use sha2::Sha256;

pub(crate) use self::passwords::{Job, Passwords, Task, hash};
pub(crate) use self::tokens::Tokens;

/// Returns a new key from the random source of the system.
pub(crate) fn random_key() -> io::Result<Secret> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(io::Error::other)?;
    Ok(BASE64_URL_SAFE_NO_PAD.encode(bytes).into())
}

fn mac(key: &Secret, message: &[u8]) -> Hmac<Sha256> {
    let mac = Hmac::new_from_slice(key.expose().as_bytes());
    mac.expect("HMAC takes a key of any length").chain_update(message)
}
