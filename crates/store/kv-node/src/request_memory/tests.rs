//! The order in which requests get memory.

use std::sync::atomic::AtomicBool;
use std::task::{Poll, Wake};

use super::*;
use crate::settings::NodeMemory;

const MIB: usize = 1 << 20;

/// What a connection of each rank holds.
const LIGHT: usize = MIB / 8;
const MEDIUM: usize = MIB;
const HEAVY: usize = 5 * MIB;

fn budget(bytes: u64) -> ClusterSettings {
    [(Setting::MaxRequestMemory, bytes), (Setting::CacheSize, 8 << 20)].into_iter().collect()
}

fn memory_of_8_mib() -> RequestMemory {
    let memory = NodeMemory { bytes: Some(512 << 20), ..NodeMemory::default() };
    RequestMemory::new(SettingsInForce::with_memory(&budget(8 << 20), memory))
}

#[derive(Default)]
struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

/// A request that, like a task, asks again only after it was woken.
struct Request {
    reservation: Reservation,
    bytes: usize,
    among: usize,
    woken: Arc<Flag>,
    state: Poll<Result<(), Exhausted>>,
}

impl Request {
    fn new(memory: &RequestMemory, login: Login, bytes: usize, among: usize) -> Self {
        let reservation = memory.reserve(login);
        let woken = Arc::default();
        let mut request = Self { reservation, bytes, among, woken, state: Poll::Pending };
        request.grow(bytes);
        request
    }

    fn grow(&mut self, bytes: usize) {
        self.bytes = bytes;
        self.state = self.reservation.poll_grow(bytes, self.among, &Arc::clone(&self.woken).into());
    }

    fn is_served(&mut self) -> bool {
        if self.woken.0.swap(false, Relaxed) {
            self.grow(self.bytes);
        }
        self.state == Poll::Ready(Ok(()))
    }
}

fn ask(memory: &RequestMemory, bytes: usize, among: usize) -> Request {
    Request::new(memory, Login::Valid, bytes, among)
}

/// Returns as many requests of this size as the budget admits.
fn fill(memory: &RequestMemory, login: Login, bytes: usize, among: usize) -> Vec<Request> {
    let next = || {
        let mut request = Request::new(memory, login, bytes, among);
        request.is_served().then_some(request)
    };
    std::iter::from_fn(next).collect()
}

fn served(requests: &mut [Request]) -> Vec<bool> {
    requests.iter_mut().map(Request::is_served).collect()
}

#[test]
fn each_kind_of_caller_leaves_memory_for_the_more_modest_ones() {
    let memory = memory_of_8_mib();
    for _ in 0..2 {
        let anonymous = fill(&memory, Login::Missing, MIB, MEDIUM);
        let heavy = fill(&memory, Login::Valid, MIB, HEAVY);
        let medium = fill(&memory, Login::Valid, MIB, MEDIUM);
        let light = fill(&memory, Login::Valid, MIB / 8, LIGHT);

        // The first two counts include the overdraft.
        assert_eq!([anonymous.len(), heavy.len(), medium.len(), light.len()], [2, 7, 1, 8]);

        let state = |login, bytes| Request::new(&memory, login, bytes, bytes).state;
        assert_eq!(state(Login::Valid, SMALL_REQUEST_BYTES), Poll::Ready(Ok(())));
        assert_eq!(state(Login::Missing, SMALL_REQUEST_BYTES), Poll::Ready(Ok(())));
        assert_eq!(state(Login::Valid, SMALL_REQUEST_BYTES + 1), Poll::Pending);
        assert_eq!(state(Login::Missing, SMALL_REQUEST_BYTES + 1), Poll::Ready(Err(Exhausted)));
    }
}

#[test]
fn requests_of_one_rank_are_served_in_order_of_arrival() {
    let memory = memory_of_8_mib();
    let mut holders = fill(&memory, Login::Valid, MIB, MEDIUM);
    let mut waiting = [2 * MIB, MIB, MIB].map(|bytes| ask(&memory, bytes, MEDIUM));

    // Neither the second request nor a new one overtakes the first, although they would fit.
    holders.remove(0);
    assert_eq!(served(&mut waiting), [false; 3]);
    assert!(!ask(&memory, MIB, MEDIUM).is_served());

    holders.drain(..2);
    assert_eq!(served(&mut waiting), [true, true, false]);
    assert_eq!(memory.waiting_requests(), 1);
}

#[test]
fn lighter_connections_go_first_but_cannot_starve_a_heavy_one() {
    let memory = memory_of_8_mib();
    let mut holders = fill(&memory, Login::Valid, MIB, MEDIUM);
    let mut waiting = [HEAVY, MEDIUM, MEDIUM].map(|among| ask(&memory, MIB, among));

    holders.remove(0);
    assert_eq!(served(&mut waiting), [false, true, false]);

    // The last holder has the overdraft.
    holders.pop();
    assert_eq!(served(&mut waiting), [true, true, false]);
}

