//! Simulated clients that watch keys through the real hub of a node. They stall, ask for progress,
//! and resume on other nodes, which may be far behind.
//!
//! 1. A watch gets every event once, in order, after the confirmation of its creation.
//! 2. The revision of a response never falls, and no event at or below it comes later.
//! 3. A watch ends as compacted only if a revision that it needs is compacted.
//! 4. A watch ends before the first event after its user has lost the right.
//! 5. A watch ends if a standby jumps over revisions that the watch has not reported.
//!
//! The *ledger* is the reference model against which the simulation checks nodes and responses.

use std::collections::VecDeque;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use kv_node::admission::Admitted;
use kv_node::watches::{ClientId, WatchUpdate};
use kv_proto::{
    Caller, Event, EventKind, Revision, Rpc, RpcError, RpcRequest, Watch, WatchEnd, WatchReply,
};

use super::Tally;
use super::ledger::{ALL_KEYS, Ledger, Needs};
use super::plan::Plan;
use super::schedule::ScheduledEvent;
use super::users;
use super::workload::revision_near;
use super::world::World;
use crate::rng::Rng;
use crate::violation::{Checked, check};

/// The number of watchers. Each pair is one client, and shares its flow-control window on a node.
pub(super) const WATCHERS: usize = 4;

#[derive(Debug)]
pub(super) struct Watchers {
    rng: Rng,
    all: [Option<Watcher>; WATCHERS],
    last_id: u64,
    outlet: Sender<WatchUpdate>,
    responses: Receiver<WatchUpdate>,
}

/// One watch on one process.
#[derive(Debug)]
struct Watcher {
    id: u64,
    /// The index of the node.
    at: usize,
    start: u64,
    caller: Caller,
    sender: users::Sender,
    /// The revision of its node when it began.
    base: Revision,
    /// Its `from` is the first revision that is not reported completely.
    watch: Watch,
    /// The number of events that have arrived from there on.
    received: usize,
    /// The revision of the last response. `None` before the confirmation, and zero right after it.
    reported: Option<Revision>,
    unfetched: VecDeque<WatchUpdate>,
}

impl Watchers {
    pub(super) fn new(plan: &Plan) -> Self {
        let (outlet, responses) = channel();
        let rng = Rng::new(plan.seed, "watchers");
        Self { rng, all: Default::default(), last_id: 0, outlet, responses }
    }

    /// Returns whether every watcher has all its events.
    pub(super) fn are_caught_up(&self, ledger: &Ledger) -> bool {
        self.all.iter().flatten().all(|watcher| {
            watcher.missing(ledger).next().is_none() && watcher.next_jump(ledger).is_none()
        })
    }

    /// Passes the responses of all hubs to their watchers, and drops those of abandoned watches.
    fn deliver(&mut self) {
        for response in self.responses.try_iter() {
            if let Some(watcher) = self.all.iter_mut().flatten().find(|it| it.id == response.id) {
                watcher.unfetched.push_back(response);
            }
        }
    }
}

impl World {
    /// Lets a watcher fetch its responses, and decide what to do next.
    pub(super) fn watch(&mut self, slot: usize) -> Checked {
        let rng = &mut self.watchers.rng;
        // During the recovery, watchers only wait: a request would wake a hub that has forgotten
        // them, and hide that bug.
        let choice = self.recovery.is_none().then(|| rng.below(20));
        let stalls = choice.is_none() || rng.chance(50);
        let pause = rng.around(Duration::from_millis(if stalls { 1000 } else { 50 }));
        self.schedule_after(pause, ScheduledEvent::Watch(slot));

        self.watchers.deliver();
        self.fetch(slot)?;

        let watcher = self.watchers.all[slot].as_ref();
        let is_connected = watcher.is_some_and(|it| self.nodes[it.at].runs(it.start));
        match (watcher.map(|it| it.watch.clone()), choice) {
            (None, _) | (_, Some(0)) => {
                let watch = self.draw_watch();
                self.begin_watch(slot, watch)?;
            }
            (Some(watch), _) if !is_connected || choice == Some(1) => {
                self.tally.reach("watches resumed");
                self.begin_watch(slot, watch)?;
            }
            (_, Some(2..6)) => self.call_hub(slot, Rpc::WatchProgress),
            _ => {}
        }

        // The fetched responses have freed their windows, so the hubs may have more to send.
        for at in 0..self.nodes.len() {
            self.wake_hub(at);
        }
        Ok(())
    }

