//! [`Verifier`]: checks the other side of one handshake for rustls, and keeps the explanation.

use std::sync::{Arc, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, SignatureScheme};

use crate::certificate::{AuthorityId, Certificate, Purpose};
use crate::trust::{self, Rejection, Trust};
use crate::version_1::{self, Version1};
use crate::{Options, explain};

type Result<T> = std::result::Result<T, rustls::Error>;

/// The error for rustls selects the alert, and cannot carry a message. So each handshake has its
/// own verifier, which keeps the message.
#[derive(Debug)]
pub(crate) struct Verifier {
    /// `None` accepts any certificate.
    pub(crate) trust: Option<Arc<Trust>>,
    pub(crate) options: Arc<Options>,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
    /// Set when the chain of the other side is accepted.
    pub(crate) verified_at: OnceLock<UnixTime>,
    /// The trusted CA at the end of that chain.
    pub(crate) authority: OnceLock<AuthorityId>,
    /// Why the other side was rejected.
    pub(crate) rejection: OnceLock<String>,
}

impl Verifier {
    fn reject<T>(&self, error: impl Into<rustls::Error>, why: String) -> Result<T> {
        self.rejection.get_or_init(|| why);
        Err(error.into())
    }

    fn verify_chain(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<()> {
        use webpki::Error as E;

        let Some(trust) = &self.trust else { return Ok(()) };
        let error = match trust.verify(leaf, intermediates, purpose, now) {
            Ok(authority) => {
                self.verified_at.get_or_init(|| now);
                self.authority.get_or_init(|| authority);
                return Ok(());
            }
            Err(error) => error,
        };

        let alert = match &error {
            Rejection::Issuer(_) => CertificateError::UnknownIssuer,
            Rejection::Chain(error) => match error {
                E::CertExpired { .. } | E::CertNotValidYet { .. } => CertificateError::Expired,
                E::CertRevoked => CertificateError::Revoked,
                E::UnknownIssuer | E::InvalidSignatureForPublicKey => {
                    CertificateError::UnknownIssuer
                }
                E::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose,
                _ => CertificateError::BadEncoding,
            },
        };
        self.reject(alert, explain::untrusted(leaf, &error, purpose, now, trust))
    }

    fn version_1(&self) -> Version1 {
        self.trust.as_ref().map_or(Version1::Rejected, |trust| trust.version_1)
    }

    /// Passes on the result of checking a handshake signature, and keeps the reason for a failure.
    fn record_signature<T>(&self, leaf: &[u8], verified: Result<T>) -> Result<T> {
        verified
            .or_else(|error| self.reject(error, explain::wrong_signature(leaf, self.version_1())))
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified> {
        self.verify_chain(leaf, intermediates, Purpose::Server, now)?;

        if self.trust.is_some() && !trust::is_valid_for(leaf, host) {
            let why = explain::wrong_host(leaf, &host.to_str());
            return self.reject(CertificateError::NotValidForName, why);
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid> {
        self.record_signature(
            leaf,
            verify_tls12_signature(message, leaf, signature, &self.algorithms),
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid> {
        self.record_signature(
            leaf,
            verify_tls13_signature(message, leaf, signature, &self.algorithms),
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for Verifier {
    fn offer_client_auth(&self) -> bool {
        self.trust.is_some()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.offer_client_auth() && !self.options.certificate_is_optional
    }

    /// Sends no hints about the accepted CAs. With hints, Go's clients would withhold a certificate
    /// from another authority, and the log could not name it.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified> {
        self.verify_chain(leaf, intermediates, Purpose::Client, now)?;

        let Options { allowed_common_names: names, allowed_hostnames: hosts, .. } = &*self.options;
        let denied = CertificateError::ApplicationVerificationFailure;
        let name = Certificate::parse(leaf).and_then(|leaf| leaf.subject.common_name());
        if !names.is_empty() && !name.is_some_and(|name| names.contains(&name)) {
            return self.reject(denied, explain::wrong_common_name(leaf, names));
        }

        let is_covered = |host: &String| {
            trust::server_name(host).is_ok_and(|name| trust::is_valid_for(leaf, &name))
        };
        if !hosts.is_empty() && !hosts.iter().any(is_covered) {
            return self.reject(denied, explain::wrong_host(leaf, &hosts.join(" or ")));
        }

        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid> {
        if self.version_1().applies_to(leaf) {
            let verified =
                version_1::verify_tls12_signature(message, leaf, signature, &self.algorithms);
            return self.record_signature(leaf, verified);
        }
        ServerCertVerifier::verify_tls12_signature(self, message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid> {
        if self.version_1().applies_to(leaf) {
            let verified =
                version_1::verify_tls13_signature(message, leaf, signature, &self.algorithms);
            return self.record_signature(leaf, verified);
        }
        ServerCertVerifier::verify_tls13_signature(self, message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
