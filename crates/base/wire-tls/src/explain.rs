//! The messages for rejected certificates and failed handshakes: subject, cause and remedy.

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{AlertDescription, PeerIncompatible};

use crate::certificate::{Certificate, MIN_RSA_BITS, Purpose};
use crate::error::Error;
use crate::trust::{Rejection, Trust};
use crate::version_1::{Leaf, Version1};

/// The maximum number of hosts that a message lists.
const MAX_LISTED_HOSTS: usize = 8;

/// Returns the subject of a certificate, quoted for a message.
pub(crate) fn subject(leaf: &[u8]) -> String {
    Certificate::parse(leaf).map_or_else(|| "(malformed)".into(), |leaf| leaf.subject.to_string())
}

fn about(leaf: &[u8], what: &str) -> String {
    format!("the certificate {} {what}", subject(leaf))
}

/// Returns why the other side rejects this certificate, whichever CAs it trusts.
pub(crate) fn unusable(leaf: &[u8], version_1: Version1) -> Option<String> {
    let Some(certificate) = Certificate::parse(leaf) else {
        return Some("the certificate is malformed: issue it again".into());
    };

    let what = if certificate.is_version_1 && version_1 == Version1::Rejected {
        "has X.509 version 1, which only clients may use: issue it again with an extension such as \
         subjectAltName ('openssl x509 -req -extfile FILE')"
            .into()
    } else if let Some(bits @ ..MIN_RSA_BITS) = certificate.rsa_bits() {
        format!("has an RSA key of {bits} bits: issue it again for a key of at least 2048 bits")
    } else if certificate.is_signed_with_sha1() && !certificate.is_self_issued() {
        "is signed with SHA-1: issue it again with SHA-256".into()
    } else if certificate.is_version_1 {
        match Leaf::parse(leaf).err()? {
            webpki::Error::MalformedExtensions => {
                "has X.509 version 1, but extensions or unique ids: issue it again as version 3"
                    .into()
            }
            other => format!("is malformed ({other}): issue it again"),
        }
    } else {
        match webpki::EndEntityCert::try_from(&CertificateDer::from(leaf)).err()? {
            webpki::Error::UnsupportedCriticalExtension => {
                "has an unsupported critical extension, such as a certificate policy: issue it \
                 again without marking that as critical"
                    .into()
            }
            other => format!("is malformed ({other}): issue it again"),
        }
    };

    Some(about(leaf, &what))
}

/// Returns why this certificate cannot be used for this purpose now, whatever its issuer is.
pub(crate) fn unfit(leaf: &[u8], purpose: Purpose, now: UnixTime) -> Option<String> {
    let certificate = Certificate::parse(leaf)?;
    let Certificate { not_before, not_after, .. } = certificate;

    let what = if now.as_secs() > not_after.unix_seconds() {
        format!("expired at {not_after}: renew it")
    } else if now.as_secs() < not_before.unix_seconds() {
        format!("is not valid before {not_before}: check the clocks, or wait until then")
    } else if certificate.is_authority() && !certificate.is_self_issued() {
        "is that of an authority (CA:TRUE): issue one with basicConstraints=CA:FALSE".into()
    } else if !certificate.allows(purpose) {
        let usage = purpose.usage();
        format!("lacks the extended key usage {usage}: issue it again with that usage")
    } else {
        return None;
    };

    Some(about(leaf, &what))
}

/// Returns why a chain cannot rely on this issuer, which has `below` authorities below it. The
/// text continues a sentence about the leaf.
pub(crate) fn unfit_issuer(
    issuer: &[u8],
    below: usize,
    purpose: Purpose,
    now: Option<UnixTime>,
) -> Option<String> {
    let Some(issuer) = Certificate::parse(issuer) else {
        return Some("has a malformed issuer: issue that again".into());
    };
    let Certificate { subject, not_before, not_after, .. } = issuer;

    let what = if !issuer.may_issue() {
        "is not an authority (CA:TRUE): have an authority sign it".into()
    } else if !issuer.has_key_cert_sign() {
        "lacks the key usage keyCertSign: issue that authority again with it".into()
    } else if now.is_some_and(|now| !issuer.is_valid_at(now)) {
        format!("is valid only from {not_before} to {not_after}: renew that, or check the clocks")
    } else if !issuer.issues_for(purpose) {
        let usage = purpose.usage();
        format!("lacks the extended key usage {usage}: use another authority, or add that usage")
    } else {
        let max = issuer.max_intermediates().filter(|max| below > *max)?;
        format!("allows only {max} intermediate authorities (pathlen): use a shorter chain")
    };

    Some(format!("depends on the issuer {subject}, which {what}"))
}

