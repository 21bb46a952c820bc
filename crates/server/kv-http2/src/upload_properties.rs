//! A seeded property test of uploads: a correct client, whose frames take any time in either
//! direction, sends far more than the budget. It may be behind a proxy.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use hyper::StatusCode;
use kv_node::request_memory::{Login, RequestMemory, SMALL_REQUEST_BYTES};
use kv_node::settings::SettingsInForce;
use kv_proto::Setting;
use proptest::collection::vec;
use proptest::prelude::*;

use crate::frame::{
    self, DATA, END_HEADERS, END_STREAM, Frame, HEADERS, MAX_PAYLOAD_BYTES, PING, RST_STREAM,
    SETTINGS, StreamId, WINDOW_UPDATE,
};
use crate::seeded;
use crate::tests::{LIMITS, POST, frames};
use crate::{EndStream, Memory, Session};

const BUDGET_BYTES: usize = 512 << 10;
const MAX_REQUEST_BYTES: usize = 200_000;

/// The budget, its overdraft, and what a connection may hold besides.
const MAX_HELD_BYTES: usize = BUDGET_BYTES + MAX_REQUEST_BYTES + (128 << 10);

/// What a proxy takes from its client before it has forwarded anything.
const PROXY_BUFFER_BYTES: usize = 64 << 10;

#[derive(Clone, Debug)]
enum Step {
    /// The client begins this many requests of this size.
    Open(usize, usize),
    /// The client sends a frame of up to this size on each stream.
    Send(usize),
    /// The server reads this many frames.
    Receive(usize),
    RunTasks,
    /// The server grants windows, and the client reads this many frames.
    Fetch(usize),
    /// The node responds to the requests that it has.
    Respond,
    /// The interval between two checks of the client's progress has passed.
    Check,
    /// The same for the shorter interval of the checks for a blockage.
    CheckBlockage,
}

fn step() -> impl Strategy<Value = Step> {
    let bytes = prop_oneof![1..=SMALL_REQUEST_BYTES, 1..=70_000_usize, 1..=MAX_REQUEST_BYTES];
    prop_oneof![
        2 => (1..8_usize, bytes).prop_map(|(count, bytes)| Step::Open(count, bytes)),
        6 => (1..=MAX_PAYLOAD_BYTES).prop_map(Step::Send),
        6 => (1..40_usize).prop_map(Step::Receive),
        4 => Just(Step::RunTasks),
        6 => (0..40_usize).prop_map(Step::Fetch),
        1 => Just(Step::Respond),
        2 => Just(Step::Check),
    ]
}

/// Set while a task must run.
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

struct Request {
    size_bytes: usize,
    /// What has reached the proxy. Without one, that is everything.
    ready_bytes: usize,
    sent_bytes: usize,
    /// The stream's window as the client knows it.
    window_bytes: isize,
    task: Option<Arc<Woken>>,
    is_at_node: bool,
}

struct Model {
    session: Session,
    requests: BTreeMap<StreamId, Request>,
    next_stream: StreamId,
    /// The windows as the client knows them.
    window_bytes: isize,
    initial_bytes: isize,
    to_server: VecDeque<Vec<u8>>,
    /// What the server has read since it last granted windows.
    received_bytes: usize,
    has_proxy: bool,
    /// The stream of which the proxy got the latest frame.
    latest_turn: StreamId,
    rejections: usize,
}

impl Model {
    fn new(memory: &RequestMemory, has_proxy: bool) -> Self {
        let mut session = Session::new(Memory::new(memory.clone()), LIMITS);
        session.receive(&frames([]), &mut Vec::new()).unwrap();
        Self {
            session,
            requests: BTreeMap::new(),
            next_stream: 1,
            window_bytes: 65_535,
            initial_bytes: 65_535,
            to_server: VecDeque::new(),
            received_bytes: 0,
            has_proxy,
            latest_turn: 0,
            rejections: 0,
        }
    }

    fn take_all(&mut self, steps: &[Step]) {
        for step in steps {
            self.take(step);
        }
    }

    fn take(&mut self, step: &Step) {
        match *step {
            Step::Open(count, bytes) => (0..count).for_each(|_| self.open(bytes)),
            Step::Send(bytes) => self.send(bytes),
            Step::Receive(count) => self.receive(count),
            Step::RunTasks => self.run_tasks(),
            Step::Fetch(count) => self.fetch(count),
            Step::Respond => self.respond(),
            Step::Check => self.session.check_rest(),
            Step::CheckBlockage => self.session.check_blockage(),
        }

        // Whatever the client has sent will arrive, however long the requests wait.
        let beyond_small = |it: &Request| it.sent_bytes.saturating_sub(2 * SMALL_REQUEST_BYTES);
        let held_bytes: usize = self.requests.values().map(beyond_small).sum();
        let overflow_bytes = if self.has_proxy { BUDGET_BYTES } else { 0 };
        assert!(held_bytes <= MAX_HELD_BYTES + overflow_bytes, "{held_bytes} bytes");
    }

