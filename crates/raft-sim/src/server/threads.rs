//! The event loop and the log thread of a server, as steps. `applying` has the other threads.

use std::time::Duration;

use kv_node::replica::{Effect, Event};
use kv_node::reply::Reply;
use raft_core::{DropReason, Entries, Event as Told, Payload, RoleKind};
use raft_node::replica::{DiskNotice, FullDiskBudget};
use raft_storage::Room;
use raft_storage::thread::{LogEvent, LogRequest};

use super::driver_mutations::DriverMutation;
use super::node::{End, Process, Taken};
use super::schedule::{ScheduledEvent, Step, Timer};
use super::world::World;
use crate::violation::{Checked, check};

/// How often a full disk is looked at again.
pub(super) const LOOK_FOR_ROOM_AFTER: Duration = Duration::from_millis(200);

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
                    self.answered(at, Reply::failed(request_id, error))?;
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
                    if self.nodes[at].serving().is_none() {
                        self.tally.reach("elections won without a state");
                    }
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
        let is_full = self.process(at).is_some_and(|process| process.is_full);
        self.tally.reach(match notice {
            DiskNotice::Full => "nodes without room",
            DiskNotice::HasRoom => "nodes with room again",
            DiskNotice::TransfersLeadership(_) if is_full => "hand-overs for room",
            DiskNotice::TransfersLeadership(_) => "hand-overs to a faster disk",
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
            Step::Timer(timer, due) => {
                let Some(process) = self.process(at) else { return Ok(()) };
                if process.timers.get(&timer) != Some(&due) {
                    return Ok(());
                }
                process.timers.remove(&timer);
                self.timer_step(at, timer)
            }
            Step::Fetch(request) => {
                self.process(at).and_then(|process| process.unread.remove(&request));
                Ok(())
            }
        }
    }

    pub(super) fn schedule(&mut self, at: usize, after: Duration, step: Step) {
        if let Some(process) = &self.nodes[at].process {
            let start = process.start;
            self.schedule.push(self.now + after, ScheduledEvent::Step { at, start, step });
        }
    }

    /// Wakes a thread `after` this time, and about `lateness` later, unless it wakes by then.
    pub(super) fn set_alarm(
        &mut self,
        at: usize,
        timer: Timer,
        after: Duration,
        lateness: Duration,
    ) {
        let Some(process) = self.nodes[at].process.as_mut() else { return };
        // A slow disk stays slow, however much work is waiting for it.
        let is_in_time = |due: &_| timer == Timer::Save || *due <= self.now + after + 2 * lateness;
        if !process.timers.get(&timer).is_some_and(is_in_time) {
            let after = after + self.rng.around(lateness);
            process.timers.insert(timer, self.now + after);
            self.schedule(at, after, Step::Timer(timer, self.now + after));
        }
    }

    pub(super) fn ask_log(&mut self, at: usize, request: LogRequest) {
        let Some(process) = self.process(at) else { return };
        process.requests.push(request);
        if !std::mem::replace(&mut process.is_logging, true) {
            let takes = self.sync_time(at);
            self.schedule(at, takes, Step::Log);
        }
    }

    pub(super) fn sync_time(&mut self, at: usize) -> Duration {
        if let Some(conditions) = self.conditions {
            return conditions.sync_time(&mut self.rng);
        }

        // Both are drawn, so that a disk that is slow does not change everything that follows.
        let usual = self.rng.around(Duration::from_millis(1));
        let slow = self.rng.around(self.nodes[at].slow_sync.unwrap_or(usual));
        if self.nodes[at].slow_sync.is_some() { slow } else { usual }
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
        if let Err(error) = done {
            return self.log_failed(at, &error);
        }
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

    /// A server that was asked to stop has nothing left to do but what is under way already.
    fn finish(&mut self, at: usize) -> Checked {
        let Some(process) = self.process(at) else { return Ok(()) };
        while let Some(first) = process.requests.pop() {
            let next = || process.requests.pop();
            if let Err(error) = process.log.serve(first, next, &mut |_| {}) {
                return self.log_failed(at, &error);
            }
        }
        if let Err(refusal) = self.work_off(at) {
            return self.give_up(at, refusal);
        }
        let Some(process) = self.process(at) else { return Ok(()) };
        process.applier.finish_sweeps();
        process.applier.reject_pending();
        self.deliver_replies(at)?;
        self.check_all_answered(at)?;
        self.note(|| format!("node {} has stopped", at + 1));
        self.end(at, End::Stop)
    }
}
