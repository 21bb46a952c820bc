//! The event loop and the log thread of a simulated server, as steps. `applying` has the other
//! threads.

use std::time::Duration;

use kv_node::replica::{Effect, Event};
use kv_node::reply::Reply;
use raft_core::{DropReason, Entries, Event as CoreEvent, Payload, RoleKind};
use raft_driver::replica::{DiskNotice, FullDiskBudget};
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
    pub(super) fn turn(&mut self, node_index: usize, events: Vec<Event>) -> Checked {
        let now = self.now;
        let Some(process) = &mut self.nodes[node_index].process else { return Ok(()) };
        if let Some(pause) = &mut process.pause {
            pause.events.extend(events);
            return Ok(());
        }

        let mut effects = Vec::new();
        for event in events {
            process.space.observe(&event);
            process.silent_peers.observe_event(&event);
            process.replica.handle(now, event, &mut effects);
        }
        if now >= process.replica.deadline() {
            process.replica.handle(now, Event::Wake, &mut effects);
        }
        process.replica.end_iteration(now, &mut effects);

        for effect in &effects {
            process.silent_peers.observe_effect(effect);
        }
        process.silent_peers.end_step(process.replica.raft())?;

        let mut stops = false;
        for effect in effects {
            stops |= matches!(effect, Effect::Stop);
            self.execute(node_index, effect)?;
        }
        if stops {
            return self.finish(node_index);
        }
        self.schedule_wake(node_index);
        Ok(())
    }

    /// Schedules the next iteration of a node's event loop for the replica's deadline.
    fn schedule_wake(&mut self, node_index: usize) {
        let Some(process) = &mut self.nodes[node_index].process else { return };
        // Time passes before the next iteration, even if something is overdue.
        let due = process.replica.deadline().max(self.now + Duration::from_micros(10));
        if process.wakes_at != Some(due) {
            process.wakes_at = Some(due);
            let start = process.start;
            self.schedule
                .push(due, ScheduledEvent::Step { at: node_index, start, step: Step::Wake(due) });
        }
    }

    fn execute(&mut self, node_index: usize, effect: Effect) -> Checked {
        match effect {
            Effect::Send(message) => self.send(&message),
            Effect::Persist(write) => {
                self.check_full_disk_budget(node_index, &write.entries)?;
                self.note_commands(&write.entries);
                self.queue_log_request(node_index, LogRequest::Write(write));
            }
            Effect::ReadLog(read) => self.queue_log_request(node_index, LogRequest::Read(read)),
            Effect::Compact(upto) => {
                self.tally.reach("logs cut");
                self.queue_log_request(node_index, LogRequest::Compact(upto));
            }
            Effect::FreeLogRoom => self.queue_log_request(node_index, LogRequest::FreeRoom),
            Effect::Apply(work) => self.queue_apply_work(node_index, work)?,
            Effect::Fail(request_id, error) => {
                let is_untold = matches!(error, kv_proto::RpcError::LeadershipLost)
                    && self.plan.has(DriverMutation::FailureUntold);
                let is_stopping = self.process(node_index).is_some_and(|it| it.is_stopping);
                let is_untold_at_stop = is_stopping && self.plan.has(DriverMutation::StoppedUntold);
                if !is_untold && !is_untold_at_stop {
                    self.handle_response(node_index, Reply::failed(request_id, error))?;
                }
            }
            Effect::DiscardSnapshot => self.discard_snapshot(node_index),
            Effect::RoleChanged(change) => {
                let steps = self.steps;
                let Some(process) = self.process(node_index) else { return Ok(()) };
                let leads = change.role == RoleKind::Leader;
                if process.leads && !leads {
                    process.deposed_at = steps;
                }
                process.leads = leads;

                self.note(|| {
                    format!("node {} is {:?} in {}", node_index + 1, change.role, change.term)
                });
                if leads {
                    self.tally.reach("elections won");
                    if self.nodes[node_index].serving().is_none() {
                        self.tally.reach("elections won without a state");
                    }
                    self.ledger.elect(node_index, change.term.get())?;
                }
            }
            Effect::Trace(CoreEvent::MessageDropped { from, reason }) => {
                let is_contradiction = reason == DropReason::ConflictsWithCommitted;
                check(!is_contradiction, "no leader contradicts what is committed", || {
                    format!("node {} was told so by {from}", node_index + 1)
                })?;
            }
            Effect::FollowCluster(_)
            | Effect::FollowPeers(_)
            | Effect::Trace(_)
            | Effect::SlowWrite(_)
            | Effect::Stop => {}
            Effect::Disk(notice) => self.observe_disk(node_index, notice),
        }
        Ok(())
    }

    fn observe_disk(&mut self, node_index: usize, notice: DiskNotice) {
        self.note(|| format!("node {} {notice}", node_index + 1));
        let is_full = self.process(node_index).is_some_and(|process| process.is_full);
        self.tally.reach(match notice {
            DiskNotice::Full => "nodes without room",
            DiskNotice::HasRoom => "nodes with room again",
            DiskNotice::TransfersLeadership(_) if is_full => "hand-overs for room",
            DiskNotice::TransfersLeadership(_) => "hand-overs to a faster disk",
            DiskNotice::Stalled(_) => "leaders whose disk stalled",
            DiskNotice::Slow(_) => "slow disks noticed",
        });

        let Some(process) = self.process(node_index) else { return };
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
    fn check_full_disk_budget(&mut self, node_index: usize, entries: &Entries) -> Checked {
        let full_disk_budget = self.plan.sizes.full_disk_budget;
        let Some(process) = self.process(node_index).filter(|process| process.space.is_short())
        else {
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
            format!(
                "node {} has taken {taken} bytes of commands of at most {limit}",
                node_index + 1
            )
        })
    }

    pub(super) fn process(&mut self, node_index: usize) -> Option<&mut Process> {
        self.nodes[node_index].process.as_mut()
    }

    /// Runs a scheduled step, or defers it while the process is paused.
    pub(super) fn step(&mut self, node_index: usize, step: Step) -> Checked {
        if let Some(pause) = self.process(node_index).and_then(|process| process.pause.as_mut()) {
            pause.steps.push(step);
            return Ok(());
        }

        match step {
            Step::Wake(due) => {
                let is_due = self.process(node_index).is_some_and(|it| it.wakes_at == Some(due));
                if is_due {
                    self.turn(node_index, vec![Event::Wake])?;
                }
                Ok(())
            }
            Step::Log => self.log_step(node_index, LogTask::ServeRequests),
            Step::CheckSpace => self.log_step(node_index, LogTask::CheckSpace),
            Step::Timer(timer, due) => {
                let Some(process) = self.process(node_index) else { return Ok(()) };
                if process.timers.get(&timer) != Some(&due) {
                    return Ok(());
                }
                process.timers.remove(&timer);
                self.timer_step(node_index, timer)
            }
            Step::Fetch(request) => {
                if let Some(process) = self.process(node_index) {
                    process.unread.remove(&request);
                }
                Ok(())
            }
        }
    }

    pub(super) fn schedule(&mut self, node_index: usize, after: Duration, step: Step) {
        if let Some(process) = &self.nodes[node_index].process {
            let start = process.start;
            self.schedule
                .push(self.now + after, ScheduledEvent::Step { at: node_index, start, step });
        }
    }

    /// Wakes a thread `after` this time plus a random delay of about `lateness`. Does nothing if
    /// the thread is already due by then.
    pub(super) fn wake_thread(
        &mut self,
        node_index: usize,
        timer: Timer,
        after: Duration,
        lateness: Duration,
    ) {
        let Some(process) = self.nodes[node_index].process.as_mut() else { return };
        // A slow disk stays slow, however much work is waiting for it.
        let is_in_time = |due: &_| timer == Timer::Save || *due <= self.now + after + 2 * lateness;
        if !process.timers.get(&timer).is_some_and(is_in_time) {
            let after = after + self.rng.around(lateness);
            process.timers.insert(timer, self.now + after);
            self.schedule(node_index, after, Step::Timer(timer, self.now + after));
        }
    }

    pub(super) fn queue_log_request(&mut self, node_index: usize, request: LogRequest) {
        let Some(process) = self.process(node_index) else { return };
        process.requests.push(request);
        if !process.is_logging {
            process.is_logging = true;
            let takes = self.sync_time(node_index);
            self.schedule(node_index, takes, Step::Log);
        }
    }

    pub(super) fn sync_time(&mut self, node_index: usize) -> Duration {
        if let Some(conditions) = self.conditions {
            return conditions.sync_time(&mut self.rng);
        }

        // Both are always drawn, so that a slow disk does not shift all later random draws.
        let usual = self.rng.around(Duration::from_millis(1));
        let slow = self.rng.around(self.nodes[node_index].slow_sync.unwrap_or(usual));
        if self.nodes[node_index].slow_sync.is_some() { slow } else { usual }
    }

    /// Runs one step of a node's log thread, and reports the results to the event loop.
    fn log_step(&mut self, node_index: usize, task: LogTask) -> Checked {
        let Some(process) = self.process(node_index) else { return Ok(()) };
        process.log.log_mut().note_stored(process.applier.stored());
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
            return self.log_failed(node_index, &error);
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
            let takes = self.sync_time(node_index);
            self.schedule(node_index, takes, Step::Log);
        }
        if needs_space_check {
            self.schedule(node_index, SPACE_CHECK_INTERVAL, Step::CheckSpace);
        }

        let events = log_events
            .into_iter()
            .filter_map(|event| self.translate_log_event(node_index, event))
            .collect();
        self.turn(node_index, events)
    }

    /// Translates an event of the log into one for the event loop.
    fn translate_log_event(&mut self, node_index: usize, event: LogEvent) -> Option<Event> {
        match event {
            LogEvent::Persisted(id) => Some(Event::Persisted(id)),
            LogEvent::Read(read) => {
                self.tally.reach("log read back");
                Some(Event::LogRead(read))
            }
            LogEvent::Room(room) => {
                self.note(|| format!("the log of node {} has {room:?} room", node_index + 1));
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
    fn finish(&mut self, node_index: usize) -> Checked {
        let Some(process) = self.process(node_index) else { return Ok(()) };
        while let Some(first) = process.requests.pop() {
            let next = || process.requests.pop();
            if let Err(error) = process.log.serve(first, next, &mut |_| {}) {
                return self.log_failed(node_index, &error);
            }
        }
        if let Err(failure) = self.drain_apply_queue(node_index) {
            return self.give_up(node_index, failure);
        }

        let Some(process) = self.process(node_index) else { return Ok(()) };
        process.applier.finish_sweeps();
        process.applier.reject_pending();
        self.deliver_replies(node_index)?;
        self.check_no_request_open(node_index)?;

        self.note(|| format!("node {} has stopped", node_index + 1));
        self.end(node_index, End::Stop)
    }
}
