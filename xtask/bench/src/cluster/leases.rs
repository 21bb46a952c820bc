//! `cargo xtask bench leases`: the memory of a million leases, and the time that renews them.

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

pub(super) fn measure(cluster: &Cluster) -> Result<(), Failure> {
    let empty = nodes::usage(cluster)?;
    let grant = LeaseCommand::Grant { id: None, ttl_millis: 600_000 };
    let connection = Connection::open(&nodes::leader_address(cluster), &Deadline::after(TIMEOUT));
    let mut connection = connection.context(|| "cannot connect".into())?;
    let mut ids = Vec::new();
    for _ in 0..LEASES / BATCH {
        for reply in ask(&mut connection, &vec![grant.clone(); BATCH as usize])? {
            let LeaseReply::Granted { id, .. } = reply else { return Err(unexpected(&reply)) };
            ids.push(id);
        }
    }
    // Owners do not renew in the order of the ids, which would be easy on the caches.
    ids.sort_unstable_by_key(|id| id.get().wrapping_mul(0x9e37_79b9_7f4a_7c15));
    for per_request in [BATCH as usize, 1] {
        let (before, began) = (nodes::usage(cluster)?, Instant::now());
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
        for reply in ask(connection, &commands)? {
            if !matches!(&reply, LeaseReply::Renewed { ttl_millis } if !ttl_millis.contains(&0)) {
                return Err(unexpected(&reply));
            }
        }
        due += PERIOD * BATCH / LEASES;
        thread::sleep(due.saturating_duration_since(Instant::now()));
    }
    Ok(())
}

/// Sends the commands at once, and returns their answers.
fn ask(connection: &mut Connection, commands: &[LeaseCommand]) -> Result<Vec<LeaseReply>, Failure> {
    let deadline = Deadline::after(TIMEOUT);
    let failed = || "a request about leases has failed".to_owned();
    for command in commands {
        let mut bytes = Vec::new();
        command.encode(&mut bytes).context(failed)?;
        connection.queue(Rpc::Write(&bytes), &deadline).context(failed)?;
    }
    connection.flush(&deadline).context(failed)?;
    let receive = |_| {
        let response = connection.next_response(&deadline).context(failed)?;
        match response.into_result().context(failed)? {
            (_, RpcReply::Lease(reply)) => Ok(reply),
            (_, other) => Err(unexpected(&other)),
        }
    };
    commands.iter().map(receive).collect()
}

fn unexpected(reply: &impl std::fmt::Debug) -> Failure {
    Failure::new(format!("unexpected answer: {reply:?}"))
}
