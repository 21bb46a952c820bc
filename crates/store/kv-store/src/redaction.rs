//! Keeps the signing keys out of backups and archived log entries, without changing any result.
//!
//! With the token key or the key of a CA, the reader of a backup could become root. But
//! later entries depend on those keys: a write is denied if another key has signed its token. So a
//! backup has *stand-ins*, which have the ids of the keys and cannot sign. Only a store that
//! [replays](Store::begin_replay) a log uses them, and no cluster starts from such a store.
//!
//! The *keyring* holds the certificate authorities of a secure cluster, with their private keys.

use kv_proto::auth::{AuthCommand, Secret};
use kv_proto::keyring::{Authority, Keyring, KeyringCommand};
use kv_proto::levels::AUTH_LEVEL;
use kv_proto::{ClusterCommand, LogCommand, Origin, RpcError};

use crate::auth::{Certificates, STAND_IN_PREFIX, token_key_id};
use crate::codec::{Cursor, put_bytes};
use crate::store::Store;
use crate::tables::{
    AUTHORITY_IDS, CERTIFICATES, KEYRING, REVISION_TIME, STAND_INS, TOKEN_KEY, TableId, Tables,
};

/// The tables that a backup changes, in their order in [`STAND_INS`].
const REPLACED: [TableId; 3] = [TOKEN_KEY, KEYRING, CERTIFICATES];

/// Returns the command with stand-ins for its keys, or `None` if it has no key.
///
/// # Errors
///
/// If the command cannot be encoded again. Then it must not leave the node.
pub fn redact(command: &[u8]) -> Result<Option<Vec<u8>>, RpcError> {
    let (_, inner) = Origin::split(command);
    // Nearly all entries end here, without being decoded.
    if LogCommand::feature_level(inner) < AUTH_LEVEL {
        return Ok(None);
    }
    let Ok(LogCommand::Cluster(ClusterCommand::Auth(mut change))) = LogCommand::decode(command)
    else {
        return Ok(None);
    };

    // No wildcard: a new command does not compile until it is known to have no key.
    match &mut change {
        AuthCommand::ProvideTokenKey(key) => *key = stand_in(key),
        AuthCommand::Keyring(
            KeyringCommand::Found { authority, .. } | KeyringCommand::Provide { authority, .. },
        ) => remove_keys(authority),
        // Backups have the hashes of passwords too.
        AuthCommand::Enable
        | AuthCommand::Disable
        | AuthCommand::AddUser { .. }
        | AuthCommand::DeleteUser { .. }
        | AuthCommand::SetPassword { .. }
        | AuthCommand::ResetRoot { .. }
        | AuthCommand::GrantRole { .. }
        | AuthCommand::RevokeRole { .. }
        | AuthCommand::AddRole { .. }
        | AuthCommand::DeleteRole { .. }
        | AuthCommand::GrantPermission { .. }
        | AuthCommand::RevokePermission { .. }
        | AuthCommand::GrantPrivilege { .. }
        | AuthCommand::RevokePrivilege { .. }
        | AuthCommand::ChangePassword(_)
        | AuthCommand::Keyring(
            KeyringCommand::AddJoinToken(_)
            | KeyringCommand::UseJoinToken { .. }
            | KeyringCommand::Revoke { .. }
            | KeyringCommand::RevokeUser { .. }
            | KeyringCommand::Record(_)
            | KeyringCommand::RecordFor { .. }
            | KeyringCommand::Extend { .. }
            | KeyringCommand::Rotate
            | KeyringCommand::FinishRotation
            | KeyringCommand::Publish { .. }
            | KeyringCommand::Confirm { .. }
            | KeyringCommand::Advance { .. },
        ) => return Ok(None),
    }

    let mut redacted = command[..command.len() - inner.len()].to_vec();
    ClusterCommand::Auth(change).encode(&mut redacted)?;
    Ok(Some(redacted))
}

fn stand_in(key: &Secret) -> Secret {
    // An empty key is the same as none.
    if key.expose().is_empty() {
        return Secret::default();
    }
    format!("{STAND_IN_PREFIX}{}", token_key_id(key)).into()
}

fn remove_keys(authority: &mut Authority) {
    authority.nodes.1 = Secret::default();
    authority.clients.1 = Secret::default();
}

/// Turns the tables of a state into those of its backup.
pub(crate) fn remove_secrets(tables: &mut Tables) {
    // A replay that has applied no entry still has the tables of its backup. A second pass would
    // find no keyring and erase the IDs of the CAs, so the cluster would be restored without TLS.
    let has_secrets = !tables.get(TOKEN_KEY).is_empty() || !tables.get(KEYRING).is_empty();
    if !has_secrets && !tables.get(STAND_INS).is_empty() {
        return;
    }

    // All three were decoded when the store was opened, or written by it.
    let token_key = Secret::from(String::from_utf8_lossy(tables.get(TOKEN_KEY)));
    let mut keyring = Keyring::decode(tables.get(KEYRING)).unwrap_or_default();
    let mut certificates = Certificates::decode(tables.get(CERTIFICATES)).unwrap_or_default();

    keyring.authorities.iter_mut().for_each(remove_keys);
    let token_key = stand_in(&token_key);
    let keyring_bytes = keyring.encode();
    let replaced = [token_key.expose().as_bytes(), &keyring_bytes, tables.get(CERTIFICATES)];
    let mut stand_ins = Vec::new();
    if replaced.iter().any(|table| !table.is_empty()) {
        for table in replaced {
            put_bytes(table, &mut stand_ins);
        }
    }
    tables.set(STAND_INS, stand_ins);

    // A restored cluster has no keyring, but must still reject the revoked certificates.
    certificates.revoked.extend(keyring.authorities.iter().flat_map(|it| &it.revoked));
    tables.set(CERTIFICATES, certificates.encode());

    tables.set(AUTHORITY_IDS, keyring.authority_ids().join(" ").into());
    tables.set(TOKEN_KEY, Vec::new());
    tables.set(KEYRING, Vec::new());
}

impl Store {
    /// Prepares the state of a backup for the [redacted](redact) entries after it, so that each has
    /// the result that it had in the cluster. Returns `None` if the backup is invalid.
    pub fn begin_replay(&mut self) -> Option<()> {
        let stand_ins = self.tables.get(STAND_INS).to_vec();
        if !stand_ins.is_empty() {
            let mut cursor = Cursor(&stand_ins);
            for id in REPLACED {
                self.set_table(id, cursor.bytes()?.to_vec());
            }
        }

        for id in [STAND_INS, AUTHORITY_IDS, REVISION_TIME] {
            self.set_table(id, Vec::new());
        }
        self.load_auth()
    }
}
