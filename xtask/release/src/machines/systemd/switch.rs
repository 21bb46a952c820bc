//! Switches from Debian's etcd to a standby, beside applications whose units depend on etcd's.
//!
//! The script of `--stop-source` and the commands that undo it are read from the manual, so they
//! run exactly as a reader would copy them.

use xtask::failure::Failure;

use super::container::{Container, Site};
use crate::machines::shell::Shell;
use crate::manual::Section;

const PAGE: &str = "docs/from-etcd/standby.md";

/// The manual's hosts, by the last number of their addresses.
const STANDBY_HOSTS: [usize; 3] = [1, 2, 3];
const ETCD_HOSTS: [usize; 3] = [4, 5, 6];

/// Each member runs one application for each of these ways to depend on `etcd.service`.
const DEPENDENCIES: [&str; 3] = ["Requires", "BindsTo", "PartOf"];
const APPLICATIONS: &str = "app-Requires app-BindsTo app-PartOf";

/// Fails while etcd runs. A gateway has the same process name, but does not lock the database.
const LOCK_DATABASE: &str = "flock --nonblock /var/lib/etcd/default/member/snap/db true";

const CLI: &str = "kv-cli --timeout 60s";
const ETCDCTL: &str = "etcdctl --dial-timeout 60s --command-timeout 60s";

/// Records the script's exit code, which differs from that of the switch.
const SWITCH: &str = "migrate switch --stop-source 'sh /srv/stop-etcd.sh; code=$?; \
                      echo $code >/srv/exit-code; exit $code'";

pub(super) fn beside_applications(site: &Site) -> Result<(), Failure> {
    let standby = start_standby(site)?;
    let mut members = start_etcd(site)?;
    start_mirror(&standby)?;

    let applications = application_runs(&members)?;
    cancel_partial_switch(&standby, &members, &applications)?;
    switch_without_one_gateway(&standby, &members, &applications)?;

    for member in &members {
        member.run(&format!("systemctl restart {APPLICATIONS}"))?;
    }
    expect_replaced(&standby, &members, "a restart of the applications")?;

    members.iter_mut().try_for_each(Container::reboot)?;
    expect_replaced(&standby, &members, "a reboot")?;

    remove_gateways(&members[0])
}

