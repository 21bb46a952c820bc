//! The web console's files and calls. Its pages are tested in a browser, in `kv-console`.

use std::thread;
use std::time::Duration;

use kv_proto::{Put, Transaction};
use serde_json::{Value, json};

use crate::http::ask;
use crate::node::{Cluster, send_signal, wait_for};
use crate::snapshots::{MANY, SHORT_LOG, is_log_cut, is_receiving, put_many, wait_until_equal};
use crate::users::{PASSWORD, secured};

/// Returns the status, the head and the body of a response.
fn request(address: &str, line: &str, headers: &str, body: &str) -> (u16, String, String) {
    let length = format!("Content-Length: {}\r\nConnection: close", body.len());
    let response = ask(address, &format!("{line} HTTP/1.1\r\n{headers}\r\n{length}\r\n\r\n{body}"));
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), head.to_owned(), body.to_owned())
}

pub(crate) fn call(address: &str, token: Option<&str>, name: &str, body: &Value) -> (u16, Value) {
    let token = token.map(|it| format!("\r\nAuthorization: {it}")).unwrap_or_default();
    let headers = format!("Host: {address}\r\nContent-Type: application/json{token}");
    let line = format!("POST /console/api/{name}");
    let (status, _, body) = request(address, &line, &headers, &body.to_string());
    (status, body.parse().unwrap())
}

#[test]
fn only_the_nodes_own_page_reaches_the_console() {
    let cluster = Cluster::start_with(1, &["--allow-origin", "https://proxy.example"]);
    let address = cluster.client_address(1);
    let own = format!("Host: {address}");
    let (status, head, page) = request(&address, "GET /", &own, "");
    assert!(status == 200 && page.contains("console/main.js"), "{page}");
    assert!(head.contains("content-security-policy: default-src 'none'; script-src 'self';"));

    let (session, json) = ("POST /console/api/session", "Content-Type: application/json");
    for (line, headers, expected) in [
        ("GET /console/main.js", own.clone(), 200),
        ("GET /", "Host: proxy.example".into(), 200),
        ("GET /", "Host: rebound.example".into(), 403),
        ("GET /console/../Cargo.toml", own.clone(), 404),
        ("GET /console/api/session", own.clone(), 405),
        (session, format!("{own}\r\n{json}\r\nOrigin: http://{address}"), 200),
        (session, format!("{own}\r\n{json}\r\nOrigin: http://other.example"), 403),
        (session, format!("Host: rebound.example\r\n{json}"), 403),
        (session, format!("{own}\r\nContent-Type: text/plain"), 415),
    ] {
        assert_eq!(request(&address, line, &headers, "").0, expected, "{line} {headers}");
    }
    assert_eq!(call(&address, None, "demo", &json!({ "command": "stop 1" })).0, 404);
    // A missing value must not be taken for a deletion.
    assert_eq!(call(&address, None, "save", &json!({ "key": "YQ==", "expected": "0" })).0, 400);
}

#[test]
fn every_call_has_the_rights_of_its_user_also_at_a_follower() {
    let (cluster, mut root) = secured(3);
    let leader = root.put(b"bob/key", b"secret").unwrap().header.node_id;
    let address = cluster.client_address(if leader == 1 { 2 } else { 1 });
    let log_in = |user| {
        let login = json!({ "user": user, "password": PASSWORD });
        wait_for("a login", || {
            Some(call(&address, None, "login", &login).1["token"].as_str()?.to_owned())
        })
    };
    let (ann, root_token) = (log_in("ann"), log_in("root"));
    // "bob/key"
    let key = "Ym9iL2tleQ==";
    let is_there = || call(&address, Some(&root_token), "get", &json!({ "key": key })).1;
    wait_for("the key", || is_there()["pair"].is_object().then_some(()));

    let request = json!({
        "key": key, "prefix": "", "text": "", "value": "", "expected": "0", "revision": "1",
        "to": leader.to_string(), "id": "1",
    });
    let open = ["session", "children", "usage", "search", "cluster", "doctor", "settings", "users"];
    let denied = ["get", "history", "preview", "save", "restore", "slow", "audit", "lead", "steps"];
    for name in open.into_iter().chain(["leases", "locks", "trends"]).chain(denied) {
        let request = if name == "steps" { &json!({ "after": {} }) } else { &request };
        for token in [None, Some("forged")] {
            assert_eq!(call(&address, token, name, request).0, 401, "{name}");
        }
        let (status, response) = call(&address, Some(&ann), name, request);
        assert_eq!(status, if denied.contains(&name) { 403 } else { 200 }, "{name}: {response}");
        assert!(!response.to_string().contains("Ym9iL"), "{name}: {response}");
    }

    // "ann/key"
    let save = json!({ "key": "YW5uL2tleQ==", "value": "dg==", "expected": "0" });
    assert_eq!(call(&address, Some(&ann), "save", &save).0, 200);
    assert_eq!(call(&address, Some(&ann), "save", &save).0, 409);
    let rows = |token| call(&address, Some(token), "children", &request).1["rows"].clone();
    assert_eq!(rows(&ann), json!([{ "key": "YW5uLw==", "keys": 1, "bytes": 8 }]));
    assert_eq!(rows(&root_token)[1]["key"], "Ym9iLw==");

    wait_for("the metrics of all members", || {
        let (_, response) = call(&address, Some(&ann), "cluster", &request);
        let has_metrics = |at| response["members"][at]["status"]["usedBytes"].is_number();
        ((0..3).all(has_metrics) && response["content"]["keys"] == 2).then_some(())
    });
}

