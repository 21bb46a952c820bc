//! [`Agent`]: the thread that keeps a node's certificates in step with the [`Keyring`], the
//! replicated list of the cluster's CAs.
//!
//! In each round the agent reads the keyring linearizably, saves it, and updates the node's
//! certificates. Only then does it propose the command that the keyring's [`KeyringStage`] needs
//! from this node. Every node does the same, so the first proposal wins, and no particular node is
//! needed. Renewal needs no other node at all.
//!
//! While a cluster moves from plaintext to TLS, it has no shared CA, because the private key would
//! be replicated unencrypted. Each node signs with a *provisional* CA of its own instead, and
//! publishes only that CA's certificate.

use std::collections::BTreeSet;
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};
use std::{io, thread};

use addresses::Address;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use kv_client::{Answer, ConnectionError};
use kv_node::admission::inspect;
use kv_node::auth::hash;
use kv_node::replica::Event;
use kv_port::ClientPortTls;
use kv_proto::auth::{AuthCommand, AuthError, ROOT, Secret};
use kv_proto::keyring::{Authority, Keyring, KeyringCommand, KeyringStage};
use kv_proto::{Caller, ClusterCommand, Consistency, Member, Rpc, RpcReply};
use kv_store::{Auth, SharedAuth};
use log::{debug, info, warn};
use raft_net_tcp::Security;
use wire_tls::{ServerTls, Step};

use super::enrol::{self, EnrolError, GREETING, Holder};
use super::files::{CertificateFacts, CertificateFiles, has_credentials};
use super::saved::{SavedKeyring, keyring_file};
use super::{expiry, issue, join_token, reset};
use crate::cluster::node_calls::NodeCalls;
use crate::config::{Automatic, Settings, is_anywhere};
use crate::old_data::certificates::Unrecorded;
use crate::system::random_key;

/// The pause between two checks of the keyring.
const PAUSE: Duration = Duration::from_millis(200);

/// The shorter pause while the start of the node waits for the bootstrap.
const BOOTSTRAP_PAUSE: Duration = Duration::from_millis(10);

/// The longest time between two rounds. The members' addresses change without the keyring.
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// How long a start waits for the bootstrap. Without a leader by then, the log says why.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_mins(1);

/// How long rounds must fail before a warning, and the time between two warnings.
const WARNING_PAUSE: Duration = Duration::from_secs(30);

/// The maximum number of the machine's addresses in a certificate. Some have thousands.
const MAX_ADDRESSES: usize = 32;

#[derive(Debug)]
pub(crate) struct Agent {
    node_id: u64,
    data_dir: PathBuf,
    /// How far the move from plaintext to TLS has come.
    step: Step,
    /// This node makes its CA that of the cluster.
    bootstraps: bool,
    /// The hosts for the client port's certificate that the flags determine.
    hosts: BTreeSet<String>,
    /// Clients may use any address of this machine.
    listens_everywhere: bool,
    unrecorded: Unrecorded,
    saved: SavedKeyring,
    /// What the certificate files depend on besides the keyring: hosts, root and endpoints.
    facts: CertificateFacts,
    files: CertificateFiles,
    /// The ports that must reload the files after a change.
    ports: Vec<ServerTls>,
    /// The TLS for nodes that have no certificate yet.
    enrolment_tls: ServerTls,
    /// Set late, because the network starts before the node. Weak, because the node owns it.
    node: Arc<OnceLock<Weak<Node>>>,
}

/// A handle to the thread, which ends when this is dropped.
#[derive(Debug)]
pub(crate) struct AgentThread {
    _until_dropped: Sender<()>,
}

/// The agent's access to the running node.
#[derive(Debug)]
struct Node {
    calls: NodeCalls,
    events: handoff::Sender<Event>,
    auth: SharedAuth,
}

