//! [`Renewals`]: lets lease renewals that arrive together share one log entry.
//!
//! Each owner of a lease renews it by itself. An entry costs every node several times as much as
//! the renewal in it, so the requests that are read in one round become one, and its response is
//! divided among them. No request waits for another to arrive.

use std::collections::HashMap;
use std::time::Duration;

use kv_node::replica::{Call, Request, RequestId};
use kv_proto::lease::MAX_RENEWALS;
use kv_proto::{LeaseCommand, LeaseId, LeaseReply, LogCommand, Principal, RpcReply, Write};

use crate::Reply;

/// How many requests may wait for a shared entry. Further ones go to the event loop one by one,
/// where they count against its own limit.
const MAX_WAITING: usize = 1 << 17;

/// The requests that wait for shared entries.
#[derive(Debug)]
pub(crate) struct Renewals {
    /// The original requests, by the number of their combined request.
    in_flight: HashMap<u64, Vec<Part>>,
    /// The number of all parts.
    waiting: usize,
    /// The number of the last combined request. Modulo `threads`, it is this thread's index.
    last_number: u64,
    threads: u64,
}

/// One original request, and how many leases it renews.
#[derive(Debug)]
struct Part {
    waiter: RequestId,
    leases: usize,
}

/// Requests that will share an entry.
struct Group {
    /// The position of the first of them among all requests.
    position: usize,
    timeout: Duration,
    ids: Vec<LeaseId>,
    parts: Vec<Part>,
}

impl Renewals {
    /// Creates the renewals of one of `threads`.
    pub(crate) fn new(thread: usize, threads: usize) -> Self {
        Self {
            in_flight: HashMap::new(),
            waiting: 0,
            last_number: thread as u64,
            threads: threads as u64,
        }
    }

    /// Replaces renewals among these requests by fewer ones. Their responses go to
    /// [`divide`](Self::divide).
    pub(crate) fn combine(&mut self, requests: &mut Vec<Request>) {
        if self.waiting >= MAX_WAITING {
            return;
        }

        let mut groups: Vec<Group> = Vec::new();
        // The group that takes further requests, for each class of timeouts.
        let mut open: HashMap<u128, usize> = HashMap::new();
        let mut position = 0;

        // The first request of each group stays in the list, and the others are removed.
        requests.retain(|request| {
            match lease_command(request) {
                // An entry has one principal, and is denied as a whole.
                Some((LeaseCommand::Renew { mut ids }, false))
                    if request.waiter.principal == Principal::Anonymous =>
                {
                    let timeout = request.timeout;
                    let class = timeout_class(timeout);
                    let part = Part { waiter: request.waiter, leases: ids.len() };

                    let group = open.get(&class).map(|at| &mut groups[*at]);
                    if let Some(group) = group.filter(|it| it.ids.len() + ids.len() <= MAX_RENEWALS)
                    {
                        group.timeout = group.timeout.min(timeout);
                        group.ids.append(&mut ids);
                        group.parts.push(part);
                        return false;
                    }

                    open.insert(class, groups.len());
                    groups.push(Group { position, timeout, ids, parts: vec![part] });
                }
                // Combining must not move a renewal before the grant or the revocation of its
                // lease.
                Some(_) => open.clear(),
                None => {}
            }
            position += 1;
            true
        });

        for group in groups.into_iter().filter(|group| group.parts.len() > 1) {
            let position = group.position;
            requests[position] = self.begin(group);
        }
    }

    /// Returns the request that stands for a group.
    fn begin(&mut self, Group { timeout, ids, parts, .. }: Group) -> Request {
        let write = Write::Lease(LeaseCommand::Renew { ids });
        let mut bytes = Vec::new();
        let mut command = Vec::new();
        // A group has no more ids than one request may have, so they fit.
        let _ = write.encode(&mut bytes).and_then(|()| write.enclose(&bytes, &mut command));

        self.last_number += self.threads;
        self.waiting += parts.len();
        self.in_flight.insert(self.last_number, parts);

        let waiter = RequestId {
            connection: RequestId::RENEWALS,
            request: self.last_number,
            ..RequestId::default()
        };
        Request { waiter, timeout, call: Call::Write(command.into()) }
    }

    /// Splits the reply to a combined request into the replies to the original requests.
    pub(crate) fn divide(&mut self, reply: &Reply) -> Vec<Reply> {
        let parts = self.in_flight.remove(&reply.request_id.request).unwrap_or_default();
        self.waiting -= parts.len();

        let mut before = 0;
        let mut replies = Vec::with_capacity(parts.len());
        for Part { waiter, leases } in parts {
            let result = match &reply.result {
                Ok((header, RpcReply::Lease(LeaseReply::Renewed { ttl_millis }))) => {
                    let ttl_millis = ttl_millis.iter().skip(before).take(leases).copied().collect();
                    Ok((*header, RpcReply::Lease(LeaseReply::Renewed { ttl_millis })))
                }
                other => other.clone(),
            };
            before += leases;
            replies.push(Reply { request_id: waiter, result });
        }
        replies
    }
}

