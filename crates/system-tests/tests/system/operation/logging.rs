//! What a node logs without `--verbose`.

use kv_proto::{MemberCommand, Setting};
use kv_testkit::{Cluster, wait_for_ok, wait_until};

#[test]
fn the_default_log_has_one_line_for_each_change_and_none_for_requests() {
    let mut cluster = Cluster::unstarted(3);
    let start = |cluster: &mut Cluster, id| {
        let mut command = cluster.command(id);
        command.env_remove("RUST_LOG");
        cluster.restart_as(id, command);
    };
    (1..=3).for_each(|id| start(&mut cluster, id));
    cluster.wait_for_features();

    let expect = |cluster: &Cluster, line: &str| {
        cluster.wait_for_log(1, line);
        assert_eq!(cluster.log(1).matches(line).count(), 1, "{line}");
    };

    let mut client = cluster.client();
    client.transfer_leadership(Some(1)).unwrap();
    cluster.wait_for_log(1, "n1 is the leader in term");
    client.put(b"key", b"value").unwrap();

    client.change_settings([(Setting::KeepTime, Some(90_000))].into_iter().collect()).unwrap();
    expect(&cluster, "the setting keep-time is now 90s");

    let connections = |cluster: &Cluster| cluster.log(1).matches("connected to n2").count();
    let before = connections(&cluster);
    cluster.kill(2);
    start(&mut cluster, 2);
    wait_until("the connection", || connections(&cluster) > before);

    // The leader rejects the removal until the restarted node has responded.
    wait_for_ok("the removal", || client.change_members(MemberCommand::Remove { id: 3 }));
    expect(&cluster, "membership changed: voters 1, 2");

    let said = cluster.log(1);
    for noise in ["DEBUG", "candidate", "pre-vote", "cannot connect", "first time"] {
        assert!(!said.contains(noise), "{said}");
    }
}
