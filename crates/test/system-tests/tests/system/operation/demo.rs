//! `kv-server demo`, and the files of a container.

use std::io::{BufRead, BufReader, Lines, Write};
use std::net::TcpStream;
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::{fs, io, thread};

use kv_client::{Client, Kv, Options};
use kv_proto::MemberCommand;
use kv_testkit::programs::server;
use kv_testkit::{Need, Process, TIMEOUT, is_free, programs, require, run, wait_for, wait_until};
use tempfile::{NamedTempFile, TempDir};

use super::start_with_separate_stdout;

/// A prompt that prints its arguments and waits for the end of its input.
const PROMPT: &str = "#!/bin/sh\necho \"prompt $*\"\ncat > /dev/null\nexit 3\n";

#[test]
fn a_demo_serves_until_its_prompt_ends_and_leaves_nothing() {
    let directory = TempDir::new().unwrap();
    let program = directory.path().join("kv-server");
    let prompt = directory.path().join("kv-cli");
    let script = directory.path().join("script");
    fs::write(&script, PROMPT).unwrap();

    // A program cannot start while it is open for writing. If this process wrote it, the child of
    // another test could inherit the open file at that moment.
    for (from, to) in [(server().get_program(), &program), (script.as_os_str(), &prompt)] {
        assert!(Command::new("install").arg(from).arg(to).status().unwrap().success());
    }
    let data = directory.path().join("data");
    fs::create_dir(&data).unwrap();

    let (stdin, input) = io::pipe().unwrap();
    let mut command = programs::command(program);
    command.args(["demo", "--port", "0"]).env("TMPDIR", &data).stdin(stdin);
    let mut demo = Process::spawn(&mut command);

    let log = demo.wait_for_log("prompt --endpoints ");
    let endpoints = log.lines().find_map(|line| line.strip_prefix("prompt --endpoints ")).unwrap();
    let mut client = Client::new(endpoints.split(','), Options { timeout: TIMEOUT }).unwrap();
    let greeting = client.get(b"greeting").unwrap().reply.unwrap();
    assert_eq!(&*greeting.value, b"hello");
    assert_eq!(client.cluster_status().unwrap().nodes.len(), 3);

    // A node that is removed exits, and the other two go on.
    let removed = endpoints.rsplit(',').next().unwrap();
    // Without any entry, node 3 could not tell its removal from not having been added yet.
    let applied = || Some(client.status(removed).ok()?.reply.node.applied_index);
    wait_for("its first entry", || applied().filter(|index| *index > 0));

    // The leader rejects a removal until it has heard from the nodes that remain.
    wait_for("the removal", || {
        let _ = client.change_members(MemberCommand::Remove { id: 3 });
        TcpStream::connect(removed).err()
    });
    assert!(client.get(b"greeting").unwrap().reply.is_some());

    drop(input);
    assert_eq!(demo.wait_for_exit().code(), Some(3), "the exit code of the prompt");
    assert_eq!(fs::read_dir(&data).unwrap().count(), 0);
}

#[test]
fn the_prompt_of_a_slow_demo_has_a_longer_timeout() {
    let (stdin, mut input) = io::pipe().unwrap();
    let mut command = server();
    command.args(["demo", "--port", "0", "--timing-mode", "debug"]);
    let mut demo = Process::spawn(command.env_remove("KV_TIMEOUT").stdin(stdin));

    writeln!(input, "lock job -- sh -c 'echo timeout=$KV_TIMEOUT'").unwrap();
    drop(input);
    let log = demo.wait_for_log("timeout=");
    demo.wait_for_exit();

    assert!(log.contains("timeout=30"), "{log}");
}

/// A demo with the real prompt. It ends with its input, also when this is dropped.
struct Demo {
    process: Process,
    input: Option<ChildStdin>,
    stderr: NamedTempFile,
    lines: Lines<BufReader<ChildStdout>>,
    endpoints: Vec<String>,
    console: String,
}

impl Demo {
    fn start(flags: &[&str]) -> Self {
        Self::start_with(server(), flags)
    }

    fn start_with(mut command: Command, flags: &[&str]) -> Self {
        let stderr = NamedTempFile::new().unwrap();
        command.arg("demo").args(flags).env("KV_TIMEOUT", "20s");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(stderr.reopen().unwrap());
        let mut child = command.spawn().unwrap();

        let mut demo = Self {
            input: child.stdin.take(),
            lines: BufReader::new(child.stdout.take().unwrap()).lines(),
            process: Process::adopt(child),
            stderr,
            endpoints: Vec::new(),
            console: String::new(),
        };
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
        writeln!(self.input.as_ref().unwrap(), "{line}").unwrap();
    }

    /// Closes the input, and waits until the demo has removed its data and exited.
    fn finish(&mut self) {
        self.input = None;
        self.process.wait_for_exit();
    }

