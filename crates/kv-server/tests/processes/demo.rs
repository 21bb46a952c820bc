//! `kv-server demo`, and the files of a container.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use kv_client::{Client, Options};
use kv_proto::MemberCommand;
use tempfile::TempDir;

use crate::node::{TIMEOUT, run, server, wait_for};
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
        .arg("demo")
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
