//! `kv-cli lock` and `kv-cli watch --exec`, while their processes and the nodes fail.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

use kv_proto::{ExitCode, Revision, Watch};

use crate::faults::{Fault, FaultyCluster, NODES, Uplink, sized};
use crate::node::{Cluster, TIMEOUT, run, send_signal, server, wait_for};
use crate::skip::skip;

/// Returns the `kv-cli` beside the server. Cargo builds it only for tests of the whole workspace.
pub(crate) fn kv_cli() -> Option<PathBuf> {
    let path = Path::new(server().get_program()).with_file_name("kv-cli");
    if !path.exists() {
        skip("kv-cli: test with --workspace");
    }
    path.exists().then_some(path)
}

pub(crate) fn command(program: &Path, endpoints: &[String]) -> Command {
    let mut command = Command::new(program);
    command.args(["--endpoints", &endpoints.join(","), "--timeout", "20s"]).stdin(Stdio::null());
    command
}

/// A command that goes on. It is killed when it is dropped.
struct Running {
    child: Child,
    /// Its output, which ends when all of its children have ended too.
    lines: Receiver<String>,
}

impl Running {
    fn start(command: &mut Command) -> Self {
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let out = BufReader::new(child.stdout.take().unwrap());
        let (sender, lines) = mpsc::channel();
        thread::spawn(move || out.lines().map_while(Result::ok).try_for_each(|it| sender.send(it)));
        Self { child, lines }
    }

    /// Returns the next line, or `None` at the end.
    fn line(&self) -> Option<String> {
        let line = self.lines.recv_timeout(TIMEOUT);
        assert_ne!(line, Err(mpsc::RecvTimeoutError::Timeout));
        line.ok()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Says what it holds and works on. It reports success when it is asked to end, and leaves a child
/// that ignores this request, as long as the test runs.
const JOB: &str = r#"trap 'exit 0' TERM
(trap '' TERM; echo "$KV_LOCK_KEY $KV_LOCK_TOKEN"; while [ -d "$0" ]; do sleep 1; done) &
wait"#;

#[test]
fn holders_of_a_lock_that_are_killed_paused_and_cut_off_write_nothing_late() {
    let Some(program) = kv_cli() else { return };
    let cluster = Cluster::start(3);
    let kv = cluster.kv();
    let mut uplinks = [Uplink::to(&cluster), Uplink::to(&cluster)];
    let contend = |uplink: &Uplink| {
        let lock = ["lock", "jobs", "--ttl", "2s", "--", "sh", "-c", JOB];
        Running::start(command(&program, &uplink.addresses()).args(lock).arg(cluster.folder()))
    };
    // On a busy machine, a process can lose its lease without a fault. Then it starts again.
    let acquire = |contender: &mut Running, uplink: &Uplink| {
        wait_for("the lock", || {
            contender.line().or_else(|| {
                *contender = contend(uplink);
                None
            })
        })
    };
    let write_as = |held: &str| {
        let (key, token) = held.split_once(' ').unwrap();
        let txn = ["txn", "if", "created", key, "=", token, "then", "put", "result", token];
        run(command(&program, &NODES.map(|id| cluster.client_address(id))).args(txn)).0
    };
    let token = |held: &str| held.rsplit(' ').next().unwrap().parse::<u64>().unwrap();
    let code = |code: ExitCode| Some(i32::from(code.code()));

    let mut holder = contend(&uplinks[0]);
    let mut held = acquire(&mut holder, &uplinks[0]);
    let (end, mut written) =
        (Instant::now() + sized(Duration::ZERO, Duration::from_mins(1)), Vec::new());
    while written.is_empty() || Instant::now() < end {
        for fault in Fault::ALL {
            let mut rival = contend(&uplinks[1]);
            if write_as(&held) == Some(0) {
                written.push(token(&held));
            }
            match fault {
                Fault::Kill => holder.child.kill().unwrap(),
                Fault::Pause => send_signal(holder.child.id(), "-STOP"),
                Fault::Cut => uplinks[0].cut(),
            }
            let next = acquire(&mut rival, &uplinks[1]);
            assert!(token(&next) > token(&held), "{next} after {held}");
            assert_eq!(write_as(&held), code(ExitCode::ComparisonFailed), "{fault:?}");
            if fault != Fault::Kill {
                send_signal(holder.child.id(), "-CONT");
                let end = wait_for("the holder to end", || holder.child.try_wait().unwrap());
                assert_eq!(end.code(), code(ExitCode::Unavailable));
            }
            assert_eq!(holder.line(), None, "the job and its child end");
            uplinks[0].heal();
            uplinks.swap(0, 1);
            (holder, held) = (rival, next);
        }
        assert!(Instant::now() < end + 4 * TIMEOUT, "no holder can write");
    }
    let results = kv.changes(Watch::key("result").from_revision(Revision::FRESH)).unwrap();
    let results = results.map(|event| token(str::from_utf8(&event.unwrap().kv.value).unwrap()));
    assert_eq!(results.collect::<Vec<_>>(), written);
    println!("{} holders have written, and were refused later", written.len());
}

#[test]
fn a_watch_runs_its_program_once_for_each_change_while_leaders_fail() {
    let Some(program) = kv_cli() else { return };
    let mut faulty = FaultyCluster::start();
    let kv = faulty.cluster.kv();
    // It knows only the node that is killed first.
    let leader = [faulty.cluster.client_address(faulty.cluster.leader())];
    let watch = ["watch", "key/", "--prefix", "--since", "1", "--exec", "sh", "-c"];
    let watch =
        Running::start(command(&program, &leader).args(watch).arg("echo $KV_REVISION $KV_KEY"));
    let write = |count| {
        let both = |_| {
            let answer = kv.txn().put("key/a", "").put("key/b", "").commit().unwrap();
            ["a", "b"].map(|key| format!("{} key/{key}", answer.header.revision))
        };
        (0..count).flat_map(both).collect::<Vec<_>>()
    };
    let expect = |lines: Vec<String>| {
        for line in lines {
            assert_eq!(watch.line(), Some(line));
        }
    };
    expect(write(1));
    for fault in sized(vec![Fault::Kill, Fault::Cut], Fault::ALL.repeat(3)) {
        // Programs for these are still running when the leader fails.
        let before = write(10);
        faulty.fail_leader(fault, || expect([before, write(5)].concat()));
    }
    expect(write(1));
}
