//! Schedules the parts of `kv-node` that a server runs on threads: the applier, the readers, the
//! passwords and the watches. It decides only when each runs.
//!
//! It also plays the clients' end of the memory budget. Large responses stay unread for a while,
//! and those of reads must not exceed the budget by more than one.

use std::time::Duration;

use kv_node::apply::version;
use kv_node::replica::{ApplyWork, Event, Notice, Query};
use kv_node::reply::{Reply, ReplySink, reply_bytes};
use kv_proto::{Header, PutReply, RpcReply};
use kv_store::Position;
use raft_storage::thread::LogRequest;

use super::driver_mutations::DriverMutation;
use super::host::lock;
use super::node::{NodeFailure, Unread};
use super::schedule::{Step, Timer};
use super::threads::SPACE_CHECK_INTERVAL;
use super::world::World;
use crate::violation::{Checked, Violation, check};

/// How many more entries must be durable before the loop is told immediately.
const STORED_STEP: u64 = 1024;

/// How long an idle apply thread sleeps while the state is being stored.
const STORED_PAUSE: Duration = Duration::from_millis(500);

impl World {
    /// Queues work for a node's apply thread, and wakes the thread.
    pub(super) fn queue_apply_work(&mut self, node_index: usize, mut work: ApplyWork) -> Checked {
        if self.plan.has(DriverMutation::AnsweredUnapplied)
            && let ApplyWork::Entries { entries, waiters } = &mut work
        {
            self.ledger.note(node_index, entries, self.now, &mut self.tally)?;
            for (_, request_id) in std::mem::take(waiters) {
                let result = Ok((Header::default(), RpcReply::Put(PutReply { prev: None })));
                self.handle_response(node_index, Reply { request_id, result })?;
            }
        }

        let overtakes = self.plan.has(DriverMutation::ReadOvertakes);
        let Some(process) = self.process(node_index) else { return Ok(()) };
        let is_read = |query: &Query| matches!(query, Query::Range(_));
        if overtakes && matches!(&work, ApplyWork::Query(work) if is_read(&work.query)) {
            process.apply_queue.push_front(work);
        } else {
            process.apply_queue.push_back(work);
        }

        self.wake_thread(node_index, Timer::Apply, Duration::ZERO, Duration::from_micros(800));
        Ok(())
    }

    /// Runs one step of the thread whose timer has expired.
    pub(super) fn timer_step(&mut self, node_index: usize, timer: Timer) -> Checked {
        let Some(process) = self.nodes[node_index].process.as_mut() else { return Ok(()) };
        match timer {
            Timer::Apply => return self.apply_step(node_index),
            Timer::Save => return self.save_step(node_index),
            Timer::Check => {
                if let Err(error) = process.applier.check() {
                    return self.store_failed(node_index, &error);
                }
                self.schedule_check(node_index);
            }
            Timer::Read => {
                // Reader threads finish in any order.
                let mut jobs = lock(&process.queues.reads);
                let place = self.rng.place(jobs.len());
                let job = (place < jobs.len()).then(|| jobs.swap_remove(place));
                drop(jobs);

                if let Some(job) = job {
                    self.tally.reach("reads that waited for the disk");
                    process.queues.run(job);
                }
            }
            Timer::Password => {
                let reply = process.applier.host_mut().passwords.step();
                process.queues.send(reply.into_iter().collect());
            }
            Timer::Hub => {
                if self.rng.coin() {
                    process.history.step();
                }
                if let Err(error) = process.hub.step(self.now) {
                    return self.store_failed(node_index, &error);
                }
                process.hub.check_invariants().map_err(|rule| violated_by(node_index, rule))?;
            }
        }

        self.dispatch_queued(node_index, Vec::new())
    }

