//! Each limit of a request, at its bound and beyond.

use std::sync::LazyLock;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use kv_proto::{Compare, Delete, Operation, Put, Setting, Transaction};
use kv_testkit::etcd::connect;
use kv_testkit::{Cluster, users};

use super::protocols::{Protocol, TXN, call_grpc, call_json};
use super::{MIB, capped_node, peak_mib};

static FILLER: LazyLock<Vec<u8>> = LazyLock::new(|| vec![b'x'; 13 * MIB]);

/// Builds a request in which the limited quantity has this size.
type Build = fn(usize) -> Transaction<'static>;

/// A request, its protocols, the largest size that succeeds, a size that fails, and what the
/// rejection must name.
type Limit<'a> = (Build, &'a [Protocol], usize, usize, &'a [&'a str]);

fn key(bytes: usize) -> Transaction<'static> {
    Transaction::new([], [Put::new(&FILLER[..bytes], b"").into()])
}

fn range_end(bytes: usize) -> Transaction<'static> {
    Transaction::new([], [Delete { key: b"x", range_end: &FILLER[..bytes], prev: false }.into()])
}

fn value(bytes: usize) -> Transaction<'static> {
    Transaction::new([], [Put::new(b"key", &FILLER[..bytes]).into()])
}

fn two_values(bytes: usize) -> Transaction<'static> {
    Transaction::new([], [b"a", b"b"].map(|key| Put::new(key, &FILLER[..bytes / 2]).into()))
}

fn deletes(count: usize) -> Vec<Operation<'static>> {
    vec![Delete::key(b"none").into(); count]
}

fn operations(count: usize) -> Transaction<'static> {
    Transaction::new([], deletes(count))
}

fn comparisons(count: usize) -> Transaction<'static> {
    Transaction::new(vec![Compare::missing(b"none"); count], deletes(1))
}

fn all_lists(count: usize) -> Transaction<'static> {
    Transaction::new(vec![Compare::missing(b"none"); count], deletes(count)).or_else(deletes(count))
}

fn depth(levels: usize) -> Transaction<'static> {
    (1..levels).fold(Transaction::default(), |inner, _| Transaction::new([], [inner.into()]))
}

fn steps(count: usize) -> Transaction<'static> {
    Transaction::new([], vec![operations(63).into(); count / 64]).or_else(deletes(count % 64))
}

#[track_caller]
fn assert_names(result: Result<(), String>, names: &[&str], case: &str) {
    let error = result.expect_err(case);
    assert!(names.iter().all(|name| error.contains(name)), "{case}: {error}");
}

