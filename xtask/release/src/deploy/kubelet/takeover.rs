//! Follows "Take over in place" in `docs/from-etcd/kubernetes-control-plane.md`.

use std::time::Instant;

use xtask::failure::Failure;

use super::application::Application;
use super::node::Node;
use crate::machines::shell::Shell;
use crate::manual::Section;

const PAGE: &str = "docs/from-etcd/kubernetes-control-plane.md";

/// Does what the reader does in the editor of `kubectl edit`.
const EDITOR: &str = r"#!/bin/sh
sed -i '/^        dataDir: /a\
        imageRepository: registry.example/quorate\
        imageTag: 3.7.4-quorate' $1";

/// Lists every running container of the workload.
const CONTAINERS: &str = "kubectl get pods --namespace shop --output \
                          jsonpath='{..containerID} {..restartCount}'";

pub(super) fn run(node: &Node, workload: &[Application]) -> Result<(), Failure> {
    let steps = Section::read(PAGE, "### Take over in place")?;
    let containers = node.run(CONTAINERS)?;

    node.write("editor", EDITOR)?;
    node.run(&format!("export KUBE_EDITOR='sh editor'\n{}", steps.script(0)?))?;
    node.follow(&steps.script(1)?)?;

    let began = Instant::now();
    for number in 2..=6 {
        node.follow(&steps.script(number)?)?;
    }
    node.wait_until("kubectl create configmap after-the-takeover --request-timeout 2s")?;
    let seconds = began.elapsed().as_secs_f64();
    println!("kubeadm's takeover: the API accepts a write {seconds:.0} s after step 4 has begun");

    node.run("curl -fs http://127.0.0.1:2381/metrics | grep -c ^kv_")?;
    // The record of the member needs a writable mount, in a directory that `kubeadm reset` clears.
    node.wait_until("ls /etc/kubernetes/pki/etcd/quorate-member-*")?;
    node.expect(CONTAINERS, &containers)?;
    for application in workload {
        println!("  the workload {}: {}", application.pod, application.check(node)?);
    }

    // Later joins and upgrades generate their manifests from the ConfigMap.
    node.run(
        "kubectl -n kube-system get configmap kubeadm-config \
             --output jsonpath={.data.ClusterConfiguration} >edited.yaml
         kubeadm config images list --config edited.yaml | grep quorate/etcd:3.7.4-quorate",
    )?;

    // The controllers exit without an API server, and the kubelet restarts them after a pause.
    node.add_namespace("after-the-takeover")
}
