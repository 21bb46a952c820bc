//! Checks that requests of every kind are linearizable.
//!
//! The log is the order of the writes, so no order has to be searched for. While a request is open,
//! this module collects the single copy's responses to it: for a read after every entry, and for a
//! write at every entry with its command. The client must get one of these. The request has then
//! taken effect at one moment between its start and its end, in one order for all keys and leases.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use kv_node::reads::TINY_RESPONSE_BYTES;
use kv_node::replica::{Call, Query};
use kv_node::reply::reply_bytes;
use kv_proto::levels::STANDBY_LEVEL;
use kv_proto::quota::{Fullness, QuotaUnit};
use kv_proto::standby::StandbyCommand;
use kv_proto::{
    ClusterCommand, Header, LeaseCommand, LogCommand, OperationReply, Principal, RpcReply,
    Transaction, TransactionReply, Write, WriteOutcome,
};
use kv_store::{Applied, Store};

use crate::server::clients::Fate;
use crate::server::request::ClientRequest;
use crate::server::users::Sender;
use crate::violation::{Checked, check};

/// The open requests, and all commands that were ever sent.
#[derive(Debug, Default)]
pub(super) struct Requests {
    /// The open requests, by number.
    open: BTreeMap<usize, OpenRequest>,
    /// The commands by their bytes, without the envelope that names the sender.
    commands: BTreeMap<Vec<u8>, Sent>,
}

#[derive(Debug)]
struct OpenRequest {
    origin: Origin,
    call: Call,
    /// The responses that would be linearizable so far.
    responses: Vec<Applied>,
}

/// A command that one or more requests have carried.
#[derive(Debug)]
struct Sent {
    origin: Origin,
    /// The number of its copies that were neither rejected nor applied.
    copies: u64,
    senders: Vec<Sender>,
}

/// The request that a command comes from. Of several with an equal command, the first one counts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Origin {
    pub(super) what: ClientRequest,
    /// When the request was sent, including the time that was skipped.
    pub(super) sent: Duration,
}

impl Requests {
    pub(super) fn open(
        &mut self,
        number: usize,
        origin: Origin,
        call: Call,
        sender: Sender,
        copy: &Store,
    ) {
        let responses = match &call {
            Call::Read(Query::Auth(_)) => return,
            Call::Read(query) => vec![read(copy, query)],
            Call::Write(command) => {
                let first = || Sent { origin, copies: 0, senders: Vec::new() };
                let sent = self.commands.entry(bare(command).to_vec()).or_insert_with(first);
                sent.copies += 1;
                sent.senders.push(sender);
                renew_frozen(copy, &call).into_iter().chain(screen(copy, &call)).collect()
            }
            // A node responds to the other calls from its own state, however old that is.
            _ => return,
        };

        self.open.insert(number, OpenRequest { origin, call, responses });
    }

    pub(super) fn sent_at(&self, number: usize) -> Option<Duration> {
        self.open.get(&number).map(|request| request.origin.sent)
    }

    pub(super) fn origin(&self, command: &[u8]) -> Option<Origin> {
        self.commands.get(&*bare(command)).map(|sent| sent.origin)
    }

    /// Returns everybody who has sent this command.
    pub(super) fn senders(&self, command: &[u8]) -> &[Sender] {
        self.commands.get(&*bare(command)).map_or(&[], |sent| &sent.senders)
    }

    /// Notes that the single copy has applied a command.
    pub(super) fn observe(&mut self, command: &[u8], response: &Applied, copy: &Store) -> Checked {
        for OpenRequest { call, responses, .. } in self.open.values_mut() {
            responses.extend(renew_frozen(copy, call));
            responses.extend(screen(copy, call));
            match call {
                Call::Read(query) => responses.push(read(copy, query)),
                Call::Write(own) if bare(own) == bare(command) => responses.push(response.clone()),
                _ => {}
            }
        }
        self.use_up(command)
    }

    /// Returns whether an open request may get this response.
    pub(super) fn allows(&self, number: usize, response: &Applied) -> bool {
        let Some(request) = self.open.get(&number) else { return false };
        request.responses.iter().any(|allowed| is_equivalent(allowed, response))
    }

    /// Returns whether this is a true summary of a response that an open request may get.
    pub(super) fn allows_without_pairs(&self, number: usize, response: &Applied) -> bool {
        let Some(request) = self.open.get(&number) else { return false };
        request.responses.iter().any(|allowed| {
            let summary = allowed.result.as_ref().ok().and_then(without_pairs);
            allowed.revision == response.revision
                && summary.is_some_and(|it| response.result == Ok(RpcReply::Outcome(it)))
        })
    }

