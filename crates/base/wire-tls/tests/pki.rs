//! Authorities and certificates for tests, as files in a temporary directory.

#![allow(dead_code, reason = "each test program uses a part")]

use std::fs;
use std::path::PathBuf;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, IsCa, Issuer, KeyIdMethod, KeyPair, RevokedCertParams, SerialNumber, date_time_ymd,
};
use tempfile::TempDir;

/// Each certificate `NAME` is in `NAME.crt` and `NAME.key`.
pub(crate) struct Pki(TempDir);

pub(crate) type Authority = Issuer<'static, KeyPair>;

fn params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.serial_number = Some(serial(name));
    params
}

fn serial(name: &str) -> SerialNumber {
    SerialNumber::from_slice(name.as_bytes())
}

impl Pki {
    pub(crate) fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    pub(crate) fn path(&self, file: &str) -> PathBuf {
        self.0.path().join(file)
    }

    pub(crate) fn read(&self, file: &str) -> String {
        fs::read_to_string(self.path(file)).unwrap()
    }

    /// Replaces a file in one step.
    pub(crate) fn write(&self, file: &str, contents: impl AsRef<[u8]>) {
        fs::write(self.path("new"), contents).unwrap();
        fs::rename(self.path("new"), self.path(file)).unwrap();
    }

    /// Creates an authority. Without a parent it signs itself.
    pub(crate) fn authority(&self, name: &str, parent: Option<&Authority>) -> Authority {
        self.issue_with(name, parent, |it| it.is_ca = IsCa::Ca(BasicConstraints::Unconstrained))
    }

    /// Creates a certificate for servers at 127.0.0.1, and for clients.
    pub(crate) fn issue(&self, name: &str, issuer: &Authority) {
        self.issue_with(name, Some(issuer), |_| {});
    }

    pub(crate) fn issue_with(
        &self,
        name: &str,
        issuer: Option<&Authority>,
        change: impl FnOnce(&mut CertificateParams),
    ) -> Authority {
        let key = KeyPair::generate().unwrap();
        let mut params = params(name);
        change(&mut params);

        let certificate = match issuer {
            Some(issuer) => params.signed_by(&key, issuer),
            None => params.self_signed(&key),
        };

        self.write(&format!("{name}.crt"), certificate.unwrap().pem());
        self.write(&format!("{name}.key"), key.serialize_pem());
        Issuer::new(params, key)
    }

    /// Writes a revocation list with the certificates of these names.
    pub(crate) fn revoke(&self, file: &str, issuer: &Authority, names: &[&str]) {
        let revoked = |name: &&str| RevokedCertParams {
            serial_number: serial(name),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(2020, 2, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: names.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };

        self.write(file, list.signed_by(issuer).unwrap().pem().unwrap());
    }
}
