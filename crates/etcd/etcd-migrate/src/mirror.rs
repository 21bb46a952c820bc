//! The mirror: makes a cluster a standby, and runs a [`Follower`] until that standby opens.
//!
//! A mirror works in *sessions*. Each starts from what the standby has stored, and lasts until
//! something fails. So a retry, a restart and a takeover from another mirror are the same thing.
//!
//! One thread writes. Other threads compare the stores and inspect the nodes, on their own
//! connections.

use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use kv_client::Client;
use kv_client::kv_proto::admin::Alarm;
use kv_client::kv_proto::auth::AuthCommand;
use kv_client::kv_proto::standby::{Notes, Phase, Problem, SourceCluster, Step};
use kv_client::kv_proto::{Revision, RpcError};

use crate::compare::{self, Differences};
use crate::error::{Error, Result};
use crate::follower::{Follower, Users};
use crate::{exposure, nodes, writer};

/// How long a member of the source may take to respond before the next one is tried.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(5);

const PROGRESS_INTERVAL: Duration = Duration::from_millis(400);

/// The interval at which the leases, the members and the version of the users are read.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// How long another mirror must have been silent before this one takes over.
const TAKEOVER_MILLIS: u64 = 3000;

const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The pause after a failure that may have cost the source a full read grows up to this.
const MAX_RETRY_PAUSE: Duration = Duration::from_mins(1);

#[derive(Clone, Copy, Debug)]
pub struct Options {
    pub compare_every: Duration,
    /// Mirror even into a standby that admits clients which the source rejects.
    pub allows_more_open: bool,
    /// The operator states that the source has not been restored since this revision.
    pub not_restored_since: Option<u64>,
}

