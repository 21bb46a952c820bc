//! Members that come, go, move and are replaced, while clients write.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Child;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use kv_client::{Client, Error, Kv, Options};
use kv_proto::{MemberCommand, NewMember, Outcome, Watch};
use tempfile::TempDir;

use crate::damage::damage_entry;
use crate::faults::{sized, wait_for_more};
use crate::http;
use crate::node::{TIMEOUT, free_ports, ready, server, store_time, wait_for};
use crate::snapshots::{Over, SHORT_LOG, first_log_file, incompressible};

/// Nodes that join one after the other.
struct Growing {
    folder: TempDir,
    nodes: BTreeMap<u64, Node>,
}

struct Node {
    raft: String,
    clients: String,
    process: Child,
}

impl Growing {
    fn found() -> Self {
        Self::found_with(&[])
    }

    fn found_with(flags: &[&str]) -> Self {
        let mut cluster = Self { folder: TempDir::new().unwrap(), nodes: BTreeMap::new() };
        cluster.start(1, flags);
        cluster.wait_for_members(&[1]);
        cluster
    }

    fn data(&self, id: u64) -> PathBuf {
        self.folder.path().join(id.to_string())
    }

    fn said(&self, id: u64) -> String {
        fs::read_to_string(self.data(id).with_extension("log")).unwrap_or_default()
    }

    /// Starts the node that has, or gets, this id, at new addresses.
    fn start(&mut self, id: u64, flags: &[&str]) {
        let ports =
            wait_for("two ports in a row", || Some(free_ports(2)).filter(|it| it[0] + 1 == it[1]));
        let [raft, clients] = [ports[0], ports[1]].map(|port| format!("127.0.0.1:{port}"));
        self.start_at(id, raft, clients, flags);
    }

    fn start_at(&mut self, id: u64, raft: String, clients: String, flags: &[&str]) {
        let mut command = server();
        command.args(["--bind", &raft, "--client-port-offset", "1", "--verbose"]).args(flags);
        command.arg("--data-dir").arg(self.data(id));
        let (process, said) =
            ready(command.stderr(File::create(self.data(id).with_extension("log")).unwrap()));
        self.nodes.insert(id, Node { raft, clients, process });
        assert!(said.contains(&format!("node {id} ready")), "{said}");
    }

    /// Starts a new member, which gets this id.
    fn join(&mut self, id: u64, flags: &[&str]) {
        let contact = self.nodes.values().next().expect("a node runs").raft.clone();
        self.start(id, &[&["--join", &contact], flags].concat());
    }

    /// Lets these nodes join, and waits until they vote.
    fn grow(&mut self, ids: &[u64]) {
        for id in ids {
            self.join(*id, &[]);
        }
        self.wait_for_running_members();
    }

    /// Removes members, which end by themselves and say why.
    fn shrink(&mut self, ids: &[u64]) {
        for &id in ids {
            wait_for("a removal", || {
                match self.client().change_members(MemberCommand::Remove { id }) {
                    Ok(_) => Some(()),
                    // On a busy machine the leader may change, or take a slow node for a dead one.
                    Err(error) => error.to_string().contains("is not a member").then_some(()),
                }
            });
        }
        for id in ids {
            let mut node = self.nodes.remove(id).expect("it runs");
            let status =
                wait_for(&format!("node {id} to end"), || node.process.try_wait().unwrap());
            assert!(!status.success() && self.said(*id).contains("no longer a member"));
        }
        self.wait_for_running_members();
    }

    fn kill(&mut self, id: u64) {
        self.nodes.remove(&id).expect("it runs");
    }

    fn client(&self) -> Client {
        Client::new(self.nodes.values().map(|node| &node.clients), Options { timeout: TIMEOUT })
            .unwrap()
    }

    fn wait_for_running_members(&self) {
        self.wait_for_members(&self.nodes.keys().copied().collect::<Vec<_>>());
    }