/// Returns the change of leases that a request asks for, and whether it has an identity.
fn lease_command(request: &Request) -> Option<(LeaseCommand, bool)> {
    let Call::Write(command) = &request.call else { return None };
    // Nearly all writes are puts and deletes, which need not be decoded for this.
    if LogCommand::is_plain(command) {
        return None;
    }
    match LogCommand::decode(command) {
        Ok(LogCommand::Write(Write::Lease(command))) => Some((command, false)),
        Ok(LogCommand::Identified(_, Write::Lease(command))) => Some((command, true)),
        _ => None,
    }
}

/// Returns the same number for timeouts that differ by less than an eighth. A group has its
/// shortest timeout, and an impatient client must not make the renewals of others fail.
fn timeout_class(timeout: Duration) -> u128 {
    let millis = timeout.as_millis();
    let dropped_bits = millis.checked_ilog2().unwrap_or(0).saturating_sub(3);
    millis >> dropped_bits << dropped_bits
}

#[cfg(test)]
mod tests {
    use kv_proto::{Header, RpcError};

    use super::*;

    fn request(number: u64, timeout_millis: u64, command: LeaseCommand) -> Request {
        let write = Write::Lease(command);
        let mut bytes = Vec::new();
        let mut command = Vec::new();
        write.encode(&mut bytes).and_then(|()| write.enclose(&bytes, &mut command)).unwrap();
        let waiter = RequestId { connection: 7, request: number, ..RequestId::default() };
        let timeout = Duration::from_millis(timeout_millis);
        Request { waiter, timeout, call: Call::Write(command.into()) }
    }

    fn renew(ids: impl IntoIterator<Item = u64>) -> LeaseCommand {
        LeaseCommand::Renew { ids: ids.into_iter().map(LeaseId::new).collect() }
    }

    /// Returns the timeout and the command of each request that goes to the event loop.
    fn combined(all: impl IntoIterator<Item = (u64, LeaseCommand)>) -> Vec<(u128, LeaseCommand)> {
        let mut requests = all.into_iter().map(|(millis, it)| request(0, millis, it)).collect();
        Renewals::new(0, 1).combine(&mut requests);
        requests.iter().map(|it| (it.timeout.as_millis(), lease_command(it).unwrap().0)).collect()
    }

    #[test]
    fn no_renewal_overtakes_a_grant() {
        let grant = LeaseCommand::Grant { id: Some(LeaseId::new(3)), ttl_millis: 1000 };
        let commands = [renew([1]), renew([2]), grant.clone(), renew([3]), renew([4])];
        let expected = [renew([1, 2]), grant, renew([3, 4])];
        assert_eq!(combined(commands.map(|it| (900, it))), expected.map(|it| (900, it)));
    }

    #[test]
    fn only_renewals_with_about_the_same_timeout_share_an_entry() {
        let requests =
            [(5000, renew([1])), (0, renew([2])), (4990, renew([3])), (4000, renew([4]))];
        assert_eq!(
            combined(requests),
            [(4990, renew([1, 3])), (0, renew([2])), (4000, renew([4]))]
        );
    }

    #[test]
    fn an_entry_renews_no_more_leases_than_a_request_may() {
        let most = MAX_RENEWALS as u64;
        let commands = [renew(1..most), renew([most]), renew([7]), renew([8])];
        let expected = [renew(1..=most), renew([7, 8])];
        assert_eq!(combined(commands.map(|it| (900, it))), expected.map(|it| (900, it)));
    }

    #[test]
    fn each_request_gets_its_part_of_the_answer_or_the_error() {
        let renewed = |ttl_millis: &[u64]| {
            let reply = LeaseReply::Renewed { ttl_millis: ttl_millis.to_vec() };
            Ok((Header::default(), RpcReply::Lease(reply)))
        };
        let mut renewals = Renewals::new(0, 1);
        for (result, expected) in [
            (renewed(&[10, 0, 30]), [renewed(&[10, 0]), renewed(&[]), renewed(&[30])]),
            (Err(RpcError::NoLeader), [const { Err(RpcError::NoLeader) }; 3]),
        ] {
            let commands = (0..).zip([renew([1, 2]), renew([]), renew([3])]);
            let mut requests = commands.map(|(number, it)| request(number, 900, it)).collect();
            renewals.combine(&mut requests);
            let replies = renewals.divide(&Reply { request_id: requests[0].waiter, result });
            let replies = replies.into_iter().map(|it| (it.request_id.request, it.result));
            assert_eq!(replies.collect::<Vec<_>>(), (0..).zip(expected).collect::<Vec<_>>());
            assert_eq!((renewals.waiting, renewals.in_flight.len()), (0, 0));
        }
    }
}
