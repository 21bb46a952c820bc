//! [`Ledger`]: the reference against which every node and every response is checked. It holds the
//! committed log, and the *single copy*: a store that applies each entry exactly once.
//!
//! `requests` checks that responses are linearizable. The single copy is a real store, so `leases`,
//! `outcomes`, `quotas`, `rights` and `standby` check its rules in turn, and `history` remembers
//! what it has compacted.

mod history;
mod leases;
mod outcomes;
mod quotas;
mod requests;
mod rights;
mod standby;

use std::collections::BTreeMap;
use std::time::Duration;

use kv_node::replica::Call;
use kv_node::snapshots::{read_members, write_members};
use kv_proto::standby::Step;
use kv_proto::{
    ClusterSettings, Compact, LeaseId, Limits, LogCommand, MemberRecord, MemberRecords, Principal,
    Proof, Revision, RpcError, RpcReply, Setting, Wanted, Write, WriteOutcome,
};
use kv_store::{Applied, Position, Retention, Store};
use raft_core::{ClusterConfig, Command, Entries, Entry, NodeId, Payload, Time};

use self::history::History;
use self::leases::Leases;
pub(super) use self::outcomes::KEPT_MILLIS;
use self::outcomes::Outcomes;
use self::quotas::QuotaModel;
use self::requests::{Origin, Requests, standby_command};
pub(super) use self::rights::{ALL_KEYS, Needs, RightsHistory};
use self::standby::StandbyModel;
use super::Tally;
use super::clients::Fate;
use super::node::bootstrap_members;
use super::plan::Plan;
use super::read::Selection;
use super::request::ClientRequest;
use super::source::{self, Source};
use super::users::Sender;
use crate::violation::{Checked, Violation, check};

#[derive(Debug)]
pub(super) struct Ledger {
    /// The single copy. It applies each entry when the first node does.
    copy: Store,
    entries: Vec<Entry>,
    /// The digest after each entry.
    digests: Vec<u64>,
    requests: Requests,
    history: History,
    leases: Leases,
    outcomes: Outcomes,
    pub(super) quotas: QuotaModel,
    rights: RightsHistory,
    standby: StandbyModel,
    flags: ClusterSettings,
    /// Whether a leader may shorten even a history without a limit on its size.
    bounds_history: bool,
    /// The settings that were in force in the term of the last entry, the current ones last.
    settings: Vec<ClusterSettings>,
    /// A new feature level that was not checked yet.
    rise: Option<LevelRise>,
    /// The id of the leader of each term.
    leaders: BTreeMap<u64, u64>,
}

/// A rise of the cluster's feature level.
#[derive(Debug)]
pub(super) struct LevelRise {
    pub(super) level: u32,
    /// Whether the level came with the first command of the cluster.
    pub(super) is_bootstrap: bool,
}

impl Ledger {
    pub(super) fn new(plan: &Plan) -> Self {
        let sizes = &plan.sizes;
        let retention = Retention { revisions: sizes.revisions, ..Retention::default() };
        Self {
            copy: Store::with_retention(Limits::default(), retention),
            entries: Vec::new(),
            digests: Vec::new(),
            requests: Requests::default(),
            history: History::default(),
            leases: Leases::default(),
            outcomes: Outcomes::default(),
            quotas: QuotaModel::default(),
            rights: RightsHistory::default(),
            standby: StandbyModel::new(),
            flags: sizes.flags(),
            bounds_history: plan.policy.memory_bytes.is_some()
                || plan.standby.is_some()
                || plan.has_quotas,
            settings: vec![sizes.flags()],
            rise: None,
            leaders: BTreeMap::new(),
        }
    }

    /// Checks the entries that a node is about to apply, and adds the new ones to the ledger.
    pub(super) fn note(
        &mut self,
        node: usize,
        entries: &Entries,
        now: Time,
        tally: &mut Tally,
    ) -> Checked {
        for entry in entries.iter() {
            let place = usize::try_from(entry.at.index.get() - 1).unwrap_or(usize::MAX);
            let Some(known) = self.entries.get(place) else {
                self.add(node, entry, now, tally)?;
                continue;
            };

            let rule = "all nodes apply one log";
            check(known == entry, rule, || {
                format!("node {} applies {} for {}", node + 1, entry.at, known.at)
            })?;
        }
        Ok(())
    }

