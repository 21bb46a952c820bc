//! What `kv-cli`, the console, the metrics and the audit log show of a standby.

use kv_proto::Revision;
use kv_proto::auth::AuthCommand;
use kv_proto::standby::{Problem, SourceAuth, Step};
use kv_testkit::http::{console_call, get, metrics};
use kv_testkit::{Cluster, audit, faketime, programs, run, users, wait_for_ok};
use serde_json::{Value, json};

use super::scripted_mirror::ScriptedMirror;
use crate::backup::recover::recover;

fn cli(cluster: &Cluster, arguments: &[&str]) -> String {
    run(programs::cli(&cluster.endpoints()).args(arguments)).1
}

fn console(cluster: &Cluster, call: &str, request: &Value) -> Value {
    let (status, response) = console_call(&cluster.client_address(1), None, call, request);
    assert_eq!(status, 200, "{response}");
    response
}

/// Returns the state and the output of `status`, `doctor` and the console.
fn verdicts(cluster: &Cluster) -> [(Value, String); 3] {
    let of_command = |name| {
        let report: Value = cli(cluster, &[name, "-o", "json"]).parse().unwrap();
        (report["health"].clone(), cli(cluster, &[name]))
    };
    let page = console(cluster, "cluster", &json!({}));
    [of_command("status"), of_command("doctor"), (page["state"].clone(), page.to_string())]
}

/// Waits until all verdicts agree. `refresh` keeps a slow machine from making the mirror look dead.
fn expect(cluster: &Cluster, state: &str, text: &str, mut refresh: impl FnMut()) {
    wait_for_ok(text, || {
        refresh();
        let all = verdicts(cluster);
        assert!(all.iter().all(|(_, said)| !said.contains("import")), "{all:?}");

        let agrees = |(found, said): &(Value, String)| found == state && said.contains(text);
        if all.iter().all(agrees) { Ok(()) } else { Err(all.to_vec()) }
    });
}

fn compared(differences: u64) -> Step {
    Step::Compared { revision: Revision::new(5), differences }
}

#[test]
fn every_report_shows_the_phase_the_lag_the_problem_and_the_comparison() {
    let cluster = &Cluster::start(1);
    let address = cluster.client_address(1);
    let mut mirror = ScriptedMirror::attach(cluster.client());
    expect(cluster, "degraded", "its keys are incomplete", || {});
    assert_eq!(console(cluster, "session", &json!({}))["standby"]["isCopying"], true);

    mirror.finish_copy(5, &[(3, "a", Some("1"))]);
    expect(cluster, "available", "read-only standby: mirroring, lag", || mirror.report_lag(0));
    for probe in ["/livez", "/readyz", "/health"] {
        assert_eq!(get(&address, probe).0, 200, "{probe}");
    }

    mirror.send(compared(2));
    expect(cluster, "degraded", "from its source: 2 keys differed at revision 5", || {});
    mirror.send(compared(0));
    expect(cluster, "available", "comparison: equal at revision 5", || mirror.report_lag(0));
    expect(cluster, "degraded", "is 3 h behind its source", || mirror.report_lag(3 * 3_600_000));

    mirror.send(Step::Problem(Problem::Denied));
    expect(cluster, "degraded", "the source rejects the mirror's credentials", || {});
    let page = get(&address, "/metrics").1;
    assert!(page.contains("kv_standby_problem{cause=\"denied\"} 1") && !page.contains(".invalid"));

    mirror.send(Step::Switch);
    expect(cluster, "rejects_writes", "may have frozen the source", || {});
    mirror.send(Step::Drain { revision: Revision::new(5) });
    expect(cluster, "rejects_writes", "standby: drained; last comparison", || {});

    mirror.send(Step::Open);
    expect(cluster, "available", "", || {});
    assert!(!cli(cluster, &["status"]).contains("standby"));
    assert!(console(cluster, "session", &json!({}))["standby"].is_null());
    assert_eq!(get(&address, "/metrics").1.matches("\nkv_standby_").count(), 1);
}

#[test]
fn the_reports_keep_ageing_after_the_mirror_has_died() {
    let mut cluster = Cluster::start(1);
    let mut mirror = ScriptedMirror::attach(cluster.client());
    mirror.finish_copy(5, &[]);
    mirror.report_lag(0);
    mirror.send(compared(0));

    cluster.stop(1);
    let mut later = cluster.command(1);
    later.env("LD_PRELOAD", faketime()).env("FAKETIME", "+5h");
    later.env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    cluster.restart_as(1, later);

    expect(&cluster, "degraded", "no mirror has written to the standby for 5 h", || {});
    expect(&cluster, "degraded", "lag 5 h; last comparison: equal at revision 5, 5 h ago", || {});
    assert!(metrics(&cluster.client_address(1)).value("kv_standby_lag_seconds") >= 18_000.0);
}

