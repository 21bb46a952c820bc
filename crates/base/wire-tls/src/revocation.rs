//! [`Revocations`]: the certificates that their authorities have withdrawn (RFC 5280, 5).
//!
//! webpki picks a list by its issuer's name alone, and fails if the signature then does not fit.
//! That would lock out a new authority with the name of the old one. Here a list belongs to the key
//! that has signed it, which is verified once, when the list is read.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateRevocationListDer;
use webpki::{CertRevocationList, OwnedCertRevocationList};

use crate::Error;
use crate::certificate::{Certificate, Name, Time};
use crate::der::{Der, INTEGER, Signed};
use crate::files::Contents;

/// The revocation lists that are in use.
#[derive(Debug, Default)]
pub(crate) struct Revocations(Vec<SignedList>);

#[derive(Clone, Debug)]
struct SignedList {
    /// The public key of the CA that has signed the list.
    issuer_key: Vec<u8>,
    list: Arc<CertRevocationList<'static>>,
    next_update: Option<Time>,
}

impl Revocations {
    /// Reads lists in PEM or DER, each of which must be signed by one of the `authorities`. An
    /// empty file has no lists. `before` are the lists that are in use.
    pub(crate) fn parse(
        file: &Contents,
        authorities: &[Certificate<'_>],
        before: &Self,
        provider: &CryptoProvider,
    ) -> Result<Self, Error> {
        if file.text()?.trim().is_empty() {
            return Ok(before.kept_despite(file, authorities));
        }

        let mut lists = file.sections::<CertificateRevocationListDer<'_>>()?;
        if lists.is_empty() {
            lists.push(file.bytes()?.to_vec().into());
        }

        let mut verified = Vec::new();
        for bytes in &lists {
            let list = OwnedCertRevocationList::from_der(bytes).map_err(|why| {
                file.error(&format!(
                    "is not a complete revocation list of version 2 ({why}): create it again; \
                     'openssl ca -gencrl' needs a crlnumber in its configuration"
                ))
            })?;
            let list = CertRevocationList::from(list);

            let issuer = Name(list.issuer());
            let mut candidates = authorities.iter().filter(|ca| ca.subject == issuer);
            let Some(signer) = candidates.find(|ca| ca.has_signed(bytes, provider)) else {
                return Err(file.error(&format!(
                    "has a revocation list from {issuer} that no trusted authority has signed: \
                     replace the list, or add its issuer to the trusted CA file"
                )));
            };

            verified.push(SignedList {
                issuer_key: signer.public_key.to_vec(),
                list: Arc::new(list),
                next_update: next_update(bytes),
            });
        }
        Ok(Self(verified))
    }

    /// Returns the lists that stay in use although the file is empty: those of trusted CAs.
    ///
    /// A file is also empty while it is rewritten, or after the command that writes it has failed.
    /// That must not admit revoked certificates.
    fn kept_despite(&self, empty: &Contents, authorities: &[Certificate<'_>]) -> Self {
        let mut kept = self.0.clone();
        kept.retain(|signed| authorities.iter().any(|ca| ca.public_key == signed.issuer_key));

        if !kept.is_empty() {
            let what = "is empty, so its last lists stay in use until a restart: write a new list";
            log::warn!("{}", empty.error(what));
        }
        Self(kept)
    }

    /// Returns when the newest list of the authority with this public key is due to be replaced.
    pub(crate) fn next_update_unix_seconds(&self, issuer_key: &[u8]) -> Option<u64> {
        let lists = self.0.iter().filter(|signed| signed.issuer_key == issuer_key);
        lists.filter_map(|signed| signed.next_update).map(Time::unix_seconds).max()
    }

    /// Returns true if the authority with this public key has revoked this serial number.
    pub(crate) fn contain(&self, issuer_key: &[u8], serial: &[u8]) -> bool {
        // A list that cannot be searched counts as a revocation.
        self.0
            .iter()
            .filter(|signed| signed.issuer_key == issuer_key)
            .any(|signed| !matches!(signed.list.find_serial(serial), Ok(None)))
    }
}

/// Reads the field `nextUpdate` of a list (RFC 5280, 5.1), which webpki does not expose.
fn next_update(list: &[u8]) -> Option<Time> {
    let mut fields = Der(Signed::parse(list)?.message).sequence()?;
    let _version = fields.read(INTEGER)?;
    let _algorithm = fields.sequence()?;
    let _issuer = fields.sequence()?;
    let _this_update = fields.next()?;

    Time::parse(fields.next()?)
}
