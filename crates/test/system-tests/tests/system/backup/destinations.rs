//! A backup goes where it was meant to go: paths, pipes, compressed files and virtual hosts.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::net::{Shutdown, TcpListener};
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::{Command, Stdio};

use kv_testkit::{Cluster, Process, programs};
use tempfile::TempDir;

/// Returns the command for a line of the form `NAME=VALUE... BINARY ARGUMENT...`.
fn command(dir: &TempDir, line: &str) -> Command {
    let variables: Vec<_> = line.split(' ').map_while(|word| word.split_once('=')).collect();
    let mut words = line.split(' ').skip(variables.len());

    let mut command = programs::command(programs::path(words.next().unwrap()));
    command.env_clear().env("HOME", dir.path()).envs(variables).current_dir(dir).args(words);
    command
}

/// Returns standard error.
#[track_caller]
fn fails(command: &mut Command, part: &str) -> String {
    let output = command.output().unwrap();
    let message = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success() && message.contains(part), "{command:?}: {message}");
    message
}

#[track_caller]
fn succeeds(dir: &TempDir, line: &str) {
    let output = command(dir, line).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
}

/// Returns a node, and the start of a line for `kv-cli`.
fn node() -> (Cluster, String) {
    let cluster = Cluster::start(1);
    let address = cluster.client_of(1).endpoints().all().join(",");
    (cluster, format!("kv-cli --timeout 20s --endpoints {address}"))
}

#[test]
fn every_binary_rejects_a_new_path_that_is_remote_or_unexpanded() {
    let (_cluster, cli) = node();
    let dir = TempDir::new().unwrap();

    for (path, remedy) in [("me@nas:/srv/kv", "put ./ in front"), ("~/kv", "the full path")] {
        fs::write(dir.path().join("config"), format!("data-dir = '{path}'")).unwrap();
        for line in [
            "kv-server --check-config --data-dir PATH",
            "kv-server --check-config --config config",
            "kv-server --check-config --client-bind unix:PATH",
            "ETCD_DATA_DIR=PATH kv-server etcd --check-config",
            "KV_DATA_DIR=PATH kv-server --check-config",
            "KV_DEFAULT_DATA_DIR=PATH kv-server --check-config",
            "kv-server restore --snapshot file --data-dir PATH",
            "kv-cli snapshot save PATH",
            "kv-cli cert client anna --out PATH",
            "XDG_STATE_HOME=PATH kv-cli context add prod",
            "kv-backup --check-config run PATH",
            "KV_BACKUP_URL=PATH kv-backup --check-config run",
            "kv-backup keygen PATH",
            "kv-backup restore . --output PATH",
            "kv-backup verify . --work-dir PATH",
        ] {
            let line = line.replace("PATH", path).replace("kv-cli", &cli);
            fails(&mut command(&dir, &line), remedy);
            assert_eq!(dir.path().read_dir().unwrap().count(), 1, "{line}");
        }
    }
}

#[test]
fn a_remote_or_unexpanded_name_is_accepted_once_it_exists() {
    for path in [
        "nas:/kv",
        "nas:",
        "nas:~",
        "nas:a/b",
        "nas:22:/kv",
        "nas.example:kv",
        "10.0.0.5:kv",
        "me@nas:kv",
        "me@[::1]:kv",
        "~",
        "~me/kv",
        "$HOME/kv",
        "'/mnt/kv'",
    ] {
        let dir = TempDir::new().unwrap();
        let run = format!("kv-backup --check-config run {path}");
        fails(&mut command(&dir, &run), "the archive must be");

        fs::create_dir_all(dir.path().join(path)).unwrap();
        succeeds(&dir, &run);
        succeeds(&dir, &format!("kv-backup keygen {path}/new"));
    }
}

#[test]
fn the_archiver_warns_of_an_existing_archive_with_a_remote_name() {
    let cluster = Cluster::start(1);
    let dir = TempDir::new().unwrap();
    fs::create_dir_all(dir.path().join("me@nas:/kv")).unwrap();

    let line = format!("kv-backup --endpoints {} run me@nas:/kv", cluster.client_address(1));
    let archiver = Process::spawn(&mut command(&dir, &line));
    archiver.wait_for_log("despite its name");
}

