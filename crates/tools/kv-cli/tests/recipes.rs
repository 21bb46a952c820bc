//! Runs the examples of `recipes.md` and `apply.md`, and the failures that they have to survive.

use std::os::unix::process::CommandExt;
use std::process::{Child, Stdio};
use std::{env, fs};

use kv_testkit::{programs, wait_until};
use rustix::process::{Pid, Signal, kill_process_group};

use crate::live::Node;

const BOOK: &str = include_str!("../../../../docs/use/recipes.md");
const APPLY_PAGE: &str = include_str!("../../../../docs/use/apply.md");

/// Stands in for `kv-cli`, and first runs the file `fault` if there is one.
const WRAPPER: &str = "if [ -e fault ]; then . ./fault; fi; exec \"$kv\" \"$@\"";

/// The programs that the examples call.
const PROGRAMS: [(&str, &str); 6] = [
    ("kv-cli", WRAPPER),
    ("systemctl", "echo \"$@\" >> reloads"),
    ("chgrp", "[ -e \"$2\" ]"),
    ("server", "echo \"$host\" > seen; exec sleep 600"),
    ("work", "echo \"job: $1\" >> done"),
    ("migrate", "echo migrated >> log; [ ! -e broken ]"),
];

/// A running example. Its process group is terminated on drop.
struct Example(Child);

impl Example {
    /// Starts the example with this number below a heading.
    fn start(node: &Node, heading: &str, number: usize) -> Self {
        let mut sections = BOOK.split("\n## ").chain(APPLY_PAGE.split("\n## "));
        let section = sections.find(|it| it.starts_with(heading)).expect("a heading");
        let block = section.split("```sh\n").nth(number + 1).expect("an example");

        let dir = node.dir.path();
        for (name, script) in PROGRAMS.iter().filter(|(name, _)| !dir.join(name).exists()) {
            // Written by a child: a file that this process has open may be inherited by the child
            // of another test, and cannot be executed until that one closes it.
            let install = "printf '#!/bin/sh\\n%s\\n' \"$1\" > \"$0\" && chmod +x \"$0\"";
            let mut shell = programs::command("sh");
            let status = shell.args(["-c", install, name, script]).current_dir(dir).status();
            assert!(status.expect("there is a shell").success());
        }

        let shell = programs::command("sh")
            .args(["-c", block.split_once("```").expect("it is closed").0])
            .current_dir(dir)
            .env("PATH", format!("{}:{}", dir.display(), env::var("PATH").expect("it is set")))
            .env("kv", env!("CARGO_BIN_EXE_kv-cli"))
            .envs([("KV_ENDPOINTS", node.server.client_address(1).as_str()), ("KV_TIMEOUT", "20s")])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .process_group(0)
            .spawn();
        Self(shell.expect("there is a shell"))
    }

    fn run(node: &Node, heading: &str) -> Option<i32> {
        Self::start(node, heading, 0).0.wait().expect("it exits").code()
    }
}

impl Drop for Example {
    fn drop(&mut self) {
        let _ = kill_process_group(Pid::from_child(&self.0), Signal::TERM);
        let _ = self.0.wait();
    }
}

fn write(node: &Node, file: &str, text: &str) {
    fs::write(node.dir.path().join(file), text).expect("it can be written");
}

#[test]
fn the_recipes_for_locks_run_their_commands() {
    assert_eq!(BOOK.matches("```sh\n").count(), 8, "every example needs a test");

    let node = Node::start();
    for (heading, file, text) in
        [("Leader", "leader", "I lead"), ("A cron", "report", ":"), ("Fencing", "written", "ok")]
    {
        assert_eq!(Example::run(&node, heading), Some(0));
        assert!(node.file(file).contains(text), "{heading}");
    }
}

#[test]
fn a_configuration_file_survives_the_deletion_of_its_key() {
    let node = Node::start();
    let _watch = Example::start(&node, "Live configuration", 0);
    wait_until("the file", || node.file("web.toml") == "workers = 4");

    // The second name keeps whatever is written to the file in place.
    let dir = node.dir.path();
    fs::hard_link(dir.join("web.toml"), dir.join("link")).expect("a link");

    node.expect(&[(&["delete", "config/web"], 0, "1\n")]);
    wait_until("the deletion", || node.file("events").contains("delete"));
    assert_eq!(node.file("web.toml"), "workers = 4");

    node.expect(&[(&["put", "config/web", "workers = 8"], 0, "ok\n")]);
    wait_until("the new file", || node.file("web.toml") == "workers = 8");
    assert_eq!(node.file("link"), "workers = 4", "a reader could have seen half a file");
}

