//! Mistakes on the command line. The tests with clusters are in `system-tests`, under `backup`.

use std::process::Command;

#[test]
fn a_mistake_names_its_remedy_and_creates_nothing() {
    let dir = tempfile::tempdir().unwrap();
    for (arguments, code, part) in [
        ("", 2, "a command is required"),
        ("list .", 1, "has no backup"),
        ("list missing", 2, "cannot use missing"),
        ("run s3://bucket/prefix", 2, "set AWS_ACCESS_KEY_ID"),
        ("run s3:/bucket", 2, "s3://BUCKET/PREFIX"),
        ("run new --recipient AGE-SECRET-KEY-1XYZ", 2, "is a secret key"),
        ("run new --recipient key.txt", 2, "begins with age1"),
        ("--check-config run s3:/bucket", 2, "s3://BUCKET/PREFIX"),
        ("run new --keep 7", 2, "write 7m, 7h or 7d"),
        ("run new --keep 6m", 2, "write 6months, or 6min"),
        ("prune missing --keep 1m", 2, "is ambiguous"),
        ("prune missing --keep 1min", 2, "cannot use missing"),
        ("restore . -o file --at yesterday", 2, "'10m ago'"),
        ("restore . -o file --identity AGE-SECRET-KEY-1XYZ", 2, "must be a file"),
        ("restore . -o /dev/null --force", 2, "no regular file"),
        ("restore .", 2, "pass --output FILE"),
        ("restore . -o file --prefix app/", 2, "needs --format jsonl"),
        ("restore . --format jsonl --json", 2, "needs --output FILE"),
        ("changes . app/ --since @1700000002 --until @1700000001", 2, "after --until"),
        ("changes . app/", 1, "has no backup"),
        ("restore . -o file", 1, "has no backup"),
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_kv-backup"));
        command.env_clear().env("HOME", dir.path()).current_dir(&dir);
        // An environment file may set variables to blank values.
        command.env("KV_BACKUP_KEEP", "").env("KV_BACKUP_RECIPIENT", " ");
        let output = command.args(arguments.split_whitespace()).output().unwrap();

        let said = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(code), "{arguments}: {said}");
        assert!(said.contains(part) && !said.contains("1XYZ"), "{arguments}: {said}");
        assert_eq!(dir.path().read_dir().unwrap().count(), 0, "{arguments}");
    }
}
