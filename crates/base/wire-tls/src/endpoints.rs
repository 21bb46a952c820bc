//! The three roles in TLS. Each has its own type, so that options which are safe for one of them
//! cannot be passed for another.

use std::io;
use std::net::TcpStream;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rustls::pki_types::UnixTime;

use crate::certificate::{Certificate, Purpose};
use crate::context::Context;
use crate::reload::Role;
use crate::{Error, Expiry, Handshake, Options, Stream, explain, trust};

/// Opens connections to servers. Two values are equal if one is a clone of the other.
#[derive(Debug)]
pub struct ClientTls(
    // The context has only constants and locks, so a configuration with it stays unwind safe.
    AssertUnwindSafe<Arc<Context>>,
);

impl ClientTls {
    /// Reads the files. Without a trusted CA file, the authorities of the system are used.
    ///
    /// # Errors
    ///
    /// If a file cannot be used, or the options contradict each other.
    pub fn load(mut options: Options) -> Result<Self, Error> {
        if options.insecure_skip_verify {
            options.trusted_ca_file = None;
        } else if options.trusted_ca_file.is_none() {
            options.trusted_ca_file = Some(trust::system_file()?);
        }

        Context::load(options, Role::Client).map(Self::new)
    }

    fn new(context: Arc<Context>) -> Self {
        Self(AssertUnwindSafe(context))
    }

    /// Returns a warning if the certificate of this client is in the last twelfth of its validity,
    /// and has at most 30 days left. It does so at most once a day, for all clones together.
    pub fn expiry_warning(&self) -> Option<String> {
        const DAY: u64 = 86_400;

        let identity = self.0.current().client_identity?;
        let own = Certificate::parse(identity.cert.first()?)?;

        let now = UnixTime::now().as_secs();
        let expiry = own.not_after.unix_seconds();
        let lifetime = expiry.saturating_sub(own.not_before.unix_seconds());
        let notice = (lifetime / 12).min(30 * DAY);
        if !(expiry.saturating_sub(notice)..expiry).contains(&now) {
            return None;
        }

        let today = now / DAY;
        if self.0.warned_on_day.swap(today, Ordering::Relaxed) == today {
            return None;
        }

        Some(format!("the certificate {} expires at {}: renew it", own.subject, own.not_after))
    }

    /// Performs the handshake on a blocking socket. The server's certificate must be valid for the
    /// host in `address` (`HOST:PORT`).
    ///
    /// With TLS 1.3, a server that rejects this client's certificate says so only after the
    /// handshake: the first read fails.
    ///
    /// # Errors
    ///
    /// See [`Handshake::complete`].
    pub fn connect(
        &self,
        socket: Arc<TcpStream>,
        address: &str,
        timeout: Duration,
    ) -> io::Result<Arc<Stream>> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let host = self.0.options.server_name.as_deref().unwrap_or(host);
        Handshake::of_client(&self.0, socket, trust::server_name(host)?)?.complete(timeout)
    }
}

impl Clone for ClientTls {
    fn clone(&self) -> Self {
        Self::new(Arc::clone(&self.0))
    }
}

impl PartialEq for ClientTls {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for ClientTls {}

/// Accepts connections. With a trusted CA file, every client needs a certificate.
///
/// A client's certificate may have X.509 version 1 if a trusted CA without name constraints has
/// signed it directly. The server of a [`PeerTls`] accepts only version 3.
#[derive(Clone, Debug)]
pub struct ServerTls(Arc<Context>);

impl ServerTls {
    /// Reads the files.
    ///
    /// # Errors
    ///
    /// If there is no identity, a file cannot be used, or the options contradict each other.
    pub fn load(options: Options) -> Result<Self, Error> {
        Self::load_as(options, Role::Server)
    }

    fn load_as(options: Options, role: Role) -> Result<Self, Error> {
        if options.identity.is_none() {
            return Err(Error::new(
                "a server needs a certificate and its key: specify both".into(),
            ));
        }

        let has_names =
            !options.allowed_common_names.is_empty() || !options.allowed_hostnames.is_empty();
        if has_names && options.trusted_ca_file.is_none() {
            return Err(Error::new("allowed names need a trusted CA file: specify one".into()));
        }
        if has_names && options.certificate_is_optional {
            return Err(Error::new("allowed names need a certificate from every client".into()));
        }

        Context::load(options, role).map(Self)
    }

    /// Begins the handshake on a socket, which may be blocking or not.
    ///
    /// # Errors
    ///
    /// If the system has no random numbers.
    pub fn accept(&self, socket: Arc<TcpStream>) -> io::Result<Handshake> {
        Handshake::of_server(&self.0, socket, &self.0.options.alpn_protocols)
    }

