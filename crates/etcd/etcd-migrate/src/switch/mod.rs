//! [`Switch`]: opens a standby in place of its source.
//!
//! ```text
//! check -> take over -> freeze -> drain -> (the operator stops the source) -> wait -> open
//!          Switching              Drained                                             Open
//! ```
//!
//! At most one side accepts writes, wherever the process dies and however many others run:
//!
//! 1. A drain is recorded only under the alarm of the same switch (`alarms`).
//! 2. That alarm is disarmed only if the drain was never sent, or if the standby has been seen
//!    mirroring at a later position. In both cases, no command of that switch can open it.
//! 3. The standby opens only when no member of the source can renew a lease (`fence`).
//! 4. A change of the source's users discards the drain (`user_watch`).
//!
//! Writes pause from the freeze to the opening. So everything that grows with the data comes before
//! the freeze, and so do logins.
//!
//! What this does not do: it neither stops the source nor moves its addresses.

mod alarms;
mod fence;
mod peer_ports;
mod preconditions;
mod user_watch;

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use kv_client::Client;
use kv_client::kv_proto::Revision;
use kv_client::kv_proto::standby::{Phase, SourceCluster, Standby, Step};

use self::alarms::Alarms;
use self::fence::Fence;
pub use self::fence::{Destination, Doubt, OldAddress};
use self::user_watch::UserWatch;
use crate::checks::{self, Check, Concern, Observe, SourceView, StandbyView};
use crate::members::{is_named, name_of, own_urls_of};
use crate::probe::Prober;
use crate::{Error, Etcd, Follower, Result, Writer};

/// How long the checks wait for a mirror that has just started or resumed.
const MIRROR_PATIENCE: Duration = Duration::from_secs(15);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A catch-up that is this short leaves little for the pause.
const SHORT_CATCH_UP: Duration = Duration::from_millis(100);

/// The longest silence of the source, which may be frozen meanwhile.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(10);

/// A mirror that lags by less than this may still be reading the source.
const CONTACT_MILLIS: u64 = 5000;

/// How long a mirror's report may take to arrive, which makes it look newer.
const REPORT_DELAY_MILLIS: u64 = 1000;

/// Added to the revision by a promotion, as by a restore, because clocks differ.
const MARGIN_REVISIONS: u64 = 1_000_000_000;

const USERS_CHANGED: &str = "the source's users have changed since the drain, so the standby is \
    mirroring again. Start any member that has stopped, and repeat the switch";

/// The members of the source, as this process sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survey {
    /// The URLs at which the source responds.
    pub serving: Vec<String>,
    /// The members for which the operator must state that they are down.
    pub doubts: Vec<Doubt>,
}

/// The state of the source after a cancellation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Thaw {
    Writable,
    /// A `CORRUPT` alarm remains that no cancelled switch of this standby has raised.
    OtherAlarm,
}

/// What a standby without a drain may lack.
#[derive(Clone, Copy, Debug)]
pub struct Loss {
    /// The revision of the standby.
    pub revision: u64,
    /// The newest revision that the source is known to have reached.
    pub source_revision: u64,
    /// How long ago the standby had everything.
    pub lag: Duration,
    /// The keys do not equal any revision of the source.
    pub is_copying: bool,
}

/// A switch, its cancellation, or a promotion.
#[derive(Debug)]
pub struct Switch {
    follower: Follower,
    /// The source, with the members that must be gone.
    source: SourceCluster,
    /// The peer URLs of those members, once the checks or a survey have read them.
    peer_urls: Vec<(u64, String)>,
    alarms: Alarms,
    prober: Prober,
    fence: Option<Fence>,
    user_watch: Option<UserWatch>,
}

