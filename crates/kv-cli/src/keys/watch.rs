//! `watch`: prints changes as they happen, or runs a program for each.

use std::ffi::OsString;
use std::io::{self, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::process::{Command, Stdio};
use std::time::Duration;

use kv_client::Kv;
use kv_client::kv_proto::{Event, EventKind, Revision, Watch};
use log::warn;

use crate::args::commands::WatchArgs;
use crate::escape;
use crate::failure::Failure;
use crate::interrupt;
use crate::output::events;
use crate::output::{self, Format, written};

/// Interval at which a watch notices Ctrl-C at the prompt.
const LONGEST_WAIT: Duration = Duration::from_millis(200);

/// Runs `watch`. It ends only with an error or a signal.
pub(crate) fn run(
    args: &WatchArgs,
    kv: &Kv,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let mut range = args.selection.range(args.key.as_bytes())?;
    let mut watch = Watch::new(range.key.clone(), range.range_end.clone());
    watch.options.prev = args.prev;
    watch.options.from = args.since.map(Revision::new);
    let handle = |out: &mut _, event: &Event| match &*args.exec {
        [] => print(out, format, event),
        command => execute(command, event),
    };
    if args.current {
        let revision = kv.revision()?;
        range.options.revision = Some(revision);
        watch.options.from = Some(revision.next());
        for pair in kv.pairs(range) {
            handle(out, &Event::new(EventKind::Put, pair?, None))?;
        }
    }
    let mut watcher = kv.watch(watch)?;
    while !interrupt::is_pending() {
        let mut event = watcher.next_within(Duration::ZERO)?;
        if event.is_none() {
            // Everything that has arrived is printed.
            written(out.flush())?;
            event = watcher.next_within(LONGEST_WAIT)?;
        }
        if let Some(event) = event {
            handle(out, &event)?;
        }
    }
    Ok(())
}

fn print(out: &mut impl Write, format: Format, event: &Event) -> Result<(), Failure> {
    written(match format {
        Format::Json => output::json(out, &events::JsonEvent::from(event)),
        Format::Text | Format::Table => events::text(out, event),
    })
}

/// Runs a program for a change, and waits for its end.
fn execute(command: &[OsString], event: &Event) -> Result<(), Failure> {
    let (program, arguments) = (&command[0], &command[1..]);
    let mut child = Command::new(program)
        .args(arguments)
        .env("KV_EVENT", events::name(event.kind))
        .env("KV_KEY", variable(&event.kv.key))
        .env("KV_REVISION", event.kv.mod_revision.to_string())
        .stdin(Stdio::piped())
        .spawn()
        .map_err(|error| cannot_run(program, &error))?;
    if let Some(mut input) = child.stdin.take() {
        // Fails if the program does not read all of it.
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

fn cannot_run(program: &OsString, error: &io::Error) -> Failure {
    Failure::Usage(format!("cannot run {}: {error}", program.display()))
}
