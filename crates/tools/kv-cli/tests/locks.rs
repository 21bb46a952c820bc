//! Tests that no work outlives its lock, and that long-running commands outlast outages.

use std::fs;

use kv_testkit::{programs, wait_until};
use rustix::process::{Pid, Signal, kill_process};

use crate::desk::Desk;
use crate::live::{Node, Running};
use crate::prompt::Person;

/// Runs a worker below a shell, and another one as a daemon in a session of its own. Each appends
/// its process ID to the file `workers`.
const WORK: &str = "(setsid sh -c \"echo \\$\\$ >> workers; exec sleep 600\" &); \
                    sh -c \"echo \\$\\$ >> workers; exec sleep 600\"; true";

/// Something that happens to the holder of a lock.
type Disturb<'a, T> = &'a dyn Fn(&mut T);

/// The processes of [`WORK`].
struct Workers(Vec<i32>);

impl Workers {
    fn wait_for(node: &Node) -> Self {
        let read = || node.file("workers").lines().filter_map(|id| id.parse().ok()).collect();
        wait_until("both workers", || Self::running(read()).len() == 2);

        let workers = Self(read());
        fs::remove_file(node.dir.path().join("workers")).expect("it exists");
        workers
    }

    fn running(mut ids: Vec<i32>) -> Vec<i32> {
        let words = |id| fs::read(format!("/proc/{id}/cmdline")).unwrap_or_default();
        ids.retain(|id| words(*id) == b"sleep\x00600\x00");
        ids
    }

    fn are_gone(&self) -> bool {
        Self::running(self.0.clone()).is_empty()
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        for id in Self::running(self.0.clone()) {
            signal(id, Signal::KILL);
        }
    }
}

fn signal(id: i32, signal: Signal) {
    let _ = kill_process(Pid::from_raw(id).expect("a process ID"), signal);
}

fn only_child(id: i32) -> i32 {
    let children = fs::read_to_string(format!("/proc/{id}/task/{id}/children"));
    children.expect("it is running").trim().parse().expect("one child")
}

/// Returns the keys of the queue for the lock `job`, oldest first.
fn queue(node: &Node) -> Vec<String> {
    node.run(&["list", "job/", "--sort", "created"]).out.lines().map(str::to_owned).collect()
}

fn revoke(node: &Node, key: &str) {
    node.expect(&[(&["lease", "revoke", &key["job/".len()..]], 0, "1\n")]);
}

/// Starts an interactive shell with a controlling terminal, in which `$kv` is the program.
fn terminal(node: &Node) -> Person {
    let mut shell = programs::command("setsid");
    shell.args(["--ctty", "bash", "--norc", "--noprofile", "+o", "history", "-i"]);
    shell.current_dir(node.dir.path()).env("KV_ENDPOINTS", node.server.client_address(1));
    Person::running(shell.env("KV_TIMEOUT", "20s").env("kv", env!("CARGO_BIN_EXE_kv-cli")))
}

