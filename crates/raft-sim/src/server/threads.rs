//! The event loop and the log thread of a server, as steps. `applying` has the other threads.

use std::time::Duration;

use kv_node::replica::{Effect, Event};
use kv_node::reply::Reply;
use raft_core::{DropReason, Entries, Event as CoreEvent, Payload, RoleKind};
use raft_node::replica::{DiskNotice, FullDiskBudget};
use raft_storage::Room;
use raft_storage::thread::{LogEvent, LogRequest};

use super::driver_mutations::DriverMutation;
use super::node::{AcceptedCommand, End, Process};
use super::schedule::{ScheduledEvent, Step, Timer};
use super::world::World;
use crate::violation::{Checked, check};

/// How often a full disk is checked for free space.
pub(super) const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Why the log thread wakes up.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LogTask {
    ServeRequests,
    CheckSpace,
}

impl World {
    /// Runs one iteration of a node's event loop, and executes its effects.
    pub(super) fn turn(&mut self, at: usize, events: Vec<Event>) -> Checked {
        let now = self.now;
        let Some(process) = &mut self.nodes[at].process else { return Ok(()) };
        if let Some(pause) = &mut process.pause {
            pause.events.extend(events);
            return Ok(());
        }

        let mut effects = Vec::new();
        for event in events {
            process.space.observe(&event);
            process.replica.handle(now, event, &mut effects);
        }
        if now >= process.replica.deadline() {
            process.replica.handle(now, Event::Wake, &mut effects);
        }
        process.replica.end_iteration(now, &mut effects);

        let mut stops = false;
        for effect in effects {
            stops |= matches!(effect, Effect::Stop);
            self.execute(at, effect)?;
        }
        if stops {
            return self.finish(at);
        }
        self.schedule_wake(at);
        Ok(())
    }

    /// Schedules the next iteration of a node's event loop for the replica's deadline.
    fn schedule_wake(&mut self, at: usize) {
        let Some(process) = &mut self.nodes[at].process else { return };
        // Time passes before the next iteration, even if something is overdue.
        let due = process.replica.deadline().max(self.now + Duration::from_micros(10));
        if process.wakes_at != Some(due) {
            process.wakes_at = Some(due);
            let start = process.start;
            self.schedule.push(due, ScheduledEvent::Step { at, start, step: Step::Wake(due) });
        }
    }

