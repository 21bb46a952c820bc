//! The flags for TLS, which are etcd's apart from `--secure`, and the certificates that they name.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::{fs, io};

use addresses::Address;
use clap::builder::BoolishValueParser;
use clap::{Arg, ArgAction, Args};
use durable_fs::AtomicWrite;
use kv_data_dir::names::{FIXTURES, TLS};
use kv_port::ClientPortTls;
use kv_proto::auth::Secret;
use raft_net_tcp::Security;
use wire_tls::{KeyFiles, Options, PeerTls, ServerTls, Step, Version};

use super::is_anywhere;

/// The files in [`TLS`].
pub(crate) mod automatic_files {
    pub(crate) const NODE: &str = "node.pem";
    pub(crate) const NODE_CA: &str = "node-ca.crt";
    pub(crate) const SERVER: &str = "server.pem";
    pub(crate) const CLIENT_CA: &str = "client-ca.crt";
    pub(crate) const CLIENT_CRL: &str = "client.crl";
}

/// The host in the certificate of every Raft port of `--secure`. The authority signs for nothing
/// else, and the Raft handshake checks which node it is, so nodes may move freely.
pub(crate) const NODE_HOST: &str = "node.quorate.invalid";

/// The flags that `--secure` replaces.
const CERTIFICATE_FLAGS: [&str; 6] = [
    "cert_file",
    "trusted_ca_file",
    "client_cert_auth",
    "auto_tls",
    "peer_cert_file",
    "peer_auto_tls",
];

/// Lets a flag be written alone, or with `=true` or `=false` as for etcd.
pub(super) trait Switch {
    fn switch(self, default: bool) -> Self;
}

impl Switch for Arg {
    fn switch(self, default: bool) -> Self {
        self.action(ArgAction::Set)
            .value_parser(BoolishValueParser::new())
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true")
            .default_value(if default { "true" } else { "false" })
            .required(false)
            .value_name("BOOL")
            .hide_default_value(true)
            .hide_possible_values(true)
    }
}

/// The flags for TLS.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "TLS (files are PEM, and are reloaded when they change)")]
#[expect(clippy::struct_excessive_bools, reason = "they are flags")]
pub struct TlsOptions {
    /// Use TLS on both ports with certificates that the cluster issues and renews itself, and
    /// require authentication. The credentials of root are written to DATA_DIR/credentials
    #[arg(long, conflicts_with_all = CERTIFICATE_FLAGS)]
    secure: bool,

    /// Join or rejoin a secure cluster with this token from 'kv-cli join-token'. Implies --secure,
    /// and is ignored once the node has its certificates
    #[arg(long, value_name = "TOKEN", conflicts_with_all = CERTIFICATE_FLAGS)]
    join_token: Option<Secret>,

    /// With --secure: further names under which clients reach this node, such as a load balancer's
    #[arg(long, value_name = "HOST,...", value_delimiter = ',', value_parser = host)]
    cert_host: Vec<String>,

    /// Serve clients over TLS with this certificate, followed by any intermediate ones
    #[arg(long, value_name = "FILE", requires = "key_file")]
    cert_file: Option<PathBuf>,

    /// The private key of --cert-file
    #[arg(long, value_name = "FILE", requires = "cert_file")]
    key_file: Option<PathBuf>,

    /// Require every client to present a certificate from one of these authorities
    #[arg(long, value_name = "FILE")]
    trusted_ca_file: Option<PathBuf>,

    /// Use the Common Name of a client's certificate as its user name
    #[arg(long, switch = false)]
    client_cert_auth: bool,

    /// Reject the client certificates in these revocation lists (PEM or DER)
    #[arg(long, value_name = "FILE", requires = "trusted_ca_file")]
    client_crl_file: Option<PathBuf>,

    /// Accept only client certificates that are valid for one of these hosts
    #[arg(long, value_name = "HOST,...", value_delimiter = ',', requires = "trusted_ca_file")]
    client_cert_allowed_hostname: Vec<String>,

    /// Serve clients over TLS with a self-signed certificate, unless --cert-file is given
    #[arg(long, switch = false)]
    auto_tls: bool,

    /// Use TLS between nodes with this certificate, followed by any intermediate ones
    #[arg(long, value_name = "FILE", requires = "peer_key_file")]
    peer_cert_file: Option<PathBuf>,

