//! Nodes in this process: what they save, send each other, and say when they cannot.

mod backups;
mod comparisons;
#[allow(dead_code, reason = "only the state is tested here")]
#[path = "../../examples/disk-map.rs"]
mod disk_map;
mod distant_peers;
mod first_states;
mod founding;
mod loop_thread;
mod once;
#[path = "../../../../base/wire-tls/tests/pki.rs"]
mod pki;
#[allow(unreachable_pub, reason = "its own crate exports these items")]
#[path = "../../../../test/kv-testkit/src/ports.rs"]
mod ports;
mod probe;
mod problems;
mod read_back;
mod released;
mod requests;
mod seeded_databases;
mod slow;
mod upgrades;

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use raft_core::{NodeId, Rejection, Time};
use raft_lifecycle::Response;
use raft_net_tcp::tls::{KeyFiles, Options, PeerTls};
use raft_net_tcp::{Reception, inquire_all};
use raft_node::{
    Member, Node, RequestError, Security, Settings, StartError, StateMachine, StateStore,
};
use tempfile::TempDir;

/// How long a cluster may take on a busy machine.
const TIMEOUT: Duration = Duration::from_mins(1);

/// With the default of 150 ms, a busy machine causes leader changes that no test has planned.
const ELECTION_TIMEOUT: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(2));

/// Leaves a request time for several elections, and a test time for several requests.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// By default, each new node writes and syncs two files of 16 MiB, which delays the syncs of all
/// concurrent tests.
const LOG_FILE_BYTES: u64 = 256 << 10;

/// All commands, one after the other.
#[derive(Default)]
struct Text(Vec<u8>);

impl StateMachine for Text {
    type Answer = usize;

    fn apply(&mut self, command: &[u8]) -> usize {
        self.0.extend_from_slice(command);
        self.0.len()
    }

    fn save(&self, file: &mut impl Write) -> io::Result<()> {
        file.write_all(&self.0)
    }

    fn restore(file: &mut impl Read) -> io::Result<Self> {
        let mut text = Vec::new();
        file.read_to_end(&mut text)?;
        Ok(Self(text))
    }
}

type Empty<S> = Box<dyn Fn(&Settings) -> S + Send + Sync>;

struct Cluster<S: StateStore = Text> {
    empty: Empty<S>,
    members: BTreeMap<u64, String>,
    /// Of the nodes that were not started yet.
    listeners: BTreeMap<u64, TcpListener>,
    nodes: BTreeMap<u64, Node<S>>,
    // Dropped last: a node whose files vanish ends the process.
    dir: TempDir,
}

impl Cluster {
    fn start(size: u64) -> Self {
        Self::start_with(size, |_| {})
    }

    fn start_with(size: u64, change: impl Fn(&mut Settings)) -> Self {
        Self::of(size, |_| Text::default(), change)
    }
}

impl<S: StateStore> Cluster<S> {
    fn of(
        size: u64,
        empty: impl Fn(&Settings) -> S + Send + Sync + 'static,
        change: impl Fn(&mut Settings),
    ) -> Self {
        let mut cluster = Self::unstarted(size, empty);
        (1..=size).for_each(|id| cluster.start_node(id, &change));
        cluster.wait_until_all_run();
        cluster
    }

    fn wait_until_all_run(&self) {
        wait_until("no node waits", || self.nodes.values().all(|it| it.waits_for().is_none()));
    }

    /// Founds the cluster without `late`, as if that node had died after responding that it is new.
    fn start_all_but(&mut self, late: u64, change: impl Fn(&mut Settings)) {
        let ids: Vec<u64> = self.members.keys().copied().filter(|id| *id != late).collect();
        for id in &ids {
            self.start_node(*id, &change);
        }

        let _late = self.respond_as_new(late, ids[0]);
        self.wait_until_all_run();
    }

