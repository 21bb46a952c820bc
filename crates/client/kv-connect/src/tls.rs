//! The flags for TLS, which are etcdctl's apart from `--credentials`.

use std::ffi::OsString;
use std::fs;
use std::path::{self, Path, PathBuf};

use kv_client::tls::{ClientTls, KeyFiles, Options};

use crate::COMMON;
use crate::option::ConnectOption;

/// The files in a directory of credentials.
pub const CA_FILE: &str = "ca.crt";
pub const IDENTITY_FILE: &str = "client.pem";
pub const ENDPOINTS_FILE: &str = "endpoints";

#[derive(Clone, Debug, Default, clap::Args)]
pub struct TlsArgs {
    /// Connect to a secure cluster with this directory, from 'kv-server --secure' or 'kv-cli cert
    /// client'. It has the defaults for --endpoints, --cacert and --cert
    #[arg(long, value_name = "DIR", global = true, help_heading = COMMON)]
    pub credentials: Option<PathBuf>,

    /// Use TLS, and trust these authorities [default for https:// endpoints: those of the system]
    #[arg(long, value_name = "FILE", global = true, help_heading = COMMON)]
    pub cacert: Option<PathBuf>,

    /// Use TLS, and present this client certificate
    #[arg(long, value_name = "FILE", global = true, help_heading = COMMON)]
    pub cert: Option<PathBuf>,

    /// The private key of --cert [default: in the same file]
    // With `key` as its main name it would be read from KV_KEY, which `watch` sets for its command.
    #[arg(long, visible_alias = "key", value_name = "FILE", global = true, help_heading = COMMON)]
    pub cert_key: Option<PathBuf>,

    /// Use TLS, but accept any server certificate
    #[arg(long, global = true, help_heading = COMMON)]
    pub insecure_skip_tls_verify: bool,
}

impl TlsArgs {
    /// Takes the files that no option names from `--credentials`. Returns the path of the
    /// endpoints there.
    pub(crate) fn open_credentials(&mut self) -> Option<PathBuf> {
        let dir = self.credentials.as_ref()?;
        self.cacert.get_or_insert_with(|| dir.join(CA_FILE));

        // The identity is optional, because a user with a password needs only the CA.
        let identity = dir.join(IDENTITY_FILE);
        if identity.exists() {
            self.cert.get_or_insert(identity);
        }

        Some(dir.join(ENDPOINTS_FILE))
    }

    /// Returns whether to use TLS with the addresses in `list`.
    pub fn is_used(&self, list: &str) -> Result<bool, String> {
        let is_given =
            self.cacert.is_some() || self.cert.is_some() || self.insecure_skip_tls_verify;
        let is_used = is_given || list.contains("https://");

        if is_used && list.contains("http://") {
            let list = addresses::hide_password(list);
            return Err(format!(
                "{list} has an http:// address, but TLS is requested: write https://, or remove \
                 the TLS options"
            ));
        }
        Ok(is_used)
    }

    /// Returns true if `file` is the client's certificate.
    pub fn presents(&self, file: &Path) -> bool {
        let real = |path: &Path| fs::canonicalize(path).or_else(|_| path::absolute(path)).ok();
        self.cert.as_deref().is_some_and(|cert| real(cert) == real(file))
    }

    /// Reads the files. Returns `None` if the addresses in `list` are used without TLS.
    pub fn load(&self, list: &str) -> Result<Option<ClientTls>, String> {
        if self.cert_key.is_some() && self.cert.is_none() {
            return Err("--key needs the certificate that belongs to it: add --cert".into());
        }
        if !self.is_used(list)? {
            return Ok(None);
        }

        let mut options = Options::default();
        let key_files = |cert| KeyFiles::new(cert, self.cert_key.as_ref().unwrap_or(cert));
        options.identity = self.cert.as_ref().map(key_files);
        options.trusted_ca_file.clone_from(&self.cacert);
        options.insecure_skip_verify = self.insecure_skip_tls_verify;

        ClientTls::load(options).map(Some).map_err(|why| why.to_string())
    }

    /// Returns these options by name, for a child process, which may change its directory.
    pub(crate) fn variables(&self) -> Vec<(ConnectOption, OsString)> {
        let files = [
            (ConnectOption::CaCert, &self.cacert),
            (ConnectOption::Cert, &self.cert),
            (ConnectOption::CertKey, &self.cert_key),
        ];

        let mut variables = Vec::new();
        for (option, file) in files {
            if let Some(file) = file
                && let Ok(file) = path::absolute(file)
            {
                variables.push((option, file.into()));
            }
        }
        if self.insecure_skip_tls_verify {
            variables.push((ConnectOption::InsecureSkipTlsVerify, "true".into()));
        }
        variables
    }
}
