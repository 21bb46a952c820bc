//! The web console's calls while nodes are down, paused or catching up.

use std::thread;
use std::time::Duration;

use kv_testkit::faults::Tracer;
use kv_testkit::http::console_call;
use kv_testkit::{Cluster, Signal, wait_for, wait_until};
use serde_json::{Value, json};

use crate::storage::snapshots::{MANY, SHORT_LOG, is_log_compacted, is_receiving, put_many};

#[test]
fn slow_requests_are_listed_by_the_node_that_served_them() {
    // The threshold is a third of the maximum. A pause of that length must not cause an election.
    let timing = ["--election-timeout-min=3s", "--election-timeout-max=4s"];
    let mut cluster = Cluster::start_with(3, &timing);
    let leader = cluster.leader();
    let mut client = cluster.client();
    client.put(b"key", b"value").unwrap();

    let address = cluster.client_address(leader);
    let follower = leader % 3 + 1;
    cluster.kill(follower);
    let (_, response) = console_call(&address, None, "slow", &json!({}));
    assert_eq!(response[follower.to_string()], Value::Null);

    // A write waits for the only other node, which is paused for longer than the threshold.
    let other = follower % 3 + 1;
    let threshold = response[leader.to_string()]["thresholdMillis"].as_f64().unwrap();
    let last_index = || cluster.status(leader).unwrap().last_index;
    let before = last_index();
    cluster.signal(other, Signal::STOP);
    thread::scope(|scope| {
        scope.spawn(|| client.put(b"key", b"late").unwrap());
        wait_until("the write to reach the leader", || last_index() > before);
        thread::sleep(Duration::from_secs_f64(1.3 * threshold / 1e3));
        cluster.signal(other, Signal::CONT);
    });

    wait_for("a slow put", || {
        let (_, response) = console_call(&address, None, "slow", &json!({}));
        let mut all =
            response.as_object()?.values().filter_map(|it| it["requests"].as_array()).flatten();
        all.any(|it| it["operation"] == "put" && it["millis"].as_f64() >= Some(threshold))
            .then_some(())
    });
}

#[test]
fn a_slow_read_of_the_console_has_the_host_of_its_client() {
    let timing = [
        "--heartbeat-interval=20ms",
        "--election-timeout-min=200ms",
        "--election-timeout-max=300ms",
    ];
    let cluster = Cluster::start_with(1, &timing);
    cluster.kv().put("key", "value").unwrap();
    let address = cluster.client_address(1);

    let request = wait_for("a slow read", || {
        // Waking the thread that reads takes longer than the threshold.
        let tracer = Tracer::attach(cluster.pid(1), "futex:delay_enter=150000");
        console_call(&address, None, "get", &json!({ "key": "a2V5" }));
        drop(tracer);

        let (_, response) = console_call(&address, None, "slow", &json!({}));
        let requests = response["1"]["requests"].as_array()?;
        requests.iter().find(|it| it["detail"] == "1 of 1 keys, from key").cloned()
    });
    assert_eq!(request["address"], "127.0.0.1");
}

#[test]
fn a_node_that_is_catching_up_plans_no_put_back() {
    let mut cluster =
        Cluster::start_with(3, &[&SHORT_LOG[..], &["--snapshot-rate", "16KiB"]].concat());
    let to = cluster.client().put(b"app/a", b"good").unwrap().header.revision.to_string();
    cluster.wait_until_equal();

    let behind = cluster.leader() % 3 + 1;
    cluster.stop(behind);
    cluster.client().put(b"app/a", b"bad").unwrap();
    put_many(&cluster, 0, MANY);
    wait_until("the log to be cut", || is_log_compacted(&cluster, cluster.leader()));

    cluster.restart(behind);
    wait_until("the snapshot", || is_receiving(&cluster, behind));

    let request = json!({ "prefix": "YXBwLw==", "to": to });
    let (status, plan) = console_call(&cluster.client_address(behind), None, "plan", &request);
    assert_ne!(status, 200, "{plan}");
}

/// Returns values that differ only at their ends.
fn long_value(number: u8) -> Vec<u8> {
    [vec![b'x'; 1_000_000], vec![number]].concat()
}

#[test]
fn a_plan_puts_back_more_than_it_may_hold_in_memory() {
    const KEYS: u8 = 34;
    let key = |number| format!("app/{number}").into_bytes();
    let cluster = Cluster::start(1);
    let mut client = cluster.client();

    for number in 0..KEYS {
        client.put(&key(number), &long_value(number)).unwrap();
    }
    let to = client.put(b"mark", b"").unwrap().header.revision.to_string();
    client.put(&key(0), &long_value(KEYS)).unwrap();
    for number in 1..KEYS {
        client.put(&key(number), b"bad").unwrap();
    }

    let address = cluster.client_address(1);
    let mut request = json!({ "prefix": "YXBwLw==", "to": to });
    let (_, plan) = console_call(&address, None, "plan", &request);
    assert_eq!(plan["transactions"], KEYS, "{}", plan["error"]);

    request["seen"] = plan["seen"].clone();
    let (_, result) = console_call(&address, None, "undo", &request);
    assert_eq!(result["done"], KEYS, "{result}");
    assert_eq!(result["revisions"].as_array().map(Vec::len), Some(KEYS.into()));
    for number in 0..KEYS {
        let restored = client.get(&key(number)).unwrap().reply.unwrap();
        assert!(restored.value.iter().eq(&long_value(number)), "key {number}");
    }
}

#[test]
fn a_plan_judges_a_long_value_by_all_of_its_bytes() {
    let object = |kind| format!(r#"{{{}"apiVersion":"a/v1","kind":"{kind}"}}"#, " ".repeat(5000));
    let cluster = Cluster::start(1);
    let mut client = cluster.client();

    client.put(b"/registry/a/b", object("A").as_bytes()).unwrap();
    let revision = client.put(b"/registry/a/b", object("B").as_bytes()).unwrap().header.revision;

    let request = json!({ "revision": revision.to_string() });
    let (_, plan) = console_call(&cluster.client_address(1), None, "plan", &request);
    assert_eq!(plan["kubernetes"].as_array().map(Vec::len), Some(1), "{plan}");
}
