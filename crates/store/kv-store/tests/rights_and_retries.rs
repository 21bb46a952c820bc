//! Simulates writes that are retried while authentication is enabled and disabled, rights are
//! revoked and passwords change. The clients follow the real retry policy. Their requests are lost,
//! delayed and overtaken as in a leader change.

use std::collections::BTreeMap;

use kv_proto::auth::{AuthCommand, AuthError, Permission, ROOT, Right};
use kv_proto::retry::{Attempt, Decision, Retry};
use kv_proto::{
    ClusterCommand, Command, FEATURE_LEVEL, Limits, LogCommand, Principal, Put, PutReply, Range,
    Rpc, RpcError, RpcReply, Write, WriteId, WriteOutcome,
};
use kv_store::{Need, Options, Store};

use crate::rights::{HASH, add, by, encoded};
use crate::support::sim_disk::Dice;
use crate::support::{enclose, entry};

struct Cluster {
    store: Store,
    log: Vec<Vec<u8>>,
}

impl Cluster {
    fn new() -> Self {
        let mut cluster = Self { store: Store::new(Limits::default()), log: Vec::new() };
        cluster.apply(encoded(&ClusterCommand::RaiseFeatureLevel(FEATURE_LEVEL))).unwrap();
        [ROOT, "ann", "bob"].into_iter().flat_map(add).for_each(|it| cluster.change(it));
        cluster
    }

    fn apply(&mut self, command: Vec<u8>) -> Result<RpcReply, RpcError> {
        let applied = self.store.apply(entry(self.log.len() as u64 + 1), &command).unwrap();
        self.log.push(command);
        applied.result
    }

    fn change(&mut self, change: AuthCommand) {
        let _ = self.apply(by(Principal::Node, &encoded(&ClusterCommand::Auth(change))));
    }

    fn grant(&mut self, role: &str, right: Right) {
        let permission = Permission::prefix(right, b"");
        self.change(AuthCommand::GrantPermission { role: role.into(), permission });
    }

    /// Returns who a client is that logs in now.
    fn log_in(&self, name: &str) -> Principal {
        let auth = self.store.auth();
        if auth.is_enabled() { auth.user(name).unwrap().0 } else { Principal::Anonymous }
    }

    fn disturb(&mut self, dice: &mut Dice) {
        match dice.roll(24) {
            0 | 1 => self.change(AuthCommand::Enable),
            2 => self.change(AuthCommand::Disable),
            3 | 4 => self.grant("ann", Right::Read),
            5..=8 => self.grant("ann", Right::ReadWrite),
            9 => self.change(AuthCommand::SetPassword { name: "ann".into(), hash: HASH.into() }),
            _ => {}
        }
    }

    fn times_applied(&self, key: &str) -> u64 {
        self.store.range(&Range::key(key)).unwrap().kvs.first().map_or(0, |pair| pair.version)
    }
}

fn put(key: &str) -> Write<'_> {
    Write::Command(Command::Put(Put::new(key.as_bytes(), b"secret")))
}

fn put_with_previous(key: &str) -> Write<'_> {
    Write::Command(Command::Put(Put { prev: true, ..Put::new(key.as_bytes(), b"secret") }))
}

