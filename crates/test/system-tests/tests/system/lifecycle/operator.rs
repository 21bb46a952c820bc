//! A random operator adds, replaces, removes, moves, empties, kills and restarts the machines of a
//! cluster, while clients write on both protocols. Three things must hold:
//!
//! 1. No acknowledged write is lost.
//! 2. No two clusters acknowledge writes under one identity.
//! 3. Whenever a majority runs with its data, writes succeed.
//!
//! The seed decides the steps, but not their timing. `STEPS=200 SEED=7` selects a longer run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use etcd_messages::{PutRequest, PutResponse};
use jiff::Timestamp;
use kv_client::{Client, Options};
use kv_proto::MemberCommand;
use kv_testkit::{Cluster, wait_for, wait_for_ok};
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

use crate::lifecycle::fixtures::{bootstrap, confirm_rejoin, wait_for_revision, wait_until_leads};
use crate::storage::snapshots::SHORT_LOG;

const MAX_MEMBERS: usize = 5;

/// The pause between two writes of a client.
const WRITE_PAUSE: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Join,
    Replace,
    Remove,
    Move,
    MoveAll,
    Empty,
    Kill,
    Restart,
}

/// Steps are drawn without replacement, so that even a short run has most kinds.
const DECK: [Step; 14] = {
    use Step::{Empty, Join, Kill, Move, MoveAll, Remove, Replace, Restart};
    [
        Join, Join, Replace, Remove, Remove, Move, Move, MoveAll, Empty, Empty, Kill, Kill, Kill,
        Restart,
    ]
};

/// Repeatable random numbers.
struct Random(SplitMix64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.0.next_u64() % bound as u64).unwrap()
    }

    fn pick<T: Copy>(&mut self, among: &[T]) -> T {
        among[self.below(among.len())]
    }
}

/// A write that a client was told has succeeded. Each has a key of its own.
#[derive(Debug)]
struct Acknowledged {
    key: String,
    cluster_id: u64,
    revision: u64,
}

/// What the operator and the writers share.
#[derive(Default)]
struct Load {
    endpoints: Mutex<Vec<String>>,
    native: Mutex<Vec<Acknowledged>>,
    etcd: Mutex<Vec<Acknowledged>>,
    should_stop: AtomicBool,
}

impl Load {
    /// Calls `write` with a counter and the running nodes, until the test is over.
    fn write(
        &self,
        log: &Mutex<Vec<Acknowledged>>,
        mut write: impl FnMut(usize, Vec<String>) -> Option<Acknowledged>,
    ) {
        for number in (0..usize::MAX).take_while(|_| !self.should_stop.load(Ordering::Relaxed)) {
            let endpoints = self.endpoints.lock().unwrap().clone();
            if !endpoints.is_empty() {
                let acknowledged = write(number, endpoints);
                log.lock().unwrap().extend(acknowledged);
            }
            thread::sleep(WRITE_PAUSE);
        }
    }

    /// Keeps one client for as long as it finds the cluster.
    fn write_native(&self) {
        let mut kept = None;
        self.write(&self.native, |number, endpoints| {
            let options = Options { timeout: Duration::from_secs(1) };
            let mut client =
                kept.take().unwrap_or_else(|| Client::new(endpoints, options).unwrap());

            let key = format!("load/native/{number}");
            let header = client.put(key.as_bytes(), key.as_bytes()).ok()?.header;
            kept = Some(client);
            Some(Acknowledged {
                key,
                cluster_id: header.cluster_id,
                revision: header.revision.get(),
            })
        });
    }

