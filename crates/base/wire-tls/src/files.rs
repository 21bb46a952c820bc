//! [`Contents`]: reads certificates and keys from PEM files, as people save them.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use text_file::Lines;

use crate::Error;
use crate::certificate::Certificate;

/// The maximum size of a file. A revocation list of this size has a million entries.
const MAX_BYTES: u64 = 64 << 20;

/// The contents of a file at one moment.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Contents {
    pub(crate) path: PathBuf,
    bytes: Result<Arc<[u8]>, String>,
}

impl Contents {
    pub(crate) fn read(path: &Path) -> Self {
        let mut bytes = Vec::new();
        let read =
            File::open(path).and_then(|file| file.take(MAX_BYTES + 1).read_to_end(&mut bytes));
        let bytes = match read {
            Ok(size) if size as u64 > MAX_BYTES => Err("it is larger than 64 MiB".into()),
            Ok(_) => Ok(bytes.into()),
            Err(error) => Err(error.to_string()),
        };
        Self { path: path.to_owned(), bytes }
    }

    /// Reads the file again. A pipe, such as a shell's `<(command)`, can be read only once.
    pub(crate) fn read_again(&self) -> Self {
        let is_pipe = fs::metadata(&self.path).is_ok_and(|metadata| !metadata.is_file());
        if is_pipe { self.clone() } else { Self::read(&self.path) }
    }

    /// Returns an error whose message is the path, followed by `what`.
    pub(crate) fn error(&self, what: &str) -> Error {
        Error::new(format!("{} {what}", self.path.display()))
    }

    pub(crate) fn bytes(&self) -> Result<&[u8], Error> {
        self.bytes.as_deref().map_err(|why| {
            self.error(&format!("cannot be read ({why}): check its path and its permissions"))
        })
    }

    /// Returns the text without what editors, YAML and `cat` add: byte order marks, indentation,
    /// and two sections on one line.
    pub(crate) fn text(&self) -> Result<String, Error> {
        let mut text = String::new();
        for line in Lines::new(self.bytes()?, u64::MAX) {
            let line = line.map_err(|why| self.error(&format!("cannot be read: {why}")))?;
            // The file may be DER, or have comments in any encoding. PEM itself is ASCII.
            text.push_str(&String::from_utf8_lossy(&line));
        }

        let text = text.replace('\u{feff}', "").replace("----------BEGIN", "-----\n-----BEGIN");
        Ok(text.lines().map(str::trim).collect::<Vec<_>>().join("\n"))
    }

    /// Returns all sections of one kind.
    pub(crate) fn sections<T: PemObject>(&self) -> Result<Vec<T>, Error> {
        // The error of the parser is left out, because it may quote a part of a key.
        let sections = T::pem_slice_iter(self.text()?.as_bytes()).collect::<Result<_, _>>();
        sections.map_err(|_| self.error("has an incomplete or damaged PEM section: copy it again"))
    }

    /// Returns the certificates: at least one, and all of them can be parsed.
    pub(crate) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, Error> {
        let mut found = self.sections::<CertificateDer<'_>>()?;

        // A file without PEM sections may be a single certificate in DER.
        let bytes = self.bytes()?;
        if found.is_empty() && Certificate::parse(bytes).is_some() {
            found.push(bytes.to_vec().into());
        }

        if found.is_empty() {
            return Err(self.error(
                "contains no certificate: use a file with a line -----BEGIN CERTIFICATE-----",
            ));
        }
        if found.iter().any(|der| Certificate::parse(der).is_none()) {
            return Err(self.error("contains a damaged certificate: copy it again"));
        }
        Ok(found)
    }

    pub(crate) fn private_key(&self) -> Result<PrivateKeyDer<'static>, Error> {
        let text = self.text()?;
        if text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED") {
            return Err(self.error(
                "contains an encrypted key: decrypt it with 'openssl pkey -in OLD -out NEW'",
            ));
        }

        self.sections()?.into_iter().next().ok_or_else(|| {
            self.error(
                "contains no private key: use a file with a line -----BEGIN PRIVATE KEY-----",
            )
        })
    }
}
