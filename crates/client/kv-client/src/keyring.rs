//! The certificates of a cluster that issues its own, as `kv-server --secure` does.
//!
//! The *keyring* holds the certificate authorities of a secure cluster, with their private keys.

use std::time::Duration;

use kv_proto::auth::{AuthCall, AuthCommand, AuthReply, Secret};
use kv_proto::certificates::{CertificateList, IssuedCertificate};
use kv_proto::keyring::{
    KeyringCall, KeyringCommand, KeyringReply, KeyringStatus, UserCertificate,
};
use kv_proto::{AdminReply, Rpc, RpcReply};

use crate::answer::Answer;
use crate::client::Client;
use crate::error::Error;

/// Except where noted, these calls need the role `root`. Each returns an [`Error`] if its request
/// fails.
#[expect(clippy::missing_errors_doc, reason = "stated once for all")]
impl Client {
    /// Returns the CAs of the cluster, and the progress of their rotation.
    pub fn keyring_status(&mut self) -> Result<KeyringStatus, Error> {
        self.ask_keyring(KeyringCall::Status, |reply| match keyring(reply)? {
            KeyringReply::Status(status) => Some(status),
            _ => None,
        })
    }

    /// Creates a token that admits one node within an hour.
    pub fn join_token(&mut self) -> Result<Secret, Error> {
        let (token, hash) =
            self.ask_keyring(KeyringCall::NewJoinToken, |reply| match keyring(reply)? {
                KeyringReply::JoinToken(token, hash) => Some((token, hash)),
                _ => None,
            })?;

        self.change_keyring(KeyringCommand::AddJoinToken(hash))?;
        Ok(token)
    }

    /// Issues a certificate for a user, by default for a year. The cluster records it.
    pub fn issue_certificate(&mut self, user: &str) -> Result<UserCertificate, Error> {
        self.issue(KeyringCall::Issue(user.into()), KeyringCommand::Record)
    }

    /// As [`issue_certificate`](Self::issue_certificate), with a lifetime from an hour to a year.
    /// The user's later certificates and renewals get the same.
    pub fn issue_certificate_for(
        &mut self,
        user: &str,
        lifetime: Duration,
    ) -> Result<UserCertificate, Error> {
        let lifetime_seconds = lifetime.as_secs();
        let call = KeyringCall::IssueFor { user: user.into(), lifetime_seconds };
        self.issue(call, |certificate| KeyringCommand::RecordFor { certificate, lifetime_seconds })
    }

    /// Returns a successor of the certificate with which this client connects. Its holder may, if
    /// the client does not also log in. Revoking either certificate revokes both.
    pub fn renew_certificate(&mut self) -> Result<UserCertificate, Error> {
        self.issue(KeyringCall::Renew, |renewal| KeyringCommand::Extend {
            serial: renewal.id.serial,
            expires_at: renewal.expires_at,
        })
    }

    fn issue(
        &mut self,
        call: KeyringCall,
        to_command: impl FnOnce(IssuedCertificate) -> KeyringCommand,
    ) -> Result<UserCertificate, Error> {
        let (certificate, record) = self.ask_keyring(call, |reply| match keyring(reply)? {
            KeyringReply::Issued(certificate, record) => Some((certificate, record)),
            _ => None,
        })?;

        if let Some(record) = record {
            self.change_keyring(to_command(record))?;
        }
        Ok(certificate)
    }

    /// Returns the certificates that the cluster has issued to its users.
    pub fn certificates(&mut self) -> Result<CertificateList, Error> {
        self.ask_keyring(KeyringCall::List, |reply| match keyring(reply)? {
            KeyringReply::List(list) => Some(list),
            _ => None,
        })
    }

    /// Revokes certificates, or begins or finishes a rotation of the authorities.
    pub fn change_keyring(&mut self, change: KeyringCommand) -> Result<Answer<()>, Error> {
        self.change_auth(AuthCommand::Keyring(change))
    }

    fn ask_keyring<T>(
        &mut self,
        call: KeyringCall,
        unpack: fn(RpcReply) -> Option<T>,
    ) -> Result<T, Error> {
        self.call(&Rpc::Auth(Box::new(AuthCall::Keyring(call))), unpack)
            .map(|response| response.reply)
    }
}

fn keyring(reply: RpcReply) -> Option<KeyringReply> {
    let RpcReply::Admin(reply) = reply else { return None };
    if let AdminReply::Auth(AuthReply::Keyring(reply)) = *reply { Some(reply) } else { None }
}
