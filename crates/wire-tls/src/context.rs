//! [`Context`]: the files that are in use, the thread that reloads them, and the open connections.

use std::fmt;
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, Weak};
use std::thread;
use std::time::Duration;

use rustls::SupportedProtocolVersion;
use rustls::crypto::CryptoProvider;
use rustls::sign::CertifiedKey;

use crate::files::{Contents, Loaded};
use crate::revocation::Revocations;
use crate::trust::{self, Authorities, Trust};
use crate::version_1::Version1;
use crate::{Error, KeyFiles, Options, Stream, identity, lock};

/// The pause between two readings of the files. Contents are compared, because modification times
/// miss symbolic links that are switched, as Kubernetes does for secrets.
const RELOAD_PAUSE: Duration = Duration::from_secs(1);

/// The kind of endpoint that a context serves.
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

/// The state that all connections with the same options share.
pub(crate) struct Context {
    pub(crate) options: Arc<Options>,
    pub(crate) provider: Arc<CryptoProvider>,
    pub(crate) versions: Vec<&'static SupportedProtocolVersion>,
    current: Mutex<Current>,
    /// `None` if the identity exists only in memory.
    files: Mutex<Option<Files>>,
    /// The connections whose other side has a verified certificate.
    streams: Mutex<Vec<Weak<Stream>>>,
    /// The day of the last warning about the expiry of the identity, since 1970.
    pub(crate) warned_on_day: AtomicU64,
}

/// What a new handshake uses.
#[derive(Clone, Default)]
pub(crate) struct Current {
    pub(crate) identity: Option<Arc<CertifiedKey>>,
    pub(crate) client_identity: Option<Arc<CertifiedKey>>,
    pub(crate) trust: Option<Arc<Trust>>,
    /// A file has contents that are not in use, because they are invalid.
    pub(crate) is_stale: bool,
}

impl Context {
    /// Reads the files, and starts the thread that reloads them. It ends with the context.
    pub(crate) fn load(options: Options, role: Role) -> Result<Arc<Self>, Error> {
        let provider = options.provider()?;
        let files = Files::load(&options, role, &provider)?;
        let context = Self::new(options, provider, files.current())?;
        *lock(&context.files) = Some(files);
        let weak = Arc::downgrade(&context);
        let reload = move || {
            loop {
                thread::sleep(RELOAD_PAUSE);
                let Some(context) = weak.upgrade() else { return };
                context.reload();
            }
        };
        let started = thread::Builder::new().name("tls-reload".into()).spawn(reload);
        started.map_err(|why| Error(format!("cannot start a thread to reload files: {why}")))?;
        Ok(context)
    }

    pub(crate) fn new(
        options: Options,
        provider: Arc<CryptoProvider>,
        current: Current,
    ) -> Result<Arc<Self>, Error> {
        for host in &options.allowed_hostnames {
            trust::server_name(host)?;
        }
        let (versions, options) = (options.versions()?, Arc::new(options));
        let (current, (files, streams, warned_on_day)) = (Mutex::new(current), Default::default());
        Ok(Arc::new(Self { options, provider, versions, current, files, streams, warned_on_day }))
    }

    pub(crate) fn current(&self) -> Current {
        lock(&self.current).clone()
    }

    pub(crate) fn reload(&self) {
        let mut files = lock(&self.files);
        let Some(files) = files.as_mut() else { return };
        let level = if self.options.reloads_quietly { log::Level::Debug } else { log::Level::Info };
        let has_new_trust = files.reload(level);
        let current = files.current();
        *lock(&self.current) = current.clone();
        let mut streams = lock(&self.streams);
        streams.retain(|stream| stream.strong_count() > 0);
        if let Some(trust) = current.trust.filter(|_| has_new_trust) {
            // Handshakes must not wait while thousands of chains are verified.
            let open = streams.clone();
            drop(streams);
            open.iter().filter_map(Weak::upgrade).for_each(|it| it.close_unless_trusted(&trust));
        }
    }