    /// Sends each write to the next node, like a load balancer without health checks.
    fn write_etcd(&self) {
        self.write(&self.etcd, |number, endpoints| {
            let address = &endpoints[number % endpoints.len()];
            let mut client = kv_testkit::grpc::Client::connect(address).ok()?;
            let key = format!("load/etcd/{number}");

            // Without a timeout, a node that has just been removed holds the write for seconds.
            let mut call = client.open("/etcdserverpb.KV/Put", &[("grpc-timeout", "1S")]).ok()?;
            let value = key.clone().into();
            call.send(&PutRequest { key: key.clone().into(), value, ..PutRequest::default() });
            call.finish();

            let header = call.receive::<PutResponse>().ok()??.header.unwrap();
            let cluster_id = header.cluster_id;
            let revision = header.revision.cast_unsigned();
            Some(Acknowledged { key, cluster_id, revision })
        });
    }

    /// Waits until a write that begins after this call has succeeded on each protocol.
    fn wait_for_writes(&self) {
        let logs = [("native writes", &self.native), ("writes through etcd's API", &self.etcd)];
        let before = logs.map(|(_, log)| log.lock().unwrap().len());
        for ((what, log), before) in logs.into_iter().zip(before) {
            // The first of the new writes may have been in flight already.
            wait_for(what, || (log.lock().unwrap().len() >= before + 2).then_some(()));
        }
    }
}

/// What the operator knows of a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Member {
    id: u64,
    machine: usize,
    is_running: bool,
    /// False from the loss of its directory until the operator has seen that it has recovered.
    has_data: bool,
}

struct Operator {
    seed: u64,
    random: Random,
    deck: Vec<Step>,
    cluster: Cluster,
    /// The machines from 1 to this one have bootstrapped the cluster.
    initial_size: usize,
    /// In the order in which they have joined.
    members: Vec<Member>,
    /// The machine of the member that was removed or replaced last.
    last_retired: Option<usize>,
    load: Arc<Load>,
    writers: Vec<JoinHandle<()>>,
}

/// Returns true if a majority of these members runs with its data.
fn has_majority(members: &[Member]) -> bool {
    2 * members.iter().filter(|it| it.is_running && it.has_data).count() > members.len()
}

impl Operator {
    fn start(seed: u64) -> Self {
        let initial_size = if seed % 2 == 1 { 1 } else { 3 };
        // With a short log, nodes catch up through snapshots.
        let cluster = bootstrap(initial_size, if seed % 4 < 2 { &SHORT_LOG } else { &[] });

        let founder =
            |machine| Member { id: machine as u64, machine, is_running: true, has_data: true };
        let load = Arc::new(Load::default());
        let writers = [Load::write_native, Load::write_etcd].map(|write| {
            let load = Arc::clone(&load);
            thread::spawn(move || write(&load))
        });

        let operator = Self {
            seed,
            random: Random(SplitMix64::seed_from_u64(seed)),
            deck: Vec::new(),
            cluster,
            initial_size,
            members: (1..=initial_size).map(founder).collect(),
            last_retired: None,
            load,
            writers: writers.into(),
        };
        operator.publish_endpoints();
        operator
    }

    fn publish_endpoints(&self) {
        *self.load.endpoints.lock().unwrap() = self.cluster.running_endpoints();
    }

    fn all_run(&self) -> bool {
        self.members.iter().all(|member| member.is_running)
    }

    /// Returns the positions in `members` of those to which a step can be applied.
    fn targets(&self, step: Step) -> Vec<usize> {
        let size = self.members.len();
        let is_available = has_majority(&self.members);
        let is_possible = |target: &usize| {
            let mut others = self.members.clone();
            let member = others.remove(*target);
            match step {
                Step::Join => is_available && size < MAX_MEMBERS,
                Step::Replace => is_available,
                Step::Remove => is_available && size > 2 && has_majority(&others),
                Step::Move | Step::MoveAll => true,
                // One of two is no majority, and cannot always be elected without the other.
                Step::Empty => size > 2 && others.iter().all(|other| other.is_running),
                Step::Kill => member.is_running,
                Step::Restart => !member.is_running,
            }
        };
        (0..size).filter(is_possible).collect()
    }

