//! Responds to an operator's authorized requests for join tokens and certificates.

use kv_node::apply::CertificateTerms;
use kv_proto::RpcError;
use kv_proto::auth::{AuthError, Secret};
use kv_proto::certificates::IssuedCertificate;
use kv_proto::keyring::{JOIN_TOKEN_SECONDS, TokenHash, UserCertificate};
use kv_store::Auth;

use super::issue::{self, Holder};
use super::join_token::{self, JoinToken};
use crate::system::random_key;

/// Creates a join token. Returns its text for the operator, and the hash for the cluster.
pub(crate) fn join_token(auth: &Auth) -> Result<(Secret, TokenHash), RpcError> {
    let signer = auth.keyring().signer_of_nodes().ok_or(AuthError::NoAuthority)?;
    let secret = random_key().map_err(|why| RpcError::invalid(why.to_string()))?;

    let hash = join_token::hash(&secret);
    let expires_at = issue::now() + JOIN_TOKEN_SECONDS;
    Ok((JoinToken::new(&signer.nodes.0, secret).to_text(), TokenHash { hash, expires_at }))
}

/// Issues a certificate. Returns the files for the user, and the record for the cluster.
pub(crate) fn issue_certificate(
    auth: &Auth,
    user: &str,
    terms: CertificateTerms,
) -> Result<(UserCertificate, IssuedCertificate), RpcError> {
    auth.keyring().signer_of_users().ok_or(AuthError::NoAuthority)?;
    let holder = Holder::of(auth, user).ok_or(AuthError::UserNotFound)?;

    let issued = issue::for_user(auth.keyring(), user, holder, terms, issue::now())
        .map_err(|why| RpcError::invalid(why.to_string()))?;
    Ok(issued.ok_or(AuthError::NoAuthority)?)
}
