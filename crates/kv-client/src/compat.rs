//! The methods and types of releases 0.1.0 and 0.1.1 that use their protocol types.

#![allow(deprecated)]
#![expect(missing_docs, clippy::missing_errors_doc, reason = "see their replacements")]

use kv_proto::{AnyCall, AnyReply, AnyResponse, Call, Response, RpcResponse};

use crate::resolve::{Resolution, Unanswered};
use crate::{Answer, Client, Connection, ConnectionError, Deadline, Error, Kv};

impl Connection {
    #[deprecated(note = "use `queue`")]
    pub fn send(&mut self, call: Call<'_>, deadline: &Deadline) -> Result<u64, ConnectionError> {
        self.send_any(AnyCall::Call(call), deadline)
    }

    #[deprecated(note = "use `queue`")]
    pub fn send_any(
        &mut self,
        call: AnyCall<'_>,
        deadline: &Deadline,
    ) -> Result<u64, ConnectionError> {
        self.queue(call.into(), deadline)
    }

    #[deprecated(note = "use `next_response`")]
    pub fn receive(&mut self, deadline: &Deadline) -> Result<Response, ConnectionError> {
        as_in_0_1_0(self.next_response(deadline)?)
    }

    #[deprecated(note = "use `next_response`")]
    pub fn receive_any(&mut self, deadline: &Deadline) -> Result<AnyResponse, ConnectionError> {
        as_in_0_1_1(self.next_response(deadline)?)
    }

    #[deprecated(note = "use `buffered_response`")]
    pub fn receive_buffered(&mut self) -> Result<Option<Response>, ConnectionError> {
        self.buffered_response()?.map(as_in_0_1_0).transpose()
    }

    #[deprecated(note = "use `try_next_response`")]
    pub fn try_receive(&mut self) -> Result<Option<Response>, ConnectionError> {
        self.try_next_response()?.map(as_in_0_1_0).transpose()
    }

    #[deprecated(note = "use `try_next_response`")]
    pub fn try_receive_any(&mut self) -> Result<Option<AnyResponse>, ConnectionError> {
        self.try_next_response()?.map(as_in_0_1_1).transpose()
    }
}

fn as_in_0_1_1(response: RpcResponse) -> Result<AnyResponse, ConnectionError> {
    AnyResponse::try_from(response).map_err(ConnectionError::Refused)
}

fn as_in_0_1_0(response: RpcResponse) -> Result<Response, ConnectionError> {
    match as_in_0_1_1(response)? {
        AnyResponse::Response(response) => Ok(response),
        _ => Err(ConnectionError::Foreign("a response of a newer protocol version".into())),
    }
}

#[deprecated(note = "use `Resolution`")]
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Settled {
    Applied(Answer<AnyReply>),
    Failed(kv_proto::Error),
    NotApplied,
    Forgotten,
}

impl From<Answer<AnyReply>> for Settled {
    fn from(response: Answer<AnyReply>) -> Self {
        match response.reply {
            AnyReply::Outcome(kv_proto::WriteOutcome::NotApplied) => Self::NotApplied,
            AnyReply::Outcome(kv_proto::WriteOutcome::Forgotten) => Self::Forgotten,
            _ => Self::Applied(response),
        }
    }
}

impl Client {
    #[deprecated(note = "use `resolve`")]
    pub fn outcome(&mut self, write: &Unanswered) -> Result<Settled, Error> {
        Ok(match self.resolve(write)? {
            Resolution::Applied(Answer { header, reply }) => {
                Settled::Applied(Answer { header, reply: reply.try_into().map_err(Error::Server)? })
            }
            Resolution::Failed(error) => Settled::Failed(error.into()),
            Resolution::NotApplied => Settled::NotApplied,
            Resolution::Forgotten => Settled::Forgotten,
        })
    }
}

impl Kv {
    #[deprecated(note = "use `resolve`")]
    pub fn outcome(&self, write: &Unanswered) -> Result<Settled, Error> {
        self.with(|client| client.outcome(write))
    }
}

/// The released contents of the module `outcome`.
#[doc(hidden)]
pub mod outcome {
    pub use super::Settled;
    pub use crate::resolve::Unanswered;
}