    /// The private key of --peer-cert-file
    #[arg(long, value_name = "FILE", requires = "peer_cert_file")]
    peer_key_file: Option<PathBuf>,

    /// The authorities that sign the certificates of nodes
    #[arg(long, value_name = "FILE", requires = "peer_cert_file")]
    peer_trusted_ca_file: Option<PathBuf>,

    /// Reject the node certificates in these revocation lists (PEM or DER)
    #[arg(long, value_name = "FILE", requires = "peer_cert_file")]
    peer_crl_file: Option<PathBuf>,

    /// Accept only nodes whose certificate has one of these Common Names
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', requires = "peer_cert_file")]
    peer_cert_allowed_cn: Vec<String>,

    /// Accept only nodes whose certificate is valid for one of these hosts
    #[arg(long, value_name = "HOST,...", value_delimiter = ',', requires = "peer_cert_file")]
    peer_cert_allowed_hostname: Vec<String>,

    /// Present this certificate when connecting to other nodes [default: --peer-cert-file]
    #[arg(long, value_name = "FILE", requires_all = ["peer_cert_file", "peer_client_key_file"])]
    peer_client_cert_file: Option<PathBuf>,

    /// The private key of --peer-client-cert-file
    #[arg(long, value_name = "FILE", requires = "peer_client_cert_file")]
    peer_client_key_file: Option<PathBuf>,

    /// Encrypt between nodes without authenticating them, unless --peer-cert-file is given
    #[arg(long, switch = false)]
    peer_auto_tls: bool,

    /// Minimum TLS version: TLS1.2 or TLS1.3 [default: TLS1.2]
    #[arg(long, value_name = "VERSION")]
    tls_min_version: Option<Version>,

    /// Maximum TLS version: TLS1.2 or TLS1.3 [default: TLS1.3]
    #[arg(long, value_name = "VERSION")]
    tls_max_version: Option<Version>,

    /// Cipher suites for TLS 1.2, by their IANA names [default: all that are supported]
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    cipher_suites: Vec<String>,

    /// Move a running cluster to TLS in three rolling restarts: 'accept' serves TLS and plaintext,
    /// 'dial' also connects to other nodes with TLS, and 'require' rejects plaintext [default:
    /// require]
    #[arg(long, value_name = "STEP")]
    tls: Option<Step>,

    /// Accepted for etcd's sake: nodes with certificates always verify each other
    #[arg(long, switch = false, hide = true)]
    peer_client_cert_auth: bool,

    /// Accepted for etcd's sake: a node's source address is never checked
    #[arg(long, switch = false, hide = true)]
    peer_skip_client_san_verification: bool,

    /// Accepted for etcd's sake: a node does not connect to its own client port
    #[arg(long, value_name = "FILE", hide = true)]
    client_cert_file: Option<PathBuf>,

    /// Accepted for etcd's sake: a node does not connect to its own client port
    #[arg(long, value_name = "FILE", hide = true)]
    client_key_file: Option<PathBuf>,

    /// The flags are checked several times during a start, but the files are loaded once.
    #[arg(skip)]
    loaded: Arc<OnceLock<Result<TlsSettings, String>>>,
}

/// The TLS of both ports.
#[derive(Clone, Debug)]
pub(crate) struct TlsSettings {
    clients: ClientCertificate,
    names_users: bool,
    pub(crate) peers: Option<PeerTls>,
    /// Any certificate from the peers' authority is accepted, whatever its name.
    admits_any_peer_name: bool,
    /// The TLS of the client port, once it is loaded.
    client_server: Arc<OnceLock<ServerTls>>,
    /// The certificates that the operator has given this node for the Raft port.
    peer_identities: Vec<KeyFiles>,
    pub(crate) step: Step,
}

/// What `--secure` needs besides the certificates.
#[derive(Clone, Debug)]
pub(crate) struct Automatic {
    /// This node makes its authority that of the cluster, and enables authentication.
    pub(crate) bootstraps: bool,
    /// The names of `--cert-host`.
    pub(crate) hosts: Vec<String>,
    /// The Raft port's certificate, for callers that have none yet.
    pub(crate) enrolment_tls: ServerTls,
}

