//! [`Details`]: the report of one node, or the reason why there is none.

use std::time::{Duration, SystemTime};

use kv_client::kv_proto::admin::ReportTopic;
use kv_client::kv_proto::{AdminCall, AdminReply, ClusterSettings, Rpc, RpcReply};
use kv_report::Report;

/// What a node reports besides its status.
#[derive(Debug)]
pub struct Details {
    pub id: u64,
    pub report: Result<Report, Unexamined>,
    /// How the node's clock differed from this machine's when the report arrived.
    pub(crate) clock: Option<Offset>,
    /// The settings in force. Only a node with a leader reports them.
    pub settings: Option<ClusterSettings>,
}

/// Why a node that is up has no report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unexamined {
    /// The node runs 0.5.0, which cannot send one.
    EarlierRelease,
    Failed(String),
}

/// The difference between two clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Offset {
    pub(crate) difference: Duration,
    /// Whether the clock of the node is ahead of the other one.
    pub(crate) is_ahead: bool,
}

impl Details {
    /// Requests the report of node `id`, unless the `protocol_version` of the connection lacks that
    /// request.
    ///
    /// # Errors
    ///
    /// The error of `call`, which sends a request on that connection.
    pub fn request<E>(
        id: u64,
        protocol_version: u16,
        call: impl FnOnce(Rpc<'static>) -> Result<RpcReply, E>,
    ) -> Result<Self, E> {
        if protocol_version < ReportTopic::NODE_SINCE_VERSION {
            return Ok(Self::new(id, Err(Unexamined::EarlierRelease)));
        }

        let reply = call(Rpc::Admin(AdminCall::Report(ReportTopic::Node)))?;
        let report = decode(id, reply).map_err(Unexamined::Failed);
        let clock = report.as_ref().ok().map(|it| Offset::between(it.time(), SystemTime::now()));
        Ok(Self { clock, ..Self::new(id, report) })
    }

    pub fn new(id: u64, report: Result<Report, Unexamined>) -> Self {
        Self { id, report, clock: None, settings: None }
    }

    /// Returns the report, if the node has sent one.
    pub fn examined(&self) -> Option<&Report> {
        self.report.as_ref().ok()
    }

    pub fn is_of_earlier_release(&self) -> bool {
        matches!(self.report, Err(Unexamined::EarlierRelease))
    }

    /// Returns the details of a node whose report differs from the default by `change`.
    #[cfg(test)]
    pub(crate) fn with(id: u64, change: impl FnOnce(&mut Report)) -> Self {
        // A limit of 0 would be reached.
        let mut report = Report::default();
        report.store.memory_limit_bytes = u64::MAX;
        report.clients.max_connections = u64::MAX;
        report.clients.max_watches = u64::MAX;
        report.leases.max = u64::MAX;

        change(&mut report);
        Self::new(id, Ok(report))
    }
}

/// Returns the reports that the nodes have sent, each with the ID of its node.
pub(crate) fn reports(details: &[Details]) -> impl Iterator<Item = (u64, &Report)> + Clone {
    details.iter().filter_map(|node| Some((node.id, node.examined()?)))
}

fn decode(id: u64, reply: RpcReply) -> Result<Report, String> {
    if let RpcReply::Admin(reply) = reply
        && let AdminReply::Report { text, .. } = *reply
    {
        let report: Report = serde_json::from_str(&text)
            .map_err(|why| format!("its report may be of a later release: {why}"))?;

        // The address may be that of a load balancer.
        return match report.node_id {
            other if other != id => Err(format!("node {other} has responded in its place")),
            _ => Ok(report),
        };
    }
    Err("it has sent a response of an unexpected kind".into())
}

impl Offset {
    fn between(node: SystemTime, own: SystemTime) -> Self {
        match node.duration_since(own) {
            Ok(difference) => Self { difference, is_ahead: true },
            Err(error) => Self { difference: error.duration(), is_ahead: false },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn receive(text: &str) -> Details {
        let reply = AdminReply::Report { unix_millis: 0, text: text.into() };
        Details::request(2, 11, |_| Ok::<_, ()>(RpcReply::Admin(Box::new(reply)))).unwrap()
    }

    #[test]
    fn a_node_of_0_5_0_gets_no_request_that_it_cannot_decode() {
        let details = Details::request(2, 10, |_| Err("the request was sent")).unwrap();
        assert!(details.is_of_earlier_release());
    }

    #[test]
    fn only_a_valid_report_of_the_right_node_counts() {
        assert!(receive(r#"{"node_id": 2}"#).examined().is_some());

        for text in [r#"{"node_id": 3}"#, "{}", "", r#"{"node_id": 2, "peers": 1}"#] {
            assert!(matches!(receive(text).report, Err(Unexamined::Failed(_))), "{text}");
        }
    }

    #[test]
    fn a_clock_is_compared_in_both_directions() {
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let offset =
            |seconds, is_ahead| Offset { difference: Duration::from_secs(seconds), is_ahead };

        assert_eq!(Offset::between(at(100), at(90)), offset(10, true));
        assert_eq!(Offset::between(at(100), at(107)), offset(7, false));
    }
}
