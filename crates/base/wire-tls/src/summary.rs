//! [`Summary`]: the facts about a certificate that its issuer keeps track of.

use std::ops::Range;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::certificate::Certificate;

/// The facts about a certificate that its issuer keeps track of.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Summary {
    /// The issuer's Common Name.
    pub issuer: Option<String>,
    /// The subject's Common Name.
    pub subject: Option<String>,
    /// The serial number, with its highest byte first.
    pub serial: Vec<u8>,
    /// When it is valid, in seconds since 1970.
    pub validity: Range<u64>,
}

impl Summary {
    pub(crate) fn of(bytes: &[u8]) -> Option<Self> {
        let certificate = Certificate::parse(bytes)?;
        Some(Self {
            issuer: certificate.issuer.common_name(),
            subject: certificate.subject.common_name(),
            serial: certificate.serial.into(),
            validity: certificate.not_before.unix_seconds()..certificate.not_after.unix_seconds(),
        })
    }
}

/// Reads the first certificate in a PEM text. Returns `None` if there is none, or it is damaged.
pub fn summary(pem: &str) -> Option<Summary> {
    Summary::of(&CertificateDer::from_pem_slice(pem.as_bytes()).ok()?)
}
