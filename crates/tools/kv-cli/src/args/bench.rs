//! The flags of `bench`.

use std::time::Duration;

use clap::{Args, ValueEnum};
use kv_client::kv_proto::limits::MAX_FRAME_BYTES;
use kv_connect::duration;
use units::{Size, whole};

/// The flags of `bench`.
#[derive(Clone, Debug, Args)]
pub(crate) struct BenchArgs {
    /// Request type: puts, linearizable gets, stale gets, or a mix of puts and gets
    #[arg(long, value_enum, default_value = "put")]
    pub(crate) workload: Workload,
    /// Percentage of gets, with --workload mixed
    #[arg(long, value_name = "PERCENT", default_value_t = 50)]
    #[arg(value_parser = whole(0_u32..=100))]
    pub(crate) reads: u32,
    /// Number of connections
    #[arg(long, default_value_t = 100, value_parser = whole(1_u32..=10_000))]
    pub(crate) connections: u32,
    /// Number of in-flight requests per connection
    #[arg(long, default_value_t = 10, value_parser = whole(1_u32..=1_024))]
    pub(crate) in_flight: u32,
    /// Total number of requests [default: 100000, unless --duration is given]
    #[arg(long, value_parser = whole(1..=u64::MAX), conflicts_with = "duration")]
    pub(crate) total: Option<u64>,
    /// Run for this long (30s, 5m) instead of sending --total requests
    #[arg(long, value_parser = duration)]
    pub(crate) duration: Option<Duration>,
    /// Generate load for this long before measuring
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) warm_up: Option<Duration>,
    /// Send requests at this fixed rate (open loop), and measure latency from each request's
    /// scheduled time. By default, each response triggers the next request (closed loop)
    #[arg(long, value_name = "PER_SECOND", value_parser = whole(1_u32..=10_000_000))]
    pub(crate) rate: Option<u32>,
    /// Size of each key (64, 1KiB); a bare number means bytes
    #[arg(long, value_name = "SIZE", default_value = "16", value_parser = size)]
    pub(crate) key_size: usize,
    /// Size of each value (256, 4KiB, 1MiB)
    #[arg(long, value_name = "SIZE", default_value = "256", value_parser = size)]
    pub(crate) value_size: usize,
    /// Number of distinct keys. They get a random prefix under bench/, and are deleted after
    /// the run. Read workloads write them first
    #[arg(long, default_value_t = 10_000, value_parser = whole(1_u64..=100_000_000))]
    pub(crate) keys: u64,
    /// Keep the keys after the run. They are named "bench/" plus a number, and are reused by later
    /// runs with this flag
    #[arg(long)]
    pub(crate) keep_keys: bool,
    /// Attach a write ID to every put, as clients do to make retries idempotent
    #[arg(long = "write-ids")]
    pub(crate) identities: bool,
    /// How keys are chosen: uniformly, skewed towards hot keys, or in order
    #[arg(long, value_enum, default_value = "uniform")]
    pub(crate) distribution: Distribution,
    /// Send reads to the leader only, or to all reachable nodes. Puts always go to the leader
    #[arg(long, value_enum, default_value = "leader")]
    pub(crate) target: Target,
    /// Number of additional idle connections, spread across all reachable nodes
    #[arg(long, value_name = "CONNECTIONS", default_value_t = 0)]
    #[arg(value_parser = whole(0_u32..=60_000))]
    pub(crate) idle: u32,
    /// Number of client threads
    #[arg(long, default_value_t = 1, value_parser = whole(1_u32..=64))]
    pub(crate) threads: u32,
}

/// The kind of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Workload {
    Put,
    Get,
    GetStale,
    Mixed,
}

/// How the keys of the requests are chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Distribution {
    Uniform,
    Zipf,
    Sequential,
}

/// The nodes that get reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Target {
    Leader,
    All,
}

/// Number of requests if neither --total nor --duration is given.
pub(crate) const DEFAULT_TOTAL: u64 = 100_000;

/// Parses a size in bytes, up to the largest that any server accepts.
fn size(text: &str) -> Result<usize, String> {
    let Size(bytes) = text.parse()?;
    let bytes = usize::try_from(bytes).ok().filter(|bytes| *bytes <= MAX_FRAME_BYTES);
    bytes.ok_or_else(|| {
        format!(
            "must be at most {}, the largest size a server accepts",
            Size(MAX_FRAME_BYTES as u64)
        )
    })
}
