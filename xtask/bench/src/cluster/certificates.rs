//! Creates the certificates for mutual TLS on loopback.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use kv_client::tls::{self, ClientTls, KeyFiles};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use xtask::failure::{Context, Failure};

/// The files of a CA, and of one certificate that all members and clients share.
pub(super) struct Certificates {
    ca: PathBuf,
    cert: PathBuf,
    key: PathBuf,
}

impl Certificates {
    pub(super) fn create(directory: &Path) -> Result<Self, Failure> {
        let files = Self {
            ca: directory.join("ca.crt"),
            cert: directory.join("member.crt"),
            key: directory.join("member.key"),
        };
        files
            .write()
            .context(|| format!("cannot create certificates in {}", directory.display()))?;
        Ok(files)
    }

    fn write(&self) -> Result<(), Box<dyn std::error::Error>> {
        let mut ca = CertificateParams::default();
        ca.distinguished_name.push(DnType::CommonName, "benchmark CA");
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = CertifiedIssuer::self_signed(ca, KeyPair::generate()?)?;
        fs::write(&self.ca, ca.pem())?;

        let key = KeyPair::generate()?;
        let mut member = CertificateParams::new(["127.0.0.1".to_owned()])?;
        member.distinguished_name.push(DnType::CommonName, "member");
        fs::write(&self.cert, member.signed_by(&key, &ca)?.pem())?;
        fs::write(&self.key, key.serialize_pem())?;
        Ok(())
    }

    /// Adds etcd's flags that require a certificate from clients and from peers.
    pub(super) fn add_server_flags(&self, server: &mut Command) {
        for prefix in ["--", "--peer-"] {
            server.arg(format!("{prefix}trusted-ca-file")).arg(&self.ca);
            server.arg(format!("{prefix}cert-file")).arg(&self.cert);
            server.arg(format!("{prefix}key-file")).arg(&self.key);
            server.arg(format!("{prefix}client-cert-auth=true"));
        }
    }

    /// Adds the flags of the Go load generator, `etcdctl` and `kv-cli`.
    pub(super) fn add_client_flags(&self, client: &mut Command) {
        client.arg("--cacert").arg(&self.ca);
        client.arg("--cert").arg(&self.cert);
        client.arg("--key").arg(&self.key);
    }

    pub(super) fn client_tls(&self) -> Result<ClientTls, Failure> {
        let mut files = tls::Options::default();
        files.trusted_ca_file = Some(self.ca.clone());
        files.identity = Some(KeyFiles::new(&self.cert, &self.key));
        ClientTls::load(files).context(|| "cannot load the certificates".into())
    }
}
