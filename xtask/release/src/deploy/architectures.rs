//! Runs both halves of the two-architecture image in one cluster.
//!
//! One of three pods runs under QEMU's user-mode emulator. Every pod has only the libraries of the
//! image, so the nodes find each other through the resolver of the oldest supported glibc.
//!
//! Digests and values must be equal after writes under a leader of each architecture, after a
//! snapshot in each direction, and after two nodes restart on the other architecture. The x86-64
//! `kv-backup` then verifies an archive of the arm64 one. The package, the tarball and the image
//! must have the same binaries.
//!
//! The emulator keeps this machine's memory ordering and page size. So this finds differences in
//! formats, checksums and cryptography, but no race that needs a real arm64 processor.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use rustix::process::Signal;
use serde_json::Value;
use xtask::failure::{Context, Failure};

use super::site::{Cpu, Pod, Site};
use crate::dist::{Architecture, BINARIES, Packages, VERSION, extract, glibc, image, output_of};

const CLI: &str = "kv-cli --timeout 30s";

/// The number of keys that each call of [`write_as_leader`] adds.
const KEYS_PER_ROUND: usize = 41;

/// Tests the packages in `dist`, which must be those of both architectures.
pub(super) fn run(dist: &Path, work: &Path) -> Result<(), Failure> {
    let image = Packages::in_directory(dist)?.combined_image();
    if !image.exists() {
        return Err(Failure::new(format!(
            "{} is missing: run 'cargo xtask dist --target amd64,arm64'",
            image.display()
        )));
    }

    let mut site = Site::new(&image, work)?;
    for architecture in Architecture::ALL {
        check_packages(dist, architecture, &work.join(architecture.name()))?;
        if architecture != Architecture::of_host()? {
            site.emulate(&image, architecture)?;
        }
    }

    run_cluster(&mut site)
}

/// Checks that the Debian package and the archive have the same binaries as the image, so that the
/// cluster tests all three.
fn check_packages(dist: &Path, architecture: Architecture, work: &Path) -> Result<(), Failure> {
    let packages = Packages::for_architecture(dist, architecture)?;
    image::unpack(&packages.combined_image(), architecture, work)?;
    extract(&packages.archive, work)?;
    output_of(Command::new("dpkg-deb").arg("--extract").arg(&packages.debian).arg(work))?;

    for name in BINARIES {
        let binary = work.join("usr/local/bin").join(name);
        for dir in ["usr/bin", &format!("quorate-{VERSION}/bin")] {
            output_of(Command::new("cmp").arg(&binary).arg(work.join(dir).join(name)))?;
        }

        let dynamic = output_of(Command::new("readelf").arg("--dynamic").arg(&binary))?;
        if dynamic.contains("(RPATH)") || dynamic.contains("(RUNPATH)") {
            return Err(Failure::new(format!("{name} searches a build directory: {dynamic}")));
        }
    }

    let name = architecture.name();
    let fields = output_of(Command::new("dpkg-deb").arg("--field").arg(&packages.debian))?;
    for expected in [format!("Architecture: {name}"), format!("libc6 (>= {})", glibc::OLDEST)] {
        if !fields.contains(&expected) {
            return Err(Failure::new(format!("the package lacks '{expected}':\n{fields}")));
        }
    }

    println!("the package, the archive and the image for {name} have the same binaries");
    Ok(())
}

fn run_cluster(site: &mut Site) -> Result<(), Failure> {
    let mut pods = [pod(1, Cpu::Emulated), pod(2, Cpu::Native), pod(3, Cpu::Native)];
    start_all(site, &pods)?;
    site.wait("the permission", |site| site.exec(&pods[1], &format!("{CLI} init")))?;
    for pod in &pods {
        // `localhost` is in /etc/hosts, and only the name server knows the peers.
        let status = format!("{CLI} --endpoints localhost:2379 status");
        site.wait("the bootstrap", |site| site.exec(pod, &status))?;

        let banner = site.exec(pod, "/lib64/libc.so.6")?;
        if !banner.contains(&format!("release version {}.", glibc::OLDEST)) {
            return Err(Failure::new(format!("{} runs on another glibc: {banner}", pod.name)));
        }
    }
    println!("both architectures resolve names with glibc {}, and meet over TLS", glibc::OLDEST);

    // Each architecture leads once, and sends a snapshot to the other.
    for (round, leader, follower) in [(1, 1, 2), (2, 3, 1)] {
        write_as_leader(site, &pods[leader - 1], leader)?;
        let digest = compare(site, &pods, round)?;
        println!("{digest} on all nodes after writes under kv{leader}");

        let pod = &pods[usize::from(follower) - 1];
        site.stop(pod, Signal::KILL)?;
        site.empty_volume(pod)?;
        let earlier_log = site.log_text(&pod.name).len();
        site.start(pod, follower)?;
        let confirm = "kv-server resolve /var/lib/etcd/data --rejoin";
        site.wait("the confirmation", |site| site.exec(pod, confirm))?;

        let digest = compare(site, &pods, round)?;
        if !site.log_text(&pod.name)[earlier_log..].contains("installed a snapshot") {
            return Err(site.failure(&format!("{} has caught up without a snapshot", pod.name)));
        }
        println!("{digest} on all nodes after a snapshot for {}", pod.name);
    }

    // Two pods swap architectures, and keep their volumes.
    for pod in &pods {
        site.stop(pod, Signal::KILL)?;
    }
    pods[0].cpu = Cpu::Native;
    pods[1].cpu = Cpu::Emulated;
    start_all(site, &pods)?;

    let digest = compare(site, &pods, 2)?;
    println!("{digest} on all nodes after each architecture has opened the other's data directory");

    back_up(site)?;
    pods.iter().try_for_each(|pod| site.stop(pod, Signal::TERM))
}

