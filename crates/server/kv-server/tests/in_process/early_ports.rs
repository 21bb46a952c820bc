//! The listener of a node that waits for its cluster.

use std::net::TcpStream;

use kv_client::{Client, Options};
use kv_server::testing::EarlyPorts;
use kv_testkit::free_address;
use kv_testkit::http::get;

#[test]
fn a_reason_stays_one_line_of_text_and_idle_connections_displace_no_probe() {
    let probes = free_address();
    let early_ports = EarlyPorts::open(&[probes.parse().unwrap()]).unwrap();
    assert_eq!(get(&probes, "/health"), (503, r#"{"health":"false","reason":"starting"}"#.into()));
    let _idle: Vec<_> = (0..100).map(|_| TcpStream::connect(&probes).unwrap()).collect();
    early_ports.wait_for(&format!("a\n[+]\"b\"\x1b{}", "\u{1f980}".repeat(5000)), None);
    let (_, text) = get(&probes, "/readyz/data_corruption");
    assert!(text.starts_with("[-]data_corruption failed: a [+]\"b\" \u{1f980}"), "{text}");
    let error = Client::new([&probes], Options::default()).unwrap().status(&probes).unwrap_err();
    assert!(text.contains(error.waiting_reason().unwrap()));
}