/// The TTL is too long for a renewal to reveal the loss, or for an expiry to release the lock.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc and setsid")]
fn workers_are_gone_when_a_holder_exits_because_of_a_loss_or_a_signal() {
    let node = Node::start();
    let cases: [(Disturb<'_, Running>, i32); 5] = [
        (&|_| node.expect(&[(&["delete", "job/", "--prefix"], 0, "1\n")]), 4),
        (&|_| revoke(&node, &queue(&node)[0]), 4),
        (&|holder| signal(holder.id(), Signal::HUP), 129),
        (&|holder| signal(holder.id(), Signal::TERM), 143),
        (&|holder| signal(only_child(holder.id()), Signal::KILL), 137),
    ];

    for (disturb, code) in cases {
        let mut holder = node.spawn(&["lock", "job", "--ttl", "1h", "--", "sh", "-c", WORK]);
        let workers = Workers::wait_for(&node);

        disturb(&mut holder);
        assert_eq!(holder.wait(), Some(code));
        assert!(workers.are_gone() && queue(&node).is_empty(), "exit code {code}");
    }
}

/// A standby can wait for months. Meanwhile, a package manager renames a new binary over its own.
#[test]
fn a_waiter_runs_its_command_after_an_upgrade_of_its_binary() {
    let script = r#"
        queue_reaches() {
            until [ "$(kv list job/ --count-only)" = $1 ]; do kill -0 $!; sleep 0.1; done
        }

        trap 'touch upgraded' EXIT
        cp "$PROGRAM" installed
        kv lock job -- sh -c 'until [ -e upgraded ]; do sleep 0.1; done' &
        queue_reaches 1
        ./installed --timeout 20s lock job -- echo ran &
        queue_reaches 2

        cp "$PROGRAM" new
        mv new installed
        touch upgraded
        wait $!
    "#;
    Desk::new().expect(script, "ran\n");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc and setsid")]
fn workers_do_not_outlive_a_holder_that_is_killed_or_suspended() {
    let node = Node::start();
    for (how, ttl, code) in [(Signal::STOP, "3s", Some(4)), (Signal::KILL, "1h", None)] {
        let mut holder = node.spawn(&["lock", "job", "--ttl", ttl, "--", "sh", "-c", WORK]);
        let workers = Workers::wait_for(&node);

        signal(holder.id(), how);
        wait_until("the end of the workers", || workers.are_gone());

        signal(holder.id(), Signal::CONT);
        assert_eq!(holder.wait(), code);
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc and setsid")]
fn in_a_terminal_workers_do_not_outlive_the_lock() {
    let node = Node::start();
    let cases: [(&str, &str, Disturb<'_, Person>); 4] = [
        ("job", "1h", &|_| revoke(&node, &queue(&node)[0])),
        ("killed", "1h", &|person| signal(only_child(person.id()), Signal::KILL)),
        ("interrupted", "1h", &|person| person.types(b"\x03")),
        ("suspended", "3s", &|person| person.types(b"\x1a")),
    ];

    for (name, ttl, disturb) in cases {
        let mut person = terminal(&node);
        person.types(format!("\"$kv\" lock {name} --ttl {ttl} -- sh -c '{WORK}'\n").as_bytes());
        let workers = Workers::wait_for(&node);

        disturb(&mut person);
        wait_until(name, || workers.are_gone());
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc and setsid")]
fn workers_do_not_outlive_a_command_that_traps_ctrl_c() {
    let node = Node::start();
    let mut person = terminal(&node);
    person.types(format!("\"$kv\" lock job -- sh -c 'trap \"exit 1\" INT; {WORK}'\n").as_bytes());
    let workers = Workers::wait_for(&node);

    person.types(b"\x03");
    wait_until("the end of the workers", || workers.are_gone());
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs setsid")]
fn a_command_reads_both_its_input_and_the_terminal() {
    let node = Node::start();
    let mut person = terminal(&node);
    let ask = "read a; echo asks-$a; read b < /dev/tty; echo got-$b";

    person.types(format!("echo data | \"$kv\" lock job -- sh -c '{ask}'\n").as_bytes());
    person.sees("asks-data");
    person.types(b"secret\n");
    person.sees("got-secret");
}

#[test]
fn a_hangup_is_forwarded_unless_nohup_ignores_it() {
    let node = Node::start();
    let work = "trap 'exit 7' HUP; trap 'exit 8' TERM; echo ready; while :; do sleep 0.05; done";
    for (wrapper, code) in [("env", 7), ("nohup", 8)] {
        let mut holder = node.spawn_under(wrapper, &["lock", "job", "--", "sh", "-c", work]);
        holder.line();

        signal(holder.id(), Signal::HUP);
        if wrapper == "nohup" {
            signal(holder.id(), Signal::TERM);
        }
        assert_eq!(holder.wait(), Some(code));
    }

    let mut holder = node.spawn(&["lock", "job", "--ttl", "1h"]);
    holder.line();
    holder.end(Signal::HUP);
    assert_eq!(queue(&node), [""; 0]);
}

#[test]
fn a_waiter_names_the_holder_and_ignores_unrelated_keys() {
    let node = Node::start();
    node.expect(&[(&["put", "job/config", "x"], 0, "ok\n"), (&["elect", "job"], 1, "")]);
    let mut nested = node.spawn(&["lock", "job/nightly"]);
    nested.line();
    let mut holder = node.spawn(&["lock", "job"]);
    let line = holder.line();
    let (token, key) = line.trim().split_once('\t').expect("two columns");

    let name = format!("held by process {} on ", holder.id());
    let rejected = node.run(&["lock", "job", "--wait", "0s"]);
    assert!(rejected.code == 3 && rejected.err.contains(&name), "{rejected:?}");

    let leader = node.run(&["elect", "job"]);
    assert!(leader.code == 0 && leader.out.starts_with(&format!("{token}\tprocess")), "{leader:?}");

    node.expect(&[(&["put", "job/later", "x"], 0, "ok\n")]);
    let mut waiter = node.spawn(&["lock", "job"]);
    waiter.says(&format!("(key {key}, token {token})"));

    // Overwriting the holder's key detaches it from its lease, but must not free the lock.
    node.expect(&[(&["put", key, "x"], 0, "ok\n")]);
    let rejected = node.run(&["lock", "job", "--wait", "0s"]);
    assert!(rejected.err.contains(key), "{rejected:?}");

    node.expect(&[(&["delete", key], 0, "1\n")]);
    assert!(waiter.line().contains("\tjob/"));
    assert_eq!(holder.wait(), Some(4));
}

#[test]
fn child_commands_inherit_the_endpoints() {
    let node = Node::start();
    let kv = env!("CARGO_BIN_EXE_kv-cli");
    node.expect(&[(&["lock", "job", "--", kv, "put", "k", "v"], 0, "ok\n")]);
    assert_eq!(node.spawn(&["watch", "k", "--current", "--exec", kv, "get", "k"]).line(), "v\n");
}

#[test]
fn long_running_commands_outlast_an_outage_and_report_it() {
    let mut node = Node::start();
    let lease = node.run(&["lease", "grant", "5s"]).out.trim().to_owned();
    let mut keeper = node.spawn_impatient(&["lease", "keep-alive", &lease]);
    node.expect(&[(&["put", "k", "old", "--lease", &lease], 0, "ok\n")]);
    let mut leader = node.spawn(&["elect", "job", "first", "--ttl", "1h"]);
    leader.line();
    let mut standby = node.spawn_impatient(&["elect", "job", "second", "--ttl", "3s"]);
    let mut observer = node.spawn_impatient(&["elect", "job", "--watch"]);
    let mut watch = node.spawn_impatient(&["watch", "k", "--current"]);
    let mut holder = node.spawn_impatient(&["lock", "other", "--ttl", "3s"]);

    standby.says("held by first");
    for running in [&mut observer, &mut watch, &mut holder] {
        running.line();
    }

    node.server.stop(1);
    // By then the standby's lease, which is as long, looks expired as well.
    assert_eq!(holder.wait(), Some(4));
    assert!(!holder.says("may expire").contains(['{', '"']), "Rust's debug format");
    for running in [&keeper, &standby, &observer, &watch] {
        running.says("lost contact with the cluster");
    }

    node.server.restart(1);
    for running in [&keeper, &observer, &watch] {
        running.says("regained contact with the cluster");
    }

    node.expect(&[(&["put", "k", "new", "--lease", &lease], 0, "ok\n")]);
    assert!(watch.line().ends_with("\tk\tnew\n"));

    leader.end(Signal::TERM);
    standby.line();
    assert!(observer.line().ends_with("\tsecond\n"));

    node.expect(&[(&["lease", "revoke", &lease], 0, "1\n")]);
    assert_eq!(keeper.wait(), Some(1));
}

#[test]
fn a_waiter_whose_lease_is_gone_rejoins_the_queue() {
    let node = Node::start();
    let mut holder = node.spawn(&["lock", "job"]);
    holder.line();
    let mut waiter = node.spawn(&["lock", "job", "--ttl", "1h"]);
    waiter.says("waiting for the lock");

    revoke(&node, &queue(&node)[1]);
    holder.end(Signal::TERM);
    waiter.says("rejoined");
    assert!(waiter.line().contains("\tjob/"));
}

#[test]
fn a_watch_of_the_current_values_catches_up_after_a_compaction() {
    let mut node = Node::start();
    node.run_with(&[], b"put a 1\nput b 1\nput c 1\n");
    let mut watch = node.spawn(&["watch", "", "--prefix", "--current"]);
    for _ in 0..3 {
        watch.line();
    }

    // A restart closes the connection, so the changes cannot be waiting in the socket.
    kv_testkit::send_signal(watch.id().cast_unsigned(), Signal::STOP);
    node.server.stop(1);
    node.server.restart(1);
    let run = node.run_with(&[], b"put b 2\ndelete c\nput b 3\nput z 1\ncompact --keep 0\n");
    assert_eq!(run.code, 0, "{run:?}");

    signal(watch.id(), Signal::CONT);
    let lines = [watch.line(), watch.line(), watch.line()];
    assert_eq!(lines, ["7\tput\tb\t3\n", "8\tput\tz\t1\n", "8\tdelete\tc\n"]);
    watch.says("compaction");

    node.expect(&[(&["put", "a", "2"], 0, "ok\n")]);
    assert_eq!(watch.line(), "9\tput\ta\t2\n");
}