/// Where the certificate of the client port comes from.
#[derive(Clone, Debug)]
enum ClientCertificate {
    None,
    Loaded(ServerTls),
    /// `--auto-tls`: the certificate is in the data directory, and is loaded with that.
    SelfSigned(Box<Options>),
    /// `--secure`, before the node has looked into its data directory.
    Unprepared,
    /// `--secure`: the node issues the certificate when it knows its addresses.
    Automatic(Box<Options>, Automatic),
}

impl TlsOptions {
    /// Checks the flags, and reads their files.
    pub(crate) fn load(&self) -> Result<TlsSettings, String> {
        self.loaded.get_or_init(|| self.load_uncached()).clone()
    }

    fn load_uncached(&self) -> Result<TlsSettings, String> {
        let clients = self.load_clients()?;
        let peers = self.load_peers()?;
        if self.tls.is_some() && peers.is_none() && matches!(clients, ClientCertificate::None) {
            return Err(
                "--tls needs certificates: add --secure, --cert-file or --peer-cert-file".into()
            );
        }

        let peer_identities = [
            key_files(self.peer_cert_file.as_ref(), self.peer_key_file.as_ref()),
            key_files(self.peer_client_cert_file.as_ref(), self.peer_client_key_file.as_ref()),
        ];
        let client_server = match &clients {
            ClientCertificate::Loaded(server) => OnceLock::from(server.clone()),
            _ => OnceLock::new(),
        };
        Ok(TlsSettings {
            clients,
            client_server: Arc::new(client_server),
            names_users: self.client_cert_auth,
            peers,
            admits_any_peer_name: self.admits_any_peer_name(),
            peer_identities: peer_identities.into_iter().flatten().collect(),
            step: self.tls.unwrap_or_default(),
        })
    }

    /// Returns why others may reject certificates that [`load`](Self::load) accepts. It assumes
    /// that the other nodes trust the same CAs as this one.
    pub(crate) fn problems(&self, client_address: &Address, peer_address: &Address) -> Vec<String> {
        let inspect = |cert: &Option<PathBuf>, key: &Option<PathBuf>, ca, at: &Address| {
            let host = (!is_anywhere(at)).then(|| at.host());
            wire_tls::inspect(cert.as_ref()?, key.as_deref(), ca, host).ok()
        };

        // --trusted-ca-file says whom the node trusts, and not whom its clients trust.
        let serving = inspect(&self.cert_file, &self.key_file, None, client_address);
        let ca = self.peer_trusted_ca_file.as_deref();
        let accepting = inspect(&self.peer_cert_file, &self.peer_key_file, ca, peer_address);
        let dialing =
            inspect(&self.peer_client_cert_file, &self.peer_client_key_file, ca, peer_address)
                .or_else(|| accepting.clone());

        let mut problems = vec![
            ("clients", serving.and_then(|it| it.server_problem)),
            ("other nodes", accepting.and_then(|it| it.server_problem)),
            ("other nodes", dialing.and_then(|it| it.client_problem)),
        ];
        problems.dedup();
        problems
            .into_iter()
            .filter_map(|(who, why)| Some(format!("{who} may reject this node: {}", why?)))
            .collect()
    }

    /// Returns the restrictions that a caller could avoid at a member without them, and whether
    /// this node has each.
    pub(super) fn safety_options(&self) -> Vec<(&'static str, bool)> {
        let has_tls = self.is_secure() || self.names_certificates();
        let requires_tls = has_tls && !self.is_moving();
        let mut all = vec![("tls=require", requires_tls)];

        // With --secure, the cluster decides the rest for all members.
        if !self.is_secure() {
            all.extend([
                ("cert-file", self.cert_file.is_some() || self.auto_tls),
                ("trusted-ca-file", self.trusted_ca_file.is_some()),
                ("client-crl-file", self.client_crl_file.is_some()),
                ("client-cert-allowed-hostname", !self.client_cert_allowed_hostname.is_empty()),
                ("peer-trusted-ca-file", self.peer_trusted_ca_file.is_some()),
                ("peer-crl-file", self.peer_crl_file.is_some()),
                ("peer-cert-allowed-cn", !self.admits_any_peer_name()),
            ]);
        }
        all
    }

    /// Returns true if one of these flags has this name.
    pub(super) fn has_flag(name: &str) -> bool {
        let flags = Self::augment_args(clap::Command::default());
        flags.get_arguments().any(|flag| flag.get_long() == Some(name))
    }

