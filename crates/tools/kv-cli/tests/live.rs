//! Tests the commands that wait, remember or run programs, against a real server.

use std::io::{BufRead, BufReader};
use std::process::{Child, ChildStdout, Stdio};
use std::thread;
use std::time::Duration;

use kv_testkit::{Cluster, Signal, programs, send_signal, wait_until};
use serde_json::json;
use tempfile::{NamedTempFile, TempDir};

use crate::runs::{Run, kv_cli, parsed};

/// A server, and a directory for the files of a test.
pub(crate) struct Node {
    pub(crate) server: Cluster,
    pub(crate) dir: TempDir,
}

impl Node {
    pub(crate) fn start() -> Self {
        Self { server: Cluster::in_process(1), dir: TempDir::new().expect("a directory") }
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> Run {
        self.run_with(arguments, b"")
    }

    pub(crate) fn run_with(&self, arguments: &[&str], input: &[u8]) -> Run {
        kv_cli(
            &[&["--endpoints", &self.server.client_address(1), "--timeout", "20s"], arguments]
                .concat(),
            input,
        )
    }

    pub(crate) fn spawn(&self, arguments: &[&str]) -> Running {
        self.spawn_under("env", arguments)
    }

    /// As [`spawn`](Self::spawn), with a timeout that a test can wait for.
    pub(crate) fn spawn_impatient(&self, arguments: &[&str]) -> Running {
        self.spawn(&[arguments, &["--timeout", "3s"]].concat())
    }

    /// As [`spawn`](Self::spawn), through a program that executes its arguments.
    pub(crate) fn spawn_under(&self, wrapper: &str, arguments: &[&str]) -> Running {
        let errors = NamedTempFile::new_in(&self.dir).expect("a file");
        let mut child = programs::command("env")
            // Tests that run under `nohup` or in the background inherit ignored signals.
            // Only GNU's `env` can reset them.
            .args(cfg!(target_os = "linux").then_some("--default-signal"))
            .arg(wrapper)
            .args([env!("CARGO_BIN_EXE_kv-cli"), "--endpoints", &self.server.client_address(1)])
            .args(arguments)
            .env("KV_TIMEOUT", "20s")
            .current_dir(&self.dir)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(errors.reopen().expect("it exists"))
            .spawn()
            .expect("the program starts");

        let lines = BufReader::new(child.stdout.take().expect("it is piped"));
        Running { child, lines, errors }
    }

    /// Returns the contents of a file in the directory, or nothing if it does not exist.
    pub(crate) fn file(&self, name: &str) -> String {
        std::fs::read_to_string(self.dir.path().join(name)).unwrap_or_default()
    }

    /// Runs each command, and asserts its exit code and standard output.
    #[track_caller]
    pub(crate) fn expect(&self, steps: &[(&[&str], i32, &str)]) {
        for (command, code, out) in steps {
            let run = self.run(command);
            assert_eq!((run.code, run.out.as_str()), (*code, *out), "{command:?}: {run:?}");
        }
    }
}

/// A command that is still running. It is killed on drop.
pub(crate) struct Running {
    child: Child,
    lines: BufReader<ChildStdout>,
    errors: NamedTempFile,
}

impl Running {
    pub(crate) fn id(&self) -> i32 {
        self.child.id().cast_signed()
    }

    /// Waits for this text on standard error, and returns all of that.
    #[track_caller]
    pub(crate) fn says(&self, text: &str) -> String {
        let read = || std::fs::read_to_string(self.errors.path()).expect("it is text");
        wait_until(text, || read().contains(text));
        read()
    }

    /// Waits for the exit, and returns the exit code if there is one.
    #[track_caller]
    pub(crate) fn wait(&mut self) -> Option<i32> {
        wait_until("the exit", || self.child.try_wait().expect("it is a child").is_some());
        self.child.wait().expect("it has exited").code()
    }

    /// Waits for the next line of standard output.
    pub(crate) fn line(&mut self) -> String {
        let mut line = String::new();
        self.lines.read_line(&mut line).expect("it is text");
        line
    }

