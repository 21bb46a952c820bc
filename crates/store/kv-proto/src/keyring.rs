//! [`Keyring`]: the certificate authorities of a cluster that issues its own certificates.
//!
//! The keyring is replicated, and changes by [`KeyringCommand`]s. Whenever all nodes must know
//! something before any of them acts on it, the keyring waits in a [`KeyringStage`] until every
//! member has confirmed it:
//!
//! ```text
//!        a plaintext cluster moves                   a rotation
//! Unused --> Collecting --> Collected --> Issuing <-- Trusted <-- Trusting <-- Requested
//!    |                                       |                                     ^
//!    +------- a new cluster ------------> Settled ---------------------------------+
//! ```
//!
//! Invariants:
//! 1. A node signs only with an authority that every member trusts.
//! 2. No private key enters the log before every member connects with TLS.
//! 3. A repeated or outdated command changes nothing.
//!
//! What it does not do: it parses no certificate, reads no clock, and does not know the members.
//! The nodes decide when all of them have confirmed.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use wire::codec;

use crate::auth::{AuthError, Secret};
use crate::certificates::{CertificateList, IssuedCertificate};

/// How long a join token is valid, in seconds.
pub const JOIN_TOKEN_SECONDS: u64 = 3600;

/// The maximum number of join tokens. One more displaces the oldest.
const MAX_JOIN_TOKENS: usize = 256;

/// The maximum number of certificates that one authority can revoke.
const MAX_REVOKED: usize = 4096;

/// The authorities of a cluster, and its join tokens. The order of the fields is the format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Keyring {
    /// What the cluster is doing with its authorities.
    pub stage: KeyringStage,
    /// Rises whenever the members must confirm again.
    pub epoch: u64,
    /// The members that have confirmed this epoch.
    pub confirmed: BTreeSet<u64>,
    /// The CAs, oldest first. There are two during a rotation.
    pub authorities: Vec<Authority>,
    /// During a move from plaintext: the certificate of each node's own authority, in PEM.
    pub provisional: BTreeMap<u64, String>,
    /// The join tokens, oldest first, each with its holder once it has been used.
    tokens: Vec<(TokenHash, Option<[u8; 16]>)>,
}

/// A stage in the life of a keyring. The order of the variants is the format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum KeyringStage {
    /// The cluster issues no certificates.
    #[default]
    Unused,
    /// Members publish their provisional authorities, and confirm that they trust all of them. A
    /// provisional authority is a node's own CA, which it uses until the cluster has one.
    Collecting,
    /// Members confirm that they connect with TLS.
    Collected,
    /// Members confirm that their certificates come from the newest authority.
    Issuing,
    /// There is one authority. Members confirm that they trust no other.
    Settled,
    /// A node is about to create a new authority.
    Requested,
    /// Members confirm that they trust the new authority too.
    Trusting,
    /// Users get certificates from the new authority, and members confirm that root has one. It
    /// lasts until an operator finishes the rotation.
    Trusted,
}

/// A pair of CAs: one for nodes and one for clients. The order of the fields is the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authority {
    /// A random word, with which the names of both certificates end.
    pub id: String,
    /// The certificate and the key that sign for the Raft port, in PEM.
    pub nodes: (String, Secret),
    /// The certificate and the key that sign for the client port and for users, in PEM.
    pub clients: (String, Secret),
    /// The serial numbers of users' certificates that were revoked.
    pub revoked: BTreeSet<u64>,
}

impl Authority {
    /// Returns the id as a number.
    pub fn number(&self) -> Option<u32> {
        u32::from_str_radix(&self.id, 16).ok()
    }
}

/// What the cluster stores of a join token. The order of the fields is the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenHash {
    /// The SHA-256 hash of its secret.
    pub hash: [u8; 32],
    /// When it expires, in seconds since 1970.
    pub expires_at: u64,
}

