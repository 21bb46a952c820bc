//! A namespace is deleted, and a point-in-time restore brings it back. The steps are those of
//! the restore of a Kubernetes namespace in the manual.

use std::path::Path;
use std::process::Child;

use xtask::failure::Failure;

use super::node::{KUBECTL, Node};

const ARCHIVE: &str = "/var/lib/archive";

const KEY: &str = "/etc/backup.key";

const CONNECTION: &str = "--endpoints https://127.0.0.1:2379 \
                          --cacert /etc/kubernetes/pki/etcd/ca.crt \
                          --cert /etc/kubernetes/pki/etcd/healthcheck-client.crt \
                          --key /etc/kubernetes/pki/etcd/healthcheck-client.key";

const INITIAL_CLUSTER: &str =
    "cp1=https://10.77.0.1:2380,cp2=https://10.77.0.2:2380,cp3=https://10.77.0.3:2380";

const OBJECTS: &str = "configmap/prices secret/token deployment/web";

/// Replaces the members and the API server with new processes, which it leaves running. Every node
/// can read the path `snapshot`.
pub(super) fn deleted_namespace(
    mut members: [(&Node, Child); 3],
    mut api_server: Child,
    snapshot: &Path,
) -> Result<(), Failure> {
    let first = members[0].0;
    let snapshot = snapshot.display();
    let kubectl = format!("{KUBECTL} --namespace shop");

    let recipient = first.sh(&format!("kv-backup keygen {KEY} | grep -o 'age1[a-z0-9]*'"))?;
    let run = format!("kv-backup run {ARCHIVE} --recipient {recipient} {CONNECTION}");
    let mut archiver = first.start("kv-backup", run.split_whitespace())?;

    // The namespace comes after the full backup, so that only the archived log has it.
    first.retry(&format!("kv-backup restore {ARCHIVE} -i {KEY} -o /var/lib/first.snap"))?;
    first.retry(&format!("{KUBECTL} create namespace shop"))?;
    first.sh(&format!(
        "{kubectl} create configmap prices --from-literal=tea=3; \
         {kubectl} create secret generic token --from-literal=token=sesame; \
         {kubectl} create deployment web --image=web"
    ))?;

    // The YAML includes the UIDs, the resource versions and the contents.
    let describe = format!("{kubectl} get namespace/shop {OBJECTS} --output yaml");
    let before = first.sh(&describe)?;

    // The time is rounded down to a second, which must lie after the last write.
    let time = first.sh("sleep 1; date -u +%FT%TZ; sleep 1")?;
    let time = time.trim();

    delete_namespace(first)?;
    first.sh(&format!("{KUBECTL} create configmap too-late"))?;

    // The restore fails until the archive has reached that time.
    let restored = first.retry(&format!(
        "kv-backup restore {ARCHIVE} --identity {KEY} --at {time} --format etcd -o {snapshot}"
    ))?;
    print!("the namespace shop is deleted\n{restored}");

    // An API server would keep serving the deletion from its cache.
    first.stop(&mut api_server)?;
    for (node, member) in &mut members {
        node.stop(member)?;
    }

    for (node, _) in &members {
        let number = node.number;
        node.sh(&format!(
            "mv /var/lib/etcd /var/lib/etcd.old; \
             etcdutl snapshot restore {snapshot} --data-dir /var/lib/etcd --name cp{number} \
             --initial-advertise-peer-urls https://10.77.0.{number}:2380 \
             --initial-cluster {INITIAL_CLUSTER} --bump-revision 1000000000 --mark-compacted"
        ))?;
        node.start_pod("etcd")?;
    }
    for (node, _) in &members {
        node.retry("curl -fsS http://127.0.0.1:2381/readyz")?;
    }

    first.start_pod("kube-apiserver")?;
    first.retry(&format!("{KUBECTL} get --raw /readyz"))?;

    let after = first.sh(&describe)?;
    if after != before {
        return Err(Failure::new(format!("the objects were\n{before}\nbut are now\n{after}")));
    }
    expect_absent(first, "configmap/too-late")?;
    first.sh(&format!("{kubectl} create configmap reopened"))?;
    println!("the namespace and its objects are back as of {time}, with their UIDs");

    // The archiver was left running, and must have noticed that the cluster is a new one.
    let now = first.sh("date -u +%FT%TZ")?;
    first
        .retry(&format!("kv-backup restore {ARCHIVE} -i {KEY} -o /var/lib/new.snap --at {now}"))?;
    first.sh(&format!("kv-backup verify {ARCHIVE} --identity {KEY}"))?;

    let status = first.stop(&mut archiver)?;
    if !status.success() {
        return Err(Failure::new(format!("kv-backup ended with {status}")));
    }
    println!("the archiver has continued with the restored cluster");
    Ok(())
}

/// Deletes the namespace, and does the work of the controller manager, which does not run here.
fn delete_namespace(node: &Node) -> Result<(), Failure> {
    let finalized = r#"{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}}"#;
    node.sh(&format!(
        "{KUBECTL} delete namespace shop --wait=false; \
         {KUBECTL} --namespace shop delete {OBJECTS}; \
         echo '{finalized}' | {KUBECTL} replace --raw /api/v1/namespaces/shop/finalize -f -; \
         {KUBECTL} delete namespace shop --ignore-not-found"
    ))?;
    expect_absent(node, &format!("--namespace shop namespace/shop {OBJECTS}"))
}

fn expect_absent(node: &Node, objects: &str) -> Result<(), Failure> {
    let found = node.sh(&format!("{KUBECTL} get {objects} --ignore-not-found --output name"))?;
    if found.is_empty() { Ok(()) } else { Err(Failure::new(format!("these exist: {found}"))) }
}
