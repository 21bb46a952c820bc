//! How `kv-cli` and the console report an unhealthy cluster.

use std::fs;

use etcd_messages::{AlarmAction, AlarmRequest, AlarmResponse, AlarmType};
use kv_proto::{Import, Revision};
use kv_testkit::grpc::Client;
use kv_testkit::http::{console_call, get};
use kv_testkit::{Cluster, faketime, programs, run, wait_until};

fn raise_alarm(cluster: &Cluster, id: usize) {
    let action = AlarmAction::Activate as i32;
    let alarm = AlarmType::Nospace as i32;
    let mut client = Client::connect(&cluster.client_address(id)).unwrap();
    let member_id = kv_testkit::etcd::member_id(&mut client, id as u64);
    let request = AlarmRequest { action, alarm, member_id };
    client.call::<AlarmResponse>("/etcdserverpb.Maintenance/Alarm", &request).unwrap();
}

#[test]
fn status_doctor_and_console_fail_if_writes_are_rejected_or_may_reach_another_cluster() {
    let cluster = Cluster::start(1);
    let other = Cluster::start(1);
    let own = [cluster.client_address(1)];

    let expect_in_console = |problem: &str| {
        let (_, page) = console_call(&own[0], None, "cluster", &serde_json::json!({}));
        let is_named = page["findings"].to_string().contains(problem);
        assert!(page["state"] == "rejects_writes" && is_named, "{page}");
    };
    let expect = |endpoints: &[String], problem: &str| {
        for name in ["status", "doctor"] {
            let (code, out, _) = run(programs::cli(endpoints).arg(name));
            assert!(code == Some(3) && out.contains(problem), "{name}: {code:?}\n{out}");
        }
    };

    assert_eq!(run(programs::cli(&own).arg("status")).0, Some(0));
    expect(&[cluster.client_address(1), other.client_address(1)], "different clusters");

    let mut import = Import::default();
    import.revision = Revision::new(5);
    cluster.client().import(&import).unwrap();
    expect(&own, "an import is in progress");
    expect_in_console("an import is in progress");
    assert_eq!(get(&own[0], "/readyz").0, 200, "the import must still reach the node");

    raise_alarm(&cluster, 1);
    expect(&own, "the alarm NOSPACE");
    expect_in_console("the alarm NOSPACE");
}

#[test]
fn the_doctor_reports_a_member_without_the_safety_options_of_the_others() {
    let mut cluster = Cluster::start(3);
    let doctor = |cluster: &Cluster| {
        let json = run(programs::cli(&cluster.endpoints()).args(["-o", "json", "doctor"])).1;
        serde_json::from_str::<serde_json::Value>(&json).unwrap_or_default()
    };
    let warned = |cluster: &Cluster| {
        let report = doctor(cluster);
        let warnings = report["warnings"].as_array().into_iter().flatten();
        let of_rejoins = warnings.filter(|it| it["problem"].to_string().contains("auto-rejoin"));
        of_rejoins.filter_map(|it| it["node"].as_u64()).collect::<Vec<_>>()
    };

    wait_until("the report", || doctor(&cluster)["health"] == "available");
    assert_eq!(warned(&cluster), Vec::<u64>::new());

    cluster.kill(1);
    cluster.restart_with(1, &["--auto-rejoin"]);
    wait_until("the warning", || warned(&cluster) == [1]);
}

#[test]
fn the_doctor_forgets_a_clock_that_was_corrected() {
    let mut cluster = Cluster::unstarted(1).with_flags(&["--client-threads", "1"]);
    let clock = cluster.directory().join("clock");
    let set_clock = |offset: &str| {
        fs::write(clock.with_extension("new"), offset).unwrap();
        fs::rename(clock.with_extension("new"), &clock).unwrap();
    };
    set_clock("+2h");

    let mut command = cluster.command(1);
    command.env("LD_PRELOAD", faketime()).env("FAKETIME_TIMESTAMP_FILE", &clock);
    command.env("FAKETIME_NO_CACHE", "1").env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    cluster.restart_as(1, command);
    let doctor = || run(programs::cli(&cluster.endpoints()).arg("doctor")).1;
    wait_until("the finding", || doctor().contains("ahead of this machine's"));

    set_clock("+0");
    let printed = doctor();
    assert!(printed.contains("only one node") && !printed.contains("clock"), "{printed}");
}
