//! The requests, replies and responses of releases 0.1.0 and 0.1.1. They are converted to the
//! current types for encoding, and from them after decoding.

#![expect(missing_docs, reason = "the current types document the same variants and methods")]
#![expect(clippy::missing_errors_doc, reason = "likewise")]

/// Converts between a current enum and its released form, which is an outer enum around an inner
/// one. `renamed` and `current` are the arms for variants that differ.
macro_rules! conversions {
    (<$($a:lifetime)?> $new:ident, $outer:ident::$wrap:ident($inner:ident)
        inner: $($i:ident $(($ii:ident))?),*; outer: $($o:ident $(($oi:ident))?),*;
        renamed: $($old:pat => $to_new:expr)?; current: $other:pat => $to_old:expr;) => {
        impl<$($a)?> From<$outer<$($a)?>> for $new<$($a)?> {
            fn from(released: $outer<$($a)?>) -> Self {
                match released {
                    $($outer::$wrap($inner::$i $(($ii))?) => Self::$i $(($ii))?,)*
                    $($outer::$o $(($oi))? => Self::$o $(($oi))?,)*
                    $($old => $to_new,)?
                }
            }
        }

        impl<$($a)?> TryFrom<$new<$($a)?>> for $outer<$($a)?> {
            type Error = Error;

            fn try_from(current: $new<$($a)?>) -> Result<Self, Error> {
                Ok(match current {
                    $($new::$i $(($ii))? => Self::$wrap($inner::$i $(($ii))?),)*
                    $($new::$o $(($oi))? => Self::$o $(($oi))?,)*
                    $other => $to_old,
                    _ => return Err(super::too_new()),
                })
            }
        }
    };
}

pub(crate) mod request {
    use wire::codec::CodecError;

    use crate::request::{BackupRequest, Rpc, RpcRequest};
    use crate::{AdminCall, Error, LeaseQuery, Query, Range, Watch, WriteId};

    #[deprecated(note = "use `Rpc`")]
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum Call<'a> {
        Write(&'a [u8]),
        Range(Range),
        Status,
        Backup(BackupRequest),
        Digests,
    }

    #[deprecated(note = "use `Rpc`")]
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[non_exhaustive]
    pub enum AnyCall<'a> {
        Call(Call<'a>),
        Query(Box<Query>),
        Write(WriteId, &'a [u8]),
        Outcome(WriteId),
        Time,
        Lease(LeaseQuery),
        Watch(Watch),
        WatchProgress,
        EndWatch,
        Admin(AdminCall),
        Trace(&'a [u8]),
    }

    #[deprecated(note = "use `RpcRequest`")]
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Request<'a> {
        pub id: u64,
        pub timeout_millis: u32,
        pub call: Call<'a>,
    }

    #[deprecated(note = "use `RpcRequest`")]
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[non_exhaustive]
    pub struct AnyRequest<'a> {
        pub id: u64,
        pub timeout_millis: u32,
        pub call: AnyCall<'a>,
    }

    conversions! { <'a> Rpc, AnyCall::Call(Call)
        inner: Write(bytes), Range(range), Status, Backup(backup), Digests;
        outer: Query(query), Outcome(id), Time, Lease(query), Watch(watch), WatchProgress, EndWatch,
            Admin(call), Trace(bytes);
        renamed: AnyCall::Write(id, bytes) => Rpc::WriteOnce(id, bytes);
        current: Rpc::WriteOnce(id, bytes) => AnyCall::Write(id, bytes);
    }

    impl<'a> AnyRequest<'a> {
        pub const fn new(id: u64, timeout_millis: u32, call: AnyCall<'a>) -> Self {
            Self { id, timeout_millis, call }
        }

        pub fn write(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
            RpcRequest::new(self.id, self.timeout_millis, self.call.clone().into()).write(out)
        }

