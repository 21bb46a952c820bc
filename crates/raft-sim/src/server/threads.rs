//! What the real server has threads for, as steps: the loop, the log, the apply thread, the hub of
//! the watches, and the one that writes the state.

use std::sync::Arc;
use std::time::Duration;

use kv_server::testing::{
    ApplyWork, Deadline, Effect, Event, Notice, PendingQuery, Query, Read, Reply, read_error,
    version,
};
use raft_core::{DropReason, Entries, Event as Told, Payload, RoleKind, Time};
use raft_node::replica::{DiskNotice, FullDiskBudget};
use raft_storage::Room;
use raft_storage::thread::{LogEvent, LogRequest};

use super::driver_mutations::DriverMutation;
use super::node::{End, Process, Refusal, Taken};
use super::schedule::{ScheduledEvent, Step};
use super::world::World;
use crate::violation::{Checked, Violation, check};

/// How often a full disk is looked at again.
const LOOK_FOR_ROOM_AFTER: Duration = Duration::from_millis(200);

/// How many entries the state holds more when the loop is told at once.
const STORED_STEP: u64 = 1024;

impl World {
    /// One turn of the loop of a node: it takes these events, and what it says is done.
    pub(super) fn turn(&mut self, at: usize, events: Vec<Event>) -> Checked {
        let now = self.now;
        let Some(process) = &mut self.nodes[at].process else { return Ok(()) };
        if let Some(pause) = &mut process.pause {
            pause.events.extend(events);
            return Ok(());
        }
        let mut effects = Vec::new();
        for event in events {
            process.room.hear(&event);
            process.replica.handle(now, event, &mut effects);
        }
        if now >= process.replica.deadline() {
            process.replica.handle(now, Event::Wake, &mut effects);
        }
        process.replica.end_iteration(now, &mut effects);
        let mut stops = false;
        for effect in effects {
            stops |= matches!(effect, Effect::Stop);
            self.carry_out(at, effect)?;
        }
        if stops {
            return self.finish(at);
        }
        self.set_timer(at);
        Ok(())
    }

    fn set_timer(&mut self, at: usize) {
        let Some(process) = &mut self.nodes[at].process else { return };
        // Whatever is overdue is done a moment later: time passes.
        let due = process.replica.deadline().max(self.now + Duration::from_micros(10));
        if process.wakes_at != Some(due) {
            process.wakes_at = Some(due);
            let start = process.start;
            self.schedule.push(due, ScheduledEvent::Step { at, start, step: Step::Wake(due) });
        }
    }

    fn carry_out(&mut self, at: usize, effect: Effect) -> Checked {
        match effect {
            Effect::Send(message) => self.send(&message),
            Effect::Persist(write) => {
                self.check_full_disk_budget(at, &write.entries)?;
                self.note_commands(&write.entries);
                self.ask_log(at, LogRequest::Write(write));
            }
            Effect::ReadLog(read) => self.ask_log(at, LogRequest::Read(read)),
            Effect::Compact(upto) => {
                self.tally.reach("logs cut");
                self.ask_log(at, LogRequest::Compact(upto));
            }
            Effect::FreeLogRoom => self.ask_log(at, LogRequest::FreeRoom),
            Effect::Apply(work) => self.ask_applier(at, work)?,
            Effect::Fail(request_id, error) => {
                let is_untold = matches!(error, kv_proto::RpcError::LeadershipLost)
                    && self.plan.has(DriverMutation::FailureUntold);
                let is_stopping = self.process(at).is_some_and(|it| it.is_stopping);
                if !(is_untold || is_stopping && self.plan.has(DriverMutation::StoppedUntold)) {
                    self.answered(at, Reply { request_id, result: Err(error) })?;
                }
            }
            Effect::DiscardSnapshot => self.discard_snapshot(at),
            Effect::RoleChanged(change) => {
                let steps = self.steps;
                let Some(process) = self.process(at) else { return Ok(()) };
                let leads = change.role == RoleKind::Leader;
                if process.leads && !leads {
                    process.deposed_at = steps;
                }
                process.leads = leads;
                self.note(|| format!("node {} is {:?} in {}", at + 1, change.role, change.term));
                if leads {
                    self.tally.reach("elections won");
                    self.ledger.elect(at, change.term.get())?;
                }
            }
            Effect::Trace(Told::MessageDropped { from, reason }) => {
                let is_contradiction = reason == DropReason::ConflictsWithCommitted;
                check(!is_contradiction, "no leader contradicts what is committed", || {
                    format!("node {} was told so by {from}", at + 1)
                })?;
            }
            Effect::FollowCluster(_)
            | Effect::FollowPeers(_)
            | Effect::Trace(_)
            | Effect::SlowWrite(_)
            | Effect::Stop => {}
            Effect::Disk(notice) => self.hear_of_disk(at, notice),
        }
        Ok(())
    }

