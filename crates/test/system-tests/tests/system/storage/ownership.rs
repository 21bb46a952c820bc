//! A node that runs as a service's user, and an operator who works as root.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, lchown, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use kv_testkit::faults::flip_log_bit;
use kv_testkit::{Cluster, Need, Process, programs, rejected, require, run, wait_until};

/// The node's user and group. No passwd file has these numbers.
const USER: u32 = 54_321;
const GROUP: u32 = 54_322;

/// A single node that runs as [`USER`].
struct Service {
    cluster: Cluster,
    data: PathBuf,
}

impl Service {
    /// Returns a stopped node that has one key, and root's backup of it in the file `backup`.
    fn create(flags: &[&str]) -> Self {
        require(Need::Root);
        require(Need::Tool("setpriv"));

        let cluster = Cluster::unstarted(1);
        let data = cluster.data_dir(1);
        set_mode(cluster.directory(), 0o755);
        create_owned_directory(&data);

        let mut service = Self { cluster, data };
        let mut command = service.node();
        command.args(flags);
        service.cluster.restart_as(1, command);
        succeed(&mut service.cli("put colour green"));
        succeed(&mut service.cli("snapshot save backup"));
        service.cluster.stop(1);
        service
    }

    fn path(&self, name: &str) -> PathBuf {
        self.cluster.directory().join(name)
    }

    fn node(&self) -> Command {
        let identity = format!("--reuid={USER} --regid={GROUP} --clear-groups");
        self.setpriv(&identity, &self.cluster.command(1))
    }

    fn setpriv(&self, flags: &str, inner: &Command) -> Command {
        let mut setpriv = programs::command("setpriv");
        setpriv.args(flags.split(' ')).current_dir(self.cluster.directory());
        programs::wrap(setpriv, inner)
    }

    fn cli(&self, line: &str) -> Command {
        let mut cli = programs::cli(&self.cluster.endpoints());
        if self.data.join("tls").exists() {
            let credentials = self.data.join("credentials");
            wait_until("root's credentials", || credentials.join("client.pem").exists());
            cli.arg("--credentials").arg(credentials);
        }
        cli.args(line.split(' ')).current_dir(self.cluster.directory());
        cli
    }

    /// Returns a subcommand of `kv-server` as root, with `dir` as its last argument.
    fn sudo(&self, line: &str, dir: &Path) -> Command {
        let mut command = programs::server();
        command.args(line.split(' ')).arg(dir).current_dir(self.cluster.directory());
        command
    }

    fn restore(&self, dir: &Path) -> Command {
        let members = self.cluster.member_list();
        self.sudo(&format!("restore --snapshot backup --cluster {members} --data-dir"), dir)
    }

    fn recover(&self, dir: &Path) -> Command {
        self.sudo("recover --yes --data-dir", dir)
    }

    #[track_caller]
    fn assert_serves(&mut self) {
        self.cluster.restart_as(1, self.node());
        assert!(succeed(&mut self.cli("get colour")).contains("green"));
    }
}

/// Returns both outputs of a command that must succeed.
#[track_caller]
fn succeed(command: &mut Command) -> String {
    let (code, stdout, stderr) = run(command);
    assert_eq!(code, Some(0), "{stderr}");
    stdout + &stderr
}

/// Runs the `chown` that a message recommends.
#[track_caller]
fn follow_advice(message: &str) {
    let advice = message.lines().find_map(|line| line.split_once("sudo chown"));
    let (_, arguments) = advice.unwrap_or_else(|| panic!("no chown in: {message}"));
    let arguments = arguments.replace("kv-server:", &format!("{USER}:{GROUP}"));
    succeed(Command::new("sh").arg("-c").arg(format!("chown {arguments}")));
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

fn create_owned_directory(path: &Path) {
    fs::create_dir_all(path).unwrap();
    set_mode(path, 0o700);
    chown(path, Some(USER), Some(GROUP)).unwrap();
}

/// Lists everything below a directory.
fn tree(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| tree(&path).into_iter().chain([path])).collect()
}

#[track_caller]
fn assert_owned(dir: &Path) {
    for path in tree(dir) {
        assert_eq!(path.metadata().unwrap().uid(), USER, "{}", path.display());
    }
}