#[test]
fn times_ports_and_member_names_are_local() {
    let dir = TempDir::new().unwrap();
    for path in [
        "snap-12:30:00.db",
        "kv@2027-01-02T12:30:00+01:00/a",
        "localhost:2379/a",
        "[::1]:2379/a",
        "prod:daily/",
        "./a:b",
        "./me@nas:/kv",
        "a/b:/c",
        "./~",
    ] {
        succeeds(&dir, &format!("kv-server --check-config --data-dir {path}"));
    }
    succeeds(&dir, "kv-backup keygen ~key.tmp");
    succeeds(&dir, "kv-backup keygen db.example:monday");

    for name in ["me@site:a", "~a"] {
        succeeds(&dir, &format!("kv-server etcd --check-config --name {name}"));
    }
}

#[test]
fn a_streamed_snapshot_is_alone_on_standard_output_and_complete_or_a_failure() {
    let (_cluster, cli) = node();
    let dir = TempDir::new().unwrap();
    let save = |arguments| command(&dir, &format!("{cli} snapshot save {arguments}"));

    for arguments in ["-", "- -o json", "/dev/stdout"] {
        let output = save(arguments).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        kv_store::snapshot::verify(&mut output.stdout.as_slice()).unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains("digest"));
    }
    assert!(!dir.path().join("-").exists());

    // Unlike the closed end of a pipe, a shutdown holds even if another test forks meanwhile.
    let (closed, _peer) = UnixStream::pair().unwrap();
    closed.shutdown(Shutdown::Write).unwrap();
    fails(save("-").stdout(OwnedFd::from(closed)), "truncated");

    let script = dir.path().join("script");
    fs::write(&script, "put a b\nsnapshot save -\n").unwrap();
    fails(command(&dir, &cli).stdin(File::open(script).unwrap()), "a separate command");

    let _socket = UnixListener::bind(dir.path().join("socket")).unwrap();
    fails(&mut save("socket --force"), "not a regular file");
}

#[test]
fn every_reader_names_the_compression_of_a_snapshot() {
    let (_cluster, cli) = node();
    let dir = TempDir::new().unwrap();
    let tar = [&[0; 257][..], b"ustar  \0"].concat();

    for (start, remedy) in [
        (&b"\x1f\x8b\x08"[..], "'gzip -d'"),
        (b"\x28\xb5\x2f\xfd", "'zstd -d'"),
        (b"\xfd7zXZ\0", "'xz -d'"),
        (b"BZh91AY&SY", "'bzip2 -d'"),
        (b"\x04\x22\x4d\x18", "'lz4 -d'"),
        (b"PK\x03\x04", "'unzip'"),
        (&tar, "'tar -xf'"),
    ] {
        fs::write(dir.path().join("file"), start).unwrap();
        for line in [
            "kv-server snapshot verify file",
            "kv-server restore --snapshot file",
            "kv-cli import --from-snapshot file",
            "kv-cli import file",
        ] {
            let message = fails(&mut command(&dir, &line.replace("kv-cli", &cli)), remedy);
            assert!(!message.contains("damaged"), "{message}");
        }
    }

    let mut restore = command(&dir, "kv-server restore --snapshot /dev/stdin");
    fails(restore.stdin(Stdio::piped()), "write it to a file first");
}

/// The mock is a proxy, so no name is resolved. It rejects each request, and quotes its URL.
#[test]
fn a_virtual_host_has_the_bucket_in_its_name() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let proxy = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            let url = head.split(' ').nth(1).unwrap_or_default();
            let body = format!("<Code>PathStyleDomainForbidden</Code><Message>{url}</Message>");
            let _ = write!(stream, "HTTP/1.1 403 \r\nconnection: close\r\n\r\n{body}");
        }
    });

    let dir = TempDir::new().unwrap();
    let ours = "KV_BACKUP_S3_VIRTUAL_HOSTED=true ";
    let library = "AWS_VIRTUAL_HOSTED_STYLE_REQUEST=true ";
    for (variable, endpoint, part) in [
        ("", "http://s3.localhost", "http://s3.localhost/b?"),
        ("", "http://s3.localhost", "pass --s3-virtual-hosted"),
        (ours, "http://s3.localhost:81/", "http://b.s3.localhost:81/?"),
        (ours, proxy.as_str(), "host name"),
        (library, "http://b.s3.localhost", "http://b.s3.localhost/?"),
        (library, "http://alias.localhost", "http://alias.localhost/?"),
        (library, "http://alias.localhost", "the bucket b itself"),
    ] {
        let mut list = command(&dir, &format!("{variable}kv-backup list s3://b/prefix"));
        list.env("AWS_ACCESS_KEY_ID", "key").env("AWS_SECRET_ACCESS_KEY", "secret");
        list.env("AWS_ENDPOINT_URL", endpoint).env("AWS_PROXY_URL", &proxy);
        fails(&mut list, part);
    }
}
