//! `/health`, `/livez`, `/readyz` and `/version` answer as etcd's do.

use kv_gateway::Report;

use crate::client::{healthy, serve};

fn changed(change: impl Fn(&mut Report)) -> Report {
    let mut report = healthy();
    change(&mut report);
    report
}

#[test]
fn a_node_in_order_is_healthy() {
    let served = serve(|| (Some(healthy()), Some(())));

    assert_eq!(served.get("/health"), (200, r#"{"health":"true","reason":""}"#.to_owned()));
    assert_eq!(served.get("/livez"), (200, "ok\n".to_owned()));
    assert_eq!(served.get("/readyz"), (200, "ok\n".to_owned()));
    assert_eq!(served.get("/livez?verbose"), (200, "[+]serializable_read ok\nok\n".to_owned()));

    let verbose = "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n\
                   [+]non_learner ok\nok\n";
    assert_eq!(served.get("/readyz?verbose"), (200, verbose.to_owned()));
    assert_eq!(served.get("/readyz/linearizable_read"), (200, "ok\n".to_owned()));
}

#[test]
fn each_problem_has_the_reason_that_etcd_gives() {
    let full = || (Some(changed(|it| it.store.is_disk_full = true)), Some(()));
    let corrupt = || (Some(changed(|it| it.store.is_corrupt = true)), Some(()));
    let alone = || (Some(changed(|it| it.raft.leader = None)), None);
    let unconfirmed = || (Some(healthy()), None);
    let cases = [
        (serve(full), "ALARM NOSPACE"),
        (serve(corrupt), "ALARM CORRUPT"),
        (serve(alone), "RAFT NO LEADER"),
        (serve(unconfirmed), "RANGE ERROR:etcdserver: the node rejected the request"),
        (serve(|| (None, None)), "RANGE ERROR:etcdserver: the node rejected the request"),
    ];

    for (served, reason) in cases {
        let body = format!(r#"{{"health":"false","reason":"{reason}"}}"#);
        assert_eq!(served.get("/health"), (503, body));
    }
}

#[test]
fn a_check_can_leave_out_alarms_and_the_rest_of_the_cluster() {
    let alone = serve(|| {
        let mut report = healthy();
        report.raft.leader = None;
        report.store.is_disk_full = true;
        (Some(report), None)
    });

    assert_eq!(alone.get("/health?serializable=true&exclude=NOSPACE").0, 200);
    assert_eq!(alone.get("/health?serializable=true").0, 503);
    assert_eq!(alone.get("/health?exclude=NOSPACE").0, 503);
    assert_eq!(alone.get("/readyz?exclude=linearizable_read").0, 200);
}

/// An orchestrator must not restart a node because others are down.
#[test]
fn a_node_without_a_majority_is_alive_and_not_ready() {
    let served = serve(|| (Some(changed(|it| it.raft.leader = None)), None));
    assert_eq!(served.get("/livez"), (200, "ok\n".to_owned()));

    let (status, body) = served.get("/readyz");
    assert_eq!(status, 503);
    assert!(body.contains("[+]serializable_read ok\n"), "{body}");
    assert!(
        body.contains("[-]linearizable_read failed: the node rejected the request\n"),
        "{body}"
    );
    assert_eq!(served.get("/readyz/serializable_read").0, 200);
    assert_eq!(served.get("/readyz/linearizable_read").0, 503);
}

#[test]
fn a_node_that_does_not_answer_is_not_alive() {
    let served = serve(|| (None, None));
    let body = "[-]serializable_read failed: the node rejected the request\n";
    assert_eq!(served.get("/livez"), (503, body.to_owned()));
}

/// Patroni turns each part of the versions into a number, and kubeadm rejects old ones.
#[test]
fn the_versions_are_plain_numbers() {
    let (status, body) = serve(|| (None, None)).get("/version");
    assert_eq!(status, 200);

    let versions: serde_json::Value = serde_json::from_str(&body).unwrap();
    for name in ["etcdserver", "etcdcluster", "storage"] {
        let parts = versions[name].as_str().unwrap().split('.');
        let numbers: Vec<u32> = parts.map(|part| part.parse().unwrap()).collect();
        assert!(numbers.len() == 3 && numbers >= vec![3, 7], "{body}");
    }
}
