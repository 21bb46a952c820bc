//! Clusters whose nodes run different versions of a program.

use std::sync::atomic::{AtomicUsize, Ordering};

use raft_node::replica::LogRetention;
use raft_node::{
    Node, NodeId, Problem, ProblemHandler, RequestError, Settings, StartError, Typed, TypedState,
};
use serde::{Deserialize, Deserializer, Serialize};

use crate::{Cluster, TIMEOUT, Text, calm, settings, wait_until};

#[derive(Default, Serialize, Deserialize)]
struct Old(i64);

#[derive(Serialize, Deserialize)]
enum OldCommand {
    Pay { amount: i64 },
}

impl TypedState for Old {
    type Command = OldCommand;
    type Output = i64;

    fn apply(&mut self, OldCommand::Pay { amount }: OldCommand) -> i64 {
        self.0 += amount;
        self.0
    }
}

/// With a `V` of 0, its author has not declared a version.
#[derive(Default, Serialize, Deserialize)]
struct New<const V: u16>(i64);

#[derive(Serialize, Deserialize)]
enum NewCommand {
    Pay {
        amount: i64,
        #[serde(default)]
        fee: i64,
    },
    Clear,
}

const PLAIN: NewCommand = NewCommand::Pay { amount: 10, fee: 0 };
const WITH_FEE: NewCommand = NewCommand::Pay { amount: 10, fee: 3 };

impl<const V: u16> TypedState for New<V> {
    type Command = NewCommand;
    type Output = i64;
    const VERSION: u16 = V;

    fn required_version(command: &NewCommand) -> u16 {
        if matches!(command, NewCommand::Pay { fee: 0, .. }) { 0 } else { V }
    }

    fn apply(&mut self, command: NewCommand) -> i64 {
        self.0 = match command {
            NewCommand::Pay { amount, fee } => self.0 + amount - fee,
            NewCommand::Clear => 0,
        };
        self.0
    }
}

/// The addresses and directories of three nodes.
struct Site(Cluster);

impl Site {
    fn new() -> Self {
        Self(Cluster::unstarted(3, |_| Text::default()))
    }

    fn settings(&mut self, id: u64) -> Settings {
        let mut settings = settings(id, self.0.members.clone(), self.0.dir.path());
        settings.listener = self.0.listeners.remove(&id);
        settings.timeout = TIMEOUT;
        // A snapshot would hide the results of a node's commands from it.
        settings.log_retention = LogRetention::default();
        settings.problems = ProblemHandler::without_exit(|_| {});
        settings
    }

    /// Starts a node that leads, or one that leaves that to the others.
    fn start<T: TypedState + Default>(&mut self, id: u64, leads: bool) -> Node<Typed<T>> {
        let mut settings = self.settings(id);
        settings.never_leads = !leads;
        Node::start_typed(settings, T::default()).unwrap()
    }

    /// Returns two old nodes and an upgraded one, with a balance of 100.
    fn half_upgraded<const V: u16>(
        &mut self,
        new_leads: bool,
    ) -> ([Node<Typed<Old>>; 2], Node<Typed<New<V>>>) {
        let old = [1, 2].map(|id| self.start::<Old>(id, !new_leads));
        let new = self.start::<New<V>>(3, new_leads);
        assert_eq!(old[0].execute_once("first", &OldCommand::Pay { amount: 100 }).wait(), Ok(100));
        wait_until("the right version leads", || {
            let leader = new.status().unwrap().node.raft.leader;
            leader.is_some_and(|id| (id == new.id()) == new_leads)
        });
        wait_until("all run", || old[1].waits_for().is_none());
        (old, new)
    }
}

fn pending<T: std::fmt::Debug>(result: Result<T, RequestError>) -> (u64, String) {
    match result {
        Err(RequestError::UpgradePending { member, reason }) => (member.get(), reason),
        other => panic!("{other:?}"),
    }
}