#[test]
fn keys_changes_history_and_diff_show_the_revisions_of_the_source() {
    let cluster = &Cluster::start(1);
    let mut mirror = ScriptedMirror::attach(cluster.client());
    mirror.finish_copy(5, &[(3, "a", Some("old")), (5, "b", Some("gone"))]);
    mirror.follow(&[(6, "a", Some("new")), (7, "b", None), (7, "c", Some("added"))]);

    let column = |call, request, list: &str| {
        let page = console(cluster, call, &request);
        page[list].as_array().unwrap().iter().map(|it| it["revision"].clone()).collect::<Vec<_>>()
    };
    let changes = || column("changes", json!({ "prefix": "" }), "entries");
    let history = || column("history", json!({ "key": "YQ==" }), "changes");
    assert_eq!(changes(), ["7", "6"]);
    assert_eq!(history(), ["6"]);

    let keys = console(cluster, "children", &json!({ "prefix": "" })).to_string();
    assert!(keys.contains("YQ==") && !keys.contains("Yg=="), "{keys}");
    assert_eq!(cli(cluster, &["history", "a"]), "3\tput\ta\told\n6\tput\ta\tnew\n");
    let diff = cli(cluster, &["diff", "--from", "5"]);
    assert!(["old", "new", "gone", "added"].iter().all(|it| diff.contains(it)), "{diff}");

    // The differences that a copy finds are not the source's changes.
    mirror.finish_copy(20, &[(15, "a", Some("copied")), (20, "c", None)]);
    assert!(changes().is_empty() && history().is_empty());
    mirror.follow(&[(21, "a", None)]);
    assert_eq!(changes(), ["21"]);
    assert_eq!(cli(cluster, &["history", "a"]), "15\tput\ta\tcopied\n21\tdelete\ta\n");
}

#[test]
fn the_audit_log_names_the_operator_of_each_step_but_no_author_of_a_mirrored_key() {
    let promote = Step::Promote { revision: Revision::new(99) };
    for (last, last_record) in
        [(Step::Open, "root standby-open"), (promote, "root standby-promote to revision 99")]
    {
        let cluster = Cluster::start(1);
        let mut mirror = ScriptedMirror::attach(users::enable_auth(&cluster));
        let commands = vec![AuthCommand::AddUser { name: "app".into(), hash: None }];
        mirror.send(Step::Users { commands, source: SourceAuth::new(2, false) });
        mirror.finish_copy(5, &[(3, "a", Some("1"))]);
        mirror.follow(&[(6, "b", Some("2")), (7, "a", None)]);
        mirror.report_lag(0);

        let drain = Step::Drain { revision: Revision::new(7) };
        for step in [Step::Switch, Step::Cancel, Step::Switch, drain, last] {
            mirror.send(step);
        }

        let records = audit::records(&cluster, &mut mirror.0, 1);
        let actions = records.iter().filter_map(|record| record["action"].as_str());
        let actions = actions.filter(|it| it.starts_with("standby")).chain(["put", "delete"]);
        let expected = [
            "root standby-attach to cluster e7cd at http://source.invalid:2379",
            "root standby-users [app], from a source with authentication disabled",
            "root standby-copy complete at revision 5",
            "put b mirrored",
            "delete a mirrored",
            "root standby-switch",
            "root standby-cancel",
            "root standby-switch",
            "root standby-drain at revision 7",
            last_record,
        ];
        assert_eq!(audit::select(&records, &actions.collect::<Vec<_>>()), expected);
        assert!(records.iter().all(|it| it["revision"].is_null() || it["address"].is_null()));
    }
}

#[test]
fn an_audit_log_that_begins_with_the_mirrored_users_has_the_attachment_once() {
    let mut cluster = Cluster::start(1);
    let mut mirror = ScriptedMirror::attach(cluster.client());
    let commands = vec![AuthCommand::AddUser { name: "app".into(), hash: None }];
    mirror.send(Step::Users { commands, source: SourceAuth::new(2, false) });

    cluster.stop(1);
    cluster.restart(1);
    mirror.finish_copy(5, &[]);

    let log = cli(&cluster, &["audit"]);
    let actions: Vec<_> = log.split('\t').filter(|it| it.starts_with("standby-")).collect();
    assert_eq!(actions, ["standby-attach", "standby-users", "standby-copy"], "{log}");
}

#[test]
fn recover_says_that_it_opens_a_standby_before_it_asks() {
    let mut cluster = Cluster::start(1);
    cluster.wait_for_features();
    ScriptedMirror::attach(cluster.client()).finish_copy(1, &[]);

    // After a kill, only the log knows of the source. After a stop, the state does.
    for stop in [Cluster::kill, Cluster::stop] {
        stop(&mut cluster, 1);
        let (code, out, _) = run(&mut recover(&cluster.data_dir(1), &[]));
        let is_named = out.contains("a standby of http://source.invalid:2379");
        assert!(code != Some(0) && is_named, "{out}");
        cluster.restart(1);
    }
}