impl Agent {
    /// Issues the certificate for the client port. Returns `None` unless the node is secure.
    pub(crate) fn new(settings: &Settings, stored: &Keyring) -> Result<Option<Self>, String> {
        // In plaintext, this node would hand the keys in its state or its log to anyone who asks.
        // A damaged state may lack the keyring, so root's credentials also mark a secure node.
        if (!stored.authorities.is_empty() || has_credentials(&settings.data_dir))
            && (settings.tls.automatic()?.is_none() || settings.tls.step == Step::Accept)
        {
            return Err(format!(
                "this node belongs to a secure cluster, but {} is missing: copy it from another \
                 node; a cluster of one needs only --secure, after 'kv-server recover' if it once \
                 had other members",
                keyring_file(&settings.data_dir).display()
            ));
        }

        let Some(Automatic { bootstraps, hosts, enrolment_tls }) = settings.tls.automatic()? else {
            return Ok(None);
        };

        let hosts = configured_hosts(settings, hosts);
        let peers = settings.tls.peers.iter().map(|it| it.server().clone());
        let mut agent = Self {
            node_id: settings.node_id,
            data_dir: settings.data_dir.clone(),
            step: settings.tls.step,
            bootstraps: *bootstraps,
            saved: SavedKeyring::read(&settings.data_dir)?,
            facts: CertificateFacts::default(),
            hosts,
            listens_everywhere: settings.client_ports().any(|it| it.ip().is_unspecified()),
            unrecorded: Unrecorded::new(),
            files: CertificateFiles::new(&settings.data_dir),
            ports: peers.chain([enrolment_tls.clone()]).collect(),
            enrolment_tls: enrolment_tls.clone(),
            node: Arc::default(),
        };

        if agent.listens_everywhere
            && let Err(error) = if_addrs::get_if_addrs()
        {
            warn!(
                "cannot list this machine's addresses ({error}), so the certificate omits them: \
                 name them in --cert-host, or allow AF_NETLINK in the node's sandbox"
            );
        }

        agent.facts.hosts = agent.own_hosts().collect();
        // A node must start on a full disk too, with the files of its last run.
        if let Err(why) = agent.update_files() {
            warn!("{why}");
        }
        Ok(Some(agent))
    }

    /// Lets the agent reload the client port's certificate, and record those of its clients.
    pub(crate) fn manage_client_port(&mut self, port: &mut ClientPortTls) {
        self.ports.push(port.server.clone());
        port.unrecorded = Some(self.unrecorded.sender());
    }

    /// Lets the Raft port serve nodes that bring a join token.
    pub(crate) fn add_enrolment(&self, security: Security) -> Security {
        let node = Arc::clone(&self.node);
        let tls = self.enrolment_tls.clone();
        security.diverting([GREETING[0], GREETING[1]], move |socket| {
            // If the node is not running yet, the caller tries again.
            if let Some(node) = node.get().and_then(Weak::upgrade) {
                node.enrol(socket, &tls);
            }
        })
    }

    /// Starts the thread. During a bootstrap, returns only when root's credentials work.
    pub(crate) fn start(
        self,
        calls: NodeCalls,
        events: &handoff::Sender<Event>,
        auth: SharedAuth,
    ) -> io::Result<AgentThread> {
        let node = Arc::new(Node { calls, events: events.clone(), auth });
        self.node.get_or_init(|| Arc::downgrade(&node));

        let (until_dropped, stop) = bounded(0);
        let (bootstrapping, bootstrapped) = bounded::<()>(0);
        let bootstrapping = self.bootstraps.then_some(bootstrapping);

        // The thread is not joined, because a stop must not wait for a response.
        let run = move || self.run(&node, &stop, bootstrapping);
        thread::Builder::new().name("certificates".into()).spawn(run)?;

        // The sender is dropped when there is nothing to wait for.
        let _ = bootstrapped.recv_timeout(BOOTSTRAP_TIMEOUT);
        Ok(AgentThread { _until_dropped: until_dropped })
    }

