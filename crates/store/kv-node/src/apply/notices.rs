//! [`Notices`]: tells the event loop what has changed in the state.

use std::sync::Arc;

use handoff::Sender;
use kv_proto::RpcError;
use kv_proto::admin::Alarm;
use kv_store::{Clock, QuotaTable, Store};
use raft_core::Index;
use raft_driver::replica::LogRetention;

use crate::replica::{Event, Notice, Request};

/// The channel to the event loop, and the values that were last reported on it.
#[derive(Debug)]
pub(super) struct Notices {
    events: Sender<Event>,
    /// `None` after a start or a snapshot, when the members must be reported in any case.
    member_changes: Option<u64>,
    term: u64,
    clock: Clock,
    has_corrupt_alarm: bool,
    quotas: Arc<QuotaTable>,
    are_leases_scarce: bool,
    log_retention: Option<LogRetention>,
}

impl Notices {
    pub(super) fn new(events: Sender<Event>) -> Self {
        Self {
            events,
            member_changes: None,
            term: 0,
            clock: Clock::default(),
            has_corrupt_alarm: false,
            quotas: Arc::default(),
            are_leases_scarce: false,
            log_retention: None,
        }
    }

    pub(super) fn send(&self, notice: Notice) {
        // An error means that the loop has stopped; then the notice is not needed.
        let _ = self.events.send(Event::Notice(notice));
    }

    /// Returns a client's request to the event loop.
    pub(super) fn submit(&self, request: Request) -> Result<(), RpcError> {
        self.events.send(Event::Requests(vec![request])).map_err(|_| RpcError::ShuttingDown)
    }

    /// Follows a store that was just opened. It reports by itself when its disk is full.
    pub(super) fn follow(&mut self, store: &Store) {
        self.member_changes = None;
        let events = self.events.clone();
        store.on_full_disk(move |waits| _ = events.send(Event::StateRoom(waits)));
    }

    /// Reports the members if they or the settings have changed, and returns whether they have.
    pub(super) fn report_members(&mut self, store: &Store) -> bool {
        let changes = store.member_changes();
        let have_changed = self.member_changes.replace(changes) != Some(changes);
        if have_changed {
            self.send(Notice::Members(Arc::clone(store.member_records())));
        }
        have_changed
    }

    /// Reports a change of the `CORRUPT` alarm. Must precede every report of how far the state is.
    pub(super) fn report_alarm(&mut self, store: &Store) {
        let is_raised = store.alarms().has(Alarm::Corrupt);
        if self.has_corrupt_alarm != is_raised {
            self.has_corrupt_alarm = is_raised;
            let applied = Index::new(store.applied_index());
            self.send(Notice::CorruptAlarm { is_raised, applied });
        }
    }

    pub(super) fn report_quotas(&mut self, store: &Store) {
        if !Arc::ptr_eq(&self.quotas, store.quotas()) {
            self.quotas = Arc::clone(store.quotas());
            self.send(Notice::Quotas(Arc::clone(store.quotas())));
        }

        let are_scarce = store.are_leases_scarce();
        if std::mem::replace(&mut self.are_leases_scarce, are_scarce) != are_scarce {
            self.send(Notice::ScarceLeases(are_scarce));
        }
    }

    pub(super) fn report_log_retention(&mut self, retention: LogRetention) {
        if self.log_retention.replace(retention) != Some(retention) {
            self.send(Notice::LogRetention(retention));
        }
    }

    /// Reports a new term, and the store's clock. Must follow the reports of what the state calls
    /// for, because a leader acts on them from then on.
    pub(super) fn report_progress(&mut self, store: &Store) {
        let term = store.position().term;
        if self.term != term {
            self.term = term;
            self.send(Notice::AppliedTerm(term));
        }

        let clock = store.clock();
        if self.clock != clock {
            self.clock = clock;
            self.send(Notice::Clock(clock));
        }
    }
}
