//! The limit of the streams of one connection.

use etcd_messages::{LeaseKeepAliveRequest, LeaseKeepAliveResponse, RangeResponse};
use kv_proto::Setting;
use kv_testkit::etcd::{RANGE, Served, connect, range};

#[test]
fn a_stream_beyond_the_limit_gets_a_status_that_names_the_setting() {
    let served = Served::in_process(1);
    served.cluster.set(Setting::MaxStreams, 2);
    let mut client = connect(&served.cluster, 1);
    let mut streams = client.open_many("/etcdserverpb.Lease/LeaseKeepAlive", 3).unwrap();
    let answers = streams.iter_mut().map(|stream| {
        stream.send(&LeaseKeepAliveRequest { id: 7 });
        stream.receive::<LeaseKeepAliveResponse>()
    });
    let [Ok(Some(_)), Ok(Some(_)), Err(refused)] = &*answers.collect::<Vec<_>>() else {
        panic!("only the third stream is beyond the limit");
    };
    assert_eq!(refused.code, 8, "{refused}");
    assert!(refused.message.contains("limit of 2:"), "{refused}");
    assert!(refused.message.contains("max-streams"), "{refused}");
    // The end of a stream makes room for another one.
    streams[0].finish();
    assert_eq!(streams[0].receive::<LeaseKeepAliveResponse>(), Ok(None));
    drop(streams);
    client.call::<RangeResponse>(RANGE, &range("key", "")).unwrap();
}
