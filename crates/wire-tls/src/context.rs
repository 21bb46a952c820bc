//! [`Context`]: the files that are in use, the thread that reloads them, and the open connections.

use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, Weak};
use std::thread;
use std::time::Duration;

use rustls::SupportedProtocolVersion;
use rustls::crypto::CryptoProvider;

use crate::reload::{Current, Files, Role};
use crate::trust::{self, Trust};
use crate::{Error, Options, Stream, lock};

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
    streams: Mutex<Vec<Weak<Stream>>>,
    /// The day of the last warning about the expiry of the identity, since 1970.
    pub(crate) warned_on_day: AtomicU64,
}

impl Context {
    /// Reads the files, and starts a thread that reloads them until the context is dropped.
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

        Ok(Arc::new(Self {
            versions: options.versions()?,
            options: Arc::new(options),
            provider,
            current: Mutex::new(current),
            files: Mutex::default(),
            streams: Mutex::default(),
            warned_on_day: AtomicU64::new(0),
        }))
    }

    pub(crate) fn current(&self) -> Current {
        lock(&self.current).clone()
    }

    /// Reads the files again, and closes the connections that they no longer allow.
    pub(crate) fn reload(&self) {
        let mut files = lock(&self.files);
        let Some(files) = files.as_mut() else { return };

        let level = if self.options.reloads_quietly { log::Level::Debug } else { log::Level::Info };
        let has_new_trust = files.reload(level);
        let current = files.current();
        *lock(&self.current) = current.clone();

        let mut streams = lock(&self.streams);
        streams.retain(|stream| stream.strong_count() > 0);
        if has_new_trust && let Some(trust) = current.trust {
            // Handshakes must not wait while thousands of chains are verified.
            let open = streams.clone();
            drop(streams);
            for stream in open.iter().filter_map(Weak::upgrade) {
                stream.close_unless_trusted(&trust);
            }
        }
    }

    /// Registers a connection that was verified with `trust`, so that reloads verify it again.
    pub(crate) fn register(&self, stream: &Arc<Stream>, trust: &Arc<Trust>) {
        lock(&self.streams).push(Arc::downgrade(stream));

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
