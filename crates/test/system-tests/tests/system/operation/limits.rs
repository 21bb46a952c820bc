//! Each resource that can run out is announced before the first rejected request.

use std::fmt::Display;
use std::fs;
use std::process::Command;
use std::time::Duration;

use kv_client::{Client, Error};
use kv_proto::{
    Operation, Put, Rpc, RpcReply, RpcRequest, RpcResponse, Setting, Transaction, Watch, WatchEnd,
    WatchReply,
};
use kv_testkit::faults::SmallDisk;
use kv_testkit::http::{console_call, get};
use kv_testkit::native::RawClient;
use kv_testkit::workload::incompressible;
use kv_testkit::{Cluster, Need, programs, require, run, wait_for, wait_for_ok, wait_until};

/// Returns the remedy in the metrics, if the limit is near.
fn remedy(cluster: &Cluster, resource: &str) -> Option<String> {
    let page = get(&cluster.client_address(1), "/metrics").1;
    let (_, rest) =
        page.split_once(&format!("kv_limit_near{{resource=\"{resource}\",remedy=\""))?;
    rest.split('"').next().map(str::to_owned)
}

/// Calls `take` until the metrics, `doctor` and the console warn, and then until it fails.
fn exhaust<T, E: Display>(
    cluster: &Cluster,
    resource: &str,
    rejection: &str,
    mut take: impl FnMut(u32) -> Result<T, E>,
) {
    let mut held = Vec::new();
    let mut steps = 0..10_000;
    let mut step = || {
        take(steps.next().expect("a limit"))
            .map(|it| held.push(it))
            .map_err(|error| error.to_string())
    };

    assert_eq!(remedy(cluster, resource), None);
    let remedy = loop {
        step().expect("a warning before the first rejection");
        if let Some(remedy) = remedy(cluster, resource) {
            break remedy;
        }
    };
    step().expect("time to react to the warning");

    // A node's metrics are omitted if they are late.
    wait_until("the doctor's warning", || {
        run(programs::cli(&cluster.endpoints()).arg("doctor")).1.contains(&remedy)
    });
    wait_until("the console's warning", || {
        let address = cluster.client_address(1);
        let (_, page) = console_call(&address, None, "cluster", &serde_json::json!({}));
        page["state"] == "available" && page["nearLimits"].to_string().contains(&remedy)
    });

    let error = loop {
        if let Err(error) = step() {
            break error;
        }
    };
    assert!(error.contains(rejection), "{error}");
}

fn start(flags: &[&str]) -> Cluster {
    let cluster = Cluster::start_with(1, flags);
    cluster.wait_for_features();
    cluster
}

/// Starts a node from a shell that has run `script`.
fn start_after(script: &str) -> Cluster {
    require(Need::Tool("bash"));
    let mut shell = Command::new("bash");
    shell.args(["-c", &format!("{script}; exec \"$@\""), "bash"]);

    let mut cluster = Cluster::unstarted(1);
    cluster.restart_as(1, programs::wrap(shell, &cluster.command(1)));
    cluster.wait_for_features();
    cluster
}

/// Takes about 128 KiB of memory.
fn put_long_keys(client: &mut Client, step: u32) -> Result<(), Error> {
    let keys: Vec<_> = (0..32).map(|it| incompressible(32 * step + it, 4000)).collect();
    let puts: Vec<_> = keys.iter().map(|key| Operation::Put(Put::new(key, b""))).collect();
    client.transaction(&Transaction::new([], puts)).map(drop)
}

const NOT_ADMITTED: &str = "the node has not admitted a connection";

/// Opens several connections of the native protocol.
///
/// A connection of HTTP would leave the reserve after its request. The node would then admit
/// connections until this process, which the other tests share, has run out of descriptors.
fn connect(cluster: &Cluster) -> Result<Vec<RawClient>, &'static str> {
    let address = cluster.client_address(1);
    (0..5).map(|_| RawClient::try_greeted(&address).ok_or(NOT_ADMITTED)).collect()
}

#[test]
fn the_memory_limit_is_announced() {
    let cluster = start(&["--memory=32MiB"]);
    let mut client = cluster.client();
    exhaust(&cluster, "memory", "NOSPACE", |step| put_long_keys(&mut client, step));
}

#[test]
fn the_quota_is_announced() {
    let cluster = start(&[]);
    cluster.set(Setting::Quota, 1 << 20);
    let mut client = cluster.client();
    exhaust(&cluster, "quota", "NOSPACE", |step| {
        client.put(&step.to_be_bytes(), &incompressible(step, 24 << 10))
    });
}

