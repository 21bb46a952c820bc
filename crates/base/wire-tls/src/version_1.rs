//! [`Leaf`]: a client certificate of X.509 version 1, which etcd accepts and webpki does not.
//!
//! `openssl x509 -req` created such certificates until OpenSSL 3.2. Version 1 has no extensions, so
//! a certificate cannot state its purpose or its hosts. No chain is built for such a certificate:
//! `trust` requires the direct signature of a trusted CA.
//!
//! Dates, key sizes, signature algorithms, revocation and user names follow the rules of version 3.
//! These rare cases differ:
//!
//! - A certificate is rejected if it has extensions, or the key of a trusted CA.
//! - A date before 1970, or a serial number above 21 bytes, is malformed. etcd accepts both.
//! - Unlike in etcd, listing a certificate in the trusted CA file does not admit it.
//! - Version 1 is never accepted as an intermediate CA.
//! - An ML-DSA key works in TLS 1.2, whereas version 3 needs TLS 1.3. The signature is verified in
//!   both cases.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{SubjectPublicKeyInfoDer, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct};
use webpki::RawPublicKeyEntity;
use x509_cert::der::{Decode, Encode};

use crate::certificate::Certificate;

/// Whether a leaf certificate may have X.509 version 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Version1 {
    Accepted,
    Rejected,
}

impl Version1 {
    /// Returns true if `leaf` is checked as a [`Leaf`]. webpki checks all other certificates, and
    /// accepts only version 3.
    pub(crate) fn applies_to(self, leaf: &[u8]) -> bool {
        self == Self::Accepted && Certificate::parse(leaf).is_some_and(|leaf| leaf.is_version_1)
    }
}

/// A well-formed certificate of version 1, whose issuer has not been checked.
pub(crate) struct Leaf {
    pub(crate) serial: Vec<u8>,
    pub(crate) public_key: SubjectPublicKeyInfoDer<'static>,
    not_before: UnixTime,
    not_after: UnixTime,
}

impl Leaf {
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, webpki::Error> {
        let malformed = |_| webpki::Error::BadDer;
        let certificate = x509_cert::Certificate::from_der(bytes).map_err(malformed)?;
        let fields = certificate.tbs_certificate();

        // x509-cert reads the fields of later versions in any certificate. An extension could carry
        // a restriction, which nothing here would enforce.
        if fields.extensions().is_some()
            || fields.issuer_unique_id().is_some()
            || fields.subject_unique_id().is_some()
        {
            return Err(webpki::Error::MalformedExtensions);
        }

        // The signature covers only the inner copy of the algorithm (RFC 5280, 4.1.1.2).
        if fields.signature() != certificate.signature_algorithm() {
            return Err(webpki::Error::SignatureAlgorithmMismatch);
        }

        let validity = fields.validity();
        Ok(Self {
            serial: fields.serial_number().as_bytes().to_vec(),
            public_key: fields.subject_public_key_info().to_der().map_err(malformed)?.into(),
            not_before: UnixTime::since_unix_epoch(validity.not_before.to_unix_duration()),
            not_after: UnixTime::since_unix_epoch(validity.not_after.to_unix_duration()),
        })
    }

    pub(crate) fn check_dates(&self, time: UnixTime) -> Result<(), webpki::Error> {
        if time < self.not_before {
            return Err(webpki::Error::CertNotValidYet { time, not_before: self.not_before });
        }
        if time > self.not_after {
            return Err(webpki::Error::CertExpired { time, not_after: self.not_after });
        }
        Ok(())
    }
}

/// Verifies the client's proof of its key. rustls does this for a bare key only in TLS 1.3.
pub(crate) fn verify_tls12_signature(
    message: &[u8],
    leaf: &[u8],
    proof: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, rustls::Error> {
    let key = public_key(leaf)?;
    let key = RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;

    // In TLS 1.2, an ECDSA scheme does not fix the curve, so a scheme has several algorithms.
    let offered = algorithms.mapping.iter().filter(|(scheme, _)| *scheme == proof.scheme);
    let mut candidates = offered.flat_map(|(_, candidates)| *candidates);
    if candidates
        .any(|algorithm| key.verify_signature(*algorithm, message, proof.signature()).is_ok())
    {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(CertificateError::BadSignature.into())
    }
}

pub(crate) fn verify_tls13_signature(
    message: &[u8],
    leaf: &[u8],
    proof: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, rustls::Error> {
    verify_tls13_signature_with_raw_key(message, &public_key(leaf)?, proof, algorithms)
}

fn public_key(leaf: &[u8]) -> Result<SubjectPublicKeyInfoDer<'static>, CertificateError> {
    Leaf::parse(leaf).map(|leaf| leaf.public_key).map_err(|_| CertificateError::BadEncoding)
}