#[test]
fn a_request_that_gives_up_passes_on_its_place_and_its_memory() {
    let memory = memory_of_8_mib();
    let mut holders = fill(&memory, Login::Valid, MIB, MEDIUM);
    let [large, woken, mut last] = [3 * MIB, MIB, MIB].map(|bytes| ask(&memory, bytes, MEDIUM));
    holders.remove(0);

    drop(large);
    assert!(!last.is_served());
    drop(woken);
    assert!(last.is_served());

    drop((holders, last));
    assert_eq!([memory.used_bytes(), memory.waiting_requests()], [0, 0]);
}

#[test]
fn uploads_that_grow_in_steps_all_finish_even_above_the_budget() {
    const STEP: usize = MIB / 16;
    let memory = memory_of_8_mib();
    let mut uploads: Vec<_> = (0..20).map(|_| ask(&memory, STEP, MEDIUM)).collect();

    while !uploads.is_empty() {
        let mut has_progress = false;
        uploads.retain_mut(|upload| {
            if !upload.is_served() {
                return true;
            }
            has_progress = true;
            upload.grow(upload.bytes + STEP);
            upload.bytes <= 16 * MIB
        });

        assert!(has_progress, "{} uploads wait for each other", uploads.len());
        assert!(memory.used_bytes() <= 8 << 20);
    }
}

#[test]
fn uploads_reserve_in_steps_until_half_of_the_budget_is_used() {
    let memory = memory_of_8_mib();
    let begin = |_| {
        let mut upload = memory.reserve(Login::Valid);
        assert_eq!(upload.poll_upload(40_000, MIB, MIB, Waker::noop()), Poll::Ready(Ok(())));
        upload
    };
    let mut uploads: Vec<_> = (0..33).map(begin).collect();
    assert_eq!([uploads[31].bytes(), uploads[32].bytes()], [MIB / 8, MIB]);

    // The other half lets those that have begun finish.
    assert!(uploads[0].poll_upload(MIB / 8, MIB, MIB, Waker::noop()).is_ready());
    assert_eq!(uploads[0].bytes(), MIB);
}

#[test]
fn a_raised_budget_serves_the_waiting_requests() {
    let memory = memory_of_8_mib();
    let _holders = fill(&memory, Login::Valid, MIB, MEDIUM);
    let mut waiting = ask(&memory, MIB, MEDIUM);

    memory.0.settings.follow(&budget(16 << 20));
    memory.follow_settings();
    assert!(waiting.is_served());
}

#[test]
fn an_upload_has_stalled_only_without_progress_and_while_a_request_of_its_pool_waits() {
    let memory = memory_of_8_mib();
    let mut upload = ask(&memory, MIB, MEDIUM);
    let _holders = fill(&memory, Login::Valid, MIB, MEDIUM);
    assert!(!upload.reservation.is_stalled(0));

    fill(&memory, Login::Missing, MIB, MEDIUM);
    assert!(!upload.reservation.is_stalled(0));

    let _waiting = ask(&memory, MIB, MEDIUM);
    assert!(!upload.reservation.is_stalled(16 << 10));
    assert!(upload.reservation.is_stalled(17 << 10));

    // Now the node delays the upload.
    upload.grow(2 * MIB);
    assert!(!upload.reservation.is_stalled(17 << 10));
}

#[test]
fn an_upload_without_a_login_has_stalled_after_a_rejection_in_its_pool() {
    let memory = memory_of_8_mib();
    let mut upload = Request::new(&memory, Login::Missing, MIB, MEDIUM);
    assert!(!upload.reservation.is_stalled(0));
    assert!(!upload.reservation.is_stalled(0));

    fill(&memory, Login::Missing, MIB, MEDIUM);
    assert!(upload.reservation.is_stalled(0));
}

#[test]
fn windows_count_towards_the_budget_and_take_at_most_a_quarter() {
    let memory = memory_of_8_mib();
    let mut windows: Vec<_> = (0..100).map(|_| memory.window()).collect();
    for window in &mut windows {
        window.resize(16 * MIB);
    }

    assert_eq!([windows[0].bytes(), windows[1].bytes()], [MIB, MIB / 2]);
    assert!((2000 << 10..=2 << 20).contains(&memory.used_bytes()));

    drop(windows);
    assert_eq!(memory.used_bytes(), 0);
}

#[test]
fn a_response_may_take_what_the_state_and_the_requests_leave_free() {
    let memory = memory_of_8_mib();
    memory.set_state_bytes(70 << 20);
    let _request = memory.charge(2 * MIB);
    assert_eq!(memory.free_bytes(), 400 << 20);
}