/// The script cannot log in to the last member, so it stops only a majority.
fn cancel_partial_switch(
    standby: &Container<'_>,
    members: &[Container<'_>],
    applications: &[String],
) -> Result<(), Failure> {
    members[2].run("systemctl stop ssh")?;
    standby.expect_failure(&format!("{CLI} {SWITCH}"))?;
    standby.expect("cat /srv/exit-code", "1")?;
    members[0].run(LOCK_DATABASE)?;
    members[1].run(LOCK_DATABASE)?;
    members[2].expect_failure(LOCK_DATABASE)?;
    expect_same_runs(members, applications)?;
    println!("the script fails if a member still runs, and stops no application");

    members[2].run("systemctl start ssh")?;
    for member in &members[..2] {
        member.run(&script_below("### Undo the script")?)?;
    }
    for member in members {
        member.wait_until("systemctl is-active etcd && ss -Hltn 'sport = 2380' | grep .")?;
    }
    standby.run(&format!("{CLI} migrate switch --cancel"))?;

    for (host, member) in ETCD_HOSTS.iter().zip(members) {
        // A closed standby would reject these writes.
        member.wait_until(&format!("{ETCDCTL} put cancelled yes"))?;
        member.run(&format!("{ETCDCTL} --endpoints 10.0.0.{host}:2379 put cancelled yes"))?;
    }
    expect_same_runs(members, applications)?;
    println!("after a cancellation, etcd accepts writes at all addresses");
    Ok(())
}

/// The last member lacks etcd's binary during the switch, so its gateways cannot start.
fn switch_without_one_gateway(
    standby: &Container<'_>,
    members: &[Container<'_>],
    applications: &[String],
) -> Result<(), Failure> {
    standby.wait_until(&format!("{CLI} migrate switch --dry-run"))?;
    members[2].run("mv /usr/bin/etcd /usr/bin/etcd.away")?;

    let output = standby.run(&format!("{CLI} {SWITCH}"))?;
    println!("{output}");
    standby.expect("cat /srv/exit-code", "0")?;
    let warnings: Vec<_> = output.lines().filter(|line| line.contains("did not start")).collect();
    if !matches!(warnings[..], [warning] if warning.contains("10.0.0.6")) {
        return Err(standby.failure("the script must report the gateways of 10.0.0.6 alone"));
    }
    println!("the script reports a gateway that did not start, and exits with 0");

    // A restart of the gateway must not spread to the applications either.
    members[2].wait_until("(($(systemctl show etcd-gateway@10.0.0.6:2379 -P NRestarts) > 5))")?;
    members[2].run("mv /usr/bin/etcd.away /usr/bin/etcd")?;
    expect_replaced(standby, members, "the switch")?;
    expect_same_runs(members, applications)
}

/// Follows the last step of the switch. An application's start then pulls in only the empty unit.
fn remove_gateways(member: &Container<'_>) -> Result<(), Failure> {
    member.run(
        "systemctl stop 'etcd-gateway@*'
        rm /etc/systemd/system/etcd-gateway@.service
        systemctl daemon-reload
        systemctl stop etcd
        systemctl start etcd",
    )?;
    member.expect_failure("pgrep --exact etcd")?;
    println!("without the gateways, etcd.service starts, and runs no process");
    Ok(())
}

/// Checks that the applications run, and that both addresses of each member lead to the standby.
fn expect_replaced(
    standby: &Container<'_>,
    members: &[Container<'_>],
    event: &str,
) -> Result<(), Failure> {
    for (host, member) in ETCD_HOSTS.iter().zip(members) {
        for dependency in DEPENDENCIES {
            member.wait_until(&format!("systemctl is-active app-{dependency}"))?;
        }

        for address in [format!("10.0.0.{host}"), "127.0.0.1".to_owned()] {
            let value = format!("{event}, through {address} on {host}");
            member
                .wait_until(&format!("{ETCDCTL} --endpoints {address}:2379 put last '{value}'"))?;
            standby.expect(&format!("{CLI} get last"), &value)?;
        }
        member.run(LOCK_DATABASE)?;
    }

    println!("after {event}, the applications run, and etcd's addresses lead to the standby");
    Ok(())
}

/// Returns, for each member, a text that changes if an application stops or restarts.
fn application_runs(members: &[Container<'_>]) -> Result<Vec<String>, Failure> {
    let show = format!("systemctl show {APPLICATIONS} -p Id,ActiveState,InvocationID");
    members.iter().map(|member| member.run(&show)).collect()
}

fn expect_same_runs(members: &[Container<'_>], before: &[String]) -> Result<(), Failure> {
    for ((member, before), now) in members.iter().zip(before).zip(application_runs(members)?) {
        if now != *before {
            return Err(member.failure(&format!("an application has been stopped:\n{now}")));
        }
    }
    Ok(())
}

/// One node stands in for all three, because the scenario is about etcd's machines.
fn start_standby(site: &Site) -> Result<Container<'_>, Failure> {
    let standby = site.boot("standby")?;
    standby.set_addresses(&STANDBY_HOSTS)?;
    standby.run("dpkg --install /packages/quorate.deb")?;
    standby.write(
        "/etc/kv-server.toml",
        "insecure = true\nclient-bind = '0.0.0.0:9080'\nclient-advertise = '10.0.0.1:9080'",
    )?;
    standby.run("kv-server resolve /var/lib/kv-server --bootstrap; systemctl start kv-server")?;

    standby.write("/srv/stop-etcd.sh", &script_below("## Switch")?)?;
    standby.write("~root/.ssh/config", "StrictHostKeyChecking accept-new")?;
    standby.run(
        "ssh-keygen -q -t ed25519 -N '' -f ~root/.ssh/id_ed25519
        cp ~root/.ssh/id_ed25519.pub /shared/",
    )?;
    Ok(standby)
}

fn start_mirror(standby: &Container<'_>) -> Result<(), Failure> {
    let endpoints = ETCD_HOSTS.map(|host| format!("10.0.0.{host}:2379")).join(",");
    standby.write("/etc/kv-mirror.env", &format!("KV_MIGRATE_FROM_ETCD={endpoints}"))?;
    standby.run("systemctl start kv-mirror")?;
    standby.wait_until(&format!("{CLI} migrate switch --dry-run"))
}

/// Debian's unit has `Type=notify`, `Restart=on-abnormal` and an environment file.
fn start_etcd(site: &Site) -> Result<Vec<Container<'_>>, Failure> {
    let members = ETCD_HOSTS.iter().map(|&host| prepare_member(site, host));
    let members = members.collect::<Result<Vec<_>, _>>()?;

    // What `systemctl edit` has left on one member must not bring etcd back.
    members[0].write(
        "/etc/systemd/system/etcd.service.d/override.conf",
        "[Service]
        Restart=always
        ExecStart=
        ExecStart=/usr/bin/etcd --log-level warn
        ExecStartPost=sh -c 'ss -Hltn sport = 2380 | grep .'",
    )?;

    for member in &members {
        member.run("systemctl enable etcd; systemctl start --no-block etcd")?;
    }
    for member in &members {
        member.wait_until("systemctl is-active etcd")?;
        member.run(&format!("systemctl enable --now {APPLICATIONS}"))?;
    }
    Ok(members)
}

fn prepare_member(site: &Site, host: usize) -> Result<Container<'_>, Failure> {
    let member = site.boot(&format!("etcd{host}"))?;
    member.set_addresses(&[host])?;
    member.run(
        "install -D -m 600 /shared/id_ed25519.pub ~root/.ssh/authorized_keys
        systemctl start ssh",
    )?;

    let peers = ETCD_HOSTS.map(|host| format!("etcd{host}=http://10.0.0.{host}:2380")).join(",");
    let environment = format!(
        "ETCD_NAME=etcd{host}
        ETCD_INITIAL_CLUSTER={peers}
        ETCD_LISTEN_PEER_URLS=http://10.0.0.{host}:2380
        ETCD_INITIAL_ADVERTISE_PEER_URLS=http://10.0.0.{host}:2380
        ETCD_LISTEN_CLIENT_URLS=http://10.0.0.{host}:2379,http://127.0.0.1:2379
        ETCD_ADVERTISE_CLIENT_URLS=http://10.0.0.{host}:2379"
    );
    member.write("/etc/default/etcd", &environment)?;

    // An application starts only if it can write through the member's loopback address.
    for dependency in DEPENDENCIES {
        let unit = format!(
            "[Unit]
            {dependency}=etcd.service
            After=etcd.service
            [Service]
            ExecStartPre={ETCDCTL} put started/%H/%n yes
            ExecStart=sleep infinity
            [Install]
            WantedBy=multi-user.target"
        );
        member.write(&format!("/etc/systemd/system/app-{dependency}.service"), &unit)?;
    }

    member.wait_until(&format!("ip address show host0 | grep 10.0.0.{host}/"))?;
    Ok(member)
}

/// Returns the first block of shell commands below a heading of the page.
fn script_below(heading: &str) -> Result<String, Failure> {
    Section::read(PAGE, heading)?.script(0)
}
