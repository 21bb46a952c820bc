//! Serves many connections on one thread.
//!
//! The driver assigns due requests to connections with free capacity, writes them, and polls all
//! connections together. This costs little CPU time, which matters because a benchmark often runs
//! on the same machine as the servers.
//!
//! Each connection has a slot. When the connection is lost or its node is no longer the right one,
//! the slot stays empty until [`reconnect`](crate::bench::reconnect) provides a new one.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::sync::mpsc::{Receiver, Sender, TryRecvError};
use std::time::{Duration, Instant};

use kv_client::kv_proto::Consistency;
use kv_client::{Connection, ConnectionError, RpcError};
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token, Waker};

use crate::args::bench::Workload;
use crate::bench::failures::unavailable;
use crate::bench::keys::KeyChooser;
use crate::bench::link::{Link, Operation, Response};
use crate::bench::plan::Plan;
use crate::bench::progress::Counters;
use crate::bench::reconnect::{FoundConnection, LostConnection};
use crate::bench::schedule::{NextRequest, Schedule};
use crate::bench::tally::Tally;
use crate::failure::Failure;

/// Interval between searches for connections that stopped responding.
const SILENCE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The poll token of [`Driver::waker`]. Every other token is the number of a slot.
const WAKER: Token = Token(usize::MAX);

/// The part of a run that one thread executes.
pub(crate) struct Driver<'a> {
    plan: &'a Plan,
    schedule: &'a Schedule,
    counters: &'a Counters,
    chooser: KeyChooser,
    poll: Poll,
    thread: usize,
    slots: Vec<Slot>,
    /// Slots with free capacity, each at most once. A slot that has filled up in the meantime can
    /// still be in the queue.
    free: VecDeque<usize>,
    /// Slots with queued requests that are not yet written.
    unwritten: Vec<usize>,
    in_flight: usize,
    tally: Tally,
    reconnect: ReconnectChannels,
}

#[derive(Default)]
struct Slot {
    /// `None` until a new connection is found.
    link: Option<Link>,
    is_in_free: bool,
}

/// Channels to and from the reconnector: lost connections out, new ones in.
pub(crate) struct ReconnectChannels {
    pub(crate) lost: Sender<LostConnection>,
    pub(crate) found: Receiver<FoundConnection>,
}

impl<'a> Driver<'a> {
    /// Creates the driver of thread `thread`, which takes over `connections`.
    pub(crate) fn new(
        plan: &'a Plan,
        schedule: &'a Schedule,
        counters: &'a Counters,
        connections: Vec<Connection>,
        thread: u32,
        reconnect: ReconnectChannels,
    ) -> Result<Self, Failure> {
        let mut driver = Self {
            plan,
            schedule,
            counters,
            chooser: KeyChooser::new(plan.distribution, &plan.keys, thread, plan.threads),
            poll: Poll::new().map_err(|error| poll_failure(&error))?,
            thread: thread as usize,
            slots: connections.iter().map(|_| Slot::default()).collect(),
            free: VecDeque::with_capacity(connections.len()),
            unwritten: Vec::new(),
            in_flight: 0,
            tally: Tally::new(plan.keys_written())?,
            reconnect,
        };

        for (slot, connection) in connections.into_iter().enumerate() {
            driver.fill_slot(slot, connection)?;
        }
        Ok(driver)
    }

    /// Puts a connection into an empty slot.
    fn fill_slot(&mut self, slot: usize, connection: Connection) -> Result<(), Failure> {
        let descriptor = connection.as_fd().as_raw_fd();
        let interests = Interest::READABLE | Interest::WRITABLE;
        self.poll
            .registry()
            .register(&mut SourceFd(&descriptor), Token(slot), interests)
            .map_err(|error| poll_failure(&error))?;

        let link = Link::new(connection, self.plan).map_err(|error| {
            unavailable(format!("one of {} connections failed: {error}", self.plan.connections))
        })?;
        self.slots[slot].link = Some(link);
        self.mark_free(slot);
        Ok(())
    }

    fn mark_free(&mut self, slot: usize) {
        if !self.slots[slot].is_in_free {
            self.slots[slot].is_in_free = true;
            self.free.push_back(slot);
        }
    }

    /// Returns a handle that wakes this thread for a due request or a new connection.
    pub(crate) fn waker(&self) -> Result<Waker, Failure> {
        Waker::new(self.poll.registry(), WAKER).map_err(|error| poll_failure(&error))
    }

    /// Runs until no request is left or in flight, or until all connections are lost and the
    /// reconnector has given up.
    pub(crate) fn run(mut self) -> Result<Tally, Failure> {
        let mut events = Events::with_capacity(1024);
        let mut checked_at = Instant::now();
        loop {
            let now = Instant::now();
            let can_reconnect = self.take_new_connections()?;

            // All due requests are queued before the first write, so that requests on the same
            // connection share a system call.
            self.queue_due_requests(now);
            self.write();

            let is_done = self.in_flight == 0 && self.schedule.is_over(now);
            if is_done || (!can_reconnect && self.slots.iter().all(|slot| slot.link.is_none())) {
                return Ok(self.tally);
            }

            if let Err(error) = self.poll.poll(&mut events, Some(SILENCE_CHECK_INTERVAL))
                && error.kind() != io::ErrorKind::Interrupted
            {
                return Err(poll_failure(&error));
            }
            for event in events.iter().filter(|event| event.token() != WAKER) {
                self.read(event.token().0);
                // The event can also mean that a full socket is writable again.
                self.unwritten.push(event.token().0);
            }

            if checked_at.elapsed() >= SILENCE_CHECK_INTERVAL {
                checked_at = Instant::now();
                self.disconnect_silent(checked_at);
            }
        }
    }