    /// Appends an entry that `node` is the first to apply.
    fn add(&mut self, node: usize, entry: &Entry, now: Time, tally: &mut Tally) -> Checked {
        let due = self.entries.len() as u64 + 1;
        check(entry.at.index.get() == due, "entries are applied one after the other", || {
            format!("node {} applies {}, and {due} comes next", node + 1, entry.at)
        })?;

        let at = Position { term: entry.at.term.get(), index: due };
        if at.term != self.copy.position().term {
            self.settings.drain(..self.settings.len() - 1);
        }

        if let Payload::Command(command) = &entry.payload {
            self.apply(at, command, now, tally)?;
        } else if let Payload::Config(members) = &entry.payload {
            self.copy.set_members(at, &write_members(members)).map_err(broken)?;
        } else {
            self.copy.skip(at).map_err(broken)?;
        }

        self.entries.push(entry.clone());
        self.digests.push(self.copy.digest().1);
        Ok(())
    }

    /// Applies a command to the single copy, and checks its effects.
    fn apply(&mut self, at: Position, command: &Command, now: Time, tally: &mut Tally) -> Checked {
        let before = self.copy.revision();
        let leases_before = self.leases.count();
        let level = self.copy.cluster().feature_level;
        let had_alarm = !self.copy.alarms().is_empty();
        let was_closed = self.standby.is_closed();
        let needed = LogCommand::feature_level(command);

        let response = self.copy.apply(at, command).map_err(broken)?;
        let revision = self.copy.revision();
        let origin = self.requests.origin(command);
        self.follow_level(level, needed, origin)?;

        if let Some(step) = standby_command(command) {
            self.standby.observe(&step, &response, &self.copy, tally)?;
            if let (Step::Copy { .. }, Ok(_)) = (&step.step, &response.result) {
                self.history.jump(revision, self.standby.pairs.clone(), now);
            }
        }
        if was_closed {
            self.standby.check_content(&self.copy)?;
        }

        // A tick may create several revisions. Those that a new timeline skips are compacted.
        for created in before.next().max(self.copy.compacted_revision()).get()..=revision.get() {
            let created = Revision::new(created);
            let all = self.copy.range(&Selection::All.range(Some(created))).map_err(broken)?;
            self.history.push(created, all.kvs, now);
            if origin.is_none() {
                Leases::check_expiry(self.history.events_from(created))?;
            }
        }

        self.check_alarm(had_alarm, before, tally)?;
        self.quotas.observe(&self.copy, before, self.history.at(revision), tally)?;
        self.requests.observe(command, &response, &self.copy)?;
        if was_closed && let Some(early) = origin.filter(|it| it.what.needs_open_cluster()) {
            tally.reach("writes before the opening");
            let rule = "a standby accepts no write before it opens";
            let not_applied = Ok(RpcReply::Outcome(WriteOutcome::NotApplied));
            let is_rejected = response.result.is_err() || response.result == not_applied;
            return check(is_rejected, rule, || format!("{early:?}"));
        }

        let is_denied = response.result.as_ref().is_err_and(RpcError::is_denial);
        self.leases.observe(&self.copy, origin.filter(|_| !is_denied), now, tally)?;
        self.leases.check_keys(self.history.at(revision))?;

        // A command without an origin is the leader's own, and the rules for clients do not apply.
        let Some(Origin { what, sent }) = origin else {
            if revision != before {
                tally.reach("keys expired");
            }
            return self.check_own_compaction(command, now, tally);
        };

        let has_changed = revision != before || self.leases.count() != leases_before;
        if has_changed || response.result.is_ok() && what.owner().is_none() {
            self.check_sender(command, what)?;
        }
        if let (ClientRequest::Users(change), Ok(RpcReply::Applied)) = (what, &response.result)
            && self.rights.push(revision, change, self.copy.auth())
        {
            tally.reach("authorities replaced");
        }
        match standby_command(command).filter(|_| response.result.is_ok()).map(|it| it.step) {
            Some(Step::Users { source, .. }) => {
                self.rights.replace(revision, &source::users(source), source.is_enabled);
            }
            Some(Step::Open | Step::Promote { .. }) => {
                self.leases.promise_all(sent + Duration::from_millis(source::TTL_MILLIS));
            }
            _ => {}
        }
        if let (ClientRequest::Set(..), Ok(_)) = (what, &response.result) {
            tally.reach("settings changed");
            self.settings.push(self.copy.settings().or(&self.flags));
        }

        if is_denied {
            // A denial does not count as the outcome of a write with an identity.
            tally.reach("writes denied when they were applied");
            let has_certificate =
                matches!(Principal::split(command).0.proof(), Some(Proof::Certificate(_)));
            if has_certificate && response.result.as_ref().is_err_and(RpcError::needs_login) {
                tally.reach("writes with a revoked certificate in the log");
            }
            return check(!has_changed, "a denied write changes nothing", || format!("{what:?}"));
        }
        self.outcomes.observe(what, &response, has_changed, self.copy.clock().now, tally)
    }

