//! Gives containerd every image of the scenarios, so that it pulls none.
//!
//! One image has all foreign programs, and gets each of their names. Its own command sleeps, so it
//! also stands in for the image `pause`.

use std::path::Path;

use xtask::failure::Failure;

use super::node::{Node, REGISTRY};
use crate::dist::VERSION;
use crate::machines::shell::Shell;

const TOOLS: &str = "docker.io/library/tools:1";

/// Imports that image, in the format of `docker save`.
const BUILD_TOOLS: &str = r#"
    mkdir -p root/bin root/tmp
    for name in kube-apiserver kube-controller-manager kube-scheduler etcd etcdctl application \
        busybox; do
        program=$(type -P $name)
        cp "$program" root/bin
        for library in $(ldd "$program" 2>&1 | grep -o '\s/\S*'); do
            install -D "$library" "root$library"
        done
    done
    for name in sh sleep tar test touch; do ln -s busybox root/bin/$name; done

    tar -cf layer.tar -C root .
    digest=sha256:$(sha256sum layer.tar | cut -d ' ' -f 1)
    architecture=$(kubeadm version --output yaml | sed -n 's|.*platform: linux/||p')
    cat >config.json <<END
{"architecture": "$architecture", "os": "linux",
 "rootfs": {"type": "layers", "diff_ids": ["$digest"]},
 "config": {"Env": ["PATH=/bin"], "Cmd": ["sleep", "infinity"]}}
END
    echo '[{"Config": "config.json", "RepoTags": ["tools:1"], "Layers": ["layer.tar"]}]' \
        >manifest.json
    tar -c config.json manifest.json layer.tar | ctr --namespace k8s.io images import -
    rm -r root layer.tar"#;

/// Imports the foreign programs, and our image under the names that the manual gives it.
pub(super) fn import(node: &Node, image: &Path) -> Result<(), Failure> {
    let images = "ctr --namespace k8s.io images";
    node.run(BUILD_TOOLS)?;
    node.run(&format!(
        "names=$(kubeadm config images list --config kubeadm.yaml 2>/dev/null)
         {images} tag {TOOLS} $names docker.io/library/busybox:stable"
    ))?;

    node.run(&format!("{images} import '{}'", image.display()))?;
    node.run(&format!(
        "{images} tag docker.io/library/quorate:{VERSION} {REGISTRY}/quorate:{VERSION} \
         {REGISTRY}/quorate:next {REGISTRY}/quorate/etcd:3.7.4-quorate"
    ))
    .map(drop)
}
