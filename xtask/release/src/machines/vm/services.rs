//! Runs the packages under the service managers that need a kernel of their own: systemd with the
//! memory controller of cgroup v2, and Docker Engine.

use xtask::failure::Failure;

use super::qemu::{Hardware, Init, Vm};
use crate::machines::shell::Shell;

const CLI: &str = "kv-cli --timeout 60s";

/// Prints the default cache size, which is 1/64 of the memory that the node has detected.
const CACHE_SIZE: &str = "config list | grep ^cache-size | cut -f 2";

const COMPOSE: &str = "docker compose -f /packages/share/quorate/compose.yaml";

/// The node must detect each kind of limit, and store more data than fits in its memory.
pub(super) fn cgroup(hardware: &Hardware) -> Result<(), Failure> {
    let vm = hardware.boot(Init::Systemd, &[])?;
    vm.expect("stat --file-system --format=%T /sys/fs/cgroup", "cgroup2fs")?;
    vm.run("dpkg --install /packages/quorate.deb")?;

    for (limit, cache_size) in [
        ("system.slice MemoryMax=1G", "16MiB"),
        ("kv-server MemoryHigh=512M", "8MiB"),
        ("kv-server MemoryMax=256M", "4MiB"),
    ] {
        vm.run(&format!("systemctl set-property {limit}; systemctl restart kv-server"))?;
        vm.expect(&format!("{CLI} {CACHE_SIZE}"), cache_size)?;
        println!("the node detects the limit {limit}");
    }

    vm.run(&format!(
        "{CLI} bench --connections 2 --in-flight 4 --value-size 256KiB --distribution sequential \
         --keep-keys --keys 1280 --total 1280
        systemctl restart kv-server"
    ))?;
    vm.expect(&format!("{CLI} list bench/ --count-only"), "1280")?;
    vm.expect("grep oom_kill /proc/vmstat", "oom_kill 0")?;
    println!("with 256 MiB of memory, the node stores 320 MiB and restarts with them");
    Ok(())
}

/// Follows "Three nodes with Compose" in `docs/operate/containers.md`.
pub(super) fn compose(hardware: &Hardware) -> Result<(), Failure> {
    let vm = hardware.boot(Init::Systemd, &[])?;
    vm.run("systemctl enable --now docker; docker load --input /packages/image.tar")?;
    vm.run(&format!("{COMPOSE} up --wait; {COMPOSE} exec kv1 {CLI} put colour green"))?;
    wait_for_colour(&vm, "green")?;
    println!("three containers become healthy, and serve on their published ports");

    vm.run(&format!(
        "{COMPOSE} rm --stop --force kv3
        docker volume rm quorate_kv3
        {COMPOSE} up --detach"
    ))?;
    vm.wait_until(&format!("{COMPOSE} exec kv3 kv-server resolve /var/lib/etcd --rejoin"))?;
    vm.run(&format!("{COMPOSE} up --wait"))?;
    wait_for_colour(&vm, "green")?;
    println!("a container with an empty volume recovers after the confirmation");

    // Docker's own files must be on disk, but the write after them is the nodes' responsibility.
    vm.run(&format!("sync; {COMPOSE} exec kv3 {CLI} put colour blue"))?;
    vm.cut_power();
    let vm = hardware.boot(Init::Systemd, &[])?;
    wait_for_colour(&vm, "blue")?;
    println!("the cluster returns after a power cut");
    Ok(())
}

/// Waits until each node has this value in its own copy.
fn wait_for_colour(vm: &Vm, colour: &str) -> Result<(), Failure> {
    for port in [2379, 22379, 32379] {
        vm.wait_until(&format!(
            "/packages/bin/{CLI} --endpoints 127.0.0.1:{port} get colour --consistency stale | \
             grep -x {colour}"
        ))?;
    }
    Ok(())
}
