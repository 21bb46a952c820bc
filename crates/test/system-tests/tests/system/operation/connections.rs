//! The connection limit, and the reserve for operators and probes beyond it.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use etcd_messages::PutResponse;
use kv_proto::{Rpc, RpcError, RpcRequest, RpcResponse, Watch};
use kv_testkit::etcd::{PUT, put};
use kv_testkit::http::{begin_post, get, post};
use kv_testkit::native::RawClient;
use kv_testkit::{Cluster, TIMEOUT, grpc, programs, run, wait_for, wait_until};

const LIMIT: &str = "kv_client_connections_limit";

fn start_with_open_files(limit: u32, flags: &[&str]) -> Cluster {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("ulimit -n {limit}; exec \"$0\" \"$@\"")]);

    let mut cluster = Cluster::unstarted(1).with_flags(flags);
    cluster.restart_as(1, programs::wrap(shell, &cluster.command(1)));
    cluster.wait_for_features();
    cluster
}

/// Requests a page, and returns whether the node has served it.
fn is_served(mut stream: &TcpStream, path: &str) -> bool {
    // One read takes the whole response, which has no body.
    let request = format!("HEAD {path} HTTP/1.1\r\nHost: localhost\r\n\r\n");
    let mut response = [0; 1024];
    stream.write_all(request.as_bytes()).and_then(|()| stream.read(&mut response)).is_ok()
        && response.starts_with(b"HTTP/1.1 200")
}

fn connect(address: &str, path: &str) -> Option<TcpStream> {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    is_served(&stream, path).then_some(stream)
}

#[test]
fn operators_and_probes_are_served_while_applications_hold_every_connection() {
    const ORDINARY: usize = 108;
    let cluster = start_with_open_files(300, &[]);
    let address = cluster.client_address(1);
    let open = || wait_for("a connection", || connect(&address, "/version"));

    // An earlier connection of the test may still have been open while the last ones arrived.
    let mut held: Vec<_> = (0..ORDINARY).map(|_| open()).collect();
    wait_until("the doctor's finding", || {
        // These take the places that such earlier connections have left.
        held.push(open());
        let printed = run(programs::cli(&cluster.endpoints()).arg("doctor")).1;
        printed.contains(&format!("{ORDINARY} of at most {ORDINARY} connections"))
            && printed.contains("--max-connections")
    });

    wait_until("a probe", || connect(&address, "/health").is_some());
    wait_until("a call of etcd's API", || {
        let call = |mut it: grpc::Client| it.call::<PutResponse>(PUT, &put("key", "")).is_ok();
        grpc::Client::connect(&address).is_ok_and(call)
    });
    assert!(held[..ORDINARY - 8].iter().all(|stream| is_served(stream, "/version")));
}

/// Returns a connection of HTTP/2 without a call, unless the node refuses it.
fn connect_idle(address: &str) -> Option<TcpStream> {
    const SETTINGS: u8 = 4;
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();

    // The preface, empty settings, and the acknowledgement of the server's.
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").ok()?;
    let mut header = [0; 9];
    stream.read_exact(&mut header).ok().filter(|()| header[..2] == [0, 0])?;
    stream.write_all(b"\0\0\0\x04\x01\0\0\0\0").ok()?;
    (header[3] == SETTINGS).then_some(stream)
}

#[test]
fn the_reserve_gives_up_idle_connections_and_completes_calls_in_progress() {
    const ORDINARY: usize = 16;
    let cluster = start_with_open_files(300, &["--max-connections=16"]);
    let address = cluster.client_address(1);
    let open = || wait_for("a connection", || connect_idle(&address));
    let _held: Vec<_> = (0..ORDINARY).map(|_| open()).collect();

    let mut client = grpc::Client::connect(&address).unwrap();
    let mut call = client.open(PUT, &[]).unwrap();
    assert!(call.receive_within::<PutResponse>(Duration::from_millis(50)).is_none());

    // The reserve is bounded, and nothing but time makes its last connection leave.
    let mut idle: Vec<_> = (0..1000).map_while(|_| connect_idle(&address)).collect();
    assert!(idle.len() < 1000);
    idle.pop().unwrap().read_to_end(&mut Vec::new()).expect("the node closes it");
    let _newcomer = open();

    call.send(&put("key", ""));
    call.finish();
    assert!(call.receive::<PutResponse>().unwrap().is_some());
}

