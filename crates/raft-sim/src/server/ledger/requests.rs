//! Checks that requests of every kind are linearizable.
//!
//! The log is the order of the writes, so no order has to be searched for. While a request is open,
//! this module collects the single copy's responses to it: for a read after every entry, and for a
//! write at every entry with its command. The client must get one of these. The request has then
//! taken effect at one moment between its start and its end, in one order for all keys and leases.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_node::replica::{Call, Query};
use kv_proto::{LeaseCommand, LogCommand, Principal, RpcReply, Transaction, Write};
use kv_store::{Applied, Store};

use crate::server::asked::What;
use crate::server::users::Sender;
use crate::violation::{Checked, check};

/// The open requests, and all commands that were ever sent.
#[derive(Debug, Default)]
pub(super) struct Requests {
    /// The open requests by number, each with its permitted responses.
    open: BTreeMap<usize, (Origin, Call, Vec<Applied>)>,
    /// By their bytes, without the envelope that names the sender.
    commands: BTreeMap<Vec<u8>, Sent>,
}

#[derive(Debug)]
struct Sent {
    origin: Origin,
    /// The number of its copies that were neither refused nor applied.
    copies: u64,
    senders: Vec<Sender>,
}

/// The first request with some command.
#[derive(Clone, Copy, Debug)]
pub(super) struct Origin {
    pub(super) what: What,
    /// In real time.
    pub(super) sent: Duration,
}

impl Requests {
    pub(super) fn open(&mut self, number: usize, origin: Origin, sender: Sender, copy: &Store) {
        let call = origin.what.call(number as u64);
        let answers = match &call {
            Call::Read(Query::Auth(_)) => return,
            Call::Read(query) => vec![read(copy, query)],
            Call::Write(command) => {
                let first = || Sent { origin, copies: 0, senders: Vec::new() };
                let sent = self.commands.entry(bare(command).to_vec()).or_insert_with(first);
                sent.copies += 1;
                sent.senders.push(sender);
                renew_frozen(copy, &call).into_iter().collect()
            }
            // A node answers from its own state, however old that is.
            _ => return,
        };
        self.open.insert(number, (origin, call, answers));
    }

    pub(super) fn sent_at(&self, number: usize) -> Option<Duration> {
        self.open.get(&number).map(|(origin, ..)| origin.sent)
    }

    pub(super) fn origin(&self, command: &[u8]) -> Option<Origin> {
        self.commands.get(bare(command)).map(|sent| sent.origin)
    }

    /// Returns everybody who has sent this command.
    pub(super) fn senders(&self, command: &[u8]) -> &[Sender] {
        self.commands.get(bare(command)).map_or(&[], |sent| &sent.senders)
    }

    /// Notes that the single copy has applied a command.
    pub(super) fn observe(&mut self, command: &[u8], answer: &Applied, copy: &Store) -> Checked {
        for (_, call, answers) in self.open.values_mut() {
            answers.extend(renew_frozen(copy, call));
            match call {
                Call::Read(query) => answers.push(read(copy, query)),
                Call::Write(own) if bare(own) == bare(command) => answers.push(answer.clone()),
                _ => {}
            }
        }
        self.use_up(command)
    }

    /// Returns whether an open request may get this answer. An error has no revision.
    pub(super) fn allows(&self, number: usize, answer: &Applied) -> bool {
        let is_same = |it: &Applied| {
            (answer.result.is_err() || it.revision == answer.revision)
                && match (&it.result, &answer.result) {
                    // Each replica removes compacted versions at its own pace.
                    (Ok(RpcReply::Compact(one)), Ok(RpcReply::Compact(other))) => {
                        one.compacted == other.compacted
                    }
                    (one, other) => one == other,
                }
        };
        self.open.get(&number).is_some_and(|(.., answers)| answers.iter().any(is_same))
    }

    pub(super) fn close(&mut self, number: usize, is_rejected: bool) -> Checked {
        match self.open.remove(&number) {
            Some((_, Call::Write(command), _)) if is_rejected => self.use_up(&command),
            _ => Ok(()),
        }
    }

    /// Accounts for one sent copy of a command, which was applied or rejected.
    fn use_up(&mut self, command: &[u8]) -> Checked {
        // The copies of a command that leaders issue as well cannot be counted.
        let sent = self.commands.get_mut(bare(command)).filter(|it| it.origin.what.is_only_asked());
        let Some(Sent { origin, copies, .. }) = sent else { return Ok(()) };

        let rule = "a request enters the log at most once, and never if it was refused";
        check(*copies > 0, rule, || format!("{origin:?}"))?;
        *copies -= 1;
        Ok(())
    }
}

/// Strips the envelope that names the sender.
fn bare(command: &[u8]) -> &[u8] {
    Principal::split(command).1
}

/// Returns the answer that a renewal may get without an entry.
fn renew_frozen(copy: &Store, call: &Call) -> Option<Applied> {
    let Call::Write(command) = copy.clock().is_frozen.then_some(call)? else { return None };
    let Ok(LogCommand::Write(Write::Lease(LeaseCommand::Renew { ids }))) =
        LogCommand::decode(command)
    else {
        return None;
    };
    let result = Ok(RpcReply::Lease(copy.renew_frozen(&ids)?));
    Some(Applied { revision: copy.revision(), result })
}

fn read(copy: &Store, query: &Query) -> Applied {
    let result = match query {
        Query::Range(query) => copy.range(&query.range).map(RpcReply::Range),
        Query::Transaction(bytes) => Transaction::decode(bytes)
            .map_err(Into::into)
            .and_then(|transaction| copy.read_transaction(&transaction))
            .map(RpcReply::Transaction),
        Query::Lease(query, _) => Ok(RpcReply::Lease(copy.find_lease(query, 0))),
        other => unreachable!("no simulated client asks for {other:?}"),
    };
    Applied { revision: copy.revision(), result }
}