    /// Drains the queue of a node's apply thread, and reports the progress to the event loop.
    fn apply_step(&mut self, node_index: usize) -> Checked {
        let mut events = match self.drain_apply_queue(node_index) {
            Ok(events) => events,
            Err(failure) => return self.give_up(node_index, failure),
        };
        self.stop_if_repaired(node_index, &mut events);

        let Some(process) = self.nodes[node_index].process.as_mut() else { return Ok(()) };
        let stored = process.applier.stored();
        let applied = process.applier.applied();
        events.extend(process.reports.newly_stored(stored, STORED_STEP).map(Event::Stored));
        if self.plan.has(DriverMutation::CutUnsaved) {
            events.push(Event::Stored(applied));
        }

        // The event loop is about to hear what the usage calls for, so the overshoot ends here.
        let store = process.applier.store();
        let raft = process.replica.raft();
        let term = raft.term().get();
        if process.leads && store.position().term == term && !store.is_counting_usage() {
            let last = Position { term, index: raft.status().last.index.get() };
            self.ledger.quotas.note_leader(applied.get(), last);
        }

        self.schedule_check(node_index);
        self.dispatch_queued(node_index, events)
    }

    /// Executes all work in the queue, and flushes. Returns the events for the loop, in order.
    pub(super) fn drain_apply_queue(
        &mut self,
        node_index: usize,
    ) -> Result<Vec<Event>, NodeFailure> {
        let mut events = Vec::new();
        while let Some(process) = self.nodes[node_index].process.as_mut() {
            let work = process.apply_queue.pop_front();
            // A real queue may also run dry at any moment.
            if work.is_none() || process.applier.must_flush() || self.rng.chance(100) {
                let store = process.applier.store();
                self.ledger
                    .check_digest(node_index, store.digest())
                    .map_err(NodeFailure::Broken)?;
                let changed = process.reports.changed_version(version(store));
                events.extend(process.events.try_iter().chain(changed.map(Event::ClusterChanged)));
                process.applier.flush()?;
            }

            let Some(work) = work else { break };
            match work {
                ApplyWork::Entries { entries, waiters } => {
                    let noted = self.ledger.note(node_index, &entries, self.now, &mut self.tally);
                    noted.map_err(NodeFailure::Broken)?;
                    if process.applier.store().is_deleting() {
                        self.tally.reach("entries applied during a sweep");
                    }
                    process.applier.apply(&entries, &waiters)?;
                }
                ApplyWork::Query(query) => {
                    match query.query {
                        Query::Range(_) if process.applier.store().is_deleting() => {
                            self.tally.reach("reads during a sweep");
                        }
                        Query::Inspect(..) => self.tally.reach("searches for watches"),
                        _ => {}
                    }
                    process.applier.query(query)?;
                }
                ApplyWork::ReadLog(read) => {
                    self.queue_log_request(node_index, LogRequest::Read(read));
                }
                ApplyWork::SendSnapshot(request) => {
                    events.extend(self.send_snapshot(node_index, &request));
                }
                ApplyWork::CancelSnapshots => self.cancel_snapshots(node_index),
                ApplyWork::InstallSnapshot(snapshot) => {
                    events.push(self.install(node_index, &snapshot)?);
                }
            }
        }
        Ok(events)
    }

    /// Schedules the next check of an idle apply thread, after the pause that a real one takes.
    pub(super) fn schedule_check(&mut self, node_index: usize) {
        let Some(process) = &self.nodes[node_index].process else { return };
        let applier = &process.applier;
        let pause = if applier.is_storing() { STORED_PAUSE } else { applier.next_check_in() };
        self.wake_thread(node_index, Timer::Check, pause, self.plan.slice_time);
    }

    /// Passes on what a step has left in the queues: responses to the clients, `events` and the
    /// notices to the loop, and work to the other threads.
    pub(super) fn dispatch_queued(&mut self, node_index: usize, mut events: Vec<Event>) -> Checked {
        self.deliver_replies(node_index)?;

        let Some(process) = self.nodes[node_index].process.as_mut() else { return Ok(()) };
        // The empty store of a node in repair is only a placeholder.
        events.extend(process.events.try_iter().filter(|_| !process.is_repairing));
        for event in &events {
            if let Event::StateRoom(waits) = event {
                process.state_waits = *waits;
                if *waits {
                    self.tally.reach("state files without room");
                }
            }
        }
        if self.plan.has(DriverMutation::FullPrefixHeardLate) && self.rng.chance(900) {
            events.retain(|event| !matches!(event, Event::Notice(Notice::PrefixStates(_))));
        }
        if self.plan.has(DriverMutation::StateRoomUnheard) {
            events.retain(|event| !matches!(event, Event::StateRoom(false)));
        }

        // Wake the threads that have work now.
        let has_reads = !lock(&process.queues.reads).is_empty();
        let must_save = process.applier.stored() < process.applier.applied() || process.state_waits;
        let password = process.applier.host_mut().passwords.due_in();
        if has_reads {
            self.wake_thread(node_index, Timer::Read, Duration::ZERO, Duration::from_millis(2));
        }
        if must_save {
            self.wake_writer(node_index);
        }
        if let Some(pause) = password {
            self.wake_thread(node_index, Timer::Password, pause, Duration::from_millis(20));
        }
        self.wake_hub(node_index);

        if events.is_empty() { Ok(()) } else { self.turn(node_index, events) }
    }

