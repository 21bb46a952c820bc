//! [`ClientPortTls`]: how the client port encrypts connections, and identifies their users.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use kv_proto::certificates::IssuedCertificate;
use wire_tls::{ServerTls, Stream};

/// The TLS of the client port.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they follow from flags")]
pub struct ClientPortTls {
    pub server: ServerTls,
    /// The Common Name of a certificate is a user.
    pub names_users: bool,
    pub accepts_plaintext: bool,
    pub is_self_signed: bool,
    /// The cluster issues the certificates.
    pub is_automatic: bool,
    /// Takes the certificates that clients present, and of which the cluster has no record.
    pub unrecorded: Option<crossbeam_channel::Sender<IssuedCertificate>>,
    /// While this is set, only clients on the node's machine are served. It is cleared once
    /// authentication is enabled.
    pub local_only: Option<Arc<AtomicBool>>,
}

/// Reads the certificate that the cluster has issued to the other side of a connection.
pub type ReadCertificate = fn(&Stream) -> Option<IssuedCertificate>;