    fn fetch(&mut self, slot: usize) -> Checked {
        // Without space or memory, a compaction also drops the events of its own revision.
        let was_full =
            self.nodes.iter().any(|it| it.was_small) || self.plan.policy.memory_bytes.is_some();
        let compacted = self.ledger.copy().compacted_revision();
        let oldest = if was_full { compacted.next() } else { compacted };
        let jump = self.ledger.standby().jumps_from(oldest).next_back();
        let oldest = jump.map_or(oldest, Revision::next);

        while let Some(watcher) = &mut self.watchers.all[slot]
            && let Some(WatchUpdate { id, header, reply, .. }) = watcher.unfetched.pop_front()
        {
            let revision = header.revision;
            let reply = WatchReply::from(reply);
            self.trace.note(self.now, || format!("watch {id} at {revision}: {}", brief(&reply)));

            // A node that has found damage sends its watchers elsewhere.
            let shutdown = WatchReply::Ended(WatchEnd::Failed(RpcError::ShuttingDown));
            if reply != shutdown || !self.nodes[watcher.at].was_damaged {
                watcher.take(revision, &reply, oldest, &self.ledger, &mut self.tally)?;
            }
            if matches!(reply, WatchReply::Ended(_)) {
                self.watchers.all[slot] = None;
            }
        }
        Ok(())
    }

    fn draw_watch(&mut self) -> Watch {
        let rng = &mut self.watchers.rng;
        let copy = self.ledger.copy();
        let key = self.plan.workload.key(rng);
        // One key, two keys, or all keys from this one on.
        let range_ends: [&[u8]; 4] = [&[], &[key + 2], &[0], &[0]];
        let mut watch = Watch::new([key], rng.pick(&range_ends));

        let near = revision_near(rng, copy.revision());
        watch.options.from = rng.pick(&[None, Some(near), Some(copy.compacted_revision())]);
        watch.options.prev = rng.coin();
        watch.options.progress = rng.coin();
        let kind = rng.pick(&[EventKind::Put, EventKind::Delete]);
        watch.options.only = rng.chance(200).then_some(kind);
        watch
    }

    /// Replaces the watch of a watcher by this one, on any node.
    fn begin_watch(&mut self, slot: usize, watch: Watch) -> Checked {
        self.call_hub(slot, Rpc::EndWatch);
        self.watchers.all[slot] = None;

        self.watchers.last_id += 1;
        let id = self.watchers.last_id;
        let node_index = self.watchers.rng.place(self.nodes.len());
        let user = self.users.any();
        let Some((caller, sender)) = self.identify(node_index, user)? else { return Ok(()) };
        self.note(|| {
            format!("watch {id} asks node {} for {watch:?} as {sender:?}", node_index + 1)
        });

        let start = self.nodes[node_index].starts;
        let call = Rpc::Watch(watch.clone());
        let base = self.revision_of(node_index);
        self.watchers.all[slot] = Some(Watcher {
            id,
            at: node_index,
            start,
            caller,
            sender,
            base,
            watch,
            received: 0,
            reported: None,
            unfetched: VecDeque::new(),
        });
        self.call_hub(slot, call);
        Ok(())
    }

    fn call_hub(&mut self, slot: usize, call: Rpc<'_>) {
        let Some(Watcher { id, at: node_index, caller, .. }) = self.watchers.all[slot] else {
            return;
        };
        let Some(process) = &self.nodes[node_index].process else { return };
        let Ok(Admitted::Watch(call)) =
            self.admit(node_index, caller, RpcRequest::new(id, 0, call))
        else {
            // Admission has denied the call. The watcher draws a new watch in its next turn.
            self.watchers.all[slot] = None;
            return;
        };

        let outlet = self.watchers.outlet.clone();
        let outlet = Box::new(move |response| _ = outlet.send(response));
        process.hub.watches().call(ClientId::Connection(slot as u64 / 2), id, call, outlet);
    }
}

impl Watcher {
    fn needs(&self) -> Needs {
        let read = match *self.watch.range_end {
            [] => self.watch.key[0],
            [0] => ALL_KEYS,
            [end, ..] => end - 1,
        };
        Needs::Keys { read, write: None }
    }

    /// Returns the events that have happened, and have not arrived yet.
    fn missing<'a>(&'a self, ledger: &'a Ledger) -> impl Iterator<Item = &'a Event> {
        let options = self.watch.options;
        let all = options.from.into_iter().flat_map(|from| ledger.history().events_from(from));
        all.filter(|event| self.watch.span().is_ok_and(|span| span.contains(&event.kv.key)))
            .filter(move |event| options.only.is_none_or(|only| event.kind == only))
            .skip(self.received)
    }