/// A change of the keyring. The order of the variants and fields is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum KeyringCommand {
    /// Makes a [new join token](KeyringCall::NewJoinToken) valid.
    AddJoinToken(TokenHash),
    /// Revokes a user's certificate.
    Revoke { serial: u64 },
    /// Begins a rotation, unless one is in progress.
    Rotate,
    /// Lets the nodes change to the new authority, and drop the old one.
    FinishRotation,
    /// Gives a join token to the first node that presents it, which has chosen a random `holder`.
    UseJoinToken { hash: [u8; 32], holder: [u8; 16] },
    /// Adds or replaces the provisional authority of a node.
    Publish { node: u64, certificate: String },
    /// A member has done what the stage of this epoch requires.
    Confirm { node: u64, epoch: u64 },
    /// All members have confirmed this epoch.
    Advance { epoch: u64 },
    /// Sets the first authority, and adds the user `root` with this hash unless it exists.
    Found { authority: Box<Authority>, root_hash: Secret, enables_auth: bool },
    /// Adds the authority that a rotation has requested in this epoch.
    Provide { epoch: u64, authority: Box<Authority> },
    /// Records a certificate, so that it is listed and its expiry is announced.
    Record(IssuedCertificate),
    /// Revokes all certificates that a user has so far, recorded or not.
    RevokeUser { name: String },
    /// As `Record`, with a lifetime that all later certificates of the user get too.
    RecordFor { certificate: IssuedCertificate, lifetime_seconds: u64 },
    /// Records the expiry of a [renewal](KeyringCall::Renew). Its holder may.
    Extend { serial: u64, expires_at: u64 },
}

impl KeyringCommand {
    /// Returns true if only a node may issue the command.
    pub fn is_for_nodes(&self) -> bool {
        !matches!(
            self,
            Self::AddJoinToken(_)
                | Self::Revoke { .. }
                | Self::Rotate
                | Self::FinishRotation
                | Self::Record(_)
                | Self::RevokeUser { .. }
                | Self::RecordFor { .. }
                | Self::Extend { .. }
        )
    }
}

impl Keyring {
    /// Returns the ids of the authorities, oldest first.
    pub fn authority_ids(&self) -> Vec<String> {
        self.authorities.iter().map(|it| it.id.clone()).collect()
    }

    /// Returns the authority that signs the certificates of nodes, for both of their ports.
    pub fn signer_of_nodes(&self) -> Option<&Authority> {
        match self.stage {
            KeyringStage::Trusting | KeyringStage::Trusted => self.authorities.first(),
            _ => self.authorities.last(),
        }
    }

    /// Returns the authority that signs the certificates of users.
    pub fn signer_of_users(&self) -> Option<&Authority> {
        match self.stage {
            KeyringStage::Trusting => self.authorities.first(),
            _ => self.authorities.last(),
        }
    }

    /// Returns the join token with this hash. It may have expired, or have been used.
    pub fn join_token(&self, hash: &[u8; 32]) -> Option<TokenHash> {
        self.tokens.iter().map(|(token, _)| *token).find(|token| token.hash == *hash)
    }

    /// Returns the keyring after a command.
    ///
    /// # Errors
    ///
    /// If an operator's command does not fit the stage, or a join token cannot be used.
    pub fn after(&self, command: &KeyringCommand) -> Result<Self, AuthError> {
        use KeyringCommand as C;

        let has_authority = !self.authorities.is_empty();
        if !has_authority && !command.is_for_nodes() {
            return Err(AuthError::NoAuthority);
        }

        let mut next = self.clone();
        match (command, self.stage) {
            (C::AddJoinToken(token), _) => next.add_token(*token),
            (C::Revoke { serial }, _) => {
                for authority in &mut next.authorities {
                    authority.revoked.insert(*serial);
                }
                // A full old authority must not keep the new one from revoking.
                if next.authorities.last().is_some_and(|it| it.revoked.len() > MAX_REVOKED) {
                    return Err(AuthError::TooManyRevoked);
                }
            }
            (C::Rotate, KeyringStage::Settled) => next.enter(KeyringStage::Requested),
            (C::FinishRotation, KeyringStage::Trusted) => {
                // The join tokens name the old authority, which no node will present any more.
                next.tokens.clear();
                next.enter(KeyringStage::Issuing);
            }
            (C::Rotate, KeyringStage::Issuing)
            | (C::FinishRotation, KeyringStage::Requested | KeyringStage::Trusting) => {
                return Err(AuthError::Unconfirmed);
            }
            (C::UseJoinToken { hash, holder }, _) => next.use_token(hash, holder)?,
            (C::Publish { node, certificate }, stage)
                if !has_authority && self.provisional.get(node) != Some(certificate) =>
            {
                next.provisional.insert(*node, certificate.clone());
                next.enter(if stage == KeyringStage::Unused {
                    KeyringStage::Collecting
                } else {
                    stage
                });
            }
            (C::Confirm { node, epoch }, _) if *epoch == self.epoch => {
                next.confirmed.insert(*node);
            }
            (C::Advance { epoch }, _) if *epoch == self.epoch => next.advance(),
            (C::Found { authority, .. }, stage) if !has_authority => {
                next.authorities.push((**authority).clone());
                next.enter(if stage == KeyringStage::Unused {
                    KeyringStage::Settled
                } else {
                    KeyringStage::Issuing
                });
            }
            (C::Provide { epoch, authority }, KeyringStage::Requested) if *epoch == self.epoch => {
                next.authorities.push((**authority).clone());
                next.enter(KeyringStage::Trusting);
            }
            // The command is a duplicate, is outdated, or concerns only users' certificates.
            _ => {}
        }
        Ok(next)
    }

