//! [`arrive`]: inspects the data directory and the other nodes, lets [`raft_lifecycle::decide`]
//! choose a plan, and executes it. A plan that does not start the node leads to the next decision.

use std::net::TcpListener;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fs, io, thread};

use kv_node::members::Members;
use log::warn;
use raft_lifecycle::{Caller, Contents, Decision, Intent, Marks, Place, Plan, Reason};
use raft_node::life_cycle::{Inquirer, Markers};
use raft_node::{Problem, Rejoin};
use raft_storage::{FileDisk, META_FILE};

use super::join::{self, Joined};
use super::successor::Successor;
use super::twin::{self, is_of_client};
use super::waiting::{Waiting, explain, explain_recovery};
use super::{Lobby, StartError, forced, placement, rejoin, restored_alone, takeover};
use crate::config::{NodeOptions, RecoverOptions, RevisionOptions, Settings};
use crate::data_dir::{self, Unfinished};
use crate::offline::{new_cluster, recover};
use crate::output::halt::{Halt, restart};
use crate::secure;

/// How long the address of a probe port may take to resolve.
const LOOK_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause between two reports of a node into whose directory files were copied.
const COPY_PAUSE: Duration = Duration::from_millis(200);

/// A node that has its place in a cluster, and the ports that it has opened so far.
#[derive(Debug)]
pub struct Arrived {
    /// The settings of the node in that place.
    pub settings: Settings,
    pub(crate) lobby: Lobby,
    pub(crate) raft_port: RaftPort,
}

/// The Raft port of a node that has no network yet.
#[derive(Debug)]
pub(crate) struct RaftPort {
    pub(crate) listener: TcpListener,
    pub(crate) inquirer: Inquirer,
}

impl RaftPort {
    pub(crate) fn open(settings: &Settings) -> Result<Self, StartError> {
        let address = settings.raft_bind;
        let in_use = |source| raft_net_tcp::StartError::Listen { address, source };
        let listener = TcpListener::bind(address).map_err(in_use)?;
        let (security, timing) = (settings.tls.security(), &settings.timing);
        let inquirer = Inquirer::start(Some(&listener), &security, timing.heartbeat_interval)?;
        Ok(Self { listener, inquirer })
    }
}

/// Returns when the node may open its log, or create one. It may wait for other nodes or for the
/// operator without a time limit, and says why. The process must be this node alone.
///
/// # Errors
///
/// If the flags contradict each other, a port is taken, the data directory must not be used, or
/// the cluster rejects the node.
pub fn arrive(mut options: NodeOptions) -> Result<Arrived, StartError> {
    // An address that cannot be resolved is reported with the other flags.
    let resolve = |it| addresses::resolve(&format!("{it}"), LOOK_UP_TIMEOUT).ok().map(|it| it[0]);
    let lobby = Lobby::open(&options.metrics_bind.iter().filter_map(resolve).collect::<Vec<_>>())?;
    let mut waiting = Waiting::new(&lobby);
    takeover::layout::prepare(&options.member.data_dir, options.etcd)?;
    let founds_secure = secure::prepare(&mut options, &mut |why| waiting.because(why, None))?;
    let mut settings = placement::settings(&options, &mut waiting)?;
    settings.halt = Halt::restarting();
    let markers = Markers::new(&settings.data_dir);
    let start = Start {
        intent: settings.intent(),
        settings,
        markers,
        waiting,
        began_at: SystemTime::now(),
        successor: None,
    };
    let (settings, raft_port) = start.run(founds_secure)?;
    restored_alone::check(&settings)?;
    Ok(Arrived { settings, lobby, raft_port })
}

struct Start<'a> {
    settings: Settings,
    intent: Intent,
    markers: Markers,
    waiting: Waiting<'a>,
    began_at: SystemTime,
    /// Set while a recovery suspends the node.
    successor: Option<Successor>,
}