#[test]
fn sizes_and_searches_continue_across_slices() {
    const KEYS: u64 = 9_000;
    let cluster = Cluster::start(1);
    cluster.wait_for_features();
    let (mut client, address) = (cluster.client(), cluster.client_address(1));
    let keys: Vec<_> = (0..KEYS).map(|number| format!("k/{number:04}")).collect();
    for keys in keys.chunks(125) {
        let puts: Vec<_> = keys.iter().map(|it| Put::new(it.as_bytes(), b"v").into()).collect();
        client.transaction(&Transaction::new([], puts)).unwrap();
    }
    let send = |name, request| call(&address, None, name, &request).1;
    // The first page does not wait for the sum.
    let rows = json!([{ "key": "ay8=", "keys": KEYS, "bytes": null }]);
    assert_eq!(send("children", json!({ "prefix": "" }))["rows"], rows);
    assert_eq!(send("usage", json!({ "prefix": "ay8=" }))["bytes"], 7 * KEYS);

    let (mut found, mut from) = (0, Value::Null);
    while found == 0 || !from.is_null() {
        // "99"
        let page = send("search", json!({ "text": "OTk=", "from": from }));
        (found, from) = (found + page["rows"].as_array().unwrap().len(), page["next"].clone());
    }
    assert_eq!(found, keys.iter().filter(|key| key.contains("99")).count());
}

#[test]
fn slow_requests_are_listed_by_the_node_that_served_them() {
    let mut cluster = Cluster::start(3);
    let (leader, mut client) = (cluster.leader(), cluster.client());
    client.put(b"key", b"value").unwrap();
    let (address, follower) = (cluster.client_address(leader), leader % 3 + 1);
    cluster.kill(follower);
    let (_, response) = call(&address, None, "slow", &json!({}));
    assert_eq!(response[follower.to_string()], Value::Null);

    // A write waits for the only other node, which is paused for longer than the threshold.
    let other = cluster.pid(follower % 3 + 1);
    let threshold = response[leader.to_string()]["thresholdMillis"].as_f64().unwrap();
    wait_for("a slow put", || {
        send_signal(other, "-STOP");
        thread::scope(|scope| {
            scope.spawn(|| drop(client.put(b"key", b"late")));
            thread::sleep(Duration::from_secs_f64(1.3 * threshold / 1e3));
            send_signal(other, "-CONT");
        });
        let (_, response) = call(&address, None, "slow", &json!({}));
        let mut all =
            response.as_object()?.values().filter_map(|it| it["requests"].as_array()).flatten();
        all.any(|it| it["operation"] == "put" && it["millis"].as_f64() >= Some(threshold))
            .then_some(())
    });
}

#[test]
fn a_node_that_is_catching_up_plans_no_put_back() {
    let mut cluster =
        Cluster::start_with(3, &[&SHORT_LOG[..], &["--snapshot-rate", "16KiB"]].concat());
    let to = cluster.client().put(b"app/a", b"good").unwrap().header.revision.to_string();
    wait_until_equal(&cluster, 3);
    let behind = cluster.leader() % 3 + 1;
    cluster.stop(behind);
    cluster.client().put(b"app/a", b"bad").unwrap();
    put_many(&cluster, 0, MANY);
    wait_for("the log to be cut", || is_log_cut(&cluster, cluster.leader()).then_some(()));
    cluster.restart(behind);
    wait_for("the snapshot", || is_receiving(&cluster, behind).then_some(()));
    let request = json!({ "prefix": "YXBwLw==", "to": to });
    let (status, plan) = call(&cluster.client_address(behind), None, "plan", &request);
    assert_ne!(status, 200, "{plan}");
}