/// What the operator may want to know. An event may repeat while its cause lasts.
#[derive(Debug)]
pub enum Event<'a> {
    /// The first read of the users has begun, which may download a snapshot.
    ReadingUsers,
    Copying,
    /// A copy has reached this revision, where the standby's history now begins.
    Copied(u64),
    /// The standby has caught up, at this revision.
    Following(u64),
    UsersCopied,
    Compared(&'a Differences),
    /// The source has made a change that no cluster can store.
    Misfit(&'a str),
    Retrying(&'a Error),
    WaitingForSwitch,
    /// The keys or users of the source have changed after its drain, so the switch is cancelled.
    Thawed,
    WaitingForMirror,
}

/// Mirrors until the standby is open, or until a failure that needs the operator.
pub fn run(follower: Follower, options: Options, report: &mut dyn FnMut(Event<'_>)) -> Result<()> {
    let mut mirror = Mirror {
        follower,
        options,
        report,
        is_exposure_checked: options.allows_more_open,
        admitted_revision: u64::MAX,
        comparison: None,
        next_comparison: Timer::due(),
        inspection: None,
        next_inspection: Timer::due(),
        backoff: RETRY_PAUSE,
    };
    mirror.follower.source.set_timeout(SOURCE_TIMEOUT);
    mirror.follower.not_restored_since = options.not_restored_since;
    if mirror.follower.standby.state().is_none() {
        mirror.attach()?;
    }

    // A new process usually replaces a dead one, so it does not wait for its turn.
    let mut yields = false;
    loop {
        let pause = match mirror.take_turn(yields) {
            Ok(Phase::Open) => return Ok(()),
            Ok(_) => RETRY_PAUSE,
            Err(error) => mirror.handle(error)?,
        };
        yields = true;
        thread::sleep(pause);
    }
}

struct Mirror<'a> {
    follower: Follower,
    options: Options,
    report: &'a mut dyn FnMut(Event<'_>),
    is_exposure_checked: bool,
    /// The users may have changed again during their download. So later revisions than this wait
    /// for another poll.
    admitted_revision: u64,
    comparison: Option<Task<Differences>>,
    next_comparison: Timer,
    inspection: Option<Task<Notes>>,
    next_inspection: Timer,
    backoff: Duration,
}

impl Mirror<'_> {
    /// Makes the cluster a standby. That cannot be undone, so every check comes first.
    fn attach(&mut self) -> Result<()> {
        let Follower { source, standby, .. } = &mut self.follower;
        let revision = standby.revision();
        if revision != Revision::FRESH.get() {
            return Err(Error::Usage(format!(
                "only a cluster without any write can become a standby, and this one is at \
                 revision {revision}: start a new cluster"
            )));
        }

        let cluster = source.cluster()?;
        source.expect_cluster(cluster.cluster_id);
        if cluster.cluster_id == standby.etcd_cluster_id()? {
            let why = "--from-etcd names the standby itself: specify etcd's client URLs";
            return Err(Error::Usage(why.into()));
        }

        if !self.is_exposure_checked {
            let mut client = writer::duplicate(standby.client())?;
            exposure::check_new(source, &mut client)?;
            self.is_exposure_checked = true;
        }
        self.check_login()?;
        (self.report)(Event::ReadingUsers);
        let users = Users::read(&mut self.follower.source)?;

        match self.follower.standby.send(Step::Attach(cluster)) {
            // Another mirror was faster.
            Err(Error::Moved) => return Ok(()),
            result => result?,
        }
        // After a failure, the first session copies the users.
        self.follower.write_users(users).or_else(|error| self.handle(error).map(drop))
    }

    fn check_exposure(&mut self) -> Result<()> {
        if !self.is_exposure_checked {
            let mut client = writer::duplicate(self.follower.standby.client())?;
            exposure::check_running(&mut self.follower.source, &mut client)?;
            self.is_exposure_checked = true;
        }
        Ok(())
    }

    /// Fails if copying the users would lock this mirror out of the standby.
    fn check_login(&mut self) -> Result<()> {
        let Follower { source, standby, .. } = &mut self.follower;
        let config = standby.client().config();
        let has_password = config.credentials.is_some() || source.access().login.is_some();
        if has_password || !source.auth_version()?.is_enabled {
            return Ok(());
        }

        // Otherwise the mirror's certificate must serve as its login.
        if standby.call(Client::auth_status)?.is_enabled {
            return Ok(());
        }
        if !exposure::has_certificate(standby.client())? {
            let why = "the standby will require a login, as etcd does: add --etcd-user root, or \
                       connect to the standby with root's client certificate";
            return Err(Error::Usage(why.into()));
        }

        let nodes = nodes::ask(&mut writer::duplicate(standby.client())?, Notes::default())?;
        match nodes.iter().find(|node| !node.report.has_certificate_logins) {
            Some(node) => Err(Error::Usage(format!(
                "the standby will require a login, as etcd does, but the node at {} does not take \
                 a client certificate for one: start every node with --client-cert-auth",
                node.address
            ))),
            None => Ok(()),
        }
    }

    /// Runs a session if no other process is writing. Otherwise returns the standby's phase.
    fn take_turn(&mut self, yields: bool) -> Result<Phase> {
        self.follower.resume()?;
        let standby = &self.follower.standby;
        let Some(state) = standby.state().cloned() else {
            return Err(Error::Usage("the cluster is no longer a standby".into()));
        };

        let is_recent = standby.unix_millis().abs_diff(state.written_unix_millis) < TAKEOVER_MILLIS;
        // A mirror that reports a problem is making no progress.
        let is_taken = is_recent && !standby.has_written_last() && state.problem.is_none();
        match state.phase {
            Phase::Open => {}
            Phase::Mirroring if yields && is_taken => (self.report)(Event::WaitingForMirror),
            Phase::Mirroring => {
                self.follower.source.expect_cluster(state.source.cluster_id);
                if state.problem == Some(Problem::WentBack) && !self.follower.is_vouched_for() {
                    self.check_recovery()?;
                }
                self.session(state.source)?;
            }
            Phase::Drained if self.is_drain_outdated(is_recent)? => {
                self.follower.standby.send(Step::Cancel)?;
                (self.report)(Event::Thawed);
            }
            _ => (self.report)(Event::WaitingForSwitch),
        }
        Ok(state.phase)
    }

    /// No alarm prevents a change of the users, and somebody may disarm that of an abandoned
    /// switch. A later command would trust the drain, and lose those changes without a warning.
    fn is_drain_outdated(&mut self, is_recent: bool) -> Result<bool> {
        let position = self.follower.standby.position();
        let drained = self.follower.standby.revision().cast_signed();

        // A drained source is about to stop, so a failure is no problem. A switch that is still
        // running can say more about a write.
        let is_outdated = matches!(self.follower.has_current_users(), Ok(false))
            || (!is_recent && self.follower.source.header().is_ok_and(|it| it.revision > drained));

        // The reads may have taken as long as a cancellation and another switch.
        self.follower.standby.refresh()?;
        Ok(is_outdated && self.follower.standby.position() == position)
    }

    /// A source that has gone back soon passes the standby's revision again, with other changes.
    fn check_recovery(&mut self) -> Result<()> {
        self.follower.sample()?;
        match self.follower.compare()? {
            Some(Differences { count: 0, .. }) => self.follower.report_progress(),
            Some(_) => Err(Error::went_back("it does not have the standby's state in its history")),
            None => Err(self.follower.possible_restore("its history lacks the standby's state")),
        }
    }

    /// Returns only with an error.
    fn session(&mut self, mut cluster: SourceCluster) -> Result<()> {
        self.follower.sample()?;
        self.check_exposure()?;

        // Not before the source has responded: until then, the addresses may be a mistake.
        let standby_id = self.follower.standby.etcd_cluster_id()?;
        self.follower.source.recognise_standby(standby_id);

        let mut next_poll = Timer::due();
        let mut polled_connection = 0;
        let mut next_sample = Timer::due();
        let mut next_position = Timer::due();
        let mut is_reported = true;
        let mut has_caught_up = false;
        loop {
            if next_sample.is_due() {
                next_sample = Timer::after(PROGRESS_INTERVAL);
                self.follower.sample()?;
                is_reported = false;
            }
            // A new connection is the first sign that the source has begun to require a login.
            let has_reconnected = polled_connection != self.follower.source.connection_number();
            let is_held_up = self.follower.standby.revision() >= self.admitted_revision;
            if next_poll.is_due() || has_reconnected || is_held_up {
                next_poll = self.poll(&mut cluster)?;
                polled_connection = self.follower.source.connection_number();
            }

            let copies = self.follower.needs_copy();
            if copies {
                (self.report)(Event::Copying);
                has_caught_up = false;
            }
            let reached = self.follower.standby.revision();
            let stepped =
                if copies { self.copy() } else { self.follower.step(self.admitted_revision) };
            if let Some(misfit) = self.follower.misfits.unlogged.take() {
                (self.report)(Event::Misfit(&misfit));
            }
            stepped?;
            if copies {
                (self.report)(Event::Copied(self.follower.standby.revision()));
                // The source has moved on during the copy, and may soon compact its revision.
                self.follower.sample()?;
            }

            self.follower.advance_leases()?;
            self.follower.keep_turn()?;
            self.follower.misfits.send(&self.follower.standby)?;

            // A report clears the problem, so it needs real progress.
            let is_current = self.follower.is_current();
            let has_advanced = self.follower.standby.revision() > reached;
            if !is_reported && (is_current || (has_advanced && next_sample.is_due())) {
                self.follower.report_progress()?;
                is_reported = true;
            }
            if is_current && !copies && next_position.is_due() {
                next_position = Timer::after(POLL_INTERVAL);
                self.follower.note_log_position()?;
            }
            if is_current && !has_caught_up {
                (self.report)(Event::Following(self.follower.standby.revision()));
                has_caught_up = true;
            }

            self.inspect()?;
            self.finish_comparison()?;
            if is_current && self.comparison.is_none() && self.next_comparison.is_due() {
                self.start_comparison()?;
            }
        }
    }

    /// Reads what no watch reports. Returns when to do so again.
    fn poll(&mut self, known: &mut SourceCluster) -> Result<Timer> {
        let cluster = self.follower.source.cluster()?;
        if cluster != *known {
            self.follower.standby.send(Step::Attach(cluster.clone()))?;
            *known = cluster;
        }

        let have_users_changed = self.update_users()?;
        if !have_users_changed && self.follower.is_current() {
            self.backoff = RETRY_PAUSE;
        }

        // A long list of leases is read less often.
        let started = Instant::now();
        if !self.follower.has_pending_leases() {
            self.follower.list_leases()?;
        }
        Ok(Timer::after((started.elapsed() * 10).clamp(POLL_INTERVAL, 5 * POLL_INTERVAL)))
    }

    fn copy(&mut self) -> Result<()> {
        let copy = self.follower.read_copy()?;
        self.update_users()?;
        self.follower.apply_copy(copy)
    }

    /// Copies the users if they have changed, and returns whether they have.
    fn update_users(&mut self) -> Result<bool> {
        let version = self.follower.source.auth_version()?;
        if version == self.follower.users_version() {
            self.admitted_revision = u64::MAX;
            return Ok(false);
        }

        self.admitted_revision = self.follower.sample()?;
        self.copy_users(version.is_enabled)?;
        Ok(true)
    }

    /// Blocks the keys meanwhile, because the standby still admits whom the source has locked out.
    fn copy_users(&mut self, is_auth_enabled: bool) -> Result<()> {
        if is_auth_enabled && !self.follower.users_version().is_enabled {
            self.check_login()?;
        }

        // Once the source has a login, the standby's no longer stands in for a certificate.
        self.is_exposure_checked = self.options.allows_more_open;
        self.follower.sync_users()?;
        (self.report)(Event::UsersCopied);
        self.check_exposure()
    }

    /// Reports the result of the last inspection, or starts the next one if it is due.
    fn inspect(&mut self) -> Result<()> {
        if let Some(result) = take_result(&mut self.inspection) {
            let mut pause = exposure::INSPECTION_INTERVAL.min(self.options.compare_every);
            match result {
                Ok(notes) => self.follower.misfits.notes.merge(notes),
                Err(error @ Error::Source(Problem::MoreOpen, _)) => return Err(error),
                Err(error) => {
                    pause = POLL_INTERVAL;
                    (self.report)(Event::Retrying(&error));
                }
            }
            self.next_inspection = Timer::after(pause);
        }

        if self.inspection.is_none() && self.next_inspection.is_due() {
            let mut client = writer::duplicate(self.follower.standby.client())?;
            let mut source = self.follower.source.another();
            let notes = self.follower.misfits.notes;
            let is_allowed = self.options.allows_more_open;
            self.inspection = Some(spawn("inspection", move || {
                exposure::inspect(&mut source, &mut client, notes, is_allowed)
            })?);
        }
        Ok(())
    }

    fn start_comparison(&mut self) -> Result<()> {
        let mut client = writer::duplicate(self.follower.standby.client())?;
        let mut source = self.follower.source.another();
        let checks_exposure = !self.options.allows_more_open;

        self.next_comparison = Timer::due();
        self.comparison = Some(spawn("comparison", move || {
            if checks_exposure {
                exposure::check_running(&mut source, &mut client)?;
            }
            compare::while_following(&mut client, &mut source)
        })?);
        Ok(())
    }

    fn finish_comparison(&mut self) -> Result<()> {
        let Some(result) = take_result(&mut self.comparison) else { return Ok(()) };

        // Repeated attempts must leave the source idle for most of the time.
        let retry_pause = POLL_INTERVAL.max(self.next_comparison.started.elapsed() * 4);
        self.next_comparison = Timer::after(retry_pause.min(self.options.compare_every));

        match result {
            Ok(found) => {
                self.follower.record(&found)?;
                self.next_comparison = Timer::after(self.options.compare_every);
                (self.report)(Event::Compared(&found));
            }
            Err(error @ Error::Source(Problem::MoreOpen, _)) => return Err(error),
            Err(error) => (self.report)(Event::Retrying(&error)),
        }
        Ok(())
    }

    /// Records why a session has ended. Returns the pause before the next, unless the mirror stops.
    fn handle(&mut self, error: Error) -> Result<Duration> {
        let problem = match &error {
            Error::Moved => return Ok(RETRY_PAUSE),
            Error::Usage(_) => return Err(error),
            Error::Source(problem, _) => Some(*problem),
            Error::Standby(cause) if writer::is_denial(cause) => return Err(error),
            Error::Standby(cause) => match cause.rpc_error() {
                Some(
                    RpcError::Alarm(Alarm::NoSpace)
                    | RpcError::LimitExceeded { .. }
                    | RpcError::TooLarge { .. },
                ) => Some(Problem::DoesNotFit),
                _ if cause.is_temporary() => None,
                _ => Some(Problem::Other),
            },
        };

        // After a switch, the source is gone, or the standby responds at its address.
        if let Some(Err(Error::Moved)) = problem.map(|problem| self.record(problem)) {
            return Ok(RETRY_PAUSE);
        }

        let pause = match problem {
            None | Some(Problem::Unreachable) => RETRY_PAUSE,
            Some(Problem::DoesNotFit | Problem::Other) => {
                self.backoff = MAX_RETRY_PAUSE.min(self.backoff * 2);
                self.backoff
            }
            Some(Problem::Denied) => return Err(self.close_after(error)),
            Some(_) => return Err(error),
        };
        (self.report)(Event::Retrying(&error));
        Ok(pause)
    }

    /// A source that rejects the mirror has enabled authentication. Its users cannot be read, so
    /// the standby can only require a login of those that it has.
    fn close_after(&mut self, denial: Error) -> Error {
        let standby = &mut self.follower.standby;
        if !standby.call(Client::auth_status).is_ok_and(|status| !status.is_enabled) {
            return denial;
        }

        let state = match standby.call(|client| client.change_auth(AuthCommand::Enable)) {
            Ok(_) => "The standby now requires a login too".to_owned(),
            Err(why) => format!("Until then, the standby cannot require a login: {why}"),
        };
        Error::Source(Problem::Denied, format!("{denial}. {state}"))
    }

    fn record(&mut self, problem: Problem) -> Result<()> {
        let standby = &mut self.follower.standby;
        let state = standby.call(Client::standby)?.reply.standby.unwrap_or_default();
        if state.position != standby.position() || state.phase != Phase::Mirroring {
            return Err(Error::Moved);
        }

        // Only a comparison clears the finding that the source has gone back.
        if state.problem == Some(problem) || state.problem == Some(Problem::WentBack) {
            return Ok(());
        }
        standby.send(Step::Problem(problem))
    }
}

struct Timer {
    started: Instant,
    duration: Duration,
}

impl Timer {
    fn due() -> Self {
        Self::after(Duration::ZERO)
    }

    fn after(duration: Duration) -> Self {
        Self { started: Instant::now(), duration }
    }

    fn is_due(&self) -> bool {
        self.started.elapsed() >= self.duration
    }
}

/// A long read on another thread.
type Task<T> = JoinHandle<Result<T>>;

fn spawn<T: Send + 'static>(
    name: &str,
    read: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<Task<T>> {
    let thread = thread::Builder::new().name(name.into()).spawn(read);
    thread.map_err(|why| Error::other(format!("cannot start a thread: {why}")))
}

fn take_result<T>(task: &mut Option<Task<T>>) -> Option<Result<T>> {
    let finished = task.take_if(|task| task.is_finished())?;
    Some(finished.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
}
