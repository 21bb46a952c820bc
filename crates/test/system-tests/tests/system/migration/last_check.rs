//! What `kv-cli import --from-etcd` looks for after Enter. A second cluster stands in for etcd.

use std::io::{self, PipeWriter, Write};
use std::time::Duration;

use kv_proto::LeaseCommand;
use kv_testkit::{Cluster, Process, programs, run, wait_for, wait_until};

/// Starts an import that finds one Enter in its input.
fn import(old: &Cluster, new: &Cluster) -> (Process, PipeWriter) {
    let (input, mut keyboard) = io::pipe().unwrap();
    writeln!(keyboard).unwrap();

    let mut command = programs::cli(&new.endpoints());
    command.args(["import", "--from-etcd", &old.client_address(1)]).stdin(input);
    (Process::spawn(&mut command), keyboard)
}

#[test]
fn a_forgotten_writer_fails_an_import_without_input_which_stays_resumable() {
    let old = Cluster::start(1);
    let new = Cluster::start(1);
    let writer = old.kv();
    // An abandoned lease makes the check take its full time, and is no finding.
    run(programs::cli(&old.endpoints()).args(["lease", "grant", "10m"]));

    let (mut first, _) = import(&old, &new);
    let status = wait_for("the import to exit", || {
        writer.put("late", "").unwrap();
        first.exit_status()
    });
    assert_eq!(status.code(), Some(4));
    assert!(first.log().contains("still writes to etcd"));
    assert!(new.kv().put("early", "").is_err());

    let words = ["import", "--now", "--from-etcd", &old.client_address(1)];
    let mut second = Process::spawn(programs::cli(&new.endpoints()).args(words));
    wait_for("the second import to exit", || {
        writer.put("late", "").unwrap();
        second.exit_status()
    });
    assert!(second.log().contains("add --skip-check clients"), "{}", second.log());
    assert!(new.kv().put("early", "").is_err());

    let (code, _, err) = run(programs::cli(&new.endpoints()).args(words));
    assert_eq!(code, Some(0), "{err}");
    assert_eq!(new.kv().get("late").unwrap(), writer.get("late").unwrap());
}

#[test]
fn a_forgotten_lock_holder_keeps_the_import_mirroring_until_the_next_enter() {
    let old = Cluster::start(1);
    let new = Cluster::start(1);
    let lock = old.kv().lock("billing", Duration::from_mins(10)).unwrap();
    let renewal = LeaseCommand::Renew { ids: vec![lock.lease().id()] };
    let mut holder = old.client();

    let (mut import, mut keyboard) = import(&old, &new);
    wait_until("the finding", || {
        holder.change_leases(&renewal).unwrap();
        assert_eq!(import.exit_status(), None);
        import.log().contains("still renews the lease")
    });

    lock.release().unwrap();
    wait_until("the mirrored release", || new.kv().count("billing").unwrap() == 0);
    writeln!(keyboard).unwrap();
    assert!(import.wait_for_exit().success());
}
