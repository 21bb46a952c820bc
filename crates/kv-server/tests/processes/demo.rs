//! `kv-server demo`, and the files of a container.

use std::fs;
use std::io::{BufRead, BufReader, Lines, Read, Write};
use std::net::TcpStream;
use std::process::{Child, ChildStdout, Command, Stdio};

use kv_client::{Client, Kv, Options};
use kv_proto::MemberCommand;
use tempfile::TempDir;

use crate::cli::kv_cli;
use crate::node::{TIMEOUT, free_ports, is_free, run, server, wait_for};
use crate::skip::skip;

/// A prompt that prints its arguments and waits for the end of its input.
const PROMPT: &str = "#!/bin/sh\necho \"prompt $*\"\ncat > /dev/null\nexit 3\n";

#[test]
fn a_demo_serves_until_its_prompt_ends_and_leaves_nothing() {
    let folder = TempDir::new().unwrap();
    let (program, prompt) = (folder.path().join("kv-server"), folder.path().join("kv-cli"));
    let script = folder.path().join("script");
    fs::write(&script, PROMPT).unwrap();
    // A program cannot start while it is open for writing. If this process wrote it, the child of
    // another test could inherit the open file at that moment.
    for (from, to) in [(server().get_program(), &program), (script.as_os_str(), &prompt)] {
        assert!(Command::new("install").arg(from).arg(to).status().unwrap().success());
    }
    let data = folder.path().join("data");
    fs::create_dir(&data).unwrap();

    let mut demo = Command::new(program)
        .args(["demo", "--port", "0"])
        .env("TMPDIR", &data)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(demo.stdout.take().unwrap()).lines();
    let said = lines.map(Result::unwrap).find(|line| line.starts_with("prompt ")).unwrap();
    let endpoints = said.strip_prefix("prompt --endpoints ").unwrap();
    let mut client = Client::new(endpoints.split(','), Options { timeout: TIMEOUT }).unwrap();
    let greeting = client.get(b"greeting").unwrap().reply.unwrap();
    assert_eq!(&*greeting.value, b"hello");
    assert_eq!(client.cluster_status().unwrap().nodes.len(), 3);

    // A node that is removed exits, and the other two go on.
    let removed = endpoints.rsplit(',').next().unwrap();
    // Without any entry, it could not tell its removal from not having been added yet.
    let applied = || Some(client.status(removed).ok()?.reply.node.applied_index);
    wait_for("its first entry", || applied().filter(|index| *index > 0));
    wait_for("the removal", || {
        let _ = client.change_members(MemberCommand::Remove { id: 3 });
        TcpStream::connect(removed).err()
    });
    assert!(client.get(b"greeting").unwrap().reply.is_some());

    drop(demo.stdin.take());
    assert_eq!(demo.wait().unwrap().code(), Some(3), "the exit code of the prompt");
    assert_eq!(fs::read_dir(&data).unwrap().count(), 0);
}

/// A demo with the real prompt. It ends with its input, also when this is dropped.
struct Demo {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    endpoints: Vec<String>,
    console: String,
}

impl Demo {
    fn start(flags: &[&str]) -> Self {
        let mut demo = server();
        demo.arg("demo").args(flags).env("KV_TIMEOUT", "20s").stdin(Stdio::piped());
        let mut child = demo.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut demo = Self { child, lines, endpoints: Vec::new(), console: String::new() };
        demo.endpoints = demo.after("listening at ").split(',').map(Into::into).collect();
        demo.console = demo.after("Console: ");
        demo
    }

    /// Waits for a line with this text, and returns its rest.
    fn after(&mut self, text: &str) -> String {
        let rest = |line: String| Some(line.split_once(text)?.1.to_owned());
        self.lines.by_ref().map(Result::unwrap).find_map(rest).expect(text)
    }

    fn types(&mut self, line: &str) {
        writeln!(self.child.stdin.as_ref().unwrap(), "{line}").unwrap();
    }

    fn kv(&self) -> Kv {
        Kv::with_options(&self.endpoints, Options { timeout: TIMEOUT }).unwrap()
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        // This closes its input.
        let _ = self.child.wait();
    }
}