#[test]
fn new_commands_wait_for_the_last_member_and_then_shut_the_old_version_out() {
    for new_leads in [false, true] {
        let mut site = Site::new();
        let ([one, two], three) = site.half_upgraded::<1>(new_leads);

        // With one node upgraded, only the old commands are accepted.
        assert_eq!(three.execute_once("plain", &PLAIN).wait(), Ok(110));
        let retry = NewCommand::Pay { amount: 100, fee: 0 };
        assert_eq!(three.execute_once("first", &retry).wait(), Ok(100));
        for command in [WITH_FEE, NewCommand::Clear] {
            let (_, reason) = pending(three.execute(&command).wait());
            assert_eq!(reason, "it runs version 0, and needs version 1");
        }
        assert_eq!(two.execute_once("plain", &OldCommand::Pay { amount: 10 }).wait(), Ok(110));

        // With two, the new commands still wait for node 2.
        one.stop();
        let one = site.start::<New<1>>(1, true);
        wait_until("it has caught up", || one.read(|it| it.0) == Ok(110));
        assert_eq!(pending(one.execute(&WITH_FEE).wait()).0, 2);

        two.stop();
        let two = site.start::<New<1>>(2, true);
        wait_until("the upgrade is noticed", || {
            one.execute_once("fee", &WITH_FEE).wait().is_ok_and(|balance| balance == 117)
        });
        assert!(two.compare_states().unwrap().is_equal());

        // After the first new command, a rollback fails.
        two.stop();
        let error = Node::start_typed(site.settings(2), Old::default()).unwrap_err();
        assert!(matches!(error, StartError::State { .. }), "{error}");
        assert!(error.to_string().contains("needs version 1"), "{error}");

        // Now that the level has risen, a member may be down.
        assert_eq!(three.execute_once("clear", &NewCommand::Clear).wait(), Ok(0));
    }
}

#[test]
fn a_proposal_just_before_an_election_is_checked_too() {
    let mut site = Site::new();
    let old = [1, 2].map(|id| site.start::<Old>(id, true));
    let new = site.start::<New<1>>(3, true);
    old[0].execute(&OldCommand::Pay { amount: 1 }).wait().unwrap();
    let command = Typed::<New<1>>::encode(None, &NewCommand::Clear).unwrap();

    std::thread::scope(|scope| {
        let transfers = scope.spawn(|| {
            for _ in 0..10 {
                for node in &old {
                    _ = node.transfer_leadership(Some(new.id()));
                }
                _ = new.transfer_leadership(None);
            }
        });

        while !transfers.is_finished() {
            let (sender, results) = std::sync::mpsc::channel();
            for sender in std::iter::repeat_n(sender, 100) {
                new.propose_then(command.clone(), move |result| _ = sender.send(result));
            }
            assert!(results.iter().all(|it| it.is_err_and(|why| !why.may_be_applied())));
        }
    });

    assert!(old.iter().all(|node| node.problem().is_none()));
}

#[test]
fn a_member_that_is_down_may_return_with_the_old_version() {
    let mut site = Site::new();
    let ([one, two], three) = site.half_upgraded::<1>(true);

    drop((one, two));
    let one = site.start::<New<1>>(1, false);
    wait_until("both run", || one.read(|_| ()).is_ok());
    site.start::<New<1>>(2, false).read(|_| ()).unwrap();

    three.stop();
    let mut settings = site.settings(3);
    settings.timeout = std::time::Duration::from_secs(1);
    let three = Node::start_typed(settings, New::<1>::default()).unwrap();
    wait_until("the command is rejected for node 2", || match three.execute(&WITH_FEE).wait() {
        Ok(_) => panic!("it is applied"),
        Err(why) => matches!(why, RequestError::UpgradePending { member, .. } if member.get() == 2),
    });

    assert_eq!(site.start::<Old>(2, false).read(|it| it.0), Ok(100));
}

#[test]
fn without_a_version_an_old_leader_rejects_what_it_cannot_read() {
    let mut site = Site::new();
    let (old, new) = site.half_upgraded::<0>(false);
    assert!(pending(new.execute(&WITH_FEE).wait()).1.contains("\"fee\""));
    assert!(pending(new.execute(&NewCommand::Clear).wait()).1.contains("Clear"));
    assert_eq!(new.execute(&PLAIN).wait(), Ok(110));
    assert!(old.iter().all(|node| node.read(|it| it.0) == Ok(110)));
}

