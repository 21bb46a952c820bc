//! [`Options`]: the files and the rules of one side of a connection.

use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::version::{TLS12, TLS13};
use rustls::{SupportedCipherSuite, SupportedProtocolVersion};

use crate::Error;

/// The files and the rules of one side of a connection. Start with the default and set the fields
/// that you need.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "they are independent options")]
pub struct Options {
    /// The certificate and key of this side. Only a client may have none.
    pub identity: Option<KeyFiles>,
    /// Another certificate and key that a peer presents when it connects.
    pub client_identity: Option<KeyFiles>,
    /// The authorities that sign the other side's certificate, in PEM. Without them, a client
    /// trusts those of the system, and a server requires no certificates.
    pub trusted_ca_file: Option<PathBuf>,
    /// Revocation lists, in PEM or DER. Each must be signed by a trusted authority.
    pub crl_file: Option<PathBuf>,
    /// If not empty, a connecting side must have one of these Common Names.
    pub allowed_common_names: Vec<String>,
    /// If not empty, a connecting side must have a certificate for one of these hosts.
    pub allowed_hostnames: Vec<String>,
    /// Lets a server with trusted authorities accept clients that present no certificate.
    pub certificate_is_optional: bool,
    /// The host for which a client verifies every server, instead of the one that it connects to.
    pub server_name: Option<String>,
    /// Lets a client accept any certificate, so that anyone on the network can pose as the server.
    pub insecure_skip_verify: bool,
    /// Accepts a trusted authority at any time. The dates of all other certificates still count.
    pub ignores_authority_dates: bool,
    /// Logs reloads only at the debug level, for files that the program writes itself.
    pub reloads_quietly: bool,
    /// The oldest version of TLS. The default is 1.2.
    pub min_version: Option<Version>,
    /// The newest version of TLS. The default is 1.3.
    pub max_version: Option<Version>,
    /// If not empty, the cipher suites for TLS 1.2, by their IANA names. Unknown ones are skipped
    /// with a warning.
    pub cipher_suites: Vec<String>,
    /// The protocols that this side offers through ALPN, best first.
    pub alpn_protocols: Vec<Vec<u8>>,
}

/// The PEM files of a certificate and its private key. They may be the same file.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyFiles {
    /// The certificate, followed by any intermediate certificates.
    pub cert_file: PathBuf,
    /// The unencrypted key, in PKCS#8, PKCS#1 or SEC1.
    pub key_file: PathBuf,
}

impl KeyFiles {
    /// Names the two files.
    pub fn new(cert_file: impl Into<PathBuf>, key_file: impl Into<PathBuf>) -> Self {
        Self { cert_file: cert_file.into(), key_file: key_file.into() }
    }
}

/// A version of TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Version {
    /// TLS 1.2.
    Tls12,
    /// TLS 1.3.
    Tls13,
}

impl FromStr for Version {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        match text.to_ascii_uppercase().trim_start_matches("TLS") {
            "1.2" => Ok(Self::Tls12),
            "1.3" => Ok(Self::Tls13),
            _ => Err(Error::new("expected TLS1.2 or TLS1.3".into())),
        }
    }
}

/// A step on the way of a running cluster from plaintext to TLS. Every node must have taken a step
/// before any node takes the next one. A failed handshake never falls back to plaintext.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// Accept TLS and plaintext, and connect in plaintext.
    Accept,
    /// Accept TLS and plaintext, and connect with TLS.
    Dial,
    /// Use only TLS.
    #[default]
    Require,
}

impl FromStr for Step {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        match text {
            "accept" => Ok(Self::Accept),
            "dial" => Ok(Self::Dial),
            "require" => Ok(Self::Require),
            _ => Err(Error::new("expected accept, dial or require".into())),
        }
    }
}

impl Options {
    pub(crate) fn versions(&self) -> Result<Vec<&'static SupportedProtocolVersion>, Error> {
        let min = self.min_version.unwrap_or(Version::Tls12);
        let max = self.max_version.unwrap_or(Version::Tls13);
        let allowed = min..=max;
        if allowed.is_empty() {
            let why = "the minimum TLS version is above the maximum: change one of them";
            return Err(Error::new(why.into()));
        }

        let all = [(Version::Tls13, &TLS13), (Version::Tls12, &TLS12)];
        let enabled = all.into_iter().filter(|(version, _)| allowed.contains(version));
        Ok(enabled.map(|(_, protocol)| protocol).collect())
    }

    /// Returns the algorithms, with the cipher suites that are allowed.
    pub(crate) fn provider(&self) -> Result<Arc<CryptoProvider>, Error> {
        let mut provider = aws_lc_rs::default_provider();
        if self.cipher_suites.is_empty() {
            return Ok(Arc::new(provider));
        }

        let all = provider.cipher_suites.clone();
        for name in &self.cipher_suites {
            if !all.iter().any(|suite| has_name(*suite, name)) {
                log::warn!("ignoring the cipher suite {name}: it is unknown or obsolete");
            }
        }

        // The list restricts only the suites of TLS 1.2.
        let is_tls13 = |suite: &SupportedCipherSuite| suite.tls13().is_some();
        let is_listed = |suite| self.cipher_suites.iter().any(|name| has_name(suite, name));
        provider.cipher_suites.retain(|suite| is_tls13(suite) || is_listed(*suite));

        let allows_tls12 = self.min_version != Some(Version::Tls13);
        if allows_tls12 && provider.cipher_suites.iter().all(is_tls13) {
            let known: Vec<_> =
                all.into_iter().filter(|suite| !is_tls13(suite)).map(name).collect();
            return Err(Error::new(format!(
                "none of the cipher suites is available for TLS 1.2: require TLS 1.3, or list one \
                 of {}",
                known.join(", ")
            )));
        }

        Ok(Arc::new(provider))
    }
}

fn name(suite: SupportedCipherSuite) -> String {
    suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_")
}

/// Go also knows the ChaCha20 suites without the name of their hash.
fn has_name(suite: SupportedCipherSuite, wanted: &str) -> bool {
    let name = name(suite);
    name == wanted || (wanted.ends_with("POLY1305") && name == format!("{wanted}_SHA256"))
}
