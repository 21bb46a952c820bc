//! Calls that last until their client's deadline.

use etcd_messages::WatchResponse;
use kv_testkit::Cluster;
use kv_testkit::grpc::Client;
use kv_testkit::http::metrics;

/// etcd's alerts page if `DeadlineExceeded` is the result of 5% of a method's calls.
#[test]
fn a_watch_that_reaches_its_deadline_counts_as_cancelled() {
    let cluster = Cluster::start(1);
    let address = cluster.client_address(1);

    let mut client = Client::connect(&address).unwrap();
    let mut watch = client.open("/etcdserverpb.Watch/Watch", &[("grpc-timeout", "50m")]).unwrap();
    assert_eq!(watch.receive::<WatchResponse>().unwrap_err().message, "context deadline exceeded");

    let page = metrics(&address);
    let labels = r#"grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream""#;
    let is_counted_as = |code| {
        page.value(&format!("grpc_server_handled_total{{grpc_code=\"{code}\",{labels}}}")) > 0.0
    };
    assert!(is_counted_as("Canceled"));
    assert!(!is_counted_as("DeadlineExceeded"));
}
