//! Follows `docs/start/install.md` on one machine, with each of the two packages.

use xtask::failure::Failure;

use super::container::{Container, Site};
use crate::machines::shell::Shell;

pub(super) fn debian(site: &Site) -> Result<(), Failure> {
    let mut node = site.boot("node")?;
    node.run("apt-get install --yes /packages/quorate.deb")?;
    node.expect("systemctl show kv-server -P ActiveState", "inactive")?;
    node.expect("systemctl show kv-server -P UnitFileState", "disabled")?;
    println!("installing the package neither starts nor enables the node");

    use_installation(&mut node, "/usr")?;

    node.run(
        r#"install -d -o kv-server /srv/elsewhere
        echo 'data-dir = "/srv/elsewhere"' >>/etc/kv-server.toml
        systemctl restart kv-server
        kv-cli --timeout 60s put colour red
        test -f /srv/elsewhere/meta"#,
    )?;
    println!("a data-dir in the configuration file overrides the default");

    node.run(
        "apt-get purge --yes quorate
        test ! -e /usr/bin/kv-server
        test ! -e /etc/kv-server.toml",
    )?;
    node.expect_failure("pgrep --list-name '^kv-'")?;
    node.expect("find /etc/systemd -name 'kv-*'", "")?;

    node.run(
        "apt-get install --yes /packages/quorate.deb
        systemctl start kv-server
        kv-backup verify /srv/archive",
    )?;
    // The purge removed the configuration, so the node uses its first data directory again.
    node.expect("kv-cli --timeout 60s get colour", "green")?;
    println!("a purge stops and disables both services, and keeps the data and the backup");
    Ok(())
}

pub(super) fn tarball(site: &Site) -> Result<(), Failure> {
    let mut node = site.boot("node")?;
    node.run(
        "tar -xzf /packages/quorate.tar.gz -C /usr/local --strip-components=1 --no-overwrite-dir
        useradd --system --user-group kv-server
        useradd --system --user-group kv-backup
        install -m 640 -g kv-server /usr/local/share/quorate/kv-server.toml /etc/
        systemctl daemon-reload",
    )?;

    use_installation(&mut node, "/usr/local")
}

/// Uses the manual pages, completions, sample files and units below `prefix`.
fn use_installation(node: &mut Container<'_>, prefix: &str) -> Result<(), Failure> {
    for binary in ["kv-server", "kv-cli", "kv-backup"] {
        node.run(&format!(
            "zgrep '^.TH {binary}' {prefix}/share/man/man1/{binary}.1*
            source {prefix}/share/bash-completion/completions/{binary}
            complete -p {binary}"
        ))?;
    }
    node.expect("systemd-analyze verify --man=no kv-{server,backup,mirror}.service", "")?;

    node.run(&format!(
        "systemctl enable --now kv-server
        kv-cli --timeout 60s put colour green
        test -f /var/lib/kv-server/meta

        install -d -o kv-backup /srv/archive
        install -m 600 {prefix}/share/quorate/kv-backup.env /etc/
        echo KV_BACKUP_URL=/srv/archive >>/etc/kv-backup.env
        systemctl enable --now kv-backup"
    ))?;
    node.wait_until("kv-backup restore /srv/archive -o /srv/backup.snap")?;
    node.run("kv-server snapshot verify /srv/backup.snap")?;

    node.reboot()?;
    node.wait_until("systemctl is-active kv-server && systemctl is-active kv-backup")?;
    node.expect("kv-cli --timeout 60s get colour", "green")?;
    println!("the node serves and is backed up, and both services return after a reboot");
    Ok(())
}
