//! The way of a client to a server: a connection of its own, or a channel of a shared one.

use kv_proto::{Rpc, RpcResponse, Welcome};

use crate::connection::{Connection, ConnectionError};
use crate::deadline::Deadline;
use crate::shared::Channel;

/// The methods mean the same as those of [`Connection`].
#[derive(Debug)]
pub(crate) enum Transport {
    Own(Box<Connection>),
    Shared(Channel),
}

impl Transport {
    pub(crate) fn welcome(&self) -> &Welcome {
        match self {
            Self::Own(connection) => connection.welcome(),
            Self::Shared(channel) => channel.welcome(),
        }
    }

    pub(crate) fn is_open(&mut self) -> bool {
        match self {
            Self::Own(connection) => connection.is_open(),
            Self::Shared(channel) => channel.is_open(),
        }
    }

    pub(crate) fn queue(
        &mut self,
        call: Rpc<'_>,
        deadline: &Deadline,
    ) -> Result<u64, ConnectionError> {
        match self {
            Self::Own(connection) => connection.queue(call, deadline),
            Self::Shared(channel) => channel.queue(call, deadline),
        }
    }

    pub(crate) fn flush(&mut self, deadline: &Deadline) -> Result<(), ConnectionError> {
        match self {
            Self::Own(connection) => connection.flush(deadline),
            Self::Shared(channel) => channel.flush(deadline),
        }
    }

    pub(crate) fn next_response(
        &mut self,
        deadline: &Deadline,
    ) -> Result<RpcResponse, ConnectionError> {
        match self {
            Self::Own(connection) => connection.next_response(deadline),
            Self::Shared(channel) => channel.next_response(deadline),
        }
    }
}