    fn run(mut self, node: &Node, stop: &Receiver<()>, mut bootstrapping: Option<Sender<()>>) {
        // The state that the last round has completely dealt with, and when.
        let mut done: Option<(Arc<Auth>, Instant)> = None;
        let mut warn_at = Instant::now() + WARNING_PAUSE;
        let mut was_open = false;
        let mut warnings = expiry::Warnings::default();

        loop {
            let is_current = done.as_ref().is_some_and(|(auth, at)| {
                Arc::ptr_eq(auth, &node.auth.get()) && at.elapsed() < MAX_PAUSE
            });
            if !is_current {
                match self.round(node) {
                    Ok(auth) => {
                        warn_at = Instant::now() + WARNING_PAUSE;
                        if self.saved.has_cluster_ca() && auth.token_key().is_some() {
                            // Dropping the sender lets `start` return.
                            bootstrapping = None;
                        }
                        was_open = self.warn_if_open(&auth, was_open);
                        warnings.log(&auth, &self.data_dir, issue::now());
                        done = Some((auth, Instant::now()));
                    }
                    Err(why) if Instant::now() < warn_at => debug!("no new keyring: {why}"),
                    Err(why) => {
                        warn!("cannot follow the cluster's certificate authorities: {why}");
                        warn_at = Instant::now() + WARNING_PAUSE;
                    }
                }
            }

            let pause = if bootstrapping.is_some() { BOOTSTRAP_PAUSE } else { PAUSE };
            if stop.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
    }

    /// Returns whether the client port serves anyone, and logs a warning when that begins.
    fn warn_if_open(&self, auth: &Auth, was_open: bool) -> bool {
        let is_open =
            self.step == Step::Require && self.saved.has_cluster_ca() && !auth.is_enabled();
        if is_open && !was_open {
            warn!(
                "authentication is disabled, so any client has full access: 'kv-cli auth enable'"
            );
        }
        is_open
    }

    /// Adopts the current keyring, and proposes what is due. Returns the state that it has read.
    fn round(&mut self, node: &Node) -> Result<Arc<Auth>, String> {
        // Renewal comes first, because an expired certificate may be why the rest fails.
        self.update_files()?;

        let auth = node.read()?;
        let members = node.members()?;
        let keyring = auth.keyring();

        // The facts are updated before the keyring is saved, because saving fails on a full disk.
        self.facts = self.certificate_facts(&auth, &members);

        self.save(keyring, &members)?;
        self.update_files()?;

        if let Some(command) = self.due_command(keyring, &members)? {
            node.propose(command).map_err(|why| why.to_string())?;
        } else if let Some(command) = auth.restoration_of_root() {
            warn!("root or its role was removed: restoring the user root, without a password");
            node.change_auth(command).map_err(|why| why.to_string())?;
        } else if let Some(command) = reset::next_step(&self.data_dir, keyring) {
            node.propose(command).map_err(|why| why.to_string())?;
        } else {
            self.unrecorded.record(&node.auth, |command| node.propose(command));
        }
        Ok(auth)
    }

    /// Updates the node's copy of the keyring.
    fn save(&mut self, keyring: &Keyring, members: &[Member]) -> Result<(), String> {
        // A restored cluster begins with an empty keyring, and gets its CA from the saved one.
        if keyring.authorities.is_empty() && self.saved.has_cluster_ca() {
            return Ok(());
        }

        // The node keeps its provisional CA only until the cluster has a CA.
        let own = self.saved.own.clone().filter(|_| keyring.authorities.is_empty());
        let knows_everyone = members.iter().all(|it| keyring.provisional.contains_key(&it.id));
        let saved = SavedKeyring { keyring: keyring.clone(), own, knows_everyone };
        if saved == self.saved {
            return Ok(());
        }

        saved.write(&self.data_dir)?;
        if keyring.authority_ids() != self.saved.keyring.authority_ids() {
            info!("certificate authorities: {}", keyring.authority_ids().join(", "));
        }
        self.saved = saved;
        Ok(())
    }

    /// Returns the hosts that this node knows without the others.
    fn own_hosts(&self) -> impl Iterator<Item = String> {
        let interfaces = if self.listens_everywhere {
            if_addrs::get_if_addrs().unwrap_or_default()
        } else {
            Vec::new()
        };
        let usable = interfaces.into_iter().filter(|it| it.is_oper_up() && !it.is_link_local());
        self.hosts.iter().cloned().chain(usable.take(MAX_ADDRESSES).map(|it| it.ip().to_string()))
    }

    fn certificate_facts(&self, auth: &Auth, members: &[Member]) -> CertificateFacts {
        let address = |it: &Member| it.client_address.as_ref()?.parse::<Address>().ok();
        // A node that listens everywhere learns its address from the others.
        let own = members.iter().filter(|it| it.id == self.node_id).filter_map(address);
        let reachable = |it: Address| match host_of(&it) {
            Some(_) => it.to_string(),
            None => format!("localhost:{}", it.port()),
        };

        CertificateFacts {
            hosts: self.own_hosts().chain(own.filter_map(|it| host_of(&it))).collect(),
            root: issue::Holder::of(auth, ROOT),
            endpoints: members.iter().filter_map(address).map(reachable).collect(),
        }
    }

    fn update_files(&mut self) -> Result<(), String> {
        if self.files.update(&self.saved, &self.facts, issue::now())? {
            self.ports.iter().for_each(ServerTls::reload);
        }
        Ok(())
    }

    /// Returns the command that the keyring's stage needs from this node, if any.
    ///
    /// Each member confirms a stage once its own certificates match it. When all have confirmed,
    /// any member advances the keyring. There are three paths from stage to stage:
    ///
    /// * A new cluster goes from `Unused` directly to `Settled` (there is one CA).
    /// * A move from plaintext: `Collecting` (members trust all provisional CAs), `Collected` (they
    ///   connect with TLS), `Issuing` (their certificates come from the newest CA), `Settled`.
    /// * A rotation: `Requested` (a node creates a CA), `Trusting` (members trust it too),
    ///   `Trusted` (users get its certificates, until an operator continues), `Issuing`, `Settled`.
    fn due_command(
        &self,
        keyring: &Keyring,
        members: &[Member],
    ) -> Result<Option<KeyringCommand>, String> {
        let node = self.node_id;
        let epoch = keyring.epoch;
        let Some(signer) = self.saved.signer() else { return Ok(None) };

        if keyring.authorities.is_empty() {
            if self.bootstraps || self.saved.has_cluster_ca() {
                return bootstrap_command(signer, Authentication::Enable).map(Some);
            }

            // Publish the certificate of this node's provisional CA, without its key.
            if keyring.provisional.get(&node) != Some(&signer.nodes.0) {
                let certificate = signer.nodes.0.clone();
                return Ok(Some(KeyringCommand::Publish { node, certificate }));
            }
        }

        let have_all_confirmed = members.iter().all(|it| keyring.confirmed.contains(&it.id));
        Ok(Some(match keyring.stage {
            KeyringStage::Unused => return Ok(None),
            // This node still connects in plaintext, so it must not confirm.
            KeyringStage::Collected if self.step == Step::Accept => return Ok(None),
            KeyringStage::Requested => {
                KeyringCommand::Provide { epoch, authority: issue::authority(issue::now())?.into() }
            }
            _ if !keyring.confirmed.contains(&node) => KeyringCommand::Confirm { node, epoch },
            _ if !have_all_confirmed => return Ok(None),
            // Clients of a running cluster have no credentials yet.
            KeyringStage::Collected => bootstrap_command(signer, Authentication::Leave)?,
            KeyringStage::Collecting | KeyringStage::Trusting | KeyringStage::Issuing => {
                KeyringCommand::Advance { epoch }
            }
            // The next step is the operator's.
            _ => return Ok(None),
        }))
    }
}

/// What happens to authentication when a cluster gets its first CA.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Authentication {
    Enable,
    Leave,
}