fn question(id: WriteId) -> Vec<u8> {
    let mut bytes = Vec::new();
    id.encode_question(&mut bytes).unwrap();
    bytes
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Told {
    Applied,
    Denied,
    Unknown,
}

/// One client, and the copies of its requests that may still enter the log.
struct Client {
    dice: Dice,
    principal: Principal,
    number: u64,
    delayed: Vec<Vec<u8>>,
}

impl Client {
    fn write(&mut self, cluster: &mut Cluster, key: &str) -> Told {
        self.number += 1;
        let id = WriteId::new(7, self.number, self.number, 1000);
        let mut retry = Retry::new(&Rpc::WriteOnce(id, &[]), true);

        loop {
            cluster.disturb(&mut self.dice);
            if self.dice.roll(3) == 0 {
                self.principal = cluster.log_in("ann");
            }
            if !self.delayed.is_empty() && self.dice.roll(3) == 0 {
                let _ = cluster.apply(self.delayed.remove(0));
            }

            let resolves = retry.is_resolving();
            let command = if resolves { question(id) } else { enclose(&put(key), Some(id)) };
            let result = self.attempt(cluster, by(self.principal, &command));
            let attempt =
                result.as_ref().map_or(Attempt::NoResponse, |it| Attempt::Response(it.as_ref()));
            match (retry.after(attempt), result) {
                (Decision::Retry, _) => {}
                (Decision::NewId, _) => return self.write(cluster, key),
                (Decision::Return, Some(Ok(_))) => return Told::Applied,
                (Decision::Return, Some(Err(error))) if error.is_denial() => return Told::Denied,
                (Decision::Unknown, _) => return Told::Unknown,
                other => panic!("{other:?}"),
            }
        }
    }

    fn attempt(
        &mut self,
        cluster: &mut Cluster,
        bytes: Vec<u8>,
    ) -> Option<Result<RpcReply, RpcError>> {
        let command = LogCommand::decode(&bytes).unwrap();
        if let Err(denied) = cluster.store.auth().authorize(self.principal, Need::Command(&command))
        {
            return Some(Err(denied));
        }
        // The state may change between admission and applying.
        cluster.disturb(&mut self.dice);
        match self.dice.roll(5) {
            0 => self.delayed.push(bytes),
            1 => _ = cluster.apply(bytes),
            2 => {}
            _ => return Some(cluster.apply(bytes)),
        }
        None
    }
}

#[test]
fn no_write_is_applied_twice_or_applied_and_denied_and_replicas_agree() {
    let mut counts = BTreeMap::<Told, usize>::new();
    for seed in 1..=20 {
        let mut cluster = Cluster::new();
        let principal = Principal::Anonymous;
        let mut client = Client { dice: Dice(seed), principal, number: 0, delayed: Vec::new() };
        let keys = (0..300).map(|number| format!("{number}"));
        let told: Vec<_> = keys.map(|key| (client.write(&mut cluster, &key), key)).collect();

        // Whatever is still in flight now meets no obstacle.
        cluster.change(AuthCommand::Disable);
        client.delayed.drain(..).for_each(|late| _ = cluster.apply(late));
        for (told, key) in told {
            let allowed = match told {
                Told::Applied => 1..=1,
                Told::Denied => 0..=0,
                Told::Unknown => 0..=1,
            };
            assert!(allowed.contains(&cluster.times_applied(&key)), "seed {seed}: {key} {told:?}");
            *counts.entry(told).or_default() += 1;
        }

        // A replica that restarts now and then must load owners and users as they were.
        let dir = tempfile::tempdir().unwrap();
        for entries in cluster.log.chunks(400) {
            let mut replica = Store::open(&dir.path().join("state"), &Options::default()).unwrap();
            for command in entries {
                replica.apply(entry(replica.applied_index() + 1), command).unwrap();
            }
            replica.flush().unwrap();
        }
        let replica = Store::open(&dir.path().join("state"), &Options::default()).unwrap();
        assert_eq!(replica.digest(), cluster.store.digest(), "seed {seed}");
    }

    assert!(counts.len() == 3 && counts.values().all(|count| *count > 50), "{counts:?}");
}

fn secured() -> (Cluster, Principal, Principal) {
    let mut cluster = Cluster::new();
    cluster.grant("ann", Right::ReadWrite);
    cluster.grant("bob", Right::ReadWrite);
    cluster.change(AuthCommand::Enable);
    let ann = cluster.log_in("ann");
    let bob = cluster.log_in("bob");
    (cluster, ann, bob)
}

#[test]
fn a_client_number_belongs_to_its_first_user() {
    let (mut cluster, ann, bob) = secured();
    let id = WriteId::new(7, 1, 1, 1000);
    cluster.apply(by(ann, &enclose(&put("k"), Some(id)))).unwrap();
    let erases = enclose(&put("other"), Some(WriteId::new(7, 9, 9, 1000)));
    for command in [question(id), question(WriteId::new(7, 2, 1, 1000)), erases] {
        assert_eq!(cluster.apply(by(bob, &command)), Err(RpcError::NotPermitted));
        assert_eq!(cluster.apply(command), Err(AuthError::NoCredentials.into()));
    }
    assert_eq!(cluster.apply(by(ann, &question(id))), Ok(RpcReply::Put(PutReply { prev: None })));
}

#[test]
fn a_repeated_write_gets_its_outcome_but_no_pair_that_has_become_unreadable() {
    let (mut cluster, ann, _) = secured();
    cluster.apply(by(ann, &enclose(&put("k"), None))).unwrap();
    let write = by(ann, &enclose(&put_with_previous("k"), Some(WriteId::new(7, 1, 1, 1000))));
    let first = cluster.apply(write.clone());
    assert!(matches!(first, Ok(RpcReply::Put(PutReply { prev: Some(_) }))));
    assert_eq!(cluster.apply(write.clone()), first);
    cluster.change(AuthCommand::DeleteRole { name: "ann".into() });
    let outcome = WriteOutcome::WithoutPairs { succeeded: true, deleted: 0 };
    assert_eq!(cluster.apply(write), Ok(RpcReply::Outcome(outcome)));
}

#[test]
fn one_user_cannot_fill_the_table_of_outcomes() {
    let (mut cluster, ann, bob) = secured();
    let mut ask =
        |user, client, until| cluster.apply(by(user, &question(WriteId::new(client, 1, 1, until))));
    let full = (1..100_000).find(|client| ask(ann, *client, 1000) == Err(RpcError::Busy));
    assert!(full.is_some_and(|clients| clients > 50_000), "{full:?}");
    assert!(ask(bob, 0, 1000).is_ok());
    cluster.apply(encoded(&ClusterCommand::Tick { millis: 1001 })).unwrap();
    assert!(cluster.apply(by(ann, &question(WriteId::new(u64::MAX, 1, 1, 2000)))).is_ok());
}
