//! A run of one workload.

use std::time::{Duration, Instant, SystemTime};

use kv_client::kv_proto::{ExitCode, Limits};
use kv_client::{ClusterStatus, Config, Connection, ConnectionError, Deadline};

use crate::args::bench::{BenchArgs, DEFAULT_TOTAL, Distribution, Workload};
use crate::bench::keys::Keys;
use crate::bench::nodes::{self, Asked};
use crate::bench::pace::{RunLength, Schedule};
use crate::bench::tally::Tally;
use crate::bench::threads;
use crate::failure::Failure;
use crate::interrupt;
use crate::output::Format;

/// Number of connections that write the keys before a read workload, and of requests in flight on
/// each.
const FILLING: (u32, usize) = (4, 64);

#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) workload: Workload,
    pub(crate) reads_percent: u32,
    pub(crate) connections: u32,
    pub(crate) in_flight: usize,
    pub(crate) has_identities: bool,
    pub(crate) idle: u32,
    pub(crate) threads: u32,
    pub(crate) length: RunLength,
    pub(crate) warm_up: Duration,
    pub(crate) rate: Option<u32>,
    pub(crate) keys: Keys,
    pub(crate) distribution: Distribution,
    pub(crate) timeout: Duration,
    pub(crate) config: Config,
    pub(crate) asked: Asked,
    pub(crate) cluster_id: u64,
    /// The client addresses of all nodes.
    pub(crate) endpoints: Vec<String>,
    /// Addresses for the first connections, in turn.
    first: Vec<String>,
    leader: Vec<String>,
    up: Vec<String>,
}

pub(crate) struct Outcome {
    pub(crate) tally: Tally,
    /// Duration without the warm-up.
    pub(crate) elapsed: Duration,
    /// Wall-clock time at the end of the warm-up.
    pub(crate) measured_from: SystemTime,
    /// The reason if the run ended early: it had no connection for too long.
    pub(crate) gave_up: Option<String>,
}

impl Plan {
    /// Combines the flags with the status of the cluster.
    pub(crate) fn new(
        args: &BenchArgs,
        keys: Keys,
        cluster: &ClusterStatus,
        config: Config,
    ) -> Result<Self, Failure> {
        let length = match (args.duration, args.total) {
            (Some(duration), _) => RunLength::For(duration),
            (None, total) => RunLength::Total(total.unwrap_or(DEFAULT_TOTAL)),
        };
        Ok(Self {
            workload: args.workload,
            reads_percent: args.reads,
            connections: args.connections,
            in_flight: args.in_flight as usize,
            has_identities: args.identities,
            idle: args.idle,
            threads: args.threads.min(args.connections),
            length,
            warm_up: args.warm_up.unwrap_or_default(),
            rate: args.rate,
            keys,
            distribution: args.distribution,
            timeout: config.timeout,
            config,
            asked: Asked::new(args),
            cluster_id: cluster.cluster_id,
            endpoints: nodes::known(cluster),
            first: Asked::new(args).addresses(cluster)?,
            leader: Asked::Leader.addresses(cluster)?,
            up: nodes::up(cluster),
        })
    }

    /// Returns whether the workload contains reads, so that the keys must exist first.
    pub(crate) fn reads(&self) -> bool {
        self.workload != Workload::Put
    }

    /// Returns the number of keys that the run writes.
    pub(crate) fn keys_written(&self) -> u64 {
        match self.workload {
            Workload::Put | Workload::Mixed => self.keys.count(),
            Workload::Get | Workload::GetStale => 0,
        }
    }

    /// Returns the preceding run, which writes every key once.
    pub(crate) fn filling(&self) -> Self {
        let (connections, in_flight) = FILLING;
        Self {
            workload: Workload::Put,
            connections,
            in_flight,
            threads: 1,
            length: RunLength::Total(self.keys.count()),
            warm_up: Duration::ZERO,
            rate: None,
            distribution: Distribution::Sequential,
            asked: Asked::Leader,
            first: self.leader.clone(),
            ..self.clone()
        }
    }

