//! [`Inquirer`]: collects the evidence from which a starting node decides what to do.
//!
//! An empty directory cannot tell whether its node is new, but the other members can. They record
//! the directory of each node that they meet, and they keep calling a member that is gone. Nothing
//! here changes another node, so a volume that was only unmounted can still come back.

use std::collections::BTreeSet;
use std::io;
use std::net::TcpListener;
use std::thread;
use std::time::{Duration, Instant};

use log::warn;
use raft_lifecycle::{
    Caller, Contents, Decision, Intent, Marks, Plan, Reason, Response, Survey, decide,
};
use raft_net_tcp::{Reception, RequestsError, Security, Timing, inquire_all};

use super::markers::is_overruled;

/// The longest pause between two attempts to connect to a peer that is down.
const MAX_REDIAL: Duration = Duration::from_millis(500);

/// For how many of those pauses a node listens before it founds a cluster.
const REDIALS_BEFORE_FOUNDING: u32 = 3;

/// The minimum time between two rounds of inquiries.
const ROUND_PAUSE: Duration = Duration::from_millis(100);

/// Returns the network timing for this heartbeat interval. A peer that is down is redialled often
/// enough to notice that when it starts on an empty data directory.
pub fn network_timing(heartbeat_interval: Duration) -> Timing {
    let timing = Timing::for_heartbeat(heartbeat_interval);
    let two_heartbeats = 4 * timing.keepalive_interval;
    let backoff_max = two_heartbeats.min(MAX_REDIAL);
    Timing { backoff_min: timing.backoff_min.min(backoff_max), backoff_max, ..timing }
}

/// Asks other nodes, and responds to them, until it is dropped.
#[derive(Debug)]
pub struct Inquirer {
    /// `None` if the node does not listen.
    reception: Option<Reception>,
    security: Security,
    survey: Survey,
    /// The marks of the last round.
    marks: Option<Marks>,
    /// The maximum time for each step of an inquiry.
    pub timeout: Duration,
    /// The node has just created its own CA. A caller with other certificates may then be a member
    /// of its cluster, whose CA was on the node's lost volume.
    pub has_new_authority: bool,
    /// How long the node listens for callers before it may bootstrap a cluster.
    listening: Duration,
    listens_since: Instant,
    next_round_at: Instant,
    /// The addresses with which TLS has failed, which was logged.
    tls_failures: BTreeSet<String>,
}

impl Inquirer {
    /// Starts to respond on `listener` that the node is starting.
    ///
    /// # Errors
    ///
    /// If the listener fails, or no thread can be started.
    pub fn start(
        listener: Option<&TcpListener>,
        security: &Security,
        heartbeat_interval: Duration,
    ) -> io::Result<Self> {
        let timing = network_timing(heartbeat_interval);
        let receive = |listener| Reception::start(listener, security.clone(), Response::Starting);
        Ok(Self {
            reception: listener.map(receive).transpose()?,
            security: security.clone(),
            survey: Survey::default(),
            marks: None,
            // Silence lets an added or restored node start. So this is long even with fast timing.
            timeout: timing.connect_timeout,
            has_new_authority: false,
            listening: REDIALS_BEFORE_FOUNDING * timing.backoff_max,
            listens_since: Instant::now(),
            next_round_at: Instant::now(),
            tls_failures: BTreeSet::new(),
        })
    }

    /// Decides what the node does, after a round of inquiries if that needs one. If the node is to
    /// wait, call this again: it paces itself.
    pub fn decide(&mut self, intent: &Intent, contents: Contents, marks: &Marks) -> Decision {
        thread::sleep(self.next_round_at.saturating_duration_since(Instant::now()));
        self.next_round_at = Instant::now() + ROUND_PAUSE;

        self.follow(marks);
        if let Some(reception) = &self.reception {
            reception.respond_with(Response::before_start(intent, contents, marks));
        }

        let mut decision = decide(intent, contents, marks, &self.survey);
        if contents == Contents::Empty {
            self.ask(intent, marks);
            decision = decide(intent, contents, marks, &self.survey);
        }

        // Shorten the pause if the listening ends earlier, or if the plan involves no waiting.
        let listening_end = self.listens_since + self.listening;
        if decision.plan == Plan::Wait(Reason::Asking) && Instant::now() < listening_end {
            self.next_round_at = self.next_round_at.min(listening_end);
        } else if !matches!(decision.plan, Plan::Wait(_) | Plan::Reject(_) | Plan::Join(_)) {
            self.next_round_at = Instant::now();
        }
        decision
    }

    /// Starts over when the operator has overruled the evidence.
    fn follow(&mut self, marks: &Marks) {
        if self.marks.replace(marks.clone()).is_some_and(|before| is_overruled(&before, marks)) {
            self.survey = Survey::default();
        }
    }

    /// Runs one round of inquiries, and records the responses in the survey.
    fn ask(&mut self, intent: &Intent, marks: &Marks) {
        self.take_callers(intent);
        let addresses = self.survey.addresses(intent, marks);
        let outcomes = inquire_all(addresses, &self.security, self.timeout);

        let mut responses = Vec::new();
        for (address, outcome) in outcomes {
            let response = outcome.unwrap_or_else(|error| self.interpret_failure(&address, error));
            responses.push((address, response));
        }
        self.survey.record(responses);

        if self.listens_since.elapsed() >= self.listening {
            self.survey.finish_listening();
        }
        self.take_callers(intent);
    }

    /// Returns what a failed inquiry shows about the node at `address`.
    fn interpret_failure(&mut self, address: &str, error: RequestsError) -> Response {
        match error {
            RequestsError::Tls(_) if !self.security.dials_tls() => Response::Secured,
            RequestsError::Tls(why) => {
                // Without this warning, the operator would only learn that the node is silent.
                if self.tls_failures.insert(address.to_owned()) {
                    warn!("cannot connect to {address}: {why}");
                }
                self.probe_without_tls(address)
            }
            _ => Response::Silence,
        }
    }

    /// Tells a node with other TLS settings from a proxy that has nothing behind it. Both may just
    /// close a TLS connection, but every node responds to plaintext, if only with a rejection.
    fn probe_without_tls(&self, address: &str) -> Response {
        let outcomes = inquire_all([address.to_owned()].into(), &Security::default(), self.timeout);
        match outcomes.first() {
            Some((_, Err(RequestsError::Failed(_)))) => Response::Silence,
            // A plaintext response is not authenticated, so it is only a reason to wait.
            _ => Response::Secured,
        }
    }

    fn take_callers(&mut self, intent: &Intent) {
        let Some(reception) = &self.reception else { return };
        for caller in reception.take_callers() {
            self.survey.note_caller(caller);
        }

        // Such a caller says nothing about itself, so it counts as one that expects this node.
        if let Some(ip) = reception.take_untrusted_caller().filter(|_| self.has_new_authority) {
            let has_entries = true;
            self.survey.note_caller(Caller::new(ip.to_string(), Some(intent.id), has_entries));
        }
    }
}
