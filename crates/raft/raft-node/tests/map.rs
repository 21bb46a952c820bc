//! The examples `map`, `disk-map` and `ledger`, each as three processes that are killed in turn,
//! and the upgrade to `ledger-v2`.
//! This program is the test, and also the examples: Cargo does not tell a test where they are.

#[path = "../examples/disk-map.rs"]
mod disk_map;
#[path = "../examples/ledger.rs"]
mod ledger;
#[path = "../examples/ledger-v2.rs"]
mod ledger_v2;
#[path = "../examples/map.rs"]
mod map;
#[allow(unreachable_pub, reason = "its own crate exports these items")]
#[allow(dead_code, unused_imports, reason = "its tests need the standard harness")]
#[path = "../../../test/kv-testkit/src/ports.rs"]
mod ports;

use std::io::{BufRead, BufReader, Lines, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use libtest_mimic::{Arguments, Trial};

/// How often a request is repeated: for more than a minute.
const ATTEMPTS: usize = 60;

struct Process {
    child: Child,
    answers: Lines<BufReader<ChildStdout>>,
}

impl Process {
    /// Starts the example that reads its port from `variable`.
    fn start((variable, port): (&str, u16), id: usize, dir: &Path, rejoins: bool) -> Self {
        let mut command = Command::new(std::env::current_exe().expect("this program has a path"));
        command.arg(id.to_string()).arg(dir.join(id.to_string())).env(variable, port.to_string());
        command.env("LEDGER_PORT", port.to_string());
        command.args(rejoins.then_some("rejoin"));
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().expect("it can be started");
        let answers = BufReader::new(child.stdout.take().expect("it has an output")).lines();
        Self { child, answers }
    }

    fn send(&mut self, line: &str) {
        let input = self.child.stdin.as_mut().expect("it has an input");
        writeln!(input, "{line}").expect("it runs");
    }

    fn ask(&mut self, line: &str) -> String {
        self.send(line);
        self.answers.next().expect("it runs").expect("it is text")
    }
}

impl Drop for Process {
    /// Ends the process with SIGKILL.
    fn drop(&mut self) {
        self.child.kill().expect("it runs");
        self.child.wait().expect("it has ended");
    }
}

/// Returns a port that is followed by three free ones, because an example adds the node's id to it.
fn free_ports() -> u16 {
    loop {
        let ports = ports::free_ports(3);
        if ports[1] == ports[0] + 1 && ports[2] == ports[0] + 2 {
            return ports[0] - 1;
        }
    }
}

/// Asks the nodes in turn until one succeeds. Every request here follows a start or a kill.
fn ask(nodes: &mut [Process], line: &str) -> String {
    let mut last = String::new();
    for attempt in 0..ATTEMPTS {
        let count = nodes.len();
        let answer = nodes[attempt % count].ask(line);
        if !answer.starts_with("error: ") {
            return answer;
        }
        last = answer;
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
    panic!("no node answers {line:?}: {last}")
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let is_set = |variable| std::env::var_os(variable).is_some();
    if is_set("MAP_PORT") {
        return map::main();
    } else if is_set("DISK_MAP_PORT") {
        return disk_map::main();
    } else if is_set("LEDGER_V2") {
        return ledger_v2::main();
    } else if is_set("LEDGER_PORT") {
        return ledger::main();
    }

    let tests = vec![
        trial("a_map_survives_each_kill_and_a_lost_disk", || a_map_survives("MAP_PORT")),
        trial("a_disk_map_survives_each_kill_and_a_lost_disk", || a_map_survives("DISK_MAP_PORT")),
        trial("a_ledger_moves_no_money_twice", a_ledger_moves_no_money_twice),
        trial(
            "a_ledger_is_upgraded_and_rolled_back_under_load",
            a_ledger_is_upgraded_and_rolled_back_under_load,
        ),
    ];
    // One at a time, because the examples have the default timing, which a busy machine disturbs.
    let arguments = Arguments { test_threads: Some(1), ..Arguments::from_args() };
    libtest_mimic::run(&arguments, tests).exit()
}

fn trial(name: &str, test: fn()) -> Trial {
    Trial::test(name, move || {
        test();
        Ok(())
    })
}

fn a_ledger_moves_no_money_twice() {
    const TRANSFERS: usize = 40;
    assert!(include_str!("../examples/ledger.rs").lines().count() < 120);

    let dir = tempfile::tempdir().expect("a directory for tests");
    let port = free_ports();
    let start = |id| Process::start(("LEDGER_PORT", port), id, dir.path(), false);
    let mut nodes: Vec<Process> = (1..=3).map(start).collect();
    assert_eq!(ask(&mut nodes, "seed bank alice 1000"), "Paid { left: -1000 }");

    let line = |number: usize| format!("t{number} alice bob 1");
    let receipt = |number: usize| format!("Paid {{ left: {} }}", 999 - number);
    for round in 0..3 {
        let numbers = round * TRANSFERS..(round + 1) * TRANSFERS;

        // The node is killed amid these transfers, and nobody learns which it has finished.
        let mut victim = nodes.remove(0);
        assert_eq!(
            ask(std::slice::from_mut(&mut victim), &line(numbers.start)),
            receipt(numbers.start)
        );
        numbers.clone().for_each(|number| victim.send(&line(number)));
        victim.answers.nth(TRANSFERS / 4);
        drop(victim);

        for number in numbers {
            // Both remaining nodes accept the retry, whether they lead or follow.
            let node = std::slice::from_mut(&mut nodes[number % 2]);
            assert_eq!(ask(node, &line(number)), receipt(number));
        }
        nodes.push(start(round + 1));
    }

    // The results survive a restart of all nodes.
    nodes.clear();
    nodes.extend((1..=3).map(start));
    for node in nodes.chunks_mut(1) {
        assert_eq!(ask(node, &line(0)), receipt(0));
        assert_eq!(ask(node, "bob"), (3 * TRANSFERS).to_string());
        assert_eq!(ask(node, "large bob alice 999"), "InsufficientFunds");
    }
}

fn a_ledger_is_upgraded_and_rolled_back_under_load() {
    const OLD: &str = "LEDGER_PORT";
    const NEW: &str = "LEDGER_V2";
    const TRANSFERS: usize = 100;

    let dir = tempfile::tempdir().expect("a directory for tests");
    let port = free_ports();
    let start = |version, id| Process::start((version, port), id, dir.path(), false);
    let mut nodes: Vec<Process> = (1..=3).map(|id| start(OLD, id)).collect();
    assert_eq!(ask(&mut nodes, "seed bank alice 10000"), "Paid { left: -10000 }");

    let steps = [(1, NEW), (2, NEW), (2, OLD), (1, OLD), (3, NEW), (1, NEW), (2, NEW)];
    for (step, (id, version)) in steps.into_iter().enumerate() {
        // All nodes work through the same transfers while one of them is replaced.
        let lines: Vec<_> = (0..TRANSFERS).map(|it| format!("t{step}-{it} alice bob 1")).collect();
        for node in &mut nodes {
            for line in &lines {
                node.send(line);
            }
        }

        nodes[id - 1].answers.nth(TRANSFERS / 4);
        drop(nodes.remove(id - 1));
        let mut replaced = start(version, id);
        let receipts: Vec<_> =
            lines.iter().map(|line| ask(std::slice::from_mut(&mut replaced), line)).collect();

        for node in &mut nodes {
            for (receipt, other) in receipts.iter().zip(&mut node.answers) {
                let other = other.expect("it is text");
                let is_unknown = other.contains("timed out") || other.contains("may or may not");
                assert!(other == *receipt || is_unknown, "{other}, and not {receipt}");
            }
        }

        // The new commands are rejected until the last node is upgraded.
        if version == NEW && step + 1 < steps.len() {
            for line in ["fee alice bob 1 5", "close close bob"] {
                let response = replaced.ask(line);
                assert!(response.starts_with("error: "), "{response}");
            }
        }
        nodes.insert(id - 1, replaced);
    }

    let paid = steps.len() * TRANSFERS + 1;
    assert_eq!(ask(&mut nodes, "fee alice bob 1 5"), format!("Paid {{ left: {} }}", 9995 - paid));
    assert_eq!(ask(&mut nodes, "close close bob"), format!("Closed {{ returned: {paid} }}"));
    let comparison = ask(&mut nodes, "compare");
    assert!(comparison.starts_with("all states are equal"), "{comparison}");
}

fn a_map_survives(variable: &str) {
    let dir = tempfile::tempdir().expect("a directory for tests");
    let port = free_ports();
    let start = |id, rejoins| Process::start((variable, port), id, dir.path(), rejoins);
    let mut nodes: Vec<Process> = (1..=3).map(|id| start(id, false)).collect();
    assert_eq!(ask(&mut nodes, "color=0"), "nothing");

    for round in 1..=3 {
        // Each node in turn is killed, misses a write, and catches up.
        drop(nodes.remove(0));
        assert_eq!(ask(&mut nodes, &format!("color={round}")), (round - 1).to_string());
        nodes.push(start(round, false));
        for node in &mut nodes {
            assert_eq!(ask(std::slice::from_mut(node), "color"), round.to_string());
        }
    }

    // Node 1 loses its directory, and rejoins.
    drop(nodes.remove(0));
    std::fs::remove_dir_all(dir.path().join("1")).expect("it was there");
    nodes.push(start(1, true));
    assert_eq!(ask(&mut nodes[2..], "color"), "3", "it has everything from the others");
}
