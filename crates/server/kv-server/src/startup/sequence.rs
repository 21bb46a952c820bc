//! [`prepare_start`]: determines which cluster a node belongs to, and as which member.
//!
//! The sequence is a loop. It inspects the data directory and the other nodes, lets
//! [`raft_lifecycle::decide`] choose a [`Plan`], and executes the plan. A plan that does not start
//! the node leads to the next decision.

use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fs, io, thread};

use kv_data_dir::Unfinished;
use kv_node::members::Members;
use log::warn;
use raft_driver::Problem;
use raft_driver::lifecycle::{Inquirer, Markers, Rejoin};
use raft_lifecycle::{Contents, Decision, Intent, Marks, Place, Plan, Reason};
use raft_storage::{FileDisk, META_FILE};

use super::join::{self, JoinOutcome};
use super::peer_names::PeerNames;
use super::successor::Successor;
use super::superseded::{self, OldData, is_of_client};
use super::suspension::{explain_conflict, explain_recovery};
use super::takeover::{self, TakeoverOutcome};
use super::waiting::{Waiting, explain};
use super::{EarlyPorts, LocalOnly, StartError, force_flag, placement, rejoin, restored_alone};
use crate::config::{
    NodeOptions, RecoverOptions, RevisionOptions, Settings, SettingsError, address_to_bind,
};
use crate::offline::recover;
use crate::output::halt::{Halt, restart};
use crate::output::service_manager;
use crate::{new_cluster, secure};

/// How long the address of a probe port may take to resolve.
const LOOK_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause between two reports of a node into whose directory files were copied.
const COPY_PAUSE: Duration = Duration::from_millis(200);

/// A node that knows its cluster and its id, with the ports that it has opened so far.
#[derive(Debug)]
pub struct PreparedStart {
    /// The node's id and members in these settings may differ from those of its flags.
    pub settings: Settings,
    pub(crate) early_ports: EarlyPorts,
    pub(crate) raft_port: RaftPort,
}

/// The Raft port of a node that has no network yet.
#[derive(Debug)]
pub(crate) struct RaftPort {
    pub(crate) listener: TcpListener,
    /// Asks other nodes about their clusters, and responds to their inquiries.
    pub(crate) inquirer: Inquirer,
}

impl RaftPort {
    pub(crate) fn open(settings: &Settings) -> Result<Self, StartError> {
        let address = settings.raft_bind;
        let in_use = |source| raft_net_tcp::StartError::Listen { address, source };
        Self::on(TcpListener::bind(address).map_err(in_use)?, settings)
    }

    pub(super) fn on(listener: TcpListener, settings: &Settings) -> Result<Self, StartError> {
        let security = settings.tls.security();
        let heartbeat_interval = settings.timing.heartbeat_interval;
        let inquirer = Inquirer::start(Some(&listener), &security, heartbeat_interval)?;
        Ok(Self { listener, inquirer })
    }
}

/// Returns when the node may open its log, or create one.
///
/// The node may wait for its peers or for the operator without a time limit, and says why. It may
/// also restart the process, so the process must run nothing but this node.
///
/// # Errors
///
/// If the flags contradict each other, a port is taken, the data directory must not be used, or
/// the cluster rejects the node.
pub fn prepare_start(mut options: NodeOptions) -> Result<PreparedStart, StartError> {
    check_variables(&options)?;

    // Liveness probes must succeed during every wait that follows.
    let early_ports = EarlyPorts::open(&probe_addresses(&options))?;
    let mut waiting = Waiting::new(&early_ports);

    // etcd's files stay in place until a majority has their data, even across restarts.
    let dir = &options.member.data_dir;
    if options.etcd.etcd_layout && takeover::layout::has_etcd_data(dir) {
        service_manager::extend_start("reading etcd's files")?;
    }

    // Both steps may change the files from which the settings are derived.
    takeover::layout::prepare(dir, options.etcd, options.etcd_wal_dir.as_deref())?;
    let bootstraps_secure = secure::prepare(&mut options, &mut |why| waiting.because(why, None))?;

    let mut settings = placement::settings(&options, &mut waiting)?;
    settings.halt = Halt::restarting();
    check_peer_certificate(&settings)?;
    let address_in_flags = settings.own_address();

    let sequence = Sequence {
        markers: Markers::new(&settings.data_dir),
        intent: settings.intent(),
        settings,
        early_ports: &early_ports,
        waiting,
        peer_names: PeerNames::default(),
        bootstraps_secure,
        began_at: SystemTime::now(),
        suspension: None,
    };
    let (settings, raft_port) = sequence.run()?;

    let mut waiting = Waiting::new(&early_ports);
    let raft_port = restored_alone::check(&settings, &address_in_flags, raft_port, &mut waiting)?;
    Ok(PreparedStart { settings, early_ports, raft_port })
}