/// Archives the cluster on the emulated architecture, and verifies the archive on the native one.
fn back_up(site: &mut Site) -> Result<(), Failure> {
    let mut pod = Pod {
        name: "backup".into(),
        command: words("kv-backup run /backup/archive --endpoints kv3.test:2379"),
        volume: "/backup".into(),
        cpu: Cpu::Emulated,
        ..Pod::default()
    };
    let restore = "kv-backup restore /backup/archive --output /backup/restored";
    site.start(&pod, 4)?;
    site.wait("a backup", |site| site.exec(&pod, restore))?;
    site.stop(&pod, Signal::TERM)?;

    pod.cpu = Cpu::Native;
    pod.command = words("kv-backup verify /backup/archive --work-dir /backup");
    site.complete(&pod, 4)?;
    println!("one architecture verifies the other's backup");
    Ok(())
}

fn pod(id: usize, cpu: Cpu) -> Pod {
    // The timing allows for the emulator. With a short log, an emptied node needs a snapshot.
    let command = format!(
        "kv-server --node-id={id} --cluster=kv1.test:2380,kv2.test:2380,kv3.test:2380 \
         --insecure --bind=0.0.0.0:2380 --client-bind=0.0.0.0:2379 --peer-auto-tls \
         --data-dir=/var/lib/etcd/data --log-keep-entries=1 --heartbeat-interval=300ms \
         --election-timeout-min=3s --election-timeout-max=6s"
    );
    Pod {
        name: format!("kv{id}"),
        host: format!("kv{id}.test"),
        command: words(&command),
        volume: "/var/lib/etcd".into(),
        cpu,
        ..Pod::default()
    }
}

fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

fn start_all(site: &mut Site, pods: &[Pod]) -> Result<(), Failure> {
    pods.iter().zip(1..).try_for_each(|(pod, address)| site.start(pod, address))
}

/// Makes node `id` the leader, and changes keys, leases, users and the history through its pod.
fn write_as_leader(site: &mut Site, pod: &Pod, id: usize) -> Result<(), Failure> {
    site.wait("a leader change", |site| site.exec(pod, &format!("{CLI} transfer-leader {id}")))?;

    let large = KEYS_PER_ROUND - 1;
    for command in [
        format!(
            "bench --connections 2 --in-flight 2 --value-size 8KiB --distribution sequential \
             --keep-keys --keys {large} --total {large}"
        ),
        format!("mv --prefix bench/ large/{id}/"),
        format!("lease grant 1h --id {id}"),
        // C's `char` is signed on only one of the architectures, so the key is not ASCII.
        format!("put größe/{id} small --lease {id}"),
        format!("user add user{id} --no-password"),
        "compact --keep 2".to_owned(),
    ] {
        site.exec(pod, &format!("{CLI} {command}"))?;
    }
    Ok(())
}

/// Waits until all pods vote and have the same state, and describes that state.
fn compare(site: &mut Site, pods: &[Pod], rounds: usize) -> Result<String, Failure> {
    let digest = site.wait("equal digests", |site| {
        let status = site.exec(&pods[2], &format!("{CLI} status --output json"))?;
        common_digest(&serde_json::from_str(&status).context(|| status.clone())?)
    })?;

    // The digest covers what was applied, but not what a node reads back from its files.
    let list = format!("{CLI} list --values --consistency stale");
    let lists: BTreeSet<_> =
        pods.iter().map(|pod| site.exec(pod, &list)).collect::<Result<_, _>>()?;
    let lengths: Vec<_> = lists.iter().map(|list| list.lines().count()).collect();
    let keys = rounds * KEYS_PER_ROUND;
    if lengths != [keys] {
        return Err(site.failure(&format!("expected one list of {keys} keys, got {lengths:?}")));
    }
    Ok(digest)
}

/// Reads the output of `kv-cli status`, which must show three voters with one index and digest.
fn common_digest(status: &Value) -> Result<String, Failure> {
    let nodes = status["nodes"].as_array().into_iter().flatten();
    let voters: Vec<_> = nodes
        .filter(|node| node["role"] == "leader" || node["role"] == "follower")
        .filter_map(|node| node["state_digest"].as_str().zip(node["applied_index"].as_u64()))
        .collect();

    match voters[..] {
        [first @ (digest, index), second, third] if first == second && first == third => {
            Ok(format!("digest {digest} at index {index}"))
        }
        _ => Err(Failure::new(format!("the nodes differ: {status}"))),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_different_or_missing_digest_fails_the_comparison() {
        let compare = |digests: [Option<&str>; 3]| {
            let node = |it| json!({ "role": "follower", "applied_index": 7, "state_digest": it });
            common_digest(&json!({ "nodes": digests.map(node) }))
        };

        assert_eq!(compare([Some("ab"); 3]).unwrap(), "digest ab at index 7");
        assert!(compare([Some("ab"), Some("ab"), Some("cd")]).is_err());
        assert!(compare([None, Some("ab"), Some("ab")]).is_err());
        assert!(compare([None; 3]).is_err());
    }
}
