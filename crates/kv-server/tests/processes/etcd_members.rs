//! etcd's rules for members, in nodes that are started as etcd.

use std::fs;

use kv_gateway::etcd::messages::{
    MemberAddRequest, MemberAddResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse,
};
use kv_proto::MemberCommand;

use crate::etcd::client::Client;
use crate::etcd_mode::{Running, Site};
use crate::node::{free_ports, wait_for};
use crate::takeover::rejection;

const EXISTING: [&str; 1] = ["--initial-cluster-state=existing"];

fn client(site: &Site) -> Client {
    Client::connect(&site.address('a', 1)).unwrap()
}

fn add(site: &Site, url: String) -> Result<(), String> {
    let add = MemberAddRequest { peer_urls: vec![url], is_learner: false };
    let added = client(site).call::<MemberAddResponse>("/etcdserverpb.Cluster/MemberAdd", &add);
    added.map(drop).map_err(|why| format!("{why:?}"))
}

fn remove(site: &Site, id: u64) -> Result<(), String> {
    let (method, remove) = ("/etcdserverpb.Cluster/MemberRemove", MemberRemoveRequest { id });
    let removed = client(site).call::<MemberRemoveResponse>(method, &remove);
    removed.map(drop).map_err(|why| format!("{why:?}"))
}

#[test]
fn a_removed_member_returns_only_after_member_add() {
    let site = Site::new();
    let [_a, mut b] = ['a', 'b'].map(|name| site.start(name, "ab", &[])).map(Running::ready);
    // First as a founder, then as a member that was added.
    for id in [2, 3] {
        wait_for("the removal", || remove(&site, id).ok());
        drop(b);
        fs::remove_dir_all(site.data('b')).unwrap();
        assert!(rejection(site.start('b', "ab", &EXISTING)).contains("was removed"));
        assert_eq!(site.members('a').len(), 1);
        add(&site, site.url('b', 0)).unwrap();
        b = site.start('b', "ab", &EXISTING).ready();
    }
}

#[test]
fn a_founder_that_was_removed_through_the_native_protocol_stays_out_too() {
    let site = Site::new();
    let [_a, b] = ['a', 'b'].map(|name| site.start(name, "ab", &[])).map(Running::ready);
    let (kv, address) = (site.kv('a'), site.address('b', 0));
    wait_for("its record", || {
        let records = kv.with(kv_client::Client::membership).ok()?.reply.records;
        records.0.get(&2).filter(|it| it.raft_address == address).map(drop)
    });
    wait_for("the removal", || {
        kv.with(|it| it.change_members(MemberCommand::Remove { id: 2 })).ok()
    });
    drop(b);
    fs::remove_dir_all(site.data('b')).unwrap();
    assert!(rejection(site.start('b', "ab", &EXISTING)).contains("was removed"));
}

#[test]
fn a_change_that_endangers_the_quorum_needs_the_strict_check_to_be_off() {
    let site = Site::new();
    // The third founder is down.
    let [a, _b] = ['a', 'b'].map(|name| site.start(name, "abc", &[])).map(Running::ready);
    let spare = format!("http://localhost:{}", free_ports(1)[0]);
    assert!(add(&site, spare.clone()).unwrap_err().contains("unhealthy cluster"));
    assert!(remove(&site, 2).unwrap_err().contains("unhealthy cluster"));
    drop(a);
    let _a = site.start('a', "abc", &["--strict-reconfig-check=false"]).ready();
    wait_for("the addition", || {
        add(&site, spare.clone()).err().is_none_or(|it| it.contains("already exists")).then_some(())
    });
    assert_eq!(site.members('a').len(), 4);
}

#[test]
fn only_a_changed_flag_replaces_the_peer_urls_of_a_member_update() {
    let site = Site::new();
    let [a, b, c] = ['a', 'b', 'c'].map(|name| site.start(name, "abc", &[])).map(Running::ready);
    let url = |port| format!("http://127.0.0.1:{port}");
    let [updated, changed] =
        free_ports(2).into_iter().map(url).collect::<Vec<_>>().try_into().unwrap();
    let urls = || site.members('b').remove(2).peer_urls;
    // It misses the update.
    drop(c);
    let peer_urls = vec![updated, "http://spare.example:1".to_owned()];
    let update = MemberUpdateRequest { id: 3, peer_urls: peer_urls.clone() };
    wait_for("the update", || {
        client(&site)
            .call::<MemberUpdateResponse>("/etcdserverpb.Cluster/MemberUpdate", &update)
            .ok()
    });
    assert_eq!(urls(), peer_urls);
    // From here on, nothing commits without it. It starts without a leader, and without the record.
    drop(a);
    for _ in 0..2 {
        let _c = site.start('c', "abc", &["--listen-peer-urls", &peer_urls[0]]).ready();
        site.kv('c').put("key", "").unwrap();
        assert_eq!(urls(), peer_urls);
    }
    // Emptied, it is no new member either.
    let emptied = format!("--data-dir={}", site.folder().join("emptied").display());
    let flags = ["--listen-peer-urls", &peer_urls[0], &emptied, EXISTING[0]];
    assert!(rejection(site.start('c', "abc", &flags)).contains("as member 3 does"));
    let moved = ["--listen-peer-urls", &changed, "--initial-advertise-peer-urls", &changed];
    let c = site.start('c', "abc", &moved).ready();
    let is_stored =
        || fs::read_to_string(site.data('c').join("peer-urls")).unwrap().contains(&changed);
    wait_for("the move", || (urls() == [changed.clone()] && is_stored()).then_some(()));
    drop((b, c));
    let _nodes = [site.start('b', "abc", &[]), site.start('c', "abc", &moved)].map(Running::ready);
    assert_eq!(urls(), [changed]);
}
