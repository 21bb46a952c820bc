//! [`Agent`]: the thread that makes a node follow the keyring.
//!
//! In each round it reads the keyring linearizably, saves it, puts the certificates that follow
//! from it into use, and only then does its part for the next stage. Every node does the same, so
//! the first proposal counts, and no particular node is needed. Renewal needs no other node at all.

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
use kv_proto::auth::{AuthCommand, AuthError, ROOT, Secret};
use kv_proto::certificates::IssuedCertificate;
use kv_proto::keyring::{Keyring, KeyringCommand, Stage};
use kv_proto::{Caller, ClusterCommand, Member, Rpc, RpcReply};
use kv_store::{Auth, SharedAuth};
use log::{debug, info, warn};
use raft_net_tcp::Security;
use wire_tls::{ServerTls, Step};

use super::enrol::{self, Failure, GREETING, Holder};
use super::files::{Facts, Files, has_credentials};
use super::saved::{Saved, keyring_file};
use super::{expiry, issue, join_token, reset};
use crate::cluster::node_calls::NodeCalls;
use crate::config::{Automatic, ClientPortTls, Settings, is_anywhere};
use crate::system::random_key;

/// The pause between two looks at the keyring, and the one while a founder waits for its cluster.
const PAUSE: Duration = Duration::from_millis(200);
const FOUNDING_PAUSE: Duration = Duration::from_millis(10);

/// The longest time between two rounds. The members' addresses change without the keyring.
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// How long a start waits for the founding. Without a leader by then, the log says why.
const FOUNDING_TIMEOUT: Duration = Duration::from_mins(1);

/// How long rounds must fail before a warning, and the time between two warnings.
const WARNING_PAUSE: Duration = Duration::from_secs(30);

/// The maximum number of certificates that wait to be recorded.
const MAX_UNRECORDED: usize = 1024;

/// The maximum number of the machine's addresses in a certificate. Some have thousands.
const MAX_ADDRESSES: usize = 32;

#[derive(Debug)]
pub(crate) struct Agent {
    node_id: u64,
    data_dir: PathBuf,
    step: Step,
    founds: bool,
    /// The hosts that follow from the flags.
    hosts: BTreeSet<String>,
    /// Clients may use any address of this machine.
    listens_everywhere: bool,
    /// The certificates that clients have presented, and the cluster has no record of.
    unrecorded: (Sender<IssuedCertificate>, Receiver<IssuedCertificate>),
    saved: Saved,
    facts: Facts,
    files: Files,
    /// The users of the files.
    ports: Vec<ServerTls>,
    /// The TLS for nodes that have no certificate yet.
    enrolment_tls: ServerTls,
    /// The network is started before the node, and the node owns the network.
    node: Arc<OnceLock<Weak<Node>>>,
}

