//! States that are not read back as they were saved.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex, Weak};

use raft_node::{NodeId, Problem, ProblemHandler, StateMachine, StateStore, Typed, TypedState};
use serde::{Deserialize, Serialize};

use crate::{Cluster, TIMEOUT, wait_until};

/// Inside a tagged enum, serde expects an address as text, but has written it in its compact form.
#[derive(Clone, Serialize, Deserialize)]
#[serde(tag = "state")]
enum Service {
    Up { address: SocketAddr },
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Registry<const IS_COPIED: bool = false> {
    service: Option<Service>,
    /// MessagePack cannot tell `Some(())` from `None`.
    finished: Option<()>,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Register,
    Unregister,
    Finish,
    Pad(String),
}

impl<const IS_COPIED: bool> TypedState for Registry<IS_COPIED> {
    type Command = Command;
    type Output = ();

    fn apply(&mut self, command: Command) {
        let address = SocketAddr::from(([127, 0, 0, 1], 80));
        match command {
            Command::Register => self.service = Some(Service::Up { address }),
            Command::Unregister => self.service = None,
            Command::Finish => self.finished = Some(()),
            Command::Pad(_) => {}
        }
    }

    fn cheap_copy(&self) -> Option<Self> {
        IS_COPIED.then(|| self.clone())
    }
}

type Registries<const IS_COPIED: bool> = Cluster<Typed<Registry<IS_COPIED>>>;

fn single_node<S: StateStore>(empty: fn() -> S) -> (Cluster<S>, Receiver<Problem>) {
    let (sender, problems) = channel();
    let mut cluster = Cluster::unstarted(1, move |_| empty());
    cluster.start_node(1, |settings| {
        settings.timeout = TIMEOUT;
        settings.problems = ProblemHandler::without_exit(move |it| _ = sender.send(it.clone()));
    });
    (cluster, problems)
}

fn registry<const IS_COPIED: bool>() -> (Registries<IS_COPIED>, Receiver<Problem>) {
    single_node(|| Typed::new(Registry::default()))
}

impl<const IS_COPIED: bool> Registries<IS_COPIED> {
    fn execute(&self, command: &Command) {
        self.nodes[&1].execute(command).wait().unwrap();
    }

    fn saves(&self) -> u64 {
        self.nodes[&1].status().unwrap().saves
    }

    /// Writes commands that each make a save due.
    fn pad_until(&self, what: &str, is_done: impl Fn() -> bool) {
        wait_until(what, || {
            self.execute(&Command::Pad("x".repeat(2000)));
            is_done()
        });
    }
}

fn has_unreadable_save(problems: &Receiver<Problem>) -> bool {
    problems.try_iter().any(|it| matches!(it, Problem::SaveUnreadable(_)))
}

#[test]
fn an_unreadable_save_keeps_the_log_until_a_later_one_is_readable() {
    fn check<const IS_COPIED: bool>() {
        let (mut cluster, problems) = registry::<IS_COPIED>();
        cluster.execute(&Command::Register);
        cluster.pad_until("a save is reported", || has_unreadable_save(&problems));
        cluster.pad_until("so is the next one", || has_unreadable_save(&problems));
        assert_eq!(cluster.saves(), 0);

        cluster.stop(1);
        cluster.start_node(1, |settings| settings.timeout = TIMEOUT);
        assert_eq!(cluster.nodes[&1].read(|it| it.service.is_some()), Ok(true));

        cluster.execute(&Command::Unregister);
        cluster.pad_until("the state is saved", || cluster.saves() > 0);
    }

    check::<false>();
    check::<true>();
}

#[test]
fn an_unreadable_backup_fails_and_keeps_the_previous_one() {
    let (mut cluster, problems) = registry::<false>();
    let path = cluster.dir(9);
    cluster.execute(&Command::Pad("x".repeat(2000)));
    wait_until("the first save has passed", || cluster.saves() > 0);
    cluster.nodes[&1].backup(&path).unwrap();
    let previous = std::fs::read(&path).unwrap();

    cluster.execute(&Command::Register);
    let error = cluster.nodes[&1].backup(&path).unwrap_err();
    assert!(error.to_string().contains("cannot be read back"), "{error}");

    // The failed backup has made the node check its saves again.
    cluster.stop(1);
    assert!(has_unreadable_save(&problems));

    let empty = Typed::new(Registry::<false>::default());
    let error = raft_node::recover(cluster.dir(1), empty, &path).unwrap_err();
    assert!(error.to_string().contains("cannot be read back"), "{error}");
    assert_eq!(std::fs::read(&path).unwrap(), previous);
    assert_eq!(cluster.dir.path().read_dir().unwrap().count(), 2, "no unfinished file remains");
}

#[test]
fn a_member_is_added_from_the_log_while_saves_are_unreadable() {
    let (mut cluster, _) = registry::<false>();
    cluster.execute(&Command::Register);

    let address = cluster.start_new(2);
    cluster.change(|leader| leader.add_learner(NodeId::new(2), &*address));
    wait_until("it has the state", || {
        cluster.nodes[&2].read_local(|it| it.service.is_some()) == Ok(true)
    });
}

#[test]
fn a_save_that_reads_back_differently_is_reported() {
    let (mut cluster, problems) = registry::<true>();
    cluster.nodes[&1].execute_once("key", &Command::Unregister).wait().unwrap();
    cluster.nodes[&1].backup(cluster.dir(9)).unwrap();
    assert!(problems.try_recv().is_err());

    cluster.execute(&Command::Finish);
    cluster.nodes[&1].backup(cluster.dir(9)).unwrap();
    assert!(matches!(problems.try_recv(), Ok(Problem::SaveDiffers)));
    cluster.stop(1);
    assert!(matches!(problems.try_recv(), Ok(Problem::SaveDiffers)));
}

#[test]
fn the_check_can_be_turned_off() {
    let (mut cluster, _) = registry::<false>();
    cluster.stop(1);
    cluster.start_node(1, |settings| {
        settings.timeout = TIMEOUT;
        settings.checks_saves = false;
    });

    cluster.execute(&Command::Register);
    cluster.nodes[&1].backup(cluster.dir(9)).unwrap();
    cluster.pad_until("the state is saved", || cluster.saves() > 0);
}

/// Is restored in another order, like a `HashSet`. It also loses every `?`, and panics at a `!`.
#[derive(Default)]
struct Letters(Vec<u8>);

impl StateMachine for Letters {
    type Answer = ();
    const IS_SELF_CONTAINED: bool = true;