/// Returns the command that makes `signer` the first CA of the cluster.
fn bootstrap_command(
    signer: &Authority,
    authentication: Authentication,
) -> Result<KeyringCommand, String> {
    // Nobody learns this password. Without one, root could never be given another.
    let password = random_key().map_err(|why| why.to_string())?;
    let root_hash = hash(&password).map_err(|why| why.to_string())?;

    let enables_auth = authentication == Authentication::Enable;
    Ok(KeyringCommand::Found { authority: signer.clone().into(), root_hash, enables_auth })
}

impl Node {
    /// Returns the users and the keyring, once this node has caught up with the leader.
    fn read(&self) -> Result<Arc<Auth>, String> {
        let (sender, auth) = bounded(1);
        let timeout = self.calls.timeout;
        inspect(Caller::Local, &self.events, Consistency::Linearizable, timeout, move |node| {
            _ = sender.try_send(Arc::clone(node.store.auth()));
        });
        auth.recv().map_err(|_| "this node is not in contact with a leader".into())
    }

    fn members(&self) -> Result<Vec<Member>, String> {
        match self.calls.call(&Rpc::Status, self.calls.timeout).map_err(|why| why.to_string())? {
            Answer { reply: RpcReply::Status(status), .. } => Ok(status.members),
            _ => Err("unexpected response type".into()),
        }
    }