    /// Returns true during the steps of `--tls` that still accept plaintext.
    pub(super) fn is_moving(&self) -> bool {
        self.tls.unwrap_or_default() != Step::Require
    }

    pub(super) fn verifies_peers(&self) -> bool {
        self.is_secure() || self.peer_trusted_ca_file.is_some()
    }

    pub(super) fn serves_clients(&self) -> bool {
        self.is_secure() || self.cert_file.is_some() || self.auto_tls
    }

    pub(super) fn peer_key_file(&self) -> Option<&Path> {
        self.peer_key_file.as_deref()
    }

    fn admits_any_peer_name(&self) -> bool {
        self.peer_cert_allowed_cn.is_empty() && self.peer_cert_allowed_hostname.is_empty()
    }

    pub(crate) fn is_secure(&self) -> bool {
        self.secure || self.join_token.is_some()
    }

    /// Does what `--secure` does.
    pub(crate) fn set_secure(&mut self) {
        self.secure = true;
        self.loaded = Arc::default();
    }

    pub(crate) fn join_token(&self) -> Option<&Secret> {
        self.join_token.as_ref()
    }

    /// Returns true if a flag asks for other certificates than those of `--secure`.
    pub(crate) fn names_certificates(&self) -> bool {
        let files = [&self.cert_file, &self.trusted_ca_file, &self.peer_cert_file];
        files.iter().any(|it| it.is_some()) || self.auto_tls || self.peer_auto_tls
    }

    /// Uses the certificates of `--secure` from now on. Those of the Raft port must exist.
    pub(crate) fn use_automatic(
        &mut self,
        data_dir: &Path,
        step: Step,
        bootstraps: bool,
    ) -> Result<(), String> {
        let file = |name| data_dir.join(TLS).join(name);
        let failed = |why| format!("cannot use TLS between nodes: {why}");

        // A node that enrols has no certificate yet, so the TLS for it requires none.
        let mut peers = self.common();
        peers.reloads_quietly = true;
        peers.identity =
            Some(KeyFiles::new(file(automatic_files::NODE), file(automatic_files::NODE)));
        let enrolment_tls = ServerTls::load(peers.clone()).map_err(failed)?;

        peers.trusted_ca_file = Some(file(automatic_files::NODE_CA));
        peers.server_name = Some(NODE_HOST.into());
        // Members must still connect after their CA has expired, to agree on its successor.
        peers.ignores_authority_dates = true;

        let mut clients = self.for_clients();
        clients.reloads_quietly = true;
        let server = file(automatic_files::SERVER);
        clients.identity = Some(KeyFiles::new(&server, &server));
        clients.trusted_ca_file = Some(file(automatic_files::CLIENT_CA));
        clients.crl_file = Some(file(automatic_files::CLIENT_CRL));
        // A client may log in with a password instead.
        clients.certificate_is_optional = true;

        let automatic = Automatic { bootstraps, hosts: self.cert_host.clone(), enrolment_tls };
        let settings = TlsSettings {
            clients: ClientCertificate::Automatic(Box::new(clients), automatic),
            names_users: true,
            peers: Some(PeerTls::load(peers).map_err(failed)?),
            admits_any_peer_name: true,
            client_server: Arc::default(),
            peer_identities: Vec::new(),
            step,
        };
        self.loaded = Arc::new(Ok(settings).into());
        Ok(())
    }

    fn for_clients(&self) -> Options {
        let mut options = self.common();
        // The first bytes tell the protocols apart, but gRPC's clients insist on an agreement.
        options.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        options
    }

    fn common(&self) -> Options {
        let mut options = Options::default();
        options.min_version = self.tls_min_version;
        options.max_version = self.tls_max_version;
        options.cipher_suites = words(&self.cipher_suites);
        options
    }