    /// Takes new connections for empty slots. Returns whether more can follow.
    fn take_new_connections(&mut self) -> Result<bool, Failure> {
        loop {
            match self.reconnect.found.try_recv() {
                Ok((slot, connection)) => {
                    self.tally.reconnects += 1;
                    self.counters.connection_replaced();
                    self.fill_slot(slot, connection)?;
                }
                Err(TryRecvError::Empty) => return Ok(true),
                Err(TryRecvError::Disconnected) => return Ok(false),
            }
        }
    }

    fn queue_due_requests(&mut self, now: Instant) {
        while let Some(&number) = self.free.front() {
            let slot = &mut self.slots[number];
            if !slot.link.as_ref().is_some_and(Link::has_capacity) {
                slot.is_in_free = false;
                self.free.pop_front();
                continue;
            }

            let NextRequest::Due(due) = self.schedule.take(now) else { return };
            self.queue_on(number, due, now);
            if self.plan.rate.is_some() {
                // Spreads the requests of an open loop over all connections. A closed loop keeps
                // each of them full anyway.
                self.free.rotate_left(1);
            }
        }
    }

    fn queue_on(&mut self, number: usize, due: Instant, now: Instant) {
        let operation = self.operation();
        let key = self.chooser.choose();
        let Some(link) = self.slots[number].link.as_mut() else { return };

        match link.queue(operation, &self.plan.keys, key, due, now) {
            Ok(()) => {
                self.in_flight += 1;
                if self.unwritten.last() != Some(&number) {
                    self.unwritten.push(number);
                }
            }
            Err(error) => {
                // The request was never sent, and the link did not count it.
                self.count_failures(error.to_string(), 1);
                self.disconnect(number, &error);
            }
        }
    }

    fn operation(&mut self) -> Operation {
        let reads_percent = self.plan.reads_percent;
        match self.plan.workload {
            Workload::GetStale => Operation::Get(Consistency::Stale),
            Workload::Get => Operation::Get(Consistency::Linearizable),
            Workload::Mixed if self.chooser.percent() < reads_percent => {
                Operation::Get(Consistency::Linearizable)
            }
            Workload::Put | Workload::Mixed => Operation::Put,
        }
    }

    fn write(&mut self) {
        let mut unwritten = std::mem::take(&mut self.unwritten);
        for number in unwritten.drain(..) {
            let written = self.slots[number].link.as_mut().map_or(Ok(()), Link::flush);
            if let Err(error) = written {
                self.disconnect(number, &error);
            }
        }
        self.unwritten = unwritten;
    }

    /// Reads every response that has arrived on a connection.
    fn read(&mut self, number: usize) {
        while let Some(link) = self.slots[number].link.as_mut() {
            match link.next_response() {
                Ok(Some(response)) => {
                    if link.has_capacity() {
                        self.mark_free(number);
                    }
                    self.in_flight -= 1;
                    self.record(response);
                }
                Ok(None) => break,
                Err(error) => self.disconnect(number, &error),
            }
        }

        if let Some(link) = self.slots[number].link.take_if(|link| link.is_drained()) {
            self.request_reconnect(number, &link);
        }
    }

    fn record(&mut self, response: Response) {
        let request = match response {
            Response::Written(request, revision) => {
                self.tally.acknowledge(request.key, revision);
                request
            }
            Response::Read(request) => request,
            Response::Failed { reason, is_unknown } => {
                self.tally.unknown_writes += u64::from(is_unknown);
                self.count_failures(reason, 1);
                return;
            }
        };

        // Writes and failures of the warm-up count, but its latencies do not.
        if request.due < self.schedule.measured_from() {
            return;
        }

        let now = Instant::now();
        self.tally.last_response_at = Some(now);
        self.tally.count(now - request.due, now - self.schedule.measured_from());
        self.counters.add_done(1);
    }

    fn count_failures(&mut self, reason: String, times: u64) {
        self.tally.count_errors(reason, times);
        self.counters.add_failed(times);
    }

    /// Handles a broken connection. The requests in flight count as failed.
    fn disconnect(&mut self, number: usize, reason: &ConnectionError) {
        // Dropping the link closes its socket, which removes the descriptor from the poll.
        let Some(link) = self.slots[number].link.take() else { return };
        let pending = link.pending();
        self.in_flight -= pending;

        if pending > 0 {
            self.count_failures(format!("{}: {reason}", link.address()), pending as u64);
        }
        self.tally.unknown_writes += match reason {
            // A stopping node has responded to every request that it accepted.
            ConnectionError::Refused(RpcError::ShuttingDown) => 0,
            _ => link.pending_writes() as u64,
        };

        self.request_reconnect(number, &link);
    }

    /// Requests a new connection for an empty slot.
    fn request_reconnect(&self, slot: usize, link: &Link) {
        let lost = LostConnection {
            driver: self.thread,
            slot,
            from: link.address().into(),
            leader: link.leader().map(str::to_owned),
            has_succeeded: link.has_succeeded(),
        };

        self.counters.connection_lost();
        // Sending fails if the reconnector has given up. The driver then ends when its last
        // connection does.
        let _ = self.reconnect.lost.send(lost);
    }

    fn disconnect_silent(&mut self, now: Instant) {
        for number in 0..self.slots.len() {
            let link = self.slots[number].link.as_ref();
            if link.is_some_and(|link| link.is_overdue(now)) {
                self.disconnect(number, &ConnectionError::TimedOut);
            }
        }
    }
}

fn poll_failure(error: &io::Error) -> Failure {
    unavailable(format!("cannot poll this many connections ({error}): use fewer"))
}