    fn draw(&mut self) -> Step {
        // Little can happen without a majority, so an outage is usually short.
        let is_down = !has_majority(&self.members);
        if is_down && self.random.below(2) == 0 {
            return Step::Restart;
        }

        loop {
            let is_possible = |card: &usize| !self.targets(self.deck[*card]).is_empty();
            let possible: Vec<usize> = (0..self.deck.len()).filter(is_possible).collect();
            if !possible.is_empty() {
                return self.deck.swap_remove(self.random.pick(&possible));
            }
            self.deck = DECK.to_vec();
        }
    }

    fn step(&mut self) {
        let step = self.draw();
        let targets = self.targets(step);
        let target = self.random.pick(&targets);

        // The time is in the format of the logs. The test harness shows this only after a failure.
        println!("[{:.3}] {}", Timestamp::now(), self.describe(step, target));
        match step {
            Step::Join => self.join(None),
            Step::Replace => self.join(Some(target)),
            Step::Remove => self.remove(target),
            Step::Move => self.relocate(&[target]),
            Step::MoveAll => self.relocate(&(0..self.members.len()).collect::<Vec<_>>()),
            Step::Empty => self.empty(target),
            Step::Kill => self.kill(target),
            Step::Restart => self.restart(&[target]),
        }

        if has_majority(&self.members) {
            self.load.wait_for_writes();
        }
        for Member { machine, .. } in self.members.iter().filter(|member| member.is_running) {
            assert_eq!(self.cluster.exit_status(*machine), None, "machine {machine} has exited");
        }
    }

    fn describe(&self, step: Step, target: usize) -> String {
        let state = |member: &Member| {
            let down = if member.is_running { "" } else { " down" };
            let recovering = if member.has_data { "" } else { " recovering" };
            format!("n{} on machine {}{down}{recovering}", member.id, member.machine)
        };
        let before = self.members.iter().map(state).collect::<Vec<_>>().join(", ");
        match step {
            Step::Join | Step::MoveAll => format!("{step:?} ({before})"),
            _ => format!("{step:?} n{} ({before})", self.members[target].id),
        }
    }

    fn kill(&mut self, target: usize) {
        self.cluster.kill(self.members[target].machine);
        self.members[target].is_running = false;
        self.publish_endpoints();
    }

    /// Starts members with the command lines that they have.
    fn restart(&mut self, targets: &[usize]) {
        self.spawn(targets);
        self.wait_until_ready(targets);
    }

    fn spawn(&mut self, targets: &[usize]) {
        for target in targets {
            self.cluster.spawn(self.members[*target].machine);
            self.members[*target].is_running = true;
        }
        self.publish_endpoints();
    }

    fn wait_until_ready(&mut self, targets: &[usize]) {
        for target in targets {
            let Member { id, machine, .. } = self.members[*target];
            assert_eq!(self.cluster.wait_until_ready(machine), id, "the id of machine {machine}");
        }
    }

    /// Returns the machines of all members but this one, whether they run or not.
    fn contacts(&mut self, but: Option<usize>) -> Vec<usize> {
        let all = self.members.iter().map(|member| member.machine);
        let mut contacts: Vec<usize> = all.filter(|at| Some(*at) != but).collect();
        // A joiner that has become the only member has nobody else to name.
        contacts.extend(but.filter(|_| contacts.is_empty()));
        let first = self.random.below(contacts.len());
        contacts.rotate_left(first);
        contacts
    }

    fn join(&mut self, replaced: Option<usize>) {
        let contacts = self.contacts(None);
        let machine = match replaced.map(|target| self.members[target].id.to_string()) {
            Some(id) => self.cluster.join(&contacts, &["--replace", &id]),
            None => self.cluster.join(&contacts, &[]),
        };

        self.publish_endpoints();
        let id = self.cluster.wait_until_ready(machine);
        assert!(self.members.iter().all(|member| member.id < id), "the id {id} is used again");
        self.members.push(Member { id, machine, is_running: true, has_data: true });

        match replaced {
            Some(target) => self.retire(target),
            None => self.wait_for_voters(),
        }
    }