    fn load_clients(&self) -> Result<ClientCertificate, String> {
        if self.is_secure() {
            return Ok(ClientCertificate::Unprepared);
        }
        if self.client_cert_auth && self.trusted_ca_file.is_none() {
            return Err(
                "--client-cert-auth needs --trusted-ca-file, which says who may issue the \
                        certificates of users: add it"
                    .into(),
            );
        }

        let mut options = self.for_clients();
        options.identity = key_files(self.cert_file.as_ref(), self.key_file.as_ref());
        options.trusted_ca_file.clone_from(&self.trusted_ca_file);
        options.crl_file.clone_from(&self.client_crl_file);
        options.allowed_hostnames = words(&self.client_cert_allowed_hostname);

        match (&options.identity, self.auto_tls, &self.trusted_ca_file) {
            (Some(_), ..) => load_server(options).map(ClientCertificate::Loaded),
            (None, true, _) => Ok(ClientCertificate::SelfSigned(Box::new(options))),
            (None, false, None) => Ok(ClientCertificate::None),
            (None, false, Some(_)) => {
                Err("--trusted-ca-file needs TLS: add --cert-file and --key-file".into())
            }
        }
    }

    fn load_peers(&self) -> Result<Option<PeerTls>, String> {
        let mut options = self.common();
        options.identity = key_files(self.peer_cert_file.as_ref(), self.peer_key_file.as_ref());
        options.client_identity =
            key_files(self.peer_client_cert_file.as_ref(), self.peer_client_key_file.as_ref());
        options.trusted_ca_file.clone_from(&self.peer_trusted_ca_file);
        options.crl_file.clone_from(&self.peer_crl_file);
        options.allowed_common_names = words(&self.peer_cert_allowed_cn);
        options.allowed_hostnames = words(&self.peer_cert_allowed_hostname);

        let loaded = match (&options.identity, &options.trusted_ca_file) {
            (Some(_), Some(_)) => PeerTls::load(options),
            (Some(_), None) => {
                return Err("--peer-cert-file needs --peer-trusted-ca-file, which says who may \
                            issue the certificates of nodes: add it"
                    .into());
            }
            (None, _) if self.peer_client_cert_auth => {
                return Err("--peer-client-cert-auth needs certificates: add --peer-cert-file, \
                            --peer-key-file and --peer-trusted-ca-file"
                    .into());
            }
            (None, _) if self.peer_auto_tls => PeerTls::unauthenticated(options),
            (None, _) => return Ok(None),
        };
        loaded.map(Some).map_err(|why| format!("cannot use TLS between nodes: {why}"))
    }
}

impl TlsSettings {
    /// Returns the protection of the Raft port.
    pub(crate) fn security(&self) -> Security {
        let Some(peers) = self.peers.clone() else { return Security::default() };

        // The CA files may change while the node runs.
        let settings = self.clone();
        Security::moving_to_tls(peers, self.step).requiring_hosts(move || settings.shares_ca())
    }

    /// Returns true if TLS on the Raft port accepts the certificates of clients.
    pub(crate) fn shares_ca(&self) -> bool {
        let ports = self.client_server.get().zip(self.peers.as_ref());
        self.admits_any_peer_name
            && ports.is_some_and(|(clients, peers)| clients.shares_authority_with(peers.server()))
    }

    /// Rejects a certificate that other members would not accept from a new node at this address.
    pub(crate) fn check_new_member(&self, address: &Address) -> Result<(), String> {
        let host = address.host();
        let is_covered = self.peers.as_ref().is_some_and(|peers| peers.connects_as(host));
        if is_covered || is_anywhere(address) || !self.shares_ca() {
            return Ok(());
        }

        Err(format!(
            "clients and nodes share a CA, so the certificate with which this node connects to \
             others must be valid for its host {host}: add that subjectAltName to \
             --peer-client-cert-file or else --peer-cert-file, or list the certificate names of \
             all members in --peer-cert-allowed-cn on each"
        ))
    }

    /// Returns true if one of this node's peer certificates has this Common Name. Reads the files,
    /// because they may have been replaced.
    pub(crate) fn is_own_peer_name(&self, name: &str) -> bool {
        self.peer_identities.iter().any(|files| {
            let inspection = wire_tls::inspect(&files.cert_file, Some(&files.key_file), None, None);
            inspection.is_ok_and(|it| it.common_name.as_deref() == Some(name))
        })
    }

    pub(crate) fn serves_clients(&self) -> bool {
        !matches!(self.clients, ClientCertificate::None)
    }

    /// Returns true if the operator's certificates identify the clients of a waiting node.
    pub(crate) fn verifies_clients(&self) -> bool {
        match &self.clients {
            ClientCertificate::Loaded(server) => server.requires_certificates(),
            ClientCertificate::SelfSigned(options) => options.trusted_ca_file.is_some(),
            // A secure node has no credentials to give out before its cluster exists.
            _ => false,
        }
    }

