//! Follows `docs/operate/helm.md`, while a client writes through the Service. Then follows
//! "Restore a Helm release" in `docs/repair/restore.md`.

use xtask::failure::Failure;

use super::application::Application;
use super::node::Node;
use crate::machines::shell::Shell;
use crate::manual::Section;

const PAGE: &str = "docs/operate/helm.md";

const CLIENT: Application = Application { namespace: "storage", pod: "client" };

const KUBECTL: &str = "kubectl --namespace storage";
const UPGRADE: &str = "helm upgrade kv packaging/chart --namespace storage --reuse-values";
const CLI: &str = "kubectl --namespace storage exec kv-quorate-2 -- kv-cli";

pub(super) fn run(node: &Node) -> Result<(), Failure> {
    node.add_namespace("storage")?;
    node.follow(&script_below("## Install the chart")?)?;
    node.run(&format!(
        "{KUBECTL} create --filename client.yaml --filename archive.yaml
         {UPGRADE} --set backup.enabled=true,backup.url=/backup/kv,backup.existingClaim=archive \
             --set backup.plaintext=true"
    ))?;
    CLIENT.wait_for_start(node)?;
    verify(node, 3, "an installation with TLS")?;

    node.follow(&script_below("### A rollout while a pod is down")?.replace("VERSION", "next"))?;
    verify(node, 3, "a rolling update")?;

    node.run(&format!("{KUBECTL} delete pod/kv-quorate-0"))?;
    verify(node, 3, "a deleted pod")?;

    lose_volume(node)?;
    verify(node, 3, "a lost volume")?;

    node.follow(&script_below("## Scale")?)?;
    verify(node, 4, "a fourth pod")?;

    remove_fourth_pod(node)?;
    verify(node, 3, "its removal")?;

    let nodes = "--selector app.kubernetes.io/name=quorate";
    let pods = format!("{KUBECTL} get pods {nodes} --output jsonpath={{..containerID}}");
    let containers = node.run(&pods)?;
    node.follow(&script_below("## Enlarge the volumes")?)?;
    verify(node, 3, "a new size of the volumes")?;
    node.expect(&pods, &containers)?;

    restore(node)
}

fn script_below(heading: &str) -> Result<String, Failure> {
    Section::read(PAGE, heading)?.script(0)
}

/// Waits until exactly these pods are ready voters, and checks the client.
fn verify(node: &Node, pods: usize, after: &str) -> Result<(), Failure> {
    wait_for_voters(node, pods)?;
    println!("the chart's client loses nothing at {after}: {}", CLIENT.check(node)?);
    Ok(())
}

fn wait_for_voters(node: &Node, pods: usize) -> Result<(), Failure> {
    node.run(&format!("{KUBECTL} rollout status statefulset/kv-quorate --timeout 5m"))?;
    node.wait_until(&format!("{CLI} status --require members"))?;
    node.wait_until(&format!("test $({CLI} member list | grep -c voter) = {pods}"))
}

fn lose_volume(node: &Node) -> Result<(), Failure> {
    let script = script_below("## Lost pods and volumes")?;
    let (lose, confirm) = script.split_once('\n').unwrap_or_default();
    node.follow(lose)?;

    // The pod names the command that it waits for.
    node.wait_until(&format!("{KUBECTL} logs kv-quorate-1 | grep -e --rejoin"))?;
    node.expect_failure(&format!("{CLI} status --require members"))?;
    node.follow(confirm).map(drop)
}

fn remove_fourth_pod(node: &Node) -> Result<(), Failure> {
    let id_of = |pod| format!("$({CLI} member list | awk '/{pod}/ {{ print $1 }}')");
    node.run(&format!(
        "{CLI} transfer-leader {}
         {CLI} member remove $({CLI} member list | awk '/kv-quorate-3/ {{ print $1, $2 }}')
         {UPGRADE} --set replicas=3
         {KUBECTL} delete pvc/data-kv-quorate-3",
        id_of("kv-quorate-0"),
    ))
    .map(drop)
}

/// Restores the moment at which a key was written, from an archive that has seen every step.
fn restore(node: &Node) -> Result<(), Failure> {
    node.run(&format!("{KUBECTL} delete pod/client; {CLI} put restored yes"))?;
    let count_keys = format!("{CLI} list /client/writes/ --keys-only | wc -l");
    let keys = node.run(&count_keys)?;
    let revision = node.run(&format!(
        r#"{CLI} -o json get restored | grep -o '"revision":[0-9]*' | head -n 1 | cut -d: -f2"#
    ))?;
    node.run(&format!("{CLI} put restored no"))?;

    let archiver = format!("{KUBECTL} exec deployment/kv-quorate-backup -- kv-backup");
    node.wait_until(&format!("{archiver} restore --revision {revision} --output /backup/snap"))?;
    node.run(&format!("{archiver} verify --work-dir /backup"))?;
    node.run("cp /var/lib/volumes/*/snap backup.snap")?;

    let steps = Section::read("docs/repair/restore.md", "## Restore a Helm release")?;
    for number in 0..=4 {
        node.follow(&steps.script(number)?)?;
    }

    wait_for_voters(node, 3)?;
    node.expect(&format!("{CLI} get restored"), "yes")?;
    node.expect(&count_keys, &keys)?;
    println!(
        "the archive of the kv-backup pod restores the release, with the client's {keys} writes"
    );
    Ok(())
}
