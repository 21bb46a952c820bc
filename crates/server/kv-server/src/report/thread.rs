//! [`ReportThread`]: responds to requests for the node's reports, which the apply thread has
//! authorised but must not wait for. In between, it has the node sampled for its trends.

use std::io;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, bounded};
use handoff::Sender;
use kv_console::Steps;
use kv_node::admission::inspect;
use kv_node::apply::ReportTask;
use kv_node::replica::Event;
use kv_node::reply::{Replies, Reply};
use kv_node::shared::SharedState;
use kv_proto::admin::ReportTopic;
use kv_proto::{AdminReply, Caller, Consistency, Principal, RpcError};
use kv_report::Report;

use super::reporter::{Reporter, complete};
use super::sampler::{SAMPLE_INTERVAL, Sampler};
use crate::cluster::round_trips::RoundTrips;
use crate::system::unix_millis;

const TIMEOUT: Duration = Duration::from_secs(5);

/// The sources of the reports.
#[derive(Debug)]
pub(crate) struct ReportThread {
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) round_trips: RoundTrips,
    pub(crate) steps: Steps,
    pub(crate) sampler: Arc<Sampler>,
    pub(crate) events: Sender<Event>,
    pub(crate) shared: SharedState,
}

impl ReportThread {
    /// Starts the thread. It exits with the apply thread, which sends the `requests`.
    pub(crate) fn start(self, requests: Receiver<ReportTask>, replies: Replies) -> io::Result<()> {
        let run = move || self.run(&requests, &replies);
        thread::Builder::new().name("reports".into()).spawn(run).map(drop)
    }

    fn run(&self, requests: &Receiver<ReportTask>, replies: &Replies) {
        let mut sample_at = Instant::now();
        loop {
            if Instant::now() >= sample_at {
                self.sampler.sample(&self.events);
                sample_at = Instant::now() + SAMPLE_INTERVAL;
            }

            let ReportTask { request_id, header, topic } = match requests.recv_deadline(sample_at) {
                Ok(task) => task,
                Err(RecvTimeoutError::Timeout) => continue,
                Err(RecvTimeoutError::Disconnected) => return,
            };

            let text = self.text(topic, request_id.principal);
            let report = text.map(|text| AdminReply::Report { unix_millis: unix_millis(), text });
            replies.send(vec![Reply::admin(request_id, header, report)]);
        }
    }

    fn text(&self, topic: ReportTopic, asker: Principal) -> Result<String, RpcError> {
        let internal = |why: serde_json::Error| RpcError::Internal { reason: why.to_string() };

        Ok(match topic {
            // On an error, the console of 0.5.0 would show this node as down during an upgrade.
            ReportTopic::Metrics => String::new(),
            ReportTopic::Node => serde_json::to_string(&self.node_report()?).map_err(internal)?,
            ReportTopic::SlowRequests => {
                self.reporter.clients.slow.to_json(&self.shared.auth.get())
            }
            ReportTopic::RaftSteps { after_micros } => self.steps.after(after_micros),
            ReportTopic::Activity { seconds } => {
                let census = self.reporter.watches.census().recv_timeout(TIMEOUT);
                let watches = census.map_err(|_| RpcError::Busy)?;

                let now = self.shared.clock.now();
                let period = Duration::from_secs(seconds.into());
                let report = self.shared.activity.report(now, period, watches, asker);
                serde_json::to_string(&report).map_err(internal)?
            }
            ReportTopic::Trends => self.sampler.trends.to_json(),
        })
    }

    fn node_report(&self) -> Result<Report, RpcError> {
        // The apply thread adds the numbers of the replica and the store.
        let partial = self.reporter.collect(&self.round_trips);
        let (sender, completed) = bounded(1);
        inspect(Caller::Local, &self.events, Consistency::Stale, TIMEOUT, move |node| {
            _ = sender.try_send(complete(&partial, node));
        });

        let report = completed.recv().map_err(|_| RpcError::Busy)?;
        Ok(kv_gateway::with_open_files(report))
    }
}
