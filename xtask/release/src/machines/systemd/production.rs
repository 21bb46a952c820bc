//! Sets up the three machines of `docs/start/production.md`, and follows the manual's procedures.
//!
//! The commands are those of the manual, so change both together.

use xtask::failure::{Context, Failure};

use super::container::{Container, Site};
use crate::machines::shell::Shell;

const CLI: &str = "kv-cli --credentials /var/lib/kv-server/credentials --timeout 60s";

/// The application keeps the credentials from the setup through all procedures.
const APPLICATION: &str = "kv-cli --credentials /shared/app --timeout 60s";

const ARCHIVE: &str = "/srv/archive --identity /shared/backup-key.txt";

pub(super) fn life_cycle(site: &Site) -> Result<(), Failure> {
    let mut cluster = Cluster::set_up(site, Package::Current)?;
    cluster.check("the setup")?;

    for node in &mut cluster.nodes {
        node.reboot()?;
        node.wait_until(&format!("{CLI} status --require members"))?;
    }
    cluster.check("a rolling reboot")?;

    cluster.crash_and_boot()?;
    cluster.check("a crash of all machines")?;

    cluster.recover()?;
    cluster.check("a recovery from one node")?;

    cluster.restore()?;
    cluster.check("a restore from the archive")
}

/// Follows "Rolling upgrade" in `docs/operate/upgrading.md`.
pub(super) fn upgrade(site: &Site) -> Result<(), Failure> {
    const SERVER_PID: &str = "systemctl show kv-server -P MainPID";

    let mut cluster = Cluster::set_up(site, Package::Previous)?;
    cluster.check("the setup with the previous release")?;

    for node in &cluster.nodes {
        let pid = node.run(SERVER_PID)?;
        let configuration = node.run("cat /etc/kv-server.toml")?;

        // This fails if dpkg asks about the configuration file, as an unattended upgrade would.
        node.run("dpkg --install /packages/quorate.deb 2>warnings")?;
        node.expect("cat warnings", "")?;
        node.expect(SERVER_PID, &pid)?;
        node.expect("cat /etc/kv-server.toml", &configuration)?;
    }
    cluster.nodes[0].wait_until(&runs_installed_binary("kv-backup"))?;
    cluster.nodes[1].expect("systemctl show kv-backup -P ActiveState", "inactive")?;
    println!("the new package keeps the configuration, and restarts only a running archiver");

    for index in 0..cluster.nodes.len() {
        let node = &cluster.nodes[index];
        node.run("systemctl restart kv-server")?;
        node.wait_until(&runs_installed_binary("kv-server"))?;
        cluster.check(&format!("the upgrade of node {}", index + 1))?;
    }

    cluster.crash_and_boot()?;
    cluster.check("a crash of all machines")?;

    cluster.restore()?;
    cluster.check("a restore from the archive that both releases wrote")
}

/// Returns a command that fails while a service still runs a binary that has been replaced.
fn runs_installed_binary(service: &str) -> String {
    format!("test /proc/$(systemctl show {service} -P MainPID)/exe -ef /usr/bin/{service}")
}

#[derive(Clone, Copy, Debug)]
enum Package {
    Current,
    /// The package of [`xtask::releases::LATEST`].
    Previous,
}

#[derive(Debug)]
struct Cluster<'a> {
    /// The machines at 10.0.0.1 to 10.0.0.3. The first one also runs the archiver.
    nodes: Vec<Container<'a>>,
    /// The package whose guide the configuration follows.
    package: Package,
    /// The values that the application has written, in the order of their keys.
    written: Vec<String>,
}

impl<'a> Cluster<'a> {
    fn set_up(site: &'a Site, package: Package) -> Result<Self, Failure> {
        let nodes = (1..=3).map(|number| prepare_machine(site, number, package));
        let nodes = nodes.collect::<Result<_, _>>()?;
        let cluster = Self { nodes, package, written: Vec::new() };

        let first = &cluster.nodes[0];
        cluster.configure(1, "secure = true")?;
        first.run(
            "kv-server resolve /var/lib/kv-server --bootstrap
            systemctl enable --now kv-server",
        )?;
        first.expect(&format!("{CLI} auth status"), "authentication is enabled; you are root")?;
        cluster.add_other_nodes()?;

        // The application gets a certificate, and access to one prefix.
        first.run(&format!(
            "{CLI} role add app
            {CLI} role grant app readwrite app/ --prefix
            {CLI} user add app --role app --no-password
            {CLI} cert client app --out /shared/app"
        ))?;

        // The archiver gets a user of its own, and encrypts the archive.
        first.run(&format!(
            "{CLI} user add backup --role root --no-password
            mkdir -p /etc/kv-backup
            {CLI} cert client backup --out /etc/kv-backup/credentials
            chown -R kv-backup: /etc/kv-backup
            install -d -o kv-backup -g kv-backup /srv/archive

            install -m 600 /dev/null /etc/kv-backup.env
            echo KV_CREDENTIALS=/etc/kv-backup/credentials >>/etc/kv-backup.env
            echo KV_BACKUP_URL=/srv/archive >>/etc/kv-backup.env
            echo KV_BACKUP_RECIPIENT=$(kv-backup keygen /shared/backup-key.txt) >>/etc/kv-backup.env
            echo KV_BACKUP_KEEP=7d >>/etc/kv-backup.env

            {CLI} config set backup-max-age 10m
            systemctl enable --now kv-backup
            cp /var/lib/kv-server/tls/keyring /shared/"
        ))?;
        first.wait_until(&format!("kv-backup verify {ARCHIVE}"))?;
        Ok(cluster)
    }

