//! Host names: a name server that never responds, and a name with several addresses. A mount
//! namespace gives the nodes their own configuration of names.

use std::fs;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::process::Command;
use std::sync::atomic::{AtomicU8, Ordering};

use kv_testkit::{Cluster, Need, TIMEOUT, free_ports, programs, require};
use tempfile::TempDir;

/// The configuration of names for processes in the namespace.
struct Names {
    directory: TempDir,
    /// A name server that receives queries and never responds.
    name_server: UdpSocket,
}

impl Names {
    /// Creates a configuration with these names. All others go to the name server.
    fn new(hosts: &str) -> Self {
        // Each test of each process has an address of its own.
        static NEXT: AtomicU8 = AtomicU8::new(53);

        // The resolver only asks port 53, which is privileged.
        require(Need::Root);
        require(Need::Mounts);

        let [.., high, low] = std::process::id().to_be_bytes();
        let address = Ipv4Addr::new(127, high, low, NEXT.fetch_add(1, Ordering::Relaxed));
        let name_server = UdpSocket::bind((address, 53)).unwrap();
        name_server.set_read_timeout(Some(TIMEOUT)).unwrap();

        let directory = TempDir::new().unwrap();
        // The resolver would only give up after minutes.
        let resolver = format!("nameserver {address}\noptions timeout:30 attempts:5\n");
        let files =
            [("hosts", hosts), ("nsswitch.conf", "hosts: files dns\n"), ("resolv.conf", &resolver)];
        for (name, text) in files {
            fs::write(directory.path().join(name), text).unwrap();
        }
        Self { directory, name_server }
    }

    /// Returns the command with this configuration of names.
    fn wrap(&self, command: &Command) -> Command {
        let mounts = "for f in hosts nsswitch.conf resolv.conf; do \
                      mount --bind \"$0/$f\" \"/etc/$f\" || exit 9; done; exec \"$@\"";
        let mut wrapped = Command::new("unshare");
        wrapped.args(["--mount", "sh", "-c", mounts]).arg(self.directory.path());
        programs::wrap(wrapped, command)
    }
}

/// Founds a cluster in the namespace, whose nodes have the member list `members` and these `binds`.
fn start(names: &Names, members: &str, binds: &[String]) -> Cluster {
    let mut cluster = Cluster::unstarted(0);
    for (id, bind) in (1..).zip(binds) {
        cluster.add(&[&format!("--node-id={id}"), "--cluster", members, "--bind", bind]);
    }

    programs::resolve(&cluster.data_dir(1), "--bootstrap");
    for node in cluster.numbers() {
        cluster.spawn_as(node, names.wrap(&cluster.command(node)));
    }
    for node in cluster.numbers() {
        cluster.wait_until_ready(node);
    }
    cluster
}

/// A stop must not wait for the system's resolver, which can take half a minute.
#[test]
fn a_node_stops_gracefully_while_a_name_server_does_not_respond() {
    let ports = free_ports(3);
    let members =
        format!("127.0.0.1:{},two.kv.test:{},three.kv.test:{}", ports[0], ports[1], ports[2]);
    let binds: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let known = Names::new("127.0.0.1 localhost two.kv.test three.kv.test\n");
    let mut cluster = start(&known, &members, &binds);
    cluster.kill_all();

    let names = Names::new("127.0.0.1 localhost\n");
    cluster.restart_as(1, names.wrap(&cluster.command(1)));
    names.name_server.recv(&mut [0; 512]).expect("a question for a name");

    cluster.stop(1);
    let said = cluster.log(1);
    assert!(!said.contains("shutdown timed out"), "{said}");
}

/// Another program may accept connections at the first address.
#[test]
fn a_peer_is_found_at_the_second_address_of_its_name() {
    let hosts = "127.0.0.1 localhost\n127.0.0.1 two.kv.test\n127.0.0.2 two.kv.test\n";
    let names = Names::new(hosts);
    let ports = free_ports(2);
    // Accepts connections, and sends nothing.
    let _silent = TcpListener::bind(("127.0.0.1", ports[1])).unwrap();

    let members = format!("127.0.0.1:{},two.kv.test:{}", ports[0], ports[1]);
    let binds = [format!("127.0.0.1:{}", ports[0]), format!("127.0.0.2:{}", ports[1])];
    let mut cluster = start(&names, &members, &binds);

    // Two nodes need each other for a majority.
    cluster.client().put(b"key", b"value").unwrap();
    cluster.stop(1);
    cluster.stop(2);
}
