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
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};

use crate::certificate::{AuthorityId, Certificate, MIN_RSA_BITS, Purpose};
use crate::expiry::Stored;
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
    let usual =
        || SYSTEM_FILES.iter().map(Path::new).find(|path| path.exists()).map(Path::to_owned);
    env::var_os("SSL_CERT_FILE").map(PathBuf::from).or_else(usual).ok_or_else(|| {
        Error::new("this system has no certificate authorities: specify a trusted CA file".into())
    })
}

/// The contents of a trusted CA file.
#[derive(Debug)]
pub(crate) struct Authorities {
    pub(crate) path: PathBuf,
    certificates: Vec<CertificateDer<'static>>,
    /// One for each of the certificates.
    anchors: Vec<TrustAnchor<'static>>,
    /// The other certificates of the file, which have an unknown critical extension.
    rejected: Vec<CertificateDer<'static>>,
}

/// Returns false for a CA whose issuer has restricted it in an unknown way, as X.509 demands.
fn is_understood(ca: &[u8], file: &Contents) -> bool {
    if !Certificate::parse(ca).is_some_and(|ca| ca.has_unknown_critical_extension()) {
        return true;
    }

    log::warn!(
        "the CA {} in {} has an unknown critical extension, so that CA is not trusted: issue it \
         again without marking the extension as critical",
        explain::subject(ca),
        file.path.display()
    );
    false
}

impl Authorities {
    pub(crate) fn parse(file: &Contents) -> Result<Self, Error> {
        let (all, rejected): (Vec<_>, Vec<_>) =
            file.certificates()?.into_iter().partition(|ca| is_understood(ca, file));
        if all.is_empty() {
            return Err(file.error(
                "contains only authorities with an unknown critical extension: issue the CA \
                 certificate again without marking the extension as critical",
            ));
        }

        // As in Go, one authority that cannot be used does not spoil a bundle.
        let usable = all.into_iter().filter_map(|certificate| {
            let anchor = webpki::anchor_from_trusted_cert(&certificate).ok()?.to_owned();
            Some((certificate, anchor))
        });
        let (certificates, anchors): (Vec<_>, Vec<_>) = usable.unzip();

        if anchors.is_empty() {
            return Err(file.error("contains no usable authority: issue the CA certificate again"));
        }
        Ok(Self { path: file.path.clone(), certificates, anchors, rejected })
    }

    /// Fails if only a rejected CA of the file vouches for `chain`.
    pub(crate) fn check_issuer_is_not_rejected(
        &self,
        chain: &[CertificateDer<'_>],
        provider: &CryptoProvider,
    ) -> Result<(), Error> {
        let vouches = |ca: &CertificateDer<'_>| {
            let has_signed =
                |link| Certificate::parse(ca).is_some_and(|ca| ca.has_signed(link, provider));
            chain.iter().any(|link| link == ca || has_signed(link))
        };

        let Some(rejected) = self.rejected.iter().find(|ca| vouches(ca)) else { return Ok(()) };
        if self.certificates.iter().any(vouches) {
            return Ok(());
        }
        Err(Error::new(format!(
            "this node's certificate is issued by the CA {} in {}, which has an unknown critical \
             extension, so nodes with these options reject it: issue the CA certificate again \
             without marking the extension as critical",
            explain::subject(rejected),
            self.path.display()
        )))
    }

    pub(crate) fn certificates(&self) -> Vec<Certificate<'_>> {
        self.certificates.iter().filter_map(|der| Certificate::parse(der)).collect()
    }

    pub(crate) fn stored(&self) -> Vec<Stored<'_>> {
        Stored::all(&self.path, &self.certificates)
    }

    fn certificate_of(&self, anchor: &TrustAnchor<'_>) -> Option<&[u8]> {
        // By address, because a renewed root has the same anchor as the expired one.
        let at = self.anchors.iter().position(|own| ptr::addr_eq(own, anchor))?;
        Some(&self.certificates[at])
    }
}

/// Why a chain is not accepted.
#[derive(Debug)]
pub(crate) enum Rejection {
    /// The leaf is invalid or revoked, or no path leads from it to a trusted CA.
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
    /// Verifies everything about a chain but the names in it. Returns the trusted CA at its end.
    pub(crate) fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<AuthorityId, Rejection> {
        if self.version_1.applies_to(leaf) {
            return self.verify_version_1(leaf, now);
        }

        let usage = match purpose {
            Purpose::Server => KeyUsage::server_auth(),
            Purpose::Client => KeyUsage::client_auth(),
        };
        let algorithms = self.provider.signature_verification_algorithms.all;
        let end_entity = EndEntityCert::try_from(leaf).map_err(Rejection::Chain)?;

        // After `check` fails, webpki looks for another path. Its error type cannot carry a
        // message, so the first reason is kept here.
        let unfit_issuer = OnceCell::new();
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

        let (ca, is_revoked) = match (path, self.pinned(leaf, purpose, now)) {
            (Ok(path), _) => {
                let key = webpki::spki_for_anchor(path.anchor());
                (AuthorityId::new(&path.anchor().subject, &key), self.is_revoked(&path))
            }
            (Err(_), Some(pinned)) => {
                (pinned.authority_id(), self.is_revoked_by_trusted_issuer(&pinned))
            }
            (Err(error), None) => {
                return Err(match unfit_issuer.into_inner() {
                    Some(why) => Rejection::Issuer(why),
                    None => Rejection::Chain(error),
                });
            }
        };

        if is_revoked { Err(Rejection::Chain(webpki::Error::CertRevoked)) } else { Ok(ca) }
    }