#[test]
fn the_key_of_a_service_lasts_as_long_as_the_service() {
    let node = Node::start();
    let _consumer = Example::start(&node, "Service discovery", 1);
    let mut service = Example::start(&node, "Service discovery", 0);
    wait_until("the instance", || node.file("instances") == "services/web/10.0.0.7:80\n");

    let lease = node.run(&["lease", "list"]).out;
    node.expect(&[(&["lease", "revoke", lease.trim()], 0, "1\n")]);
    wait_until("a new registration", || !node.run(&["list", "services/"]).out.is_empty());
    wait_until("the instance again", || !node.file("instances").is_empty());

    service.0.kill().and_then(|()| service.0.wait()).expect("it is killed");
    wait_until("the end of the key", || node.run(&["list", "services/"]).out.is_empty());
    wait_until("an empty list", || node.file("instances").is_empty());
}

#[test]
fn the_loser_of_a_race_for_a_job_takes_the_next_one() {
    let node = Node::start();
    node.expect(&[(&["put", "queue/9", "taken"], 0, "ok\n")]);
    write(&node, "fault", "case $1 in txn|delete) \"$kv\" delete queue/9 > /dev/null; esac");

    assert_eq!(Example::run(&node, "A work queue"), Some(0));
    assert_eq!(node.file("done"), "job: send the mail\n");
}

#[test]
fn a_migration_runs_until_it_succeeds_and_not_again_after_a_timeout() {
    let node = Node::start();
    write(&node, "broken", "");
    assert_eq!(Example::run(&node, "A migration"), Some(1));

    fs::remove_file(node.dir.path().join("broken")).expect("it exists");
    assert_eq!(Example::run(&node, "A migration"), Some(0));
    assert_eq!(Example::run(&node, "A migration"), Some(0));

    write(&node, "fault", "if [ $1 = get ]; then exit 4; fi");
    assert_eq!(Example::run(&node, "A migration"), Some(4));
    assert_eq!(node.file("log"), "migrated\nmigrated\n");
}

#[test]
fn each_environment_gets_its_own_values_from_git() {
    assert_eq!(APPLY_PAGE.matches("```sh\n").count(), 5, "every example needs a test");

    let node = Node::start();
    write(&node, "app.yaml", "host: db1\n");
    assert_eq!(Example::run(&node, "Run it in CI"), Some(0));

    write(&node, "base.yaml", "host: db2\npassword: none\n");
    write(&node, "staging.yaml", "password: test\n");
    write(&node, "prod.yaml", "password: real\n");
    assert_eq!(Example::run(&node, "Share a file"), Some(0));
    node.expect(&[
        (&["get", "staging/password"], 0, "test\n"),
        (&["get", "prod/password"], 0, "real\n"),
    ]);

    let _server = Example::start(&node, "Give a program", 0);
    wait_until("the variable", || node.file("seen") == "db2\n");
}

#[test]
fn a_service_gets_its_file_exactly_as_it_is_in_git() {
    let node = Node::start();
    let dir = node.dir.path();
    fs::create_dir(dir.join("config")).expect("a directory");
    let deploy = |text: &str| {
        write(&node, "config/web.yaml", text);
        assert_eq!(Example::run(&node, "Give a service"), Some(0));
    };

    let first = "routes:\n  /z: a\n  /a: b\ndebug: False\n";
    deploy(first);
    let _watch = Example::start(&node, "Give a service", 1);
    wait_until("the first reload", || node.file("reloads") == "reload web\n");
    fs::hard_link(dir.join("web.yaml"), dir.join("link")).expect("a link");

    deploy("debug: True");
    wait_until("the second reload", || node.file("reloads").lines().count() == 2);
    assert_eq!(node.file("web.yaml"), "debug: True");
    assert_eq!(node.file("link"), first, "a reader could have seen half a file");
}