    fn open(&mut self, size_bytes: usize) {
        let mut bytes = Vec::new();
        frame::put(&mut bytes, HEADERS, END_HEADERS, self.next_stream, POST);
        self.to_server.push_back(bytes);

        let request = Request {
            size_bytes,
            ready_bytes: if self.has_proxy { 0 } else { size_bytes },
            sent_bytes: 0,
            window_bytes: self.initial_bytes,
            task: None,
            is_at_node: false,
        };
        self.requests.insert(self.next_stream, request);
        self.next_stream += 2;
    }

    /// The client sends a frame of each stream in turn, until the proxy's buffer is full.
    fn fill_proxy(&mut self) {
        loop {
            let buffered = self.requests.values().map(|it| it.ready_bytes - it.sent_bytes);
            let free_bytes = PROXY_BUFFER_BYTES - buffered.sum::<usize>();

            let unfinished =
                self.requests.iter_mut().filter(|it| it.1.ready_bytes < it.1.size_bytes);
            let next = unfinished.min_by_key(|(id, _)| **id <= self.latest_turn);
            let Some((id, request)) = next.filter(|_| free_bytes > 0) else { return };

            let missing_bytes = request.size_bytes - request.ready_bytes;
            request.ready_bytes += missing_bytes.min(free_bytes).min(MAX_PAYLOAD_BYTES);
            self.latest_turn = *id;
        }
    }

    fn send(&mut self, max_bytes: usize) {
        if self.has_proxy {
            self.fill_proxy();
        }

        for (id, request) in &mut self.requests {
            let window_bytes = self.window_bytes.min(request.window_bytes).max(0).cast_unsigned();
            let count = max_bytes.min(window_bytes).min(request.ready_bytes - request.sent_bytes);
            if count == 0 {
                continue;
            }

            self.window_bytes -= count.cast_signed();
            request.window_bytes -= count.cast_signed();
            request.sent_bytes += count;

            let flags = if request.sent_bytes == request.size_bytes { END_STREAM } else { 0 };
            let mut bytes = Vec::new();
            frame::put(&mut bytes, DATA, flags, *id, &vec![0; count]);
            self.to_server.push_back(bytes);
        }
    }

    fn receive(&mut self, count: usize) {
        let mut opened = Vec::new();
        for bytes in self.to_server.drain(..count.min(self.to_server.len())) {
            self.received_bytes += self.session.receive(&bytes, &mut opened).unwrap();
        }

        for (id, _) in opened {
            self.session.set_login(id, Login::Valid);
            self.requests.get_mut(&id).unwrap().task = Some(Arc::new(Woken(true.into())));
        }
    }

    fn run_tasks(&mut self) {
        let mut rejected = Vec::new();
        for (id, request) in &mut self.requests {
            let is_woken = |task: &Arc<Woken>| task.0.swap(false, Ordering::Relaxed);
            let Some(task) = request.task.clone().filter(is_woken) else { continue };
            let waker = Waker::from(task);
            let context = Context::from_waker(&waker);

            let is_complete = loop {
                match self.session.poll_data(*id, request.size_bytes, &context) {
                    Poll::Ready(Some(Ok(_))) => {}
                    Poll::Ready(Some(Err(_))) => {
                        rejected.push(*id);
                        break false;
                    }
                    Poll::Ready(None) => break true,
                    Poll::Pending => break false,
                }
            };
            request.is_at_node = is_complete
                && self.session.poll_reserve(*id, request.size_bytes, &context).is_ready();
        }

        for id in rejected {
            assert!(self.has_proxy, "a direct client was rejected");
            self.session.send_fields(id, Some(StatusCode::TOO_MANY_REQUESTS), [], EndStream::Yes);
            self.requests.remove(&id);
            self.rejections += 1;
        }
    }

    fn fetch(&mut self, count: usize) {
        self.session.grant_windows(std::mem::take(&mut self.received_bytes));

        let mut output = self.session.output();
        for frame in std::iter::from_fn(|| Frame::take(&mut output).unwrap()).take(count) {
            let is_reset = frame.kind == RST_STREAM && self.requests.contains_key(&frame.stream);
            assert!(!is_reset, "a correct client was reset");

            if frame.kind == PING {
                let mut bytes = Vec::new();
                frame::put(&mut bytes, PING, frame::ACK, 0, frame.payload);
                self.to_server.push_back(bytes);
            }
            if frame.kind == SETTINGS && !frame.has(frame::ACK) {
                let mut bytes = Vec::new();
                frame::put(&mut bytes, SETTINGS, frame::ACK, 0, &[]);
                self.to_server.push_back(bytes);
            }

            if frame.kind == WINDOW_UPDATE {
                let more_bytes = isize::try_from(frame.number()).unwrap();
                match self.requests.get_mut(&frame.stream) {
                    Some(request) => request.window_bytes += more_bytes,
                    None if frame.stream == 0 => self.window_bytes += more_bytes,
                    None => {}
                }
            } else if let (SETTINGS, &[0, 4, a, b, c, d]) = (frame.kind, frame.payload) {
                let bytes = isize::try_from(u32::from_be_bytes([a, b, c, d])).unwrap();
                let change = bytes - std::mem::replace(&mut self.initial_bytes, bytes);
                self.requests.values_mut().for_each(|request| request.window_bytes += change);
            }
        }

        let fetched_bytes = self.session.output().len() - output.len();
        self.session.on_written(fetched_bytes);
    }

