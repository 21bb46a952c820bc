//! Checks the alerting rules and the queries of the dashboard with `promtool`. A process test of
//! `kv-server` checks that their series exist.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};
use xtask::failure::{Context, Failure};
use xtask::workspace::{source_path, succeed};

use crate::dist::write;

pub(super) fn check() -> Result<(), Failure> {
    let dir = source_path("packaging/monitoring");
    let promtool = |arguments: [&str; 2]| {
        let mut promtool = Command::new("promtool");
        promtool.current_dir(&dir).args(arguments);
        promtool
    };

    succeed(promtool(["check", "rules"]).arg("alerts.yaml"))?;
    succeed(promtool(["test", "rules"]).arg("alerts-test.yaml"))?;

    let cannot_read = || "cannot read dashboard.json".to_owned();
    let dashboard = fs::read_to_string(dir.join("dashboard.json")).context(cannot_read)?;
    let dashboard = dashboard.replace("$__rate_interval", "1m");
    let dashboard: Value = serde_json::from_str(&dashboard).context(cannot_read)?;

    let panels = dashboard["panels"].as_array().into_iter().flatten();
    let queries = panels.filter_map(|panel| panel["targets"].as_array()).flatten();
    // promtool reads queries only as rules, and JSON is YAML.
    let rule = |query: &Value| json!({ "record": "query", "expr": query["expr"] });
    let rules: Vec<_> = queries.map(rule).collect();
    if rules.is_empty() {
        return Err(Failure::new("dashboard.json has no queries"));
    }

    let work = tempfile::tempdir().context(|| "cannot make a temporary directory".into())?;
    let file = work.path().join("dashboard.yaml");
    write(&file, json!({ "groups": [{ "name": "dashboard", "rules": rules }] }).to_string())?;
    succeed(promtool(["check", "rules"]).arg("--lint=none").arg(file))
}
