//! [`Trust`]: decides whether the certificate chain of the other side is accepted.
//!
//! webpki takes a trusted certificate for a name and a key, and ignores what else it says. It also
//! ignores the key usage of an intermediate one. These are checked here, as Go checks them.

use std::cell::OnceCell;
use std::env;
use std::path::{Path, PathBuf};
use std::ptr;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime};
use webpki::{Cert, EndEntityCert, KeyUsage, VerifiedPath};

use crate::certificate::{Certificate, MIN_RSA_BITS, Purpose};
use crate::files::Contents;
use crate::revocation::Revocations;
use crate::version_1::{Leaf, Version1};
use crate::{Error, explain};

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
    /// One for each of the certificates.
    anchors: Vec<TrustAnchor<'static>>,
}

impl Authorities {
    pub(crate) fn parse(file: &Contents) -> Result<Self, Error> {
        // As in Go, one authority that cannot be used does not spoil a bundle.
        let usable = file.certificates()?.into_iter().filter_map(|certificate| {
            let anchor = webpki::anchor_from_trusted_cert(&certificate).ok()?.to_owned();
            Some((certificate, anchor))
        });
        let (certificates, anchors): (Vec<_>, Vec<_>) = usable.unzip();
        if anchors.is_empty() {
            return Err(file.error("contains no usable authority: issue the CA certificate again"));
        }
        Ok(Self { path: file.path.clone(), certificates, anchors })
    }

    pub(crate) fn certificates(&self) -> Vec<Certificate<'_>> {
        self.certificates.iter().filter_map(|it| Certificate::parse(it)).collect()
    }

    fn certificate_of(&self, anchor: &TrustAnchor<'_>) -> Option<&[u8]> {
        // By address, because a renewed root has the same anchor as the expired one.
        let at = self.anchors.iter().position(|it| ptr::addr_eq(it, anchor))?;
        Some(&self.certificates[at])
    }
}

/// Why a chain is not accepted.
#[derive(Debug)]
pub(crate) enum Rejection {
    Chain(webpki::Error),
    /// The signatures are valid, but an issuer may not be relied on. The text names it.
    Issuer(String),
}

/// The authorities and revocation lists at one moment.
#[derive(Debug)]
pub(crate) struct Trust {
    pub(crate) authorities: Arc<Authorities>,
    pub(crate) revocations: Arc<Revocations>,
    pub(crate) provider: Arc<CryptoProvider>,
    pub(crate) ignores_authority_dates: bool,
    pub(crate) version_1: Version1,
}

