//! Puts load on etcd's API, and prints figures in the form of `kv-cli bench`.
//!
//! `keys` has the workloads of `kv-cli bench`, and `kubernetes` those of an API server.
//! `closed_loop` runs and measures them. `frames` and `json` are the two clients.
//! `xtask/etcd/load` does the same with etcd's Go client, and has the same flags.

mod closed_loop;
mod frames;
mod json;
mod keys;
mod kubernetes;
mod values;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use etcd_messages::StatusResponse;
use tokio::runtime::Builder;
use tokio::task::LocalSet;

use crate::frames::Client;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";
const TXN: &str = "/etcdserverpb.KV/Txn";
const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// How long the members may take to start and to elect a leader.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// Put load on etcd's API
#[derive(Clone, Debug, Parser)]
struct Flags {
    /// The members, HOST:PORT, separated by commas
    #[arg(long, value_delimiter = ',', required = true)]
    endpoints: Vec<String>,
    #[arg(long, value_enum)]
    workload: Workload,
    #[arg(long, default_value_t = 100)]
    connections: usize,
    /// Number of pending requests on each connection
    #[arg(long, default_value_t = 10)]
    in_flight: usize,
    /// Number of requests to measure, instead of --seconds after a second of warm-up
    #[arg(long)]
    total: Option<u64>,
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Size of the values of puts and gets
    #[arg(long, default_value_t = 256)]
    value_size: usize,
    #[arg(long, default_value_t = 10_000)]
    keys: usize,
    /// Number of watchers of all objects, beside updates and creates
    #[arg(long, default_value_t = 0)]
    watchers: usize,
    /// Start at a follower instead of the leader
    #[arg(long)]
    follower: bool,
    /// Send puts and gets as JSON, with a connection for each pending request
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Workload {
    Put,
    Get,
    GetStale,
    Update,
    Create,
    List,
    ListPaged,
}

fn main() -> ExitCode {
    let flags = Flags::parse();

    // One thread, like `kv-cli bench`.
    let runtime = Builder::new_current_thread().enable_all().build().map_err(Into::into);
    match runtime.and_then(|runtime| LocalSet::new().block_on(&runtime, run(&flags))) {
        Ok(figures) => {
            println!("{figures}");
            ExitCode::SUCCESS
        }
        Err(why) => {
            eprintln!("peers-etcd: {why}");
            ExitCode::FAILURE
        }
    }
}

async fn run(flags: &Flags) -> Result<serde_json::Value> {
    let mut members = leader_first(&flags.endpoints).await?;
    if flags.follower {
        members.rotate_left(1);
    }

    match flags.workload {
        Workload::Put | Workload::Get | Workload::GetStale => keys::run(flags, &members[0]).await,
        Workload::Update | Workload::Create => kubernetes::write(flags, &members).await,
        Workload::List | Workload::ListPaged => kubernetes::list(flags, &members[0]).await,
    }
}

/// Waits until every member knows the leader, and returns all of them, beginning with that one.
async fn leader_first(endpoints: &[String]) -> Result<Vec<String>> {
    let began = Instant::now();
    let mut members = Vec::new();

    for address in endpoints {
        let is_leader = loop {
            match leads(address).await {
                Ok(is_leader) => break is_leader,
                Err(why) if began.elapsed() > START_TIMEOUT => return Err(why),
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        };
        members.insert(if is_leader { 0 } else { members.len() }, address.clone());
    }
    Ok(members)
}

async fn leads(address: &str) -> Result<bool> {
    let client = Client::connect(address).await?;
    let status = client.call::<StatusResponse>("/etcdserverpb.Maintenance/Status", &());
    match tokio::time::timeout(START_TIMEOUT, status).await?? {
        StatusResponse { header: Some(header), leader: leader @ 1.., .. } => {
            Ok(header.member_id == leader)
        }
        _ => Err(format!("{address} knows no leader").into()),
    }
}
