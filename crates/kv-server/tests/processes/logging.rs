//! What a node logs without `--verbose`.

use kv_proto::{MemberCommand, Setting};

use crate::node::{Cluster, wait_for};

#[test]
fn the_default_log_has_one_line_for_each_change_and_none_for_requests() {
    let mut cluster = Cluster::unstarted(3).with_flags(&["--log-format", "text"]);
    let start = |cluster: &mut Cluster, id| {
        let mut command = cluster.command(id);
        command.env_remove("RUST_LOG");
        cluster.restart_as(id, command);
    };
    (1..=3).for_each(|id| start(&mut cluster, id));
    cluster.wait_for_features();
    let expect = |cluster: &Cluster, line: &str| {
        wait_for(line, || cluster.said(1).contains(line).then_some(()));
        assert_eq!(cluster.said(1).matches(line).count(), 1, "{line}");
    };
    let mut client = cluster.client();
    wait_for("node 1 to lead", || client.transfer_leadership(Some(1)).ok());
    wait_for("the new leader", || {
        cluster.said(1).contains("n1 is the leader in term").then_some(())
    });
    client.put(b"key", b"value").unwrap();

    client.change_settings([(Setting::KeepTime, Some(90_000))].into_iter().collect()).unwrap();
    expect(&cluster, "the setting keep-time is now 90s");
    let connections = |cluster: &Cluster| cluster.said(1).matches("connected to n2").count();
    let before = connections(&cluster);
    cluster.kill(2);
    start(&mut cluster, 2);
    wait_for("the connection", || (connections(&cluster) > before).then_some(()));
    wait_for("the removal", || client.change_members(MemberCommand::Remove { id: 3 }).ok());
    expect(&cluster, "membership changed: voters 1, 2");

    let said = cluster.said(1);
    for noise in ["DEBUG", "candidate", "pre-vote", "cannot connect", "first time"] {
        assert!(!said.contains(noise), "{said}");
    }
}
