//! Operations of all kinds on a few keys are linearizable, while leaders are killed, paused and cut
//! off, and responses are lost.

mod checker;

use std::hash::{BuildHasher, RandomState};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use kv_client::{Answer, Error, Kv, Options, Resolution};
use kv_proto::{
    Compact, Compare, Consistency, Delete, DeleteReply, EventKind, LeaseChange, LeaseCommand,
    LeaseId, LeaseReply, Operation, OperationReply, Operator, Put, Range, Revision, RpcReply,
    Target, Transaction, Watch,
};
use kv_testkit::faults::{Fault, Uplink};
use kv_testkit::workload::{StopOnDrop, sized};
use kv_testkit::{Cluster, TIMEOUT, wait_for_more, wait_for_ok};

use super::unknown_outcomes::{SHORT_TIMEOUT, call_or_settle};
use checker::{Action, Call, check};

const WORDS: [&[u8]; 5] = [b"a", b"b", b"c", b"d", b"e"];

struct History {
    start: Instant,
    calls: Mutex<Vec<Call>>,
    /// The number of calls of the clients that write.
    progress: AtomicU64,
    should_stop: AtomicBool,
}

impl History {
    /// Makes a call. If it was executed, records it and returns its revision.
    fn call(&self, kv: &Kv, action: Action) -> Option<Revision> {
        let began = self.start.elapsed();
        let Answer { header, reply } =
            match call_or_settle(kv, |kv| send(kv, &action)).map_err(|it| *it) {
                Ok(response) | Err(Resolution::Applied(response)) => response,
                Err(Resolution::NotApplied) => return None,
                Err(Resolution::Failed(kv_proto::RpcError::Compacted { asked, compacted }))
                    if asked < compacted =>
                {
                    return None;
                }
                Err(other) => panic!("{action:?}: {other:?}"),
            };

        let reply = match reply {
            RpcReply::Put(put) => OperationReply::Put(put),
            RpcReply::Delete(delete) => OperationReply::Delete(delete),
            RpcReply::Range(range) => OperationReply::Range(range),
            RpcReply::Transaction(transaction) => OperationReply::Transaction(transaction),
            RpcReply::Lease(LeaseReply::Revoked { deleted }) => {
                OperationReply::Delete(DeleteReply { deleted, prev: Vec::new() })
            }
            other => panic!("{action:?}: {other:?}"),
        };

        let ended = self.start.elapsed();
        let revision = header.revision;
        self.calls.lock().unwrap().push(Call { action, began, ended, revision, reply });
        Some(revision)
    }

    fn continues_after(&self, pause_millis: u64) -> bool {
        thread::sleep(Duration::from_millis(pause_millis));
        !self.should_stop.load(Ordering::Relaxed)
    }

    fn work(&self, kv: &Kv) {
        let grant = || {
            let grant = LeaseCommand::Grant { id: None, ttl_millis: 3_600_000 };
            match wait_for_ok("a lease", || kv.change_leases(&grant)).reply {
                LeaseReply::Granted { id, .. } => id,
                other => panic!("{other:?}"),
            }
        };

        let mut lease = grant();
        let mut seen = Revision::FRESH;
        while self.continues_after(sized(10, 1)) {
            let action = draw(lease, seen);
            let ends_lease = matches!(action, Action::Revoke(_));
            let Some(revision) = self.call(kv, action) else { continue };
            self.progress.fetch_add(1, Ordering::SeqCst);
            seen = revision;
            if ends_lease {
                lease = grant();
            }
        }
    }

    /// Begins every read at the same node. Writers leave a deposed leader, and so would miss its
    /// stale responses.
    fn read_at(&self, address: &str) {
        while self.continues_after(sized(40, 10)) {
            let kv = Kv::with_options([address], Options { timeout: SHORT_TIMEOUT }).unwrap();
            self.call(&kv, Action::Operation(Range::prefix(b"").into()));
        }
    }
}

fn pick<T: Copy>(among: &[T]) -> T {
    among[usize::from(RandomState::new().hash_one(0).to_le_bytes()[0]) % among.len()]
}

