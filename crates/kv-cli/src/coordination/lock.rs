//! `lock` and `elect`: one of many programs works, and the others wait.

use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use kv_client::Kv;
use kv_client::recipes::{Held, Leader, Wait};
use serde::Serialize;

use crate::args::commands::{ElectArgs, LockArgs};
use crate::coordination::child;
use crate::escape;
use crate::failure::Failure;
use crate::interrupt;
use crate::output::pairs::json_text;
use crate::output::{self, Format, written};

/// Interval at which a waiting command notices a signal.
const LONGEST_WAIT: Duration = Duration::from_millis(200);

/// Runs `lock`.
pub(crate) fn lock(
    args: &LockArgs,
    kv: &Kv,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    // The lock is released before the program ends, whatever ends it.
    let _deferral = interrupt::defer();
    let wait = wait(args.hold.wait);
    let Some(held) = kv.lock_with(args.name.as_bytes(), args.hold.ttl, &wait)? else {
        return Err(gave_up());
    };
    work(&held, &args.hold.command, format, out)
}

/// Runs `elect`.
pub(crate) fn elect(
    args: &ElectArgs,
    kv: &Kv,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let _deferral = interrupt::defer();
    let election = kv.election(args.name.as_bytes());
    let Some(value) = &args.value else {
        let mut leaders = election.observe()?;
        while !interrupt::is_pending() {
            if let Some(leader) = leaders.next_within(LONGEST_WAIT)? {
                print_leader(&leader, format, out)?;
            }
        }
        return Ok(());
    };
    let wait = wait(args.hold.wait);
    let led = election.campaign_with(value.as_bytes(), args.hold.ttl, &wait)?;
    let Some(leadership) = led else { return Err(gave_up()) };
    work(leadership.held(), &args.hold.command, format, out)
}

/// Waits this long for others, and not after a signal.
fn wait(limit: Option<Duration>) -> Wait<'static> {
    Wait::at_most(limit.unwrap_or(Duration::MAX)).unless(&interrupt::is_pending)
}

fn gave_up() -> Failure {
    if interrupt::is_pending() {
        return Failure::Interrupted;
    }
    Failure::Comparison("the lock is held by another process, and --wait has elapsed".into())
}

/// Runs the command, or waits for a signal if there is none.
fn work(
    held: &Held,
    command: &[std::ffi::OsString],
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    if !command.is_empty() {
        return child::run(held, command);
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
