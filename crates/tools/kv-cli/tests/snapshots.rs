//! Tests `snapshot save` against servers that send valid and damaged backups.

use std::fs;
use std::path::Path;
use std::process::Output;

use kv_proto::{BackupPiece, Command as Write, Put, Rpc, RpcError, RpcReply};
use kv_store::{Options, Position, Store, snapshot};
use kv_testkit::programs;
use tempfile::TempDir;

use crate::fake::{Fake, Play};

/// Returns the pieces of a store with this number of keys.
fn pieces(keys: u64) -> Vec<Vec<u8>> {
    let dir = TempDir::new().expect("a directory");
    let path = dir.path().join("state");
    let mut store = Store::open(&path, &Options::default()).expect("it opens");

    for index in 1..=keys {
        let mut bytes = Vec::new();
        let key = format!("key/{index}");
        let put = Write::Put(Put::new(key.as_bytes(), b"value"));
        put.encode(&mut bytes).expect("the key is short");
        store.apply(Position { term: 1, index }, &bytes).expect("the disk works");
    }

    let mut snapshot =
        store.snapshots().unwrap().take_within(std::time::Duration::MAX).unwrap().unwrap();
    let mut pieces = Vec::new();
    while let Some(piece) = snapshot.next_piece().expect("the disk works") {
        pieces.push(piece);
    }
    pieces
}

/// Starts a server that sends these pieces.
fn sends(pieces: Vec<Vec<u8>>) -> Fake {
    Fake::single(move |call| {
        let Rpc::Backup(asked) = call else { return Play::Drop };
        let number = usize::try_from(asked.piece).expect("it is small");
        let Some(bytes) = pieces.get(number) else {
            return Play::Fail(RpcError::malformed("there is no such piece"));
        };

        let done = asked.piece;
        let total = pieces.len() as u64;
        let is_last = asked.piece + 1 == total;
        let bytes = bytes.as_slice().into();
        Play::Reply(RpcReply::Backup(BackupPiece { bytes, is_last, done, total }))
    })
}

/// Runs `snapshot save`, and returns its exit code, standard output and standard error.
fn save(server: &Fake, file: &Path, more: &[&str]) -> (i32, String, String) {
    let mut command = programs::command(env!("CARGO_BIN_EXE_kv-cli"));
    command.args(["--endpoints", &server.address, "snapshot", "save"]).arg(file).args(more);

    let Output { status, stdout, stderr } = command.output().expect("the program runs");
    let text = |bytes| String::from_utf8(bytes).expect("it is text");
    (status.code().expect("it was not killed"), text(stdout), text(stderr))
}

fn names(dir: &TempDir) -> Vec<String> {
    let items = fs::read_dir(dir.path()).expect("it is there");
    let name = |item: std::io::Result<fs::DirEntry>| item.expect("readable").file_name();
    items.map(|item| name(item).into_string().expect("it is text")).collect()
}

#[test]
fn a_backup_is_one_file_that_verifies_and_what_it_holds_is_told() {
    let dir = TempDir::new().expect("a directory");
    let whole = pieces(5);
    let file = dir.path().join("backup.snap");

    let (code, out, err) = save(&sends(whole.clone()), &file, &[]);
    assert_eq!((code, err.as_str()), (0, ""), "quiet where there is no terminal");
    assert_eq!(names(&dir), ["backup.snap"]);

    let bytes = fs::read(&file).expect("it is there");
    assert_eq!(bytes, whole.concat());
    let summary = snapshot::verify(&mut bytes.as_slice()).expect("it is whole");
    let expected =
        format!("revision 6, index 5 of term 1, 5 records, digest {:016x}\n", summary.state_digest);
    assert!(out.ends_with(&expected) && out.contains(&format!("{} bytes", bytes.len())), "{out}");
}

/// A backup must be as private as the data directory of a node.
#[cfg(unix)]
#[test]
fn nobody_else_can_read_a_backup() {
    use std::os::unix::fs::PermissionsExt;

    let dir = TempDir::new().expect("a directory");
    let file = dir.path().join("backup.snap");
    assert_eq!(save(&sends(pieces(5)), &file, &[]).0, 0);

    let mode = fs::metadata(&file).expect("it is there").permissions().mode();
    assert_eq!(mode & 0o077, 0, "mode {mode:o}");
}

#[test]
fn for_programs_it_is_one_object() {
    let dir = TempDir::new().expect("a directory");
    let (code, out, err) = save(&sends(pieces(5)), &dir.path().join("a"), &["-o", "json"]);
    assert_eq!((code, err.as_str()), (0, ""));

    let told: serde_json::Value = serde_json::from_str(&out).expect("it is JSON");
    assert_eq!(
        (&told["revision"], &told["index"], &told["records"]),
        (&6.into(), &5.into(), &5.into())
    );
}

#[test]
fn a_file_that_is_there_is_replaced_only_if_that_was_asked_for() {
    let dir = TempDir::new().expect("a directory");
    let file = dir.path().join("backup.snap");
    fs::write(&file, "last year's").expect("it can be written");
    let server = sends(pieces(5));

    let (code, _, err) = save(&server, &file, &[]);
    assert_eq!(code, 2, "{err}");
    assert!(err.contains("backup.snap") && err.contains("--force"), "{err}");
    assert_eq!(fs::read(&file).expect("it is there"), b"last year's");

    assert_eq!(save(&server, &file, &["--force"]).0, 0);
    assert!(snapshot::verify(&mut fs::File::open(&file).expect("it is there")).is_ok());
}