    /// Responds like an empty node `id` in the cluster that the node `waiting` would found.
    fn respond_as_new(&self, id: u64, waiting: u64) -> Reception {
        let address = [self.members[&waiting].clone()];
        let response = inquire_all(address.into(), &Security::default(), TIMEOUT).remove(0).1;
        let Ok(Response::New { cluster_id, token, .. }) = response else { panic!("{response:?}") };

        let response = Response::New { id: NodeId::new(id), cluster_id, token };
        Reception::start(&self.listeners[&id], Security::default(), response).unwrap()
    }

    fn unstarted(size: u64, empty: impl Fn(&Settings) -> S + Send + Sync + 'static) -> Self {
        let listeners: BTreeMap<u64, TcpListener> =
            (1..=size).map(|id| (id, TcpListener::bind(ports::free_address()).unwrap())).collect();
        let address = |listener: &TcpListener| listener.local_addr().unwrap().to_string();
        let members = listeners.iter().map(|(id, listener)| (*id, address(listener))).collect();
        let dir = tempfile::tempdir().unwrap();
        Self { empty: Box::new(empty), dir, members, listeners, nodes: BTreeMap::new() }
    }

    fn dir(&self, id: u64) -> PathBuf {
        self.dir.path().join(id.to_string())
    }

    fn start_node(&mut self, id: u64, change: impl FnOnce(&mut Settings)) {
        let mut settings = settings(id, self.members.clone(), self.dir.path());
        settings.listener = self.listeners.remove(&id);
        change(&mut settings);
        let empty = (self.empty)(&settings);
        self.nodes.insert(id, Node::start(settings, empty).unwrap());
    }

    /// Stops a node. It listens at the same address again when it starts.
    fn stop(&mut self, id: u64) {
        self.nodes.remove(&id).unwrap().stop();
    }

    /// Starts a node that another one adds, and returns its address.
    fn start_new(&mut self, id: u64) -> String {
        let listener = TcpListener::bind(ports::free_address()).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        self.members.insert(id, address.clone());
        self.listeners.insert(id, listener);
        self.start_node(id, |settings| settings.joins = true);
        address
    }

    fn leader(&self) -> &Node<S> {
        let mut leader = None;
        wait_until("a node leads", || {
            leader = self.nodes.values().find(|node| leads(node));
            leader.is_some()
        });
        leader.unwrap()
    }

    fn change(&self, change: impl Fn(&Node<S>) -> Result<(), RequestError>) {
        wait_until("the members change", || match change(self.leader()) {
            Ok(()) => true,
            // Another node leads since.
            Err(why) if why.leader().is_some() || why.may_be_applied() => false,
            // On a busy machine, a running node may be silent for an election timeout.
            Err(
                RequestError::Rejected(Rejection::TransferFailed { .. })
                | RequestError::NoMajority { .. },
            ) => false,
            Err(why) => panic!("{why}"),
        });
    }
}