    pub(super) fn deliver_replies(&mut self, node_index: usize) -> Checked {
        let Some(process) = &self.nodes[node_index].process else { return Ok(()) };
        let replies = std::mem::take(&mut *lock(&process.queues.replies));
        for (reply, _in_transit) in replies {
            self.leave_unread(node_index, &reply)?;
            self.handle_response(node_index, reply)?;
        }
        Ok(())
    }

    /// Keeps the memory of a large response until its client reads it.
    fn leave_unread(&mut self, node_index: usize, reply: &Reply) -> Checked {
        let bytes = reply_bytes(&reply.result);
        let request = reply.request_id.request;
        let Some(process) = self.nodes[node_index].process.as_mut() else { return Ok(()) };
        if bytes <= self.plan.sizes.thresholds.reads.small_bytes {
            return Ok(());
        }

        let is_read = matches!(reply.result, Ok((_, RpcReply::Range(_))));
        let memory = &process.queues.memory;
        process.unread.insert(request, Unread { charge: memory.charge(bytes), is_read });

        let sizes = || process.unread.values().filter(|it| it.is_read).map(|it| it.charge.bytes());
        let others = sizes().sum::<usize>() - sizes().max().unwrap_or(0);
        let limit = memory.limit_bytes();
        check(others < limit, "reads exceed their memory by at most one response", || {
            format!(
                "node {} holds {others} bytes and one more response, of {limit}",
                node_index + 1
            )
        })?;

        let mean = Duration::from_millis(self.rng.pick(&[2, 2, 2, 20, 200]));
        let takes = self.rng.around(mean);
        self.schedule(node_index, takes, Step::Fetch(request));
        Ok(())
    }

    pub(super) fn wake_writer(&mut self, node_index: usize) {
        self.wake_thread(node_index, Timer::Save, Duration::ZERO, Duration::from_millis(300));
    }

    pub(super) fn wake_hub(&mut self, node_index: usize) {
        let Some(process) = &self.nodes[node_index].process else { return };
        let has_jobs = process.history.has_work();
        let pause = if has_jobs { Duration::ZERO } else { process.hub.due_in(self.now) };
        self.wake_thread(node_index, Timer::Hub, pause, Duration::from_millis(20));
    }

    /// Runs one step of the store's writer, which saves the state or checks for free space.
    fn save_step(&mut self, node_index: usize) -> Checked {
        let Some(process) = self.nodes[node_index].process.as_mut() else { return Ok(()) };
        process.steps.step();
        process.applier.store().check_invariants().map_err(|rule| violated_by(node_index, rule))?;
        if let Err(error) = process.applier.store().check() {
            return self.store_failed(node_index, &error);
        }

        let stored = process.applier.stored();
        let events = process.reports.newly_stored(stored, 1).map(Event::Stored);
        if stored < process.applier.applied() || process.state_waits {
            let pause =
                if process.state_waits { SPACE_CHECK_INTERVAL } else { self.sync_time(node_index) };
            self.wake_thread(node_index, Timer::Save, pause, Duration::from_millis(300));
        }
        self.dispatch_queued(node_index, events.into_iter().collect())
    }
}

fn violated_by(node_index: usize, rule: &'static str) -> Violation {
    Violation { rule, detail: format!("node {} breaks an invariant of its own", node_index + 1) }
}
