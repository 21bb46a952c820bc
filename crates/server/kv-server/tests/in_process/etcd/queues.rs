//! Locks and elections.

use std::thread;

use etcd_messages::{
    CampaignRequest, CampaignResponse, LeaderRequest, LeaderResponse, LeaseGrantRequest,
    LeaseGrantResponse, LockRequest, LockResponse, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse, UnlockRequest, UnlockResponse,
};
use kv_testkit::etcd::{Served, connect, failure, keys, range};
use kv_testkit::grpc::{Client, Failure};
use kv_testkit::wait_for;

const LOCK: &str = "/v3lockpb.Lock/Lock";

fn lease(client: &mut Client, id: i64) {
    let grant = LeaseGrantRequest { id, ttl: 100 };
    let granted: LeaseGrantResponse =
        client.call("/etcdserverpb.Lease/LeaseGrant", &grant).unwrap();
    assert_eq!(granted.id, id);
}

fn lock(client: &mut Client, lease: i64) -> Result<LockResponse, Failure> {
    client.call(LOCK, &LockRequest { name: "lock".into(), lease })
}

#[test]
fn a_lock_goes_from_one_to_the_next() {
    let mut served = Served::in_process(3);
    for id in [0xabc, 0xdef, 0x123] {
        lease(&mut served.client, id);
    }

    let first = lock(&mut served.client, 0xabc).unwrap();
    assert_eq!(first.key, "lock/abc");

    // This one leaves before its turn, and so must not hold up the next one.
    let mut impatient = connect(&served.cluster, 2);
    let mut left = impatient.open(LOCK, &[("grpc-timeout", "300m")]).unwrap();
    left.send(&LockRequest { name: "lock".into(), lease: 0x123 });
    left.finish();
    assert_eq!(left.receive::<LockResponse>(), Err(failure(4, "context deadline exceeded")));

    let mut other = connect(&served.cluster, 3);
    let second = thread::spawn(move || lock(&mut other, 0xdef).unwrap());
    wait_for("the other one to wait", || {
        let waiting = served.range(&range("lock/", "lock0"));
        (keys(&waiting) == ["lock/abc", "lock/def"]).then_some(())
    });
    assert!(!second.is_finished());

    let unlock = UnlockRequest { key: first.key };
    let _: UnlockResponse = served.client.call("/v3lockpb.Lock/Unlock", &unlock).unwrap();
    let second = second.join().unwrap();
    assert_eq!(second.key, "lock/def");
    assert!(second.header.unwrap().revision > first.header.unwrap().revision);
}

#[test]
fn an_election_has_one_leader_who_proclaims() {
    let mut served = Served::in_process(1);
    let client = &mut served.client;
    lease(client, 1);
    let name = || "election".into();
    let leader = |client: &mut Client| {
        client.call::<LeaderResponse>(
            "/v3electionpb.Election/Leader",
            &LeaderRequest { name: name() },
        )
    };
    assert_eq!(leader(client), Err(failure(2, "election: no leader")));

    let mut other = connect(&served.cluster, 1);
    let mut observed = other.open("/v3electionpb.Election/Observe", &[]).unwrap();
    observed.send(&LeaderRequest { name: name() });
    let mut next = || {
        let next: LeaderResponse = observed.receive().unwrap().unwrap();
        String::from_utf8(next.kv.unwrap().value.to_vec()).unwrap()
    };

    let campaign = CampaignRequest { name: name(), lease: 1, value: "first".into() };
    let won: CampaignResponse = client.call("/v3electionpb.Election/Campaign", &campaign).unwrap();
    let won = won.leader.unwrap();
    assert_eq!((won.key.as_ref(), won.lease), (b"election/1".as_slice(), 1));
    assert_eq!(next(), "first");

    let proclaim = ProclaimRequest { leader: Some(won.clone()), value: "second".into() };
    let _: ProclaimResponse = client.call("/v3electionpb.Election/Proclaim", &proclaim).unwrap();
    assert_eq!(next(), "second");
    assert_eq!(leader(client).unwrap().kv.unwrap().value, "second");

    let resign = ResignRequest { leader: Some(won) };
    let _: ResignResponse = client.call("/v3electionpb.Election/Resign", &resign).unwrap();
    let late = client.call::<ProclaimResponse>("/v3electionpb.Election/Proclaim", &proclaim);
    assert_eq!(late, Err(failure(2, "election: not leader")));

    let nobody = ResignRequest::default();
    let nobody = client.call::<ResignResponse>("/v3electionpb.Election/Resign", &nobody);
    assert_eq!(nobody, Err(failure(2, "\"leader\" field must be provided")));
}

#[test]
fn a_lock_needs_a_lease_that_exists() {
    let refused = lock(&mut Served::in_process(1).client, 7);
    assert_eq!(refused, Err(failure(2, "etcdserver: requested lease not found")));
}
