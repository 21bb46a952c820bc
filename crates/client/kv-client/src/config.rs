//! The configuration of a client, and the options of a single call.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kv_proto::auth::{AuthCall, AuthReply, Credentials, Secret};
use kv_proto::{AdminReply, Rpc, RpcReply};

use crate::pin::ClusterPin;

/// Replaces a token for another cluster. A node treats it as it would treat that token, whereas
/// without a login it would act as the user of the client certificate.
const WITHHELD_TOKEN: &str = "none";

/// Client configuration. Start with the default and set the fields that you need.
///
/// ```
/// # use std::time::Duration;
/// let mut config = kv_client::Config::default();
/// config.connect_timeout = Some(Duration::from_millis(200));
/// let kv = kv_client::Kv::with_config(["10.0.0.1:9080"], config)?;
/// # Ok::<(), kv_client::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Config {
    /// The maximum duration of one call, including all retries. The default is five seconds.
    pub timeout: Duration,
    /// The timeout to connect and handshake with one node. Defaults to a third of the time left.
    pub connect_timeout: Option<Duration>,
    /// How long a connection is idle before TCP keepalive probes begin. The default is 30 seconds.
    pub keepalive: Duration,
    /// What every connection logs in with. They are ignored while authentication is disabled.
    pub credentials: Option<Credentials>,
    /// Encrypts every connection, and verifies the certificates of the nodes. With it, an endpoint
    /// may be written as `https://HOST:PORT`.
    ///
    /// ```no_run
    /// use kv_client::tls::{ClientTls, KeyFiles, Options};
    ///
    /// let mut files = Options::default();
    /// files.trusted_ca_file = Some("ca.crt".into());
    /// files.identity = Some(KeyFiles::new("alice.crt", "alice.key"));
    /// let mut config = kv_client::Config::default();
    /// config.tls = Some(ClientTls::load(files)?);
    /// let kv = kv_client::Kv::with_config(["https://10.0.0.1:9080"], config)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[cfg(feature = "tls")]
    pub tls: Option<wire_tls::ClientTls>,
    pub(crate) renewed: TokenCache,
    /// The pin that all clients with this configuration share. Otherwise each has its own.
    pub(crate) pin: Option<ClusterPin>,
    /// The only timeline whose nodes may get the token.
    pub(crate) token_timeline: Option<u64>,
}

/// The latest renewal of the token. The clones of a configuration share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct TokenCache(Arc<Mutex<Option<Renewal>>>);

#[derive(Debug)]
struct Renewal {
    /// The token in [`Config::credentials`]. A clone may have been given other credentials.
    original: Secret,
    latest: Secret,
}

/// A renewal is cached state, so comparisons of configurations ignore it.
impl PartialEq for TokenCache {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for TokenCache {}

impl Config {
    /// Returns the same configuration with another [`timeout`](Self::timeout).
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// Returns a configuration whose clones all keep to the first cluster that any of them reaches.
    ///
    /// Each client keeps to one cluster anyway. Use this if you open further clients or connections
    /// at the members' addresses, where a node of another cluster must not get the credentials.
    #[must_use]
    pub fn for_one_cluster(&self) -> Self {
        Self { pin: Some(ClusterPin::default()), ..self.clone() }
    }

    /// Like [`for_one_cluster`](Self::for_one_cluster), with a saved token. Only the cluster with
    /// this [`timeline`](crate::Client::timeline) gets the token, if the timeline is known.
    #[must_use]
    pub fn with_saved_token(&self, token: Secret, timeline: Option<u64>) -> Self {
        let credentials = Some(Credentials::Token(token));
        Self { credentials, token_timeline: timeline, ..self.for_one_cluster() }
    }

    /// Removes the scheme `https`, but only with TLS, so that it can never mean plaintext.
    pub(crate) fn address_of(&self, endpoint: String) -> String {
        #[cfg(feature = "tls")]
        if let (Some(_), Some(rest)) = (&self.tls, endpoint.trim().strip_prefix("https://")) {
            return rest.trim_end_matches('/').to_owned();
        }

        // Without the feature `tls`, `self` would be unused.
        let _ = self;
        endpoint
    }

    /// Returns the request that logs a connection in.
    pub(crate) fn login(&self) -> Option<Rpc<'static>> {
        let reached = self.pin.as_ref().and_then(ClusterPin::timeline);
        self.login_at(reached)
    }

    /// As [`login`](Self::login), for a node with this timeline.
    pub(crate) fn login_at(&self, timeline: Option<u64>) -> Option<Rpc<'static>> {
        let is_foreign = self.token_timeline.is_some() && self.token_timeline != timeline;
        let credentials = match self.credentials.clone()? {
            Credentials::Token(_) if is_foreign => Credentials::Token(WITHHELD_TOKEN.into()),
            given => self.renewed_token().map_or(given, Credentials::Token),
        };
        Some(Rpc::Auth(Box::new(AuthCall::Login(credentials))))
    }

    /// Returns the request that renews a token. Without renewals, the token would expire on all
    /// nodes but the one in use.
    pub(crate) fn renewal(&self) -> Option<Rpc<'static>> {
        match self.credentials {
            Some(Credentials::Token(_)) => self.login(),
            _ => None,
        }
    }

    /// Keeps the successor of the token, if this reply has one.
    pub(crate) fn note_renewal(&self, reply: &RpcReply) {
        if let Some(Credentials::Token(original)) = &self.credentials
            && let RpcReply::Admin(reply) = reply
            && let AdminReply::Auth(AuthReply::LoggedIn { token, .. }) = &**reply
            && token != original
        {
            let mut renewed = self.renewed.0.lock().unwrap_or_else(PoisonError::into_inner);
            *renewed = Some(Renewal { original: original.clone(), latest: token.clone() });
        }
    }

    /// Returns the token that has replaced the one in [`credentials`](Self::credentials), if any. A
    /// client renews its token while it uses it.
    pub fn renewed_token(&self) -> Option<Secret> {
        let Some(Credentials::Token(token)) = &self.credentials else { return None };
        let renewed = self.renewed.0.lock().unwrap_or_else(PoisonError::into_inner);
        let renewal = renewed.as_ref()?;
        (renewal.original == *token).then(|| renewal.latest.clone())
    }
}

impl Default for Config {
    fn default() -> Self {
        Options::default().into()
    }
}

/// The part of a [`Config`] that may differ between the calls of one client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// See [`Config::timeout`].
    pub timeout: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self { timeout: Duration::from_secs(5) }
    }
}

impl From<Options> for Config {
    fn from(Options { timeout }: Options) -> Self {
        Self {
            timeout,
            connect_timeout: None,
            keepalive: Duration::from_secs(30),
            credentials: None,
            #[cfg(feature = "tls")]
            tls: None,
            renewed: TokenCache::default(),
            pin: None,
            token_timeline: None,
        }
    }
}