    pub(crate) fn open(&self) -> Result<Vec<Vec<Connection>>, Failure> {
        let mut shares: Vec<Vec<Connection>> = (0..self.threads).map(|_| Vec::new()).collect();
        for (number, connection) in self.connect(self.connections, &self.first).enumerate() {
            let connection = connection?;
            if interrupt::is_pending() {
                return Err(Failure::Interrupted);
            }
            self.check_sizes(&connection.welcome().limits)?;
            shares[number % self.threads as usize].push(connection);
        }
        Ok(shares)
    }

    /// Starts the schedule, and one thread for each share of the connections.
    pub(crate) fn run(
        &self,
        shares: Vec<Vec<Connection>>,
        format: Format,
    ) -> Result<Outcome, Failure> {
        let schedule = Schedule::new(Instant::now(), self.warm_up, self.length, self.rate);
        let (mut tally, gave_up) = threads::drive(self, &schedule, shares, format)?;
        if let never_sent @ 1.. = schedule.left() {
            tally.count_errors("not sent: all connections were lost".into(), never_sent);
        }
        let measured_from = schedule.measured_from();
        let ended = tally.ended.unwrap_or_else(Instant::now);
        // Time without answers at the end is part of the run.
        let least = schedule.duration().min(measured_from.elapsed());
        let elapsed = ended.saturating_duration_since(measured_from).max(least);
        let measured_from = SystemTime::now().checked_sub(measured_from.elapsed());
        let measured_from = measured_from.unwrap_or(SystemTime::UNIX_EPOCH);
        Ok(Outcome { tally, elapsed, measured_from, gave_up })
    }

    pub(crate) fn open_idle(&self) -> Result<Idle, Failure> {
        Ok(Idle(self.connect(self.idle, &self.up).collect::<Result<_, _>>()?))
    }

    fn connect<'a>(
        &'a self,
        count: u32,
        addresses: &'a [String],
    ) -> impl Iterator<Item = Result<Connection, Failure>> {
        let in_turn = (0..count).zip(addresses.iter().cycle());
        in_turn.map(|(number, address)| {
            Connection::open_with(address, &self.config, &Deadline::after(self.timeout)).map_err(
                |error| unavailable(format!("connection {number} to {address} failed: {error}")),
            )
        })
    }

    /// Rejects sizes above the server's limits, because every single request would fail.
    fn check_sizes(&self, limits: &Limits) -> Result<(), Failure> {
        let sizes = [
            ("--key-size", self.keys.key(0).len(), limits.max_key_bytes),
            ("--value-size", self.keys.value_size(), limits.max_value_bytes),
        ];
        match sizes.iter().find(|(_, size, limit)| *size > *limit as usize) {
            None => Ok(()),
            Some((flag, size, limit)) => Err(Failure::Usage(format!(
                "{flag} {size} exceeds the server's limit of {limit} bytes: use a smaller size"
            ))),
        }
    }

    /// Describes a connection that opened but cannot be used.
    pub(crate) fn refused(&self, error: &ConnectionError) -> Failure {
        unavailable(format!("one of {} connections failed: {error}", self.connections))
    }
}

impl Outcome {
    /// Fails unless every key was written. Otherwise reads of missing keys would distort the
    /// results.
    pub(crate) fn expect_whole(&self) -> Result<(), Failure> {
        match self.tally.errors.first_key_value() {
            _ if interrupt::is_pending() => Err(Failure::Interrupted),
            None => Ok(()),
            Some((why, _)) => {
                Err(unavailable(format!("cannot write the keys for the read workload: {why}")))
            }
        }
    }
}

/// Connections without requests.
pub(crate) struct Idle(Vec<Connection>);

impl Idle {
    /// Closes the connections. Returns how many of them the servers had already closed.
    pub(crate) fn close(self) -> u64 {
        let lost = self.0.into_iter().filter_map(|mut connection| {
            let is_open =
                connection.set_nonblocking().and_then(|()| connection.try_next_response());
            is_open.err()
        });
        lost.count() as u64
    }
}

fn unavailable(sentence: String) -> Failure {
    Failure::Bench(sentence, ExitCode::Unavailable)
}