/// A handle to the thread, which ends when this is dropped.
#[derive(Debug)]
pub(crate) struct AgentThread {
    _until_dropped: Sender<()>,
}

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
        // A damaged state does not show them, but root's credentials do.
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
        let Some(Automatic { founds, hosts, enrolment_tls }) = settings.tls.automatic()? else {
            return Ok(None);
        };
        let binds = settings.client_ports();
        let addresses = binds.map(|it| Address::from(*it)).chain([settings.client_address.clone()]);
        let hosts: BTreeSet<_> = (addresses.filter_map(|it| host_of(&it)))
            .chain(["localhost", "127.0.0.1", "::1"].map(String::from))
            .chain(Some(platform::host_name()).filter(|name| name.is_ascii() && !name.is_empty()))
            .chain(hosts.iter().cloned())
            .collect();
        let peers = settings.tls.peers.iter().map(|it| it.server().clone());
        let mut agent = Self {
            node_id: settings.node_id,
            data_dir: settings.data_dir.clone(),
            step: settings.tls.step,
            founds: *founds,
            saved: Saved::read(&settings.data_dir)?,
            facts: Facts::default(),
            hosts,
            listens_everywhere: settings.client_ports().any(|it| it.ip().is_unspecified()),
            unrecorded: bounded(MAX_UNRECORDED),
            files: Files::new(&settings.data_dir),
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

    /// Adds the client port to the users of the files.
    pub(crate) fn manage(&mut self, port: &mut ClientPortTls) {
        self.ports.push(port.server.clone());
        port.unrecorded = Some(self.unrecorded.0.clone());
    }

    /// Lets the Raft port serve nodes that bring a join token.
    pub(crate) fn enrolling(&self, security: Security) -> Security {
        let (node, tls) = (Arc::clone(&self.node), self.enrolment_tls.clone());
        security.diverting([GREETING[0], GREETING[1]], move |socket| {
            // If the node is not running yet, the caller tries again.
            if let Some(node) = node.get().and_then(Weak::upgrade) {
                node.enrol(socket, &tls);
            }
        })
    }

    /// Starts the thread. A node that founds a cluster returns when root's credentials work.
    pub(crate) fn start(
        self,
        calls: NodeCalls,
        events: &handoff::Sender<Event>,
        auth: SharedAuth,
    ) -> io::Result<AgentThread> {
        let node = Arc::new(Node { calls, events: events.clone(), auth });
        self.node.get_or_init(|| Arc::downgrade(&node));
        let ((until_dropped, stop), (founding, founded)) = (bounded(0), bounded::<()>(0));
        let founding = self.founds.then_some(founding);
        // The thread is not joined, because a stop must not wait for a response.
        let run = move || self.run(&node, &stop, founding);
        thread::Builder::new().name("certificates".into()).spawn(run)?;
        // The sender is dropped when there is nothing to wait for.
        let _ = founded.recv_timeout(FOUNDING_TIMEOUT);
        Ok(AgentThread { _until_dropped: until_dropped })
    }

    fn run(mut self, node: &Node, stop: &Receiver<()>, mut founding: Option<Sender<()>>) {
        // The state that the last round has completely dealt with, and when.
        let mut done: Option<(Arc<Auth>, Instant)> = None;
        let (mut warn_at, mut was_open) = (Instant::now() + WARNING_PAUSE, false);
        let mut warnings = expiry::Warnings::default();
        loop {
            let is_current = |(auth, at): &(Arc<Auth>, Instant)| {
                Arc::ptr_eq(auth, &node.auth.get()) && at.elapsed() < MAX_PAUSE
            };
            if !done.as_ref().is_some_and(is_current) {
                match self.round(node) {
                    Ok(auth) => {
                        warn_at = Instant::now() + WARNING_PAUSE;
                        founding.take_if(|_| self.saved.is_founded() && auth.token_key().is_some());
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
            let pause = if founding.is_some() { FOUNDING_PAUSE } else { PAUSE };
            if stop.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
    }

    /// Returns whether the client port serves anyone, and says so when that begins.
    fn warn_if_open(&self, auth: &Auth, was_open: bool) -> bool {
        let is_open = self.step == Step::Require && self.saved.is_founded() && !auth.is_enabled();
        if is_open && !was_open {
            warn!(
                "authentication is disabled, so any client has full access: 'kv-cli auth enable'"
            );
        }
        is_open
    }

    /// Returns the state that it has dealt with.
    fn round(&mut self, node: &Node) -> Result<Arc<Auth>, String> {
        // First, because an expired certificate may be the reason why the rest fails.
        self.update_files()?;
        let (auth, members) = (node.read()?, node.members()?);
        let keyring = auth.keyring();
        // Before the keyring is saved, which fails on a full disk.
        self.facts = self.facts(&auth, &members);
        // A keyring from before a restore is not replaced by an empty one: it founds the cluster.
        if !keyring.authorities.is_empty() || !self.saved.is_founded() {
            let own = self.saved.own.clone().filter(|_| keyring.authorities.is_empty());
            let knows_everyone = members.iter().all(|it| keyring.provisional.contains_key(&it.id));
            let saved = Saved { keyring: keyring.clone(), own, knows_everyone };
            if saved != self.saved {
                saved.write(&self.data_dir)?;
                if keyring.authority_ids() != self.saved.keyring.authority_ids() {
                    info!("certificate authorities: {}", keyring.authority_ids().join(", "));
                }
                self.saved = saved;
            }
        }
        self.update_files()?;
        if let Some(command) = self.due_command(keyring, &members)? {
            node.propose(command).map_err(|why| why.to_string())?;
        } else if let Some(command) = auth.restoration_of_root() {
            warn!("root or its role was removed: restoring the user root, without a password");
            node.change_auth(command).map_err(|why| why.to_string())?;
        } else if let Some(command) = reset::next_step(&self.data_dir, keyring) {
            node.propose(command).map_err(|why| why.to_string())?;
        } else {
            self.record_presented(node);
        }
        Ok(auth)
    }

    /// Records certificates that an earlier release has issued, so that they too are listed.
    fn record_presented(&self, node: &Node) {
        let all: Vec<_> = self.unrecorded.1.try_iter().collect();
        let mut new = all.into_iter().filter(|it| !node.auth.get().has_record_of(it.id.serial));
        // It fails while such a release is a member. The client's next connection tries again.
        if let Err(why) = new.try_for_each(|it| node.propose(KeyringCommand::Record(it))) {
            debug!("cannot record a certificate: {why}");
        }
    }

    /// Returns the hosts that this node knows without the others.
    fn own_hosts(&self) -> impl Iterator<Item = String> {
        let interfaces = self.listens_everywhere.then(if_addrs::get_if_addrs);
        let interfaces = interfaces.into_iter().flatten().flatten();
        let usable = interfaces.filter(|it| it.is_oper_up() && !it.is_link_local());
        self.hosts.iter().cloned().chain(usable.take(MAX_ADDRESSES).map(|it| it.ip().to_string()))
    }

    fn facts(&self, auth: &Auth, members: &[Member]) -> Facts {
        let address = |it: &Member| it.client_address.as_ref()?.parse::<Address>().ok();
        // A node that listens everywhere learns its address from the others.
        let own = members.iter().filter(|it| it.id == self.node_id).filter_map(address);
        let reachable = |it: Address| match host_of(&it) {
            Some(_) => it.to_string(),
            None => format!("localhost:{}", it.port()),
        };
        Facts {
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

    /// Returns what this node has to contribute to the stage of a keyring that it follows.
    fn due_command(
        &self,
        keyring: &Keyring,
        members: &[Member],
    ) -> Result<Option<KeyringCommand>, String> {
        let (node, epoch) = (self.node_id, keyring.epoch);
        let Some(signer) = self.saved.signer() else { return Ok(None) };
        let found = |enables_auth| -> Result<_, String> {
            // Nobody learns this password. Without one, root could never be given another.
            let password = random_key().map_err(|why| why.to_string())?;
            let root_hash = hash(&password).map_err(|why| why.to_string())?;
            Ok(KeyringCommand::Found { authority: signer.clone().into(), root_hash, enables_auth })
        };
        if keyring.authorities.is_empty() {
            if self.founds || self.saved.is_founded() {
                return found(true).map(Some);
            }
            if keyring.provisional.get(&node) != Some(&signer.nodes.0) {
                let certificate = signer.nodes.0.clone();
                return Ok(Some(KeyringCommand::Publish { node, certificate }));
            }
        }
        let have_all_confirmed = members.iter().all(|it| keyring.confirmed.contains(&it.id));
        Ok(Some(match keyring.stage {
            Stage::Unused => return Ok(None),
            Stage::Collected if self.step == Step::Accept => return Ok(None),
            Stage::Requested => {
                KeyringCommand::Provide { epoch, authority: issue::authority(issue::now())?.into() }
            }
            _ if !keyring.confirmed.contains(&node) => KeyringCommand::Confirm { node, epoch },
            _ if !have_all_confirmed => return Ok(None),
            // Clients of a running cluster have no credentials yet.
            Stage::Collected => found(false)?,
            Stage::Collecting | Stage::Trusting | Stage::Issuing => {
                KeyringCommand::Advance { epoch }
            }
            // The next step is the operator's.
            _ => return Ok(None),
        }))
    }
}

impl Node {
    /// Returns the users and the keyring, once this node has caught up with the leader.
    fn read(&self) -> Result<Arc<Auth>, String> {
        let (sender, auth) = bounded(1);
        inspect(Caller::Local, &self.events, true, self.calls.timeout, move |node| {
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
        let (command, mut bytes) = (ClusterCommand::Auth(command), Vec::new());
        command.encode(&mut bytes).map_err(ConnectionError::Refused)?;
        self.calls.call(&Rpc::Write(&bytes), self.calls.timeout).map(drop)
    }

    /// Serves a node that brings a join token.
    fn enrol(&self, socket: Arc<TcpStream>, tls: &ServerTls) {
        let auth = self.auth.get();
        let (Ok(caller), Some(signer)) = (socket.peer_addr(), auth.keyring().signer_of_nodes())
        else {
            return;
        };
        let admit = |secret: &Secret, holder| {
            let admitted = self.admit(secret, holder);
            admitted.inspect(|_| info!("the node at {} has used a join token", caller.ip()))
        };
        // Anyone can cause this, and the other side reports it too.
        if let Err(why) = enrol::serve(socket, tls, &signer.nodes.0, admit) {
            debug!("{caller} did not present a join token: {why}");
        }
    }

    fn admit(&self, secret: &Secret, holder: Holder) -> Result<Keyring, Failure> {
        let (hash, invalid) = (join_token::hash(secret), AuthError::InvalidJoinToken);
        // Checked here first, so that a guess costs no log entry.
        let token = self.read().map_err(Failure::Temporary)?.keyring().join_token(&hash);
        if token.is_none_or(|token| token.expires_at <= issue::now()) {
            return Err(Failure::Final(invalid.to_string()));
        }
        let proposed = self.propose(KeyringCommand::UseJoinToken { hash, holder });
        // The state tells whether the token is this holder's, also if the response was lost.
        let keyring = self.read().map_err(Failure::Temporary)?.keyring().clone();
        match keyring.after(&KeyringCommand::UseJoinToken { hash, holder }) {
            Ok(after) if after == keyring => Ok(keyring),
            Ok(_) => Err(Failure::Temporary(
                proposed.err().map_or_else(String::new, |it| it.to_string()),
            )),
            Err(_) => Err(Failure::Final(invalid.to_string())),
        }
    }
}

/// Returns the host of an address as a certificate names it, unless it stands for all interfaces.
fn host_of(address: &Address) -> Option<String> {
    let bare = address.host().trim_start_matches('[').split([']', '%']).next();
    bare.filter(|_| !is_anywhere(address)).map(str::to_owned)
}
