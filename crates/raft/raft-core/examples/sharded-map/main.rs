//! A sharded map on tokio: three hosts run four Raft groups, over TCP and on real files.
//!
//! ```text
//! cargo run -p raft-core --features serde --example sharded-map
//! ```
//!
//! The program kills a host, and keeps writing until the others have compacted their logs. The host
//! returns and catches up from snapshots. Then a new host replaces it. Finally, all hosts restart
//! from their files.
//!
//! ```text
//!              +----------------- one host -----------------+
//!  clients --> |          +--> group 0 --+--> network tasks | --> other hosts
//!    peers --> | inbox ---+--> group 1 --+                  |
//!              |   ^      +--> ...     --+--> disk thread   | --> one journal
//!              |   +------------------------------+         |
//!              +--------------------------------------------+
//! ```
//!
//! Read the files in this order:
//!
//! 1. `shard.rs` is the state machine. This is the part that you replace.
//! 2. `group.rs` executes the actions of one Raft core. It never waits.
//! 3. `host.rs` is the event loop for all groups.
//! 4. `storage.rs` makes their writes durable with a shared sync, and finds them after a restart.
//! 5. `network.rs` carries their messages over one connection to each peer, and their snapshots.
//!
//! To stay short, the example uses JSON and sends a snapshot as one message. A production driver
//! also needs stable formats with checksums and size limits, snapshots in pieces, authenticated
//! peers, and request ids with which the state machine recognises a retry.

mod group;
mod host;
mod network;
mod shard;
mod storage;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::ops::Range;
use std::time::Duration;

use raft_core::{ClusterConfig, ConfigChange, NodeId};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::host::Host;
use crate::network::AddressBook;
use crate::shard::{GROUPS, Put, Request};

const INITIAL_HOSTS: [NodeId; 3] = [NodeId::new(1), NodeId::new(2), NodeId::new(3)];
const NEW_HOST: NodeId = NodeId::new(4);

type Result<T> = std::result::Result<T, Box<dyn Error>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let mut cluster = Cluster::new()?;
    for id in INITIAL_HOSTS {
        cluster.start(id).await?;
    }
    cluster.write(0..10).await?;

    // Two hosts are a majority in every group.
    let victim = INITIAL_HOSTS[0];
    cluster.kill(victim).await;
    cluster.write(10..70).await?;

    // The entries that this host has missed are no longer in any log.
    cluster.start(victim).await?;
    cluster.verify(victim, 0..70).await?;
    let snapshots = cluster.hosts[&victim].snapshots_installed();
    println!("{victim} has installed {snapshots} snapshots");
    assert!(snapshots >= GROUPS);

    // The old host runs until it is replaced in every group, because it may lead some of them.
    let members = [INITIAL_HOSTS[1], INITIAL_HOSTS[2], NEW_HOST];
    cluster.start(NEW_HOST).await?;
    cluster.change_members(ConfigChange::AddLearner(NEW_HOST)).await?;
    let voters = BTreeSet::from(members);
    cluster.change_members(ConfigChange::Replace { voters, learners: BTreeSet::new() }).await?;
    println!("{NEW_HOST} has replaced {victim}");

    cluster.kill(victim).await;
    cluster.write(70..80).await?;

    // Now the data exists only in the files.
    for id in members {
        cluster.kill(id).await;
    }
    for id in members {
        cluster.start(id).await?;
    }
    for id in members {
        cluster.verify(id, 0..80).await?;
    }

    // The hosts must close their files before the directory is removed.
    for id in members {
        cluster.kill(id).await;
    }
    Ok(())
}

/// Plays the operator and the client.
struct Cluster {
    hosts: BTreeMap<NodeId, Host>,
    addresses: AddressBook,
    dir: TempDir,
}

impl Cluster {
    fn new() -> Result<Self> {
        Ok(Self { hosts: BTreeMap::new(), addresses: AddressBook::default(), dir: TempDir::new()? })
    }

    async fn start(&mut self, id: NodeId) -> Result<()> {
        // A host that joins later learns the members from the leaders.
        let members = if INITIAL_HOSTS.contains(&id) {
            ClusterConfig::of_voters(INITIAL_HOSTS)
        } else {
            ClusterConfig::default()
        };

        let journal = self.dir.path().join(format!("{id}.journal"));
        let host = Host::start(id, members, journal, &self.addresses).await?;
        self.hosts.insert(id, host);
        println!("{id} has started");
        Ok(())
    }

    async fn kill(&mut self, id: NodeId) {
        self.addresses.remove(id);
        if let Some(host) = self.hosts.remove(&id) {
            host.kill().await;
            println!("{id} was killed");
        }
    }

    async fn write(&self, keys: Range<usize>) -> Result<()> {
        let hosts: Vec<&Host> = self.hosts.values().collect();
        for key in keys.clone() {
            // A retry may apply this twice, which is harmless because each key has one value.
            call(&hosts, &Request::Put(Put { key, value: format!("value {key}") })).await?;
        }
        println!("wrote the keys {keys:?}");
        Ok(())
    }

    /// Changes every group. A new voter is rejected until it has caught up, so `call` retries.
    async fn change_members(&self, change: ConfigChange) -> Result<()> {
        let hosts: Vec<&Host> = self.hosts.values().collect();
        for group in 0..GROUPS {
            call(&hosts, &Request::Change { group, change: change.clone() }).await?;
        }
        Ok(())
    }

    /// Reads from one host. The reads are linearizable, also in the groups that it does not lead.
    async fn verify(&self, id: NodeId, keys: Range<usize>) -> Result<()> {
        for key in keys.clone() {
            let value = call(&[&self.hosts[&id]], &Request::Get { key }).await?;
            assert_eq!(value, Some(format!("value {key}")));
        }
        println!("{id} has the keys {keys:?}");
        Ok(())
    }
}

/// Tries the hosts in turn until one succeeds.
async fn call(hosts: &[&Host], request: &Request) -> Result<Option<String>> {
    let deadline = Instant::now() + Duration::from_mins(1);
    loop {
        for host in hosts {
            match host.call(request.clone()).await {
                Ok(value) => return Ok(value),
                Err(failure) if Instant::now() > deadline => return Err(failure.into()),
                Err(_) => {}
            }
        }

        // The group is probably electing a leader.
        sleep(Duration::from_millis(50)).await;
    }
}

#[test]
fn all_keys_survive_a_failover_snapshots_a_replacement_and_a_restart() -> Result<()> {
    main()
}