/// Returns a random action of a client that has this lease, and has seen this revision.
fn draw(lease: LeaseId, seen: Revision) -> Action {
    let key = pick(&WORDS[..3]);
    let other = pick(&WORDS[3..]);
    let put = |key| {
        let lease = pick(&[LeaseChange::Detach, LeaseChange::Attach(lease)]);
        Operation::Put(Put { lease, prev: pick(&[false, true]), ..Put::new(key, pick(&WORDS)) })
    };
    let compare = || {
        let target = pick(&[Target::Version(2), Target::Value(b"c")]);
        [Compare::new(key, pick(&[Operator::Less, Operator::Greater]), target)]
    };
    let list = |consistency, revision| {
        let mut all = Range::prefix(b"");
        all.options.consistency = consistency;
        all.options.revision = revision;
        Operation::from(all)
    };
    let all = || Operation::from(Range::prefix(b""));

    Action::Operation(match pick(&[0, 0, 0, 1, 2, 2, 3, 4, 5, 6, 7]) {
        0 => put(pick(&WORDS)),
        1 => Delete { key, range_end: pick(&[b"", other]), prev: true }.into(),
        2 => {
            let nested =
                Transaction::new(compare(), [put(other)]).or_else([Delete::key(other).into()]);
            Transaction::new(compare(), [put(key), nested.into(), all()]).or_else([all()]).into()
        }
        3 => Transaction::new(compare(), [all()]).into(),
        4 => Range::key(key).into(),
        5 => list(pick(&[Consistency::Lease, Consistency::Stale]), None),
        6 => list(Consistency::Linearizable, Some(seen)),
        _ => return Action::Revoke(lease),
    })
}

fn send(kv: &Kv, action: &Action) -> Result<Answer<RpcReply>, Error> {
    fn any<T, R: Into<RpcReply>>(response: Answer<T>, kind: fn(T) -> R) -> Answer<RpcReply> {
        Answer { header: response.header, reply: kind(response.reply).into() }
    }

    Ok(match action {
        Action::Revoke(id) => {
            any(kv.change_leases(&LeaseCommand::Revoke { id: *id })?, RpcReply::Lease)
        }
        Action::Operation(operation) => match operation {
            Operation::Put(put) => any(kv.put_with(*put)?, RpcReply::Put),
            Operation::Delete(delete) => any(kv.delete_with(*delete)?, RpcReply::Delete),
            Operation::Range(query) => any(kv.range(&query.range)?, RpcReply::Range),
            Operation::Transaction(it) => any(kv.transaction(it)?.into(), RpcReply::Transaction),
            other => panic!("no client draws {other:?}"),
        },
    })
}

#[test]
fn all_operations_are_linearizable_while_leaders_are_killed_paused_and_cut_off() {
    let (rounds, calls_between) = sized((1, 60), (8, 400));
    let mut cluster = Cluster::start_with_relays();
    let kv = cluster.kv();
    let uplink = Uplink::to(cluster.endpoints());
    uplink.lose_responses(29);

    let history = &History {
        start: Instant::now(),
        calls: Mutex::default(),
        progress: AtomicU64::new(0),
        should_stop: AtomicBool::new(false),
    };

    let mut watcher = kv.watch(Watch::prefix(b"")).unwrap();
    let mut reported = Vec::new();
    let mut catch_up = || {
        let now = kv.revision().unwrap();
        while watcher.next_revision() <= now {
            let event = watcher.next_within(TIMEOUT).unwrap().expect("every revision has a change");
            let pair = (event.kind == EventKind::Put).then(|| event.kv.clone());
            reported.push((event.kv.mod_revision, event.kv.key, pair));
        }
        now
    };

    thread::scope(|scope| {
        let _stop = StopOnDrop(&history.should_stop);
        for address in [1, 2, 3].map(|id| cluster.client_address(id)) {
            let shared = uplink.kv(SHORT_TIMEOUT);
            for kv in [shared.clone(), shared] {
                scope.spawn(move || history.work(&kv));
            }
            scope.spawn(move || history.read_at(&address));
        }

        let some_calls = || wait_for_more(&history.progress, calls_between);
        some_calls();
        for fault in Fault::ALL.repeat(rounds) {
            cluster.fail_leader(fault, some_calls);
            // No response depends on whether this succeeds.
            let _ = kv.compact(Compact::Revision(catch_up()));
            some_calls();
        }
    });

    catch_up();
    let calls = history.calls.lock().unwrap().clone();
    println!("{} calls, {} answers lost", calls.len(), uplink.lost_responses());
    assert_eq!(check(calls).unwrap(), reported);
    cluster.wait_until_equal();
}