    fn apply(&mut self, command: &[u8]) {
        self.0.extend(command);
    }

    fn save(&self, file: &mut impl Write) -> io::Result<()> {
        file.write_all(&self.0)
    }

    fn restore(file: &mut impl Read) -> io::Result<Self> {
        let text = io::read_to_string(file)?;
        assert!(!text.contains('!'));
        Ok(Self(text.replace('?', " ").bytes().rev().collect()))
    }
}

#[test]
fn a_loss_or_a_panic_in_restore_is_reported_but_another_order_is_not() {
    let problem_after = |command: &[u8]| {
        let (mut cluster, problems) = single_node(Letters::default);
        cluster.nodes[&1].propose(command).unwrap();
        cluster.stop(1);
        problems.try_recv().ok()
    };

    assert!(problem_after(b"abc").is_none());
    assert!(matches!(problem_after(b"abc?"), Some(Problem::SaveDiffers)));
    assert!(matches!(problem_after(b"abc!"), Some(Problem::SaveUnreadable(_))));
}

/// How the rest of a program finds the current [`Published`] state.
static CURRENT: Mutex<Weak<Mutex<Vec<u8>>>> = Mutex::new(Weak::new());

struct Published(Arc<Mutex<Vec<u8>>>);

impl Published {
    fn new(text: Vec<u8>) -> Self {
        let text = Arc::new(Mutex::new(text));
        *CURRENT.lock().unwrap() = Arc::downgrade(&text);
        Self(text)
    }
}

impl StateMachine for Published {
    type Answer = ();

    fn apply(&mut self, command: &[u8]) {
        self.0.lock().unwrap().extend(command);
    }

    fn save(&self, file: &mut impl Write) -> io::Result<()> {
        file.write_all(&self.0.lock().unwrap())
    }

    fn restore(file: &mut impl Read) -> io::Result<Self> {
        Ok(Self::new(io::read_to_string(file)?.into_bytes()))
    }
}

#[test]
fn a_restore_with_side_effects_is_not_called_for_a_check() {
    let (cluster, _) = single_node(|| Published::new(Vec::new()));
    let node = &cluster.nodes[&1];
    node.propose(b"a").unwrap();
    node.backup(cluster.dir(9)).unwrap();
    node.propose(b"b").unwrap();

    let current = CURRENT.lock().unwrap().upgrade().expect("the running state is published");
    assert_eq!(*current.lock().unwrap(), b"ab");
}
