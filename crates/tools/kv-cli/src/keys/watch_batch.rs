//! `watch --batch`: runs a program once at the start, and then whenever the keys have changed.
//!
//! The program reads the keys itself, so a run stands for all revisions up to its start. Each run
//! therefore has a watch of its own, of which only the first event matters. That needs no timer to
//! find the end of a transaction, and no queue for the changes during a run.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use kv_client::kv_proto::{Revision, RpcError, Watch};
use kv_client::{Error, Kv, Watcher};
use kv_connect::Environment;
use log::warn;

use super::watch::{POLL_INTERVAL, cannot_run};
use crate::args::commands::WatchArgs;
use crate::failure::Failure;
use crate::interrupt;
use crate::outage::Contact;

/// The delay before a failed run is retried. It doubles with each failure.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_mins(1);

pub(super) fn run(
    args: &WatchArgs,
    watch: &Watch,
    kv: &Kv,
    environment: &Environment,
) -> Result<(), Failure> {
    // Wrong endpoints are an error. Only an outage after the start is waited out.
    kv.revision()?;

    let mut contact = Contact::new();
    let mut retry_delay = MIN_RETRY_DELAY;
    while !interrupt::is_pending() {
        let Some((revision, watcher)) = contact.check(watch_from_now(watch, kv))? else { continue };

        // Without a retry, an outage could leave a stale file until the next change.
        let mut retry_at = None;
        if execute(args, revision, kv, environment)? {
            retry_delay = MIN_RETRY_DELAY;
        } else {
            retry_at = Some(Instant::now() + retry_delay);
            retry_delay = (retry_delay * 2).min(MAX_RETRY_DELAY);
        }

        match wait_for_change(watcher, retry_at, kv, &mut contact) {
            // The discarded revisions may have changed the keys, which the next run covers.
            Err(error) if matches!(error.rpc_error(), Some(RpcError::Compacted { .. })) => {}
            Err(error) => contact.tolerate(error)?,
            Ok(()) => {}
        }
    }
    Ok(())
}

/// Returns the current revision, and a watch of all later ones.
fn watch_from_now(watch: &Watch, kv: &Kv) -> Result<(Revision, Watcher), Error> {
    let revision = kv.revision()?;
    Ok((revision, kv.watch(watch.clone().from_revision(revision.next()))?))
}

/// Returns at the first event, at the deadline, or after a signal.
fn wait_for_change(
    mut watcher: Watcher,
    deadline: Option<Instant>,
    kv: &Kv,
    contact: &mut Contact,
) -> Result<(), Error> {
    while !interrupt::is_pending() && deadline.is_none_or(|it| Instant::now() < it) {
        if watcher.next_within(POLL_INTERVAL)?.is_some() {
            break;
        }
        contact.probe(kv)?;
    }
    Ok(())
}

/// Runs the program, and returns whether it has succeeded.
fn execute(
    args: &WatchArgs,
    revision: Revision,
    kv: &Kv,
    environment: &Environment,
) -> Result<bool, Failure> {
    let program = &args.exec[0];

    let mut command = Command::new(program);
    environment.apply(&mut command, kv);
    command.args(&args.exec[1..]).env("KV_REVISION", revision.to_string()).stdin(Stdio::null());
    let status = platform::with_original_core_dumps(|| command.spawn())
        .and_then(|mut child| child.wait())
        .map_err(|error| cannot_run(program, &error))?;

    if !status.success() {
        warn!(
            "{} failed for revision {revision} ({status}), and will run again",
            program.display()
        );
    }
    Ok(status.success())
}