    fn propose(&self, command: KeyringCommand) -> Result<(), ConnectionError> {
        self.change_auth(AuthCommand::Keyring(command))
    }

    fn change_auth(&self, command: AuthCommand) -> Result<(), ConnectionError> {
        let mut bytes = Vec::new();
        ClusterCommand::Auth(command).encode(&mut bytes).map_err(ConnectionError::Refused)?;
        self.calls.call(&Rpc::Write(&bytes), self.calls.timeout).map(drop)
    }

    /// Serves a node that brings a join token.
    fn enrol(&self, socket: Arc<TcpStream>, tls: &ServerTls) {
        let auth = self.auth.get();
        let Ok(caller) = socket.peer_addr() else { return };
        let Some(signer) = auth.keyring().signer_of_nodes() else { return };

        let admit = |secret: &Secret, holder| {
            let admitted = self.admit(secret, holder);
            admitted.inspect(|_| info!("the node at {} has used a join token", caller.ip()))
        };
        // A failure is no warning: anyone can cause one, and the other side reports it too.
        if let Err(why) = enrol::serve(socket, tls, &signer.nodes.0, admit) {
            debug!("{caller} did not present a join token: {why}");
        }
    }

    /// Marks a join token as used by `holder`, the random number that identifies the joining node.
    /// Returns the keyring.
    fn admit(&self, secret: &Secret, holder: Holder) -> Result<Keyring, EnrolError> {
        let hash = join_token::hash(secret);
        let invalid = AuthError::InvalidJoinToken;

        // The token is checked locally first, so that a guess costs no log entry.
        let token = self.read().map_err(EnrolError::Temporary)?.keyring().join_token(&hash);
        if token.is_none_or(|token| token.expires_at <= issue::now()) {
            return Err(EnrolError::Final(invalid.to_string()));
        }

        let proposed = self.propose(KeyringCommand::UseJoinToken { hash, holder });

        // The response may have been lost. The token is this holder's if repeating the command
        // would change nothing.
        let keyring = self.read().map_err(EnrolError::Temporary)?.keyring().clone();
        match keyring.after(&KeyringCommand::UseJoinToken { hash, holder }) {
            Ok(after) if after == keyring => Ok(keyring),
            Ok(_) => Err(EnrolError::Temporary(
                proposed.err().map_or_else(String::new, |it| it.to_string()),
            )),
            Err(_) => Err(EnrolError::Final(invalid.to_string())),
        }
    }
}

/// Returns the hosts for the client port's certificate that the flags determine.
fn configured_hosts(settings: &Settings, cert_hosts: &[String]) -> BTreeSet<String> {
    let mut hosts = BTreeSet::from(["localhost", "127.0.0.1", "::1"].map(String::from));
    hosts.extend(settings.client_ports().filter_map(|bind| host_of(&Address::from(*bind))));
    hosts.extend(host_of(&settings.client_address));
    hosts.extend(cert_hosts.iter().cloned());

    let host_name = platform::host_name();
    if host_name.is_ascii() && !host_name.is_empty() {
        hosts.insert(host_name);
    }
    hosts
}

/// Returns the host of an address as a certificate names it, unless it stands for all interfaces.
fn host_of(address: &Address) -> Option<String> {
    let bare = address.host().trim_start_matches('[').split([']', '%']).next();
    bare.filter(|_| !is_anywhere(address)).map(str::to_owned)
}
