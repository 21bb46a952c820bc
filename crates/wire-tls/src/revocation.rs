//! [`Revocations`]: the certificates that their authorities have withdrawn (RFC 5280, 5).
//!
//! webpki picks a list by its issuer's name alone, and fails if the signature then does not fit.
//! That would lock out a new authority with the name of the old one. Here a list belongs to the key
//! that has signed it, which is verified once, when the list is read.

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateRevocationListDer, SubjectPublicKeyInfoDer};
use webpki::{CertRevocationList, OwnedCertRevocationList, RawPublicKeyEntity};

use crate::Error;
use crate::certificate::{Certificate, Name};
use crate::der::Signed;
use crate::files::Contents;

/// The lists, each with the public key of its authority.
#[derive(Debug, Default)]
pub(crate) struct Revocations(Vec<(Vec<u8>, CertRevocationList<'static>)>);

impl Revocations {
    /// Reads lists in PEM or DER, each of which must be signed by one of the `authorities`.
    pub(crate) fn parse(
        file: &Contents,
        authorities: &[Certificate<'_>],
        provider: &CryptoProvider,
    ) -> Result<Self, Error> {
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
            let Some(signer) = named.find(|it| is_signed_by(bytes, it, provider)) else {
                return Err(file.error(&format!(
                    "has a revocation list from {issuer} that no trusted authority has signed: \
                     replace the list, or add its issuer to the trusted CA file"
                )));
            };
            Ok((signer.public_key.to_vec(), list))
        };
        lists.iter().map(read).collect::<Result<_, _>>().map(Self)
    }

    /// Returns true if the authority with this public key has revoked this serial number.
    pub(crate) fn contain(&self, issuer_key: &[u8], serial: &[u8]) -> bool {
        let mut lists = self.0.iter().filter(|(key, _)| key == issuer_key);
        lists.any(|(_, list)| !matches!(list.find_serial(serial), Ok(None)))
    }
}

fn is_signed_by(list: &[u8], authority: &Certificate<'_>, provider: &CryptoProvider) -> bool {
    let key = SubjectPublicKeyInfoDer::from(authority.public_key);
    let (Some(signed), Ok(key)) = (Signed::parse(list), RawPublicKeyEntity::try_from(&key)) else {
        return false;
    };
    provider.signature_verification_algorithms.all.iter().any(|algorithm| {
        algorithm.signature_alg_id().as_ref() == signed.algorithm
            && key.verify_signature(*algorithm, signed.message, signed.signature).is_ok()
    })
}
