//! What the two units guarantee on a machine whose network, disks or peers are missing, and what
//! they do with the configuration file.

use xtask::failure::Failure;

use super::container::{Container, Site};
use crate::machines::shell::Shell;

const CONFIG: &str = "/etc/kv-server.toml";
const DROP_IN: &str = "/etc/systemd/system/kv-server.service.d/override.conf";
const PUT: &str = "kv-cli --timeout 60s put colour green";
const GET: &str = "kv-cli --timeout 60s get colour";

/// Boots a machine, installs the package, and writes `options` to the configuration file.
fn install<'a>(site: &'a Site, options: &str) -> Result<Container<'a>, Failure> {
    let node = site.boot("node")?;
    node.run("dpkg -i /packages/quorate.deb")?;
    node.write(CONFIG, options)?;
    Ok(node)
}

/// Installs the previous release with a configuration file that every user can read, as a node
/// with another user or group needs.
fn install_previous_with_public_config(node: &Container<'_>) -> Result<(), Failure> {
    node.run("dpkg -i /packages/previous.deb")?;
    node.run(&format!("chown root:root {CONFIG}; chmod 644 {CONFIG}")).map(drop)
}

/// Waits until systemd has restarted a unit `count` times. Fails if systemd has given up.
fn await_restarts(node: &Container<'_>, unit: &str, count: u32) -> Result<(), Failure> {
    let has_restarted = format!("(($(systemctl show {unit} -P NRestarts) >= {count}))");
    let has_settled = format!(
        "[[ $(systemctl show {unit} -P Job,SubState | xargs) =~ ^(dead|failed|running)$ ]]"
    );

    node.wait_until(&format!("{has_restarted} || {has_settled}"))?;
    node.run(&has_restarted).map(drop)
}

pub(super) fn late_address(site: &Site) -> Result<(), Failure> {
    let node = install(site, "secure = true\nbind = '192.0.2.1:8080'")?;
    node.run("kv-server resolve /var/lib/kv-server --bootstrap")?;
    node.write(DROP_IN, "[Service]\nRestartSec=0.1")?;
    node.run("systemctl daemon-reload; systemctl start --no-block kv-server")?;
    await_restarts(&node, "kv-server", 15)?;

    node.run("ip address add 192.0.2.1/32 dev lo")?;
    node.wait_until("systemctl is-active kv-server")?;
    println!("the node starts when its address appears, after 15 failures");
    Ok(())
}

pub(super) fn late_default_disk(site: &Site) -> Result<(), Failure> {
    let mut node = install(site, "")?;
    // A new file system belongs to root.
    node.run("mkdir /var/lib/kv-server /disk")?;
    survive_failed_mounts(&mut node, "/var/lib/kv-server")
}