    /// Verifies a client certificate of version 1. A signature with SHA-1 or from a short RSA key
    /// is never valid, because the provider has no algorithm for those.
    fn verify_version_1(&self, bytes: &[u8], now: UnixTime) -> Result<AuthorityId, Rejection> {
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
        if trusted.iter().any(|ca| ca.may_issue() && ca.public_key == leaf.public_key.as_ref()) {
            return Err(Rejection::Chain(E::CaUsedAsEndEntity));
        }

        // Several trusted CAs have the same name after a renewal or a key rotation.
        let name = certificate.issuer;
        let ca_time = self.time_for_trusted_ca(now);
        let mut rejection = None;
        for (ca, anchor) in self.authorities.certificates.iter().zip(&self.authorities.anchors) {
            let Some(issuer) = Certificate::parse(ca).filter(|ca| ca.subject == name) else {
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
                return Ok(issuer.authority_id());
            }
        }
        Err(rejection.unwrap_or(Rejection::Chain(E::UnknownIssuer)))
    }

    /// Returns the time at which a trusted CA must be valid, or `None` if its dates are ignored.
    fn time_for_trusted_ca(&self, now: UnixTime) -> Option<UnixTime> {
        (!self.ignores_authority_dates).then_some(now)
    }

    /// Checks what webpki ignores about the issuers in `path`. The error describes the first
    /// unfit one, counting from the leaf.
    fn check_issuers(
        &self,
        path: &VerifiedPath<'_>,
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), String> {
        let mut below = 0;
        for issuer in path.intermediate_certificates() {
            if let Some(why) = explain::unfit_issuer(&issuer.der(), below, purpose, Some(now)) {
                return Err(why);
            }
            below += 1;
        }

        let root = self.authorities.certificate_of(path.anchor()).unwrap_or_default();
        match explain::unfit_issuer(root, below, purpose, self.time_for_trusted_ca(now)) {
            Some(why) => Err(why),
            None => Ok(()),
        }
    }

    /// Returns true if any certificate in `path` is revoked by its issuer.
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

    /// Returns true if the trust anchor itself is revoked. An intermediate authority in the trusted
    /// file ends a path, but its issuer can revoke it.
    fn has_revoked_anchor(&self, anchor: &TrustAnchor<'_>) -> bool {
        let trusted = self.authorities.certificates();
        let key = webpki::spki_for_anchor(anchor);

        // Roots are exempt: a root often has the serial number 1, like the first certificate that
        // it issues, and would be revoked together with that certificate.
        trusted
            .iter()
            .filter(|ca| ca.public_key == key.as_ref())
            .all(|ca| !ca.is_self_issued() && self.is_revoked_by_trusted_issuer(ca))
    }

    fn is_revoked_by_trusted_issuer(&self, certificate: &Certificate<'_>) -> bool {
        let all = self.authorities.certificates();
        let mut issuers = all.iter().filter(|ca| ca.subject == certificate.issuer);
        issuers.any(|issuer| self.revocations.contain(issuer.public_key, certificate.serial))
    }

    /// Returns the leaf if it needs no issuer, because this very certificate is trusted.
    fn pinned<'a>(
        &self,
        leaf: &'a CertificateDer<'_>,
        purpose: Purpose,
        now: UnixTime,
    ) -> Option<Certificate<'a>> {
        if !self.authorities.certificates.contains(leaf) {
            return None;
        }
        let leaf = Certificate::parse(leaf)?;

        // `openssl req -x509` marks its certificates as authorities, and many people use one of
        // them for everything.
        let may_be_leaf = leaf.is_self_issued() || !leaf.is_authority();
        (may_be_leaf && leaf.allows(purpose) && leaf.is_valid_at(now)).then_some(leaf)
    }

    /// Returns true if one of the `others` is trusted here too, or descends from an authority that
    /// is. `links` are certificates that may lie between the two.
    pub(crate) fn covers_any(&self, others: &Authorities, links: &[&CertificateDer<'_>]) -> bool {
        let all = others.certificates.iter().chain(links.iter().copied());
        let mut unvisited: Vec<_> =
            all.filter_map(|bytes| Some((bytes, Certificate::parse(bytes)?))).collect();
        let others = others.certificates();

        // Walk down from the CAs that are trusted here, through the certificates they have signed.
        let mut covered = self.authorities.certificates();
        while let Some(issuer) = covered.pop() {
            if others.iter().any(|other| other.public_key == issuer.public_key) {
                return true;
            }

            let issued = unvisited.extract_if(.., |(bytes, certificate)| {
                certificate.issuer == issuer.subject
                    && issuer.may_issue()
                    && issuer.has_signed(bytes, &self.provider)
            });
            covered.extend(issued.map(|(_, certificate)| certificate));
        }
        false
    }
}

/// Parses a host name or an IP address, which may be in brackets and have a zone.
pub(crate) fn server_name(host: &str) -> Result<ServerName<'static>, Error> {
    let bare = host.trim_start_matches('[').split([']', '%']).next().unwrap_or(host);
    ServerName::try_from(bare.to_owned()).map_err(|_| {
        Error::new(format!(
            "no certificate can be valid for {host:?}: use a DNS name or an IP address"
        ))
    })
}

/// Like [`is_valid_for`], for a host that may be invalid.
pub(crate) fn covers(leaf: &CertificateDer<'_>, host: &str) -> bool {
    server_name(host).is_ok_and(|name| is_valid_for(leaf, &name))
}

/// Returns true if the subject alternative names of a certificate cover this host.
pub(crate) fn is_valid_for(leaf: &CertificateDer<'_>, host: &ServerName<'_>) -> bool {
    EndEntityCert::try_from(leaf)
        .is_ok_and(|leaf| leaf.verify_is_valid_for_subject_name(host).is_ok())
}