    /// Returns the first revision that the watch needs, and that a standby has without its events.
    fn next_jump(&self, ledger: &Ledger) -> Option<Revision> {
        ledger.standby().jumps_from(self.watch.options.from?).next()
    }

    /// Checks a response with this revision in its header. The store has events from `oldest` on.
    fn take(
        &mut self,
        revision: Revision,
        reply: &WatchReply,
        oldest: Revision,
        ledger: &Ledger,
        tally: &mut Tally,
    ) -> Checked {
        let id = self.id;
        let from = *self.watch.options.from.get_or_insert(revision.next());
        let detail = || format!("watch {id} needs {from}, and gets {} at {revision}", brief(reply));
        let is_first = self.reported.is_none();

        if let WatchReply::Ended(WatchEnd::Failed(error)) = reply {
            let may_fail = match error {
                // The node has not caught up with its cluster in time.
                RpcError::Timeout { .. } => is_first,
                RpcError::Importing => ledger.standby().incomplete_from(self.base).is_some(),
                error => {
                    let mut states = ledger.rights().since_revision(self.base);
                    error.is_denial() && states.any(|it| !it.permits(self.sender, self.needs()))
                }
            };
            if !is_first {
                tally.reach("watches ended by a revocation");
            }
            return check(may_fail, "a watch fails only for a reason", detail);
        }

        check(is_first == (*reply == WatchReply::Created), "a watch is confirmed first", detail)?;
        match reply {
            WatchReply::Created => {
                self.reported = Some(Revision::ZERO);
                return Ok(());
            }
            WatchReply::Ended(end) => {
                tally.reach("watches compacted");
                if self.reported > Some(Revision::ZERO) && self.next_jump(ledger).is_some() {
                    tally.reach("watches ended by a jump");
                }

                let lost = from.next()..=oldest;
                let is_lost =
                    matches!(end, WatchEnd::Compacted { compacted } if lost.contains(compacted));
                return check(is_lost, "a watch ends only if its history is compacted", detail);
            }
            WatchReply::Events { events, continues } => {
                tally.reach("answers with events");
                self.check_events(events, ledger)?;
                self.received += events.len();
                let is_complete = events.iter().all(|event| event.kv.mod_revision <= revision);
                check(
                    is_complete || *continues,
                    "a part of a revision says that it is one",
                    detail,
                )?;
            }
            _ => tally.reach("answers with progress"),
        }

        let passes_jump = self.next_jump(ledger).is_some_and(|jump| jump <= revision);
        check(!passes_jump, "a watch misses nothing silently", detail)?;

        let next = self.missing(ledger).next();
        let next = next.map_or(ledger.copy().revision().next(), |event| event.kv.mod_revision);
        check(revision < next, "progress is never ahead of its events", detail)?;
        check(self.reported <= Some(revision), "a watch never goes back in time", detail)?;
        self.reported = Some(revision);

        // Only the events of an incomplete revision stay counted.
        let received = std::mem::take(&mut self.received);
        let is_beyond = |event: &&Event| event.kv.mod_revision > revision;
        self.received = self.missing(ledger).take(received).filter(is_beyond).count();
        self.watch.options.from = Some(from.max(revision.next()));
        Ok(())
    }

    /// Checks that the watcher may see these events, and that they are the next ones due.
    fn check_events(&self, events: &[Event], ledger: &Ledger) -> Checked {
        if let Some(last) = events.last() {
            let mut later = ledger.rights().during(last.kv.mod_revision, ledger.copy().revision());
            let is_permitted = later.any(|it| it.permits(self.sender, self.needs()));
            check(is_permitted, "nobody watches without the right", || {
                format!("watch {}", self.id)
            })?;
        }

        let mut missing = self.missing(ledger).cloned();
        for event in events {
            let mut due = missing.next();
            let is_compacted = event.kv.mod_revision <= ledger.copy().compacted_revision();
            if let Some(due) = &mut due
                && (!self.watch.options.prev || is_compacted && event.prev.is_none())
            {
                due.prev = None;
            }

            check(due.as_ref() == Some(event), "a watch gets every event once, in order", || {
                format!("watch {} gets {event:?} instead of {due:?}", self.id)
            })?;
        }
        Ok(())
    }
}

fn brief(reply: &WatchReply) -> String {
    let WatchReply::Events { events, .. } = reply else { return format!("{reply:?}") };
    let revisions: Vec<_> = events.iter().map(|event| event.kv.mod_revision.get()).collect();
    format!("events of {revisions:?}")
}
