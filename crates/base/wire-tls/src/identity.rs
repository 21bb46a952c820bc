//! The certificate and the key that this side presents.

use rustls::crypto::CryptoProvider;
use rustls::sign::CertifiedKey;

use crate::files::Contents;
use crate::version_1::Version1;
use crate::{Error, explain};

/// Reads a certificate chain and its key.
pub(crate) fn parse(
    certificate: &Contents,
    key: &Contents,
    version_1: Version1,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, Error> {
    let mut chain = certificate.certificates()?;
    let unusable = |leaf: &[u8]| {
        explain::unusable(leaf, version_1)
            .map(|why| Error::new(format!("{}: {why}", certificate.path.display())))
    };

    let Ok(signer) = provider.key_provider.load_private_key(key.private_key()?) else {
        // An unsupported key often shows in its certificate, which allows a more specific message.
        return Err(unusable(&chain[0]).unwrap_or_else(|| {
            key.error(
                "contains an unsupported key: use RSA with at least 2048 bits, P-256, P-384, \
                 P-521 or Ed25519",
            )
        }));
    };

    let is_of_key = |bytes: &[u8]| {
        let public_key =
            crate::certificate::Certificate::parse(bytes).map(|parsed| parsed.public_key);
        public_key == signer.public_key().as_deref()
    };
    let Some(leaf) = chain.iter().position(|der| is_of_key(der)) else {
        return Err(key.error(&format!(
            "is not the key of the certificate {} in {}: use the two files that were issued \
             together",
            explain::subject(&chain[0]),
            certificate.path.display()
        )));
    };

    // Some tools write the authority first, but TLS requires the leaf there.
    chain[..=leaf].rotate_right(1);
    if let Some(error) = unusable(&chain[0]) {
        return Err(error);
    }

    Ok(CertifiedKey::new(chain, signer))
}

/// Creates a self-signed certificate for these hosts, which does not expire. Returns it and its
/// key, both in PEM.
///
/// # Errors
///
/// If a host name is invalid, or the system has no random numbers.
#[cfg(feature = "self-signed")]
pub fn self_signed(hosts: &[String]) -> Result<(String, String), Error> {
    let made = generate(hosts)?;
    Ok((made.cert.pem(), made.signing_key.serialize_pem()))
}

/// Creates a self-signed identity that exists only in memory.
#[cfg(feature = "self-signed")]
pub(crate) fn ephemeral(provider: &CryptoProvider) -> Result<CertifiedKey, Error> {
    let made = generate(&["localhost".into()])?;
    let key = rustls::pki_types::PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
    CertifiedKey::from_der(vec![made.cert.der().clone()], key.into(), provider)
        .map_err(|why| Error::new(format!("cannot use a self-signed certificate: {why}")))
}

#[cfg(feature = "self-signed")]
fn generate(hosts: &[String]) -> Result<rcgen::CertifiedKey<rcgen::KeyPair>, Error> {
    let generate = || {
        let mut params = rcgen::CertificateParams::new(hosts)?;
        params.distinguished_name.push(rcgen::DnType::CommonName, "self-signed");
        let signing_key = rcgen::KeyPair::generate()?;
        Ok(rcgen::CertifiedKey { cert: params.self_signed(&signing_key)?, signing_key })
    };
    generate().map_err(|why: rcgen::Error| {
        Error::new(format!(
            "cannot create a self-signed certificate for {}: {why}",
            hosts.join(", ")
        ))
    })
}