/// Returns the settings with which the node would start, without waiting or changing anything.
///
/// # Errors
///
/// If the options alone, or together with the data directory, would stop a start.
pub fn check_start(options: &NodeOptions) -> Result<Settings, StartError> {
    check_variables(options)?;

    let mut options = options.clone();
    secure::follow_keyring(&mut options)?;
    let settings = placement::preview(&options)?;
    check_peer_certificate(&settings)?;
    if takeover::is_due(&settings) && !settings.data_dir.join(META_FILE).exists() {
        takeover::check_api_v2(&settings)?;
    }

    let would_bootstrap = !has_data(&settings.data_dir) && settings.contacts.is_empty();
    match settings.root_password_variable {
        Some(variable) if would_bootstrap && !options.tls.is_secure() => {
            Err(variable.rejection().into())
        }
        _ => Ok(settings),
    }
}

fn has_data(dir: &Path) -> bool {
    dir.join(META_FILE).exists() || takeover::layout::has_etcd_data(dir)
}

/// Rejects a new node that the other members would take for a client, before it claims a seat.
fn check_peer_certificate(settings: &Settings) -> Result<(), StartError> {
    let is_alone = settings.contacts.is_empty() && settings.members.iter().count() == 1;
    if is_alone || has_data(&settings.data_dir) {
        return Ok(());
    }

    let checked = settings.tls.check_new_member(&settings.own_address());
    checked.map_err(|why| StartError::Flags(SettingsError(why)))
}

/// Rejects a new node whose operator has misspelled a protection. One with data has run without it
/// before, and only gets the warning.
fn check_variables(options: &NodeOptions) -> Result<(), StartError> {
    let dir = &options.member.data_dir;
    match &options.misspelled_protection {
        Some(misspelling) if !has_data(dir) => Err(StartError::Flags(SettingsError(format!(
            "{misspelling} A new node does not start without that protection: correct or remove \
             the variable"
        )))),
        _ => Ok(()),
    }
}

/// Resolves `--metrics-bind`. An address that fails is reported later, with the other flags.
fn probe_addresses(options: &NodeOptions) -> Vec<SocketAddr> {
    options
        .metrics_bind
        .iter()
        .filter_map(|address| addresses::resolve(&address.to_string(), LOOK_UP_TIMEOUT).ok())
        .map(|resolved| address_to_bind(&resolved))
        .collect()
}

struct Sequence<'a> {
    settings: Settings,
    /// What the flags say about the node's id and cluster.
    intent: Intent,
    markers: Markers,
    early_ports: &'a EarlyPorts,
    waiting: Waiting<'a>,
    peer_names: PeerNames,
    /// If its directory is empty, the node would bootstrap a secure cluster.
    bootstraps_secure: bool,
    began_at: SystemTime,
    /// The message of a suspended node. It is kept, because it takes a read of the log.
    suspension: Option<String>,
}

/// Whether the reason for a wait can go away without the operator.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Obstacle {
    Temporary,
    Permanent,
}

