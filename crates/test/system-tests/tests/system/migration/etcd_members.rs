//! etcd's rules for members, in nodes that are started as etcd.

use std::fs;

use etcd_messages::{
    MemberAddRequest, MemberAddResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse,
};
use kv_client::BackupOptions;
use kv_proto::{MemberCommand, NewMember};
use kv_testkit::{Cluster, free_ports, programs, run, wait_for, wait_for_ok};

use crate::backup::restore::download;
use crate::migration::fixtures::{AsEtcd, EXISTING};
use crate::migration::native_restore::restore_with_flags;

pub(super) fn add(etcd: &AsEtcd, url: String) -> Result<(), String> {
    let add = MemberAddRequest { peer_urls: vec![url], is_learner: false };
    let added = etcd.grpc('a').call::<MemberAddResponse>("/etcdserverpb.Cluster/MemberAdd", &add);
    added.map(drop).map_err(|why| format!("{why:?}"))
}

fn remove(etcd: &AsEtcd, id: u64) -> Result<(), String> {
    let method = "/etcdserverpb.Cluster/MemberRemove";
    let remove = MemberRemoveRequest { id: kv_testkit::etcd::member_id(&mut etcd.grpc('a'), id) };
    let removed = etcd.grpc('a').call::<MemberRemoveResponse>(method, &remove);
    removed.map(drop).map_err(|why| format!("{why:?}"))
}

#[test]
fn in_production_a_new_member_needs_member_add_and_an_emptied_one_does_not() {
    let mut etcd = AsEtcd::new();
    let mut first = etcd.command('a', "ab");
    first.env("KV_PRODUCTION", "true");
    etcd.spawn_as('a', first);
    etcd.start("b", "ab", &["--production"]);

    assert!(etcd.rejected('c', "abc", &EXISTING).contains("expects no member at the node's"));
    assert_eq!(etcd.members('a').len(), 2);
    wait_for_ok("the announcement", || add(&etcd, etcd.peer_url('c')));
    etcd.start("c", "abc", &EXISTING);

    etcd.kill("c");
    fs::remove_dir_all(etcd.data_dir('c')).unwrap();
    etcd.rejoin('c', "abc", &EXISTING);
}

#[test]
fn a_server_with_another_cluster_token_joins_only_after_member_add() {
    let mut etcd = AsEtcd::new();
    etcd.start("a", "a", &["--initial-cluster-token=production"]);
    etcd.start("b", "ab", &[EXISTING[0], "--initial-cluster-token=etcd-cluster"]);

    // The contact has joined with the default token, and has learned the cluster's.
    let of_staging = [EXISTING[0], "--initial-cluster-token=staging"];
    assert!(etcd.rejected('c', "bc", &of_staging).contains("--initial-cluster-token is not"));
    assert_eq!(etcd.members('a').len(), 2);
    wait_for_ok("the announcement", || add(&etcd, etcd.peer_url('c')));
    etcd.start("c", "abc", &of_staging);

    etcd.kill("c");
    fs::remove_dir_all(etcd.data_dir('c')).unwrap();
    etcd.rejoin('c', "abc", &of_staging);
}

#[test]
fn a_removed_member_returns_only_after_member_add() {
    let mut etcd = AsEtcd::new();
    etcd.start("ab", "ab", &[]);

    // Member b is removed first as an initial member, and then as an added one.
    for id in [2, 3] {
        remove(&etcd, id).unwrap();
        etcd.kill("b");
        fs::remove_dir_all(etcd.data_dir('b')).unwrap();
        assert!(etcd.rejected('b', "ab", &EXISTING).contains("was removed"));
        assert_eq!(etcd.members('a').len(), 1);

        add(&etcd, etcd.peer_url('b')).unwrap();
        etcd.start("b", "ab", &EXISTING);
    }
}

#[test]
fn a_founder_that_was_removed_through_the_native_protocol_stays_out_too() {
    let mut etcd = AsEtcd::new();
    etcd.start("ab", "ab", &[]);
    let kv = etcd.kv('a');
    let address = etcd.peer_address('b');
    wait_for("its record", || {
        let records = kv.with(kv_client::Client::membership).ok()?.reply.records;
        records.0.get(&2).filter(|it| it.raft_address == address).map(drop)
    });

    kv.with(|it| it.change_members(MemberCommand::Remove { id: 2 })).unwrap();
    etcd.kill("b");
    fs::remove_dir_all(etcd.data_dir('b')).unwrap();
    assert!(etcd.rejected('b', "ab", &EXISTING).contains("was removed"));
}

#[test]
fn a_change_that_endangers_the_quorum_needs_the_strict_check_to_be_off() {
    let mut etcd = AsEtcd::new();
    etcd.start("abc", "abc", &[]);
    etcd.kill("abc");

    // The third founder is down.
    etcd.start("ab", "abc", &[]);

    let spare = format!("http://localhost:{}", free_ports(1)[0]);
    assert!(add(&etcd, spare.clone()).unwrap_err().contains("unhealthy cluster"));
    assert!(remove(&etcd, 2).unwrap_err().contains("unhealthy cluster"));

    etcd.kill("a");
    etcd.start("a", "abc", &["--strict-reconfig-check=false"]);
    add(&etcd, spare).unwrap();
    assert_eq!(etcd.members('a').len(), 4);
}