    /// Waits until all running nodes vote and serve, and know these members and where they are.
    fn wait_for_members(&self, ids: &[u64]) {
        for (id, Node { clients, .. }) in &self.nodes {
            wait_for(&format!("node {id} to be one of {ids:?}"), || {
                let members = self.client().status(clients).ok()?.reply.members;
                let is_found =
                    |id, at: &str| self.nodes.get(&id).is_none_or(|node| node.raft == at);
                let found =
                    members.iter().filter(|member| is_found(member.id, &member.raft_address));
                let is_ready = found.map(|member| &member.id).eq(ids)
                    && http::get(clients, "/readyz").0 == 200;
                store_time(clients).filter(|_| is_ready)
            });
        }
    }

    /// Makes changes while a client writes and watches that knows only the present nodes. No write
    /// may fail, and each is applied and reported once. `changes` gets a function that waits for
    /// some writes.
    fn under_load(&mut self, changes: impl FnOnce(&mut Self, &dyn Fn())) {
        let kv = Kv::with_options(self.client().endpoints().all(), Options { timeout: TIMEOUT })
            .unwrap();
        let mut watcher = kv.watch(Watch::prefix(b"load/")).unwrap();
        let (is_over, written) = (AtomicBool::new(false), AtomicU64::new(0));
        let write = |writer: u32| {
            for number in (0..u32::MAX).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                kv.put(format!("load/{writer}/{number}"), "value").unwrap();
                written.fetch_add(1, Ordering::SeqCst);
                thread::sleep(Duration::from_millis(sized(30, 0)));
            }
        };
        let mut versions = Vec::new();
        thread::scope(|scope| {
            let _over = Over(&is_over);
            for writer in 0..sized(2, 16) {
                scope.spawn(move || write(writer));
            }
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    let event = watcher.next_within(Duration::from_millis(100)).unwrap();
                    versions.extend(event.map(|event| event.kv.version));
                }
            });
            changes(self, &|| wait_for_more(&written, sized(6, 1000)));
        });
        let written = written.into_inner();
        while (versions.len() as u64) < written {
            versions.push(watcher.next_within(TIMEOUT).unwrap().expect("an event").kv.version);
        }
        assert!(versions.iter().all(|version| *version == 1));
        assert_eq!((kv.count("load/"), versions.len() as u64), (Ok(written), written));
        wait_for("equal states", || {
            let state =
                |node: &Node| Some(self.client().digests(&node.clients).ok()?.reply.applied);
            let states = self.nodes.values().map(state).collect::<Option<Vec<_>>>()?;
            states.iter().all(|state| *state == states[0]).then_some(())
        });
        println!("{written} writes");
    }
}