fn try_each(cluster: &Cluster, limits: &[Limit<'_>]) {
    let address = cluster.client_address(1);
    for (row, (build, protocols, at, beyond, names)) in limits.iter().enumerate() {
        for protocol in *protocols {
            let case = format!("row {row} in {protocol:?}");
            assert_eq!(protocol.send(&address, &build(*at)), Ok(()), "{case}");
            assert_names(protocol.send(&address, &build(*beyond)), names, &case);
        }
    }
}

#[test]
fn each_default_limit_admits_its_bound_and_is_named_beyond_it() {
    // The limit of a request includes its encoding.
    const REQUEST: usize = 3 * MIB / 2;
    const FITTING: usize = REQUEST - 200;
    let _turn = crate::memory_turn();

    let cluster = capped_node(256);
    let limits: [Limit<'_>; _] = [
        (key, &Protocol::ALL, 4096, 4097, &["key", "4096"]),
        (range_end, &Protocol::ALL, 4097, 4098, &["range end", "4097"]),
        (value, &[Protocol::Native], MIB, MIB + 1, &["1048576", "max-request-bytes"]),
        (value, &Protocol::OF_ETCD, FITTING, REQUEST, &["1572864", "max-request-bytes"]),
        (two_values, &Protocol::ALL, FITTING, REQUEST, &["1572864", "max-request-bytes"]),
        (value, &Protocol::OF_ETCD, 0, 2 * MIB, &["2097152", "max-request-bytes"]),
        (value, &Protocol::ALL, 0, 13 * MIB, &["max-request-bytes"]),
        (operations, &Protocol::ALL, 128, 129, &["128", "max-txn-ops"]),
        (comparisons, &Protocol::ALL, 128, 129, &["128", "max-txn-ops"]),
        (depth, &Protocol::ALL, 129, 130, &["depth", "129"]),
        (steps, &Protocol::ALL, 4096, 4097, &["steps", "4096"]),
    ];
    try_each(&cluster, &limits);

    let save = |bytes| {
        let value = BASE64_STANDARD.encode(&FILLER[..bytes]);
        let body = format!(r#"{{"key":"bmV3","value":"{value}","expected":"0"}}"#);
        call_json(&cluster.client_address(1), "/console/api/save", None, &body)
    };
    assert_names(save(5 * MIB), &["413", "max-request-bytes"], "the console");
    assert_names(save(REQUEST), &["400", "max-request-bytes"], "the console");
    assert_eq!(save(MIB), Ok(()));

    assert!(peak_mib(&cluster) < 256, "{} MiB", peak_mib(&cluster));
}

#[test]
fn each_raised_limit_admits_its_bound_and_is_named_beyond_it() {
    let _turn = crate::memory_turn();

    let cluster = capped_node(512);
    cluster.set(Setting::MaxRequestBytes, 10 << 20);
    cluster.set(Setting::MaxTxnOps, 16_384);
    // Each of these requests exceeds the lowest budget by itself.
    cluster.set(Setting::MaxRequestMemory, 4 << 20);

    let limits: [Limit<'_>; _] = [
        (value, &Protocol::ALL, 10 * MIB, 10 * MIB + 1, &["10485760", "max-request-bytes"]),
        (operations, &Protocol::ALL, 16_384, 16_385, &["16384", "max-txn-ops"]),
        (all_lists, &Protocol::OF_ETCD, 16_384, 16_385, &["steps", "49152"]),
    ];
    try_each(&cluster, &limits);
    assert!(peak_mib(&cluster) < 512, "{} MiB", peak_mib(&cluster));
}

#[test]
fn a_million_elements_are_rejected_before_they_are_decoded() {
    const COUNT: usize = 1_000_000;
    let _turn = crate::memory_turn();

    let cluster = capped_node(256);
    let address = cluster.client_address(1);
    users::enable_auth(&cluster);
    let token = users::token(&mut connect(&cluster, 1), "root");
    let before_mib = peak_mib(&cluster);

    let list = |element: &str, count| vec![element; count].join(",");
    let json = [
        ("/v3/kv/txn", format!(r#"{{"success":[{}]}}"#, list("{}", COUNT))),
        ("/v3/cluster/member/add", format!(r#"{{"peerURLs":[{}]}}"#, list(r#""""#, COUNT))),
        ("/v3/watch", format!(r#"{{"create_request":{{"filters":[{}]}}}}"#, list("1", COUNT))),
    ];
    for (path, body) in json {
        assert_names(call_json(&address, path, None, &body), &["user name is empty"], path);
        assert_names(call_json(&address, path, Some("old"), &body), &["invalid auth token"], path);
        assert_names(call_json(&address, path, Some(&token), &body), &["49152"], path);
    }

    let empty_fields = [1 << 3 | 2, 0].repeat(COUNT);
    for method in [TXN, "/etcdserverpb.Cluster/MemberAdd"] {
        let call = |token| call_grpc(&address, method, token, &empty_fields);
        assert_names(call(None), &["user name is empty"], method);
        assert_names(call(Some(&token)), &["49152"], method);
    }

    let plan = format!(r#"{{"revision":"1","unknown":[{}]}}"#, list("[0]", COUNT / 2));
    let call = |token| call_json(&address, "/console/api/plan", token, &plan);
    assert_names(call(None), &["401"], "the console");
    assert_names(call(Some(&token)), &["413", "131072"], "the console");

    // Without a login, not even the duplicate key is noticed.
    let invalid = Transaction::new([], vec![Put::new(b"key", &FILLER[..MIB / 2]).into(); 2]);
    let error = Protocol::Native.send(&address, &invalid).unwrap_err();
    assert_eq!(error, kv_proto::auth::AuthError::NoCredentials.to_string());

    let grown_mib = peak_mib(&cluster) - before_mib;
    assert!(grown_mib < 64, "{grown_mib} MiB");
}
