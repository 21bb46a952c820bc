//! What a node reports about its health.

use crate::etcd::client::Client;
use kv_gateway::etcd::messages::{AlarmAction, AlarmRequest, AlarmResponse, AlarmType};
use kv_proto::admin::{Alarm, Health};
use kv_proto::{FEATURE_LEVEL, Import, Revision};

use crate::cli::{command, kv_cli};
use crate::console;
use crate::http::get;
use crate::node::{Cluster, run, wait_for};

fn health(cluster: &Cluster, id: usize) -> Health {
    cluster.client().health(&cluster.client_address(id)).unwrap().reply.unwrap()
}

fn raise_alarm(cluster: &Cluster, id: usize) {
    let (action, alarm) = (AlarmAction::Activate as i32, AlarmType::Nospace as i32);
    let request = AlarmRequest { action, alarm, member_id: id as u64 };
    let mut client = Client::connect(&cluster.client_address(id)).unwrap();
    client.call::<AlarmResponse>("/etcdserverpb.Maintenance/Alarm", &request).unwrap();
}

#[test]
fn a_node_reports_feature_levels_and_alarms() {
    let mut cluster = Cluster::unstarted(3);
    cluster.restart(1);
    let alone = health(&cluster, 1);
    assert_eq!((alone.supported_level, alone.has_complete_state), (FEATURE_LEVEL, false));
    assert_eq!(alone.member_levels, [(2, None), (3, None)].into());

    cluster.restart(2);
    cluster.restart(3);
    let levels = [(2, Some(FEATURE_LEVEL)), (3, Some(FEATURE_LEVEL))].into();
    wait_for("the feature levels", || {
        let now = health(&cluster, 1);
        let is_raised = now.feature_level == FEATURE_LEVEL && now.member_levels == levels;
        (is_raised && now.has_complete_state).then_some(())
    });
    raise_alarm(&cluster, 1);
    assert_eq!(health(&cluster, 1).alarms, [Alarm::NoSpace]);
}

#[test]
fn status_doctor_and_console_fail_if_writes_are_rejected_or_may_reach_another_cluster() {
    let Some(program) = kv_cli() else { return };
    let (cluster, other) = (Cluster::start(1), Cluster::start(1));
    cluster.wait_for_features();
    let own = [cluster.client_address(1)];
    let expect_in_console = |problem: &str| {
        let (_, page) = console::call(&own[0], None, "cluster", &serde_json::json!({}));
        let is_named = page["findings"].to_string().contains(problem);
        assert!(page["state"] == "rejects_writes" && is_named, "{page}");
    };
    let expect = |endpoints: &[String], problem: &str| {
        for name in ["status", "doctor"] {
            let (code, out, _) = run(command(&program, endpoints).arg(name));
            assert!(code == Some(3) && out.contains(problem), "{name}: {code:?}\n{out}");
        }
    };
    assert_eq!(run(command(&program, &own).arg("status")).0, Some(0));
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
