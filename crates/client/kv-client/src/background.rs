//! Timers and background work for futures that do not know their executor.
//!
//! One thread per process serves all clients, and exits when it has been idle for a while. It wakes
//! the futures that [`sleep`], and polls the work that no caller waits for: renewals, revocations
//! and the supervision of watches. That work never blocks.
//!
//! [`block_on`] is the executor of the blocking calls. It keeps their timers on the calling thread.
//!
//! A dependency on tokio would exclude other executors and burden blocking programs, and a second
//! reactor would add a runtime to programs that have one. With its own threads, the client also
//! renews leases while the application's executor is blocked. The cost is that a response crosses
//! one more thread.
//!
//! This module does not run the application's futures, and has no sockets: see `link` for those.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};
use std::{future, mem};

use log::warn;

use crate::deadline::Deadline;

/// The thread exits after this time without timers or work.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

static SCHEDULE: Mutex<Schedule> = Mutex::new(Schedule {
    timers: BTreeMap::new(),
    last_timer: 0,
    ready: Vec::new(),
    is_running: false,
    sleeps_until: None,
});
static CHANGED: Condvar = Condvar::new();

/// The work of the background thread.
struct Schedule {
    /// By expiry and timer ID. The ID tells apart timers that expire at the same instant.
    timers: BTreeMap<(Instant, u64), Waker>,
    last_timer: u64,
    /// The tasks that were woken, and have to be polled.
    ready: Vec<Arc<Task>>,
    is_running: bool,
    /// When the thread wakes by itself. `None` while it is awake, or has been notified.
    sleeps_until: Option<Instant>,
}

/// Locks `mutex`. No code of this crate panics while it holds a lock, so the contents are valid.
pub(crate) fn locked<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Makes sure that the thread looks at the schedule by `at`. Returns false if it cannot start.
fn wake_by(mut schedule: MutexGuard<'_, Schedule>, at: Instant) -> bool {
    if schedule.is_running {
        // Most timers are later than the one that the thread sleeps for, and cost no system call.
        if schedule.sleeps_until.take_if(|until| at < *until).is_some() {
            CHANGED.notify_one();
        }
        return true;
    }

    let started = thread::Builder::new().name("kv-client".into()).spawn(run);
    schedule.is_running = started.is_ok();
    drop(schedule);
    started.inspect_err(|error| warn!("cannot start the background thread: {error}")).is_ok()
}

/// The main loop of the background thread.
fn run() {
    let mut schedule = locked(&SCHEDULE);
    let mut is_idle = false;

    loop {
        let now = Instant::now();
        let later = schedule.timers.split_off(&(now, u64::MAX));
        let due = mem::replace(&mut schedule.timers, later);
        let ready = mem::take(&mut schedule.ready);

        if !due.is_empty() || !ready.is_empty() {
            drop(schedule);
            // A panic in a waker or a logger must not stop the timers of all clients.
            for waker in due.into_values() {
                let _ = catch_unwind(AssertUnwindSafe(|| waker.wake()));
            }
            for task in ready {
                let _ = catch_unwind(AssertUnwindSafe(|| task.poll()));
            }

            schedule = locked(&SCHEDULE);
            is_idle = false;
            continue;
        }

        let next = schedule.timers.first_key_value().map(|((at, _), _)| *at);
        if is_idle && next.is_none() {
            schedule.is_running = false;
            return;
        }

        let until = next.unwrap_or(now + IDLE_TIMEOUT);
        schedule.sleeps_until = Some(until);
        let waited = CHANGED.wait_timeout(schedule, until.saturating_duration_since(now));
        let (guard, waited) = waited.unwrap_or_else(PoisonError::into_inner);
        schedule = guard;
        is_idle = next.is_none() && waited.timed_out();
        schedule.sleeps_until = None;
    }
}

/// Work that its wakers keep alive until it completes.
struct Task {
    future: Mutex<Option<Pin<Box<dyn Future<Output = ()> + Send>>>>,
    is_scheduled: AtomicBool,
}

impl Task {
    fn new(work: impl Future<Output = ()> + Send + 'static) -> Arc<Self> {
        Arc::new(Self { future: Mutex::new(Some(Box::pin(work))), is_scheduled: false.into() })
    }

    fn poll(self: Arc<Self>) {
        // Cleared first, so that a wake-up during the poll causes another one.
        self.is_scheduled.store(false, Ordering::SeqCst);

        let waker = Waker::from(Arc::clone(&self));
        let mut slot = locked(&self.future);
        if let Some(mut future) = slot.take()
            && future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending()
        {
            *slot = Some(future);
        }
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        if !self.is_scheduled.swap(true, Ordering::SeqCst) {
            let mut schedule = locked(&SCHEDULE);
            schedule.ready.push(self);
            wake_by(schedule, Instant::now());
        }
    }
}

/// Runs `work` on the background thread.
pub(crate) fn spawn(work: impl Future<Output = ()> + Send + 'static) {
    Task::new(work).wake();
}

/// Runs `work` on this thread until it first has to wait, and then on the background thread.
pub(crate) fn start(work: impl Future<Output = ()> + Send + 'static) {
    Task::new(work).poll();
}