#[test]
fn a_disk_that_another_process_fills_is_announced() {
    let mut cluster = Cluster::unstarted(1);
    let disk = SmallDisk::mount(&cluster.data_dir(1), 128);
    cluster.start_all();
    cluster.wait_for_features();

    let mut client = cluster.client();
    let ballast = vec![1; 8 << 20];
    exhaust(&cluster, "disk", "is full", |step| {
        // At last, the ballast does not fit either.
        let _ = fs::write(disk.path().join(format!("ballast-{step}")), &ballast);
        client.put(&step.to_be_bytes(), &incompressible(step, 64 << 10))
    });
}

#[test]
fn the_lease_limit_is_announced() {
    let cluster = start(&[]);
    cluster.set(Setting::MaxLeases, 30);
    let kv = cluster.kv();
    let mut leases = Vec::new();
    exhaust(&cluster, "leases", "leases", |_| {
        kv.lease(Duration::from_hours(1)).map(|lease| leases.push(lease))
    });

    wait_until("a finding that names the node", || {
        let json = run(programs::cli(&cluster.endpoints()).args(["-o", "json", "doctor"])).1;
        let report: serde_json::Value = serde_json::from_str(&json).unwrap();
        let findings = report["findings"].as_array().unwrap();
        findings.iter().any(|it| it["node"] == 1 && it["problem"].to_string().contains("leases"))
    });
    drop(leases);
}

#[test]
fn the_watch_limit_is_announced() {
    let cluster = start(&[]);
    cluster.set(Setting::MaxWatches, 50);

    // `Kv::watch` would report a rejection only in place of the first event.
    let mut client = RawClient::greeted(&cluster.client_address(1));
    exhaust(&cluster, "watches", "watches", |step| {
        let request = RpcRequest::new(step.into(), 30_000, Rpc::Watch(Watch::key("key")));
        let mut frame = Vec::new();
        request.write(&mut frame).unwrap();
        client.send(&frame);

        let response = RpcResponse::decode(&client.receive().unwrap()).unwrap();
        match response.into_result().unwrap().1 {
            RpcReply::Watch(WatchReply::Created) => Ok(()),
            RpcReply::Watch(WatchReply::Ended(WatchEnd::Failed(error))) => Err(error),
            other => panic!("{other:?}"),
        }
    });
}

#[test]
fn the_connection_limit_is_announced() {
    let cluster = start_after("ulimit -n 500");
    exhaust(&cluster, "connections", NOT_ADMITTED, |_| connect(&cluster));
    cluster.wait_for_log(1, "are already connected");
}

#[cfg(target_os = "linux")]
#[test]
fn a_lack_of_descriptors_is_announced() {
    let cluster = start_after("ulimit -n 700; for _ in {1..400}; do exec {fd}</dev/null; done");
    exhaust(&cluster, "descriptors", NOT_ADMITTED, |_| connect(&cluster));
    cluster.wait_for_log(1, "the node needs the remaining file descriptors");
}

/// In a mount namespace, the node sees a control group that consists of ordinary files.
#[test]
fn a_follower_that_is_resized_changes_the_memory_limit_and_its_defaults() {
    require(Need::Mounts);
    let mut cluster = Cluster::unstarted(2);
    let group = cluster.directory().to_owned();
    let resize = |mebibytes: u64| {
        fs::write(group.join("next"), (mebibytes << 20).to_string()).unwrap();
        fs::rename(group.join("next"), group.join("memory.max")).unwrap();
    };
    resize(512);
    fs::write(group.join("cgroup"), "0::/").unwrap();
    let mount = format!("1 1 0:1 / {} rw - cgroup2 none rw", group.display());
    fs::write(group.join("mountinfo"), mount).unwrap();

    let script =
        r#"for f in cgroup mountinfo; do mount --bind "$0/$f" /proc/$$/$f; done; exec "$@""#;
    let mut confined = Command::new("unshare");
    confined.args(["--mount", "sh", "-ec", script]).arg(&group);
    cluster.spawn(1);
    cluster.restart_as(2, programs::wrap(confined, cluster.command(2).arg("--never-lead")));
    cluster.wait_for_features();

    let mut client = cluster.client();
    (0..10).for_each(|step| put_long_keys(&mut client, step).unwrap());
    let wait_for_budget = |mebibytes: u64| {
        let sample = format!("\nkv_request_memory_limit_bytes {}\n", mebibytes << 20);
        wait_until(&sample, || get(&cluster.client_address(2), "/metrics").1.contains(&sample));
    };
    wait_for_budget(64);

    resize(4);
    wait_for_budget(32);
    let error = wait_for("the alarm", || client.put(b"key", b"").err());
    assert!(error.to_string().contains("NOSPACE"), "{error}");
    assert!(remedy(&cluster, "memory").is_some());

    resize(1024);
    wait_for_budget(128);
    wait_for_ok("writes to resume", || client.put(b"key", b""));
    assert_eq!(remedy(&cluster, "memory"), None);
}
