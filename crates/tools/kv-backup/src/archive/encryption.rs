//! Encryption with age. An archiver has only public keys, so it cannot read what it has written.

use std::fmt;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use age::secrecy::ExposeSecret;
use age::{DecryptError, Decryptor, Encryptor, IdentityFile, pq, x25519};
use kv_client::kv_proto::ExitCode;

use crate::failure::{Failure, written};

/// The keys with which objects are encrypted and decrypted. Either list may be empty.
#[derive(Clone, Default)]
pub(crate) struct Keys {
    recipients: Arc<[Box<dyn age::Recipient + Send + Sync>]>,
    /// Tells different sets of recipients apart, without revealing them.
    pub(crate) fingerprint: Option<u32>,
    identities: Arc<[Box<dyn age::Identity + Send + Sync>]>,
}

impl Keys {
    pub(crate) fn for_writing(recipients: &[String]) -> Result<Self, Failure> {
        let mut texts: Vec<_> = recipients.iter().map(|it| it.trim().to_lowercase()).collect();
        texts.sort();
        texts.dedup();

        let keys = Self {
            recipients: texts.iter().map(|it| recipient(it)).collect::<Result<_, _>>()?,
            fingerprint: (!texts.is_empty()).then(|| crc32c::crc32c(texts.join(" ").as_bytes())),
            ..Self::default()
        };

        // Not all kinds of recipients can be combined. A trial reports that before any upload.
        keys.encrypt(Vec::new())?;
        Ok(keys)
    }

    pub(crate) fn for_reading(files: &[PathBuf]) -> Result<Self, Failure> {
        let mut identities = Vec::new();
        for file in files {
            let failed = |why: &dyn fmt::Display| {
                Failure::usage(format!("cannot read an age key from {}: {why}", name_of(file)))
            };
            let text = text_file::read(file).map_err(|why| failed(&why))?;

            // Pasting adds spaces.
            let text = text.lines().map(str::trim).collect::<Vec<_>>().join("\n");

            let found = IdentityFile::from_buffer(text.as_bytes()).ok();
            let found = found.and_then(|it| it.into_identities().ok()).filter(|it| !it.is_empty());
            let expected = "expected lines that begin with AGE-SECRET-KEY-, without a passphrase";
            identities.extend(found.ok_or_else(|| failed(&expected))?);
        }

        Ok(Self { identities: identities.into(), ..Self::default() })
    }

    /// Returns the bytes unchanged if there are no recipients.
    pub(super) fn encrypt(&self, plain: Vec<u8>) -> Result<Vec<u8>, Failure> {
        if self.recipients.is_empty() {
            return Ok(plain);
        }

        let encrypt = || -> io::Result<_> {
            let recipients = self.recipients.iter().map(|it| &**it as &dyn age::Recipient);
            let encryptor = Encryptor::with_recipients(recipients).map_err(io::Error::other)?;
            let mut out = encryptor.wrap_output(super::object_buffer())?;
            out.write_all(&plain)?;
            out.finish()
        };
        encrypt().map_err(|why| Failure::usage(format!("cannot encrypt to --recipient: {why}")))
    }

    pub(super) fn decrypt(&self, name: &str, encrypted: &[u8]) -> Result<Vec<u8>, Failure> {
        let decrypt = || -> Result<_, DecryptError> {
            let identities = self.identities.iter().map(|it| &**it as &dyn age::Identity);
            let mut plain = Vec::with_capacity(encrypted.len());
            Decryptor::new_buffered(encrypted)?.decrypt(identities)?.read_to_end(&mut plain)?;
            Ok(plain)
        };

        decrypt().map_err(|error| match error {
            DecryptError::NoMatchingKeys => {
                let remedy = match &*self.identities {
                    [] => "pass the file with its age key as --identity",
                    _ => "no key of --identity fits",
                };
                Failure::new(ExitCode::NotPermitted, format!("{name} is encrypted: {remedy}"))
            }
            error => Failure::damage(format!("{name} cannot be decrypted: {error}")),
        })
    }
}

/// Names the file for a message, unless the user has passed the secret key in place of a path.
fn name_of(file: &Path) -> String {
    let name = file.display().to_string();
    if is_secret(&name) { "--identity, which must be a file and not the key".into() } else { name }
}

fn is_secret(text: &str) -> bool {
    text.to_uppercase().contains("AGE-SECRET-KEY-")
}

#[expect(deprecated, reason = "age-keygen makes X25519 keys by default")]
fn recipient(text: &str) -> Result<Box<dyn age::Recipient + Send + Sync>, Failure> {
    if let Ok(recipient) = text.parse::<x25519::Recipient>() {
        return Ok(Box::new(recipient));
    }
    if let Ok(recipient) = text.parse::<pq::Recipient>() {
        return Ok(Box::new(recipient));
    }

    let what = if is_secret(text) { "a secret key".into() } else { format!("{text:?}") };
    Err(Failure::usage(format!(
        "--recipient is {what}: expected a public key that begins with age1, as 'kv-backup keygen' \
         and age-keygen print it"
    )))
}

/// `keygen`: writes a new secret key in the format of age-keygen, and prints its public key.
#[expect(deprecated, reason = "a post-quantum recipient has 2000 characters, and needs age 1.3")]
pub(crate) fn generate(file: &Path, out: &mut impl Write) -> Result<(), Failure> {
    let identity = x25519::Identity::generate();
    let recipient = identity.to_public();

    let write = || {
        let mut out = File::create_new(file)?;
        writeln!(out, "# public key: {recipient}\n{}", identity.to_string().expose_secret())?;
        out.sync_all()?;
        durable_fs::sync_name(file)
    };
    write().map_err(|why| Failure::usage(format!("cannot create {}: {why}", file.display())))?;

    log::info!("keep {} outside the cluster: without it, nothing can be restored", file.display());
    written(writeln!(out, "{recipient}"))
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").field("fingerprint", &self.fingerprint).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_read_as_windows_saves_it() {
        let dir = tempfile::tempdir().unwrap();
        let files = [dir.path().join("key")];
        generate(&files[0], &mut io::sink()).unwrap();

        let key = text_file::read(&files[0]).unwrap();
        let text = format!("\u{feff}{key}").replace('\n', "\r\n");
        let count_keys = |bytes: &[u8]| {
            std::fs::write(&files[0], bytes).unwrap();
            Keys::for_reading(&files).map(|keys| keys.identities.len())
        };
        assert_eq!(count_keys(text.as_bytes()).unwrap(), 1);

        for order in [u16::to_le_bytes, u16::to_be_bytes] {
            let bytes: Vec<u8> = text.encode_utf16().flat_map(order).collect();
            assert_eq!(count_keys(&bytes).unwrap(), 1);

            let why = count_keys(&bytes[2..]).unwrap_err().to_string();
            assert!(why.contains("without a byte order mark"), "{why}");
        }
    }
}
