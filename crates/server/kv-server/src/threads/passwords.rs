//! [`PasswordThread`]: runs bcrypt, which no thread that serves requests may do.

use std::io;
use std::sync::Arc;
use std::thread;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use kv_node::auth::{PasswordJob, Passwords};
use kv_node::reply::Replies;
use kv_node::shared::SharedState;

use crate::system::random_key;

/// The maximum number of jobs that arrive during one hash.
const MAX_JOBS: usize = 4096;

/// The thread ends when this is dropped.
#[derive(Debug)]
pub(super) struct PasswordThread(Sender<PasswordJob>);

impl PasswordThread {
    pub(super) fn start(shared: &SharedState, replies: Replies) -> io::Result<Self> {
        let (sender, jobs) = bounded(MAX_JOBS);
        let passwords =
            Passwords::new(Arc::clone(&shared.clock), shared.audit.clone(), random_key()?);

        let run = move || run(passwords, &jobs, &replies);
        thread::Builder::new().name("passwords".into()).spawn(run)?;
        Ok(Self(sender))
    }

    /// Returns false if the queue is full.
    pub(super) fn submit(&self, job: PasswordJob) -> bool {
        self.0.try_send(job).is_ok()
    }
}

fn run(mut passwords: Passwords, jobs: &Receiver<PasswordJob>, replies: &Replies) {
    loop {
        let first = match passwords.due_in() {
            Some(pause) => jobs.recv_timeout(pause),
            None => jobs.recv().map_err(RecvTimeoutError::from),
        };
        if matches!(first, Err(RecvTimeoutError::Disconnected)) {
            return;
        }

        let arrived = first.into_iter().chain(jobs.try_iter().take(MAX_JOBS));
        replies.send(arrived.filter_map(|job| passwords.push(job)).collect());
        replies.send(passwords.step().into_iter().collect());
    }
}
