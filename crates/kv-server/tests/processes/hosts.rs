//! Host names: a name server that never answers, and a name with several addresses. A mount
//! namespace gives the nodes their own configuration of names.

use std::fs;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use kv_client::{Client, Options};
use tempfile::TempDir;

use crate::node::{TIMEOUT, free_ports, ready, server, terminate, wait_for};
use crate::skip::skip;

/// The configuration of names for processes in the namespace.
struct Names {
    folder: TempDir,
    /// A name server that receives queries and never answers.
    name_server: UdpSocket,
}

impl Names {
    /// Creates a configuration with these names. All others go to the name server.
    fn new(hosts: &str) -> Option<Self> {
        // Each test of each process has an address of its own.
        static NEXT: AtomicU8 = AtomicU8::new(53);
        let [.., high, low] = std::process::id().to_be_bytes();
        let address = Ipv4Addr::new(127, high, low, NEXT.fetch_add(1, Ordering::Relaxed));
        let name_server = match UdpSocket::bind((address, 53)) {
            Ok(socket) => socket,
            Err(error) => {
                skip(&format!("port 53 of {address}: {error}"));
                return None;
            }
        };
        name_server.set_read_timeout(Some(TIMEOUT)).unwrap();
        let folder = TempDir::new().unwrap();
        // The resolver would only give up after minutes.
        let resolver = format!("nameserver {address}\noptions timeout:30 attempts:5\n");
        let files =
            [("hosts", hosts), ("nsswitch.conf", "hosts: files dns\n"), ("resolv.conf", &resolver)];
        for (name, text) in files {
            fs::write(folder.path().join(name), text).unwrap();
        }
        let names = Self { folder, name_server };
        let is_possible = names.wrap(&Command::new("true")).status();
        if !is_possible.is_ok_and(|status| status.success()) {
            skip("unshare, and permission to create a mount namespace");
            return None;
        }
        Some(names)
    }

    /// Returns the command with this configuration of names.
    fn wrap(&self, command: &Command) -> Command {
        let mounts = "for f in hosts nsswitch.conf resolv.conf; do \
                      mount --bind \"$0/$f\" \"/etc/$f\" || exit 9; done; exec \"$@\"";
        let mut wrapped = Command::new("unshare");
        wrapped.args(["--mount", "sh", "-c", mounts]).arg(self.folder.path());
        wrapped.arg(command.get_program()).args(command.get_args()).stdin(Stdio::null());
        wrapped
    }
}

/// Starts a node of `cluster`, and returns it with the address for its clients.
fn start(names: &Names, id: usize, cluster: &str, bind: &str) -> (Child, String) {
    let client_bind = format!("127.0.0.1:{}", free_ports(1)[0]);
    let mut command = server();
    command.args(["--node-id", &id.to_string(), "--cluster", cluster, "--bind", bind]);
    command.args(["--client-bind", &client_bind]);
    command.arg("--data-dir").arg(names.folder.path().join(id.to_string()));
    let log = fs::File::create(names.folder.path().join(format!("{id}.log"))).unwrap();
    let (child, _) = ready(names.wrap(&command).stderr(log));
    (child, client_bind)
}

/// A stop must not wait for the system's resolver, which can take half a minute.
#[test]
fn a_node_stops_in_order_while_a_name_server_does_not_answer() {
    let Some(names) = Names::new("127.0.0.1 localhost\n") else { return };
    let ports = free_ports(3);
    let cluster =
        format!("127.0.0.1:{},two.kv.test:{},three.kv.test:{}", ports[0], ports[1], ports[2]);
    let (mut node, _) = start(&names, 1, &cluster, &format!("127.0.0.1:{}", ports[0]));
    names.name_server.recv(&mut [0; 512]).expect("a question for a name");
    assert_eq!(terminate(&mut node, "-TERM").code(), Some(0));
    let said = fs::read_to_string(names.folder.path().join("1.log")).unwrap();
    assert!(!said.contains("shutdown timed out"), "{said}");
}

/// Another program may accept connections at the first address.
#[test]
fn a_peer_is_found_at_the_second_address_of_its_name() {
    let hosts = "127.0.0.1 localhost\n127.0.0.1 two.kv.test\n127.0.0.2 two.kv.test\n";
    let Some(names) = Names::new(hosts) else { return };
    let ports = free_ports(2);
    // Accepts connections, and sends nothing.
    let _silent = TcpListener::bind(("127.0.0.1", ports[1])).unwrap();
    let cluster = format!("127.0.0.1:{},two.kv.test:{}", ports[0], ports[1]);
    let (mut one, at_one) = start(&names, 1, &cluster, &format!("127.0.0.1:{}", ports[0]));
    let (mut two, at_two) = start(&names, 2, &cluster, &format!("127.0.0.2:{}", ports[1]));
    let options = Options { timeout: Duration::from_secs(2) };
    let mut client = Client::new([at_one, at_two], options).unwrap();
    // Two nodes need each other for a majority.
    wait_for("a write", || client.put(b"key", b"value").ok());
    for node in [&mut one, &mut two] {
        assert!(terminate(node, "-TERM").success());
    }
}
