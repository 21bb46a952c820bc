//! `lock` and `elect`: let one of many processes work, while the others wait.

use std::cell::RefCell;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::process;
use std::time::Duration;

use kv_client::Kv;
use kv_client::kv_proto::{KeyValue, Revision};
use kv_client::recipes::{Election, Leader, Wait};
use kv_connect::Environment;
use log::warn;
use serde::Serialize;

use crate::args::commands::{ElectArgs, HoldArgs, LockArgs};
use crate::coordination::child;
use crate::escape;
use crate::failure::Failure;
use crate::interrupt;
use crate::outage::Contact;
use crate::output::pairs::json_text;
use crate::output::{self, Format, written};

/// Interval at which a waiting command notices a signal.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) fn lock(
    args: &LockArgs,
    kv: &Kv,
    environment: &Environment,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    // A lock is an election whose value tells the waiters who holds it.
    let value = format!("process {} on {}", process::id(), platform::host_name());
    let election = kv.election(args.name.as_bytes());
    hold(&election, value.as_bytes(), &args.hold, kv, environment, format, out)
}

pub(crate) fn elect(
    args: &ElectArgs,
    kv: &Kv,
    environment: &Environment,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let election = kv.election(args.name.as_bytes());
    match &args.value {
        Some(value) => hold(&election, value.as_bytes(), &args.hold, kv, environment, format, out),
        None if !args.hold.command.is_empty() => Err(Failure::Usage(
            "running a command requires a VALUE to campaign with: elect NAME VALUE -- CMD".into(),
        )),
        None if args.watch => observe(&election, kv, format, out),
        None => {
            let leader = election.leader()?.ok_or(Failure::NotFound)?;
            print_leader(&leader, format, out)
        }
    }
}

/// Prints every new leader until a signal arrives.
fn observe(
    election: &Election,
    kv: &Kv,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let _deferral = interrupt::defer();
    let mut leaders = election.observe()?;
    let mut contact = Contact::new();

    while !interrupt::is_pending() {
        match leaders.next_within(POLL_INTERVAL) {
            Ok(Some(leader)) => print_leader(&leader, format, out)?,
            Ok(None) => contact.probe(kv)?,
            Err(error) => contact.tolerate(error)?,
        }
    }
    Ok(())
}

/// Waits for the lock. Then runs the command, or waits for a signal if there is none.
fn hold(
    election: &Election,
    value: &[u8],
    args: &HoldArgs,
    kv: &Kv,
    environment: &Environment,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    // The lock is released before the process exits, whichever signal ends it.
    let _deferral = interrupt::defer_with_hangup();

    // Names each holder once while waiting, and remembers the last one for the error.
    let holder = RefCell::new(String::from("another process"));
    let report = |entry: &KeyValue| {
        let current = describe(entry);
        let previous = holder.replace(current.clone());
        if previous != current && args.wait != Some(Duration::ZERO) {
            warn!("waiting for the lock, which is held by {current}");
        }
    };

    let wait = Wait::at_most(args.wait.unwrap_or(Duration::MAX));
    let wait = wait.unless(&interrupt::is_pending).on_blocked(&report);
    let Some(leadership) = election.campaign_with(value, args.ttl, &wait)? else {
        interrupt::check()?;
        let holder = holder.borrow();
        return Err(Failure::Comparison(format!("the lock is held by {holder}")));
    };

    let held = leadership.held();
    if !args.command.is_empty() {
        return child::run(held, &args.command, kv, environment);
    }

    let key = held.key();
    let token = held.token();
    written(match format {
        Format::Json => output::json(out, &JsonHeld { key: json_text(key).0, token: token.get() }),
        Format::Text | Format::Table => print_with_token(out, token, key),
    })?;
    written(out.flush())?;

    while !interrupt::is_pending() {
        if held.wait_for_loss(POLL_INTERVAL) {
            return Err(Failure::LockLost);
        }
    }
    Ok(())
}

/// Names the holder of a lock by its value, if it has one, and by its key and fencing token.
fn describe(entry: &KeyValue) -> String {
    let place = format!("key {}, token {}", escape::cell(&entry.key), entry.create_revision);
    match &*entry.value {
        [] => format!("another client ({place})"),
        value => format!("{} ({place})", escape::cell(value)),
    }
}

fn print_leader(leader: &Leader, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    let Leader { token, value, .. } = leader;
    written(match format {
        Format::Json => {
            output::json(out, &JsonLeader { value: json_text(value).0, token: token.get() })
        }
        Format::Text | Format::Table => print_with_token(out, *token, value),
    })?;
    written(out.flush())
}

/// Prints a fencing token, a tab, and a key or a value.
fn print_with_token(out: &mut impl Write, token: Revision, word: &[u8]) -> io::Result<()> {
    write!(out, "{token}\t")?;
    output::line(out, &escape::shown(word))
}

#[derive(Serialize)]
struct JsonHeld {
    key: String,
    token: u64,
}

#[derive(Serialize)]
struct JsonLeader {
    value: String,
    token: u64,
}
