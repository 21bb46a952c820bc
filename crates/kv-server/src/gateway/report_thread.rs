//! [`ReportThread`]: responds to requests for the node's reports, which the apply thread has
//! authorised but must not wait for. In between, it has the node sampled for its trends.

use std::io;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use crossbeam_channel::{Receiver, RecvTimeoutError, bounded};
use handoff::Sender;
use kv_console::Steps;
use kv_node::admission::inspect;
use kv_node::apply::ReportTask;
use kv_node::replica::Event;
use kv_node::reply::{Replies, Reply};
use kv_node::shared::Shared;
use kv_proto::admin::ReportTopic;
use kv_proto::{AdminReply, Caller, Principal, RpcError};

use super::report::{self, Reporter};
use super::sampler::{SAMPLE_INTERVAL, Sampler};
use crate::cluster::node_calls::NodeCalls;
use crate::cluster::round_trips::RoundTrips;
use crate::system::unix_millis;

const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct ReportThread {
    reporter: Arc<Reporter>,
    round_trips: RoundTrips,
    steps: Steps,
    sampler: Arc<Sampler>,
    events: Sender<Event>,
    shared: Shared,
}

impl ReportThread {
    /// Starts the thread. It exits with the apply thread, which sends the `requests`.
    pub(crate) fn start(
        reporter: &Arc<Reporter>,
        calls: &NodeCalls,
        (steps, sampler): (Steps, Sampler),
        events: &Sender<Event>,
        shared: Shared,
        replies: Replies,
        requests: Receiver<ReportTask>,
    ) -> io::Result<()> {
        let (reporter, round_trips) = (Arc::clone(reporter), calls.round_trips.clone());
        let sampler = Arc::new(sampler);
        let sources =
            Self { reporter, round_trips, steps, sampler, events: events.clone(), shared };
        let started_at = SystemTime::now();
        let serve = move || {
            let mut sample_at = Instant::now();
            loop {
                if Instant::now() >= sample_at {
                    sources.sampler.sample(&sources.events);
                    sample_at = Instant::now() + SAMPLE_INTERVAL;
                }
                let ReportTask { request_id, header, topic } =
                    match requests.recv_deadline(sample_at) {
                        Ok(task) => task,
                        Err(RecvTimeoutError::Timeout) => continue,
                        Err(RecvTimeoutError::Disconnected) => return,
                    };
                let text = sources.text(topic, request_id.principal, started_at);
                let report =
                    text.map(|text| AdminReply::Report { unix_millis: unix_millis(), text });
                replies.send(vec![Reply::admin(request_id, header, report)]);
            }
        };
        thread::Builder::new().name("reports".into()).spawn(serve).map(drop)
    }

    fn text(
        &self,
        topic: ReportTopic,
        asker: Principal,
        started_at: SystemTime,
    ) -> Result<String, RpcError> {
        Ok(match topic {
            ReportTopic::Metrics => {
                let (partial, (sender, whole)) =
                    (self.reporter.collect(&self.round_trips), bounded(1));
                inspect(Caller::Local, &self.events, false, TIMEOUT, move |node| {
                    _ = sender.try_send(report::complete(partial.clone(), node));
                });
                kv_gateway::own_metrics(whole.recv().map_err(|_| RpcError::Busy)?, started_at)
            }
            ReportTopic::SlowRequests => {
                self.reporter.clients.slow.to_json(&self.shared.auth.get())
            }
            ReportTopic::RaftSteps { after_micros } => self.steps.after(after_micros),
            ReportTopic::Activity { seconds } => {
                let watches = self.reporter.watches.census().recv_timeout(TIMEOUT);
                let (watches, now) =
                    (watches.map_err(|_| RpcError::Busy)?, self.shared.clock.now());
                let reach = Duration::from_secs(seconds.into());
                let report = self.shared.activity.report(now, reach, watches, asker);
                serde_json::to_string(&report)
                    .map_err(|why| RpcError::Internal { reason: why.to_string() })?
            }
            ReportTopic::Trends => self.sampler.trends.to_json(),
        })
    }
}
