//! A node without a complete state shows it to no client.

use std::fs;

use etcd_messages::{
    DefragmentRequest, DefragmentResponse, RangeRequest, RangeResponse, WatchCreateRequest,
    WatchRequest, WatchRequestRequestUnion, WatchResponse,
};
use kv_proto::admin::ReportTopic;
use kv_proto::log_feed::LogCall;
use kv_proto::{
    AdminCall, BackupRequest, Consistency, Range, Rpc, RpcReply, Watch, WatchEnd, WatchReply,
};
use kv_testkit::grpc::Client;
use kv_testkit::http::get;
use kv_testkit::native::RawClient;
use kv_testkit::{Cluster, wait_for};

use crate::lifecycle::fixtures::bootstrap_only;

/// Returns the number of keys that a stale read finds, unless it fails.
fn stale_count(address: &str) -> Option<u64> {
    let mut range = Range::prefix(b"");
    range.options.consistency = Consistency::Stale;
    range.options.count_only = true;
    match RawClient::call(address, Rpc::Range(range)) {
        Ok((_, RpcReply::Range(range))) => Some(range.count),
        Err(error) if error.is_temporary() => None,
        other => panic!("{other:?}"),
    }
}

fn expect_no_native_watch(address: &str) {
    match RawClient::call(address, Rpc::Watch(Watch::prefix(b""))) {
        Ok((_, RpcReply::Watch(WatchReply::Ended(WatchEnd::Failed(error))))) => {
            assert!(error.is_temporary(), "{error}");
        }
        other => panic!("{other:?}"),
    }
}

fn expect_nothing_for_etcd(address: &str) {
    let mut client = Client::connect(address).unwrap();
    let mut read = client.open("/etcdserverpb.KV/Range", &[("grpc-timeout", "200m")]).unwrap();
    read.send(&RangeRequest { key: "key".into(), serializable: true, ..RangeRequest::default() });
    read.finish();
    assert_eq!(read.receive::<RangeResponse>().unwrap_err().code, 4);
    drop(read);

    let mut watch = client.open("/etcdserverpb.Watch/Watch", &[]).unwrap();
    let create = WatchCreateRequest { key: "key".into(), ..WatchCreateRequest::default() };
    let request_union = Some(WatchRequestRequestUnion::CreateRequest(create));
    watch.send(&WatchRequest { request_union });
    assert_eq!(watch.receive::<WatchResponse>().unwrap_err().code, 14);
}

#[test]
fn a_node_that_has_never_caught_up_serves_only_questions_about_itself() {
    // By default, etcd's clients would be turned away before they could ask for the state.
    let mut cluster = Cluster::unstarted(3).with_flags(&["--wait-for-leader=0"]);
    bootstrap_only(&mut cluster, &[1]);
    let address = cluster.client_address(1);

    assert_eq!(stale_count(&address), None);
    let backup = BackupRequest { piece: 0, consistency: Consistency::Stale };
    assert!(RawClient::call(&address, Rpc::Backup(backup)).is_err());

    // A state from before `auth enable` would permit these to anyone.
    let mut log = LogCall::default();
    log.consistency = Consistency::Stale;
    let top = AdminCall::Report(ReportTopic::Activity { seconds: 60 });
    for call in [Rpc::Log(Box::new(log)), Rpc::Admin(top)] {
        assert!(RawClient::call(&address, call).is_err());
    }
    assert!(RawClient::call(&address, Rpc::Admin(AdminCall::Report(ReportTopic::Node))).is_ok());

    std::thread::scope(|scope| {
        scope.spawn(|| expect_no_native_watch(&address));
        scope.spawn(|| {
            let mut client = Client::connect(&address).unwrap();
            let mut call = client.open("/etcdserverpb.Maintenance/Defragment", &[]).unwrap();
            call.send(&DefragmentRequest::default());
            call.finish();
            assert_eq!(call.receive::<DefragmentResponse>().unwrap_err().code, 14);
        });
        expect_nothing_for_etcd(&address);
    });

    for (path, status) in [
        ("/readyz/serializable_read", 503),
        ("/health?serializable=true", 503),
        ("/livez", 200),
        ("/metrics", 200),
    ] {
        assert_eq!(get(&address, path).0, status, "{path}");
    }
    cluster.client().status(&address).unwrap();
    cluster.client().membership().unwrap();

    cluster.start_together(&[2, 3]);
    wait_for("readiness", || (get(&address, "/readyz").0 == 200).then_some(()));
    let watch = RawClient::call(&address, Rpc::Watch(Watch::prefix(b"")));
    assert!(matches!(watch, Ok((_, RpcReply::Watch(WatchReply::Created)))), "{watch:?}");
}

#[test]
fn only_a_node_that_has_caught_up_once_serves_stale_reads_without_a_quorum() {
    const KEYS: u64 = 20;
    let mut cluster = Cluster::start(3);
    let mut client = cluster.client();
    for key in 0..KEYS {
        client.put(&key.to_be_bytes(), b"value").unwrap();
    }

    cluster.stop(3);
    fs::remove_dir_all(cluster.data_dir(3)).unwrap();
    cluster.restart_with(3, &["--rejoin"]);
    let address = cluster.client_address(3);
    assert_eq!(wait_for("the first stale read", || stale_count(&address)), KEYS);

    let marker = cluster.data_dir(3).join("incomplete");
    wait_for("the complete state", || (!marker.exists()).then_some(()));
    cluster.stop(3);
    cluster.kill_all();

    cluster.restart(3);
    assert_eq!(wait_for("a stale read without a quorum", || stale_count(&address)), KEYS);
    cluster.stop(3);

    // The marker imitates a restart before the node had its complete state.
    fs::write(marker, "").unwrap();
    cluster.restart(3);
    assert_eq!(stale_count(&address), None);
}
