//! [`JoinToken`]: lets a new node and a cluster prove themselves to each other.
//!
//! ```text
//! kv1.<SHA-256 of the node authority's certificate, in base64>.<a random secret>
//! ```

use std::str::FromStr;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use kv_proto::auth::Secret;
use sha2::{Digest, Sha256};

const PREFIX: &str = "kv1";

/// The length of a SHA-256 hash, and of a secret, in base64.
const PART_BYTES: usize = 43;

#[derive(Debug)]
pub(super) struct JoinToken {
    authority_hash: String,
    pub(super) secret: Secret,
}

impl JoinToken {
    /// Combines the certificate of an authority, in PEM, with a secret.
    pub(super) fn new(authority: &str, secret: Secret) -> Self {
        Self { authority_hash: BASE64.encode(Sha256::digest(authority)), secret }
    }

    /// Returns true if the token was made with this certificate.
    pub(super) fn names(&self, authority: &str) -> bool {
        Self::new(authority, Secret::default()).authority_hash == self.authority_hash
    }

    pub(super) fn to_text(&self) -> Secret {
        format!("{PREFIX}.{}.{}", self.authority_hash, self.secret.expose()).into()
    }
}

/// Returns what the cluster stores of a secret.
pub(super) fn hash(secret: &Secret) -> [u8; 32] {
    Sha256::digest(secret.expose()).into()
}

impl FromStr for JoinToken {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match *text.trim().split('.').collect::<Vec<_>>() {
            [PREFIX, hash, secret] if hash.len() == PART_BYTES && secret.len() == PART_BYTES => {
                Ok(Self { authority_hash: hash.into(), secret: secret.into() })
            }
            // It may be a valid secret with a typing error, so it is not quoted.
            _ => Err("--join-token is not a join token: copy the whole line that 'kv-cli \
                      join-token' prints"
                .into()),
        }
    }
}
