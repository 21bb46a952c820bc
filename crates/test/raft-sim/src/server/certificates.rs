//! Simulates the certificates of users, their revocation, and rotations of their CA.
//!
//! They have no keys, and no handshake checks them. So it is as if no node had ever updated its
//! revocation list, and only the rights of the principal decide.
//!
//! The *keyring* holds the certificate authorities of a secure cluster, with their private keys.

use kv_proto::auth::{AuthCommand, CertifiedUser, Secret};
use kv_proto::certificates::CertificateId;
use kv_proto::keyring::{Authority, Keyring, KeyringCommand, KeyringStage};
use kv_store::Auth;

use super::users::{Credential, NAMES};

/// The model has one bit for each serial number.
pub(super) const MAX_SERIAL: u64 = 127;

/// A [`KeyringCommand`] without its key material.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyringChange {
    Revoke { serial: u64 },
    RevokeUser(u8),
    Found,
    Rotate,
    Provide { epoch: u64, authority: u32 },
    Advance { epoch: u64 },
    Finish,
}

/// A certificate as a node sees it, and as the model does.
#[derive(Clone, Debug)]
pub(super) struct Certificate {
    pub(super) user: CertifiedUser,
    pub(super) credential: Credential,
    pub(super) serial: u64,
}

impl Certificate {
    /// `revocations` says how often all certificates of this user have been revoked.
    pub(super) fn issue(auth: &Auth, user: u8, serial: u64, revocations: u32) -> Option<Self> {
        let name = NAMES[usize::from(user)];
        let id = auth.user(name)?.0.user_id()?;
        let authority = auth.keyring().signer_of_users()?.number()?;

        let mut user = CertifiedUser::new(name, Some(id));
        user.certificate = Some(CertificateId { authority, series: auth.series_of(id), serial });
        Some(Self {
            user,
            credential: Credential::Certificate { authority, revocations, serial },
            serial,
        })
    }
}

impl KeyringChange {
    /// Returns the step that creates the CA, or advances its rotation.
    pub(super) fn next_step(keyring: &Keyring) -> Self {
        let epoch = keyring.epoch;
        let last = keyring.authorities.last().and_then(Authority::number);
        match keyring.stage {
            KeyringStage::Unused => Self::Found,
            KeyringStage::Settled => Self::Rotate,
            KeyringStage::Requested => Self::Provide { epoch, authority: last.unwrap_or(0) + 1 },
            KeyringStage::Trusted => Self::Finish,
            _ => Self::Advance { epoch },
        }
    }

    /// Whether a node proposes this step, and not the administrator.
    pub(super) fn is_for_nodes(self) -> bool {
        matches!(self, Self::Found | Self::Provide { .. } | Self::Advance { .. })
    }

    pub(super) fn command(self) -> AuthCommand {
        let new = |number: u32| {
            let (nodes, clients, revoked) = Default::default();
            Box::new(Authority { id: format!("{number:08x}"), nodes, clients, revoked })
        };

        AuthCommand::Keyring(match self {
            Self::Revoke { serial } => KeyringCommand::Revoke { serial },
            Self::RevokeUser(user) => {
                KeyringCommand::RevokeUser { name: NAMES[usize::from(user)].into() }
            }
            Self::Found => KeyringCommand::Found {
                authority: new(1),
                root_hash: Secret::default(),
                enables_auth: false,
            },
            Self::Rotate => KeyringCommand::Rotate,
            Self::Provide { epoch, authority } => {
                KeyringCommand::Provide { epoch, authority: new(authority) }
            }
            Self::Advance { epoch } => KeyringCommand::Advance { epoch },
            Self::Finish => KeyringCommand::FinishRotation,
        })
    }
}
