//! [`Unary`]: the response to a call with one request. A small response goes to its connection
//! directly, and a large one gets a task that [delivers](crate::etcd::large::delivery) it in
//! slices.

use std::sync::Arc;

use hyper::body::Bytes;
use kv_http2::Body;
use kv_node::memory::{Charge, ResponseMemory};

use crate::etcd::basics::format::Format;
use crate::etcd::basics::meters::Metered;
use crate::etcd::basics::paths::{CAMPAIGN, DELETE, LOCK, PUT, TXN};
use crate::etcd::encoding::stream::Responder;
use crate::etcd::large::delivery::Effect;
use crate::etcd::large::lists::List;
use crate::etcd::state::server::Etcd;
use crate::node::Node;

/// The response to a call with one request.
pub(crate) enum Unary {
    /// A message with the prefix of gRPC, which the connection can take as it is.
    Small(Bytes),
    Large(Large),
}

/// A response that must be [delivered](Etcd::deliver).
pub(crate) enum Large {
    Message(Bytes, Charge),
    List(Box<List>),
}

impl Unary {
    pub(crate) fn new(message: Bytes, memory: &ResponseMemory) -> Self {
        if message.len() <= memory.small_bytes() {
            return Self::Small(message);
        }
        let charge = memory.charge(message.len());
        Self::Large(Large::Message(message, charge))
    }
}

impl<N: Node> Etcd<N> {
    /// Starts to send a response, and returns the body that it arrives in.
    pub(crate) fn deliver(
        self: &Arc<Self>,
        path: &str,
        response: Large,
        format: Format,
        metered: Metered,
    ) -> Body {
        let etcd = Arc::clone(self);
        let effect = match path {
            PUT | DELETE | TXN | LOCK | CAMPAIGN => Effect::Write,
            _ => Effect::Read,
        };
        let (responder, body) = Responder::new(format, self.meters(), &metered);

        tokio::spawn(async move {
            let sender = etcd.paced(&responder);
            let sent = async {
                match response {
                    Large::Message(message, charge) => {
                        sender.message(message, charge, effect).await
                    }
                    Large::List(list) => list.send_whole(&etcd.calls, sender).await,
                }
            };

            let result = tokio::select! {
                result = sent => result,
                () = responder.closed() => return,
            };
            responder.end(metered.finish(result)).await;
        });
        body
    }
}