    fn hear_of_disk(&mut self, at: usize, notice: DiskNotice) {
        self.note(|| format!("node {} {notice}", at + 1));
        self.tally.reach(match notice {
            DiskNotice::Full => "nodes without room",
            DiskNotice::HasRoom => "nodes with room again",
            DiskNotice::TransfersLeadership(_) => "hand-overs for room",
            DiskNotice::Stalled(_) => "leaders whose disk stalled",
            DiskNotice::Slow(_) => "slow disks noticed",
        });
        let Some(process) = self.process(at) else { return };
        match notice {
            DiskNotice::Full => process.is_full = true,
            DiskNotice::HasRoom => {
                process.is_full = false;
                process.room.taken.clear();
            }
            DiskNotice::TransfersLeadership(_) | DiskNotice::Stalled(_) | DiskNotice::Slow(_) => {}
        }
    }

    /// What a node without room takes of commands is bounded: it is held in memory.
    fn check_full_disk_budget(&mut self, at: usize, entries: &Entries) -> Checked {
        let full_disk_budget = self.plan.sizes.full_disk_budget;
        let Some(process) = self.process(at).filter(|process| process.room.is_short()) else {
            return Ok(());
        };
        let commands = entries.iter().filter(|it| matches!(it.payload, Payload::Command(_)));
        let term = process.replica.raft().term();
        let taken = &mut process.room.taken;
        taken.retain(|it| entries.first().is_none_or(|first| it.index < first.at.index));
        taken.extend(commands.map(|entry| Taken {
            index: entry.at.index,
            bytes: entry.size_bytes(),
            is_earlier: entry.at.term < term,
        }));
        let taken: usize = taken.iter().map(|it| it.bytes).sum();
        // The last part is for the commands that free space.
        let FullDiskBudget { held_bytes, earlier_bytes } = full_disk_budget;
        let most = held_bytes + earlier_bytes + held_bytes / 32;
        if process.leads && entries.iter().any(|it| matches!(it.payload, Payload::Command(_))) {
            self.tally.reach("commands proposed without room");
        }
        check(taken <= most, "a node without room takes what it can afford", || {
            format!("node {} has taken {taken} bytes of commands of at most {most}", at + 1)
        })
    }

    pub(super) fn process(&mut self, at: usize) -> Option<&mut Process> {
        self.nodes[at].process.as_mut()
    }

    /// The process of a node does a step.
    pub(super) fn step(&mut self, at: usize, step: Step) -> Checked {
        if let Some(pause) = self.process(at).and_then(|process| process.pause.as_mut()) {
            pause.steps.push(step);
            return Ok(());
        }
        match step {
            Step::Wake(due) => {
                let is_due = self.process(at).is_some_and(|it| it.wakes_at == Some(due));
                if is_due {
                    self.turn(at, vec![Event::Wake])?;
                }
                Ok(())
            }
            Step::Log => self.log_step(at, false),
            Step::LookForRoom => self.log_step(at, true),
            Step::Apply => self.apply_step(at),
            Step::Hub => {
                self.hub_step(at);
                Ok(())
            }
            Step::ReadValues => self.read_values(at),
            Step::Save => self.save_step(at),
        }
    }

    fn schedule(&mut self, at: usize, after: Duration, step: Step) {
        if let Some(process) = &self.nodes[at].process {
            let start = process.start;
            self.schedule.push(self.now + after, ScheduledEvent::Step { at, start, step });
        }
    }

    /// Schedules a step of the hub, if it has work.
    pub(super) fn wake_hub(&mut self, at: usize) {
        let Some(process) = self.process(at) else { return };
        if process.hub.has_work() && !std::mem::replace(&mut process.is_hub_awake, true) {
            let takes = self.rng.around(Duration::from_millis(20));
            self.schedule(at, takes, Step::Hub);
        }
    }

