//! The alarm that a full store raises.

use kv_proto::admin::Alarm;
use kv_proto::{Compact, RpcError};
use kv_testkit::{Cluster, wait_for_ok};

#[test]
fn with_native_flags_the_alarm_of_the_quota_clears_itself() {
    let cluster = Cluster::in_process_with(1, &["--quota", "100KiB"]);
    let kv = cluster.kv();

    let error = (0..1000).find_map(|_| kv.put("k", [0; 4096]).err()).expect("a rejection");
    assert_eq!(error.rpc_error(), Some(RpcError::Alarm(Alarm::NoSpace)));

    kv.compact(Compact::Keep(0)).unwrap();
    wait_for_ok("the alarm to clear", || kv.put("k", "v"));
}
