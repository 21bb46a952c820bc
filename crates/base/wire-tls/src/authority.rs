//! [`Authority`]: issues certificates and revocation lists, with P-256 keys.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    RevokedCertParams, date_time_ymd,
};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::Error;
use crate::certificate::Certificate;

/// A certificate authority with its private key. All times are in seconds since 1970.
pub struct Authority {
    certificate: String,
    issuer: Issuer<'static, KeyPair>,
}

/// Whom a certificate is for.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Subject<'a> {
    /// The Common Name.
    pub name: &'a str,
    /// The Organizational Unit.
    pub unit: Option<&'a str>,
    /// The host names and IP addresses at which it may accept connections.
    pub hosts: &'a [String],
    /// Whether it may open connections.
    pub is_client: bool,
    /// The serial number of the certificate that it renews. The default is a random one.
    pub serial: Option<u64>,
}

impl Authority {
    /// Creates an authority with a new key.
    ///
    /// # Errors
    ///
    /// If the system has no random numbers.
    pub fn create(name: &str, validity: Range<u64>) -> Result<Self, Error> {
        let key = KeyPair::generate().map_err(failed)?;
        let mut params = authority_params(name);
        set_validity(&mut params, &validity);

        let certificate = params.self_signed(&key).map_err(failed)?.pem();
        Ok(Self { certificate, issuer: Issuer::new(params, key) })
    }

    /// The reverse of [`to_pem`](Self::to_pem).
    ///
    /// # Errors
    ///
    /// If the certificate or the key is damaged.
    pub fn from_pem(certificate: &str, key: &str) -> Result<Self, Error> {
        let damaged = || Error::new("the certificate or the key of an authority is damaged".into());

        let bytes =
            CertificateDer::from_pem_slice(certificate.as_bytes()).map_err(|_| damaged())?;
        let name = Certificate::parse(&bytes).and_then(|ca| ca.subject.common_name());
        let key = KeyPair::from_pem(key).map_err(|_| damaged())?;

        let issuer = Issuer::new(authority_params(&name.ok_or_else(damaged)?), key);
        Ok(Self { certificate: certificate.into(), issuer })
    }

    /// Returns the certificate and the private key.
    pub fn to_pem(&self) -> (String, String) {
        (self.certificate.clone(), self.issuer.key().serialize_pem())
    }

    /// Issues a certificate for a new key. Returns its serial number, and one PEM text with the
    /// certificate, that of this authority, and the key.
    ///
    /// # Errors
    ///
    /// If a host name is invalid, or the system has no random numbers.
    pub fn issue(
        &self,
        subject: Subject<'_>,
        validity: Range<u64>,
    ) -> Result<(u64, String), Error> {
        let mut params = CertificateParams::new(subject.hosts).map_err(failed)?;
        params.distinguished_name = named(subject.name);
        if let Some(unit) = subject.unit {
            params.distinguished_name.push(DnType::OrganizationalUnitName, unit);
        }

        if !subject.hosts.is_empty() {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        if subject.is_client {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
        }
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];

        // Python's strict verification insists on both extensions.
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;

        set_validity(&mut params, &validity);
        let serial = subject.serial.map_or_else(random_serial, Ok)?;
        params.serial_number = Some(serial.into());

        let key = KeyPair::generate().map_err(failed)?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(failed)?.pem();
        let bundle = [&*certificate, &self.certificate, &key.serialize_pem()].concat();
        Ok((serial, bundle))
    }

    /// Returns a revocation list with these serial numbers, in PEM.
    ///
    /// # Errors
    ///
    /// If the system has no random numbers.
    pub fn revoke(&self, serials: impl IntoIterator<Item = u64>) -> Result<String, Error> {
        // The format requires dates, but a list that is rewritten at each change has no use for
        // them.
        let revoked = |serial: u64| RevokedCertParams {
            serial_number: serial.into(),
            revocation_time: date_time_ymd(2000, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };

        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2000, 1, 1),
            next_update: date_time_ymd(4000, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: serials.into_iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };

        list.signed_by(&self.issuer).and_then(|signed| signed.pem()).map_err(failed)
    }
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority").finish_non_exhaustive()
    }
}

fn random_serial() -> Result<u64, Error> {
    let mut random = [0; 8];
    aws_lc_rs::default_provider()
        .secure_random
        .fill(&mut random)
        .map_err(|_| failed("the system has no random numbers"))?;

    // The number is positive and has no leading zeros, so every tool prints the same 16 digits.
    Ok((u64::from_be_bytes(random) >> 2) | (1 << 62))
}

fn authority_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = named(name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn named(common_name: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    name
}

fn set_validity(params: &mut CertificateParams, validity: &Range<u64>) {
    // X.509 ends with the year 9999.
    let at = |seconds: u64| date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds.min(1 << 37));
    params.not_before = at(validity.start);
    params.not_after = at(validity.end);
}

fn failed(why: impl fmt::Display) -> Error {
    Error::new(format!("cannot issue a certificate: {why}"))
}