#[test]
fn recover_keeps_the_owner_through_a_link_below_a_private_parent_and_on_a_groups_volume() {
    let mut service = Service::create(&[]);

    let link = service.path("link");
    symlink(&service.data, &link).unwrap();
    succeed(&mut service.recover(&link));
    assert_owned(&service.data);

    // Only root may enter the directory of Docker's volumes.
    set_mode(service.cluster.directory(), 0o700);
    succeed(&mut service.recover(&service.data));
    assert_owned(&service.data);
    set_mode(service.cluster.directory(), 0o755);

    // Kubernetes prepares a volume like this for `fsGroup`.
    chown(&service.data, Some(0), None).unwrap();
    set_mode(&service.data, 0o2770);
    fs::create_dir(service.data.join("lost+found")).unwrap();
    succeed(&mut service.recover(&service.data));
    service.assert_serves();
}

#[test]
fn commands_that_fail_or_are_killed_leave_no_file_to_root() {
    let service = Service::create(&[]);
    let data = &service.data;

    // The command has written a new state when it asks for confirmation.
    let mut command = service.sudo("recover --skip-damaged --data-dir", data);
    let mut recovery = Process::spawn(command.stdin(Stdio::piped()));
    recovery.wait_for_log("Type yes");
    recovery.kill();
    assert!(data.join("recovering.partial").exists());
    assert_owned(data);

    // `log verify` takes the lock only for a damaged log.
    flip_log_bit(data, 30);
    for line in ["recover --data-dir", "log verify"] {
        fs::remove_file(data.join("lock")).unwrap();
        assert_eq!(run(&mut service.sudo(line, data)).0, Some(1), "{line}");
        assert!(data.join("lock").exists(), "{line}");
        assert_owned(data);
    }
}

#[test]
fn resolve_gives_its_copy_to_the_owner() {
    let service = Service::create(&[]);
    let marker = service.data.join("superseded");
    fs::write(&marker, "\n").unwrap();
    chown(marker, Some(USER), Some(GROUP)).unwrap();

    // The owner cannot read root's backup, which is no part of the node.
    let backup = service.data.join("backup");
    fs::rename(service.path("backup"), &backup).unwrap();
    succeed(&mut service.sudo("resolve --separate", &service.data));
    fs::remove_file(backup).unwrap();

    assert!(service.data.join("before-rejoin-1").exists());
    assert_owned(&service.data);
}

#[test]
fn a_link_in_the_directory_does_not_reach_roots_files() {
    let service = Service::create(&[]);
    let backup = service.path("backup");
    symlink(&backup, service.data.join("latest-backup")).unwrap();
    succeed(&mut service.recover(&service.data));
    assert_eq!(backup.metadata().unwrap().uid(), 0);

    let lock = service.data.join("lock");
    fs::remove_file(&lock).unwrap();
    symlink(service.path("outside"), &lock).unwrap();
    let (_, _, error) = run(&mut service.recover(&service.data));
    assert!(!service.path("outside").exists());
    assert!(error.contains(lock.to_str().unwrap()), "{error}");

    // Now the command has to stay root. It would move the files of a stage into the directory.
    fs::remove_file(&lock).unwrap();
    chown(service.data.join("meta"), Some(0), None).unwrap();
    let stage = service.data.join("recovered");
    symlink(service.cluster.directory(), &stage).unwrap();
    lchown(&stage, Some(USER), Some(GROUP)).unwrap();

    let (_, _, error) = run(&mut service.recover(&service.data));
    assert!(backup.exists());
    assert!(error.contains(stage.to_str().unwrap()), "{error}");
}

#[test]
fn a_start_as_root_warns_and_a_record_that_it_leaves_does_not_spoil_a_recovery() {
    let mut service = Service::create(&[]);

    let mut node = Process::spawn(&mut service.cluster.command(1));
    node.wait_for_log("runs as root");
    let record = service.data.join("revision-time");
    wait_until("the record", || record.exists());
    node.kill();
    follow_advice(&node.log());

    chown(record, Some(0), Some(0)).unwrap();
    let output = succeed(&mut service.recover(&service.data));
    assert!(!output.contains("WARN"), "{output}");
    service.assert_serves();
}

#[test]
fn an_operator_who_forgets_sudo_is_not_told_to_take_the_directory() {
    let service = Service::create(&[]);
    let operator = "--reuid=54323 --regid=54323 --clear-groups";

    for (command, remedy) in [
        (service.recover(&service.data), "with sudo".to_owned()),
        (service.cluster.command(1), format!("Start the node as user {USER}")),
    ] {
        let (_, error) = rejected(&mut service.setpriv(operator, &command));
        assert!(error.contains(&remedy) && !error.contains("chown"), "{error}");
    }
}