    fn wait_for_voters(&self) {
        self.cluster.wait_for_voters(&self.members.iter().map(|it| it.id).collect::<Vec<_>>());
    }

    fn remove(&mut self, target: usize) {
        let id = self.members[target].id;

        // The leader rejects the removal until it has heard from the members that the previous step
        // has restarted.
        wait_for_ok(&format!("the removal of node {id}"), || {
            let outcome =
                self.cluster.polling_client().change_members(MemberCommand::Remove { id });
            let members = self.cluster.polling_client().membership();
            let is_removed = members.is_ok_and(|it| it.reply.records.is_removed(id));
            is_removed.then_some(()).ok_or_else(|| format!("{outcome:?}"))
        });
        self.retire(target);
    }

    /// Waits until a member that is being removed is gone. If it runs, it goes on calling the
    /// others until it notices.
    fn retire(&mut self, target: usize) {
        let machine = self.members.remove(target).machine;
        self.cluster.unlist(machine);
        self.wait_for_voters();
        self.publish_endpoints();
        // A removed member never notices its removal if all the others move meanwhile.
        if let Some(earlier) = self.last_retired.replace(machine) {
            self.cluster.kill(earlier);
        }
    }

    /// Restarts members at new addresses, with flags that say where the others are.
    fn relocate(&mut self, targets: &[usize]) {
        // Flags that name only some members rely on those to know the rest.
        let may_name_few = self.all_run() && has_majority(&self.members);
        for target in targets {
            self.kill(*target);
            self.cluster.relocate(self.members[*target].machine);
        }

        for target in targets {
            let Member { id, machine, .. } = self.members[*target];
            let id = id.to_string();
            let names_few = may_name_few && self.random.below(2) == 0;
            if machine > self.initial_size {
                let mut contacts = self.contacts(Some(machine));
                if names_few {
                    // If all name the oldest other member, they are all connected.
                    contacts.sort_unstable();
                    contacts.truncate(1);
                }
                self.cluster
                    .set_member_flags(machine, &["--join", &self.cluster.contacts(&contacts)]);
            } else if names_few && self.initial_size == 1 {
                self.cluster.set_member_flags(machine, &[]);
            } else {
                let list = if names_few {
                    self.cluster.member_list_of((1..=self.initial_size).map(|at| (at as u64, at)))
                } else {
                    self.cluster.member_list_of(self.members.iter().map(|it| (it.id, it.machine)))
                };
                self.cluster.set_member_flags(machine, &["--node-id", &id, "--cluster", &list]);
            }
        }

        self.restart(targets);
        if has_majority(&self.members) {
            self.wait_for_addresses();
        }
    }

    /// Waits until each running member knows where the other running ones are.
    fn wait_for_addresses(&self) {
        let running = || self.members.iter().filter(|member| member.is_running);
        for Member { id, machine, .. } in running() {
            wait_for(&format!("node {id} to know the addresses"), || {
                let status =
                    self.cluster.polling_client().status(&self.cluster.client_address(*machine));
                let known = status.ok()?.reply.members;
                let is_known = |member: &Member| {
                    let address = self.cluster.raft_address(member.machine);
                    known.iter().any(|it| it.id == member.id && it.raft_address == address)
                };
                running().all(is_known).then_some(())
            });
        }
    }

    /// Waits until all members that have lost a directory have recovered. They must all run.
    fn wait_for_recovery(&mut self) {
        for member in self.members.iter_mut().filter(|member| !member.has_data) {
            wait_until_leads(&self.cluster, member.id);
            member.has_data = true;
        }
    }