    fn hub_step(&mut self, at: usize) {
        let reads_history = self.rng.coin();
        let Some(process) = self.process(at) else { return };
        process.is_hub_awake = false;
        process.hub.step(process.machine.store(), reads_history);
        self.wake_hub(at);
    }

    fn ask_log(&mut self, at: usize, request: LogRequest) {
        let Some(process) = self.process(at) else { return };
        process.requests.push(request);
        if !std::mem::replace(&mut process.is_logging, true) {
            let takes = self.sync_time(at);
            self.schedule(at, takes, Step::Log);
        }
    }

    fn sync_time(&mut self, at: usize) -> Duration {
        // Both are drawn, so that a disk that is slow does not change everything that follows.
        let usual = self.rng.around(Duration::from_millis(1));
        let slow = self.rng.around(Duration::from_millis(1500));
        if self.nodes[at].is_slow { slow } else { usual }
    }

    /// The log carries out what it was asked, or looks for room.
    fn log_step(&mut self, at: usize, looks: bool) -> Checked {
        let Some(process) = self.process(at) else { return Ok(()) };
        let mut told = Vec::new();
        let mut tell = |event| told.push(event);
        let done = if looks {
            process.looks_for_room = false;
            process.log.look_for_room(&mut tell)
        } else if let Some(first) = process.requests.pop() {
            process.log.serve(first, || process.requests.pop(), &mut tell)
        } else {
            Ok(())
        };
        process.log.report_room(&mut tell);
        done.map_err(|error| failed_log(&error))?;
        let goes_on = !process.requests.is_empty();
        if !looks {
            process.is_logging = goes_on;
        }
        let is_short = process.log.reported_room() != Room::Ample;
        let must_look = is_short && !std::mem::replace(&mut process.looks_for_room, is_short);
        if goes_on && !looks {
            let takes = self.sync_time(at);
            self.schedule(at, takes, Step::Log);
        }
        if must_look {
            self.schedule(at, LOOK_FOR_ROOM_AFTER, Step::LookForRoom);
        }
        let events = told.into_iter().filter_map(|event| self.heard(at, event)).collect();
        self.turn(at, events)
    }

    /// What the loop hears of what the log tells.
    fn heard(&mut self, at: usize, event: LogEvent) -> Option<Event> {
        match event {
            LogEvent::Persisted(id) => Some(Event::Persisted(id)),
            LogEvent::Read(read) => {
                self.tally.reach("log read back");
                Some(Event::LogRead(read))
            }
            LogEvent::Room(room) => {
                self.note(|| format!("the log of node {} has {room:?} room", at + 1));
                self.tally.reach(match room {
                    Room::Ample => "logs with room again",
                    Room::Low => "logs with little room",
                    Room::Scarce => "logs with hardly any room",
                });
                let is_unheard = self.plan.has(DriverMutation::RoomUnheard) && room == Room::Ample;
                (!is_unheard).then_some(Event::LogRoom(room))
            }
            LogEvent::Failed(_) => None,
        }
    }

    fn ask_applier(&mut self, at: usize, mut work: ApplyWork) -> Checked {
        if let (ApplyWork::Entries { entries, waiters }, true) =
            (&mut work, self.plan.has(DriverMutation::AnsweredUnapplied))
        {
            self.ledger.note(at, entries, self.now, &mut self.tally)?;
            for (_, request_id) in std::mem::take(waiters) {
                let reply = kv_proto::RpcReply::Put(kv_proto::PutReply { prev: None });
                let result = Ok((kv_proto::Header::default(), reply));
                self.answered(at, Reply { request_id, result })?;
            }
        }
        let overtakes = self.plan.has(DriverMutation::ReadOvertakes);
        let Some(process) = self.process(at) else { return Ok(()) };
        let is_read = |query: &Query| matches!(query, Query::Range(_));
        if overtakes && matches!(&work, ApplyWork::Query(work) if is_read(&work.query)) {
            process.works.push_front(work);
        } else {
            process.works.push_back(work);
        }
        if !std::mem::replace(&mut process.is_applying, true) {
            let takes = self.rng.around(Duration::from_micros(800));
            self.schedule(at, takes, Step::Apply);
        }
        Ok(())
    }