    fn execute(&mut self, at: usize, effect: Effect) -> Checked {
        match effect {
            Effect::Send(message) => self.send(&message),
            Effect::Persist(write) => {
                self.check_full_disk_budget(at, &write.entries)?;
                self.note_commands(&write.entries);
                self.queue_log_request(at, LogRequest::Write(write));
            }
            Effect::ReadLog(read) => self.queue_log_request(at, LogRequest::Read(read)),
            Effect::Compact(upto) => {
                self.tally.reach("logs cut");
                self.queue_log_request(at, LogRequest::Compact(upto));
            }
            Effect::FreeLogRoom => self.queue_log_request(at, LogRequest::FreeRoom),
            Effect::Apply(work) => self.queue_apply_work(at, work)?,
            Effect::Fail(request_id, error) => {
                let is_untold = matches!(error, kv_proto::RpcError::LeadershipLost)
                    && self.plan.has(DriverMutation::FailureUntold);
                let is_stopping = self.process(at).is_some_and(|it| it.is_stopping);
                let is_untold_at_stop = is_stopping && self.plan.has(DriverMutation::StoppedUntold);
                if !is_untold && !is_untold_at_stop {
                    self.handle_response(at, Reply::failed(request_id, error))?;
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
            Effect::Trace(CoreEvent::MessageDropped { from, reason }) => {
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
            Effect::Disk(notice) => self.observe_disk(at, notice),
        }
        Ok(())
    }

    fn observe_disk(&mut self, at: usize, notice: DiskNotice) {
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
                process.space.taken.clear();
            }
            DiskNotice::TransfersLeadership(_) | DiskNotice::Stalled(_) | DiskNotice::Slow(_) => {}
        }
    }

    /// Checks that the commands which a node accepts on a full disk stay within their budget.
    fn check_full_disk_budget(&mut self, at: usize, entries: &Entries) -> Checked {
        let full_disk_budget = self.plan.sizes.full_disk_budget;
        let Some(process) = self.process(at).filter(|process| process.space.is_short()) else {
            return Ok(());
        };

        let commands = entries.iter().filter(|it| matches!(it.payload, Payload::Command(_)));
        let term = process.replica.raft().term();
        let taken = &mut process.space.taken;
        // The new entries may overwrite commands that were counted earlier.
        taken.retain(|it| entries.first().is_none_or(|first| it.index < first.at.index));
        taken.extend(commands.map(|entry| AcceptedCommand {
            index: entry.at.index,
            bytes: entry.size_bytes(),
            is_earlier: entry.at.term < term,
        }));

        let taken: usize = taken.iter().map(|it| it.bytes).sum();
        let FullDiskBudget { held_bytes, earlier_bytes } = full_disk_budget;
        // Commands that free space have an allowance of their own.
        let freeing_bytes = held_bytes / 32;
        let limit = held_bytes + earlier_bytes + freeing_bytes;

        if process.leads && entries.iter().any(|it| matches!(it.payload, Payload::Command(_))) {
            self.tally.reach("commands proposed without room");
        }
        check(taken <= limit, "a node without room takes what it can afford", || {
            format!("node {} has taken {taken} bytes of commands of at most {limit}", at + 1)
        })
    }

    pub(super) fn process(&mut self, at: usize) -> Option<&mut Process> {
        self.nodes[at].process.as_mut()
    }

    /// Runs a scheduled step, or defers it while the process is paused.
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
            Step::Log => self.log_step(at, LogTask::ServeRequests),
            Step::CheckSpace => self.log_step(at, LogTask::CheckSpace),
            Step::Timer(timer, due) => {
                let Some(process) = self.process(at) else { return Ok(()) };
                if process.timers.get(&timer) != Some(&due) {
                    return Ok(());
                }
                process.timers.remove(&timer);
                self.timer_step(at, timer)
            }
            Step::Fetch(request) => {
                if let Some(process) = self.process(at) {
                    process.unread.remove(&request);
                }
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

    /// Wakes a thread `after` this time plus a random delay of about `lateness`. Does nothing if
    /// the thread is already due by then.
    pub(super) fn wake_thread(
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

    pub(super) fn queue_log_request(&mut self, at: usize, request: LogRequest) {
        let Some(process) = self.process(at) else { return };
        process.requests.push(request);
        if !process.is_logging {
            process.is_logging = true;
            let takes = self.sync_time(at);
            self.schedule(at, takes, Step::Log);
        }
    }

    pub(super) fn sync_time(&mut self, at: usize) -> Duration {
        if let Some(conditions) = self.conditions {
            return conditions.sync_time(&mut self.rng);
        }

        // Both are always drawn, so that a slow disk does not shift all later random draws.
        let usual = self.rng.around(Duration::from_millis(1));
        let slow = self.rng.around(self.nodes[at].slow_sync.unwrap_or(usual));
        if self.nodes[at].slow_sync.is_some() { slow } else { usual }
    }

    /// Runs one step of a node's log thread, and reports the results to the event loop.
    fn log_step(&mut self, at: usize, task: LogTask) -> Checked {
        let Some(process) = self.process(at) else { return Ok(()) };
        let mut log_events = Vec::new();
        let mut report = |event| log_events.push(event);
        let done = if task == LogTask::CheckSpace {
            process.is_space_check_pending = false;
            process.log.look_for_room(&mut report)
        } else if let Some(first) = process.requests.pop() {
            process.log.serve(first, || process.requests.pop(), &mut report)
        } else {
            Ok(())
        };
        process.log.report_room(&mut report);
        if let Err(error) = done {
            return self.log_failed(at, &error);
        }

        // Schedule the next steps: at most one of each task is pending.
        let has_requests = !process.requests.is_empty();
        if task == LogTask::ServeRequests {
            process.is_logging = has_requests;
        }
        let is_short = process.log.reported_room() != Room::Ample;
        let needs_space_check = is_short && !process.is_space_check_pending;
        process.is_space_check_pending |= is_short;
        if has_requests && task == LogTask::ServeRequests {
            let takes = self.sync_time(at);
            self.schedule(at, takes, Step::Log);
        }
        if needs_space_check {
            self.schedule(at, SPACE_CHECK_INTERVAL, Step::CheckSpace);
        }

        let events = log_events
            .into_iter()
            .filter_map(|event| self.translate_log_event(at, event))
            .collect();
        self.turn(at, events)
    }

    /// Translates an event of the log into one for the event loop.
    fn translate_log_event(&mut self, at: usize, event: LogEvent) -> Option<Event> {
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

    /// Completes a graceful shutdown: drains the queues, and responds to all pending requests.
    fn finish(&mut self, at: usize) -> Checked {
        let Some(process) = self.process(at) else { return Ok(()) };
        while let Some(first) = process.requests.pop() {
            let next = || process.requests.pop();
            if let Err(error) = process.log.serve(first, next, &mut |_| {}) {
                return self.log_failed(at, &error);
            }
        }
        if let Err(failure) = self.drain_apply_queue(at) {
            return self.give_up(at, failure);
        }

        let Some(process) = self.process(at) else { return Ok(()) };
        process.applier.finish_sweeps();
        process.applier.reject_pending();
        self.deliver_replies(at)?;
        self.check_no_request_open(at)?;

        self.note(|| format!("node {} has stopped", at + 1));
        self.end(at, End::Stop)
    }
}