#[test]
fn root_restores_a_secure_node_from_private_files_and_administers_it() {
    let mut service = Service::create(&["--secure"]);
    fs::copy(service.data.join("tls/keyring"), service.path("keyring")).unwrap();
    fs::remove_dir_all(&service.data).unwrap();
    create_owned_directory(&service.data);

    // Root in a container lacks this capability by default.
    let restore = service.restore(&service.data);
    let mut restore = service.setpriv("--bounding-set=-dac_read_search", &restore);
    let output = succeed(restore.args(["--keyring", "keyring"]));
    assert!(!output.contains("chown"), "{output}");
    assert_owned(&service.data);
    service.assert_serves();

    create_owned_directory(&service.path("existing"));
    succeed(&mut service.cli("cert client root --out existing"));
    assert_owned(&service.path("existing"));
    assert!(succeed(&mut service.cli("cert client root --out new")).contains("chown -R"));

    succeed(&mut service.sudo("reset-root-password", &service.data));
}

#[test]
fn restore_prints_the_chown_for_a_new_directory_and_its_new_parents() {
    let mut service = Service::create(&[]);
    let new = service.path("the node's files/data");
    follow_advice(&succeed(&mut service.restore(&new)));

    fs::remove_dir_all(&service.data).unwrap();
    symlink(new, &service.data).unwrap();
    service.assert_serves();
}

#[test]
fn where_files_belong_to_root_commands_work_and_every_message_has_the_chown() {
    let mut service = Service::create(&[]);
    let volume = service.path("volume");
    fs::rename(&service.data, &volume).unwrap();
    symlink(&volume, &service.data).unwrap();

    // The first run cannot change its user. The second run needs the files of the first.
    let mut recover = service.recover(&service.data);
    let first = succeed(&mut service.setpriv("--bounding-set=-setuid", &recover));
    let second = succeed(&mut recover);
    let (code, error) = rejected(&mut service.node());
    assert_eq!(code, Some(1));

    let chown = format!("chown -R {USER}:{GROUP} {}", volume.canonicalize().unwrap().display());
    for message in [&first, &second, &error] {
        assert!(message.contains(&chown), "{message}");
    }
    assert!(error.contains(&format!("User 0 owns {}/", service.data.display())), "{error}");
    follow_advice(&error);
    service.assert_serves();
}

/// The files keep their owner, so that the path must come from the failed operation itself.
#[test]
fn each_unreadable_file_is_named_unless_the_node_replaces_it() {
    let mut service = Service::create(&["--secure"]);
    let data = service.data.clone();

    // A recovered node has more kinds of files. A start reads none of the old cluster's files.
    succeed(&mut service.recover(&data));
    fs::remove_dir_all(data.join("before-recovery-1")).unwrap();
    fs::remove_dir_all(data.join("audit")).unwrap();
    service.assert_serves();
    succeed(&mut service.cli("user add ann --no-password"));
    service.cluster.stop(1);

    // A single node lacks these files. Their contents do not matter, because they cannot be read.
    let mut paths = tree(&data);
    paths.extend(["addresses", "peer-urls", "peers", "superseded"].map(|name| data.join(name)));

    let original = service.path("original");
    fs::rename(&data, &original).unwrap();

    for path in paths {
        succeed(Command::new("cp").arg("-a").arg(&original).arg(&data));
        if !path.exists() {
            fs::write(&path, "").unwrap();
            chown(&path, Some(USER), Some(GROUP)).unwrap();
        }
        set_mode(&path, 0);

        let name = path.to_str().unwrap();
        let mut node = Process::spawn(&mut service.node());
        let is_named = |log: &str| log.lines().any(|it| it.contains(name) && it.contains("denied"));
        let is_replaced = || path.metadata().is_ok_and(|it| it.mode() & 0o400 != 0);
        wait_until(&format!("a message about {name}"), || {
            let status = node.exit_status();
            let log = node.log();
            is_named(&log) || (status.is_none() && log.contains(" ready") && is_replaced())
        });

        node.kill();
        fs::remove_dir_all(&data).unwrap();
    }
}
