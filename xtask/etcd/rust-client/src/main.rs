//! Uses the node at `ADDRESS` through the crate `etcd-client`, and fails at the first wrong answer.
//!
//! `rust-client ADDRESS` calls every service. `rust-client ADDRESS SECONDS` writes for that long.
//! `rust-client ADDRESS quota` expects a quota to reject new keys under `full/`.

use std::time::{Duration, Instant};

use etcd_client::{
    AlarmAction, AlarmType, Client, Compare, CompareOp, Error, EventType, GetOptions, LockOptions,
    MemberAddOptions, ProclaimOptions, PutOptions, ResignOptions, Txn, TxnOp,
};

type Result = std::result::Result<(), Box<dyn std::error::Error>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    let mut arguments = std::env::args().skip(1);
    let mut client = Client::connect([arguments.next().ok_or("no address")?], None).await?;
    match arguments.next().as_deref() {
        Some("quota") => return quota(&mut client).await,
        Some(seconds) => {
            return write_for(Duration::from_secs(seconds.parse()?), &mut client).await;
        }
        None => {}
    }
    keys(&mut client).await?;
    leases(&mut client).await?;
    maintenance(&mut client).await
}

/// The version of the key counts the writes that were applied.
async fn write_for(time: Duration, client: &mut Client) -> Result {
    let (started, mut writes) = (Instant::now(), 0);
    while started.elapsed() < time {
        let done = client.put("rust", "value", Some(PutOptions::new().with_prev_key())).await?;
        assert_eq!(done.prev_key().map_or(0, |pair| pair.version()), writes);
        writes += 1;
    }
    println!("{writes} writes");
    Ok(())
}

async fn quota(client: &mut Client) -> Result {
    let Err(Error::GRpcStatus(status)) = client.put("full/new", "", None).await else {
        return Err("no rejection".into());
    };
    assert_eq!(format!("{:?}", status.code()), "InvalidArgument");
    assert!(status.message().contains("has reached its quota"), "{status}");

    client.put("full/only", "updated", None).await?;
    Ok(())
}

async fn keys(client: &mut Client) -> Result {
    let mut watch = client.watch("a", None).await?;
    assert!(watch.message().await?.ok_or("no watch")?.created());
    let create = Txn::new()
        .when([Compare::version("a", CompareOp::Equal, 0)])
        .and_then([TxnOp::put("a", "1", None), TxnOp::put("b", "2", None)]);
    assert!(client.txn(create.clone()).await?.succeeded());
    assert!(!client.txn(create).await?.succeeded());
    let changed = watch.message().await?.ok_or("no event")?;
    assert_eq!(changed.events()[0].event_type(), EventType::Put);
    let first = client.get("a", Some(GetOptions::new().with_from_key().with_limit(1))).await?;
    assert_eq!((first.kvs()[0].value_str()?, first.count(), first.more()), ("1", 2, true));
    assert_eq!(client.delete("a", None).await?.deleted(), 1);
    client.compact(3, None).await?;
    assert!(client.get("a", Some(GetOptions::new().with_revision(2))).await.is_err());
    Ok(())
}

async fn leases(client: &mut Client) -> Result {
    let lease = client.lease_grant(60, None).await?.id();
    let (mut keeper, mut renewals) = client.lease_keep_alive(lease).await?;
    keeper.keep_alive().await?;
    assert_eq!(renewals.message().await?.ok_or("no renewal")?.ttl(), 60);
    assert_eq!(client.leases().await?.leases()[0].id(), lease);
    let lock = client.lock("lock", Some(LockOptions::new().with_lease(lease))).await?;
    assert_eq!(lock.key(), format!("lock/{lease:x}").as_bytes());
    client.unlock(lock.key()).await?;
    let leader = client.campaign("chief", "1", lease).await?.take_leader().ok_or("no key")?;
    client.proclaim("2", Some(ProclaimOptions::new().with_leader(leader.clone()))).await?;
    let seen = client.observe("chief").await?.message().await?.ok_or("no leader")?;
    assert_eq!(seen.kv().ok_or("no pair")?.value(), b"2");
    client.resign(Some(ResignOptions::new().with_leader(leader))).await?;
    assert!(client.leader("chief").await.is_err());
    client.lease_revoke(lease).await?;
    assert_eq!(client.lease_time_to_live(lease, None).await?.ttl(), -1);
    Ok(())
}

async fn maintenance(client: &mut Client) -> Result {
    let leader = client.status().await?.leader();
    client.move_leader(leader).await?;
    assert!(client.alarm(AlarmAction::Get, AlarmType::None, None).await?.alarms().is_empty());
    assert!(client.defragment().await?.header().is_none());
    assert_eq!(client.hash().await?.hash(), client.hash_kv(0).await?.hash());
    let (mut snapshot, mut bytes) = (client.snapshot().await?, 0);
    while let Some(piece) = snapshot.message().await? {
        bytes += piece.blob().len();
    }
    assert_eq!(bytes % 512, 32);
    let free = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let learner = MemberAddOptions::new().with_is_learner();
    let added = client.member_add([format!("http://{free}")], Some(learner)).await?;
    client.member_remove(added.member().ok_or("no member")?.id()).await?;
    assert_eq!(client.member_list().await?.members().len(), 1);
    Ok(())
}
