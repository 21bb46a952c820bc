//! Follows `docs/from-etcd/bundled-etcd.md`, for the chart in `files/shop`.

use xtask::failure::Failure;

use super::application::Application;
use super::node::Node;
use crate::machines::shell::Shell;
use crate::manual::Section;

const PAGE: &str = "docs/from-etcd/bundled-etcd.md";

/// One dials the Service, and one the names of etcd's pods.
pub(super) const CLIENTS: [Application; 2] = [
    Application { namespace: "shop", pod: "by-service" },
    Application { namespace: "shop", pod: "by-pod-names" },
];

const KUBECTL: &str = "kubectl --namespace shop";

/// Installs the chart with its etcd, and starts the clients once that etcd requires a login.
pub(super) fn install_application(node: &Node) -> Result<(), Failure> {
    node.add_namespace("shop")?;
    node.run("helm install shop ./shop --namespace shop --set clients=false --wait")?;

    let etcdctl = format!("{KUBECTL} exec shop-etcd-0 -- etcdctl");
    node.run(&format!(
        "{etcdctl} user add root:secret
         {etcdctl} role add root
         {etcdctl} user grant-role root root
         {etcdctl} auth enable
         helm upgrade shop ./shop --namespace shop --set clients=true"
    ))?;
    CLIENTS.iter().try_for_each(|client| client.wait_for_start(node))
}

pub(super) fn run(node: &Node) -> Result<(), Failure> {
    let install = script_below("## Start the standby")?;
    node.follow(&format!("{install} --set mirror.passwordSecret=shop-etcd"))?;
    wait_for_standby(node)?;

    let switch = script_below("## Switch")?;
    node.write("switch.sh", &switch)?;
    node.write("wrong-name.sh", &switch.replace("etcd=shop-etcd", "etcd=shop"))?;
    node.run("! sh wrong-name.sh 2>refusal && grep 'no pod is called shop-N' refusal")?;
    expect_phase(node, "mirroring")?;
    check_clients(node, "beside the standby")?;

    cancel(node, &switch)?;
    check_clients(node, "at a cancelled switch")?;

    wait_for_standby(node)?;
    node.write("interrupted.sh", &switch.replace("members=", "exit 1 # "))?;
    node.expect_failure("sh interrupted.sh")?;
    expect_phase(node, "drained")?;
    node.run("sh switch.sh")?;
    check_clients(node, "at a switch that is interrupted and resumed")?;

    // Neither script may change anything now.
    node.expect("sh switch.sh", "the switch is complete")?;
    node.expect_failure("sh cancel.sh")?;
    expect_no_etcd(node)?;

    remove_etcd(node)?;
    node.run("kubectl delete namespace shop --wait=false").map(drop)
}

fn script_below(heading: &str) -> Result<String, Failure> {
    Section::read(PAGE, heading)?.script(0)
}

fn wait_for_standby(node: &Node) -> Result<(), Failure> {
    node.wait_until(&format!("set -e; {}", script_below("## Check the standby")?))
}

fn expect_phase(node: &Node, phase: &str) -> Result<(), Failure> {
    let status = format!("{KUBECTL} exec deployment/kv-quorate-mirror -- kv-cli migrate status");
    node.run(&format!("({status} || true) | grep '^Phase: *{phase}'")).map(drop)
}

fn expect_no_etcd(node: &Node) -> Result<(), Failure> {
    node.expect(&format!("{KUBECTL} get statefulsets -o name"), "statefulset.apps/kv-quorate")
}

/// Returns to etcd at the last possible moment, when its names already lead to the standby.
fn cancel(node: &Node, switch: &str) -> Result<(), Failure> {
    node.write("failing.sh", &switch.replace(r#"[ -z "$pods" ] ||"#, "exit 1 #"))?;
    node.expect_failure("sh failing.sh")?;
    expect_phase(node, "drained")?;

    node.write("cancel.sh", &script_below("### If the script fails")?)?;
    node.run("sh cancel.sh")?;
    node.run(&format!(
        "{KUBECTL} rollout status statefulset/shop-etcd --timeout 5m
         helm upgrade shop ./shop --namespace shop --reuse-values"
    ))
    .map(drop)
}

fn remove_etcd(node: &Node) -> Result<(), Failure> {
    let section = Section::read(PAGE, "## Remove etcd from the release")?;
    node.write("external-etcd.yaml", &section.block("yaml", 0)?)?;
    node.follow(&section.script(0)?.replace("CHART", "./shop"))?;
    node.run("helm upgrade shop ./shop --namespace shop --reuse-values")?;

    expect_no_etcd(node)?;
    node.run(&format!("{KUBECTL} get service/shop-etcd{{,-headless}} secret/shop-etcd"))?;

    // Each client must connect again, through the old names.
    node.run(&format!(
        "{KUBECTL} rollout restart statefulset/kv-quorate
         {KUBECTL} rollout status statefulset/kv-quorate --timeout 5m"
    ))?;
    check_clients(node, "at two upgrades of the parent chart, and a restart of Quorate")
}

fn check_clients(node: &Node, when: &str) -> Result<(), Failure> {
    println!("the clients of a chart's etcd lose nothing {when}");
    for client in CLIENTS {
        println!("  {}: {}", client.pod, client.check(node)?);
    }
    Ok(())
}