    /// The apply thread works off its queue.
    pub(super) fn apply_step(&mut self, at: usize) -> Checked {
        let mut events = Vec::new();
        if let Some(process) = self.process(at) {
            process.is_applying = false;
        }
        while let Some(work) = self.process(at).and_then(|process| process.works.pop_front()) {
            match self.work(at, work) {
                Ok(event) => events.extend(event),
                Err(Refusal::System(why)) => return self.give_up(at, &why),
                Err(Refusal::Broken(violation)) => return Err(violation),
            }
        }
        let Some(process) = self.nodes[at].process.as_mut() else { return Ok(()) };
        self.ledger.check_digest(at, process.machine.store().digest())?;
        let (stored, version) = (process.machine.stored(), version(process.machine.store()));
        events.extend(process.reports.newly_stored(stored, STORED_STEP).map(Event::Stored));
        events.extend(process.reports.changed_version(version).map(Event::ClusterChanged));
        let clock = process.machine.store().clock();
        if std::mem::replace(&mut process.known_clock, clock) != clock {
            events.push(Event::Notice(Notice::Clock(clock)));
        }
        let store = process.machine.store();
        process.hub.applied(store.position().term);
        if store.member_changes() != process.known_members {
            process.known_members = store.member_changes();
            events.push(Event::Notice(Notice::Members(Arc::clone(store.member_records()))));
        }
        let term = store.position().term;
        if std::mem::replace(&mut process.known_term, term) != term {
            events.push(Event::Notice(Notice::AppliedTerm(term)));
        }
        if self.plan.has(DriverMutation::CutUnsaved) {
            let applied = process.machine.store().applied_index();
            events.push(Event::Stored(raft_core::Index::new(applied)));
        }
        let is_due = process.machine.stored() < process.machine.applied();
        if is_due && !std::mem::replace(&mut process.is_saving, true) {
            let pause = self.rng.between(Duration::from_millis(1), Duration::from_millis(600));
            self.schedule(at, pause, Step::Save);
        }
        self.wake_hub(at);
        self.turn(at, events)
    }

    /// One piece of work of the apply thread; what the loop hears of it.
    fn work(&mut self, at: usize, work: ApplyWork) -> Result<Option<Event>, Refusal> {
        if self.nodes[at].process.is_none() {
            return Ok(None);
        }
        let mut answers = Vec::new();
        match work {
            ApplyWork::Entries { entries, waiters } => {
                self.ledger
                    .note(at, &entries, self.now, &mut self.tally)
                    .map_err(Refusal::Broken)?;
                let Some(process) = self.nodes[at].process.as_mut() else { return Ok(None) };
                process.machine.apply(&entries, &waiters, &mut answers)?;
            }
            ApplyWork::Query(query) => self.answer_query(at, query, &mut answers)?,
            ApplyWork::ReadLog(read) => self.ask_log(at, LogRequest::Read(read)),
            ApplyWork::SendSnapshot(request) => return Ok(self.send_snapshot(at, &request)),
            ApplyWork::CancelSnapshots => self.cancel_snapshots(at),
            ApplyWork::InstallSnapshot(snapshot) => return self.install(at, &snapshot).map(Some),
        }
        answers
            .into_iter()
            .try_for_each(|answer| self.answered(at, answer))
            .map_err(Refusal::Broken)?;
        Ok(None)
    }

