//! A load generator.
//!
//! 1. Without a rate it is a *closed loop*: every connection keeps a fixed number of requests in
//!    flight and sends the next one after each answer. A slow server gets fewer requests. The
//!    percentiles therefore tell how long requests took, and not how long independent clients would
//!    have waited.
//! 2. With a rate it is an *open loop*: requests are due at fixed times. A latency starts when its
//!    request was due, even if a slow server delayed the sending.
//! 3. A latency ends when the answer has been read. Failed requests are not retried, and count as
//!    errors.
//! 4. The load follows the leader. If a connection breaks or its node does not lead, a new one to
//!    the leader replaces it. Requests in flight on the old one are errors, and requests that
//!    become due meanwhile wait. The run ends if there is no connection for the timeout of a
//!    command.
//! 5. At the end, the bench reads back every key with an acknowledged write. The key must have one
//!    of its [`values`], at the revision of that write or a later one.
//! 6. The store may be in use: a run writes only keys of its own, and deletes them even if it is
//!    interrupted.
//!
//! Reading order: [`BenchArgs`] are the flags, [`plan`] is the run that they describe, and
//! [`nodes`] selects the nodes. [`keys`] chooses the key of each request and [`pace`] its time.
//! [`threads`] starts the [`driver`]s, each of which serves many connections. [`link`] is one
//! connection, [`reconnect`] replaces lost ones, and [`tally`] collects the results. [`verify`]
//! reads the keys back and [`remove`] deletes them. [`progress`] and [`report`] print.

mod driver;
mod keys;
mod link;
mod nodes;
mod pace;
mod plan;
mod progress;
mod reconnect;
mod remove;
mod report;
mod tally;
mod threads;
mod values;
mod verify;

use std::io::Write;

use kv_client::Client;

use crate::args::bench::BenchArgs;
use crate::bench::keys::Keys;
use crate::bench::plan::Plan;
use crate::bench::report::Report;
use crate::failure::Failure;
use crate::interrupt;
use crate::output::Format;

/// Runs the bench and prints its report.
pub(crate) fn run(
    args: &BenchArgs,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let keys = Keys::new(args)?;
    // A benchmark can use more connections than most shells allow. If raising the limit fails, the
    // first connection above the limit reports the error.
    let _ = platform::raise_open_file_limit();
    let plan = Plan::new(args, keys, &client.cluster_status()?, client.config())?;
    if args.keep_keys {
        return measure(&plan, client, format, out, &mut false);
    }
    if !plan.keys.have_name() {
        remove::expect_none(&plan.keys, client)?;
    }
    let _deferral = interrupt::defer();
    let mut has_begun = false;
    let measured = measure(&plan, client, format, out, &mut has_begun);
    if has_begun { remove::all(&plan.keys, client, measured) } else { measured }
}

/// Runs the workload and prints the report. Sets `has_begun` before the first write.
fn measure(
    plan: &Plan,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
    has_begun: &mut bool,
) -> Result<(), Failure> {
    if plan.reads() {
        let filling = plan.filling();
        let connections = filling.open()?;
        *has_begun = true;
        filling.run(connections, format)?.expect_whole()?;
    }
    let idle = plan.open_idle()?;
    let connections = plan.open()?;
    *has_begun = true;
    let outcome = plan.run(connections, format)?;
    let lost_idle = idle.close();
    let acknowledged = &outcome.tally.acknowledged;
    let (verified, unread) = verify::read_back(acknowledged, &plan.keys, client);
    let report = Report::new(plan, &outcome, lost_idle, verified);
    report.print(out, format).map_err(Failure::Output)?;
    out.flush().map_err(Failure::Output)?;
    if interrupt::is_pending() { Err(Failure::Interrupted) } else { report.judge(unread.as_ref()) }
}