    fn stderr(&self) -> String {
        fs::read_to_string(&self.stderr).unwrap()
    }

    fn kv(&self) -> Kv {
        Kv::with_options(&self.endpoints, Options { timeout: TIMEOUT }).unwrap()
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("\n--- demo\n{}", self.stderr());
        } else {
            self.finish();
        }
    }
}

/// Runs a binary without `/proc`, without a terminal, and with a soft limit of 256 open files. Only
/// the link that `current_exe` needs on Linux remains.
fn as_on_macos(binary: &Command) -> Command {
    require(Need::Mounts);
    let script = r#"mount -t tmpfs none /proc && mkdir /proc/self && ln -s "$1" /proc/self/exe &&
                    ulimit -Sn 256 && exec setsid "$@""#;

    let mut command = programs::command("unshare");
    command.args(["--mount", "sh", "-c", script, "sh"]);
    programs::wrap(command, binary)
}

#[test]
fn a_demo_and_a_lock_work_with_the_fallbacks_for_macos() {
    let mut demo = Demo::start_with(as_on_macos(&server()), &["--port", "0"]);

    let mut lock = as_on_macos(&programs::cli(&demo.endpoints));
    lock.args(["lock", "job", "--ttl", "1h", "--", "sh", "-c"]);
    lock.arg("(echo working; sleep 60; echo survived) & wait");
    let mut child = lock.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    let holder = Process::adopt(child);
    assert_eq!(lines.next().as_deref(), Some("working"));

    demo.types("elect job");
    let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
    let described = demo.after("\tprocess ");
    assert!(described.ends_with(&format!(" on {}", host.trim())), "{described}");

    // The pipe closes when the worker has exited too.
    drop(holder);
    assert_eq!(lines.next(), None);
}

#[test]
fn a_demo_has_fixed_ports_unless_they_are_taken() {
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
    second.finish();
    assert!(second.stderr().contains("usual ports are taken"));
}

#[test]
fn the_traffic_of_a_demo_disturbs_no_script_and_no_key_of_the_user() {
    let scripted = Demo::start(&["--port", "0"]);
    let busy = Demo::start(&["--port", "0", "--traffic"]);
    let kv = busy.kv();
    wait_for("an order", || kv.get("shop/orders").unwrap());
    kv.put("shop/orders", "mine").unwrap();

    // The stock changes once between two changes of the orders.
    let version = || kv.get("shop/stock/tea").unwrap().map_or(0, |it| it.version);
    let before = version();
    wait_until("more sales", || version() >= before + 2);
    assert_eq!(&*kv.get("shop/orders").unwrap().unwrap().value, b"mine");
    assert_eq!(scripted.kv().count("shop/").unwrap(), 0);
}

#[test]
fn the_nodes_of_a_demo_log_only_when_asked() {
    let mut demo = Demo::start(&["--port", "0"]);
    demo.types("demo stop 2\ndemo stop 3");
    demo.after("node 3 is stopped");
    wait_for("a warning", || {
        demo.types("demo log 1\ndemo");
        let lines = demo.lines.by_ref().map(Result::unwrap);
        let log: Vec<_> = lines.take_while(|line| line != "node 3: stopped").collect();
        log.iter().any(|line| line.contains("WARN")).then_some(())
    });

    demo.finish();
    let said = demo.stderr();
    assert!(!said.contains("WARN"), "{said}");
}

#[test]
fn a_normal_start_prints_the_address_of_the_console() {
    for (flags, scheme) in [(&[][..], "http"), (&["--secure"], "https")] {
        let (cluster, stdout) = start_with_separate_stdout(flags);
        let expected = format!("console: {scheme}://{}/", cluster.client_address(1));
        assert!(stdout.lines().any(|line| line == expected), "{stdout}");
        assert_eq!(stdout.contains("/credentials console\n"), scheme == "https", "{stdout}");
    }
}

#[test]
fn a_container_needs_only_what_its_recipe_copies() {
    require(Need::Root);
    require(Need::Tool("chroot"));
    require(Need::Tool("ldd"));

    let directory = TempDir::new().unwrap();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../packaging/image-root");
    let root = directory.path().join("image");
    let programs = directory.path().join("programs");
    fs::create_dir(&programs).unwrap();
    for name in ["kv-server", "kv-cli", "kv-backup"] {
        fs::copy(server().get_program(), programs.join(name)).unwrap();
    }

    let (code, _, said) = run(Command::new("sh").arg(script).args([&programs, &root]));
    assert_eq!(code, Some(0), "{said}");

    let mut contained = programs::command("chroot");
    contained.arg(&root).env("KV_DATA_DIR", "/data");
    let (code, out, said) = run(contained.args(["/kv-server", "--check-config"]));
    assert_eq!((code, out.trim()), (Some(0), "the configuration is valid"), "{said}");
}