    /// Checks the level that a client's command has needed, and notes a rise.
    fn follow_level(&mut self, before: u32, needed: u32, origin: Option<Origin>) -> Checked {
        let level = self.copy.cluster().feature_level;
        if level > before {
            let has_commands =
                self.entries.iter().any(|it| matches!(it.payload, Payload::Command(_)));
            self.rise = Some(LevelRise { level, is_bootstrap: !has_commands });
        }

        let rule = "no command enters the log before its feature level";
        check(origin.is_none() || needed <= level, rule, || format!("{origin:?} at level {level}"))
    }

    /// Checks that no revision after `before` has put a key, if an alarm was raised beforehand.
    fn check_alarm(&self, had_alarm: bool, before: Revision, tally: &mut Tally) -> Checked {
        let is_raised = !self.copy.alarms().is_empty();
        if is_raised != had_alarm {
            tally.reach(if had_alarm { "alarms cleared" } else { "alarms raised" });
        }

        let mut events = self.history.events_from(before.next()).iter();
        let put = events.find(|event| had_alarm && event.kind == kv_proto::EventKind::Put);
        check(put.is_none(), "nothing is put while the alarm is raised", || format!("{put:?}"))
    }

    /// Checks that a leader's own compaction respects the retention settings.
    fn check_own_compaction(&self, command: &Command, now: Time, tally: &mut Tally) -> Checked {
        let Ok(LogCommand::Write(Write::Command(command))) = LogCommand::decode(command) else {
            return Ok(());
        };
        let kv_proto::Command::Compact(Compact::Revision(oldest)) = command else { return Ok(()) };

        let limits = |setting| self.settings.iter().filter_map(move |it| it.get(setting));
        let behind = self.copy.revision().get() - oldest.get();
        let age = self.history.age(oldest, now);
        let are_too_many = limits(Setting::KeepRevisions).any(|kept| behind >= kept);
        let is_old =
            limits(Setting::KeepTime).any(|kept| kept > 0 && age >= Duration::from_millis(kept));
        let may_lack_space = self.bounds_history || self.setting(Setting::KeepSize) < u64::MAX;

        if !(are_too_many || is_old) && may_lack_space {
            tally.reach("compactions for space");
            return Ok(());
        }
        tally.reach(if are_too_many { "compactions by number" } else { "compactions by age" });
        check(are_too_many || is_old, "history is kept as long as the settings say", || {
            format!("the leader compacts to {oldest} at {}", self.copy.revision())
        })
    }

    /// Checks that somebody with the right has sent a command that took effect.
    fn check_sender(&self, command: &Command, what: ClientRequest) -> Checked {
        // A leader may propose the same compaction or removal by itself.
        let may_be_own = Principal::split(command).0 == Principal::Node && !what.is_client_only();
        let Some(needs) = Needs::of(what).filter(|_| !may_be_own) else { return Ok(()) };

        let rights = self.rights.current();
        let senders = self.requests.senders(command);
        let is_permitted = senders.iter().any(|sender| rights.permits(*sender, needs));
        check(is_permitted, "nobody writes without the right", || {
            format!("{what:?} of {senders:?} takes effect with {rights:?}")
        })
    }