impl Drop for Growing {
    fn drop(&mut self) {
        self.nodes.clear();
        if thread::panicking() {
            for id in (1..10).filter(|id| !self.said(*id).is_empty()) {
                eprintln!("node {id}:\n{}", self.said(id));
            }
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Lets a client that is in use ask for the members again.
fn let_clients_learn(some_writes: &dyn Fn()) {
    thread::sleep(Duration::from_secs(3));
    some_writes();
}

#[test]
fn a_cluster_grows_to_three_and_five_and_shrinks_back_under_load() {
    Growing::found().under_load(|cluster, some_writes| {
        for new in [[2, 3], [4, 5]] {
            some_writes();
            cluster.grow(&new);
        }
        let_clients_learn(some_writes);
        // The founder is the only node that the client was given.
        for old in [[5, 1], [2, 4]] {
            cluster.shrink(&old);
            some_writes();
        }
        // The ids of removed members are not used again.
        cluster.grow(&[6]);
        some_writes();
    });
}

#[test]
fn a_killed_machine_is_replaced_by_one_command_under_load() {
    let mut cluster = Growing::found();
    cluster.grow(&[2, 3]);
    cluster.under_load(|cluster, some_writes| {
        some_writes();
        cluster.kill(1);
        cluster.join(4, &["--replace", "1"]);
        cluster.wait_for_members(&[2, 3, 4]);
        // Two of three are a majority only if the new node votes.
        cluster.kill(3);
        some_writes();
    });
}

/// Its flags, and all that is left of its log and its manifest, say that it is alone.
#[test]
fn a_founder_that_has_lost_the_growth_of_its_cluster_repairs_itself() {
    for is_missing in [true, false] {
        let mut cluster = Growing::found();
        let manifest = cluster.data(1).join("state.manifest");
        let size = || fs::read(&manifest).unwrap().len();
        let before = size();
        cluster.client().put(b"stored", b"value").unwrap();
        let early = wait_for("a commit of the state", || Some(size()).filter(|it| *it > before));
        cluster.client().put(b"old", b"damaged entry").unwrap();
        cluster.grow(&[2, 3]);
        wait_for("another commit", || (size() > early).then_some(()));
        let (raft, clients) = (cluster.nodes[&1].raft.clone(), cluster.nodes[&1].clients.clone());
        cluster.kill(1);
        damage_entry(&cluster.data(1), b"damaged entry");
        if is_missing {
            fs::remove_file(&manifest).unwrap();
        } else {
            let mut bytes = fs::read(&manifest).unwrap();
            bytes[early + 14..][..16].fill(0xa5);
            fs::write(&manifest, bytes).unwrap();
        }
        cluster.start_at(1, raft, clients, &[]);
        cluster.wait_for_running_members();
    }
}

#[test]
fn members_that_move_under_load_are_found_by_all() {
    let mut cluster = Growing::found();
    cluster.grow(&[2, 3]);
    cluster.under_load(|cluster, some_writes| {
        cluster.kill(3);
        // With --join, a node that has a data directory takes everything else from there.
        cluster.grow(&[3]);
        some_writes();
        cluster.kill(1);
        cluster.start(1, &[]);
        cluster.wait_for_running_members();
        let_clients_learn(some_writes);
        cluster.kill(2);
        some_writes();
    });
}

#[test]
fn a_new_member_that_never_comes_holds_up_no_other_change() {
    let mut cluster = Growing::found();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap().to_string();
    let (raft_address, client_address) = (address.clone(), address);
    let add = MemberCommand::Add { id: 2, raft_address, client_address, role: NewMember::Voter };
    cluster.client().change_members(add).unwrap();
    cluster.join(3, &[]);
    cluster.wait_for_members(&[1, 2, 3]);
}

#[test]
fn removals_in_quick_succession_leave_a_voter() {
    let mut cluster = Growing::found();
    cluster.grow(&[2]);
    let mut client = cluster.client();
    let mut remove = |id| client.change_members(MemberCommand::Remove { id });
    let is_refused = |error: Error| error.outcome() == Outcome::NotApplied;
    let [first, second] = [remove(2), remove(1)];
    assert!(first.is_err() || second.is_err_and(is_refused));
    client.put(b"key", b"value").unwrap();
}

#[test]
fn a_snapshot_to_one_new_member_survives_the_arrival_of_the_next() {
    let mut cluster = Growing::found_with(&[&SHORT_LOG[..], &["--snapshot-rate", "1MiB"]].concat());
    let mut client = cluster.client();
    // New members need the state, which takes some seconds.
    for number in 0..80_u32 {
        client.put(&number.to_le_bytes(), &incompressible(number, 50_000)).unwrap();
    }
    wait_for("a log without its beginning", || {
        (first_log_file(&cluster.data(1)) > 1).then_some(())
    });
    let founder = cluster.nodes[&1].clients.clone();
    let progress = || {
        let status = client.status(&founder).unwrap().reply;
        status.node.sending.iter().find(|snapshot| snapshot.to == 2).map(|snapshot| snapshot.done)
    };
    cluster.join(2, &[]);
    let mut done = wait_for("a snapshot to node 2", || progress().filter(|done| *done > 0));
    cluster.join(3, &[]);
    while let Some(now) = progress() {
        assert!(now >= done, "it has begun again: {now} after {done}");
        done = now;
        thread::sleep(Duration::from_millis(20));
    }
    cluster.wait_for_members(&[1, 2, 3]);
}