        pub fn decode(body: &'a [u8]) -> Result<Self, Error> {
            let RpcRequest { id, timeout_millis, call } = RpcRequest::decode(body)?;
            Ok(Self { id, timeout_millis, call: call.try_into()? })
        }
    }

    impl<'a> Request<'a> {
        pub fn write(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
            let call = AnyCall::Call(self.call.clone()).into();
            RpcRequest::new(self.id, self.timeout_millis, call).write(out)
        }

        pub fn decode(body: &'a [u8]) -> Result<Self, Error> {
            let AnyRequest { id, timeout_millis, call } = AnyRequest::decode(body)?;
            let AnyCall::Call(call) = call else { return Err(super::too_new()) };
            Ok(Self { id, timeout_millis, call })
        }
    }
}

pub(crate) mod reply {
    use crate::reply::{
        BackupPiece, CompactReply, DeleteReply, DigestsReply, PutReply, RangeReply, RpcReply,
        StatusReply,
    };
    use crate::{AdminReply, Error, LeaseReply, TransactionReply, WriteOutcome};

    #[deprecated(note = "use `RpcReply`")]
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum Reply {
        Put(PutReply),
        Delete(DeleteReply),
        Range(RangeReply),
        Status(StatusReply),
        Compact(CompactReply),
        Backup(BackupPiece),
        Digests(DigestsReply),
    }

    #[deprecated(note = "use `RpcReply`")]
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[non_exhaustive]
    pub enum AnyReply {
        Reply(Reply),
        Transaction(TransactionReply),
        Lease(LeaseReply),
        Outcome(WriteOutcome),
        Time(Option<u64>),
        Admin(Box<AdminReply>),
    }

    impl Reply {
        #[must_use]
        pub fn for_version(mut self, version: u16) -> Self {
            if let Self::Status(status) = &mut self {
                status.node.restrict_to(version);
            }
            self
        }
    }

    impl AnyReply {
        #[must_use]
        pub fn for_version(self, version: u16) -> Self {
            if let Self::Reply(reply) = self { reply.for_version(version).into() } else { self }
        }
    }

    impl From<Reply> for AnyReply {
        fn from(reply: Reply) -> Self {
            Self::Reply(reply)
        }
    }

    conversions! { <> RpcReply, AnyReply::Reply(Reply)
        inner: Put(it), Delete(it), Range(it), Status(it), Compact(it), Backup(it), Digests(it);
        outer: Transaction(it), Lease(it), Outcome(it), Time(it), Admin(it);
        renamed: ;
        current: RpcReply::Applied => Reply::Compact(CompactReply::default()).into();
    }
}

pub(crate) mod response {
    use wire::codec::CodecError;

    use super::reply::{AnyReply, Reply};
    use crate::{
        AdminReply, Error, Header, LeaseReply, RpcReply, RpcResponse, TransactionReply, WatchReply,
        WriteOutcome,
    };

    #[deprecated(note = "use `RpcResponse`")]
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum Response {
        Done { id: u64, header: Header, reply: Reply },
        Failed { id: u64, error: Error },
        Closing { error: Error },
    }

    #[deprecated(note = "use `RpcResponse`")]
    #[derive(Clone, Debug, PartialEq, Eq)]
    #[non_exhaustive]
    pub enum AnyResponse {
        Response(Response),
        Transaction { id: u64, header: Header, reply: TransactionReply },
        Lease { id: u64, header: Header, reply: LeaseReply },
        Outcome { id: u64, header: Header, outcome: WriteOutcome },
        Time { id: u64, header: Header, millis: Option<u64> },
        Watch { id: u64, header: Header, reply: WatchReply },
        Admin { id: u64, header: Header, reply: Box<AdminReply> },
    }

    impl Response {
        pub fn write(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
            AnyResponse::from(self.clone()).into_released_frame(out)
        }

        pub fn decode(body: &[u8]) -> Result<Self, Error> {
            match AnyResponse::decode(body)? {
                AnyResponse::Response(response) => Ok(response),
                _ => Err(super::too_new()),
            }
        }
    }