    fn configure(&self, number: usize, more_options: &str) -> Result<(), Failure> {
        let switch = match self.package {
            Package::Current => "",
            Package::Previous => "production = true",
        };
        let options = format!(
            r#"{switch}
            bind = "10.0.0.{number}:8080"
            metrics-bind = "10.0.0.{number}:9081"
            {more_options}"#
        );
        self.nodes[number - 1].write("/etc/kv-server.toml", &options)
    }

    fn add_other_nodes(&self) -> Result<(), Failure> {
        for number in [2, 3] {
            let token = self.nodes[0].stdout_of(&format!("{CLI} join-token"))?;
            self.configure(number, &format!("join = '10.0.0.1:8080'\njoin-token = '{token}'"))?;
            self.nodes[number - 1].run("systemctl enable --now kv-server")?;
        }
        self.wait_for_all_members()
    }

    fn wait_for_all_members(&self) -> Result<(), Failure> {
        for (number, node) in (1..).zip(&self.nodes) {
            node.wait_until("systemctl is-active kv-server")?;
            node.wait_until(&format!("curl --fail-with-body http://10.0.0.{number}:9081/readyz"))?;
        }

        let first = &self.nodes[0];
        first.wait_until(&format!("test $({CLI} member list | grep -c 'voter$') = 3"))?;
        first.wait_until(&format!("{CLI} status --require members"))
    }

    /// Checks that the cluster accepts a write, that every node has all writes so far, and that the
    /// application has no more than its permissions.
    fn check(&mut self, event: &str) -> Result<(), Failure> {
        self.wait_for_all_members()?;

        let first = &self.nodes[0];
        first.run(&format!("{APPLICATION} put app/{:02} '{event}'", self.written.len()))?;
        self.written.push(event.to_owned());
        first.expect(&format!("! {APPLICATION} get billing/key"), "kv-cli: permission denied")?;

        let expected = self.written.join("\n");
        for (number, node) in (1..).zip(&self.nodes) {
            // A node serves a stale read from its own copy.
            node.wait_until(&format!(
                "{APPLICATION} --endpoints 10.0.0.{number}:9080 list app/ --print-value-only \
                 --consistency stale | diff - <(echo '{expected}')"
            ))?;
        }

        println!("three voters have every write after {event}");
        Ok(())
    }

    fn crash_and_boot(&mut self) -> Result<(), Failure> {
        self.nodes.iter_mut().try_for_each(Container::crash)?;
        self.nodes.iter_mut().try_for_each(Container::boot)
    }

    /// Follows "The quorum is permanently lost" in `docs/repair/runbooks.md`.
    fn recover(&self) -> Result<(), Failure> {
        for lost in &self.nodes[1..] {
            lost.run("systemctl stop kv-server; rm -r /var/lib/kv-server")?;
        }

        self.nodes[0].run(
            "systemctl stop kv-server
            kv-server recover --yes --data-dir /var/lib/kv-server
            systemctl start kv-server",
        )?;
        self.add_other_nodes()
    }

    /// Follows "Restore a secure cluster" in `docs/repair/restore.md`.
    fn restore(&self) -> Result<(), Failure> {
        const MEMBERS: &str = "1=10.0.0.1:8080,2=10.0.0.2:8080,3=10.0.0.3:8080";

        // The archiver is asynchronous, so the latest revision takes a moment to become restorable.
        let first = &self.nodes[0];
        let response = first.stdout_of(&format!("{CLI} put last write --output json"))?;
        let response: serde_json::Value =
            response.parse().context(|| format!("cannot parse {response}"))?;
        let revision = &response["revision"];
        first.wait_until(&format!(
            "kv-backup restore {ARCHIVE} --revision {revision} -o /shared/backup.snap"
        ))?;

        for node in &self.nodes {
            node.run("systemctl stop kv-server; mv /var/lib/kv-server /var/lib/kv-server.old")?;
        }
        for (number, node) in (1..).zip(&self.nodes) {
            node.run(&format!(
                r#"kv-server restore --snapshot /shared/backup.snap --keyring /shared/keyring \
                    --data-dir /var/lib/kv-server --cluster {MEMBERS} --node-id {number}
                chown -R kv-server: /var/lib/kv-server

                sed -i '/^ *join/d' /etc/kv-server.toml
                echo 'node-id = {number}' >>/etc/kv-server.toml
                echo 'cluster = "{MEMBERS}"' >>/etc/kv-server.toml"#
            ))?;
        }
        for node in &self.nodes {
            node.run("systemctl start --no-block kv-server")?;
        }
        Ok(())
    }
}

/// Boots a machine, gives it a permanent address, and installs the package.
fn prepare_machine(site: &Site, number: usize, package: Package) -> Result<Container<'_>, Failure> {
    let node = site.boot(&format!("node{number}"))?;
    node.set_addresses(&[number])?;

    node.run(match package {
        Package::Current => "dpkg --install /packages/quorate.deb",
        Package::Previous => "dpkg --install /packages/previous.deb",
    })?;
    Ok(node)
}
