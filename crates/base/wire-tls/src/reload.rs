//! [`Files`]: keeps the last valid contents of the key pairs, the CAs and the revocation lists.

use std::path::Path;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::sign::CertifiedKey;

use crate::expiry::{Dates, Stored};
use crate::files::Contents;
use crate::revocation::Revocations;
use crate::trust::{Authorities, Trust};
use crate::version_1::Version1;
use crate::{Error, KeyFiles, Options, identity};

/// The kind of endpoint that uses the files. Only the certificate that a client presents to a
/// server may have X.509 version 1.
#[derive(Clone, Copy)]
pub(crate) enum Role {
    Client,
    Server,
    Peer,
}

impl Role {
    fn own_version_1(self) -> Version1 {
        match self {
            Self::Client => Version1::Accepted,
            Self::Server | Self::Peer => Version1::Rejected,
        }
    }

    fn remote_version_1(self) -> Version1 {
        match self {
            Self::Server => Version1::Accepted,
            Self::Client | Self::Peer => Version1::Rejected,
        }
    }
}

/// The certificates and keys that a new handshake uses.
#[derive(Clone, Default)]
pub(crate) struct Current {
    /// What this side presents when it accepts a connection.
    pub(crate) identity: Option<Arc<CertifiedKey>>,
    /// What this side presents when it connects.
    pub(crate) client_identity: Option<Arc<CertifiedKey>>,
    pub(crate) trust: Option<Arc<Trust>>,
    pub(crate) dates: Arc<Dates>,
    /// A file has contents that are not in use, because they are invalid.
    pub(crate) is_stale: bool,
}

/// The last valid contents of each file. An invalid file does not keep the others from reloading.
pub(crate) struct Files {
    role: Role,
    provider: Arc<CryptoProvider>,
    identity: Option<Loaded<CertifiedKey>>,
    client_identity: Option<Loaded<CertifiedKey>>,
    authorities: Option<Loaded<Authorities>>,
    revocations: Option<Loaded<Revocations>>,
    /// Combines `authorities` and `revocations`, and is replaced when either changes.
    trust: Option<Arc<Trust>>,
    dates: Arc<Dates>,
    ignores_authority_dates: bool,
}