#[test]
fn only_a_changed_flag_replaces_the_peer_urls_of_a_member_update() {
    let mut etcd = AsEtcd::new();
    etcd.start("abc", "abc", &[]);
    let url = |port| format!("http://127.0.0.1:{port}");
    let [updated, changed] =
        free_ports(2).into_iter().map(url).collect::<Vec<_>>().try_into().unwrap();
    let urls = |etcd: &AsEtcd| etcd.members('b').remove(2).peer_urls;

    // Member c misses the update.
    etcd.kill("c");
    let peer_urls = vec![updated, "http://spare.example:1".to_owned()];
    let update = MemberUpdateRequest { id: etcd.members('a')[2].id, peer_urls: peer_urls.clone() };
    // The killed member may have been the leader.
    wait_for_ok("the update", || {
        etcd.grpc('a').call::<MemberUpdateResponse>("/etcdserverpb.Cluster/MemberUpdate", &update)
    });
    assert_eq!(urls(&etcd), peer_urls);

    // From here on, nothing commits without c, which starts without a leader or the new record.
    etcd.kill("a");
    for _ in 0..2 {
        etcd.start("c", "abc", &["--listen-peer-urls", &peer_urls[0]]);
        etcd.kv('c').put("key", "").unwrap();
        assert_eq!(urls(&etcd), peer_urls);
        etcd.kill("c");
    }

    // With an empty directory, c does not count as a new member either.
    let emptied = format!("--data-dir={}", etcd.directory().join("emptied").display());
    let flags = ["--listen-peer-urls", &peer_urls[0], &emptied, EXISTING[0]];
    assert!(etcd.rejected('c', "abc", &flags).contains("as member 3 does"));

    let moved = ["--listen-peer-urls", &changed, "--initial-advertise-peer-urls", &changed];
    etcd.start("c", "abc", &moved);
    let is_stored =
        || fs::read_to_string(etcd.data_dir('c').join("peer-urls")).unwrap().contains(&changed);
    wait_for("the move", || (urls(&etcd) == [changed.clone()] && is_stored()).then_some(()));

    etcd.kill("bc");
    etcd.spawn("b", "abc", &[]);
    etcd.spawn("c", "abc", &moved);
    etcd.wait_until_serving("bc");
    assert_eq!(urls(&etcd), [changed]);
}

#[test]
fn a_member_has_no_name_until_it_has_announced_its_own() {
    let mut etcd = AsEtcd::new();
    let names =
        |etcd: &AsEtcd| -> Vec<_> { etcd.members('a').into_iter().map(|it| it.name).collect() };

    // Only restored members form a cluster before all of them have started.
    let backup = download(&Cluster::start(1).client(), BackupOptions::default());
    fs::write(etcd.directory().join("backup"), backup).unwrap();
    for name in ['a', 'b', 'c'] {
        let (code, _, error) = run(&mut restore_with_flags(&etcd, name, "abc"));
        assert_eq!(code, Some(0), "{error}");
    }

    etcd.start("ab", "abc", &[]);
    wait_for("two names", || (names(&etcd)[..2] == ["a", "b"]).then_some(()));
    assert_eq!(names(&etcd)[2], "");

    etcd.start("c", "abc", &[]);
    wait_for("the third name", || (names(&etcd) == ["a", "b", "c"]).then_some(()));
}

#[test]
fn a_started_member_without_etcds_flags_and_without_a_name_gets_the_default_name() {
    let mut etcd = AsEtcd::new();
    etcd.start("a", "a", &[]);

    for (name, is_added_first) in [('b', false), ('c', true)] {
        if is_added_first {
            wait_for_ok("the announcement", || add(&etcd, etcd.peer_url(name)));
        }

        let mut command = programs::server();
        command.arg("--data-dir").arg(etcd.data_dir(name));
        command.args(["--bind", &etcd.peer_address(name), "--join", &etcd.peer_address('a')]);
        command.args(["--advertise", &etcd.peer_address(name)]);
        command.args(["--client-bind", &etcd.client_address(name)]);
        etcd.spawn_as(name, command);

        let has_default_name = || {
            let mut members = etcd.members('a').into_iter();
            let member = members.find(|it| it.peer_urls == [etcd.peer_url(name)])?;
            (member.name == format!("node{}", member.id & 0xffff_ffff)).then_some(())
        };
        wait_for("the default name", has_default_name);
    }
}

#[test]
fn a_member_from_member_add_has_no_name_while_it_catches_up() {
    let mut etcd = AsEtcd::new();
    etcd.start("a", "a", &[]);
    wait_for_ok("the announcement", || add(&etcd, etcd.peer_url('b')));

    // This is the first thing that the member does when it starts.
    let join = MemberCommand::Add {
        id: etcd.members('a')[1].id & 0xffff_ffff,
        raft_address: etcd.peer_address('b'),
        client_address: etcd.client_address('b'),
        role: NewMember::Voter,
    };
    etcd.kv('a').with(|client| client.change_members(join)).unwrap();
    assert_eq!(etcd.members('a')[1].name, "");
}