    /// The apply thread answers a query, or leaves its values to another thread.
    fn answer_query(
        &mut self,
        at: usize,
        query: PendingQuery,
        answers: &mut Vec<Reply>,
    ) -> Result<(), Refusal> {
        let now = self.now;
        let Some(process) = self.nodes[at].process.as_mut() else { return Ok(()) };
        let PendingQuery { waiter: request_id, query, term, deadline } = query;
        match query {
            Query::Range(range) => {
                match process.machine.read(request_id, &range, term, may_read(deadline, now)) {
                    Read::Done(reply) => answers.push(reply),
                    Read::Pending(found) if found.is_complete() => {
                        answers.push(found.answer(Ok(()))?);
                    }
                    Read::Pending(found) => {
                        process.unread.push((found, deadline));
                        let takes = self.rng.around(Duration::from_millis(4));
                        self.schedule(at, takes, Step::ReadValues);
                    }
                }
            }
            Query::Status(status) => {
                let status = status.expect("the loop has completed it");
                answers.push(process.machine.status(request_id, *status));
            }
            Query::Digests(difference) => {
                answers.push(process.machine.digests(request_id, term, difference));
            }
            Query::Lease(query, time) => {
                answers.push(process.machine.lease(request_id, &query, time, term));
            }
            Query::Transaction(bytes) => {
                let may = may_read(deadline, now);
                answers.push(process.machine.read_transaction(request_id, &bytes, term, may));
            }
            Query::Redirect(error) => answers.push(Reply { request_id, result: Err(error) }),
            Query::Time => answers.push(process.machine.time(request_id, term)),
            // Nobody asks for these here: a backup has a thread of its own and waits for the disk,
            // and no simulated node serves HTTP or operators.
            Query::Backup(_)
            | Query::Admin(_)
            | Query::Health(_)
            | Query::CaughtUp
            | Query::Auth(..)
            | Query::Denied(_)
            | Query::Trace(..)
            | Query::Inspect(..) => {}
        }
        Ok(())
    }

    /// A thread reads the values of one of the answers that wait for them, in whichever order.
    fn read_values(&mut self, at: usize) -> Checked {
        let Some(process) = self.nodes[at].process.as_mut() else { return Ok(()) };
        if process.unread.is_empty() {
            return Ok(());
        }
        let (found, deadline) = process.unread.swap_remove(self.rng.place(process.unread.len()));
        let answer = found.answer(may_read(deadline, self.now)).map_err(|error| Violation {
            rule: "a sound state file goes on",
            detail: error.to_string(),
        })?;
        self.tally.reach("values read beside");
        self.answered(at, answer)
    }

    /// What was applied is written behind, or it is looked for room.
    fn save_step(&mut self, at: usize) -> Checked {
        let is_unheard = self.plan.has(DriverMutation::StateRoomUnheard);
        let Some(process) = self.nodes[at].process.as_mut() else { return Ok(()) };
        process.steps.step();
        let mut events = Vec::new();
        for waits in process.state_room.try_iter() {
            process.state_waits = waits;
            if waits {
                self.tally.reach("state files without room");
            }
            if waits || !is_unheard {
                events.push(Event::StateRoom(waits));
            }
        }
        let store = process.machine.store();
        if let Err(error) = store.check() {
            let rule = "a sound state file goes on";
            return Err(Violation { rule, detail: error.to_string() });
        }
        let stored = process.machine.stored();
        events.extend(process.reports.newly_stored(stored, 1).map(Event::Stored));
        process.is_saving = process.machine.stored() < process.machine.applied();
        let (goes_on, waits) = (process.is_saving, process.state_waits);
        if goes_on {
            let pause = self.rng.between(Duration::from_millis(1), Duration::from_millis(600));
            let takes = self.sync_time(at);
            self.schedule(at, if waits { LOOK_FOR_ROOM_AFTER } else { pause + takes }, Step::Save);
        }
        self.turn(at, events)
    }

    /// A server that was asked to stop has nothing left to do but what is under way already.
    fn finish(&mut self, at: usize) -> Checked {
        let Some(process) = self.process(at) else { return Ok(()) };
        while let Some(first) = process.requests.pop() {
            let next = || process.requests.pop();
            let done = process.log.serve(first, next, &mut |_| {});
            done.map_err(|error| failed_log(&error))?;
        }
        while let Some(work) = self.process(at).and_then(|process| process.works.pop_front()) {
            match self.work(at, work) {
                Ok(_) => {}
                Err(Refusal::System(_)) => break,
                Err(Refusal::Broken(violation)) => return Err(violation),
            }
        }
        while self.process(at).is_some_and(|process| !process.unread.is_empty()) {
            self.read_values(at)?;
        }
        self.check_all_answered(at)?;
        self.note(|| format!("node {} has stopped", at + 1));
        self.end(at, End::Stop)
    }
}

/// Whether a read is still waited for.
fn may_read(deadline: Deadline, now: Time) -> Result<(), kv_proto::RpcError> {
    deadline.check(now).map_err(|why| read_error(&why))
}

fn failed_log(error: &dyn std::fmt::Display) -> Violation {
    Violation { rule: "a sound log goes on", detail: error.to_string() }
}