impl Switch {
    /// Reads the standby's identity. Does not contact the source.
    pub fn new(mut source: Etcd, mut standby: Writer) -> Result<Self> {
        let cluster = state_of(&standby)?.source.clone();
        let health = standby.call(|client| client.health(client.endpoints().current()))?;
        let timeline = health.reply.timeline.unwrap_or_default();

        // The ID includes the timeline, unless the cluster was bootstrapped without one.
        let native_id = health.header.cluster_id;
        let prober = Prober {
            access: source.access().clone(),
            source_id: cluster.cluster_id,
            standby_ids: vec![native_id ^ timeline, native_id],
        };

        source.set_timeout(SOURCE_TIMEOUT);
        let follower = Follower::new(source, standby);
        let alarms = Alarms::of(timeline);
        Ok(Self {
            follower,
            source: cluster,
            peer_urls: Vec::new(),
            alarms,
            prober,
            fence: None,
            user_watch: None,
        })
    }

    /// Returns the phase that was read last.
    pub fn phase(&self) -> Result<Phase> {
        Ok(self.state()?.phase)
    }

    /// Returns the revision of the standby.
    pub fn revision(&self) -> u64 {
        self.follower.standby.revision()
    }

    /// Returns the names of the source's members.
    pub fn members(&self) -> Vec<String> {
        self.source.members.iter().map(name_of).collect()
    }

    /// Runs the checks that are not `waived`, and changes nothing. Fails if the standby is not
    /// even a current copy.
    pub fn check(
        &mut self,
        waived: &[Check],
        assumed_down: &[String],
        observe: Observe,
    ) -> Result<Vec<Concern>> {
        self.source.members = self.follower.source.cluster()?.members;
        self.peer_urls = self.follower.source.peer_urls()?;
        self.alarms.expect_no_other(&mut self.follower.source)?;
        self.wait_for_mirror()?;

        let health = self.follower.standby.call(|it| it.health(it.endpoints().current()))?;
        preconditions::alarms(&health.reply.alarms)?;

        let mut standby = StandbyView::of(self.follower.standby.client(), self.state()?, observe)?;
        let cluster = self.source.clone();
        let mut source =
            SourceView::new(&self.follower.source, cluster, self.prober.clone(), assumed_down);

        checks::of_both(waived, &mut source, &mut standby)
    }