impl Cluster {
    /// Proposes a command at whichever node leads.
    fn write(&self, text: &str) -> usize {
        let start = Instant::now();
        loop {
            for node in self.nodes.values() {
                match node.propose(text.as_bytes().to_vec()) {
                    Ok(length) => return length,
                    Err(why) => assert!(!why.may_be_applied(), "{why}"),
                }
            }
            assert!(start.elapsed() < TIMEOUT, "no node leads");
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

/// Adapts default settings to a machine that runs many tests concurrently.
fn calm(mut settings: Settings) -> Settings {
    settings.election_timeout = ELECTION_TIMEOUT;
    settings.timeout = REQUEST_TIMEOUT;
    settings.log_file_bytes = Some(LOG_FILE_BYTES);
    settings
}

/// The settings of a node that saves its state after a few commands, and keeps hardly any log.
fn settings(id: u64, members: BTreeMap<u64, String>, dir: &Path) -> Settings {
    let mut settings = calm(Settings::new("test", id, members, dir.join(id.to_string())));
    settings.save_after_bytes = 1000;
    settings.log_retention.entries = 1;
    settings.log_retention.bytes = 1;
    settings
}

fn leads<S: StateStore>(node: &Node<S>) -> bool {
    node.status().is_ok_and(|status| status.node.raft.leader == Some(node.id()))
}

fn wait_until(what: &str, mut is_true: impl FnMut() -> bool) {
    let start = Instant::now();
    while !is_true() {
        assert!(start.elapsed() < TIMEOUT, "{what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn a_state_is_saved_and_the_next_start_continues_from_there() {
    let mut cluster = Cluster::start(1);
    let mut expected = String::new();
    for number in 0..200 {
        let text = format!("{number} ");
        expected += &text;
        assert_eq!(cluster.write(&text), expected.len());
    }

    wait_until("the state is saved", || cluster.nodes[&1].status().unwrap().saved.get() > 0);
    let status = cluster.nodes[&1].status().unwrap();
    assert!(status.saved <= status.applied);

    cluster.stop(1);
    cluster.start_node(1, |_| {});
    let found = cluster.nodes[&1].read(|text| text.0.clone());
    assert_eq!(found, Ok(expected.into_bytes()));
}

#[test]
fn a_node_that_is_far_behind_gets_the_state() {
    let mut cluster = Cluster::start(3);
    cluster.write("begin ");
    cluster.stop(3);

    // More than a piece of a snapshot, and far more than the log keeps.
    for _ in 0..400 {
        cluster.write(&"x".repeat(1000));
    }
    wait_until("the log is cut", || {
        // The log is kept for a follower that was just heard from, and cut when the state is saved.
        cluster.write(&"x".repeat(20_000));
        let start = |node: &Node<Text>| node.status().unwrap().node.raft.start.index.get();
        cluster.nodes.values().all(|node| start(node) > 100)
    });
    let length = cluster.write("end");

    cluster.start_node(3, |_| {});
    wait_until("node 3 catches up", || {
        cluster.nodes[&3].read_local(|text| text.0.len()).unwrap() == length
    });
}

#[test]
fn a_node_whose_disk_is_lost_returns_with_all_data() {
    let mut cluster = Cluster::start(3);
    for _ in 0..50 {
        cluster.write(&"x".repeat(100));
    }
    cluster.stop(2);
    std::fs::remove_dir_all(cluster.dir.path().join("2")).unwrap();
    cluster.start_node(2, |settings| settings.rejoins = true);
    wait_until("node 2 has everything", || {
        cluster.nodes[&2].read_local(|text| text.0.len()).unwrap() == 5000
    });
    cluster.write("on");
}

#[test]
fn a_follower_names_the_leader_and_reads_like_it() {
    let cluster = Cluster::start(3);
    cluster.write("text");
    let (followers, leaders): (Vec<_>, Vec<_>) =
        cluster.nodes.values().partition(|node| !leads(node));
    let [leader] = leaders.as_slice() else { panic!("one node leads") };
    let leader = leader.status().unwrap().node.raft.id;
    for follower in followers {
        let refused = follower.propose(b"more".to_vec()).expect_err("it does not lead");
        assert_eq!(refused.leader(), Some(leader));
        assert!(refused.to_string().contains(&leader.to_string()), "{refused}");
        assert_eq!(follower.read(|text| text.0.len()), Ok(4));
    }
}

#[test]
fn a_damaged_state_stops_the_start_and_is_named() {
    let mut cluster = Cluster::start(1);
    for _ in 0..20 {
        cluster.write(&"x".repeat(100));
    }
    cluster.stop(1);

    let file = cluster.dir.path().join("1/state");
    let mut bytes = std::fs::read(&file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&file, bytes).unwrap();

    let settings = settings(1, cluster.members.clone(), cluster.dir.path());
    let refused = Node::start(settings, Text::default()).expect_err("it cannot be read");
    assert!(matches!(refused, StartError::State { .. }), "{refused}");
    assert!(refused.to_string().contains("checksum"), "{refused}");
}

#[test]
fn a_node_without_a_majority_says_that_nothing_was_done() {
    let mut cluster = Cluster::start(3);
    cluster.nodes.clear();
    cluster.start_node(1, |settings| settings.timeout = Duration::from_millis(200));
    let node = &cluster.nodes[&1];

    // Any one request times out if the machine stalls until its deadline.
    wait_until("the node rejects the command in time", || {
        let refused = node.propose(b"text".to_vec()).expect_err("nobody leads");
        if matches!(refused, RequestError::TimedOut { .. }) {
            return false;
        }
        assert_eq!(refused, RequestError::Rejected(Rejection::NotLeader { leader: None }));
        assert_eq!((refused.may_be_applied(), refused.leader()), (false, None));
        true
    });

    let refused: RequestError = node.read(|text| text.0.len()).expect_err("nobody leads");
    assert!(!refused.may_be_applied());

    wait_until("a local read returns in time", || {
        let length = node.read_local(|text| text.0.len());
        assert!(matches!(length, Ok(0) | Err(RequestError::TimedOut { .. })), "{length:?}");
        length.is_ok()
    });
}

#[test]
fn a_cluster_grows_and_a_node_that_is_gone_is_replaced() {
    let [two, three, four] = [2, 3, 4].map(NodeId::new);
    let mut cluster = Cluster::start(1);
    cluster.write("begin ");

    for id in [two, three] {
        let address = cluster.start_new(id.get());
        let member = Member::new(address).with_context(format!("rack {id}"));
        cluster.change(|leader| leader.add_learner(id, member.clone()));
        cluster.change(|leader| leader.promote(id));
    }

    // Node 3 is gone for good, but the other two are a majority.
    cluster.stop(3);
    cluster.write("middle ");

    let address = cluster.start_new(4);
    cluster.change(|leader| leader.add_learner(four, address.as_str()));
    cluster.change(|leader| leader.replace(three, four));

    let length = cluster.write("end");
    for id in [1, 2, 4] {
        wait_until("every node has everything", || {
            cluster.nodes[&id].read_local(|text| text.0.len()).unwrap() == length
        });
        let status = cluster.nodes[&id].status().unwrap();
        assert_eq!(status.node.raft.cluster.voters, [NodeId::new(1), two, four].into());
        assert_eq!(status.members.keys().copied().collect::<Vec<_>>(), [NodeId::new(1), two, four]);
        assert_eq!(status.members[&two].context, b"rack n2");
        assert_eq!(status.members[&four].address, address);
    }

    // Node 1 restarts with only itself in its settings, and finds the members on its disk.
    cluster.stop(1);
    cluster.members = BTreeMap::from([(1, cluster.members[&1].clone())]);
    cluster.start_node(1, |_| {});
    cluster.change(|leader| leader.transfer_leadership(Some(NodeId::new(1))));
    wait_until("node 1 leads", || leads(&cluster.nodes[&1]));
    assert_eq!(cluster.write("."), length + 1);
}

#[test]
fn the_only_voter_can_stop_as_soon_as_it_has_replaced_itself() {
    let [one, two] = [1, 2].map(NodeId::new);
    let mut cluster = Cluster::start(1);
    let address = cluster.start_new(2);
    cluster.change(|leader| leader.add_learner(two, address.as_str()));
    cluster.write_everywhere();
    cluster.nodes[&1].replace(one, two).unwrap();
    assert!(!cluster.nodes[&1].status().unwrap().node.raft.change_under_way);
    cluster.stop(1);
    cluster.write("alone");
}

#[test]
fn a_node_that_moved_is_found_at_its_new_address() {
    let three = NodeId::new(3);
    let mut cluster = Cluster::start(3);
    cluster.write("before ");

    cluster.stop(3);
    let address = cluster.start_new(3);
    let member = Member::new(address).with_context("moved");
    cluster.change(|leader| leader.set_member(three, member.clone()));
    let length = cluster.write("after");

    wait_until("node 3 has everything", || {
        cluster.nodes[&3].read_local(|text| text.0.len()).unwrap() == length
    });
    for node in cluster.nodes.values() {
        // A follower applies the record a moment later.
        wait_until("every node knows", || node.status().unwrap().members[&three] == member);
    }
}

#[test]
fn a_change_that_would_stop_the_cluster_is_rejected() {
    let mut cluster = Cluster::start(3);
    cluster.write("text");
    let leader = cluster.leader().id().get();
    let stopped = (1..=3).find(|id| *id != leader).unwrap();
    cluster.stop(stopped);

    // On a busy machine, the leader may have changed meanwhile.
    wait_until("the change is refused", || {
        let leader = cluster.leader();
        let raft = leader.status().unwrap().node.raft;
        // Until then, the leader counts the stopped node as running.
        let stopped = NodeId::new(stopped);
        let is_down = |at: Time| raft.now.since(at) > Duration::from_secs(2);
        if !raft.peers.iter().any(|peer| peer.id == stopped && is_down(peer.heard_at)) {
            return false;
        }

        let running = raft.peers.iter().map(|peer| peer.id).find(|id| *id != stopped).unwrap();
        let refused = leader.remove(running).unwrap_err();
        let expected = RequestError::NoMajority { without: running, running: 1, others: 2 };
        assert!(refused == expected || refused.leader().is_some(), "{refused}");
        refused == expected
    });

    let leader = cluster.leader();
    let unknown = leader.set_member(NodeId::new(7), "127.0.0.1:1").expect_err("it is no member");
    assert!(unknown.to_string().contains("n7"), "{unknown}");
    cluster.write("on");
}

#[test]
fn a_new_leader_does_not_count_on_its_stopped_predecessor_for_a_removal() {
    let mut cluster = Cluster::start(3);
    cluster.write("text");
    let stopped = cluster.leader().id().get();
    cluster.stop(stopped);
    // On a busy machine, the other node may lead since.
    wait_until("the removal is rejected", || {
        let leader = cluster.leader();
        let running = cluster.nodes.values().find(|it| it.id() != leader.id()).unwrap();
        matches!(leader.remove(running.id()).unwrap_err(), RequestError::NoMajority { .. })
    });
    cluster.write("on");
}

impl Cluster {
    /// Returns a cluster that has grown from one node to three.
    fn grown() -> Self {
        let mut cluster = Self::start(1);
        for id in [2, 3] {
            cluster.add_voter(id);
        }
        cluster
    }

    fn add_voter(&mut self, id: u64) {
        let address = self.start_new(id);
        self.change(|leader| leader.add_learner(NodeId::new(id), address.clone()));
        self.change(|leader| leader.promote(NodeId::new(id)));
    }

    /// Waits until a write has reached every node that runs.
    fn write_everywhere(&self) {
        let mut length = 0;
        wait_until("a write succeeds", || {
            self.leader().propose(b"x".to_vec()).map(|answer| length = answer).is_ok()
        });
        for node in self.nodes.values() {
            wait_until("it follows", || node.read_local(|text| text.0.len()).unwrap() >= length);
        }
    }
}

#[test]
fn a_node_that_was_down_while_all_others_were_replaced_returns() {
    let mut cluster = Cluster::start(3);
    cluster.write_everywhere();
    let founders = cluster.members.clone();

    cluster.stop(1);
    for (old, new) in [(2, 4), (3, 5)] {
        let address = cluster.start_new(new);
        cluster.change(|leader| leader.add_learner(NodeId::new(new), address.clone()));
        cluster.change(|leader| leader.replace(NodeId::new(old), NodeId::new(new)));
        cluster.stop(old);
    }

    cluster.members = founders;
    cluster.start_node(1, |_| {});
    cluster.write_everywhere();

    cluster.stop(4);
    cluster.write_everywhere();
}

#[test]
fn a_grown_cluster_moves_twice_if_each_node_knows_the_first_one() {
    let mut cluster = Cluster::grown();
    for _ in 0..2 {
        cluster.write_everywhere();
        cluster.nodes.clear();
        cluster.listeners =
            (1..=3).map(|id| (id, TcpListener::bind(ports::free_address()).unwrap())).collect();
        for (id, listener) in &cluster.listeners {
            cluster.members.insert(*id, listener.local_addr().unwrap().to_string());
        }
        for id in 1..=3 {
            cluster
                .start_node(id, |it| it.members.retain(|other, _| [1, id].contains(&other.get())));
        }
    }
    cluster.write_everywhere();
}

#[test]
fn the_id_of_a_voter_is_not_given_to_another_node() {
    let cluster = Cluster::start(3);
    let three = NodeId::new(3);
    wait_until("the leader rejects it", || {
        let outcome = cluster.leader().add_learner(three, "127.0.0.1:1");
        assert_ne!(outcome, Ok(()));
        outcome == Err(RequestError::IdInUse(three))
    });
    assert_eq!(cluster.leader().status().unwrap().members[&three].address, cluster.members[&3]);
    cluster.write_everywhere();
}

#[test]
fn a_new_node_gets_the_state_with_which_the_cluster_began() {
    let mut cluster = Cluster::start(0);
    let listener = TcpListener::bind(ports::free_address()).unwrap();
    cluster.members.insert(1, listener.local_addr().unwrap().to_string());
    // With the default retention, the log alone would do for the new node.
    let mut first = calm(Settings::new("test", 1, cluster.members.clone(), cluster.dir(1)));
    first.listener = Some(listener);
    cluster.nodes.insert(1, Node::start(first, Text(b"seed ".to_vec())).unwrap());
    cluster.write("more");
    cluster.add_voter(2);
    assert_eq!(cluster.nodes[&2].read(|text| text.0.clone()).unwrap(), b"seed more");
}

#[test]
fn emptied_nodes_that_may_rejoin_automatically_do_so_with_their_usual_settings() {
    let mut cluster = Cluster::grown();
    for id in [3, 1] {
        cluster.write_everywhere();
        cluster.stop(id);
        std::fs::remove_dir_all(cluster.dir.path().join(id.to_string())).unwrap();
        cluster.start_node(id, |settings| {
            settings.members.retain(|other, _| other.get() <= id);
            settings.joins = id > 1;
            settings.rejoins_automatically = true;
            // This node listens longer for the others, which call as often as before.
            settings.heartbeat_interval = Duration::from_millis(250);
        });

        cluster.write_everywhere();
        let recovers = || cluster.nodes[&id].status().unwrap().node.raft.recovering;
        wait_until("it votes again", || !recovers());
        cluster.stop(id);
        cluster.start_node(id, |_| {});
    }

    wait_until("it knows all", || cluster.nodes[&1].status().unwrap().members.len() == 3);
}

#[test]
fn nodes_with_tls_replicate_and_send_snapshots_to_an_emptied_one() {
    let pki = pki::Pki::new();
    pki.issue("node", &pki.authority("ca", None));
    let mut files = Options::default();
    files.identity = Some(KeyFiles::new(pki.path("node.crt"), pki.path("node.key")));
    files.trusted_ca_file = Some(pki.path("ca.crt"));
    let security = Security::tls(PeerTls::load(files).unwrap());

    let mut cluster = Cluster::start_with(3, |settings| settings.security = security.clone());
    let length = (0..5).map(|_| cluster.write(&"x".repeat(100_000))).max().unwrap();

    let stranger = raft_net_tcp::inquire(&cluster.members[&1], &Security::default(), TIMEOUT);
    assert!(matches!(stranger, Err(raft_net_tcp::RequestsError::Tls(_))), "{stranger:?}");

    cluster.stop(2);
    std::fs::remove_dir_all(cluster.dir.path().join("2")).unwrap();
    cluster.start_node(2, |settings| {
        settings.security = security.clone();
        settings.rejoins = true;
    });
    wait_until("node 2 has everything", || {
        cluster.nodes[&2].read_local(|text| text.0.len()).unwrap() == length
    });
}