    fn respond(&mut self) {
        for (id, _) in self.requests.extract_if(.., |_, request| request.is_at_node) {
            self.session.send_fields(id, Some(StatusCode::OK), [], EndStream::Yes);
        }
    }

    /// Lets everything happen that needs no response from the node.
    fn settle(&mut self) {
        let round = [
            Step::Fetch(usize::MAX),
            Step::Send(MAX_PAYLOAD_BYTES),
            Step::Receive(usize::MAX),
            Step::RunTasks,
        ];
        let sent_bytes = |model: &Self| model.requests.values().map(|it| it.sent_bytes).sum();

        // A window needs a round to be granted, and another one to be used.
        let mut quiet_rounds = 0;
        while quiet_rounds < 3 {
            let before: usize = sent_bytes(self);
            self.take_all(&round);
            quiet_rounds = if sent_bytes(self) == before { quiet_rounds + 1 } else { 0 };
        }
    }

    /// Runs until all requests have their response.
    fn finish(&mut self) {
        let mut idle_checks = 0;
        while !self.requests.is_empty() {
            let before = self.requests.len();
            self.respond();
            self.take(&Step::CheckBlockage);
            self.settle();

            // After 20 of these checks, the uploads that have memory would count as stalled.
            idle_checks = if self.requests.len() == before { idle_checks + 1 } else { 0 };
            assert!(idle_checks < 20, "the uploads are stuck");
        }
    }
}

fn budget() -> RequestMemory {
    let budget = [(Setting::MaxRequestMemory, BUDGET_BYTES as u64)].into_iter().collect();
    RequestMemory::new(SettingsInForce::new(&budget))
}

#[test]
fn a_burst_behind_a_proxy_loses_only_what_exceeds_the_budget_and_its_overflow() {
    // The budget takes four of these, and the overflow five.
    for (uploads, max_rejections) in [(9, 0), (30, 21)] {
        let mut model = Model::new(&budget(), true);
        model.take(&Step::Open(uploads, 100_000));
        model.finish();
        assert!(model.rejections <= max_rejections, "{} of {uploads}", model.rejections);
    }
}

#[test]
fn a_frozen_client_is_not_taken_for_a_proxy() {
    let mut model = Model::new(&budget(), false);
    model.take(&Step::Open(30, MAX_REQUEST_BYTES));
    for _ in 0..3 {
        model.take_all(&[Step::Fetch(usize::MAX), Step::Send(2048), Step::Receive(usize::MAX)]);
        model.take(&Step::RunTasks);
    }
    assert!(model.session.may_be_blocked());

    for _ in 0..100 {
        model.take_all(&[Step::CheckBlockage, Step::RunTasks]);
    }
    model.finish();
}

proptest! {
    #![proptest_config(seeded())]

    #[test]
    fn uploads_stay_within_the_budget_hold_up_no_small_request_and_all_finish(
        steps in vec(step(), 0..60),
    ) {
        let memory = budget();
        let mut model = Model::new(&memory, false);
        model.take_all(&steps);

        model.open(SMALL_REQUEST_BYTES);
        model.settle();
        let mut small = model.requests.values().filter(|it| it.size_bytes <= SMALL_REQUEST_BYTES);
        prop_assert!(small.all(|request| request.is_at_node));

        while !model.requests.is_empty() {
            prop_assert!(model.requests.values().any(|it| it.is_at_node), "the uploads are stuck");
            model.respond();
            model.settle();
        }

        // An open connection that rests holds nothing.
        model.take_all(&[Step::Check, Step::Check]);
        model.settle();
        prop_assert_eq!([memory.used_bytes(), memory.waiting_requests()], [0, 0]);
    }

    #[test]
    fn uploads_behind_a_proxy_never_stay_blocked_and_leave_no_overflow(
        steps in vec(prop_oneof![4 => step(), 1 => Just(Step::CheckBlockage)], 0..60),
    ) {
        let memory = budget();
        let mut model = Model::new(&memory, true);
        model.take_all(&steps);
        model.finish();

        let mut overflow = memory.overflow();
        overflow.try_grow(BUDGET_BYTES);
        prop_assert_eq!(overflow.bytes(), BUDGET_BYTES);
    }
}