    fn wait_for_mirror(&mut self) -> Result<()> {
        let began = Instant::now();
        loop {
            self.follower.standby.refresh()?;
            preconditions::equality(self.state()?)?;

            let now_unix_millis = self.follower.standby.unix_millis();
            let mut backlog = preconditions::backlog(self.state()?, now_unix_millis);
            if self.phase()? == Phase::Mirroring && !self.follower.has_current_users()? {
                backlog.get_or_insert_with(|| "the users have changed".into());
            }

            let Some(backlog) = backlog else { return Ok(()) };
            if began.elapsed() > MIRROR_PATIENCE {
                return Err(Error::other(format!(
                    "the standby is not ready, because {backlog}: check that 'kv-cli migrate \
                     mirror' is running, and see its log"
                )));
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Opens a stream to each member of the source, and holds it from now on.
    pub fn survey(&mut self, assumed_down: &[String]) -> Result<Survey> {
        for word in assumed_down {
            if !self.source.members.iter().any(|member| is_named(member, word)) {
                return Err(Error::Usage(format!(
                    "--assume-down: the source has no member {word:?}; its members are {}",
                    self.members().join(", ")
                )));
            }
        }

        let mut fence = Fence::surround(&self.source, assumed_down, &self.prober)
            .map_err(|error| Error::other(format!("cannot start a thread: {error}")))?;

        // A command that follows the drain has run no checks. A source that rejects this request
        // must not keep a promotion from waiting for its client ports.
        if self.peer_urls.is_empty() && !fence.serving().is_empty() {
            self.peer_urls = self.follower.source.peer_urls().unwrap_or_default();
        }
        fence.include_peer_ports(&self.peer_urls);
        self.fence = Some(fence);
        self.wait(Duration::ZERO)
    }

    /// Takes over from the mirror, freezes the source, and records that the standby has all its
    /// changes. Returns the time of the freeze. After a failure, call [`retreat`](Self::retreat).
    pub fn drain(&mut self) -> Result<Instant> {
        self.follower.standby.send(Step::Switch)?;
        let position = self.follower.standby.position();
        self.prepare()?;

        let frozen_at = Instant::now();
        let revision = self.freeze(position).inspect_err(|_| {
            // No drain was sent, so this is safe even if the standby cannot be reached. If it
            // fails, the retreat tries again, and reports the error.
            let _ = self.alarms.disarm(&mut self.follower.source, position);
        })?;

        self.follower.standby.send(Step::Drain { revision: Revision::new(revision) })?;
        Ok(frozen_at)
    }

    fn prepare(&mut self) -> Result<()> {
        // A promotion after an interruption must know the current members.
        if self.state()?.source != self.source {
            self.follower.standby.send(Step::Attach(self.source.clone()))?;
        }
        self.follower.sync_users()?;
        self.watch_users()?;

        // Each round copies what has arrived during the last one, for as long as that pays off.
        let mut previous = Duration::MAX;
        loop {
            let began = Instant::now();
            self.follower.sync_leases()?;
            self.follower.report_progress()?;

            let elapsed = began.elapsed();
            if elapsed < SHORT_CATCH_UP || elapsed > previous / 2 {
                return Ok(());
            }
            previous = elapsed;
        }
    }

    /// Prefers the members' own URLs, because the freeze may empty a balancer.
    fn watch_users(&mut self) -> Result<()> {
        let mut urls = self.fence()?.serving();
        urls.sort_by_key(|url| self.source.endpoints.contains(url));

        let mut clients: Vec<_> = urls.iter().filter_map(|url| self.prober.client(url)).collect();
        clients.push(self.follower.source.another());
        for client in &mut clients {
            client.set_timeout(SOURCE_TIMEOUT);
        }

        let watch = UserWatch::start(clients, self.follower.users_version())
            .map_err(|error| Error::other(format!("cannot start a thread: {error}")))?;
        self.user_watch = Some(watch);
        Ok(())
    }

    fn have_users_changed(&self) -> bool {
        self.user_watch.as_ref().is_some_and(UserWatch::has_changed)
    }

    /// Freezes the source, copies the rest, and returns the final revision.
    fn freeze(&mut self, position: u64) -> Result<u64> {
        self.alarms.raise(&mut self.follower.source, position)?;
        if !self.follower.source.rejects_deletions()? {
            return Err(Error::other(
                "the source still accepts deletions after a CORRUPT alarm: a switch could \
                 lose them, so upgrade all its members first",
            ));
        }

        self.follower.sync_leases()?;
        let revision = self.follower.catch_up()?;

        self.alarms.expect_no_other(&mut self.follower.source)?;
        if !self.follower.has_current_users()? {
            return Err(Error::other("the source's users have changed during the switch"));
        }
        if self.follower.source.cluster()?.members != self.source.members {
            return Err(Error::other("the source's members have changed during the switch"));
        }
        Ok(revision)
    }

    /// Cancels after a failed [`drain`](Self::drain), unless another switch has taken over.
    pub fn retreat(&mut self) -> Result<Thaw> {
        self.follower.standby.refresh()?;
        if self.phase()? != Phase::Mirroring && !self.follower.standby.has_written_last() {
            return Err(Error::Moved);
        }
        self.cancel()
    }

    /// Returns the standby to its mirror, and then lets the source accept writes.
    pub fn cancel(&mut self) -> Result<Thaw> {
        let phase = self.phase()?;
        if phase == Phase::Open {
            return Err(Error::Usage(
                "the standby has opened, so the switch cannot be cancelled, and the source \
                     must stay frozen"
                    .into(),
            ));
        }

        if phase == Phase::Drained {
            // If the source is gone for good, only the drain saves revision and history.
            self.at_any_member(alarms::list)?;
        }
        if phase != Phase::Mirroring {
            self.return_to_mirror()?;
        }

        // Also without a switch, because an alarm may have arrived after its cancellation.
        self.thaw()
    }

    /// Disarms the alarms of this standby's switches if the standby is mirroring, because none of
    /// those can open it then. Returns `None` in any other phase.
    pub fn thaw_if_mirroring(&mut self) -> Result<Option<Thaw>> {
        self.follower.standby.refresh()?;
        if self.phase()? == Phase::Mirroring { self.thaw().map(Some) } else { Ok(None) }
    }

    /// The standby must have been seen mirroring at its current position.
    fn thaw(&mut self) -> Result<Thaw> {
        let alarms = self.alarms;
        let position = self.follower.standby.position();
        let stays_frozen = self.at_any_member(|source| alarms.disarm_up_to(source, position))?;
        Ok(if stays_frozen { Thaw::OtherAlarm } else { Thaw::Writable })
    }

    /// Calls the source at the given URLs, and then at the members' own. A frozen etcd fails its
    /// health checks, so a balancer may have no backend left.
    fn at_any_member<T>(&mut self, call: impl Fn(&mut Etcd) -> Result<T>) -> Result<T> {
        let error = match call(&mut self.follower.source) {
            Err(error) => error,
            result => return result,
        };

        for (url, _) in self.prober.find_source(own_urls_of(&self.source)) {
            let Some(mut member) = self.prober.client(&url) else { continue };
            member.set_timeout(SOURCE_TIMEOUT);
            if let Ok(value) = call(&mut member) {
                return Ok(value);
            }
        }
        Err(error)
    }

    fn return_to_mirror(&mut self) -> Result<()> {
        match self.follower.standby.send(Step::Cancel) {
            // The mirror may have resumed already.
            Ok(()) | Err(Error::Moved) => self.follower.standby.refresh()?,
            Err(error) => return Err(error),
        }
        if self.phase()? == Phase::Mirroring { Ok(()) } else { Err(Error::Moved) }
    }

    /// Waits for at most `timeout` until the source is gone, in which case the survey is empty.
    pub fn wait(&mut self, timeout: Duration) -> Result<Survey> {
        let fence = self.fence()?;
        let began = Instant::now();

        fence.update();
        while !fence.is_closed() && began.elapsed() < timeout {
            fence.update();
        }
        Ok(Survey { serving: fence.serving(), doubts: fence.doubts() })
    }

    /// Returns whether the source is gone, and the standby has all its addresses.
    pub fn is_source_replaced(&self) -> bool {
        self.fence.as_ref().is_some_and(Fence::is_replaced)
    }

    /// Returns where each address of the source has led at the last survey or wait.
    pub fn old_addresses(&self) -> Vec<OldAddress> {
        self.fence.as_ref().map_or_default(Fence::old_addresses)
    }

    /// Returns the IDs of the members that have responded then. `None` is a learner.
    pub fn responding_members(&self) -> BTreeSet<Option<u64>> {
        self.fence.as_ref().map_or_default(Fence::responding_members)
    }

    /// Discards the drain of an earlier process, and fails, if its alarm has been disarmed, or if
    /// the source's users have changed. The alarm does not prevent that.
    pub fn confirm_alarm(&mut self) -> Result<()> {
        let alarms = self.alarms;
        // A source without a quorum cannot list its alarms, but cannot write either.
        if matches!(self.at_any_member(|source| alarms.is_raised(source)), Ok(false)) {
            return self.discard_drain("accepts writes");
        }

        if matches!(self.follower.has_current_users(), Ok(false)) {
            self.return_to_mirror()?;
            return Err(Error::other(USERS_CHANGED));
        }
        self.watch_users()
    }

    /// Fails if the switch was cancelled, or if the source has changed since the drain.
    pub fn confirm_drain(&mut self) -> Result<()> {
        let position = self.follower.standby.position();
        let status = self.follower.standby.call(Client::standby);
        // An election in the standby must not cost the streams that this process holds.
        if status.is_ok_and(|it| it.reply.standby.is_none_or(|it| it.position != position)) {
            // The mirror cancels a switch for the same reason.
            let have_users_changed = self.have_users_changed();
            return Err(if have_users_changed {
                Error::other(USERS_CHANGED)
            } else {
                Error::Moved
            });
        }
        self.expect_frozen()
    }

    fn expect_frozen(&mut self) -> Result<()> {
        if self.have_users_changed() {
            self.return_to_mirror()?;
            return Err(Error::other(USERS_CHANGED));
        }

        let latest = self.fence()?.highest_revision();
        if latest <= self.revision() {
            return Ok(());
        }
        self.discard_drain(&format!("has reached {latest}"))
    }

    /// Keeps a later promotion from trusting the drain. Always fails.
    fn discard_drain(&mut self, evidence: &str) -> Result<()> {
        let drained = self.revision();
        self.return_to_mirror()?;
        Err(Error::other(format!(
            "the source was drained at revision {drained}, but {evidence}, so the standby is \
             mirroring again. Before the next switch, find out what has disarmed the source's \
             CORRUPT alarm, or whether its members disagree"
        )))
    }

    /// Opens a drained standby with its revision and history. The source must be gone.
    pub fn open(&mut self) -> Result<()> {
        self.expect_gone()?;
        self.expect_frozen()?;
        self.user_watch = None;
        self.follower.standby.send(Step::Open)
    }

    /// Returns whether a mirror still reads the source, which this process may be unable to reach.
    pub fn is_mirror_in_contact(&mut self) -> Result<bool> {
        let began_unix_millis = self.follower.standby.unix_millis();
        let began = Instant::now();

        while began.elapsed() < Duration::from_millis(CONTACT_MILLIS) {
            self.follower.standby.refresh()?;
            let state = self.state()?;
            let lag_millis = state.lag_millis(self.follower.standby.unix_millis());
            if state.problem.is_some() || lag_millis > CONTACT_MILLIS {
                break;
            }
            if state.current_unix_millis > Some(began_unix_millis + REPORT_DELAY_MILLIS) {
                return Ok(true);
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(false)
    }

    /// Returns what a promotion may lose.
    pub fn loss(&self) -> Result<Loss> {
        let state = self.state()?;
        Ok(Loss {
            revision: self.revision(),
            source_revision: state.source_revision.get().max(self.revision()),
            lag: Duration::from_millis(state.lag_millis(self.follower.standby.unix_millis())),
            is_copying: state.is_copying,
        })
    }

    /// Opens the standby above every revision that the source can have reached, or `bump` above the
    /// last known one. The source must be gone.
    pub fn promote(&mut self, bump: Option<u64>) -> Result<()> {
        self.expect_gone()?;
        let announced = self.revision();

        loop {
            self.follower.standby.refresh()?;
            if self.phase()? == Phase::Open || self.revision() != announced {
                return Err(Error::Moved);
            }

            // No cluster makes a million revisions a second.
            let loss = self.loss()?;
            let micros = u64::try_from(loss.lag.as_micros()).unwrap_or(u64::MAX);
            let distance = bump.unwrap_or(micros.saturating_add(MARGIN_REVISIONS));
            let revision = Revision::new(loss.source_revision.saturating_add(distance));

            match self.follower.standby.send(Step::Promote { revision }) {
                // A surviving mirror has recorded its problem.
                Err(Error::Moved) => thread::sleep(POLL_INTERVAL),
                result => return result.and_then(|()| self.follower.standby.refresh()),
            }
        }
    }

    fn expect_gone(&mut self) -> Result<()> {
        if self.fence()?.is_closed() {
            return Ok(());
        }
        Err(Error::other("the source may still serve clients"))
    }

    fn fence(&mut self) -> Result<&mut Fence> {
        self.fence.as_mut().ok_or_else(|| Error::other("the source has not been surveyed"))
    }

    fn state(&self) -> Result<&Standby> {
        state_of(&self.follower.standby)
    }
}

fn state_of(standby: &Writer) -> Result<&Standby> {
    standby.state().ok_or_else(|| {
        Error::Usage("this cluster is not a standby: see 'kv-cli migrate mirror --help'".into())
    })
}
