//! `watch`: prints changes as they happen, or runs a program for each.
//!
//! With `--current`, the names of the watched keys are kept in memory. After a compaction, the
//! watch can then report a deletion for each key that is gone, and the value of each changed key.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::process::{Command, Stdio};
use std::time::Duration;

use kv_client::kv_proto::{Event, EventKind, KeyValue, Range, Revision, RpcError, Watch};
use kv_client::{Kv, Watcher};
use kv_connect::Environment;
use log::warn;

use super::watch_batch;
use crate::args::commands::WatchArgs;
use crate::escape;
use crate::failure::Failure;
use crate::interrupt;
use crate::outage::Contact;
use crate::output::events;
use crate::output::{self, Format, written};

/// Interval at which a watch notices Ctrl-C at the prompt.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs `watch`. It ends only with an error or a signal.
pub(crate) fn run(
    args: &WatchArgs,
    kv: &Kv,
    environment: &Environment,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let range = args.selection.range(args.key.as_bytes())?;
    let mut watch = Watch::new(range.key.clone(), range.range_end.clone());
    watch.options.prev = args.prev;
    watch.options.from = args.since.map(Revision::new);
    if args.batch {
        // The first run does not wait for a change, so this mistake would seem to work.
        if range.range_end.is_empty() && range.key.ends_with(b"/") {
            let key = escape::abridged(&range.key);
            return Err(Failure::Usage(format!(
                "this would miss every change of the keys in {key}: add --prefix"
            )));
        }
        return watch_batch::run(args, &watch, kv, environment);
    }

    let mut reporter = Reporter { args, kv, environment, format, out, reported: BTreeMap::new() };
    let mut contact = Contact::new();
    if !args.current {
        return follow(kv.watch(watch)?, kv, &mut reporter, &mut contact);
    }

    // Wrong endpoints are an error. Only an outage after the start is waited out.
    kv.revision()?;

    // With --current, a compaction or an outage only restarts the cycle: read the keys, then watch.
    while !interrupt::is_pending() {
        let followed = reporter.catch_up(range.clone()).and_then(|revision| {
            let watcher = kv.watch(watch.clone().from_revision(revision.next()))?;
            contact.check(Ok(()))?;
            follow(watcher, kv, &mut reporter, &mut contact)
        });

        match followed {
            Err(Failure::Client(error))
                if matches!(error.rpc_error(), Some(RpcError::Compacted { .. })) =>
            {
                warn!("a compaction discarded unreported changes: catching up from current values");
            }
            Err(Failure::Client(error)) => contact.tolerate(error)?,
            other => return other,
        }
    }
    Ok(())
}

/// Reports events until a signal arrives, and probes the cluster while there are none.
fn follow(
    mut watcher: Watcher,
    kv: &Kv,
    reporter: &mut Reporter<'_, impl Write>,
    contact: &mut Contact,
) -> Result<(), Failure> {
    while !interrupt::is_pending() {
        let mut event = watcher.next_within(Duration::ZERO)?;
        if event.is_none() {
            // The output is flushed only before a wait, so that a burst of events stays buffered.
            written(reporter.out.flush())?;
            event = watcher.next_within(POLL_INTERVAL)?;
        }

        match event {
            Some(event) => {
                contact.check(Ok(()))?;
                reporter.report(&event)?;
            }
            None => contact.probe(kv)?,
        }
    }
    Ok(())
}

/// Passes each change to the user: as output, or to the program of `--exec`.
struct Reporter<'a, W> {
    args: &'a WatchArgs,
    kv: &'a Kv,
    environment: &'a Environment,
    format: Format,
    out: W,
    /// With `--current`: the keys that the user believes to exist, and their latest revisions.
    reported: BTreeMap<Vec<u8>, Revision>,
}

impl<W: Write> Reporter<'_, W> {
    fn report(&mut self, event: &Event) -> Result<(), Failure> {
        if self.args.current {
            match event.kind {
                EventKind::Put => {
                    self.reported.insert(event.kv.key.to_vec(), event.kv.mod_revision)
                }
                EventKind::Delete => self.reported.remove(&*event.kv.key),
            };
        }

        match &*self.args.exec {
            [] => print(&mut self.out, self.format, event),
            command => execute(command, self.kv, self.environment, event),
        }
    }

    /// Reports how the keys differ from what was reported so far. Returns the revision it has read.
    fn catch_up(&mut self, mut range: Range) -> Result<Revision, Failure> {
        let revision = self.kv.revision()?;
        range.options.revision = Some(revision);

        // A reported key counts as deleted unless this read finds it.
        let mut deleted = self.reported.clone();
        for pair in self.kv.pairs(range) {
            let pair = pair?;
            let reported_revision = deleted.remove(&*pair.key);
            if reported_revision != Some(pair.mod_revision) {
                self.report(&Event::new(EventKind::Put, pair, None))?;
            }
        }

        for key in deleted.into_keys() {
            // The revision of the deletion itself was compacted.
            let pair = KeyValue {
                key: key.into(),
                value: [].into(),
                create_revision: Revision::ZERO,
                mod_revision: revision,
                version: 0,
                lease: None,
            };
            self.report(&Event::new(EventKind::Delete, pair, None))?;
        }
        Ok(revision)
    }
}

fn print(out: &mut impl Write, format: Format, event: &Event) -> Result<(), Failure> {
    written(match format {
        Format::Json => output::json(out, &events::JsonEvent::from(event)),
        Format::Text | Format::Table => events::text(out, event),
    })
}

/// Runs a program for a change, and waits until it exits.
fn execute(
    command: &[OsString],
    kv: &Kv,
    environment: &Environment,
    event: &Event,
) -> Result<(), Failure> {
    let program = &command[0];
    let arguments = &command[1..];

    let mut child = Command::new(program);
    environment.apply(&mut child, kv);
    child
        .args(arguments)
        .env("KV_EVENT", events::name(event.kind))
        .env("KV_KEY", variable(&event.kv.key))
        .env("KV_REVISION", event.kv.mod_revision.to_string())
        .stdin(Stdio::piped());
    let mut child = platform::with_original_core_dumps(|| child.spawn())
        .map_err(|error| cannot_run(program, &error))?;

    if let Some(mut input) = child.stdin.take() {
        // The write fails if the program does not read the whole value, which it need not do.
        let _ = input.write_all(&event.kv.value);
    }

    let status = child.wait().map_err(|error| cannot_run(program, &error))?;
    if !status.success() {
        let revision = event.kv.mod_revision;
        warn!("{} failed for revision {revision} ({status})", program.display());
    }
    Ok(())
}

/// Returns the bytes as the value of an environment variable, which cannot contain a zero.
fn variable(bytes: &[u8]) -> OsString {
    let bytes = if bytes.contains(&0) { escape::shown(bytes) } else { bytes.into() };
    OsString::from_vec(bytes.into_owned())
}

pub(super) fn cannot_run(program: &OsString, error: &io::Error) -> Failure {
    Failure::Usage(format!("cannot run {}: {error}", program.display()))
}