#[test]
fn a_demo_has_fixed_ports_unless_they_are_taken() {
    let Some(_) = kv_cli() else { return };
    let are_free = |first: &u16| (*first..first + 4).all(is_free);
    // Below the ports that the other tests and the system pick.
    let port = (9179..9999).step_by(4).find(are_free).unwrap();
    let first = Demo::start(&["--port", &port.to_string()]);
    assert_eq!(first.console, format!("http://127.0.0.1:{port}/"));
    assert_eq!(first.endpoints, [1, 2, 3].map(|it| format!("127.0.0.1:{}", port + it)));
    let mut second = Demo::start(&["--port", &port.to_string()]);
    assert_ne!(second.console, first.console);
    second.kv().put("only", "here").unwrap();
    assert_eq!(first.kv().get("only").unwrap(), None);
    let mut said = BufReader::new(second.child.stderr.take().unwrap()).lines();
    drop(second);
    assert!(said.any(|line| line.unwrap().contains("usual ports are taken")));
}

#[test]
fn the_traffic_of_a_demo_disturbs_no_script_and_no_key_of_the_user() {
    let Some(_) = kv_cli() else { return };
    let (scripted, busy) =
        (Demo::start(&["--port", "0"]), Demo::start(&["--port", "0", "--traffic"]));
    let kv = busy.kv();
    wait_for("an order", || kv.get("shop/orders").unwrap());
    kv.put("shop/orders", "mine").unwrap();
    // The stock changes once between two changes of the orders.
    let version = || kv.get("shop/stock/tea").unwrap().map_or(0, |it| it.version);
    let before = version();
    wait_for("more sales", || (version() >= before + 2).then_some(()));
    assert_eq!(&*kv.get("shop/orders").unwrap().unwrap().value, b"mine");
    assert_eq!(scripted.kv().count("shop/").unwrap(), 0);
}

#[test]
fn the_nodes_of_a_demo_log_only_when_asked() {
    let Some(_) = kv_cli() else { return };
    let mut demo = Demo::start(&["--port", "0"]);
    demo.types("demo stop 2\ndemo stop 3");
    demo.after("node 3 is stopped");
    wait_for("a warning", || {
        demo.types("demo log 1\ndemo");
        let lines = demo.lines.by_ref().map(Result::unwrap);
        let log: Vec<_> = lines.take_while(|line| line != "node 3: stopped").collect();
        log.iter().any(|line| line.contains("WARN")).then_some(())
    });
    let (mut terminal, mut said) = (demo.child.stderr.take().unwrap(), String::new());
    drop(demo);
    terminal.read_to_string(&mut said).unwrap();
    assert!(!said.contains("WARN"), "{said}");
}

#[test]
fn a_normal_start_prints_the_address_of_the_console() {
    for (flags, scheme) in [(&[][..], "http"), (&["--secure"], "https")] {
        let folder = TempDir::new().unwrap();
        let addresses: Vec<_> = free_ports(2).iter().map(|it| format!("127.0.0.1:{it}")).collect();
        let mut node = server();
        node.args(["--bind", &addresses[0], "--client-bind", &addresses[1]]).args(flags);
        let mut node = node.current_dir(&folder).stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(node.stdout.take().unwrap()).lines().map(Result::unwrap);
        let said: Vec<_> = lines.take_while(|line| !line.starts_with("data: ")).collect();
        node.kill().and_then(|()| node.wait()).unwrap();
        assert!(said.contains(&format!("console: {scheme}://{}/", addresses[1])), "{said:?}");
    }
}

#[test]
fn a_container_needs_only_what_its_recipe_copies() {
    let folder = TempDir::new().unwrap();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging/image-root");
    let root = folder.path().join("image");
    let programs = folder.path().join("programs");
    fs::create_dir(&programs).unwrap();
    for name in ["kv-server", "kv-cli", "kv-backup"] {
        fs::copy(server().get_program(), programs.join(name)).unwrap();
    }
    let (code, _, said) = run(Command::new("sh").arg(script).args([&programs, &root]));
    assert_eq!(code, Some(0), "{said}");
    let mut contained = Command::new("chroot");
    contained.env("LC_ALL", "C").arg(&root).env("KV_DATA_DIR", "/data");
    let (code, out, said) = run(contained.args(["/kv-server", "--check-config"]));
    // Other errors of chroot, such as a library that the image lacks, are what this test looks for.
    if said.contains("cannot change root directory") {
        return skip("permission to change the root directory");
    }
    assert_eq!((code, out.trim()), (Some(0), "the configuration is valid"), "{said}");
}