/// The partial file may belong to a save that is still running, or to one that was killed.
#[test]
fn what_another_save_writes_is_left_alone() {
    let dir = TempDir::new().expect("a directory");
    let file = dir.path().join("b");
    let others =
        || (1..10).map(|number| if number == 1 { String::new() } else { format!("-{number}") });
    fs::write(dir.path().join("b.partial"), "of another").expect("it can be written");
    let server = sends(pieces(5));

    let (code, _, err) = save(&server, &file, &[]);
    assert_eq!(code, 0, "{err}");
    assert!(err.contains("b.partial belongs to another save") && err.contains("writes"), "{err}");
    assert!(err.contains("b.partial-2") && err.contains("Remove"), "{err}");
    assert_eq!(names(&dir), ["b", "b.partial"]);
    assert_eq!(fs::read(dir.path().join("b.partial")).expect("it is there"), b"of another");

    for other in others() {
        fs::write(dir.path().join(format!("b.partial{other}")), "").expect("it can be written");
    }
    let (code, _, err) = save(&server, &file, &["--force"]);
    assert_eq!(code, 2, "{err}");
    assert!(err.contains("b.partial and 8 similar") && err.contains("remove"), "{err}");
    assert_eq!(names(&dir).len(), 10);
}

/// A drop box is such a directory: it has only write permission.
#[cfg(unix)]
#[test]
fn a_backup_in_a_directory_that_cannot_be_read_is_saved() {
    use std::os::unix::fs::{PermissionsExt, chown};
    use std::os::unix::process::CommandExt;

    const NOBODY: u32 = 65534;

    let dir = TempDir::new().expect("a directory");
    let set_mode = |path: &Path, mode| {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("it is ours");
    };
    let letter_box = dir.path().join("box");
    fs::create_dir(&letter_box).expect("it can be made");

    let server = sends(pieces(5));
    let mut command = programs::command(env!("CARGO_BIN_EXE_kv-cli"));
    // Root can read every directory, so the program runs as another user then.
    if chown(&letter_box, Some(NOBODY), None).is_ok() {
        command.uid(NOBODY);
    }
    set_mode(dir.path(), 0o755);
    set_mode(&letter_box, 0o300);

    let file = letter_box.join("a");
    command.args(["--endpoints", &server.address, "snapshot", "save"]).arg(&file);
    let Output { status, stdout, stderr } = command.output().expect("the program runs");
    set_mode(&letter_box, 0o700);

    assert_eq!((status.code(), String::from_utf8_lossy(&stderr).as_ref()), (Some(0), ""));
    assert!(String::from_utf8_lossy(&stdout).starts_with("saved "));
    assert!(snapshot::verify(&mut fs::File::open(&file).expect("it is there")).is_ok());
}

/// Even with `--force`, the command fails before it fetches the backup.
#[test]
fn a_directory_is_never_replaced() {
    let dir = TempDir::new().expect("a directory");
    let (code, _, err) = save(&sends(pieces(5)), dir.path(), &["--force"]);
    assert_eq!(code, 2, "{err}");
    assert!(err.contains("is a directory"), "{err}");
    assert_eq!(names(&dir), Vec::<String>::new());
}

/// A damaged backup must not be saved, and must not replace a valid one.
#[test]
fn of_a_backup_that_is_damaged_on_the_way_nothing_is_left() {
    let whole = pieces(2_000);
    let mut flipped = whole.clone();
    *flipped[1].last_mut().expect("it is not empty") ^= 1;
    let cut = whole[..whole.len() - 1].to_vec();
    let mut swapped = whole.clone();
    swapped.swap(0, 1);

    for (name, wrong) in [("flipped", flipped), ("cut", cut), ("swapped", swapped)] {
        let dir = TempDir::new().expect("a directory");
        let file = dir.path().join("backup.snap");
        fs::write(&file, "a good one").expect("it can be written");

        let (code, out, err) = save(&sends(wrong), &file, &["--force"]);
        assert_eq!((code, out.as_str()), (4, ""), "{name}: {err}");
        assert!(err.contains("invalid snapshot") && err.contains("piece"), "{name}: {err}");
        assert_eq!(names(&dir), ["backup.snap"], "{name}");
        assert_eq!(fs::read(&file).expect("it is there"), b"a good one", "{name}");
    }
}

#[test]
fn a_place_that_cannot_be_written_is_named() {
    let (code, _, err) = save(&sends(pieces(1)), Path::new("/nowhere/at/all/backup"), &[]);
    assert_eq!(code, 2, "{err}");
    assert!(err.contains("/nowhere/at/all/backup.partial"), "{err}");
}

#[test]
fn a_stream_that_the_server_cuts_short_is_a_failure() {
    let mut cut = pieces(5);
    cut.pop();
    let server = sends(cut.clone());

    let mut command = programs::command(env!("CARGO_BIN_EXE_kv-cli"));
    command.args(["--endpoints", &server.address, "snapshot", "save", "-"]);
    let output = command.output().expect("the program runs");
    assert_eq!((output.status.code(), output.stdout), (Some(4), cut.concat()));
}
