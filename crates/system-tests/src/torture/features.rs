//! The features that the first release lacks, tried at every node during an upgrade.

use std::error::Error;
use std::time::Duration;

use kv_client::kv_proto::{
    self, Compare, Import, MemberCommand, Revision, Rpc, RpcReply, Setting, Watch, WriteId,
};
use kv_client::{Connection, Deadline, Kv, Options};
use kv_testkit::{TIMEOUT, http};
use xtask::failure::Failure;

/// The feature level from which all of these features work.
pub(super) const LEVEL: u32 = 3;

/// The version of the client protocol from which a node can read all of their requests.
const PROTOCOL_VERSION: u16 = 5;

pub(super) type Attempt = Result<(), Box<dyn Error>>;

/// The name that a cluster of level 0 gives in its rejection, or `None` if the feature works at
/// every level; and a function that uses the feature.
type Feature<T> = (Option<&'static str>, fn(&T) -> Attempt);

/// Features of the client library, which may begin at a node of either version.
const LIBRARY_FEATURES: [Feature<Kv>; 7] = [
    (Some("transactions"), |kv| {
        Ok(kv.txn().if_missing("new").put("new", "").commit().map(drop)?)
    }),
    (Some("transactions"), |kv| {
        let guard = Compare::untouched_since(b"new", kv.revision()?).up_to(b"nex");
        Ok(kv.txn().compare(guard).delete("new").commit().map(drop)?)
    }),
    (Some("leases"), |kv| Ok(kv.lock("lock", Duration::from_secs(10))?.release()?)),
    (Some("settings"), |kv| {
        let change = [(Setting::SnapshotRate, Some(1 << 30))].into_iter().collect();
        Ok(kv.with(|client| client.change_settings(change)).map(drop)?)
    }),
    (Some("membership"), |kv| {
        Ok(kv.with(|client| client.change_members(MemberCommand::Promote { id: 1 })).map(drop)?)
    }),
    (Some("imports"), |kv| {
        match kv.with(|client| client.import(&Import::new([], Revision::FRESH))) {
            // The store has keys, so even a cluster that supports imports rejects this one.
            Err(error)
                if matches!(
                    error.rpc_error(),
                    Some(kv_proto::RpcError::InvalidArgument { .. })
                ) =>
            {
                Ok(())
            }
            Err(error) => Err(error.into()),
            Ok(_) => Err("a store with keys has accepted an import".into()),
        }
    }),
    (None, |kv| {
        let mut watcher = kv.watch(Watch::key("watched"))?;
        let revision = kv.put("watched", "")?;
        match watcher.next_within(TIMEOUT)? {
            Some(event) if event.kv.mod_revision == revision => Ok(()),
            other => Err(format!("a watch reports {other:?}").into()),
        }
    }),
];

/// Features whose requests a node of the first release cannot read.
const NEW_NODE_FEATURES: [Feature<str>; 5] = [
    (Some("write IDs"), ask_for_outcome),
    (None, put_and_read_back),
    (None, |node| post(node, "kv/range", r#"{"key":"bmV3"}"#)),
    (Some("transactions"), |node| {
        post(node, "kv/txn", r#"{"success":[{"request_put":{"key":"bmV3"}}]}"#)
    }),
    (Some("leases"), |node| post(node, "lease/grant", r#"{"TTL":"600"}"#)),
];

/// Tries every feature at each of these client addresses, in a cluster at this feature level.
///
/// # Errors
///
/// If a feature fails that should work, or if one that the level lacks is not rejected by its name.
pub(super) fn check(nodes: &[String], level: u32) -> Result<(), Failure> {
    for node in nodes {
        check_node(node, level).map_err(|why| Failure::new(format!("at {node}: {why}")))?;
    }
    Ok(())
}

fn check_node(node: &str, level: u32) -> Attempt {
    for (name, use_feature) in LIBRARY_FEATURES {
        let client = Kv::with_options([node], Options { timeout: TIMEOUT })?;
        expect(name.filter(|_| level < LEVEL), use_feature(&client))?;
    }

    let version = Connection::open(node, &Deadline::after(TIMEOUT))?.welcome().version;
    if version >= PROTOCOL_VERSION {
        for (name, use_feature) in NEW_NODE_FEATURES {
            expect(name.filter(|_| level < LEVEL), use_feature(node))?;
        }
    }
    Ok(())
}

/// Expects success, or a rejection that names this feature.
fn expect(rejected_as: Option<&str>, result: Attempt) -> Attempt {
    let Some(name) = rejected_as else { return result };

    match result.map_err(|error| error.to_string()) {
        Ok(()) => Err(format!("a mixed cluster accepts {name}").into()),
        Err(error) if error.contains(name) && error.contains("older release") => Ok(()),
        Err(error) => Err(format!("expected a rejection of {name}: {error}").into()),
    }
}

/// Uses a plain connection, because the library sends no write IDs in a mixed cluster.
fn ask_for_outcome(node: &str) -> Attempt {
    let deadline = Deadline::after(TIMEOUT);
    let mut connection = Connection::open(node, &deadline)?;
    let identity = WriteId::new(1, 1, 1, 1);
    connection.queue(Rpc::Outcome(identity), &deadline)?;
    connection.flush(&deadline)?;

    match connection.next_response(&deadline)?.into_result() {
        // A redirect suffices, because `check` also calls the leader.
        Ok((_, RpcReply::Outcome(_))) | Err(kv_proto::RpcError::NotLeader { .. }) => Ok(()),
        Ok(other) => Err(format!("an unexpected outcome: {other:?}").into()),
        Err(error) => Err(error.into()),
    }
}

/// Puts a key through etcd's API, which a follower forwards, and finds it in this cluster.
fn put_and_read_back(node: &str) -> Attempt {
    let kv = Kv::with_options([node], Options { timeout: TIMEOUT })?;
    kv.delete("new")?;
    post(node, "kv/put", r#"{"key":"bmV3","value":"ZXRjZA=="}"#)?;

    match kv.get("new")? {
        Some(found) if *found.value == *b"etcd" => Ok(()),
        other => Err(format!("after an acknowledged put, the cluster has {other:?}").into()),
    }
}

/// Makes a call of etcd's API, with JSON.
pub(super) fn post(node: &str, call: &str, body: &str) -> Attempt {
    match http::post_with(node, &format!("/v3/{call}"), "", body) {
        (200, _) => Ok(()),
        (status, body) => Err(format!("{call}: {status} {body}").into()),
    }
}