/// A future that completes after some time.
#[derive(Debug)]
pub(crate) struct Sleep {
    until: Instant,
    /// The ID in [`Schedule::timers`], once the timer is registered there.
    timer: Option<u64>,
}

/// Waits for `duration`, at most for a year.
pub(crate) fn sleep(duration: Duration) -> Sleep {
    Sleep { until: Instant::now() + Deadline::after(duration).allowed(), timer: None }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let until = self.until;
        if Instant::now() >= until {
            return Poll::Ready(());
        }

        if !wake_blocked_thread_at(until, context.waker()) {
            let waker = context.waker().clone();
            let mut schedule = locked(&SCHEDULE);
            schedule.last_timer += 1;
            let timer = *self.timer.get_or_insert(schedule.last_timer);
            // Dropped after the lock: the last waker of a task may own other timers.
            let _replaced = schedule.timers.insert((until, timer), waker);
            if !wake_by(schedule, until) {
                // Polling is better than a timeout that never comes.
                context.waker().wake_by_ref();
            }
        }
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        let Some(timer) = self.timer else { return };
        // The waker is dropped after the lock is released, because it may own other timers.
        let _waker = locked(&SCHEDULE).timers.remove(&(self.until, timer));
    }
}

/// Returns the output of `work`, or `None` after `limit`. A result that is ready always wins.
pub(crate) async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    let mut work = pin!(work);
    let mut timer = sleep(limit);

    future::poll_fn(|context| match work.as_mut().poll(context) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending => Pin::new(&mut timer).poll(context).map(|()| None),
    })
    .await
}

/// A poll by [`block_on`], and the earliest timer that it has met.
struct BlockingPoll {
    waker: Waker,
    until: Option<Instant>,
}

thread_local! {
    static BLOCKING_POLL: RefCell<Option<BlockingPoll>> = const { RefCell::new(None) };
}

/// Returns true if `waker` is that of [`block_on`] on this thread, which then keeps the time
/// itself. So a blocking call needs no other thread to time out.
fn wake_blocked_thread_at(at: Instant, waker: &Waker) -> bool {
    let noted = BLOCKING_POLL.try_with(|poll| match &mut *poll.borrow_mut() {
        Some(poll) if poll.waker.will_wake(waker) => {
            poll.until = Some(poll.until.map_or(at, |until| until.min(at)));
            true
        }
        _ => false,
    });
    noted.unwrap_or(false)
}

struct Unparker {
    thread: Thread,
    /// Parking alone would lose the wake-up if a callback parks the thread during the poll.
    is_woken: AtomicBool,
}

impl Wake for Unparker {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::SeqCst);
        self.thread.unpark();
    }
}

/// Blocks this thread until `work` completes. Every poll of `work` must poll all of its timers.
pub(crate) fn block_on<T>(work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    let unparker = Arc::new(Unparker { thread: thread::current(), is_woken: false.into() });
    let waker = Waker::from(Arc::clone(&unparker));

    // A guard may be dropped while its thread exits, when the variable is already gone.
    let replace = |poll| BLOCKING_POLL.try_with(|current| current.replace(poll)).ok().flatten();
    loop {
        // Calls can be nested, so the state of an outer poll is restored afterwards.
        let outer = replace(Some(BlockingPoll { waker: waker.clone(), until: None }));
        let polled = work.as_mut().poll(&mut Context::from_waker(&waker));
        let until = replace(outer).and_then(|poll| poll.until);
        if let Poll::Ready(output) = polled {
            return output;
        }

        while !unparker.is_woken.swap(false, Ordering::SeqCst) {
            let Some(until) = until else {
                thread::park();
                continue;
            };
            match until.checked_duration_since(Instant::now()) {
                Some(left) => thread::park_timeout(left),
                None => break,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn an_earlier_timer_interrupts_the_wait_for_a_later_one() {
        let (sender, done) = mpsc::channel();
        spawn(async move {
            let short = async {
                for _ in 0..3 {
                    sleep(Duration::from_millis(1)).await;
                }
            };
            let _ = sender.send(within(Duration::MAX, short).await);
        });

        assert_eq!(done.recv_timeout(Duration::from_mins(1)), Ok(Some(())));
    }

    #[test]
    fn a_blocked_thread_keeps_its_own_time_also_around_a_nested_call() {
        let nested = async {
            let mut timer = sleep(Duration::from_millis(5));
            future::poll_fn(|context| {
                let polled = Pin::new(&mut timer).poll(context);
                assert_eq!(block_on(within(Duration::ZERO, future::pending::<()>())), None);
                polled
            })
            .await;
            timer.timer
        };
        assert_eq!(block_on(nested), None);
    }

    #[test]
    fn a_dropped_timer_leaves_nothing_behind() {
        let mut timer = sleep(Duration::MAX);
        let _ = Pin::new(&mut timer).poll(&mut Context::from_waker(Waker::noop()));
        let key = (timer.until, timer.timer.expect("it is registered"));

        drop(timer);
        assert!(!locked(&SCHEDULE).timers.contains_key(&key));
    }
}