impl Trust {
    /// Verifies everything about a chain but the names in it.
    pub(crate) fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), Rejection> {
        if self.version_1.applies_to(leaf) {
            return self.verify_version_1(leaf, now);
        }

        let usage = match purpose {
            Purpose::Server => KeyUsage::server_auth(),
            Purpose::Client => KeyUsage::client_auth(),
        };
        let algorithms = self.provider.signature_verification_algorithms.all;
        let end_entity = EndEntityCert::try_from(leaf).map_err(Rejection::Chain)?;
        let unfit_issuer = OnceCell::new();
        // After an error, webpki looks for another path.
        let check = |path: &VerifiedPath<'_>| {
            self.check_issuers(path, purpose, now).map_err(|why| {
                unfit_issuer.get_or_init(|| why);
                webpki::Error::UnknownIssuer
            })
        };
        let anchors = &self.authorities.anchors;
        let path = end_entity.verify_for_usage(
            algorithms,
            anchors,
            intermediates,
            now,
            usage,
            None,
            Some(&check),
        );
        let is_revoked = match (path, self.pinned(leaf, purpose, now)) {
            (Ok(path), _) => self.is_revoked(&path),
            (Err(_), Some(pinned)) => self.is_revoked_by_trusted_issuer(&pinned),
            (Err(error), None) => {
                return Err(unfit_issuer
                    .into_inner()
                    .map_or(Rejection::Chain(error), Rejection::Issuer));
            }
        };
        if is_revoked { Err(Rejection::Chain(webpki::Error::CertRevoked)) } else { Ok(()) }
    }

    /// Verifies a client certificate of version 1. A signature with SHA-1 or from a short RSA key
    /// is never valid, because the provider has no algorithm for those.
    fn verify_version_1(&self, bytes: &[u8], now: UnixTime) -> Result<(), Rejection> {
        use webpki::Error as E;
        let leaf = Leaf::parse(bytes).map_err(Rejection::Chain)?;
        leaf.check_dates(now).map_err(Rejection::Chain)?;

        // The proof of a short key would fail too, but with an alert that blames the issuer.
        let certificate = Certificate::parse(bytes).ok_or(Rejection::Chain(E::BadDer))?;
        if certificate.rsa_bits().is_some_and(|bits| bits < MIN_RSA_BITS) {
            return Err(Rejection::Chain(E::BadDer));
        }

        // A trusted root may have version 1 too, and would pass as a leaf that it has signed.
        let trusted = self.authorities.certificates();
        if trusted.iter().any(|it| it.may_issue() && it.public_key == leaf.public_key.as_ref()) {
            return Err(Rejection::Chain(E::CaUsedAsEndEntity));
        }

        // Several trusted CAs have the same name after a renewal or a key rotation.
        let name = certificate.issuer;
        let ca_time = Some(now).filter(|_| !self.ignores_authority_dates);
        let mut rejection = None;
        for (ca, anchor) in self.authorities.certificates.iter().zip(&self.authorities.anchors) {
            let Some(issuer) = Certificate::parse(ca).filter(|it| it.subject == name) else {
                continue;
            };

            if !issuer.has_signed(bytes, &self.provider) {
                rejection.get_or_insert(Rejection::Chain(E::InvalidSignatureForPublicKey));
            } else if let Some(why) = explain::unfit_issuer(ca, 0, Purpose::Client, ca_time) {
                rejection = Some(Rejection::Issuer(why));
            } else if anchor.name_constraints.is_some() {
                // Only webpki can evaluate name constraints.
                rejection = Some(Rejection::Chain(E::NameConstraintViolation));
            } else if self.revocations.contain(issuer.public_key, &leaf.serial)
                || self.has_revoked_anchor(anchor)
            {
                return Err(Rejection::Chain(E::CertRevoked));
            } else {
                return Ok(());
            }
        }
        Err(rejection.unwrap_or(Rejection::Chain(E::UnknownIssuer)))
    }

    fn check_issuers(
        &self,
        path: &VerifiedPath<'_>,
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), String> {
        let intermediates: Vec<_> = path.intermediate_certificates().map(Cert::der).collect();
        let root = self.authorities.certificate_of(path.anchor()).unwrap_or_default();
        let issuers = intermediates.iter().map(|it| (it.as_ref(), Some(now)));
        let issuers = issuers.chain([(root, Some(now).filter(|_| !self.ignores_authority_dates))]);
        let mut problems = issuers
            .enumerate()
            .filter_map(|(below, (it, now))| explain::unfit_issuer(it, below, purpose, now));
        problems.next().map_or(Ok(()), Err)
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
        // A root often has the serial number 1, like the first certificate that it issues.
        certificates.all(|it| !it.is_self_issued() && self.is_revoked_by_trusted_issuer(it))
    }

    fn is_revoked_by_trusted_issuer(&self, certificate: &Certificate<'_>) -> bool {
        let all = self.authorities.certificates();
        let mut issuers = all.iter().filter(|it| it.subject == certificate.issuer);
        issuers.any(|issuer| self.revocations.contain(issuer.public_key, certificate.serial))
    }

    /// Returns the leaf if it needs no issuer, because this very certificate is trusted.
    fn pinned<'a>(
        &self,
        leaf: &'a CertificateDer<'_>,
        purpose: Purpose,
        now: UnixTime,
    ) -> Option<Certificate<'a>> {
        let trusted = self.authorities.certificates.contains(leaf).then_some(leaf)?;
        // `openssl req -x509` marks its certificates as authorities, and many people use one of
        // them for everything.
        Certificate::parse(trusted).filter(|it| {
            (it.is_self_issued() || !it.is_authority()) && it.allows(purpose) && it.is_valid_at(now)
        })
    }

    /// Returns true if one of the `others` is trusted here too, or descends from an authority that
    /// is. `links` are certificates that may lie between the two.
    pub(crate) fn covers_any(&self, others: &Authorities, links: &[&CertificateDer<'_>]) -> bool {
        let all = others.certificates.iter().chain(links.iter().copied());
        let mut rest: Vec<_> = all.filter_map(|it| Some((it, Certificate::parse(it)?))).collect();
        let (others, mut covered) = (others.certificates(), self.authorities.certificates());
        while let Some(issuer) = covered.pop() {
            if others.iter().any(|it| it.public_key == issuer.public_key) {
                return true;
            }
            let issued = rest.extract_if(.., |(bytes, it)| {
                it.issuer == issuer.subject
                    && issuer.may_issue()
                    && issuer.has_signed(bytes, &self.provider)
            });
            covered.extend(issued.map(|(_, it)| it));
        }
        false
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
