//! [`Trust`]: decides whether the certificate chain of the other side is accepted.

use std::env;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};

use crate::Error;
use crate::certificate::{Certificate, Purpose};
use crate::files::Contents;
use crate::revocation::Revocations;

/// Where Debian, Red Hat, SUSE and Alpine keep the authorities of the system.
const SYSTEM_FILES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// Returns the file with the authorities of the system.
pub(crate) fn system_file() -> Result<PathBuf, Error> {
    let usual = || SYSTEM_FILES.iter().map(Path::new).find(|it| it.exists()).map(Path::to_owned);
    env::var_os("SSL_CERT_FILE").map(PathBuf::from).or_else(usual).ok_or_else(|| {
        Error("this system has no certificate authorities: specify a trusted CA file".into())
    })
}

/// The contents of a trusted CA file.
#[derive(Debug)]
pub(crate) struct Authorities {
    pub(crate) path: PathBuf,
    certificates: Vec<CertificateDer<'static>>,
    pub(crate) anchors: Vec<TrustAnchor<'static>>,
}

impl Authorities {
    pub(crate) fn parse(file: &Contents) -> Result<Self, Error> {
        let certificates = file.certificates()?;
        // As in Go, one authority that cannot be used does not spoil a bundle.
        let anchors =
            certificates.iter().filter_map(|it| webpki::anchor_from_trusted_cert(it).ok());
        let anchors: Vec<_> = anchors.map(|anchor| anchor.to_owned()).collect();
        if anchors.is_empty() {
            return Err(file.error("contains no usable authority: issue the CA certificate again"));
        }
        Ok(Self { path: file.path.clone(), certificates, anchors })
    }

    pub(crate) fn certificates(&self) -> Vec<Certificate<'_>> {
        self.certificates.iter().filter_map(|it| Certificate::parse(it)).collect()
    }
}

/// The authorities and revocation lists at one moment.
#[derive(Debug)]
pub(crate) struct Trust {
    pub(crate) authorities: Arc<Authorities>,
    pub(crate) revocations: Arc<Revocations>,
    pub(crate) provider: Arc<CryptoProvider>,
}

impl Trust {
    /// Verifies everything about a chain but the names in it.
    pub(crate) fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), webpki::Error> {
        let usage = match purpose {
            Purpose::Server => KeyUsage::server_auth(),
            Purpose::Client => KeyUsage::client_auth(),
        };
        let algorithms = self.provider.signature_verification_algorithms.all;
        let end_entity = EndEntityCert::try_from(leaf)?;
        let anchors = &self.authorities.anchors;
        let path =
            end_entity.verify_for_usage(algorithms, anchors, intermediates, now, usage, None, None);
        match path {
            Ok(path) if self.is_revoked(&path) => Err(webpki::Error::CertRevoked),
            Err(webpki::Error::CaUsedAsEndEntity) if self.is_pinned(leaf, purpose, now) => Ok(()),
            other => other.map(drop),
        }
    }

    fn is_revoked(&self, path: &VerifiedPath<'_>) -> bool {
        let mut serial = path.end_entity().serial();
        for issuer in path.intermediate_certificates() {
            if self.revocations.contain(&issuer.subject_public_key_info(), serial) {
                return true;
            }
            serial = issuer.serial();
        }
        self.revocations.contain(&webpki::spki_for_anchor(path.anchor()), serial)
            || self.has_revoked_anchor(path.anchor())
    }

    /// An intermediate authority in the trusted file ends a path, but its issuer can revoke it.
    fn has_revoked_anchor(&self, anchor: &TrustAnchor<'_>) -> bool {
        let (all, key) = (self.authorities.certificates(), webpki::spki_for_anchor(anchor));
        let mut certificates = all.iter().filter(|it| it.public_key == key.as_ref());
        certificates.all(|certificate| {
            // A root often has the serial number 1, like the first certificate that it issues.
            if certificate.is_self_issued() {
                return false;
            }
            let mut issuers = all.iter().filter(|it| it.subject == certificate.issuer);
            issuers.any(|issuer| self.revocations.contain(issuer.public_key, certificate.serial))
        })
    }

    /// `openssl req -x509` marks its certificates as authorities, and many people use one of them
    /// for everything. webpki rejects that, but it is safe if this very certificate is trusted.
    fn is_pinned(&self, leaf: &CertificateDer<'_>, purpose: Purpose, now: UnixTime) -> bool {
        self.authorities.certificates.contains(leaf)
            && Certificate::parse(leaf).is_some_and(|it| {
                let validity = it.not_before.unix_seconds()..=it.not_after.unix_seconds();
                it.is_self_issued()
                    && it.allows(purpose)
                    && validity.contains(&now.as_secs())
                    && !self.revocations.contain(it.public_key, it.serial)
            })
    }
}

/// Parses a host name or an IP address, which may be in brackets and have a zone.
pub(crate) fn server_name(host: &str) -> Result<ServerName<'static>, Error> {
    let bare = host.trim_start_matches('[').split([']', '%']).next().unwrap_or(host);
    ServerName::try_from(bare.to_owned()).map_err(|_| {
        Error(format!("no certificate can be valid for {host:?}: use a DNS name or an IP address"))
    })
}

/// Returns true if the subject alternative names of a certificate cover this host.
pub(crate) fn is_valid_for(leaf: &CertificateDer<'_>, host: &ServerName<'_>) -> bool {
    EndEntityCert::try_from(leaf).is_ok_and(|it| it.verify_is_valid_for_subject_name(host).is_ok())
}
