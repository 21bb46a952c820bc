//! [`AuditCopier`]: decides when a node copies the audit log of another member.
//!
//! 1. A new member copies from every voter. Until then it reports the recorded index 0, and the
//!    leader delays its vote, because an operator who sees the vote removes the old member.
//!    A voter that does not respond delays nothing, and is copied from when it returns.
//! 2. A replacement keeps copying from the member that it replaces.
//! 3. Every node copies from a removed member until that exits. The removal does not wait for it.
//! 4. If that copy is incomplete, the running voter with the highest ID marks a gap. It is usually
//!    the newest one, which has the most of that log.
//!
//! Members that stay do not follow each other: each would parse every record of the others. So the
//! local events of a lost machine end where the last new member has copied them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kv_proto::audit::{AuditQuery, AuditRecord};
use kv_proto::{MemberRecords, NewMember, Wanted};
use log::{debug, warn};
use raft_core::{ClusterConfig, Index, NodeId, Time};

use super::AuditLog;
use super::copy::{Bookmark, Budget, CopyHost, Gap, Pass, find_gaps, records_of};
use crate::replica::Inspection;

/// The pause between two rounds: during a change of the members, after a failure, and otherwise.
const BUSY_PAUSE: Duration = Duration::from_millis(50);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const IDLE_PAUSE: Duration = Duration::from_secs(2);

/// How often a new member tries to copy from a voter.
const ATTEMPTS: u32 = 3;

/// The maximum time for one reading of a member that is not removed.
const PASS_TIMEOUT: Duration = Duration::from_mins(10);

/// The lines from a removed member take at most 1/8 of the audit log, so they cannot flush it.
const REMOVED_PART: u64 = 8;

/// The maximum time for which a member is read after it has left.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// What a node knows of the members.
#[derive(Debug)]
pub struct MemberView {
    config: Arc<ClusterConfig>,
    records: Arc<MemberRecords>,
    /// The members that have received data from this node, if it leads.
    followers: Vec<u64>,
}

impl MemberView {
    /// Returns `None` while the state is incomplete.
    pub fn of(node: &Inspection<'_>) -> Option<Self> {
        let raft = &node.replica.status.raft;
        let followers = raft.peers.iter().filter(|peer| peer.matched > Index::ZERO);
        node.may_serve_stale().then(|| Self {
            config: Arc::clone(&raft.cluster),
            records: Arc::clone(node.store.member_records()),
            followers: followers.map(|peer| peer.id.get()).collect(),
        })
    }

    fn is_member(&self, id: u64) -> bool {
        self.config.members().any(|member| member.get() == id)
    }

    fn is_voter(&self, id: u64) -> bool {
        self.config.is_voter(NodeId::new(id))
    }

    /// Returns the role of a member that was added.
    fn role(&self, id: u64) -> Option<NewMember> {
        let Wanted::Member(role) = self.records.0.get(&id)?.wanted else { return None };
        Some(role)
    }

    fn awaits_vote(&self, id: u64) -> bool {
        !self.is_voter(id) && self.role(id).is_some_and(|role| role != NewMember::Learner)
    }
}

/// What this node has copied from another member.
#[derive(Debug, Default)]
struct Peer {
    bookmark: Option<Bookmark>,
    /// The attempts that remain for the first copy of a new member.
    attempts: u32,
    /// It has run, unlike a member that was only announced.
    has_run: bool,
    /// Its log was copied completely after its removal.
    is_copied: bool,
    left_at: Option<Time>,
    /// The size of the lines that were taken from it after its removal.
    removed_bytes: u64,
}

/// The state of a node's copies. Its host calls [`round`](Self::round) on a thread of its own.
#[derive(Debug)]
pub struct AuditCopier {
    log: AuditLog,
    own: u64,
    /// The member that the options tell this node to replace.
    replaced: Option<u64>,
    has_begun: bool,
    peers: BTreeMap<u64, Peer>,
    /// `None` until a new member has found its gaps. Other members copy only local events.
    gaps: Option<Vec<Gap>>,
    ready: BTreeSet<u64>,
    receiving: Vec<u64>,
}

