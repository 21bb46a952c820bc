//! The flags for TLS, which are etcd's, and the certificates that they name.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use clap::builder::BoolishValueParser;
use clap::{Arg, ArgAction, Args};
use raft_net_tcp::Security;
use wire_tls::{KeyFiles, Options, PeerTls, ServerTls, Step, Version};

/// Lets a flag be written alone, or with `=true` or `=false` as for etcd.
trait Switch {
    fn switch(self, default: bool) -> Self;
}

impl Switch for Arg {
    fn switch(self, default: bool) -> Self {
        let values = self.action(ArgAction::Set).value_parser(BoolishValueParser::new());
        let values = values.num_args(0..=1).require_equals(true).default_missing_value("true");
        let values = values.default_value(if default { "true" } else { "false" }).required(false);
        values.value_name("BOOL").hide_default_value(true).hide_possible_values(true)
    }
}

/// The flags for TLS.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "TLS (files are PEM, and are reloaded when they change)")]
#[expect(clippy::struct_excessive_bools, reason = "they are flags")]
pub struct TlsOptions {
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
    pub(crate) admits_any_peer_name: bool,
    pub(crate) step: Step,
}

#[derive(Clone, Debug)]
enum ClientCertificate {
    None,
    Loaded(ServerTls),
    /// It is in the data directory, so it is loaded when the node has that.
    SelfSigned(Box<Options>),
}

/// The TLS of the client port.
#[derive(Clone, Debug)]
pub struct ClientPortTls {
    pub(crate) server: ServerTls,
    /// The Common Name of a certificate is a user.
    pub(crate) names_users: bool,
    pub(crate) accepts_plaintext: bool,
    pub(crate) is_self_signed: bool,
}

impl TlsOptions {
    /// Checks the flags, and reads their files.
    pub(crate) fn load(&self) -> Result<TlsSettings, String> {
        let load = || {
            let (clients, peers) = (self.load_clients()?, self.load_peers()?);
            if self.tls.is_some() && peers.is_none() && matches!(clients, ClientCertificate::None) {
                return Err("--tls needs certificates: add --cert-file or --peer-cert-file".into());
            }
            let admits_any_peer_name =
                self.peer_cert_allowed_cn.is_empty() && self.peer_cert_allowed_hostname.is_empty();
            let (names_users, step) = (self.client_cert_auth, self.tls.unwrap_or_default());
            Ok(TlsSettings { clients, names_users, peers, admits_any_peer_name, step })
        };
        self.loaded.get_or_init(load).clone()
    }

    fn common(&self) -> Options {
        let mut options = Options::default();
        (options.min_version, options.max_version) = (self.tls_min_version, self.tls_max_version);
        options.cipher_suites = words(&self.cipher_suites);
        options
    }

    fn load_clients(&self) -> Result<ClientCertificate, String> {
        if self.client_cert_auth && self.trusted_ca_file.is_none() {
            return Err(
                "--client-cert-auth needs --trusted-ca-file, which says who may issue the \
                        certificates of users: add it"
                    .into(),
            );
        }
        let mut options = self.common();
        options.identity = key_files(self.cert_file.as_ref(), self.key_file.as_ref());
        options.trusted_ca_file.clone_from(&self.trusted_ca_file);
        options.crl_file.clone_from(&self.client_crl_file);
        options.allowed_hostnames = words(&self.client_cert_allowed_hostname);
        // The first bytes tell the protocols apart, but gRPC's clients insist on an agreement.
        options.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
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
        let peers = self.peers.clone();
        peers.map_or_else(Security::default, |tls| Security::moving_to_tls(tls, self.step))
    }

    pub(crate) fn serves_clients(&self) -> bool {
        !matches!(self.clients, ClientCertificate::None)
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
            ClientCertificate::SelfSigned(options) => {
                let (dir, mut options) = (data_dir.join("fixtures/client"), (**options).clone());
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
        let (names_users, accepts_plaintext) = (self.names_users, self.step != Step::Require);
        Ok(Some(ClientPortTls { server, names_users, accepts_plaintext, is_self_signed }))
    }
}

fn load_server(options: Options) -> Result<ServerTls, String> {
    ServerTls::load(options).map_err(|why| format!("cannot use TLS for clients: {why}"))
}

fn create_self_signed(dir: &Path, files: &KeyFiles, host: &str) -> io::Result<()> {
    let mut hosts = ["localhost", "127.0.0.1", "::1"].map(String::from).to_vec();
    let host = host.trim_matches(['[', ']']).to_owned();
    hosts.extend(Some(host).filter(|host| !hosts.contains(host)));
    let (certificate, key) = wire_tls::self_signed(&hosts)?;
    fs::create_dir_all(dir)?;
    // The certificate comes last and by renaming, so a crash leaves both files or a new attempt.
    for (path, text, mode) in
        [(&files.key_file, key, 0o600), (&files.cert_file, certificate, 0o644)]
    {
        let temporary = path.with_extension("new");
        let mut file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(mode)
            .open(&temporary)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(temporary, path)?;
        durable_fs::sync_directory(dir)?;
    }
    Ok(())
}

fn key_files(certificate: Option<&PathBuf>, key: Option<&PathBuf>) -> Option<KeyFiles> {
    Some(KeyFiles::new(certificate?, key?))
}

fn words(list: &[String]) -> Vec<String> {
    list.iter().map(|word| word.trim().to_owned()).filter(|word| !word.is_empty()).collect()
}
