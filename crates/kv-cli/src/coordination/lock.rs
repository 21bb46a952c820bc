//! `lock` and `elect`: one of many programs works, and the others wait.

use std::cell::RefCell;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::process;
use std::time::Duration;

use kv_client::Kv;
use kv_client::kv_proto::KeyValue;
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
const LONGEST_WAIT: Duration = Duration::from_millis(200);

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
    hold(&election, value.as_bytes(), &args.hold, environment, format, out)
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
        Some(value) => hold(&election, value.as_bytes(), &args.hold, environment, format, out),
        None if !args.hold.command.is_empty() => Err(Failure::Usage(
            "running a command requires a VALUE to campaign with: elect NAME VALUE -- CMD".into(),
        )),
        None if args.watch => observe(&election, kv, format, out),
        None => print_leader(&election.leader()?.ok_or(Failure::NotFound)?, format, out),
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
    let (mut leaders, mut contact) = (election.observe()?, Contact::new());
    while !interrupt::is_pending() {
        match leaders.next_within(LONGEST_WAIT) {
            Ok(Some(leader)) => print_leader(&leader, format, out)?,
            Ok(None) => contact.probe(kv)?,
            Err(error) => drop(contact.check::<()>(Err(error))?),
        }
    }
    Ok(())
}

/// Waits for the lock. Then runs the command, or waits for a signal if there is none.
fn hold(
    election: &Election,
    value: &[u8],
    args: &HoldArgs,
    environment: &Environment,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    // The lock is released before the process exits, whichever signal ends it.
    let _deferral = interrupt::defer_with_hangup();
    let holder = RefCell::new(String::from("another process"));
    let report = |entry: &KeyValue| {
        let now = describe(entry);
        if holder.replace(now.clone()) != now && args.wait != Some(Duration::ZERO) {
            warn!("waiting for the lock, which is held by {now}");
        }
    };
    let wait = Wait::at_most(args.wait.unwrap_or(Duration::MAX));
    let wait = wait.unless(&interrupt::is_pending).on_blocked(&report);
    let Some(leadership) = election.campaign_with(value, args.ttl, &wait)? else {
        if interrupt::is_pending() {
            return Err(Failure::Interrupted);
        }
        let holder = holder.borrow();
        return Err(Failure::Comparison(format!("the lock is held by {holder}")));
    };
    let held = leadership.held();
    if !args.command.is_empty() {
        return child::run(held, &args.command, environment);
    }
    let (key, token) = (held.key(), held.token());
    written(match format {
        Format::Json => output::json(out, &JsonHeld { key: json_text(key).0, token: token.get() }),
        Format::Text | Format::Table => {
            output::line(out, &[token.to_string().as_bytes(), b"\t", &escape::shown(key)].concat())
        }
    })?;
    written(out.flush())?;
    while !interrupt::is_pending() {
        if held.wait_for_loss(LONGEST_WAIT) {
            return Err(Failure::Lost);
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
    let (token, value) = (leader.token, &leader.value);
    written(match format {
        Format::Json => {
            output::json(out, &JsonLeader { value: json_text(value).0, token: token.get() })
        }
        Format::Text | Format::Table => output::line(
            out,
            &[token.to_string().as_bytes(), b"\t", &escape::shown(value)].concat(),
        ),
    })?;
    written(out.flush())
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