impl AuditCopier {
    pub fn new(log: AuditLog, own: u64, role: NewMember) -> Self {
        log.with_buffer(|buffer| buffer.is_copying = buffer.began_empty);
        Self {
            log,
            own,
            replaced: if let NewMember::ReplacementOf(id) = role { Some(id) } else { None },
            has_begun: false,
            peers: BTreeMap::new(),
            gaps: Some(Vec::new()),
            ready: BTreeSet::new(),
            receiving: Vec::new(),
        }
    }

    /// Returns the learners that may get their votes, or `None` if there is no audit log to copy.
    pub fn ready_learners(&self) -> Option<BTreeSet<u64>> {
        self.log.lock().is_recording().then(|| self.ready.clone())
    }

    /// Returns the learners that the last round has found waiting for their state.
    pub fn take_receiving_learners(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.receiving)
    }

    /// Returns whether a connection to this node may still be needed.
    pub fn is_peer(&self, id: u64) -> bool {
        self.peers.contains_key(&id)
    }

    /// Makes the copies that are due, and returns the pause until the next round.
    pub fn round(
        &mut self,
        view: impl FnOnce() -> Option<MemberView>,
        host: &mut impl CopyHost,
    ) -> Duration {
        if self.has_begun && !self.log.lock().is_recording() {
            self.log.lock().is_copying = false;
            self.peers.clear();
            return IDLE_PAUSE;
        }

        let Some(view) = view() else { return self.await_state(host) };
        self.learn_members(&view);
        // A node that leaves is being read, and a merge would interrupt its readers.
        if view.records.is_removed(self.own) || !self.log.lock().is_recording() {
            self.log.lock().is_copying = false;
            return IDLE_PAUSE;
        }

        // The members that leave go first, because the others can be asked later.
        let replaces = |id| view.role(self.own) == Some(NewMember::ReplacementOf(id));
        let is_leaving = |id| view.records.is_removed(id) || !view.is_member(id) || replaces(id);
        let mut due: Vec<_> = self.peers.keys().map(|id| (!is_leaving(*id), *id)).collect();
        due.retain(|(stays, id)| !stays || self.peers[id].attempts > 0);
        due.sort_unstable();

        let mut pause = IDLE_PAUSE;
        for (_, id) in due {
            pause = pause.min(if self.copy(id, &view, host) { BUSY_PAUSE } else { RETRY_PAUSE });
        }
        self.log.lock().is_copying =
            self.peers.iter().any(|(id, peer)| peer.attempts > 0 && !host.is_silent(*id));

        pause = pause.min(self.await_learners(&view, host));
        if pause > BUSY_PAUSE && !self.log.lock().is_copying {
            // A removed member can be reached only on a connection that is already open. A new
            // member is left out, because a call to it times out until it has a state.
            for (id, peer) in self.peers.iter_mut().filter(|(id, _)| !view.awaits_vote(**id)) {
                peer.has_run |= host.is_reachable(*id);
            }
        }
        pause
    }

    /// Returns the pause while the state is incomplete.
    fn await_state(&mut self, host: &mut impl CopyHost) -> Duration {
        if self.has_begun {
            return RETRY_PAUSE;
        }
        let is_empty = self.log.lock().began_empty;
        let Some(id) = self.replaced.filter(|_| is_empty) else { return BUSY_PAUSE };

        // A leader that runs 0.5.0 delays no vote, so the old member may have left by the time
        // that the state is complete. Then only an open connection reaches it.
        self.peers.entry(id).or_default().has_run = true;
        if host.is_reachable(id) { BUSY_PAUSE } else { RETRY_PAUSE }
    }

    fn learn_members(&mut self, view: &MemberView) {
        let is_first_view = !std::mem::replace(&mut self.has_begun, true);
        let mut buffer = self.log.lock();
        // A restart may have interrupted the copy.
        let is_added = buffer.began_empty && view.role(self.own).is_some();
        let is_new =
            is_first_view && buffer.is_recording() && (is_added || view.awaits_vote(self.own));
        if is_new {
            buffer.is_copying = true;
            self.gaps = None;
        }

        for id in view.config.members().map(NodeId::get).filter(|id| *id != self.own) {
            let peer = self.peers.entry(id).or_default();
            peer.has_run |= view.is_voter(id);
            if is_new && view.is_voter(id) {
                peer.attempts = ATTEMPTS;
            }
        }
    }

    /// Copies what is new at a member, and forgets one that has exited. Returns false on failure.
    fn copy(&mut self, id: u64, view: &MemberView, host: &mut impl CopyHost) -> bool {
        let Some(mut peer) = self.peers.remove(&id) else { return true };
        let has_left = !view.is_member(id);
        let is_removed = has_left || view.records.is_removed(id);

        let clock = Arc::clone(&self.log.lock().clock);
        let max_bytes = self.log.lock().max_file_bytes;
        let now = clock.now();
        let since = if has_left { *peer.left_at.get_or_insert(now) } else { now };
        let (timeout, bytes) = if is_removed {
            (EXIT_TIMEOUT, (max_bytes / REMOVED_PART).saturating_sub(peer.removed_bytes))
        } else {
            // The files of a member stay only near their maximum size.
            (PASS_TIMEOUT, max_bytes.saturating_mul(2))
        };
        let mut budget = Budget { clock, deadline: since + timeout, bytes };

        let result = self.pass(id, &mut peer.bookmark, &mut budget, host);
        let result = result.inspect_err(|why| debug!("cannot copy the audit log of {id}: {why}"));
        if is_removed {
            peer.removed_bytes += bytes - budget.bytes;
        }

        match result {
            Ok(has_all) => {
                peer.attempts = 0;
                peer.has_run = true;
                peer.is_copied = has_all && is_removed;
            }
            Err(_) if budget.is_spent() => {
                peer.attempts = 0;
                peer.is_copied = false;
            }
            Err(_) if host.is_silent(id) => {}
            Err(_) => peer.attempts = peer.attempts.saturating_sub(1),
        }

        let is_gone = has_left && (result.is_err() || budget.is_spent());
        if !is_gone {
            self.peers.insert(id, peer);
        } else if peer.has_run && !peer.is_copied && view.is_voter(self.own) {
            let mut higher = view.config.members().map(NodeId::get).filter(|it| *it > self.own);
            if !higher.any(|it| view.is_voter(it) && host.is_reachable(it)) {
                self.mark_gap(id, peer.bookmark.as_ref());
            }
        }
        result.is_ok()
    }

    fn pass(
        &mut self,
        id: u64,
        bookmark: &mut Option<Bookmark>,
        budget: &mut Budget,
        host: &mut impl CopyHost,
    ) -> Result<bool, String> {
        let gaps = match &mut self.gaps {
            Some(gaps) => gaps,
            unknown => unknown.insert(find_gaps(host, self.own)?),
        };
        let recorded_index = self.log.lock().recorded_index;
        Pass::new(self.own, recorded_index, gaps).run(host, id, bookmark, budget)
    }

    fn mark_gap(&self, id: u64, bookmark: Option<&Bookmark>) {
        let since = bookmark.map_or_default(|(index, _)| format!(" since log entry {index}"));
        let detail = format!(
            "node {id} has left, and its logins, denials, backups and certificates{since} may be \
             missing"
        );
        warn!("the audit log has a gap: {detail}");

        self.log.with_buffer(|buffer| {
            let gap = buffer.local_record(AuditRecord::GAP);
            buffer.push(&AuditRecord { detail: Some(detail.into()), ..gap });
        });
    }

    /// Asks the learners of this leader whether they have copied. Returns when to ask again.
    fn await_learners(&mut self, view: &MemberView, host: &mut impl CopyHost) -> Duration {
        self.ready.retain(|id| view.awaits_vote(*id));
        let query = AuditQuery::new(records_of(None), 1);

        let mut pause = IDLE_PAUSE;
        for &id in view.records.0.keys().filter(|id| view.awaits_vote(**id)) {
            if !view.followers.contains(&id) {
                self.receiving.push(id);
                pause = pause.min(RETRY_PAUSE);
            } else if self.ready.contains(&id)
                || host.page(id, &query).is_ok_and(|page| page.recorded_index > 0)
            {
                self.ready.insert(id);
            } else {
                pause = BUSY_PAUSE;
            }
        }
        pause
    }
}