    /// Returns the value of a setting after the last applied entry.
    pub(super) fn setting(&self, setting: Setting) -> u64 {
        self.settings[self.settings.len() - 1].limit(setting)
    }

    pub(super) fn take_rise(&mut self) -> Option<LevelRise> {
        self.rise.take()
    }

    pub(super) fn rights(&self) -> &RightsHistory {
        &self.rights
    }

    /// The members after the last applied entry.
    pub(super) fn members(&self, plan: &Plan) -> ClusterConfig {
        let members = read_members(self.copy.members(), &bootstrap_members(plan, NodeId::new(1)));
        members.unwrap_or_else(|why| unreachable!("they were encoded here: {why}"))
    }

    /// The members that were added or removed.
    pub(super) fn member_records(&self) -> &MemberRecords {
        self.copy.member_records()
    }

    /// Whether every recorded membership change is finished.
    pub(super) fn has_wanted_members(&self, plan: &Plan) -> bool {
        let members = self.members(plan);
        let is_done = |(id, record): (&u64, &MemberRecord)| {
            let id = NodeId::new(*id);
            match record.wanted {
                Wanted::Removed => !members.is_member(id),
                Wanted::Member(_) => members.voters.contains(&id),
                _ => true,
            }
        };
        members.outgoing.is_none() && self.member_records().0.iter().all(is_done)
    }

    /// The state after the last applied entry.
    pub(super) fn copy(&self) -> &Store {
        &self.copy
    }

    pub(super) fn standby(&self) -> &StandbyModel {
        &self.standby
    }

    pub(super) fn source_mut(&mut self) -> &mut Source {
        &mut self.standby.source
    }

    pub(super) fn history(&self) -> &History {
        &self.history
    }

    pub(super) fn len(&self) -> u64 {
        self.entries.len() as u64
    }

    /// Checks the digest of a node that has applied everything up to `index`.
    pub(super) fn check_digest(&self, node: usize, (index, digest): (u64, u64)) -> Checked {
        let place = usize::try_from(index).unwrap_or(usize::MAX).checked_sub(1);
        let known = place.and_then(|place| self.digests.get(place));
        check(index == 0 || known == Some(&digest), "equal indexes give equal states", || {
            format!("node {} has {digest:x} at {index}, others {known:x?}", node + 1)
        })
    }

    /// Begins to collect the responses that a new request may get.
    pub(super) fn open(
        &mut self,
        number: usize,
        what: ClientRequest,
        call: Call,
        sender: Sender,
        now: Time,
    ) {
        let origin = Origin { what, sent: self.leases.real_time(now) };
        self.requests.open(number, origin, call, sender, &self.copy);
    }

    /// Returns whether this response to an open request is linearizable.
    pub(super) fn allows(&self, number: usize, response: &Applied) -> bool {
        self.requests.allows(number, response)
    }

    /// Returns whether this is a true summary of such a response.
    pub(super) fn allows_without_pairs(&self, number: usize, response: &Applied) -> bool {
        self.requests.allows_without_pairs(number, response)
    }

    /// Records that a client counts on a lease for `ttl` from when it sent its request.
    pub(super) fn promise(&mut self, number: usize, id: LeaseId, ttl: Duration) {
        if let Some(sent) = self.requests.sent_at(number) {
            self.leases.promise(id, sent, ttl);
        }
    }

    /// Closes a request. A rejected request must never take effect.
    pub(super) fn close(&mut self, number: usize, fate: Fate) -> Checked {
        self.requests.close(number, fate)
    }

    /// Records an election, and checks that its term has no other leader.
    pub(super) fn elect(&mut self, node: usize, term: u64) -> Checked {
        let id = node as u64 + 1;
        let leader = *self.leaders.entry(term).or_insert(id);
        check(leader == id, "a term has one leader", || {
            format!("node {id} and node {leader} lead in term {term}")
        })
    }
}

fn broken(error: impl std::error::Error) -> Violation {
    Violation { rule: "a store in memory applies everything", detail: error.to_string() }
}
