//! Serves many connections on one thread.
//!
//! The driver assigns due requests to connections with free capacity, writes them, and polls all
//! connections at once. This costs little processor time, which matters because a bench often runs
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
use kv_client::{Connection, ConnectionError};
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token, Waker};

use crate::args::bench::Workload;
use crate::bench::keys::Chooser;
use crate::bench::link::{Answer, Link, Operation};
use crate::bench::pace::{NextRequest, Schedule};
use crate::bench::plan::Plan;
use crate::bench::progress::Counter;
use crate::bench::reconnect::{FoundConnection, LostConnection};
use crate::bench::tally::Tally;
use crate::failure::Failure;

/// Interval between searches for connections that stopped answering.
const SILENCE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Poll token of the alarm for due requests.
const ALARM: Token = Token(usize::MAX);

/// The part of a run that one thread executes.
pub(crate) struct Driver<'a> {
    plan: &'a Plan,
    schedule: &'a Schedule,
    counter: &'a Counter,
    chooser: Chooser,
    poll: Poll,
    number: usize,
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
        counter: &'a Counter,
        connections: Vec<Connection>,
        thread: u32,
        reconnect: ReconnectChannels,
    ) -> Result<Self, Failure> {
        let mut driver = Self {
            plan,
            schedule,
            counter,
            chooser: Chooser::new(plan.distribution, &plan.keys, thread, plan.threads),
            poll: Poll::new().map_err(|error| no_poll(&error))?,
            number: thread as usize,
            slots: connections.iter().map(|_| Slot::default()).collect(),
            free: VecDeque::with_capacity(connections.len()),
            unwritten: Vec::new(),
            in_flight: 0,
            tally: Tally::new(plan.keys_written())?,
            reconnect,
        };
        for (slot, connection) in connections.into_iter().enumerate() {
            driver.fill(slot, connection)?;
        }
        Ok(driver)
    }

    fn fill(&mut self, slot: usize, connection: Connection) -> Result<(), Failure> {
        let descriptor = connection.as_fd().as_raw_fd();
        let both = Interest::READABLE | Interest::WRITABLE;
        self.poll
            .registry()
            .register(&mut SourceFd(&descriptor), Token(slot), both)
            .map_err(|error| no_poll(&error))?;
        let Plan { in_flight, timeout, has_identities, .. } = *self.plan;
        let link = Link::new(connection, in_flight, timeout, has_identities);
        self.slots[slot].link = Some(link.map_err(|error| self.plan.refused(&error))?);
        self.has_room_again(slot);
        Ok(())
    }

    fn has_room_again(&mut self, slot: usize) {
        if !std::mem::replace(&mut self.slots[slot].is_in_free, true) {
            self.free.push_back(slot);
        }
    }

    /// Returns a handle that wakes this thread when a request is due.
    pub(crate) fn alarm(&self) -> Result<Waker, Failure> {
        Waker::new(self.poll.registry(), ALARM).map_err(|error| no_poll(&error))
    }

    /// Runs until no request is left or in flight, or until all connections are lost and the
    /// reconnector has given up.
    pub(crate) fn run(mut self) -> Result<Tally, Failure> {
        let mut events = Events::with_capacity(1024);
        let mut checked_at = Instant::now();
        loop {
            let now = Instant::now();
            let is_helped = self.take_found()?;
            // All due requests are queued before the first write, so that requests on the same
            // connection share a system call.
            self.ask(now);
            self.write();
            let is_done = self.in_flight == 0 && self.schedule.is_over(now);
            if is_done || (!is_helped && self.slots.iter().all(|slot| slot.link.is_none())) {
                return Ok(self.tally);
            }
            match self.poll.poll(&mut events, Some(SILENCE_CHECK_INTERVAL)) {
                Err(error) if error.kind() != io::ErrorKind::Interrupted => {
                    return Err(no_poll(&error));
                }
                _ => {}
            }
            for event in events.iter().filter(|event| event.token() != ALARM) {
                self.read(event.token().0);
                // The event can also mean that a full socket is writable again.
                self.unwritten.push(event.token().0);
            }
            if checked_at.elapsed() >= SILENCE_CHECK_INTERVAL {
                checked_at = Instant::now();
                self.drop_silent(checked_at);
            }
        }
    }

    /// Takes new connections for empty slots. Returns whether more can follow.
    fn take_found(&mut self) -> Result<bool, Failure> {
        loop {
            match self.reconnect.found.try_recv() {
                Ok((slot, connection)) => {
                    self.tally.reconnects += 1;
                    self.counter.found();
                    self.fill(slot, connection)?;
                }
                Err(TryRecvError::Empty) => return Ok(true),
                Err(TryRecvError::Disconnected) => return Ok(false),
            }
        }
    }

    fn ask(&mut self, now: Instant) {
        while let Some(&number) = self.free.front() {
            let slot = &mut self.slots[number];
            if !slot.link.as_ref().is_some_and(Link::has_room) {
                slot.is_in_free = false;
                self.free.pop_front();
                continue;
            }
            let NextRequest::Due(due) = self.schedule.take(now) else { return };
            self.ask_on(number, due, now);
            if self.plan.rate.is_some() {
                // Spreads the requests of an open loop over all connections. A closed loop keeps
                // each of them full anyway.
                self.free.rotate_left(1);
            }
        }
    }

    fn ask_on(&mut self, number: usize, due: Instant, now: Instant) {
        let operation = self.operation();
        let key = self.chooser.choose();
        let Some(link) = self.slots[number].link.as_mut() else { return };
        match link.ask(operation, &self.plan.keys, key, due, now) {
            Ok(()) => {
                self.in_flight += 1;
                if self.unwritten.last() != Some(&number) {
                    self.unwritten.push(number);
                }
            }
            Err(error) => {
                // The request was never sent, and the link did not count it.
                self.fail(error.to_string(), 1, 0);
                self.lose(number, &error);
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
                self.lose(number, &error);
            }
        }
        self.unwritten = unwritten;
    }

    /// Reads every answer that has arrived on a connection.
    fn read(&mut self, number: usize) {
        while let Some(link) = self.slots[number].link.as_mut() {
            match link.next_answer() {
                Ok(Some(answer)) => {
                    if link.has_room() {
                        self.has_room_again(number);
                    }
                    self.in_flight -= 1;
                    self.take(answer);
                }
                Ok(None) => break,
                Err(error) => self.lose(number, &error),
            }
        }
        if let Some(link) = self.slots[number].link.take_if(|link| link.is_over()) {
            self.tell_lost(number, &link);
        }
    }

    fn take(&mut self, answer: Answer) {
        let (asked, revision) = match answer {
            Answer::Written(asked, revision) => (asked, Some(revision)),
            Answer::Read(asked) => (asked, None),
            Answer::Failed { why, is_unknown } => {
                return self.fail(why, 1, u64::from(is_unknown));
            }
        };
        if let Some(revision) = revision {
            self.tally.acknowledge(asked.key, revision);
        }
        if asked.due < self.schedule.measured_from() {
            return;
        }
        let now = Instant::now();
        self.tally.ended = Some(now);
        self.tally.count(now - asked.due, now - self.schedule.measured_from());
        self.counter.done(1);
    }

    fn fail(&mut self, why: String, times: u64, unknown_writes: u64) {
        self.tally.count_errors(why, times);
        self.tally.unknown_writes += unknown_writes;
        self.counter.failed(times);
    }

    /// Handles a broken connection. The requests in flight count as failed.
    fn lose(&mut self, number: usize, why: &ConnectionError) {
        let Some(link) = self.slots[number].link.take() else { return };
        self.in_flight -= link.waiting();
        // Closing the socket also removes its descriptor from the poll.
        let waiting = link.waiting() as u64;
        let writes = match why {
            // A stopping node has answered every request that it accepted.
            ConnectionError::Refused(kv_client::kv_proto::Error::ShuttingDown) => 0,
            _ => link.waiting_writes() as u64,
        };
        if waiting > 0 {
            self.fail(format!("{}: {why}", link.address()), waiting, writes);
        }
        self.tell_lost(number, &link);
    }

    /// Requests a new connection for an empty slot.
    fn tell_lost(&self, slot: usize, link: &Link) {
        let lost = LostConnection {
            driver: self.number,
            slot,
            from: link.address().into(),
            leader: link.leader().map(str::to_owned),
            has_answered: link.has_answered(),
        };
        self.counter.lost();
        // Fails if the reconnector has given up. The driver then ends when its last connection
        // does.
        let _ = self.reconnect.lost.send(lost);
    }

    fn drop_silent(&mut self, now: Instant) {
        for number in 0..self.slots.len() {
            let link = self.slots[number].link.as_ref();
            if link.is_some_and(|link| link.is_overdue(now)) {
                self.lose(number, &ConnectionError::TimedOut);
            }
        }
    }
}

fn no_poll(error: &io::Error) -> Failure {
    Failure::Bench(
        format!("cannot poll this many connections ({error}): use fewer"),
        kv_client::kv_proto::ExitCode::Unavailable,
    )
}
