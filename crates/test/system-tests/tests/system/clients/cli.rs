//! `kv-cli lock` and `kv-cli watch --exec`, while their processes and the nodes fail.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::sync::mpsc::Receiver;
use std::thread;
use std::time::{Duration, Instant};

use kv_proto::{ExitCode, Revision, Watch};
use kv_testkit::faults::{Fault, Uplink};
use kv_testkit::workload::sized;
use kv_testkit::{Cluster, Process, Signal, TIMEOUT, programs, run};

/// A process whose output is read line by line. Unlike a log file, a pipe shows when the children
/// of the process have exited too.
struct Piped {
    process: Process,
    lines: Receiver<String>,
}

impl Piped {
    fn start(command: &mut Command) -> Self {
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();

        let out = BufReader::new(child.stdout.take().unwrap());
        let (sender, lines) = mpsc::channel();
        thread::spawn(move || out.lines().map_while(Result::ok).try_for_each(|it| sender.send(it)));

        // The test harness shows these lines if the test fails.
        let errors = BufReader::new(child.stderr.take().unwrap()).lines().map_while(Result::ok);
        thread::spawn(move || errors.for_each(|line| eprintln!("{line}")));

        Self { process: Process::adopt(child), lines }
    }

    /// Returns the next line, or `None` at the end.
    fn line(&self) -> Option<String> {
        let line = self.lines.recv_timeout(TIMEOUT);
        assert_ne!(line, Err(mpsc::RecvTimeoutError::Timeout));
        line.ok()
    }
}

/// A job that prints its lock's key and token. On SIGTERM it exits with success, and leaves a child
/// that ignores the signal, and that lives as long as the test's directory.
const JOB: &str = r#"trap 'exit 0' TERM
(trap '' TERM; echo "$KV_LOCK_KEY $KV_LOCK_TOKEN"; while [ -d "$0" ]; do sleep 1; done) &
wait"#;

#[test]
fn holders_of_a_lock_that_are_killed_paused_and_cut_off_write_nothing_late() {
    let cluster = Cluster::start(3);
    let kv = cluster.kv();
    let mut uplinks = [Uplink::to(cluster.endpoints()), Uplink::to(cluster.endpoints())];

    let contend = |uplink: &Uplink| {
        let lock = ["lock", "jobs", "--ttl", "4s", "--", "sh", "-c", JOB];
        Piped::start(programs::cli(&uplink.addresses()).args(lock).arg(cluster.directory()))
    };
    let write_as = |held: &str| {
        let (key, token) = held.split_once(' ').unwrap();
        let txn = ["txn", "if", "created", key, "=", token, "then", "put", "result", token];
        run(programs::cli(&cluster.endpoints()).args(txn)).0
    };
    let token = |held: &str| held.rsplit(' ').next().unwrap().parse::<u64>().unwrap();
    let code = |code: ExitCode| Some(i32::from(code.code()));

    let mut holder = contend(&uplinks[0]);
    let mut held = holder.line().expect("the lock");
    let end = Instant::now() + sized(Duration::ZERO, Duration::from_mins(1));
    let mut written = Vec::new();
    while written.is_empty() || Instant::now() < end {
        for fault in Fault::ALL {
            let rival = contend(&uplinks[1]);
            assert_eq!(write_as(&held), Some(0), "the holder can write");
            written.push(token(&held));

            match fault {
                Fault::Kill => holder.process.kill(),
                Fault::Pause => holder.process.signal(Signal::STOP),
                Fault::Cut => uplinks[0].cut(),
            }

            let next = rival.line().expect("the lock");
            assert!(token(&next) > token(&held), "{next} after {held}");
            assert_eq!(write_as(&held), code(ExitCode::ComparisonFailed), "{fault:?}");
            if fault != Fault::Kill {
                holder.process.signal(Signal::CONT);
                assert_eq!(holder.process.wait_for_exit().code(), code(ExitCode::Unavailable));
            }
            assert_eq!(holder.line(), None, "the job and its child end");

            uplinks[0].heal();
            uplinks.swap(0, 1);
            holder = rival;
            held = next;
        }
    }

    let results = kv.changes(Watch::key("result").from_revision(Revision::FRESH)).unwrap();
    let results = results.map(|event| token(str::from_utf8(&event.unwrap().kv.value).unwrap()));
    assert_eq!(results.collect::<Vec<_>>(), written);
    println!("{} holders have written, and were refused later", written.len());
}

#[test]
fn a_watch_runs_its_program_once_for_each_change_while_leaders_fail() {
    let mut cluster = Cluster::start_with_relays();
    let kv = cluster.kv();

    // The watch knows only the node that is killed first.
    let leader = [cluster.client_address(cluster.leader())];
    let watch = ["watch", "key/", "--prefix", "--since", "1", "--exec", "sh", "-c"];
    let watch = Piped::start(programs::cli(&leader).args(watch).arg("echo $KV_REVISION $KV_KEY"));

    let write = |count| {
        let both = |_| {
            let response = kv.txn().put("key/a", "").put("key/b", "").commit().unwrap();
            ["a", "b"].map(|key| format!("{} key/{key}", response.header.revision))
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
        // The programs for these writes are still running when the leader fails.
        let before = write(10);
        cluster.fail_leader(fault, || expect([before, write(5)].concat()));
    }
    expect(write(1));
}