    fn add_token(&mut self, token: TokenHash) {
        if self.join_token(&token.hash).is_some() {
            return;
        }

        // The keyring has no clock, but the expiry of the new token implies the current time.
        let now = token.expires_at.saturating_sub(JOIN_TOKEN_SECONDS);
        self.tokens.retain(|(older, _)| older.expires_at > now);

        self.tokens.push((token, None));
        let excess = self.tokens.len().saturating_sub(MAX_JOIN_TOKENS);
        self.tokens.drain(..excess);
    }

    /// Assigns a join token to its first holder. Only that holder may present the token again.
    fn use_token(&mut self, hash: &[u8; 32], holder: &[u8; 16]) -> Result<(), AuthError> {
        let entry = self.tokens.iter_mut().find(|(token, _)| token.hash == *hash);
        let (_, assigned) = entry.ok_or(AuthError::InvalidJoinToken)?;

        let first_holder = assigned.get_or_insert(*holder);
        if first_holder == holder { Ok(()) } else { Err(AuthError::InvalidJoinToken) }
    }

    /// Leaves a stage that all members have confirmed.
    fn advance(&mut self) {
        match self.stage {
            KeyringStage::Collecting => self.enter(KeyringStage::Collected),
            KeyringStage::Trusting => self.enter(KeyringStage::Trusted),
            KeyringStage::Issuing => {
                // Every member has certificates from the newest CA, so the others are dropped.
                self.authorities.drain(..self.authorities.len().saturating_sub(1));
                self.provisional.clear();
                self.enter(KeyringStage::Settled);
            }
            _ => {}
        }
    }

    fn enter(&mut self, stage: KeyringStage) {
        self.stage = stage;
        self.epoch += 1;
        self.confirmed.clear();
    }

    /// Encodes the keyring for the state of a store. An unused keyring has no bytes.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        if *self != Self::default() {
            // Encoding fails only above the codec's size limit, which no keyring reaches.
            let _ = codec::encode(&mut bytes, self);
        }
        bytes
    }

    /// Decodes a keyring. Returns `None` if the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.is_empty() { Some(Self::default()) } else { codec::decode_all(bytes).ok() }
    }
}

/// A request about certificates that changes nothing. The order of the variants is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyringCall {
    /// Asks for the stage.
    Status,
    /// Creates a join token, which is valid once it was [added](KeyringCommand::AddJoinToken).
    NewJoinToken,
    /// Keeps the numbers of the later variants.
    Unused(Never),
    /// Issues a certificate for this user. The client then [records](KeyringCommand::Record) it.
    Issue(String),
    /// Lists the recorded certificates.
    List,
    /// As `Issue`, with a new lifetime. The client then [records](KeyringCommand::RecordFor) it.
    IssueFor {
        /// The name of the user.
        user: String,
        /// How long the certificate is valid.
        lifetime_seconds: u64,
    },
    /// Issues a successor of the certificate of this connection, with a new key. It has the same
    /// serial number, so that one revocation covers both. The client then
    /// [extends](KeyringCommand::Extend) the record.
    Renew,
}