    /// Returns true if clients can use TLS with every member, as far as this node can tell.
    pub(crate) fn do_all_serve_clients(&self) -> bool {
        match self.clients {
            ClientCertificate::None => false,
            // The common authority appears only at the end of the second step.
            ClientCertificate::Automatic(..) => self.step == Step::Require,
            // At the first step, other members may have no certificate yet.
            _ => self.step != Step::Accept,
        }
    }

    /// Returns the settings of `--secure`, if the node has that.
    pub(crate) fn automatic(&self) -> Result<Option<&Automatic>, String> {
        match &self.clients {
            ClientCertificate::Unprepared => Err(UNPREPARED.into()),
            ClientCertificate::Automatic(_, automatic) => Ok(Some(automatic)),
            _ => Ok(None),
        }
    }

    /// Returns the TLS of the client port. With `--auto-tls`, the first call creates a certificate
    /// for `host` where etcd keeps its own, so that clients can go on trusting that file.
    pub(crate) fn client_port(
        &self,
        data_dir: &Path,
        host: &str,
    ) -> Result<Option<ClientPortTls>, String> {
        let (server, is_self_signed) = match &self.clients {
            ClientCertificate::None => return Ok(None),
            ClientCertificate::Loaded(server) => (server.clone(), false),
            ClientCertificate::Unprepared => return Err(UNPREPARED.into()),
            ClientCertificate::Automatic(options, _) => (load_server((**options).clone())?, false),
            ClientCertificate::SelfSigned(options) => {
                let dir = data_dir.join(FIXTURES).join("client");
                let mut options = (**options).clone();
                let files = KeyFiles::new(dir.join("cert.pem"), dir.join("key.pem"));
                if !files.cert_file.exists() {
                    create_self_signed(&dir, &files, host).map_err(|why| {
                        format!("cannot create a certificate in {}: {why}", dir.display())
                    })?;
                }
                options.identity = Some(files);
                (load_server(options)?, true)
            }
        };

        self.client_server.get_or_init(|| server.clone());
        let is_automatic = self.automatic()?.is_some();
        Ok(Some(ClientPortTls {
            server,
            names_users: self.names_users,
            accepts_plaintext: self.step != Step::Require,
            is_self_signed,
            is_automatic,
            unrecorded: None,
            local_only: None,
        }))
    }
}

const UNPREPARED: &str = "--secure needs options that have passed through `prepare_start`";

/// Parses a name for a certificate: a host name, which may begin with `*.`, or an IP address.
fn host(text: &str) -> Result<String, String> {
    let text = text.trim().trim_matches(['[', ']']);
    let is_label = |label: &str| {
        !label.is_empty() && label.chars().all(|it| it.is_ascii_alphanumeric() || "-_".contains(it))
    };
    let is_name = text.strip_prefix("*.").unwrap_or(text).split('.').all(is_label);

    if is_name || text.parse::<std::net::IpAddr>().is_ok() {
        return Ok(text.to_owned());
    }
    Err("expected a host name or an IP address, without a port".into())
}

fn load_server(options: Options) -> Result<ServerTls, String> {
    ServerTls::load(options).map_err(|why| format!("cannot use TLS for clients: {why}"))
}

fn create_self_signed(dir: &Path, files: &KeyFiles, host: &str) -> io::Result<()> {
    let mut hosts = ["localhost", "127.0.0.1", "::1"].map(String::from).to_vec();
    let host = host.trim_matches(['[', ']']).to_owned();
    if !hosts.contains(&host) {
        hosts.push(host);
    }

    let (certificate, key) = wire_tls::self_signed(&hosts)?;
    fs::create_dir_all(dir)?;

    // The certificate comes last, so a crash leaves both files or a new attempt.
    AtomicWrite::new(&files.key_file, 0o600).write(key)?;
    AtomicWrite::new(&files.cert_file, 0o644).write(certificate)?;
    Ok(())
}

fn key_files(certificate: Option<&PathBuf>, key: Option<&PathBuf>) -> Option<KeyFiles> {
    Some(KeyFiles::new(certificate?, key?))
}

fn words(list: &[String]) -> Vec<String> {
    list.iter().map(|word| word.trim().to_owned()).filter(|word| !word.is_empty()).collect()
}