    impl AnyResponse {
        pub fn done(id: u64, header: Header, reply: AnyReply) -> Self {
            match reply {
                AnyReply::Reply(reply) => Self::Response(Response::Done { id, header, reply }),
                AnyReply::Transaction(reply) => Self::Transaction { id, header, reply },
                AnyReply::Lease(reply) => Self::Lease { id, header, reply },
                AnyReply::Outcome(outcome) => Self::Outcome { id, header, outcome },
                AnyReply::Time(millis) => Self::Time { id, header, millis },
                AnyReply::Admin(reply) => Self::Admin { id, header, reply },
            }
        }

        pub const fn watch(id: u64, header: Header, reply: WatchReply) -> Self {
            Self::Watch { id, header, reply }
        }

        pub fn into_result(self) -> Result<(Header, AnyReply), Error> {
            let (header, reply) = self.into_current().into_result()?;
            Ok((header, reply.try_into()?))
        }

        pub fn id(&self) -> Option<u64> {
            match *self {
                Self::Response(Response::Done { id, .. } | Response::Failed { id, .. })
                | Self::Transaction { id, .. }
                | Self::Lease { id, .. }
                | Self::Outcome { id, .. }
                | Self::Time { id, .. }
                | Self::Watch { id, .. }
                | Self::Admin { id, .. } => Some(id),
                Self::Response(Response::Closing { .. }) => None,
            }
        }

        pub fn write(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
            self.clone().into_released_frame(out)
        }

        pub fn decode(body: &[u8]) -> Result<Self, Error> {
            RpcResponse::decode(body)?.try_into()
        }

        fn into_released_frame(self, out: &mut Vec<u8>) -> Result<(), CodecError> {
            self.into_current().for_version(crate::hello::TYPED_ERRORS_SINCE_VERSION - 1).write(out)
        }

        fn into_current(self) -> RpcResponse {
            let (id, header, reply) = match self {
                Self::Response(Response::Failed { id, error }) => {
                    return RpcResponse::Failed { id, error: error.into() };
                }
                Self::Response(Response::Closing { error }) => {
                    return RpcResponse::Closing { error: error.into() };
                }
                Self::Response(Response::Done { id, header, reply }) => {
                    (id, header, AnyReply::from(reply).into())
                }
                Self::Transaction { id, header, reply } => {
                    (id, header, RpcReply::Transaction(reply))
                }
                Self::Lease { id, header, reply } => (id, header, RpcReply::Lease(reply)),
                Self::Outcome { id, header, outcome } => (id, header, RpcReply::Outcome(outcome)),
                Self::Time { id, header, millis } => (id, header, RpcReply::Time(millis)),
                Self::Watch { id, header, reply } => (id, header, RpcReply::Watch(reply)),
                Self::Admin { id, header, reply } => (id, header, RpcReply::Admin(reply)),
            };
            RpcResponse::Done { id, header, reply }
        }
    }

    impl From<Response> for AnyResponse {
        fn from(response: Response) -> Self {
            Self::Response(response)
        }
    }

    impl TryFrom<RpcResponse> for AnyResponse {
        type Error = Error;

        fn try_from(response: RpcResponse) -> Result<Self, Error> {
            Ok(match response {
                RpcResponse::Done { id, header, reply: RpcReply::Watch(reply) } => {
                    Self::Watch { id, header, reply }
                }
                RpcResponse::Done { id, header, reply } => {
                    Self::done(id, header, reply.try_into()?)
                }
                RpcResponse::Failed { id, error } => {
                    Response::Failed { id, error: error.into() }.into()
                }
                RpcResponse::Closing { error } => Response::Closing { error: error.into() }.into(),
            })
        }
    }
}

fn too_new() -> crate::Error {
    crate::Error::malformed("a message of a newer protocol version")
}
