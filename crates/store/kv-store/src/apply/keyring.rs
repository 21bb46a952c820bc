//! Changes of the certificate authorities, and what they mean for users and tokens.

use kv_proto::RpcError;
use kv_proto::auth::{AuthCommand, AuthError, ROOT};
use kv_proto::keyring::{KeyringCommand, KeyringStage};

use crate::store::Store;
use crate::tables::{CERTIFICATES, KEYRING, TOKEN_KEY};

impl Store {
    pub(super) fn change_keyring(&mut self, command: &KeyringCommand) -> Result<(), RpcError> {
        let before = self.replicated.auth.keyring();
        let keyring = before.after(command)?;
        if keyring == *before {
            return self.change_certificates(command);
        }
        let drops_old_ca =
            before.stage == KeyringStage::Issuing && keyring.stage == KeyringStage::Settled;

        // Set up root in the same entry, so that no client finds a secure cluster without
        // authentication.
        if let KeyringCommand::Found { root_hash, enables_auth, .. } = command {
            if self.replicated.auth.user(ROOT).is_none() {
                let hash = Some(root_hash.clone());
                self.change_auth(&AuthCommand::AddUser { name: ROOT.into(), hash })?;
            }
            self.change_auth(&AuthCommand::GrantRole { user: ROOT.into(), role: ROOT.into() })?;
            if *enables_auth {
                self.change_auth(&AuthCommand::Enable)?;
            }
        }

        // Anyone who had the old CA, or could read the plaintext, knows the token key too.
        if drops_old_ca {
            self.set_table(TOKEN_KEY, Vec::new());
        }

        self.set_table(KEYRING, keyring.encode());
        self.load_auth();
        Ok(())
    }

    fn change_certificates(&mut self, command: &KeyringCommand) -> Result<(), RpcError> {
        let mut certificates = self.replicated.auth.certificates().clone();
        match command {
            KeyringCommand::Record(certificate) => certificates.record(*certificate),
            KeyringCommand::RecordFor { certificate, lifetime_seconds } => {
                certificates.record_for(*certificate, *lifetime_seconds);
            }
            KeyringCommand::Extend { serial, expires_at } => {
                certificates.extend(*serial, *expires_at);
            }
            KeyringCommand::RevokeUser { name } => {
                let user = self.replicated.auth.user(name).and_then(|(user, _)| user.user_id());
                // The series is a hash: after a restore, a counter would repeat a used series.
                let entry =
                    [self.replicated.cluster.timeline.id().unwrap_or(0), self.applied_index()];
                let series = crc32c::crc32c(entry.map(u64::to_le_bytes).as_flattened()).max(1);
                certificates.series.insert(user.ok_or(AuthError::UserNotFound)?, series);
            }
            _ => return Ok(()),
        }

        let bytes = certificates.encode();
        self.replicated.digest.bytes(&bytes);
        self.set_table(CERTIFICATES, bytes);
        self.load_auth();
        Ok(())
    }
}