    /// Keeps a connection under review that was verified with `trust`.
    pub(crate) fn register(&self, stream: &Arc<Stream>, trust: &Arc<Trust>) {
        lock(&self.streams).push(Arc::downgrade(stream));
        // A reload during the handshake has not seen this connection. A later one will.
        if let Some(newer) = self.current().trust.filter(|it| !Arc::ptr_eq(it, trust)) {
            stream.close_unless_trusted(&newer);
        }
    }
}

impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.options.fmt(f)
    }
}

/// The last valid contents of each file. A damaged one does not hold back the others.
struct Files {
    role: Role,
    provider: Arc<CryptoProvider>,
    /// For accepting, and for connecting.
    identities: [Option<Loaded<CertifiedKey>>; 2],
    authorities: Option<Loaded<Authorities>>,
    revocations: Option<Loaded<Revocations>>,
    trust: Option<Arc<Trust>>,
    ignores_authority_dates: bool,
}

impl Files {
    fn load(options: &Options, role: Role, provider: &Arc<CryptoProvider>) -> Result<Self, Error> {
        let version_1 = role.own_version_1();
        let pair = |files: &KeyFiles| {
            let parse = |it: &[Contents]| identity::parse(&it[0], &it[1], version_1, provider);
            Loaded::new(&[&files.cert_file, &files.key_file], parse)
        };
        let identities = [
            options.identity.as_ref().map(pair).transpose()?,
            options.client_identity.as_ref().map(pair).transpose()?,
        ];
        let authorities = |path: &Path| Loaded::new(&[path], |it| Authorities::parse(&it[0]));
        let authorities = options.trusted_ca_file.as_deref().map(authorities).transpose()?;
        let revocations = match (&options.crl_file, &authorities) {
            (None, _) => None,
            (Some(path), Some(authorities)) => Some(Loaded::new(&[path], |it| {
                let none = Revocations::default();
                Revocations::parse(&it[0], &authorities.value.certificates(), &none, provider)
            })?),
            (Some(_), None) => {
                return Err(Error("a revocation list needs a trusted CA file: specify one".into()));
            }
        };

        let mut files = Self {
            role,
            provider: Arc::clone(provider),
            identities,
            authorities,
            revocations,
            trust: None,
            ignores_authority_dates: options.ignores_authority_dates,
        };
        files.update_trust();
        Ok(files)
    }

    /// Returns true if the authorities or the revocation lists have changed.
    fn reload(&mut self, level: log::Level) -> bool {
        let provider = &self.provider;
        let version_1 = self.role.own_version_1();
        for pair in self.identities.iter_mut().flatten() {
            pair.reload(level, false, |it| identity::parse(&it[0], &it[1], version_1, provider));
        }
        let Some(authorities) = &mut self.authorities else { return false };
        let mut has_changed = authorities.reload(level, false, |it| Authorities::parse(&it[0]));
        if let Some(revocations) = &mut self.revocations {
            let before = Arc::clone(&revocations.value);
            // A list may have arrived before its authority, or have lost it. The next start would
            // reject the latter.
            has_changed |= revocations.reload(level, has_changed, |it| {
                Revocations::parse(&it[0], &authorities.value.certificates(), &before, provider)
            });
        }
        if has_changed {
            self.update_trust();
        }
        has_changed
    }

    fn update_trust(&mut self) {
        let revocations = self.revocations.as_ref().map(|it| Arc::clone(&it.value));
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

    fn current(&self) -> Current {
        let [identity, client_identity] =
            self.identities.each_ref().map(|it| it.as_ref().map(|it| Arc::clone(&it.value)));
        Current {
            client_identity: client_identity.or_else(|| identity.clone()),
            identity,
            trust: self.trust.clone(),
            is_stale: self.identities.iter().flatten().any(Loaded::is_stale)
                || self.authorities.as_ref().is_some_and(Loaded::is_stale)
                || self.revocations.as_ref().is_some_and(Loaded::is_stale),
        }
    }
}
