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
use crate::certificate::{Certificate, Name};
use crate::files::Contents;

/// The lists, each with the public key of its authority.
#[derive(Debug, Default)]
pub(crate) struct Revocations(Vec<(Vec<u8>, Arc<CertRevocationList<'static>>)>);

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
        let read = |bytes: &CertificateRevocationListDer<'_>| {
            let list = OwnedCertRevocationList::from_der(bytes).map_err(|why| {
                file.error(&format!(
                    "is not a complete revocation list of version 2 ({why}): create it again; \
                     'openssl ca -gencrl' needs a crlnumber in its configuration"
                ))
            })?;
            let list = CertRevocationList::from(list);
            let issuer = Name(list.issuer());
            let mut named = authorities.iter().filter(|it| it.subject == issuer);
            let Some(signer) = named.find(|it| it.has_signed(bytes, provider)) else {
                return Err(file.error(&format!(
                    "has a revocation list from {issuer} that no trusted authority has signed: \
                     replace the list, or add its issuer to the trusted CA file"
                )));
            };
            Ok((signer.public_key.to_vec(), Arc::new(list)))
        };
        lists.iter().map(read).collect::<Result<_, _>>().map(Self)
    }

    /// A file is also empty while it is rewritten, or after the command that writes it has failed.
    /// That must not admit revoked certificates.
    fn kept_despite(&self, empty: &Contents, authorities: &[Certificate<'_>]) -> Self {
        let mut kept = self.0.clone();
        kept.retain(|(key, _)| authorities.iter().any(|it| it.public_key == key));
        if !kept.is_empty() {
            let what = "is empty, so its last lists stay in use until a restart: write a new list";
            log::warn!("{}", empty.error(what));
        }
        Self(kept)
    }

    /// Returns true if the authority with this public key has revoked this serial number.
    pub(crate) fn contain(&self, issuer_key: &[u8], serial: &[u8]) -> bool {
        let mut lists = self.0.iter().filter(|(key, _)| key == issuer_key);
        lists.any(|(_, list)| !matches!(list.find_serial(serial), Ok(None)))
    }
}
