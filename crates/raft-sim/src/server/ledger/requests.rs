//! Checks that requests of every kind are linearizable.
//!
//! The log is the order of the writes, so no order has to be searched for. While a request is open,
//! this collects the answers that the single copy gives to it: to a read after every entry, to a
//! write at every entry with its command. The client must get one of these. The request has then
//! taken effect at one moment between its start and its end, in one order for all keys and leases.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_proto::{RpcReply, Transaction};
use kv_server::testing::{Call, Query};
use kv_store::{Applied, Store};
use raft_core::Command;

use crate::server::asked::What;
use crate::violation::{Checked, check};

/// The open requests, and all commands that were ever sent.
#[derive(Debug, Default)]
pub(super) struct Requests {
    /// Each with the answers that it may get, by number.
    open: BTreeMap<usize, (Call, Vec<Applied>)>,
    /// Each with the number of its copies that were neither refused nor applied.
    commands: BTreeMap<Command, (Origin, u64)>,
}

/// The first request with some command.
#[derive(Clone, Copy, Debug)]
pub(super) struct Origin {
    pub(super) what: What,
    /// In real time.
    pub(super) sent: Duration,
}

impl Requests {
    pub(super) fn open(&mut self, number: usize, origin: Origin, copy: &Store) {
        let call = origin.what.call(number as u64);
        let answers = match &call {
            Call::Read(query) => vec![read(copy, query)],
            // Leaders issue changes of the members as well, so their copies cannot be counted.
            Call::Write(_) if origin.what.changes_members() => Vec::new(),
            Call::Write(command) => {
                self.commands.entry(command.clone()).or_insert((origin, 0)).1 += 1;
                Vec::new()
            }
            // A node answers from its own state, however old that is.
            _ => return,
        };
        self.open.insert(number, (call, answers));
    }

    pub(super) fn origin(&self, command: &Command) -> Option<Origin> {
        self.commands.get(command).map(|(origin, _)| *origin)
    }

    /// Notes that the single copy has applied a command.
    pub(super) fn observe(&mut self, command: &Command, answer: &Applied, copy: &Store) -> Checked {
        for (call, answers) in self.open.values_mut() {
            match call {
                Call::Read(query) => answers.push(read(copy, query)),
                Call::Write(own) if own == command => answers.push(answer.clone()),
                _ => {}
            }
        }
        self.use_up(command)
    }

    /// Returns whether an open request may get this answer. An error has no revision.
    pub(super) fn allows(&self, number: usize, answer: &Applied) -> bool {
        let is_same = |it: &Applied| {
            (answer.result.is_err() || it.revision == answer.revision) && it.result == answer.result
        };
        self.open.get(&number).is_some_and(|(_, answers)| answers.iter().any(is_same))
    }

    pub(super) fn close(&mut self, number: usize, is_refused: bool) -> Checked {
        match self.open.remove(&number) {
            Some((Call::Write(command), _)) if is_refused => self.use_up(&command),
            _ => Ok(()),
        }
    }

    fn use_up(&mut self, command: &Command) -> Checked {
        let Some((origin, copies)) = self.commands.get_mut(command) else { return Ok(()) };
        let rule = "a request enters the log at most once, and never if it was refused";
        check(*copies > 0, rule, || format!("{origin:?}"))?;
        *copies -= 1;
        Ok(())
    }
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