    /// Like [`accept`](Self::accept), but negotiates no application protocol. A second port can
    /// thus share the certificates without promising the same protocols.
    ///
    /// # Errors
    ///
    /// If the system has no random numbers.
    pub fn accept_without_alpn(&self, socket: Arc<TcpStream>) -> io::Result<Handshake> {
        Handshake::of_server(&self.0, socket, &[])
    }

    /// Returns true if every client needs a certificate.
    pub fn requires_certificates(&self) -> bool {
        self.0.options.trusted_ca_file.is_some() && !self.0.options.certificate_is_optional
    }

    /// Reads the files now, instead of within a second.
    pub fn reload(&self) {
        self.0.reload();
    }

    /// Returns when the first of this side's certificates expires, in seconds since 1970.
    pub fn expires_at_unix_seconds(&self) -> Option<u64> {
        let current = self.0.current();
        let chains = current.identity.iter().chain(&current.client_identity);
        chains
            .flat_map(|chain| &chain.cert)
            .filter_map(|bytes| Certificate::parse(bytes))
            .map(|certificate| certificate.not_after.unix_seconds())
            .min()
    }

    /// Returns the certificates, CAs and revocation lists in this side's files that are in use,
    /// sorted by kind and then by date.
    pub fn expiries(&self) -> Vec<Expiry> {
        self.0.expiries()
    }

    /// Returns the open connections, if this server verifies certificates.
    pub fn connections(&self) -> Vec<Arc<Stream>> {
        self.0.open_streams()
    }

    /// Returns true if a file has changed, and its new contents are invalid.
    pub fn has_invalid_files(&self) -> bool {
        self.0.current().is_stale
    }

    /// Returns why a client that connects to `host` would reject this server's certificate,
    /// although it trusts the issuer.
    pub fn problem_at(&self, host: &str) -> Option<String> {
        let host = self.0.options.server_name.as_deref().unwrap_or(host);
        let identity = self.0.current().identity?;
        let leaf = identity.cert.first()?;

        explain::unfit(leaf, Purpose::Server, UnixTime::now())
            .or_else(|| (!trust::covers(leaf, host)).then(|| explain::wrong_host(leaf, host)))
    }

    /// Returns true if `other` trusts one of this server's authorities, or an issuer of one, and so
    /// accepts this server's clients.
    pub fn shares_authority_with(&self, other: &Self) -> bool {
        let own = self.0.current();
        let other = other.0.current();
        let Some(own_trust) = &own.trust else { return false };
        let Some(other_trust) = &other.trust else { return false };

        let chains = [&own.identity, &other.identity, &other.client_identity];
        let links: Vec<_> = chains.into_iter().flatten().flat_map(|chain| &chain.cert).collect();
        other_trust.covers_any(&own_trust.authorities, &links)
    }
}

/// Opens and accepts connections between nodes, each with a certificate from a trusted authority.
/// Only the connecting side verifies a host name.
#[derive(Clone, Debug)]
pub struct PeerTls {
    server: ServerTls,
    client: ClientTls,
}

impl PeerTls {
    /// Reads the files.
    ///
    /// # Errors
    ///
    /// If there is no identity or no trusted CA file, a file cannot be used, or the options
    /// contradict each other.
    pub fn load(options: Options) -> Result<Self, Error> {
        if options.trusted_ca_file.is_none()
            || options.insecure_skip_verify
            || options.certificate_is_optional
        {
            let why = "peers always verify each other: specify a trusted CA file";
            return Err(Error::new(why.into()));
        }

        ServerTls::load_as(options, Role::Peer).map(|server| Self::new(server.0))
    }

    /// Encrypts with a new self-signed certificate, and accepts any peer. This protects against
    /// eavesdropping only. Of the options, the versions and the cipher suites count.
    ///
    /// # Errors
    ///
    /// If the options contradict each other.
    #[cfg(feature = "self-signed")]
    pub fn unauthenticated(options: Options) -> Result<Self, Error> {
        let options = Options { trusted_ca_file: None, ..options };
        let provider = options.provider()?;
        let identity = Some(Arc::new(crate::identity::ephemeral(&provider)?));
        let current = crate::reload::Current { identity, ..Default::default() };
        Context::new(options, Role::Peer, provider, current).map(Self::new)
    }

    fn new(context: Arc<Context>) -> Self {
        Self { client: ClientTls::new(Arc::clone(&context)), server: ServerTls(context) }
    }

    /// Returns true if the certificate with which this node opens connections is valid for `host`.
    pub fn connects_as(&self, host: &str) -> bool {
        let identity = self.server.0.current().client_identity;
        identity.is_some_and(|it| it.cert.first().is_some_and(|leaf| trust::covers(leaf, host)))
    }

    /// Returns the side that accepts connections.
    pub fn server(&self) -> &ServerTls {
        &self.server
    }

    /// Returns the side that opens connections.
    pub fn client(&self) -> &ClientTls {
        &self.client
    }
}
