//! Authentication: turns passwords, tokens and certificate names into principals.
//!
//! What a principal may do is decided in `kv-store`. Here are the parts that need a clock or much
//! processor time: `tokens`, and `passwords` with their `throttle`.

mod password_change;
mod passwords;
mod throttle;
mod tokens;

use hmac::{Hmac, KeyInit, Mac};
use kv_proto::auth::Secret;
use sha2::Sha256;

pub(crate) use self::password_change::is_signed;
pub use self::passwords::{PasswordJob, PasswordWork, Passwords, hash};
pub use self::tokens::Tokens;

fn mac(key: &Secret, message: &[u8]) -> Hmac<Sha256> {
    let mac = Hmac::new_from_slice(key.expose().as_bytes());
    mac.expect("HMAC takes a key of any length").chain_update(message)
}