    pub(super) fn close(&mut self, number: usize, fate: Fate) -> Checked {
        match self.open.remove(&number).map(|request| request.call) {
            Some(Call::Write(command)) if fate == Fate::Refused => self.use_up(&command),
            _ => Ok(()),
        }
    }

    /// Accounts for one sent copy of a command, which was applied or rejected.
    fn use_up(&mut self, command: &[u8]) -> Checked {
        // The copies of a command that leaders issue as well cannot be counted.
        let sent =
            self.commands.get_mut(&*bare(command)).filter(|it| it.origin.what.is_client_only());
        let Some(Sent { origin, copies, .. }) = sent else { return Ok(()) };

        let rule = "a request enters the log at most once, and never if it was refused";
        check(*copies > 0, rule, || format!("{origin:?}"))?;
        *copies -= 1;
        Ok(())
    }
}

/// Returns the errors with which a leader may now reject a write that is not in its log.
fn screen(copy: &Store, call: &Call) -> Vec<Applied> {
    let Call::Write(command) = call else { return Vec::new() };
    if !copy.quotas().may_reject(command) {
        return Vec::new();
    }

    // The allowances of the pairs in a full prefix depend on when the leader has started.
    let prefixes = copy.quota_report(Principal::Node).prefixes;
    let full = prefixes.iter().filter(|it| it.state.fullness > Fullness::Open);
    let exceeded =
        full.filter_map(|it| Some(QuotaUnit::Bytes.reached(&it.prefix, it.rule.max_bytes?)));

    let errors = exceeded.chain(copy.screen(command).err());
    errors.map(|error| Applied { revision: copy.revision(), result: Err(error) }).collect()
}

/// Compares a response of the single copy with the one that a client has received.
fn is_equivalent(allowed: &Applied, received: &Applied) -> bool {
    // An error carries no revision.
    if received.result.is_ok() && allowed.revision != received.revision {
        return false;
    }

    match (&allowed.result, &received.result) {
        // Each replica removes compacted versions at its own pace.
        (Ok(RpcReply::Compact(one)), Ok(RpcReply::Compact(other))) => {
            one.compacted == other.compacted
        }
        (one, other) => one == other,
    }
}

/// Summarizes the reply to a write, if it is large enough to wait for memory.
fn without_pairs(reply: &RpcReply) -> Option<WriteOutcome> {
    fn deleted_by(transaction: &TransactionReply) -> u64 {
        let of_operation = |reply: &OperationReply| match reply {
            OperationReply::Delete(delete) => delete.deleted,
            OperationReply::Transaction(nested) => deleted_by(nested),
            _ => 0,
        };
        transaction.replies.iter().map(of_operation).sum()
    }

    if reply_bytes(&Ok((Header::default(), reply.clone()))) <= TINY_RESPONSE_BYTES {
        return None;
    }

    let (succeeded, deleted) = match reply {
        RpcReply::Put(_) => (true, 0),
        RpcReply::Delete(delete) => (true, delete.deleted),
        RpcReply::Transaction(transaction) => (transaction.succeeded, deleted_by(transaction)),
        _ => return None,
    };
    Some(WriteOutcome::WithoutPairs { succeeded, deleted })
}

/// Strips the envelope that names the sender, and the time that a node adds to a mirror's step.
fn bare(command: &[u8]) -> Cow<'_, [u8]> {
    let Some(mut step) = standby_command(command) else {
        return Principal::split(command).1.into();
    };
    step.unix_millis = 0;

    let mut bytes = Vec::new();
    ClusterCommand::Standby(step).encode(&mut bytes).expect("it was encoded before");
    bytes.into()
}

pub(super) fn standby_command(command: &[u8]) -> Option<Box<StandbyCommand>> {
    // Most commands need not be decoded.
    if LogCommand::feature_level(Principal::split(command).1) < STANDBY_LEVEL {
        return None;
    }

    match LogCommand::decode(command) {
        Ok(LogCommand::Cluster(ClusterCommand::Standby(step))) => Some(step),
        _ => None,
    }
}

/// Returns the response that a renewal may get without a log entry, while leases are frozen.
fn renew_frozen(copy: &Store, call: &Call) -> Option<Applied> {
    if !copy.clock().is_frozen {
        return None;
    }

    let Call::Write(command) = call else { return None };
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
            .and_then(|transaction| copy.read_transaction(&transaction))
            .map(RpcReply::Transaction),
        Query::Lease(query, _) => Ok(RpcReply::Lease(copy.find_lease(query, 0))),
        other => unreachable!("no simulated client asks for {other:?}"),
    };
    Applied { revision: copy.revision(), result }
}