impl Sequence<'_> {
    /// Executes plans until one lets the node start.
    fn run(mut self) -> Result<(Settings, RaftPort), StartError> {
        let mut contents = self.inspect()?;
        let mut port = self.open_raft_port()?;
        if contents == Contents::Empty {
            self.check_client_ports()?;
        }

        loop {
            self.check_unchanged(contents, &mut port)?;
            self.check_no_new_etcd_files(contents)?;

            let Decision { mut plan, claims, .. } =
                self.decide(&mut port, &self.intent, contents)?;

            // An attempt to join may show that the node is or was a member, and needs another plan.
            if let Plan::Join(contact) = &plan {
                plan = match join::join(&self.settings, contact.as_deref(), &claims)? {
                    JoinOutcome::Added(id, members) => {
                        self.settings.place(id, members);
                        break;
                    }
                    JoinOutcome::Member(intent) => self.decide(&mut port, &intent, contents)?.plan,
                    JoinOutcome::Removed(peer) => Plan::Wait(Reason::NoMember { peer }),
                    JoinOutcome::NotYet(why) => {
                        let why = format!("waiting to join the cluster: {why}");
                        self.waiting.because(&why, Some(&self.settings));
                        continue;
                    }
                };
            }

            #[deny(clippy::wildcard_enum_match_arm, reason = "a new plan must not start the node")]
            match plan {
                Plan::Resume => break,
                Plan::ResumeDespiteFlag => {
                    force_flag::warn_of_leftover(&self.settings.data_dir);
                    break;
                }
                Plan::Found(place) => {
                    self.check_root_password(&place)?;
                    self.record_place(&place, None)?;
                    break;
                }
                // The cluster has a member for this node already, which has never started.
                Plan::Enter(place) => {
                    self.record_place(&place, Some(place.id.get()))?;
                    self.settings.move_to(&place)?;
                    break;
                }
                Plan::Rejoin(place, witnesses) => {
                    // A rejoin starts a network of its own, which needs the port.
                    drop(port);
                    let outcome = rejoin::run(&self.settings, place, witnesses);
                    port = self.open_raft_port()?;

                    match outcome {
                        Ok(settings) => {
                            self.settings = settings;
                            break;
                        }
                        Err(error) if self.settings.rejoins || !error.is_temporary() => {
                            return Err(error);
                        }
                        Err(error) => {
                            self.waiting.because(&error.to_string(), Some(&self.settings));
                        }
                    }
                }
                Plan::TakeOver => {
                    // A takeover listens on the port itself, to exchange offers.
                    drop(port);
                    let outcome = takeover::run(&mut self.settings, &mut self.waiting)?;
                    port = self.open_raft_port()?;
                    if outcome == TakeoverOutcome::Ready {
                        break;
                    }

                    self.intent = self.settings.intent_as_member();
                    contents = self.markers.contents(|_| true)?;
                }
                Plan::Recover => {
                    self.recover()?;
                    break;
                }
                Plan::Discard => {
                    superseded::clear(&self.settings, &self.intent, OldData::Discard)?;
                    contents = self.inspect()?;
                }
                Plan::SetAside => {
                    superseded::clear(&self.settings, &self.intent, OldData::SetAside)?;
                    contents = self.inspect()?;
                }
                Plan::Forget => self.markers.forget_cluster()?,
                Plan::Join(_) | Plan::Wait(Reason::Asking) => {}
                Plan::Wait(reason) => self.wait(&reason, Obstacle::Temporary, contents)?,
                Plan::Reject(reason) => self.wait(&reason, Obstacle::Permanent, contents)?,
            }
        }

        if contents == Contents::Empty {
            LocalOnly::mark(&self.settings)?;
        }
        self.markers.remove_former_members()?;
        force_flag::record(&self.settings);
        Ok((self.settings, port))
    }

    fn open_raft_port(&self) -> Result<RaftPort, StartError> {
        let mut port = RaftPort::open(&self.settings)?;
        port.inquirer.has_new_authority = self.bootstraps_secure;
        Ok(port)
    }

    /// Classifies what the data directory holds.
    fn inspect(&mut self) -> Result<Contents, StartError> {
        let settings = &self.settings;
        let dir = &settings.data_dir;

        // An interrupted recovery or restore counts as a log. Loading the directory reports the
        // interruption, unless the node finishes the recovery itself.
        let unfinished = kv_data_dir::unfinished(dir);
        if let Some(procedure @ (Unfinished::Recovery | Unfinished::Restore)) = unfinished {
            return Ok(Contents::Log { has_peers: procedure == Unfinished::Recovery });
        }

        self.intent.previous_start = force_flag::previous_start(dir);
        self.suspension = Successor::find(settings)?.map(|it| explain_recovery(&it, dir));
        if self.suspension.is_some() {
            return Ok(Contents::SupersededByRecovery);
        }

        Ok(match self.markers.contents(|command| is_of_client(command, settings))? {
            Contents::Log { has_peers } => {
                let has_peers = has_peers
                    || settings.members.iter().count() > 1
                    || (self.intent.recovers && new_cluster::recover::has_announced_member(dir));
                Contents::Log { has_peers }
            }
            contents @ Contents::Superseded { has_client_data: true } => {
                self.suspension = Some(explain_conflict(dir)?);
                contents
            }
            Contents::Empty if takeover::is_due(settings) => Contents::Convertible,
            Contents::Empty
                if settings.state_file().exists() && unfinished == Some(Unfinished::Rejoin) =>
            {
                return Err(format!(
                    "{} has a state, and the file 'rejoining' of an interrupted rejoin: empty it \
                     before you copy a node's files there",
                    dir.display()
                )
                .into());
            }
            Contents::Empty if settings.state_file().exists() => {
                return Err(StartError::LogMissing { file: settings.state_file() });
            }
            contents => contents,
        })
    }

    /// Asks the other nodes, and chooses a plan. The evidence is stored before the plan is used.
    fn decide(
        &self,
        port: &mut RaftPort,
        intent: &Intent,
        contents: Contents,
    ) -> Result<Decision, StartError> {
        // A client's permission is not stored, so it cannot outlast the moment that it was meant
        // for.
        let mut marks = self.markers.evidence(intent)?;
        marks.may_bootstrap |= self.early_ports.take_permission();

        let decision = port.inquirer.decide(intent, contents, &marks);
        self.markers.store_evidence(&marks, &decision)?;
        Ok(decision)
    }

    /// Fails if a cluster would be created without the authentication that its operator expects.
    fn check_root_password(&self, place: &Place) -> Result<(), StartError> {
        let settings = &self.settings;
        // A late initial member learns the timeline from the cluster, which exists already.
        let creates_cluster = place.marks.timeline.is_none();
        let is_checked = creates_cluster && !settings.is_secure();

        match settings.root_password_variable {
            Some(variable) if is_checked => Err(variable.rejection().into()),
            _ => Ok(()),
        }
    }

    /// Stores the place of a node that has never voted in that cluster. `joined_as` is `None` for
    /// an initial member, which learns the members from its flags instead of the log.
    fn record_place(&self, place: &Place, joined_as: Option<u64>) -> Result<(), StartError> {
        // An interrupted rejoin concerned a cluster that has been replaced since.
        Rejoin::abandon(&self.settings.data_dir)?;

        self.markers.set_joined(joined_as)?;
        self.markers.store(&place.marks)?;
        Ok(())
    }

    /// Reports why the node waits. With `--rejoin`, a long wait becomes an error.
    fn wait(
        &mut self,
        reason: &Reason,
        obstacle: Obstacle,
        contents: Contents,
    ) -> Result<(), StartError> {
        let why = self.suspension.clone().unwrap_or_else(|| {
            let peers = self.settings.members.others(self.settings.node_id);
            let unresolved = self.peer_names.unresolved(peers.map(|(_, address)| address));
            explain(reason, &unresolved, &self.settings)
        });

        // An operator who has typed --rejoin is waiting for the outcome.
        if self.settings.rejoins && contents == Contents::Empty {
            let is_late = self.waiting.elapsed() >= rejoin::response_timeout(&self.settings);
            if is_late || (obstacle == Obstacle::Permanent && self.waiting.is_long()) {
                return Err(StartError::CannotRejoin(reason.clone()));
            }
        }

        // The permission would outlast the claim, and let a restart during an outage bootstrap.
        if matches!(reason, Reason::Claimed { .. }) {
            self.markers.set_may_bootstrap(false)?;
        }
        self.markers.note_waiting(reason);
        self.waiting.because(&why, Some(&self.settings));
        Ok(())
    }

    /// Restarts the process if a volume was mounted meanwhile, or the operator has ended a
    /// suspension, because the settings depend on the log. Never returns if files were copied in.
    fn check_unchanged(&mut self, contents: Contents, port: &mut RaftPort) -> io::Result<()> {
        let was_superseded =
            matches!(contents, Contents::Superseded { .. } | Contents::SupersededByRecovery);
        let has_changed =
            self.markers.has_usable_log() || self.markers.is_superseded() != was_superseded;
        if matches!(contents, Contents::Log { .. }) || !has_changed {
            return Ok(());
        }

        // A mount or a rename is atomic, and leaves the change times of the files alone.
        let dir = &self.settings.data_dir;
        if was_superseded || is_unchanged_since(&dir.join(META_FILE), self.began_at) {
            warn!("{} has changed: restarting", dir.display());
            return Err(restart());
        }

        // A copy is not atomic, and only the operator knows when it is complete.
        let why = format!(
            "files were copied into {}, and may be incomplete: restart this node afterwards",
            dir.display()
        );
        loop {
            // This tells empty nodes that this one has data.
            port.inquirer.decide(
                &self.intent,
                Contents::Log { has_peers: true },
                &Marks::default(),
            );
            thread::sleep(COPY_PAUSE);
            self.waiting.because(&why, Some(&self.settings));
        }
    }

    /// Fails if etcd's files have appeared in a directory that was empty.
    fn check_no_new_etcd_files(&self, contents: Contents) -> Result<(), StartError> {
        // After a takeover, the node counts as added, and etcd's files are its own.
        if contents == Contents::Empty && !self.intent.is_added && takeover::is_due(&self.settings)
        {
            let dir = self.settings.data_dir.display();
            return Err(format!("etcd's files have appeared in {dir}: start again").into());
        }
        Ok(())
    }

    /// Makes this node the only member of a new cluster, as etcd's `--force-new-cluster` does.
    fn recover(&mut self) -> Result<(), StartError> {
        let data_dir = self.settings.data_dir.clone();
        let revision = RevisionOptions { bump_revision: None };
        let options = RecoverOptions { data_dir, yes: true, skip_damaged: false, revision };
        recover::run(&options, &mut io::empty(), &mut io::stderr())
            .map_err(|why| format!("--force-new-cluster: {why}"))?;

        // The recovery has given the log a new cluster id.
        let identity = raft_storage::identity(&FileDisk::existing(&options.data_dir)?)?;
        if let Some(identity) = identity {
            let id = identity.node_id.get();
            let members = Members::single(id, self.settings.own_address());
            self.settings.place(id, members.with_cluster_id(identity.cluster_id));
        }
        Ok(())
    }

    /// Fails early if a client port is in use. A member that the cluster has recorded, and that
    /// cannot start, would have to be removed by hand.
    fn check_client_ports(&self) -> Result<(), StartError> {
        self.settings.client_ports().try_for_each(|address| {
            let taken = |cause| StartError::ClientPort { address: address.to_string(), cause };
            TcpListener::bind(address).map(drop).map_err(taken)
        })
    }
}

/// Returns true if `file` exists, and its inode was last changed before `time`.
fn is_unchanged_since(file: &Path, time: SystemTime) -> bool {
    let Ok(metadata) = fs::metadata(file) else { return false };
    let seconds = metadata.ctime().unsigned_abs();
    let nanos = metadata.ctime_nsec().try_into().unwrap_or(0);
    UNIX_EPOCH + Duration::new(seconds, nanos) < time
}

/// Replaces the process with a new run of itself if its data directory has just been superseded.
/// That run decides whether the node can rejoin. Returns only if there is no new run.
pub(crate) fn restart_if_superseded(dir: &Path, problem: &Problem) {
    if !Markers::new(dir).is_superseded() {
        return;
    }

    if matches!(problem, Problem::SupersededByRecovery { .. }) {
        warn!("{problem}: restarting");
    } else {
        warn!(
            "another cluster knows this node with a different data directory than {}: restarting",
            dir.display()
        );
    }
    let error = restart();
    warn!("cannot restart: {error}");
}