pub(super) fn late_other_disk(site: &Site) -> Result<(), Failure> {
    let mut node = install(site, r#"data-dir = '/srv/link/node "1 %z'"#)?;
    node.run("install -d -o kv-server /srv/kv /disk; ln -s kv /srv/link")?;
    survive_failed_mounts(&mut node, "/srv/kv")
}

/// Boots while the mounts of the data disk `/disk` and of the archive fail. Nothing but the two
/// services retries those mounts.
fn survive_failed_mounts(node: &mut Container<'_>, mount_point: &str) -> Result<(), Failure> {
    node.write(
        "/etc/systemd/system/attach.service",
        "[Unit]\nStartLimitIntervalSec=0\n[Service]\nType=oneshot\nExecStart=test -e /run/attached",
    )?;
    let options = "none bind,nofail,_netdev,x-systemd.requires=attach.service";
    node.write("/etc/fstab", &format!("/disk {mount_point} {options}\n/share /mnt {options}"))?;
    node.write("/etc/kv-backup.env", "KV_BACKUP_URL=/mnt/archive")?;

    node.run(&format!(
        "install -d -o kv-backup /mnt /share
        touch /run/attached
        systemctl daemon-reload
        systemctl start {mount_point}
        systemctl enable --now kv-server
        systemctl enable kv-backup
        {PUT}"
    ))?;

    node.crash_and_boot()?;
    node.wait_until(
        "(($(journalctl -b -u kv-server | grep -c 'Dependency failed\\|cannot mount') > 2))",
    )?;
    await_restarts(node, "kv-backup", 1)?;
    node.expect(&format!("find {mount_point} /mnt -mindepth 1"), "")?;

    node.run("touch /run/attached")?;
    node.expect(GET, "green")?;
    node.wait_until("kv-backup verify /share/archive")?;
    println!("both services retry a failed mount, and write nothing below its mount point");
    Ok(())
}

pub(super) fn stays_stopped(site: &Site) -> Result<(), Failure> {
    // Longer than the interval of the retries.
    const LATER_STATE: &str = "sleep 8; systemctl show kv-server -P ActiveState";

    let node = install(site, "")?;
    // The second start finds the node running, but starts the node's dependencies again.
    node.run(
        "systemctl start kv-server
        systemctl start kv-server
        process=$(systemctl show kv-server -P MainPID)
        kill $process
        tail --pid=$process --follow /dev/null",
    )?;
    node.expect(LATER_STATE, "inactive")?;

    node.write(
        "/etc/systemd/system/attach.service",
        "[Service]\nType=oneshot\nExecStart=test -e /run/attached",
    )?;
    node.write(DROP_IN, "[Unit]\nRequires=attach.service\nAfter=attach.service")?;
    node.run("systemctl daemon-reload")?;
    node.expect_failure("systemctl start kv-server")?;
    node.run("systemctl stop kv-server; touch /run/attached")?;
    node.expect(LATER_STATE, "inactive")?;
    println!("no retry starts a node that the operator has stopped");
    Ok(())
}

/// Each of these drop-ins relies on `StateDirectory=` in the unit.
pub(super) fn drop_ins(site: &Site) -> Result<(), Failure> {
    const ACCESS: &str = "stat -Lc %U:%G:%a /var/lib/kv-server";

    let node = site.boot("node")?;
    for options in [
        "ProtectSystem=strict\nGroup=daemon\nStateDirectoryMode=0750",
        "DynamicUser=yes\nExecStart=\nExecStart=kv-server --data-dir ${STATE_DIRECTORY}",
    ] {
        node.write(DROP_IN, &format!("[Service]\n{options}"))?;
        install_previous_with_public_config(&node)?;
        node.run(&format!("systemctl start kv-server; {PUT}"))?;
        let access = node.run(ACCESS)?;

        node.run("dpkg -i /packages/quorate.deb; systemctl restart kv-server")?;
        node.expect(GET, "green")?;
        node.expect(ACCESS, &access)?;
        node.run("dpkg --purge quorate; rm -r /var/lib/kv-server")?;
    }
    println!("drop-ins for the previous release's unit keep working after an upgrade");
    Ok(())
}

/// The previous release opened a port without TLS to the network, which now needs consent.
pub(super) fn open_port(site: &Site) -> Result<(), Failure> {
    const UPGRADE: &str = "dpkg -i /packages/quorate.deb 2>&1 >/dev/null";

    let node = site.boot("node")?;
    node.run("dpkg -i /packages/previous.deb")?;
    node.write(CONFIG, "client-bind = '0.0.0.0:9080'")?;
    node.run(&format!("systemctl start kv-server; {PUT}"))?;

    let warning = node.run(UPGRADE)?;
    let Some((_, drop_in)) = warning.split_once("and add:\n") else {
        return Err(node.failure(&format!("the upgrade names no step: {warning}")));
    };
    node.write(DROP_IN, drop_in)?;
    node.expect(UPGRADE, "")?;

    node.run("systemctl restart kv-server; systemctl reload kv-server")?;
    node.expect(GET, "green")?;
    println!("an upgrade prints the step that an open port needs, until it has been taken");
    Ok(())
}

pub(super) fn no_quorum(site: &Site) -> Result<(), Failure> {
    let mut node = install(site, "cluster = '127.0.0.1:8080,127.0.0.1:8081,127.0.0.1:8082'")?;
    node.run("systemctl enable kv-server")?;

    node.reboot()?;
    node.wait_until("systemctl is-active multi-user.target")?;
    node.wait_until("systemctl show kv-server -P StatusText | grep waiting")?;
    println!("the machine reaches multi-user.target while the node waits for a quorum");
    Ok(())
}

pub(super) fn sandbox(site: &Site) -> Result<(), Failure> {
    let node = install(site, "secure = true\nbind = '0.0.0.0:8080'\ndata-dir = '/var/tmp/kv'")?;
    node.write("/etc/kv-backup.env", "KV_BACKUP_URL=/var/tmp/archive")?;
    node.run(
        "ip address add 192.0.2.1/32 dev lo
        runuser -u kv-server -- kv-server resolve /var/tmp/kv --bootstrap
        systemctl start kv-server
        systemctl stop kv-server
        test -f /var/tmp/kv/meta
        systemctl start kv-server kv-backup",
    )?;
    node.wait_until("test -d /var/tmp/archive")?;

    node.wait_until(&format!(
        "KV_CREDENTIALS=/var/tmp/kv/credentials {PUT} --endpoints 192.0.2.1:9080"
    ))?;
    println!("the sandbox hides neither /var/tmp nor the machine's addresses");
    Ok(())
}

pub(super) fn reload(site: &Site) -> Result<(), Failure> {
    let node = install(site, "secure = true")?;
    let process = node.run("systemctl start kv-server; systemctl show kv-server -P MainPID")?;

    node.write(CONFIG, "secure = true\nverbos = true")?;
    node.expect_failure("systemctl reload kv-server")?;
    node.wait_until("journalctl -t kv-server | grep 'line 2: unknown option'")?;

    node.write(CONFIG, "secure = true\nverbose = true")?;
    node.run("systemctl reload kv-server")?;
    node.wait_until("journalctl -t kv-server | grep 'now in effect: verbose'")?;
    node.expect("systemctl show kv-server -P MainPID", &process)?;
    println!("a reload fails on an invalid file, and the node keeps running");

    node.write(DROP_IN, "[Service]\nExecStart=\nExecStart=kv-server --config /etc/other.toml")?;
    node.run(&format!(
        "mv {CONFIG} /etc/other.toml
        systemctl daemon-reload
        systemctl restart kv-server
        sed -i /verbose/d /etc/other.toml
        systemctl reload kv-server || true"
    ))?;
    node.wait_until("journalctl -I -u kv-server | grep 'now in effect: verbose'")?;
    println!("the check of the packaged file does not prevent the reload of another file");
    Ok(())
}

pub(super) fn private_config(site: &Site) -> Result<(), Failure> {
    let node = install(site, "")?;
    let access = format!("stat -c %G:%a {CONFIG}");
    node.expect(&access, "kv-server:640")?;

    for (user, expected) in [("kv-server", "kv-server:640"), ("daemon", "root:644")] {
        let drop_in = format!("[Service]\nUser={user}");
        node.write(DROP_IN, &drop_in)?;
        node.run("dpkg --purge quorate")?;
        install_previous_with_public_config(&node)?;
        node.run(&format!(
            "echo 'name = \"edited\"' >>{CONFIG}
            systemctl start kv-server
            kv-cli --timeout 60s put colour {user}

            dpkg -i /packages/quorate.deb </dev/null
            systemctl restart kv-server"
        ))?;
        node.expect(GET, user)?;
        node.expect(&access, expected)?;
        node.run("systemctl stop kv-server; rm -r /var/lib/kv-server")?;
    }
    println!("the configuration file becomes private, unless the node could then not read it");
    Ok(())
}

pub(super) fn one_directory(site: &Site) -> Result<(), Failure> {
    let node = install(site, "")?;
    node.run(&format!("systemctl start kv-server; {PUT}; kv-cli snapshot save /srv/backup"))?;

    for options in ["", "data-dir = 'relative'"] {
        node.write(CONFIG, options)?;
        node.run(&format!(
            "systemctl stop kv-server
            rm -r /var/lib/kv-server
            cd /srv
            kv-server restore --snapshot /srv/backup --config {CONFIG}
            systemctl start kv-server"
        ))?;
        node.expect(GET, "green")?;
    }
    println!("a restore with the service's configuration file fills the service's directory");

    node.write(CONFIG, "")?;
    let data_dir =
        format!("kv-server --config {CONFIG} --print-config | grep data-dir | cut -d'\"' -f2");
    node.expect(&data_dir, "/var/lib/kv-server")?;
    node.expect(&format!("cd /srv; mkdir kv-data; {data_dir}"), "kv-data")?;
    println!("a node that is started by hand keeps its existing ./kv-data");
    Ok(())
}
