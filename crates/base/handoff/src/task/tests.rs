//! These tests look into the slot, because nothing public shows that the owner sleeps.

use std::sync::{Arc, mpsc};
use std::thread::{JoinHandle, ThreadId};
use std::time::Duration;

use super::*;

/// How long a thread may be late on a busy machine before a step counts as lost.
const TIMEOUT: Duration = Duration::from_mins(1);

/// What one step does, with that step's result.
type Job = Box<dyn FnOnce() -> Option<Instant> + Send>;

fn much_later() -> Option<Instant> {
    Instant::now().checked_add(Duration::from_hours(1))
}

/// Runs the jobs that are queued when a step begins, and reports the thread of each step.
struct Jobs {
    queue: mpsc::Receiver<Job>,
    steps: mpsc::Sender<ThreadId>,
}

impl Task for Jobs {
    fn step(&mut self) -> Option<Instant> {
        let jobs: Vec<_> = self.queue.try_iter().collect();
        self.steps.send(thread::current().id()).ok()?;

        let mut due_at = much_later();
        for job in jobs {
            due_at = job();
        }
        due_at
    }
}

#[derive(Clone)]
struct Client {
    slot: Arc<Slot>,
    owner: Unparker,
    jobs: mpsc::Sender<Job>,
}

impl Client {
    fn send(&self, job: impl FnOnce() -> Option<Instant> + Send + 'static) {
        self.jobs.send(Box::new(job)).unwrap();
        self.slot.step(&self.owner);
    }

    /// Sends `count` jobs, each during the step of the previous one. The last one ends the task.
    fn send_chain(&self, count: usize) {
        let client = self.clone();
        self.send(move || {
            if count == 1 {
                return None;
            }
            client.send_chain(count - 1);
            much_later()
        });
    }

    fn wait_until(&self, is_reached: fn(&State) -> bool) {
        while !is_reached(&self.slot.lock()) {
            thread::yield_now();
        }
    }
}

/// Starts a task, and waits until its owner sleeps. Returns the threads of all later steps too.
fn start() -> (Client, JoinHandle<()>, mpsc::Receiver<ThreadId>) {
    let parker = Parker::new();
    let (jobs, queue) = mpsc::channel();
    let (steps, threads) = mpsc::channel();
    let client = Client { slot: Arc::default(), owner: parker.unparker().clone(), jobs };

    let slot = Arc::clone(&client.slot);
    let owner = thread::spawn(move || drop(slot.run(Box::new(Jobs { queue, steps }), &parker)));
    threads.recv().unwrap();
    client.wait_until(|state| matches!(state, State::Idle(..)));
    (client, owner, threads)
}

#[test]
fn a_sender_runs_an_idle_task_to_its_end_without_a_step_of_the_owner() {
    let (client, owner, threads) = start();

    for _ in 0..99 {
        client.send(much_later);
    }
    client.send(|| None);

    owner.join().unwrap();
    assert_eq!(Vec::from_iter(threads), [thread::current().id(); 100]);
}

#[test]
fn a_busy_task_returns_to_its_owner() {
    let (client, owner, threads) = start();

    client.send_chain(MAX_BORROWED_STEPS + 10);

    let threads = Vec::from_iter(threads);
    assert_eq!(threads[..MAX_BORROWED_STEPS], [thread::current().id(); MAX_BORROWED_STEPS]);
    assert_eq!(threads[MAX_BORROWED_STEPS..], [owner.thread().id(); 10]);
}

#[test]
fn the_owner_meets_a_deadline_that_a_sender_has_brought_forward() {
    let (client, owner, threads) = start();

    client.send(|| Some(Instant::now()));

    assert_eq!(threads.recv(), Ok(thread::current().id()));
    assert_eq!(threads.recv_timeout(TIMEOUT), Ok(owner.thread().id()));
}

#[test]
fn an_owner_that_wakes_during_a_borrowed_step_runs_the_next_one() {
    let (client, owner, threads) = start();

    let within = client.clone();
    client.send(move || {
        within.owner.unpark();
        within.wait_until(|state| matches!(state, State::Recalled));
        within.send(|| None);
        much_later()
    });

    assert_eq!(Vec::from_iter(threads), [thread::current().id(), owner.thread().id()]);
}

#[test]
fn a_panic_in_a_borrowed_step_ends_the_owner_and_not_the_sender() {
    let (client, owner, _threads) = start();

    client.send(|| panic!("on purpose"));

    assert_eq!(owner.join().unwrap_err().downcast_ref(), Some(&"on purpose"));
}

#[test]
fn no_item_of_concurrent_senders_is_left_waiting() {
    let (client, _owner, _threads) = start();
    let send_and_wait = || {
        let (done, is_done) = mpsc::channel();
        client.send(move || done.send(()).ok().and(much_later()));
        is_done.recv_timeout(TIMEOUT).unwrap();
    };

    // Only the last item of a round has no later one that would cause its step.
    for _ in 0..200 {
        thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| (0..5).for_each(|_| send_and_wait()));
            }
            client.owner.unpark();
        });
    }
}
