//! [`Context`]: the files that are in use, the thread that reloads them, and the open connections.

use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, Weak};
use std::thread;
use std::time::{Duration, Instant};

use rustls::SupportedProtocolVersion;
use rustls::crypto::CryptoProvider;

use crate::certificate::AuthorityId;
use crate::reload::{Current, Files, Role};
use crate::trust::{self, Trust};
use crate::usage::Usage;
use crate::{Error, Expiry, Options, Stream, lock};

/// The pause between two readings of the files. Contents are compared, because modification times
/// miss symbolic links that are switched, as Kubernetes does for secrets.
const RELOAD_PAUSE: Duration = Duration::from_secs(1);

/// The state that all connections with the same options share.
pub(crate) struct Context {
    pub(crate) options: Arc<Options>,
    pub(crate) provider: Arc<CryptoProvider>,
    pub(crate) versions: Vec<&'static SupportedProtocolVersion>,
    current: Mutex<Current>,
    /// `None` if the identity exists only in memory.
    files: Mutex<Option<Files>>,
    /// The connections whose other side has a verified certificate.
    streams: Mutex<Vec<Registered>>,
    role: Role,
    usage: Mutex<Usage>,
    /// The day of the last warning about the expiry of the identity, since 1970.
    pub(crate) warned_on_day: AtomicU64,
}

#[derive(Clone)]
struct Registered {
    stream: Weak<Stream>,
    /// The trusted CA that the connection keeps in use.
    authority: Option<AuthorityId>,
}

impl Context {
    /// Reads the files, and starts a thread that reloads them until the context is dropped.
    pub(crate) fn load(options: Options, role: Role) -> Result<Arc<Self>, Error> {
        let provider = options.provider()?;
        let files = Files::load(&options, role, &provider)?;
        let context = Self::new(options, role, provider, files.current())?;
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
        started
            .map_err(|why| Error::new(format!("cannot start a thread to reload files: {why}")))?;

        Ok(context)
    }

    pub(crate) fn new(
        options: Options,
        role: Role,
        provider: Arc<CryptoProvider>,
        current: Current,
    ) -> Result<Arc<Self>, Error> {
        for host in &options.allowed_hostnames {
            trust::server_name(host)?;
        }

        Ok(Arc::new(Self {
            versions: options.versions()?,
            options: Arc::new(options),
            provider,
            current: Mutex::new(current),
            files: Mutex::default(),
            streams: Mutex::default(),
            role,
            usage: Mutex::default(),
            warned_on_day: AtomicU64::new(0),
        }))
    }

    pub(crate) fn current(&self) -> Current {
        lock(&self.current).clone()
    }

    pub(crate) fn expiries(&self) -> Vec<Expiry> {
        let used_by_clients = lock(&self.usage).recent(Instant::now());
        self.current().dates.in_use(&used_by_clients)
    }

    pub(crate) fn open_streams(&self) -> Vec<Arc<Stream>> {
        lock(&self.streams).iter().filter_map(|it| it.stream.upgrade()).collect()
    }

    fn note_usage<'a>(&self, authorities: impl IntoIterator<Item = &'a AuthorityId>) {
        let now = Instant::now();
        let mut usage = lock(&self.usage);
        for authority in authorities {
            usage.note(authority, now);
        }
    }

    /// Reads the files again, and closes the connections that they no longer allow.
    pub(crate) fn reload(&self) {
        let mut files = lock(&self.files);
        let Some(files) = files.as_mut() else { return };

        let level = if self.options.reloads_quietly { log::Level::Debug } else { log::Level::Info };
        let has_new_trust = files.reload(level);
        let current = files.current();
        *lock(&self.current) = current.clone();

        // A server can tell that a client has left the old CA only if the client reconnects.
        if let (Role::Client, Some(identity)) = (self.role, &current.client_identity) {
            for stream in self.open_streams() {
                stream.close_unless_issued_like(identity);
            }
        }

        let mut streams = lock(&self.streams);
        streams.retain(|it| it.stream.strong_count() > 0);
        self.note_usage(streams.iter().filter_map(|it| it.authority.as_ref()));

        if has_new_trust && let Some(trust) = current.trust {
            // Handshakes must not wait while thousands of chains are verified.
            let open = streams.clone();
            drop(streams);
            for stream in open.iter().filter_map(|it| it.stream.upgrade()) {
                stream.close_unless_trusted(&trust);
            }
        }
    }

    /// Registers a connection that was verified with `trust`, so that reloads verify it again.
    pub(crate) fn register(
        &self,
        stream: &Arc<Stream>,
        trust: &Arc<Trust>,
        authority: Option<&AuthorityId>,
    ) {
        // A peer reports its own CA, and its connections stay open long after it has a new one.
        let authority = authority.filter(|_| matches!(self.role, Role::Server)).cloned();
        self.note_usage(&authority);
        lock(&self.streams).push(Registered { stream: Arc::downgrade(stream), authority });

        // A reload during the handshake has not seen this connection. A later one will.
        if let Some(newer) = self.current().trust.filter(|current| !Arc::ptr_eq(current, trust)) {
            stream.close_unless_trusted(&newer);
        }
    }
}

impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.options.fmt(f)
    }
}
