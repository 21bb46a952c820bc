//! `cargo xtask bench watches`: what 10 000 watchers cost if half of them never read.
//!
//! Each watcher has a connection of its own to the leader. Those that read watch one key each.
//! Those that stall watch all keys, so that every put is an event for all of them.

use std::time::{Duration, Instant};

use kv_client::kv_proto::{Revision, Rpc, RpcReply, RpcResponse, Watch, WatchReply};
use kv_client::{Connection, Deadline, Kv};
use kv_testkit::{Cluster, TIMEOUT};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use xtask::failure::{Context, Failure};

use super::{nodes, values};

/// The number of watchers of each kind.
const WATCHERS_PER_KIND: usize = 5000;

/// How often each key is put for one measurement.
const ROUNDS: usize = 4;

pub(crate) fn run() -> Result<(), Failure> {
    nodes::with_three_nodes(measure)
}

fn measure(cluster: &Cluster) -> Result<(), Failure> {
    let kv = cluster.kv();
    let leader = nodes::leader_address(cluster);

    let maximum = getrlimit(Resource::Nofile).maximum;
    // If raising the limit fails, the first connection above the limit reports the error.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });

    // Fills the buffers that a node has for puts, so that they do not count for the watchers.
    for number in (0..WATCHERS_PER_KIND).cycle().take(ROUNDS * WATCHERS_PER_KIND) {
        put(&kv, number)?;
    }
    let empty = nodes::usage(cluster)?;

    let readers = (0..WATCHERS_PER_KIND).map(|number| watch(&leader, Watch::key(key(number))));
    let mut readers = readers.collect::<Result<Vec<_>, _>>()?;
    let mut report = |what: &str| {
        let delays = delays(&kv, &mut readers)?;
        println!(
            "{what:<42} put to event: median {:.0?}, 99 % {:.1?}; {} MB more than without",
            delays[delays.len() / 2],
            delays[delays.len() * 99 / 100],
            nodes::growth(cluster, &empty)?.megabytes(),
        );
        Ok::<_, Failure>(())
    };
    report("5000 watchers")?;

    let stalled = (0..WATCHERS_PER_KIND).map(|_| watch(&leader, Watch::prefix(b"watched/")));
    let stalled = stalled.collect::<Result<Vec<_>, _>>()?;
    report("and 5000 more, while their sockets fill")?;
    report("when these have stalled")?;

    drop(stalled);
    report("when these have left")
}

fn key(number: usize) -> Vec<u8> {
    format!("watched/{number:05}").into_bytes()
}

fn put(kv: &Kv, number: usize) -> Result<Revision, Failure> {
    kv.put(key(number), values::generate(256)).context(|| "cannot put".into())
}

fn watch(leader: &str, watch: Watch) -> Result<Connection, Failure> {
    let deadline = Deadline::after(TIMEOUT);
    let failed = || "cannot begin a watch".to_owned();

    let mut connection = Connection::open(leader, &deadline).context(failed)?;
    connection.queue(Rpc::Watch(watch), &deadline).context(failed)?;
    connection.flush(&deadline).context(failed)?;

    match connection.next_response(&deadline).context(failed)? {
        RpcResponse::Done { reply: RpcReply::Watch(WatchReply::Created), .. } => Ok(connection),
        other => Err(Failure::new(format!("a watch was refused: {other:?}"))),
    }
}

/// Puts one key after the other. Returns the times until their watchers had the event, sorted.
fn delays(kv: &Kv, readers: &mut [Connection]) -> Result<Vec<Duration>, Failure> {
    let mut delays = Vec::new();
    for number in (0..WATCHERS_PER_KIND).cycle().take(ROUNDS * WATCHERS_PER_KIND) {
        let began = Instant::now();
        let put = put(kv, number)?;

        let response = readers[number].next_response(&Deadline::after(TIMEOUT));
        match response.context(|| "a watcher got no event".into())? {
            RpcResponse::Done {
                reply: RpcReply::Watch(WatchReply::Events { events, .. }), ..
            } if events.iter().map(|event| event.kv.mod_revision).eq([put]) => {}
            other => return Err(Failure::new(format!("not the event of {put}: {other:?}"))),
        }
        delays.push(began.elapsed());
    }

    delays.sort_unstable();
    Ok(delays)
}