impl Start<'_> {
    fn run(mut self, founds_secure: bool) -> Result<(Settings, RaftPort), StartError> {
        let mut contents = self.inspect()?;
        let secure_caller = match contents {
            Contents::Empty if founds_secure => secure::await_member(&self.settings)?,
            _ => None,
        };
        let mut port = RaftPort::open(&self.settings)?;
        if let Some(ip) = secure_caller {
            port.inquirer.note_caller(Caller::new(ip.to_string(), Some(self.intent.id), true));
        }
        if contents == Contents::Empty {
            self.check_client_ports()?;
        }
        loop {
            self.check_unchanged(contents, &mut port)?;
            // After a takeover, the node is added, and etcd's files are its own.
            if contents == Contents::Empty
                && !self.intent.is_added
                && takeover::is_due(&self.settings)
            {
                let dir = self.settings.data_dir.display();
                return Err(format!("etcd's files have appeared in {dir}: start again").into());
            }
            let Decision { mut plan, claims, .. } =
                self.decide(&mut port, &self.intent, contents)?;
            if let Plan::Join(contact) = &plan {
                plan = match join::join(&self.settings, contact.as_deref(), &claims)? {
                    Joined::Added(id, members) => {
                        self.settings.place(id, members);
                        break;
                    }
                    Joined::Member(intent) => self.decide(&mut port, &intent, contents)?.plan,
                    Joined::Removed(peer) => Plan::Wait(Reason::NoMember { peer }),
                    Joined::NotYet(why) => {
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
                    forced::warn_of_leftover(&self.settings.data_dir);
                    break;
                }
                Plan::Found(place) => break self.take(&place, false)?,
                Plan::Enter(place) => break self.take(&place, true)?,
                Plan::Rejoin(place, witnesses) => {
                    // The network that asks for the terms needs the port.
                    drop(port);
                    let outcome = rejoin::run(&self.settings, place, witnesses);
                    port = RaftPort::open(&self.settings)?;
                    match outcome {
                        Ok(settings) => break self.settings = settings,
                        Err(error) if self.settings.rejoins || !error.is_temporary() => {
                            return Err(error);
                        }
                        Err(error) => {
                            self.waiting.because(&error.to_string(), Some(&self.settings));
                        }
                    }
                }
                Plan::TakeOver => {
                    drop(port);
                    let is_placed = takeover::run(&mut self.settings, &mut self.waiting)?;
                    port = RaftPort::open(&self.settings)?;
                    if is_placed {
                        break;
                    }
                    self.intent = self.settings.intent_as_member();
                    contents = self.markers.contents(|_| true)?;
                }
                Plan::Recover => break self.recover()?,
                Plan::Discard | Plan::SetAside => {
                    twin::give_up(&self.settings, &self.intent, plan == Plan::SetAside)?;
                    contents = self.inspect()?;
                }
                Plan::Forget => self.markers.forget_cluster()?,
                Plan::Join(_) | Plan::Wait(Reason::Asking) => {}
                Plan::Wait(reason) => self.wait(&reason, false, contents)?,
                Plan::Reject(reason) => self.wait(&reason, true, contents)?,
            }
        }

        self.markers.remove_former_members()?;
        forced::record(&self.settings);
        Ok((self.settings, port))
    }

    fn inspect(&mut self) -> Result<Contents, StartError> {
        let (settings, dir) = (&self.settings, &self.settings.data_dir);
        // Opening the directory reports these two, unless the node finishes the recovery itself.
        let unfinished = data_dir::unfinished(dir);
        if let Some(procedure @ (Unfinished::Recovery | Unfinished::Restore)) = unfinished {
            return Ok(Contents::Log { has_peers: procedure == Unfinished::Recovery });
        }

        self.intent.previous_start = forced::previous_start(dir);
        self.successor = Successor::find(settings)?;
        if self.successor.is_some() {
            return Ok(Contents::SupersededByRecovery);
        }

        Ok(match self.markers.contents(|command| is_of_client(command, settings))? {
            Contents::Log { has_peers } => {
                let has_peers = has_peers
                    || settings.members.iter().count() > 1
                    || self.intent.recovers && new_cluster::recover::has_announced_member(dir);
                Contents::Log { has_peers }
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

    fn decide(
        &self,
        port: &mut RaftPort,
        intent: &Intent,
        contents: Contents,
    ) -> Result<Decision, StartError> {
        let marks = self.markers.evidence(intent)?;
        let decision = port.inquirer.decide(intent, contents, &marks);
        self.markers.store_evidence(&marks, &decision)?;
        Ok(decision)
    }

    /// Takes a place that needs no terms. `has_joined` says that the log will name the members.
    fn take(&mut self, place: &Place, has_joined: bool) -> Result<(), StartError> {
        // The cluster that it was rejoining has been replaced.
        Rejoin::abandon(&self.settings.data_dir)?;
        self.markers.set_joined(has_joined.then_some(place.id.get()))?;
        self.markers.store(&place.marks)?;
        if has_joined {
            self.settings.move_to(place)?;
        }
        Ok(())
    }

    fn wait(
        &mut self,
        reason: &Reason,
        is_final: bool,
        contents: Contents,
    ) -> Result<(), StartError> {
        let why = match &self.successor {
            Some(successor) => explain_recovery(successor, &self.settings),
            None => explain(reason, &self.settings),
        };

        // An operator who has typed --rejoin is waiting for the outcome.
        if self.settings.rejoins && contents == Contents::Empty {
            let is_late = self.waiting.elapsed() >= rejoin::answer_timeout(&self.settings);
            if is_late || is_final && self.waiting.is_long() {
                return Err(StartError::CannotRejoin(reason.clone()));
            }
        }
        self.markers.note_waiting(reason);
        self.waiting.because(&why, Some(&self.settings));
        Ok(())
    }

    /// Restarts if a volume was mounted meanwhile, or the operator has ended a suspension. The
    /// settings follow from the log.
    fn check_unchanged(&mut self, contents: Contents, port: &mut RaftPort) -> io::Result<()> {
        let was_superseded =
            matches!(contents, Contents::Superseded { .. } | Contents::SupersededByRecovery);
        let has_changed =
            self.markers.has_usable_log() || self.markers.is_superseded() != was_superseded;
        if matches!(contents, Contents::Log { .. }) || !has_changed {
            return Ok(());
        }
        let dir = &self.settings.data_dir;
        // A mount or a rename is atomic, and leaves the change times of the files alone.
        let is_old = |file: fs::Metadata| {
            let changed = Duration::new(
                file.ctime().unsigned_abs(),
                file.ctime_nsec().try_into().unwrap_or(0),
            );
            UNIX_EPOCH + changed < self.began_at
        };
        if was_superseded || fs::metadata(dir.join(META_FILE)).is_ok_and(is_old) {
            warn!("{} has changed: restarting", dir.display());
            return Err(restart());
        }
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

    /// Makes this node the only member of a new cluster, as etcd's `--force-new-cluster` does.
    fn recover(&mut self) -> Result<(), StartError> {
        let data_dir = self.settings.data_dir.clone();
        let revision = RevisionOptions { bump_revision: None };
        let options = RecoverOptions { data_dir, yes: true, skip_damaged: false, revision };
        recover::run(&options, &mut io::empty(), &mut io::stderr())
            .map_err(|why| format!("--force-new-cluster: {why}"))?;
        let identity = raft_storage::identity(&FileDisk::existing(&options.data_dir)?)?;
        if let Some(identity) = identity {
            let id = identity.node_id.get();
            let members = Members::single(id, self.settings.own_address());
            self.settings.place(id, members.with_cluster_id(identity.cluster_id));
        }
        Ok(())
    }

    /// A member that is recorded and cannot start would have to be removed by hand.
    fn check_client_ports(&self) -> Result<(), StartError> {
        self.settings.client_ports().try_for_each(|address| {
            let taken = |source| StartError::ClientPort { address: address.to_string(), source };
            TcpListener::bind(address).map(drop).map_err(taken)
        })
    }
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
            "this node was previously a member with a different data directory than {}: restarting",
            dir.display()
        );
    }
    let error = restart();
    warn!("cannot restart: {error}");
}
