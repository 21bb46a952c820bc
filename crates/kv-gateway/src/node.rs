//! [`Node`]: what the gateway asks of the node behind it.

use std::fmt;
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use kv_proto::{AnyRequest, ClusterSettings, Error, Setting, Welcome};
use tokio::sync::mpsc::{self, Sender};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

use crate::report::Report;
use crate::watches::WatchCall;

/// The most questions that the node has to answer at a time. Further requests wait.
pub const MAX_QUESTIONS: usize = 16;

/// The node behind the gateway. Its methods must not wait: the answer comes later, from any thread.
/// A dropped answer means that the node refuses.
pub trait Node: Send + Sync + 'static {
    /// Returns the current numbers of this node. The answer must pass through every thread that a
    /// request passes through, so that it also shows that they run.
    fn report(&self, answer: Answer<Report>);

    /// Answers when this node could answer a linearizable read: a majority of the cluster has
    /// confirmed the leader, and this node has applied everything that the read must see.
    fn confirm_read(&self, answer: Answer<()>);

    /// Lets another voter lead, and answers when it does. This node must lead.
    fn transfer_leadership(&self, to: u64, answer: Answer<()>);

    /// Opens a connection to another member, and to no one else. `client_address` is where that
    /// member serves clients.
    fn connect(&self, id: u64, client_address: Option<String>, answer: Answer<MemberConnection>) {
        drop((id, client_address, answer));
    }

    /// Returns how the cluster was founded, or `None` while the state of this node does not show
    /// it. Cheap enough for every request.
    fn founding(&self) -> Option<Founding> {
        Some(Founding::Earlier)
    }

    /// Returns the value that a limit of the cluster has now. Cheap enough for every request.
    fn limit(&self, setting: Setting) -> u64 {
        ClusterSettings::default().limit(setting)
    }

    /// A request that the node has checked.
    type Request: Send;

    /// Checks a request, like that of a native client, against the limits of the node.
    ///
    /// # Errors
    ///
    /// The answer, if it is refused.
    fn check(&self, request: AnyRequest<'_>) -> Result<Self::Request, Error>;

    /// Carries out requests. The answers come back through
    /// [`Connections::answer`](crate::Connections::answer), with the ids of their requests.
    fn submit(&self, requests: Vec<Self::Request>);

    /// Carries out a call about the watches of a stream. [`WatchStream`](crate::WatchStream) sends
    /// them.
    fn watch(&self, stream: u64, call: WatchCall);
}

/// A connection of the native protocol to another member, after its handshake.
#[derive(Debug)]
pub struct MemberConnection {
    /// The socket.
    pub stream: TcpStream,
    /// The member's part of the handshake.
    pub welcome: Welcome,
}

/// How a cluster was founded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Founding {
    /// With this timeline, before its first response.
    WithTimeline(u64),
    /// By an earlier release, or from a backup: clients may know it by its cluster id alone.
    Earlier,
}

/// The way back for an answer. Only the first one counts.
pub struct Answer<T>(Sender<T>);

impl<T> Answer<T> {
    /// Asks a question. The result is `None` if the node drops the answer.
    pub(crate) async fn to(question: impl FnOnce(Self)) -> Option<T> {
        let (sender, mut answer) = mpsc::channel(1);
        question(Self(sender));
        answer.recv().await
    }

    /// Sends the answer.
    pub fn send(&self, answer: T) {
        // The client may have left, or was answered already.
        let _ = self.0.try_send(answer);
    }
}

// Derived, these would ask for the same of `T`.
impl<T> Clone for Answer<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> fmt::Debug for Answer<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Answer")
    }
}

/// Asks the node, a limited number of questions at a time.
pub(crate) struct Questions<N> {
    node: Arc<N>,
    permits: Semaphore,
    timeout: Duration,
}

/// Why there is no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoAnswer {
    TimedOut,
    Refused,
}

impl fmt::Display for NoAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::TimedOut => "request timed out",
            Self::Refused => "the node refused the request",
        })
    }
}

impl<N: Node> Questions<N> {
    pub(crate) fn new(node: Arc<N>, timeout: Duration) -> Self {
        Self { node, permits: Semaphore::new(MAX_QUESTIONS), timeout }
    }

    pub(crate) async fn report(&self) -> Result<Report, NoAnswer> {
        self.ask(|answer| self.node.report(answer)).await
    }

    pub(crate) async fn confirm_read(&self) -> Result<(), NoAnswer> {
        self.ask(|answer| self.node.confirm_read(answer)).await
    }

    pub(crate) async fn transfer_leadership(&self, to: u64) -> Result<(), NoAnswer> {
        self.ask(|answer| self.node.transfer_leadership(to, answer)).await
    }

    async fn ask<T>(&self, question: impl FnOnce(Answer<T>)) -> Result<T, NoAnswer> {
        let answered = async {
            let _permit: Option<SemaphorePermit<'_>> = self.permits.acquire().await.ok();
            Answer::to(question).await
        };
        match timeout(self.timeout, answered).await {
            Ok(answer) => answer.ok_or(NoAnswer::Refused),
            Err(_) => Err(NoAnswer::TimedOut),
        }
    }
}
