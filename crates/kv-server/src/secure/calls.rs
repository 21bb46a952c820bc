//! Responds to an operator's requests for join tokens and certificates.

use kv_proto::RpcError;
use kv_proto::auth::AuthError;
use kv_proto::keyring::{JOIN_TOKEN_SECONDS, KeyringCall, KeyringReply, KeyringStatus, TokenHash};
use kv_store::Auth;

use super::issue;
use super::join_token::{self, JoinToken};
use crate::system::random_key;

/// Responds to a call that has been authorised.
pub(crate) fn respond(auth: &Auth, call: KeyringCall) -> Result<KeyringReply, RpcError> {
    let keyring = auth.keyring();
    Ok(match call {
        KeyringCall::Status => KeyringReply::Status(KeyringStatus {
            stage: keyring.stage,
            authorities: keyring.authority_ids(),
            confirmed: keyring.confirmed.clone(),
            revoked: keyring.authorities.iter().flat_map(|it| &it.revoked).copied().collect(),
        }),
        KeyringCall::NewJoinToken => {
            let signer = keyring.signer_of_nodes().ok_or(AuthError::NoAuthority)?;
            let secret = random_key().map_err(|why| RpcError::invalid(why.to_string()))?;
            let (hash, expires_at) = (join_token::hash(&secret), issue::now() + JOIN_TOKEN_SECONDS);
            let token = JoinToken::new(&signer.nodes.0, secret).to_text();
            KeyringReply::JoinToken(token, TokenHash { hash, expires_at })
        }
        KeyringCall::Issue(name) => {
            keyring.signer_of_users().ok_or(AuthError::NoAuthority)?;
            let id = auth.user(&name).and_then(|(user, _)| user.user_id());
            let user = (&*name, id.ok_or(AuthError::UserNotFound)?);
            let issued = issue::for_user(keyring, user, issue::now());
            let issued = issued.map_err(|why| RpcError::invalid(why.to_string()))?;
            KeyringReply::Issued(issued.ok_or(AuthError::NoAuthority)?)
        }
    })
}