#[test]
fn the_reserve_refuses_the_streams_with_which_an_application_would_stay() {
    const UNAVAILABLE: u16 = 14;
    let cluster = start_with_open_files(300, &["--max-connections=16"]);
    let address = cluster.client_address(1);
    let mut held: Vec<_> =
        (0..16).map(|_| wait_for("a connection", || connect_idle(&address))).collect();

    for method in ["/etcdserverpb.Watch/Watch", "/etcdserverpb.Lease/LeaseKeepAlive"] {
        wait_until("the refusal", || {
            // This takes a place that an earlier connection of the test may have left.
            held.extend(connect_idle(&address));
            let Ok(mut client) = grpc::Client::connect(&address) else { return false };
            let Ok(mut stream) = client.open(method, &[]) else { return false };

            let response = stream.receive_within::<PutResponse>(Duration::from_secs(1));
            let Some(Err(failure)) = response else { return false };
            failure.code == UNAVAILABLE && failure.message.contains("connection limit")
        });
    }
}

/// Starts a node, and takes all of its ordinary connections.
fn start_at_the_limit() -> (Cluster, Vec<TcpStream>) {
    let cluster = start_with_open_files(300, &["--max-connections=16"]);
    let address = cluster.client_address(1);

    // An earlier connection may still be open. One in the reserve serves no second request.
    let mut held = Vec::new();
    wait_until("the limit", || {
        held.extend(connect(&address, "/version").filter(|it| is_served(it, "/version")));
        held.len() == 16
    });
    (cluster, held)
}

#[test]
fn the_reserve_rejects_the_endless_calls_of_json_and_serves_the_others() {
    let (cluster, _held) = start_at_the_limit();
    let address = cluster.client_address(1);
    let status = |path: &str, body: &str| {
        let mut line = [0; 12];
        begin_post(&address, path, "", body).read_exact(&mut line).unwrap();
        String::from_utf8_lossy(&line[9..]).into_owned()
    };

    let name = r#"{"name":"YQ=="}"#;
    assert_eq!(status("/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#), "503");
    assert_eq!(status("/v3/election/observe", name), "503");
    assert_eq!(status("/v3/lease/keepalive", r#"{"ID":"1"}"#), "200");

    // Only the second contender would wait, and it leaves no key behind.
    assert_eq!(status("/v3/lock/lock", name), "200");
    assert_eq!(status("/v3/lock/lock", name), "503");
    let (_, keys) = post(&address, "/v3/kv/range", r#"{"key":"YQ==","range_end":"Yg=="}"#);
    assert!(keys.contains(r#""count":"1""#), "{keys}");
}

#[test]
fn the_reserve_closes_a_native_connection_that_watches_or_is_idle() {
    let (cluster, _held) = start_at_the_limit();
    let address = cluster.client_address(1);
    let receive = |client: &mut RawClient| RpcResponse::decode(&client.receive().unwrap()).unwrap();
    let goodbye = RpcResponse::Closing { error: RpcError::ShuttingDown };

    let mut frame = Vec::new();
    RpcRequest::new(1, 30_000, Rpc::Watch(Watch::key("a"))).write(&mut frame).unwrap();
    let watch = || {
        let mut watcher = RawClient::greeted(&address);
        watcher.send(&frame);
        (receive(&mut watcher), watcher)
    };

    // A watch is served, but its connection is closed however active it is.
    let (created, mut watcher) = watch();
    assert!(matches!(created, RpcResponse::Done { .. }), "{created:?}");
    wait_until("the end of the stay", || watcher.put(2, b"b", b"") == goodbye);

    let mut served = Vec::new();
    let mut rejected = loop {
        match watch() {
            (RpcResponse::Failed { error: RpcError::Busy, .. }, watcher) => break watcher,
            (_, watcher) => served.push(watcher),
        }
    };
    assert_eq!(receive(&mut rejected), goodbye);
    rejected.assert_closed("after the watch");

    let mut idle = RawClient::greeted(&address);
    assert!(matches!(idle.put(1, b"a", b""), RpcResponse::Done { .. }));
    assert_eq!(receive(&mut idle), goodbye);
    idle.assert_closed("after the pause");
}

#[test]
fn the_option_sets_the_limit_as_far_as_the_descriptors_allow() {
    for (option, limit) in [("--max-connections=20", 20), ("--max-connections=5000", 108)] {
        let cluster = start_with_open_files(300, &[option]);

        let page = get(&cluster.client_address(1), "/metrics").1;
        assert!(page.contains(&format!("\n{LIMIT} {limit}\n")), "{option}");
        assert_eq!(cluster.log(1).contains("allows only 108"), limit == 108, "{option}");
    }
}