impl Files {
    pub(crate) fn load(
        options: &Options,
        role: Role,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, Error> {
        let load_identity = |paths: &KeyFiles| {
            Loaded::new(&[&paths.cert_file, &paths.key_file], |files| {
                identity::parse(&files[0], &files[1], role.own_version_1(), provider)
            })
        };
        let identity = options.identity.as_ref().map(load_identity).transpose()?;
        let client_identity = options.client_identity.as_ref().map(load_identity).transpose()?;

        let authorities = match &options.trusted_ca_file {
            Some(path) => Some(Loaded::new(&[path], |files| Authorities::parse(&files[0]))?),
            None => None,
        };

        // Peers share their options, so they would all reject each other.
        if let (Role::Peer, Some(authorities)) = (role, &authorities) {
            for pair in identity.iter().chain(&client_identity) {
                authorities.value.check_issuer_is_not_rejected(&pair.value.cert, provider)?;
            }
        }

        let revocations = match (&options.crl_file, &authorities) {
            (None, _) => None,
            (Some(path), Some(authorities)) => Some(Loaded::new(&[path], |files| {
                let none = Revocations::default();
                Revocations::parse(&files[0], &authorities.value.certificates(), &none, provider)
            })?),
            (Some(_), None) => {
                return Err(Error::new(
                    "a revocation list needs a trusted CA file: specify one".into(),
                ));
            }
        };

        let mut files = Self {
            role,
            provider: Arc::clone(provider),
            identity,
            client_identity,
            authorities,
            revocations,
            trust: None,
            dates: Arc::default(),
            ignores_authority_dates: options.ignores_authority_dates,
        };
        files.update_trust();
        files.update_dates();
        Ok(files)
    }

    /// Reads all files again. Returns true if the CAs or the revocation lists have changed.
    pub(crate) fn reload(&mut self, level: log::Level) -> bool {
        let has_new_identity = self.reload_identities(level);
        let has_new_trust = self.reload_trust(level);

        if has_new_identity || has_new_trust {
            self.update_dates();
        }
        has_new_trust
    }

    fn reload_identities(&mut self, level: log::Level) -> bool {
        let provider = &self.provider;
        let version_1 = self.role.own_version_1();

        let mut has_changed = false;
        for pair in self.identity.iter_mut().chain(&mut self.client_identity) {
            has_changed |= pair.reload(level, Reparse::IfChanged, |files| {
                identity::parse(&files[0], &files[1], version_1, provider)
            });
        }
        has_changed
    }

    fn reload_trust(&mut self, level: log::Level) -> bool {
        let provider = &self.provider;
        let Some(authorities) = &mut self.authorities else { return false };
        let mut has_changed =
            authorities.reload(level, Reparse::IfChanged, |files| Authorities::parse(&files[0]));

        if let Some(revocations) = &mut self.revocations {
            // New CAs can make an unchanged list valid, if the list was written before its CA. They
            // can also make it invalid, which would prevent the next start.
            let reparse = if has_changed { Reparse::Always } else { Reparse::IfChanged };
            let before = Arc::clone(&revocations.value);
            has_changed |= revocations.reload(level, reparse, |files| {
                Revocations::parse(&files[0], &authorities.value.certificates(), &before, provider)
            });
        }

        if has_changed {
            self.update_trust();
        }
        has_changed
    }

    fn update_trust(&mut self) {
        let revocations = self.revocations.as_ref().map(Loaded::get);
        self.trust = self.authorities.as_ref().map(|authorities| {
            Arc::new(Trust {
                authorities: Arc::clone(&authorities.value),
                revocations: revocations.unwrap_or_default(),
                provider: Arc::clone(&self.provider),
                ignores_authority_dates: self.ignores_authority_dates,
                version_1: self.role.remote_version_1(),
            })
        });
    }

    fn update_dates(&mut self) {
        // Nobody asks for a client's dates, and its bundle may be the system's large one.
        if matches!(self.role, Role::Client) {
            return;
        }

        let authorities = self.authorities.as_ref().filter(|_| !self.ignores_authority_dates);
        let trusted = authorities.map_or_default(|it| it.value.stored());

        let mut dates = Dates::default();
        dates.add_trusted(&trusted);
        for pair in self.identity.iter().chain(&self.client_identity) {
            let chain = Stored::all(&pair.files[0].path, &pair.value.cert);
            dates.add_chain(&chain, &trusted, &self.provider);
        }
        if let Some(lists) = &self.revocations {
            dates.add_lists(&lists.files[0].path, &lists.value, &trusted);
        }

        self.dates = Arc::new(dates);
    }

    pub(crate) fn current(&self) -> Current {
        let identity = self.identity.as_ref().map(Loaded::get);
        let client_identity =
            self.client_identity.as_ref().map(Loaded::get).or_else(|| identity.clone());

        let is_stale = self.identity.as_ref().is_some_and(Loaded::is_stale)
            || self.client_identity.as_ref().is_some_and(Loaded::is_stale)
            || self.authorities.as_ref().is_some_and(Loaded::is_stale)
            || self.revocations.as_ref().is_some_and(Loaded::is_stale);

        Current {
            identity,
            client_identity,
            trust: self.trust.clone(),
            dates: Arc::clone(&self.dates),
            is_stale,
        }
    }
}

/// A value that is parsed from files, and parsed again when they change.
struct Loaded<T> {
    value: Arc<T>,
    /// The files as they were last seen, valid or not.
    files: Vec<Contents>,
    /// Why `value` is not from `files`, but from their earlier contents.
    problem: Option<Problem>,
}

struct Problem {
    error: Error,
    is_logged: bool,
}

/// When [`Loaded::reload`] parses the files.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reparse {
    IfChanged,
    /// Something that the parser depends on has changed.
    Always,
}

impl<T> Loaded<T> {
    fn new(
        paths: &[&Path],
        parse: impl FnOnce(&[Contents]) -> Result<T, Error>,
    ) -> Result<Self, Error> {
        let mut files: Vec<Contents> = Vec::new();
        for path in paths {
            // A certificate and its key may come from one pipe.
            let known = files.iter().find(|file| file.path == *path).cloned();
            files.push(known.unwrap_or_else(|| Contents::read(path)));
        }

        Ok(Self { value: Arc::new(parse(&files)?), files, problem: None })
    }

    fn get(&self) -> Arc<T> {
        Arc::clone(&self.value)
    }

    /// Reads the files again, and replaces the value if they parse. Returns true if it did.
    fn reload(
        &mut self,
        level: log::Level,
        reparse: Reparse,
        parse: impl FnOnce(&[Contents]) -> Result<T, Error>,
    ) -> bool {
        let files: Vec<_> = self.files.iter().map(Contents::read_again).collect();
        let has_changed = files != self.files;
        if !has_changed && reparse == Reparse::IfChanged {
            // A problem is logged only when it lasts for a second reading, because a certificate
            // and its key are not replaced in the same instant.
            if let Some(Problem { error, is_logged }) = &mut self.problem
                && !*is_logged
            {
                log::warn!("keeping the TLS files that were loaded before: {error}");
                *is_logged = true;
            }
            return false;
        }

        // Checking contents that are already in use is not worth a log message.
        let level = if has_changed || self.problem.is_some() { level } else { log::Level::Trace };
        self.files = files;

        match parse(&self.files) {
            Ok(value) => {
                for file in &self.files {
                    log::log!(level, "reloaded {}", file.path.display());
                }
                self.value = Arc::new(value);
                self.problem = None;
            }
            Err(error) => self.problem = Some(Problem { error, is_logged: false }),
        }
        self.problem.is_none()
    }

    /// Returns true if the files have had the same invalid contents for two readings.
    fn is_stale(&self) -> bool {
        self.problem.as_ref().is_some_and(|problem| problem.is_logged)
    }
}
