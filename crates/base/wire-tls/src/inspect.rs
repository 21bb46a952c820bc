//! [`inspect`]: says whether a certificate would be accepted, without a connection.

use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};

use crate::certificate::{Certificate, Purpose};
use crate::files::Contents;
use crate::trust::{self, Authorities, Trust};
use crate::version_1::Version1;
use crate::{Error, Options, explain, identity};

/// What a certificate file is good for.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Inspection {
    /// The subject's Common Name.
    pub common_name: Option<String>,
    /// The issuer's Common Name.
    pub issuer: Option<String>,
    /// The serial number, in hexadecimal.
    pub serial: String,
    /// The host names and IP addresses for which it is valid.
    pub hosts: Vec<String>,
    /// The end of its validity, as in RFC 3339.
    pub not_after: String,
    /// Whether it may sign other certificates.
    pub is_authority: bool,
    /// Why a server cannot use it.
    pub server_problem: Option<String>,
    /// Why a client cannot use it.
    pub client_problem: Option<String>,
}

/// Inspects the certificate in `cert_file`. It is also checked against each of the other
/// arguments that is given: its key, the authorities of the other side, and a server's host.
///
/// # Errors
///
/// If the certificate or the authorities cannot be read.
pub fn inspect(
    cert_file: &Path,
    key_file: Option<&Path>,
    trusted_ca_file: Option<&Path>,
    host: Option<&str>,
) -> Result<Inspection, Error> {
    let file = Contents::read(cert_file);
    let provider = Options::default().provider()?;

    // The key says which certificate in the file is the leaf. Without a key, the first one is.
    let pair = key_file
        .map(|key| identity::parse(&file, &Contents::read(key), Version1::Accepted, &provider));
    let (chain, key_problem) = match pair {
        Some(Ok(pair)) => (pair.cert, None),
        Some(Err(error)) => (file.certificates()?, Some(error.to_string())),
        None => (file.certificates()?, None),
    };
    let leaf = &chain[0];

    let authorities = trusted_ca_file.map(|path| Authorities::parse(&Contents::read(path)));
    let authorities = authorities.transpose()?.map(Arc::new);

    let now = UnixTime::now();
    let problem = |purpose, version_1| {
        let own_problem = explain::unusable(leaf, version_1)
            .or_else(|| key_problem.clone())
            .or_else(|| explain::unfit(leaf, purpose, now));
        if own_problem.is_some() {
            return own_problem;
        }

        let trust = Trust {
            authorities: authorities.clone()?,
            revocations: Arc::default(),
            provider: Arc::clone(&provider),
            ignores_authority_dates: false,
            version_1,
        };
        let rejection = trust.verify(leaf, &chain[1..], purpose, now).err()?;
        Some(explain::untrusted(leaf, &rejection, purpose, now, &trust))
    };

    let certificate = Certificate::parse(leaf).ok_or_else(|| file.error("is damaged"))?;
    let hosts = certificate.hosts();
    let serial: Vec<_> = certificate.serial.iter().map(|byte| format!("{byte:02x}")).collect();

    Ok(Inspection {
        common_name: certificate.subject.common_name(),
        issuer: certificate.issuer.common_name(),
        serial: serial.concat(),
        not_after: certificate.not_after.to_string(),
        is_authority: certificate.is_authority(),
        server_problem: problem(Purpose::Server, Version1::Rejected)
            .or(host_problem(leaf, &hosts, host)?),
        client_problem: problem(Purpose::Client, Version1::Accepted),
        hosts,
    })
}

/// Returns why `leaf` is invalid for the `wanted` host or, if none is given, for every host.
fn host_problem(
    leaf: &CertificateDer<'_>,
    hosts: &[String],
    wanted: Option<&str>,
) -> Result<Option<String>, Error> {
    let is_covered = match wanted {
        Some(host) => trust::is_valid_for(leaf, &trust::server_name(host)?),
        None => !hosts.is_empty(),
    };
    Ok((!is_covered).then(|| explain::wrong_host(leaf, wanted.unwrap_or("the server's host"))))
}