/// Explains why the verification of a chain has failed.
pub(crate) fn untrusted(
    leaf: &[u8],
    rejection: &Rejection,
    purpose: Purpose,
    now: UnixTime,
    trust: &Trust,
) -> String {
    use webpki::Error as E;

    if let Some(why) = unusable(leaf, trust.version_1).or_else(|| unfit(leaf, purpose, now)) {
        return why;
    }
    let error = match rejection {
        Rejection::Chain(error) => error,
        Rejection::Issuer(what) => return about(leaf, what),
    };

    let issuer = Certificate::parse(leaf).map_or_default(|leaf| leaf.issuer.to_string());
    let file = trust.authorities.path.display();
    let is_version_1 = trust.version_1.applies_to(leaf);

    // The leaf itself is valid, so the remaining causes concern its issuers.
    let what = match error {
        E::CertRevoked => "is revoked: issue a new one".into(),
        E::UnknownIssuer if is_version_1 => format!(
            "has X.509 version 1, so its issuer {issuer} must itself be in {file}: add that CA, or \
             have a trusted CA issue the certificate again as version 3"
        ),
        E::InvalidSignatureForPublicKey if is_version_1 => format!(
            "has no valid signature from the {issuer} in {file}: have a trusted CA sign it with \
             SHA-256; a CA's RSA key needs at least 2048 bits"
        ),
        E::CaUsedAsEndEntity if is_version_1 => {
            "has X.509 version 1 and the key of a CA: issue a certificate for another key".into()
        }
        E::NameConstraintViolation if is_version_1 => format!(
            "has X.509 version 1, but its issuer {issuer} has name constraints: issue it again as \
             version 3 ('openssl x509 -req -extfile FILE')"
        ),
        E::UnknownIssuer | E::CaUsedAsEndEntity => format!(
            "is issued by {issuer}, which is not in {file}: use a certificate from a trusted \
             authority, append its intermediate certificates, or trust that authority"
        ),
        E::InvalidSignatureForPublicKey => format!(
            "is issued by another {issuer} than the one in {file}: issue it again, or trust the \
             authority that has signed it"
        ),
        E::CertExpired { .. } | E::CertNotValidYet { .. } => {
            "has an intermediate certificate that is expired or not yet valid: renew that".into()
        }
        E::EndEntityUsedAsCa => {
            format!("is issued by {issuer}, which is not an authority: have an authority sign it")
        }
        other => format!("has a chain that cannot be verified ({other}): issue it again"),
    };

    about(leaf, &what)
}

pub(crate) fn wrong_host(leaf: &[u8], wanted: &str) -> String {
    let mut hosts = Certificate::parse(leaf).map_or_default(|leaf| leaf.hosts());
    hosts.truncate(MAX_LISTED_HOSTS);

    let what = if hosts.is_empty() {
        format!(
            "has no subject alternative names, and its Common Name does not count as a host: \
             issue it again with a subjectAltName for {wanted}"
        )
    } else {
        format!(
            "is valid for {:.500}, but not for {wanted}: use one of those, or issue it again with \
             a subjectAltName for {wanted}",
            hosts.join(", ")
        )
    };
    about(leaf, &what)
}

pub(crate) fn wrong_common_name(leaf: &[u8], allowed: &[String]) -> String {
    let what = format!("has none of the allowed Common Names ({})", allowed.join(", "));
    about(leaf, &format!("{what}: issue it with one of them, or allow its name"))
}

pub(crate) fn wrong_signature(leaf: &[u8], version_1: Version1) -> String {
    let what = "was presented without proof of its key: use the key that it was issued for";
    unusable(leaf, version_1).unwrap_or_else(|| about(leaf, what))
}

pub(crate) const NOT_TLS: &str = "the other side does not use TLS: enable it on both or on neither";

/// Explains an error of rustls. `own` is the certificate that this side presents.
pub(crate) fn failure(error: &rustls::Error, own: Option<&[u8]>) -> Error {
    use rustls::Error as E;
    Error::new(match error {
        E::NoCertificatesPresented => "it presented no certificate: give it one that a trusted \
                                       authority has issued"
            .into(),
        E::AlertReceived(alert) => return rejected(*alert, own),
        E::PeerIncompatible(
            PeerIncompatible::SupportedVersionsExtensionRequired
            | PeerIncompatible::Tls12NotOffered
            | PeerIncompatible::Tls12NotOfferedOrEnabled
            | PeerIncompatible::ServerTlsVersionIsDisabledByOurConfig
            | PeerIncompatible::ServerDoesNotSupportTls12Or13,
        ) => NO_VERSION.into(),
        E::PeerIncompatible(why) => format!("{NO_ALGORITHM} ({why:?})"),
        other => format!("TLS failed: {other}"),
    })
}

const NO_VERSION: &str = "the two sides have no TLS version in common: allow the same on both";

const NO_ALGORITHM: &str = "the two sides have no cipher suite or algorithm in common: allow a \
                            suite that fits the type of the server's key";

/// Explains an alert of the other side. Its own log has the details.
fn rejected(alert: AlertDescription, own: Option<&[u8]>) -> Error {
    use AlertDescription as A;
    let what = match (alert, own) {
        (A::ProtocolVersion, _) => return Error::new(NO_VERSION.into()),
        (A::HandshakeFailure | A::InsufficientSecurity, _) => {
            return Error::new(NO_ALGORITHM.into());
        }
        (A::CertificateRequired | A::BadCertificate, None) => {
            let why = "the server requires a client certificate: specify one, and its key";
            return Error::certificate_rejected(why.into());
        }
        (A::UnknownCA | A::DecryptError, _) => {
            "because it does not trust the issuer: add the authority to its trusted CA file"
        }
        (A::CertificateExpired, _) => "as expired or not yet valid: renew it, or check the clocks",
        (A::CertificateRevoked, _) => "as revoked: issue a new one",
        (A::AccessDenied, _) => "because its name is not allowed: use one with an allowed name",
        (A::UnsupportedCertificate, _) => {
            "as unfit for this use: issue it with the extended key usages serverAuth and clientAuth"
        }
        (A::BadCertificate | A::CertificateUnknown, _) => {
            "as invalid: check that the other side trusts its issuer, and that it names the host"
        }
        _ => {
            let why = format!("the other side ended TLS with the alert {alert:?}: see its log");
            return Error::new(why);
        }
    };

    let own = subject(own.unwrap_or_default());
    Error::certificate_rejected(format!("the other side rejected the certificate {own} {what}"))
}
