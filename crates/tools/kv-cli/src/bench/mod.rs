//! `kv-cli bench`: a load generator for the native protocol.
//!
//! 1. A run without a rate is a *closed loop*: every connection keeps a fixed number of requests in
//!    flight and sends the next one after each response. A slow server gets fewer requests. The
//!    percentiles therefore tell how long requests took, and not how long independent clients would
//!    have waited.
//! 2. A run with a rate is an *open loop*: requests are due at fixed times. A latency starts when
//!    its request was due, even if a slow server delayed the sending.
//! 3. A latency ends when the response has been read. Failed requests are not retried, and count as
//!    errors.
//! 4. The load follows the leader. If a connection breaks or its node does not lead, a new one to
//!    the leader replaces it. Requests in flight on the old one are errors, and requests that
//!    become due meanwhile wait. The run ends if there is no connection for the timeout of a
//!    command.
//! 5. At the end, the run reads back every key with an acknowledged write. The key must have one
//!    of its [`values`], at the revision of that write or a later one.
//! 6. The store may be in use: a run writes only keys of its own, and deletes them even if it is
//!    interrupted.
//!
//! The modules, in reading order:
//!
//! - **Preparing.** [`plan`] combines the flags with the selected [`nodes`], and [`connections`]
//!   connects to those nodes.
//! - **Choosing requests.** [`keys`], [`values`] and [`schedule`] decide what is sent, and when.
//! - **Sending.** [`threads`] starts the [`driver`]s, each of which serves many connections.
//!   [`link`] is one connection, and [`reconnect`] replaces lost ones. [`tally`] collects the
//!   results, and [`progress`] shows them meanwhile.
//! - **Finishing.** [`verify`] reads the keys back, [`report`] prints, and [`remove`] deletes.

mod connections;
mod driver;
mod failures;
mod keys;
mod link;
mod nodes;
mod plan;
mod progress;
mod reconnect;
mod remove;
mod report;
mod schedule;
mod tally;
mod threads;
mod values;
mod verify;

use std::io::Write;

use kv_client::Client;

use crate::args::bench::BenchArgs;
use crate::bench::connections::IdleConnections;
use crate::bench::failures::unavailable;
use crate::bench::keys::Keys;
use crate::bench::plan::Plan;
use crate::bench::report::BenchResults;
use crate::bench::tally::Tally;
use crate::failure::Failure;
use crate::interrupt;
use crate::output::Format;

/// Whether a run may have left keys in the store.
#[derive(Clone, Copy)]
enum Phase {
    Connecting,
    Sending,
}

/// Runs the benchmark and prints its report.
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
    let mut phase = Phase::Connecting;
    if args.keep_keys {
        return measure(&plan, client, format, out, &mut phase);
    }

    if !plan.keys.have_unique_prefix() {
        remove::expect_none(&plan.keys, client)?;
    }

    // An interrupt must not end the process before the keys are deleted.
    let _deferral = interrupt::defer();
    let measured = measure(&plan, client, format, out, &mut phase);
    match phase {
        Phase::Connecting => measured,
        Phase::Sending => remove::all(&plan.keys, client, measured),
    }
}

/// Runs the workload and prints the report. Advances `phase` before the first write.
fn measure(
    plan: &Plan,
    client: &mut Client,
    format: Format,
    out: &mut impl Write,
    phase: &mut Phase,
) -> Result<(), Failure> {
    if plan.has_reads() {
        let prefill = plan.prefill();
        let shares = connections::open(&prefill)?;
        *phase = Phase::Sending;
        let outcome = threads::run(&prefill, shares, format)?;
        check_prefill(&outcome.tally)?;
    }

    let idle = IdleConnections::open(plan)?;
    let shares = connections::open(plan)?;
    *phase = Phase::Sending;
    let outcome = threads::run(plan, shares, format)?;
    let lost_idle = idle.close();

    let acknowledged = &outcome.tally.acknowledged;
    let (verified, read_failure) = verify::read_back(acknowledged, &plan.keys, client);

    let report = BenchResults::new(plan, &outcome, lost_idle, verified);
    report.print(out, format).map_err(Failure::Output)?;
    out.flush().map_err(Failure::Output)?;

    if interrupt::is_pending() {
        return Err(Failure::Interrupted);
    }
    report.check(read_failure.as_ref())
}

/// Fails unless every key was written. Otherwise reads of missing keys would distort the results.
fn check_prefill(tally: &Tally) -> Result<(), Failure> {
    if interrupt::is_pending() {
        return Err(Failure::Interrupted);
    }

    match tally.errors.keys().next() {
        None => Ok(()),
        Some(reason) => {
            Err(unavailable(format!("cannot write the keys for the read workload: {reason}")))
        }
    }
}