    /// Sends a signal, and returns the exit code if the program ends with one.
    pub(crate) fn end(&mut self, signal: Signal) -> Option<i32> {
        send_signal(self.child.id(), signal);
        self.child.wait().expect("it ends").code()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn the_history_of_a_key_is_shown_and_its_latest_change_undone() {
    let node = Node::start();
    node.expect(&[
        (&["put", "colour", "green"], 0, "ok\n"),
        (&["put", "other", "1"], 0, "ok\n"),
        (&["put", "colour", "blue"], 0, "ok\n"),
        (&["delete", "colour"], 0, "1\n"),
        (
            &["history", "colour"],
            0,
            "2\tput\tcolour\tgreen\n4\tput\tcolour\tblue\n5\tdelete\tcolour\n",
        ),
        (&["history", "nothing"], 1, ""),
        (&["undo", "colour"], 0, "6\tput\tcolour\tblue\n"),
        (&["get", "colour"], 0, "blue\n"),
        (&["undo", "colour", "--revision", "4"], 0, "7\tput\tcolour\tgreen\n"),
        (&["undo", "other"], 0, "8\tdelete\tother\n"),
        (&["get", "other"], 1, ""),
        (&["undo", "nothing"], 1, ""),
    ]);

    let history = parsed(&node.run(&["history", "other", "-o", "json"]));
    assert_eq!((&history[1]["event"], &history[1]["mod_revision"]), (&json!("delete"), &json!(8)));
}

#[test]
fn a_watch_reports_earlier_and_later_changes() {
    let node = Node::start();
    node.expect(&[(&["put", "a1", "x"], 0, "ok\n"), (&["put", "b", "y"], 0, "ok\n")]);

    let mut watch = node.spawn(&["watch", "a", "--prefix", "--since", "1"]);
    assert_eq!(watch.line(), "2\tput\ta1\tx\n");
    node.expect(&[(&["put", "a2", "z"], 0, "ok\n"), (&["delete", "a1"], 0, "1\n")]);
    assert_eq!([watch.line(), watch.line()], ["4\tput\ta2\tz\n", "5\tdelete\ta1\n"]);

    let mut previous = node.spawn(&["watch", "a1", "--since", "5", "--prev"]);
    assert_eq!(previous.line(), "5\tdelete\ta1\t\tx\n");

    let mut current = node.spawn(&["watch", "a", "--prefix", "--current", "--prev", "-o", "json"]);
    assert!(current.line().contains("\"key\":\"a2\""));
    node.expect(&[(&["put", "a2", "new"], 0, "ok\n")]);
    let line = current.line();
    assert!(line.contains("\"value\":\"new\"") && line.contains("\"value\":\"z\""), "{line}");
}

#[test]
fn a_watch_runs_a_program_for_each_change() {
    let node = Node::start();
    let print = "echo \"$KV_EVENT $KV_KEY $KV_REVISION $(cat)\"";
    let mut watch = node.spawn(&["watch", "k", "--since", "1", "--exec", "sh", "-c", print]);

    node.expect(&[(&["put", "k", "two words"], 0, "ok\n"), (&["delete", "k"], 0, "1\n")]);
    assert_eq!([watch.line(), watch.line()], ["put k 2 two words\n", "delete k 3 \n"]);
}

#[test]
fn keys_end_with_their_lease() {
    let node = Node::start();
    let id = node.run(&["lease", "grant", "600"]).out.trim().to_owned();
    node.expect(&[
        (&["put", "k", "v", "--lease", &id], 0, "ok\n"),
        (&["lease", "list"], 0, &format!("{id}\n")),
        (&["lease", "keep-alive", &id, "--once"], 0, &format!("{id}\t600s\n")),
    ]);

    let ttl = parsed(&node.run(&["lease", "ttl", &id, "--keys", "-o", "json"]));
    assert_eq!((&ttl["granted_ms"], &ttl["keys"]), (&json!(600_000), &json!([{"key": "k"}])));

    node.expect(&[
        (&["lease", "revoke", &id], 0, "1\n"),
        (&["get", "k"], 1, ""),
        (&["lease", "ttl", &id], 1, ""),
        (&["lease", "revoke", &id], 1, ""),
        (&["put", "k", "v", "--lease", &id], 1, ""),
    ]);
}

#[test]
fn a_lock_has_one_holder_and_rising_tokens() {
    let node = Node::start();
    let mut holder = node.spawn(&["lock", "jobs"]);
    let token = |line: &str| {
        let (token, key) = line.split_once('\t').expect("two columns");
        assert!(key.starts_with("jobs/"), "{line}");
        token.parse::<u64>().expect("a number")
    };
    let first = token(&holder.line());

    let rejected = node.run(&["lock", "jobs", "--wait", "0s", "--", "echo", "never"]);
    assert_eq!((rejected.code, rejected.out.as_str()), (3, ""), "{rejected:?}");

    let mut next = node.spawn(&["lock", "jobs"]);
    // A signal releases the lock immediately, long before its lease expires.
    holder.end(Signal::INT);
    assert!(token(&next.line()) > first);
}

#[test]
fn a_program_runs_under_a_lock_and_its_exit_code_is_passed_on() {
    let node = Node::start();
    let command = |script| ["lock", "jobs", "--", "sh", "-c", script];
    node.expect(&[
        (&command("echo \"${KV_LOCK_KEY%%/*}\"; exit 7"), 7, "jobs\n"),
        (&command("kill -9 $$"), 137, ""),
        (&["lock", "jobs", "--", "/no/such/program"], 127, ""),
        (&["list"], 0, ""),
    ]);

    let missing = node.run(&["lock", "jobs", "--", "/no/such/program"]);
    assert!(missing.err.starts_with("kv-cli: cannot run /no/such/program: "), "{missing:?}");

    // A write that arrives after the lock was lost is rejected.
    let file = node.dir.path().join("environment");
    let save = format!("echo \"$KV_LOCK_KEY $KV_LOCK_TOKEN\" > '{}'", file.display());
    node.expect(&[(&command(&save), 0, "")]);
    let saved = std::fs::read_to_string(&file).expect("it was written");
    let (key, token) = saved.trim().split_once(' ').expect("two words");

    let late: &[&str] = &["txn", "if", "created", key, "=", token, "then", "put", "result", "old"];
    node.expect(&[(late, 3, ""), (&["get", "result"], 1, "")]);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn a_program_ends_with_the_command_that_holds_its_lock() {
    let node = Node::start();
    let file = node.dir.path().join("id");
    let script = format!("echo $$ > '{}'; echo ready; exec sleep 600", file.display());
    let mut lock = node.spawn(&["lock", "jobs", "--", "sh", "-c", &script]);
    assert_eq!(lock.line(), "ready\n");

    let id = std::fs::read_to_string(&file).expect("it was written");
    // A process has no command line while the shell turns into `sleep`, and after its end.
    let command_line = format!("/proc/{}/cmdline", id.trim());
    let runs = || std::fs::read(&command_line).is_ok_and(|words| words.starts_with(b"sleep"));
    while !runs() {
        thread::sleep(Duration::from_millis(10));
    }

    lock.end(Signal::KILL);
    while runs() {
        thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn an_election_tells_the_others_who_leads() {
    let node = Node::start();
    let mut observer = node.spawn(&["elect", "scheduler", "--watch"]);

    let mut first = node.spawn(&["elect", "scheduler", "a:1"]);
    first.line();
    assert!(observer.line().ends_with("\ta:1\n"));

    let mut second = node.spawn(&["elect", "scheduler", "b:2"]);
    first.end(Signal::TERM);
    second.line();
    assert!(observer.line().ends_with("\tb:2\n"));
}

#[test]
fn the_doctor_names_what_to_fix() {
    let node = Node::start();
    let run = node.run(&["doctor"]);
    assert_eq!(run.code, 3, "{run:?}");
    assert!(
        run.out.contains("cluster: with only one node, a disk failure loses all data"),
        "{run:?}"
    );

    let findings = parsed(&node.run(&["doctor", "-o", "json"]));
    assert_eq!(findings["nodes"], 1);

    node.expect(&[
        (&["config", "set", "max-leases", "1"], 0, "max-leases is 1\n"),
        (&["lease", "grant", "1h", "--id", "7"], 0, "7\n"),
        (&["lease", "grant", "1h"], 2, ""),
    ]);
    let run = node.run(&["doctor"]);
    assert!(run.out.contains("1 of at most 1 leases"), "{run:?}");
}

#[test]
fn a_guarded_delete_takes_many_keys_or_an_old_one() {
    let node = Node::start();
    let puts: Vec<_> = (0..200).map(|number| format!("put jobs/{number} x")).collect();
    assert_eq!(node.run_with(&[], puts.join("\n").as_bytes()).code, 0);

    node.expect(&[
        (&["compact", "--keep", "0"], 0, "the oldest revision that can be read is 201\n"),
        (&["delete", "jobs/1", "--if-revision", "2"], 3, ""),
        (&["delete", "jobs/0", "--if-revision", "2"], 0, "1\n"),
        // This key is there neither before nor afterwards.
        (&["put", "jobs/brief", "x"], 0, "ok\n"),
        (&["delete", "jobs/brief"], 0, "1\n"),
        (&["delete", "jobs/", "--prefix", "--if-revision", "202"], 3, ""),
        (&["delete", "jobs/", "--prefix", "--if-revision", "204"], 0, "199\n"),
    ]);
}

#[test]
fn a_transaction_that_is_too_long_is_not_committed_in_part() {
    let node = Node::start();
    let comments = format!("#{}\n", "-".repeat(1 << 20)).repeat(65);
    let run = node.run_with(&["txn"], format!("then put x 1\n{comments}if exists no\n").as_bytes());
    assert!(run.code == 2 && run.err.contains("longer than 64MiB"), "{run:?}");

    let twice = node.run_with(&["txn", "then", "put", "x", "-", "and", "put", "y", "-"], b"1");
    assert_eq!(twice.code, 2, "{twice:?}");

    node.expect(&[(&["get", "x"], 1, "")]);
}