#[test]
fn without_a_version_an_old_follower_halts_until_it_is_upgraded() {
    let mut site = Site::new();
    let (old, new) = site.half_upgraded::<0>(true);
    wait_until("the leader knows that all members read a command's writer", || {
        new.status().unwrap().node.raft.peers.iter().all(|peer| peer.matched.get() > 0)
    });

    assert_eq!(new.execute(&PLAIN).wait(), Ok(110));
    assert!(old.iter().all(|node| node.read(|it| it.0) == Ok(110)));

    assert_eq!(new.execute(&WITH_FEE).wait(), Ok(117));
    for (id, node) in (1..).zip(old) {
        wait_until("it halts", || node.problem().is_some());
        let problem = node.problem().unwrap();
        assert!(matches!(problem, Problem::Incompatible(why) if why.contains("fee")), "{problem}");

        drop(node);
        let node = site.start::<New<0>>(id, false);
        wait_until("it has applied the fee", || node.read_local(|it| it.0) == Ok(117));
    }
}

#[test]
fn a_backup_keeps_the_version_that_it_needs() {
    let mut site = Site::new();
    let nodes = [1, 2].map(|id| site.start::<New<1>>(id, true));
    let _third = site.0.respond_as_new(3, 1);
    // A command does not wait for an initial member that has died during the founding.
    assert_eq!(nodes[1].execute(&WITH_FEE).wait(), Ok(7));
    let backup = site.0.dir(9);
    nodes[0].backup(&backup).unwrap();

    let settings = || calm(Settings::new("restored", 1, [(1, "127.0.0.1:0")], site.0.dir(8)));
    raft_node::restore(&backup, &settings()).unwrap();
    let error = Node::start_typed(settings(), Old::default()).unwrap_err();
    assert!(error.to_string().contains("needs version 1"), "{error}");

    let node = Node::start_typed(settings(), New::<1>::default()).unwrap();
    assert_eq!(node.read_local(|it| it.0), Ok(7));
}

#[test]
fn a_command_is_decoded_once_by_its_writer_and_once_by_each_node() {
    static DECODINGS: AtomicUsize = AtomicUsize::new(0);

    fn count<'de, D: Deserializer<'de>>(from: D) -> Result<NewCommand, D::Error> {
        DECODINGS.fetch_add(1, Ordering::Relaxed);
        NewCommand::deserialize(from)
    }

    #[derive(Serialize, Deserialize)]
    struct Counted(#[serde(deserialize_with = "count")] NewCommand);

    #[derive(Default, Serialize, Deserialize)]
    struct Sink;

    impl TypedState for Sink {
        type Command = Counted;
        type Output = ();
        const VERSION: u16 = 1;

        fn apply(&mut self, _: Counted) {}
    }

    let mut site = Site::new();
    let nodes = [1, 2, 3].map(|id| site.start::<Sink>(id, id == 1));
    for node in &nodes {
        node.read(|_| ()).unwrap();
    }

    nodes[0].execute(&Counted(PLAIN)).wait().unwrap();
    for node in &nodes {
        node.read(|_| ()).unwrap();
    }
    assert_eq!(DECODINGS.load(Ordering::Relaxed), 4);
}

/// Depends on its node, as an `apply` that reads a clock does.
#[derive(Default, Serialize, Deserialize)]
struct Careless(u64, #[serde(skip)] u64);

impl TypedState for Careless {
    type Command = bool;
    type Output = ();

    fn apply(&mut self, diverges: bool) {
        self.0 += 1 + self.1 * u64::from(diverges);
    }
}

#[test]
fn a_comparison_under_load_finds_the_state_that_differs() {
    let mut site = Site::new();
    let start = |id| Node::start_typed(site.settings(id), Careless(0, id / 3)).unwrap();
    let nodes = [1, 2, 3].map(start);
    for node in &nodes {
        node.read(|_| ()).unwrap();
    }

    std::thread::scope(|scope| {
        let load = scope.spawn(|| {
            for _ in 0..20 {
                let batch: Vec<_> = (0..20).map(|_| nodes[1].execute(&false)).collect();
                for pending in batch {
                    _ = pending.wait();
                }
            }
        });
        while !load.is_finished() {
            // A snapshot may replace the request, or the reports.
            assert!(!nodes[0].compare_states().is_ok_and(|it| it.has_diverged()));
        }
    });
    assert!(nodes[0].compare_states().unwrap().is_equal());

    nodes[0].execute(&true).wait().unwrap();
    let comparison = nodes[2].compare_states().unwrap();
    let [one, two, three] = [1, 2, 3].map(|id| comparison.digests[&NodeId::new(id)]);
    assert!(comparison.has_diverged() && one == two && two != three, "{comparison}");
}