/// The reply to a [`KeyringCall`]. The order of the variants and fields is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum KeyringReply {
    /// The public part of the keyring.
    Status(KeyringStatus),
    /// The token, and what the cluster stores of it.
    JoinToken(Secret, TokenHash),
    /// Keeps the numbers of the later variants.
    Unused(Never),
    /// A certificate for a user, and its record.
    Issued(UserCertificate, Option<IssuedCertificate>),
    /// The recorded certificates.
    List(CertificateList),
}

/// Has no value, so a variant that holds it can be neither sent nor decoded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Never {}

/// The public part of a keyring. The order of the fields is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyringStatus {
    /// What the cluster is doing with its authorities.
    pub stage: KeyringStage,
    /// The [ids](Authority::id) of the authorities, oldest first.
    pub authorities: Vec<String>,
    /// The members that have done what the stage requires.
    pub confirmed: BTreeSet<u64>,
    /// The serial numbers of the revoked certificates.
    pub revoked: BTreeSet<u64>,
}

/// Everything that a user needs to connect. The order of the fields is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserCertificate {
    /// The certificate and its private key, in PEM.
    pub identity: Secret,
    /// The authorities that vouch for the nodes, in PEM.
    pub authorities: String,
    /// The serial number, by which it can be revoked.
    pub serial: u64,
}

#[cfg(test)]
mod tests {
    use super::KeyringCommand as C;
    use super::*;

    fn authority(id: &str) -> Box<Authority> {
        let (nodes, clients, revoked) = Default::default();
        Box::new(Authority { id: id.into(), nodes, clients, revoked })
    }

    fn found(id: &str) -> C {
        C::Found { authority: authority(id), root_hash: Secret::default(), enables_auth: true }
    }

    fn signers(keyring: &Keyring) -> [&str; 2] {
        [keyring.signer_of_nodes(), keyring.signer_of_users()].map(|it| &*it.unwrap().id)
    }

    #[test]
    fn a_rotation_signs_only_with_what_all_trust_and_ignores_repeated_commands() {
        let mut keyring = Keyring::default();
        assert_eq!(keyring.after(&C::Rotate), Err(AuthError::NoAuthority));

        let steps = [
            (found("old"), ["old", "old"]),
            (C::Rotate, ["old", "old"]),
            (C::Provide { epoch: 2, authority: authority("new") }, ["old", "old"]),
            (C::Advance { epoch: 3 }, ["old", "new"]),
            (C::FinishRotation, ["new", "new"]),
            (C::Advance { epoch: 5 }, ["new", "new"]),
        ];

        for (command, expected) in steps {
            keyring = keyring.after(&command).unwrap();
            assert_eq!(signers(&keyring), expected, "after {command:?}");
            for ignored in [command, found("other"), C::Confirm { node: 1, epoch: 0 }] {
                assert_eq!(keyring.after(&ignored).as_ref(), Ok(&keyring), "{ignored:?}");
            }
            let is_early =
                matches!(keyring.stage, KeyringStage::Requested | KeyringStage::Trusting);
            assert_eq!(keyring.after(&C::FinishRotation).is_err(), is_early);
        }

        assert_eq!((keyring.stage, keyring.authorities.len()), (KeyringStage::Settled, 1));
        assert_eq!(Keyring::decode(&keyring.encode()), Some(keyring));
    }

    #[test]
    fn a_join_token_belongs_to_its_first_holder_and_expired_ones_are_dropped() {
        let add = |byte, expires_at| C::AddJoinToken(TokenHash { hash: [byte; 32], expires_at });
        let take = |holder| C::UseJoinToken { hash: [1; 32], holder: [holder; 16] };
        let mut keyring = Keyring::default().after(&found("a")).unwrap();
        assert_eq!(keyring.after(&take(7)), Err(AuthError::InvalidJoinToken));

        for command in [add(1, 5000), take(7), take(7), add(1, 5000), add(2, 8599)] {
            keyring = keyring.after(&command).unwrap();
        }
        assert_eq!(keyring.after(&take(8)), Err(AuthError::InvalidJoinToken));
        assert!(keyring.join_token(&[1; 32]).is_some());
        assert_eq!(keyring.after(&add(3, 8600)).unwrap().join_token(&[1; 32]), None);
    }
}
