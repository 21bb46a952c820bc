//! The web console's files and calls. Its pages are tested in a browser, in `kv-console`.

use kv_proto::{Put, Transaction};
use kv_testkit::http::{console_call, request};
use kv_testkit::users::{PASSWORD, enable_auth};
use kv_testkit::{Cluster, wait_for, wait_until};
use serde_json::{Value, json};

#[test]
fn only_the_nodes_own_page_reaches_the_console() {
    let cluster = Cluster::in_process_with(1, &["--allow-origin", "https://proxy.example"]);
    let address = cluster.client_address(1);
    let own = format!("Host: {address}");
    let (status, head, page) = request(&address, "GET /", &own, "");
    assert!(status == 200 && page.contains("console/main.js"), "{page}");
    assert!(head.contains("content-security-policy: default-src 'none'; script-src 'self';"));

    let session = "POST /console/api/session";
    let json = "Content-Type: application/json";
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
    assert_eq!(console_call(&address, None, "demo", &json!({ "command": "stop 1" })).0, 404);
    // A missing value must not be taken for a deletion.
    assert_eq!(
        console_call(&address, None, "save", &json!({ "key": "YQ==", "expected": "0" })).0,
        400
    );
}

#[test]
fn every_call_has_the_rights_of_its_user_also_at_a_follower() {
    let cluster = Cluster::in_process(3);
    let mut root = enable_auth(&cluster);
    let leader = root.put(b"bob/key", b"secret").unwrap().header.node_id;
    let address = cluster.client_address(if leader == 1 { 2 } else { 1 });
    let log_in = |user| {
        let login = json!({ "user": user, "password": PASSWORD });
        let (status, response) = console_call(&address, None, "login", &login);
        assert_eq!(status, 200, "{response}");
        response["token"].as_str().unwrap().to_owned()
    };
    let ann = log_in("ann");
    let root_token = log_in("root");
    // "bob/key"
    let key = "Ym9iL2tleQ==";
    let is_there = || console_call(&address, Some(&root_token), "get", &json!({ "key": key })).1;
    wait_until("the key", || is_there()["pair"].is_object());

    let request = json!({
        "key": key, "prefix": "", "text": "", "value": "", "expected": "0", "revision": "1",
        "to": leader.to_string(), "id": "1",
    });
    let open = ["session", "children", "usage", "search", "cluster", "doctor", "settings", "users"];
    let denied = ["get", "history", "preview", "save", "restore", "slow", "audit", "lead", "steps"];
    for name in open.into_iter().chain(["leases", "locks", "quotas", "trends"]).chain(denied) {
        let request = if name == "steps" { &json!({ "after": {} }) } else { &request };
        for token in [None, Some("forged")] {
            assert_eq!(console_call(&address, token, name, request).0, 401, "{name}");
        }
        let (status, response) = console_call(&address, Some(&ann), name, request);
        assert_eq!(status, if denied.contains(&name) { 403 } else { 200 }, "{name}: {response}");
        assert!(!response.to_string().contains("Ym9iL"), "{name}: {response}");
    }

    // "bob/"
    let folder = json!({ "prefix": "Ym9iLw==", "seen": "1" });
    for (name, status) in [("folder", 200), ("pairs", 403), ("delete-folder", 403)] {
        assert_eq!(console_call(&address, None, name, &folder).0, 401, "{name}");
        assert_eq!(console_call(&address, Some(&ann), name, &folder).0, status, "{name}");
    }

    // "ann/key"
    let save = json!({ "key": "YW5uL2tleQ==", "value": "dg==", "expected": "0" });
    assert_eq!(console_call(&address, Some(&ann), "save", &save).0, 200);
    assert_eq!(console_call(&address, Some(&ann), "save", &save).0, 409);
    let rows = |token| console_call(&address, Some(token), "children", &request).1["rows"].clone();
    assert_eq!(rows(&ann), json!([{ "key": "YW5uLw==", "keys": 1, "bytes": 8 }]));
    assert_eq!(rows(&root_token)[1]["key"], "Ym9iLw==");

    wait_for("the metrics of all members", || {
        let (_, response) = console_call(&address, Some(&ann), "cluster", &request);
        let has_metrics = |at| response["members"][at]["status"]["usedBytes"].is_number();
        ((0..3).all(has_metrics) && response["content"]["keys"] == 2).then_some(())
    });
}

#[test]
fn sizes_and_searches_continue_across_slices() {
    const KEYS: u64 = 9_000;
    let cluster = Cluster::in_process(1);
    let mut client = cluster.client();
    let address = cluster.client_address(1);
    let keys: Vec<_> = (0..KEYS).map(|number| format!("k/{number:04}")).collect();
    for keys in keys.chunks(125) {
        let puts: Vec<_> = keys.iter().map(|it| Put::new(it.as_bytes(), b"v").into()).collect();
        _ = client.transaction(&Transaction::new([], puts)).unwrap();
    }
    let send = |name, request| console_call(&address, None, name, &request).1;
    // The first page does not wait for the sum.
    let rows = json!([{ "key": "ay8=", "keys": KEYS, "bytes": null }]);
    assert_eq!(send("children", json!({ "prefix": "" }))["rows"], rows);
    assert_eq!(send("usage", json!({ "prefix": "ay8=" }))["bytes"], 7 * KEYS);

    let mut found = 0;
    let mut from = Value::Null;
    while found == 0 || !from.is_null() {
        // "99"
        let page = send("search", json!({ "text": "OTk=", "from": from }));
        found += page["rows"].as_array().unwrap().len();
        from = page["next"].clone();
    }
    assert_eq!(found, keys.iter().filter(|key| key.contains("99")).count());
}