    fn empty(&mut self, target: usize) {
        if !self.members[target].is_running {
            self.restart(&[target]);
        }

        self.wait_for_recovery();
        // Without its directory, a joiner is known only by its address.
        self.wait_for_addresses();

        let machine = self.members[target].machine;
        if machine > self.initial_size {
            // Like a name in DNS, `--join` must lead to some member.
            let contacts = self.contacts(Some(machine));
            let mut flags = self.cluster.member_flags(machine);
            let is_contact =
                |address: &str| contacts.iter().any(|at| self.cluster.raft_address(*at) == address);
            if !flags[1].split(',').any(is_contact) {
                flags[1] = self.cluster.contacts(&contacts);
                let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
                self.cluster.set_member_flags(machine, &flags);
            }
        }

        self.cluster.wipe(machine);
        self.members[target].has_data = false;
        self.spawn(&[target]);
        confirm_rejoin(&self.cluster, machine);
        self.wait_until_ready(&[target]);

        let written = wait_for_ok("a write", || self.cluster.polling_client().put(b"probe", b""));
        wait_for_revision(&self.cluster, machine, written.header.revision);
    }

    /// Starts all members, and compares what they hold with what the clients were told.
    fn finish(mut self) {
        println!("[{:.3}] the final check", Timestamp::now());
        let down = self.targets(Step::Restart);
        self.restart(&down);
        self.wait_for_recovery();
        self.load.wait_for_writes();
        self.load.should_stop.store(true, Ordering::Relaxed);
        self.writers.drain(..).for_each(|writer| writer.join().unwrap());

        let addresses = || self.members.iter().map(|it| self.cluster.client_address(it.machine));
        let client = self.cluster.polling_client();
        wait_for("all members to have one state and one timeline", || {
            let state = |address: String| {
                let node = client.status(&address).ok()?.reply.node;
                let timeline = client.health(&address).ok()?.reply.timeline?;
                Some((node.applied_index, node.state_digest, timeline))
            };
            (addresses().map(state).collect::<Option<BTreeSet<_>>>()?.len() == 1).then_some(())
        });

        let mut stored = BTreeMap::new();
        for page in self.cluster.client_of(self.members[0].machine).list(b"load/") {
            for pair in page.unwrap().reply.kvs {
                assert_eq!(pair.key, pair.value);
                stored.insert(pair.key.to_vec(), pair.mod_revision.get());
            }
        }

        let native = self.load.native.lock().unwrap();
        let etcd = self.load.etcd.lock().unwrap();
        for write in native.iter().chain(etcd.iter()) {
            // A write that a second cluster has acknowledged is missing too, whatever its identity.
            let revision = stored.get(write.key.as_bytes());
            assert_eq!(revision, Some(&write.revision), "{write:?} is lost");
        }

        // Each protocol has its own form of the cluster's identity.
        for writes in [&native, &etcd] {
            let ids: BTreeSet<u64> = writes.iter().map(|write| write.cluster_id).collect();
            assert_eq!(ids.len(), 1, "the identity of the cluster has changed: {ids:?}");
        }
        println!("seed {}: {} native writes, {} of etcd's", self.seed, native.len(), etcd.len());
    }
}

impl Drop for Operator {
    fn drop(&mut self) {
        self.load.should_stop.store(true, Ordering::Relaxed);
        if thread::panicking() {
            eprintln!("SEED={} has failed in the last step above", self.seed);
        }
    }
}

fn number_from_environment(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} must be a whole number, not {text:?}")))
}

#[test]
fn a_cluster_stays_one_and_loses_nothing_under_a_random_operator() {
    let steps = number_from_environment("STEPS").unwrap_or(DECK.len() as u64);
    // An odd seed begins with one founder, an even one with three.
    for seed in number_from_environment("SEED").map_or(vec![2, 3], |seed| vec![seed]) {
        let mut operator = Operator::start(seed);
        (0..steps).for_each(|_| operator.step());
        operator.finish();
    }
}
