//! Finds the users whom the end of a rotation would lock out.
//!
//! A client with a password is not among them: it never shows which CAs it trusts.

use kv_proto::keyring::KeyringStage;
use kv_report::OldCertificates;
use kv_store::Auth;
use wire_tls::ServerTls;

use super::issue::{now, presented};

/// Returns the certificates that still depend on the old CA, while a rotation awaits its finish.
pub(crate) fn old_certificates(auth: &Auth, client_port: &ServerTls) -> Option<OldCertificates> {
    let keyring = auth.keyring();
    let new_ca =
        keyring.signer_of_users().filter(|_| keyring.stage == KeyringStage::Trusted)?.number()?;

    let connections = client_port.connections();
    let in_use = connections.iter().filter_map(|stream| presented(stream)).map(|it| it.id);
    let connected = in_use.filter(|id| id.authority != new_ca).map(|id| id.serial).collect();
    Some(OldCertificates::new(connected, auth.certificates_not_replaced_by(new_ca, now())))
}
