//! `cargo xtask bench leases`: the memory of a million leases, and the CPU time of their renewals.

use std::thread;
use std::time::{Duration, Instant};

use kv_client::kv_proto::{LeaseCommand, LeaseId, LeaseReply, Rpc, RpcReply};
use kv_client::{Connection, Deadline};
use kv_testkit::{Cluster, TIMEOUT};
use xtask::failure::{Context, Failure};

use super::nodes;

const LEASES: u32 = 1_000_000;

/// Every lease is renewed once in this time.
const PERIOD: Duration = Duration::from_secs(20);

/// Leases that are granted or renewed at the same moment.
const BATCH: u32 = 500;

pub(crate) fn run() -> Result<(), Failure> {
    nodes::with_three_nodes(measure)
}

fn measure(cluster: &Cluster) -> Result<(), Failure> {
    let empty = nodes::usage(cluster)?;
    let leader = nodes::leader_address(cluster);
    let mut connection =
        Connection::open(&leader, &Deadline::after(TIMEOUT)).context(|| "cannot connect".into())?;
    let mut ids = grant_all(&mut connection)?;

    // Owners do not renew in the order of the ids, which would be easy on the caches.
    ids.sort_unstable_by_key(|id| id.get().wrapping_mul(0x9e37_79b9_7f4a_7c15));

    for per_request in [BATCH as usize, 1] {
        let before = nodes::usage(cluster)?;
        let began = Instant::now();
        renew_all(&mut connection, &ids, per_request)?;

        let busy = Duration::from_micros(nodes::growth(cluster, &before)?.cpu_micros);
        println!(
            "{LEASES} leases renewed in {:.0?}, {per_request} in a request: {:.1} % of a core on \
             the busiest node, {} MB more than without leases",
            began.elapsed(),
            100.0 * busy.div_duration_f64(PERIOD),
            nodes::growth(cluster, &empty)?.megabytes(),
        );
    }
    Ok(())
}

fn grant_all(connection: &mut Connection) -> Result<Vec<LeaseId>, Failure> {
    let grants = vec![LeaseCommand::Grant { id: None, ttl_millis: 600_000 }; BATCH as usize];

    let mut ids = Vec::new();
    for _ in 0..LEASES / BATCH {
        for reply in pipeline(connection, &grants)? {
            let LeaseReply::Granted { id, .. } = reply else { return Err(unexpected(&reply)) };
            ids.push(id);
        }
    }
    Ok(ids)
}

/// Renews every lease once, spread over [`PERIOD`].
fn renew_all(
    connection: &mut Connection,
    ids: &[LeaseId],
    per_request: usize,
) -> Result<(), Failure> {
    let mut due = Instant::now();
    for batch in ids.chunks(BATCH as usize) {
        let renew = |ids: &[LeaseId]| LeaseCommand::Renew { ids: ids.to_vec() };
        let commands: Vec<_> = batch.chunks(per_request).map(renew).collect();
        for reply in pipeline(connection, &commands)? {
            if !matches!(&reply, LeaseReply::Renewed { ttl_millis } if !ttl_millis.contains(&0)) {
                return Err(unexpected(&reply));
            }
        }

        due += PERIOD * BATCH / LEASES;
        thread::sleep(due.saturating_duration_since(Instant::now()));
    }
    Ok(())
}

/// Sends all commands before it reads their replies.
fn pipeline(
    connection: &mut Connection,
    commands: &[LeaseCommand],
) -> Result<Vec<LeaseReply>, Failure> {
    let deadline = Deadline::after(TIMEOUT);
    let failed = || "a request about leases has failed".to_owned();

    for command in commands {
        let mut bytes = Vec::new();
        command.encode(&mut bytes).context(failed)?;
        connection.queue(Rpc::Write(&bytes), &deadline).context(failed)?;
    }
    connection.flush(&deadline).context(failed)?;

    let mut replies = Vec::new();
    for _ in commands {
        let response = connection.next_response(&deadline).context(failed)?;
        match response.into_result().context(failed)? {
            (_, RpcReply::Lease(reply)) => replies.push(reply),
            (_, other) => return Err(unexpected(&other)),
        }
    }
    Ok(replies)
}

fn unexpected(reply: &impl std::fmt::Debug) -> Failure {
    Failure::new(format!("unexpected answer: {reply:?}"))
}
