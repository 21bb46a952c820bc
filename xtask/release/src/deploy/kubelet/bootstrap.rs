//! Only an installation of the chart bootstraps a cluster, or chooses its TLS.

use xtask::failure::Failure;

use super::node::{Node, REGISTRY};
use crate::machines::shell::Shell;

const KUBECTL: &str = "kubectl --namespace lost";
const HELM: &str = "helm --namespace lost";
const CLI: &str = "kubectl --namespace lost exec kv-quorate-0 -- kv-cli";

const RELEASE: &str = "--selector app.kubernetes.io/instance=kv";
const NODES: &str = "--selector app.kubernetes.io/name=quorate";

pub(super) fn run(node: &Node) -> Result<(), Failure> {
    node.add_namespace("lost")?;
    keep_secrets(node)?;

    node.run(&helm("install", "--set tls.enabled=false --wait"))?;
    node.run(&format!("{CLI} put colour green"))?;

    // With any `--set`, Helm forgets the earlier values.
    node.run(&helm("upgrade", "--wait"))?;
    node.expect(&format!("{KUBECTL} get secrets,jobs {RELEASE} --output name"), "")?;
    node.run(&format!("{HELM} rollback kv 1 --wait --wait-for-jobs"))?;
    node.expect(&format!("{CLI} get colour"), "green")?;
    println!("an upgrade keeps a release without TLS, and a rollback keeps its data");

    node.run(&helm("upgrade", "--set replicas=0"))?;
    node.run(&format!(
        "{KUBECTL} wait --for delete pod {NODES} --timeout 5m
         {KUBECTL} delete pvc {NODES}"
    ))?;
    node.run(&helm("upgrade", "--set replicas=3"))?;
    expect_waiting_pods(node)?;

    node.run(&format!("{HELM} rollback kv 1"))?;
    node.run(&format!("{KUBECTL} wait job/kv-quorate-init --for condition=Complete --timeout 5m"))?;
    expect_waiting_pods(node)?;
    println!("pods that have lost all volumes wait, after an upgrade and after a rollback");

    node.run(&format!("{CLI} --timeout 5m init"))?;
    node.wait_until(&format!("{CLI} status --require members"))?;
    println!("kv-cli init lets them bootstrap an empty cluster");
    Ok(())
}

/// Checks a release without pods, and uninstalls it.
fn keep_secrets(node: &Node) -> Result<(), Failure> {
    let secret = format!("{KUBECTL} get secret/kv-quorate-server --output jsonpath={{.data}}");
    node.run(&helm("install", "--set replicas=0 --wait"))?;
    node.expect(&format!("{KUBECTL} get jobs,configmaps {RELEASE} --output name"), "")?;
    let installed = node.run(&secret)?;

    let upgrade = helm("upgrade", "--set replicas=0");
    node.run(&format!("{KUBECTL} delete secret/kv-quorate-client; {upgrade}"))?;
    node.expect(&secret, &installed)?;

    node.run(&format!("{KUBECTL} delete secret/kv-quorate-peer"))?;
    node.run(&format!("! {upgrade} 2>refusal && grep 'kv-quorate-peer does not exist' refusal"))?;
    println!("a new release has TLS, and no upgrade generates a secret again");

    node.run(&format!("{HELM} uninstall kv --wait")).map(drop)
}

fn expect_waiting_pods(node: &Node) -> Result<(), Failure> {
    for number in 0..3 {
        node.wait_until(&format!("{KUBECTL} logs kv-quorate-{number} | grep 'kv-cli init'"))?;
    }

    // This is long enough for the pods to resolve each other's names, and to elect a leader.
    let wait = format!("{KUBECTL} wait pod/kv-quorate-0 --for condition=Ready --timeout 45s");
    node.run(&format!("! {wait} 2>waited && grep 'timed out' waited")).map(drop)
}

fn helm(action: &str, flags: &str) -> String {
    format!("{HELM} {action} kv packaging/chart --set image.repository={REGISTRY}/quorate {flags}")
}
