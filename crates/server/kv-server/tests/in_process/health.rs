//! What a node reports about its health.

use etcd_messages::{AlarmAction, AlarmRequest, AlarmResponse, AlarmType};
use kv_proto::admin::{Alarm, Health};
use kv_proto::levels::FEATURE_LEVEL;
use kv_testkit::grpc::Client;
use kv_testkit::{Cluster, wait_for};

fn health(cluster: &Cluster, id: usize) -> Health {
    cluster.client().health(&cluster.client_address(id)).unwrap().reply
}

fn raise_alarm(cluster: &Cluster, id: usize) {
    let action = AlarmAction::Activate as i32;
    let alarm = AlarmType::Nospace as i32;
    let request = AlarmRequest { action, alarm, member_id: id as u64 };
    let mut client = Client::connect(&cluster.client_address(id)).unwrap();
    client.call::<AlarmResponse>("/etcdserverpb.Maintenance/Alarm", &request).unwrap();
}

#[test]
fn a_node_reports_feature_levels_and_alarms() {
    let mut cluster = Cluster::unstarted_in_process(3);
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
