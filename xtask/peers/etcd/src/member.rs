//! A connection to a member of etcd.

use std::str::FromStr;

use prost::Message;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

use crate::frames;
use crate::messages::{
    PutRequest, PutResponse, RangeRequest, RangeResponse, StatusRequest, StatusResponse,
};

/// A connection, shared by its clones.
#[derive(Clone)]
pub enum Member {
    Frames(frames::Client),
    Tonic(Grpc<Channel>),
}

impl Member {
    /// Connects to `HOST:PORT`.
    pub async fn connect(address: &str, with_tonic: bool) -> Result<Self, String> {
        if !with_tonic {
            let client = frames::Client::connect(address).await;
            return client
                .map(Self::Frames)
                .map_err(|error| format!("{address} cannot be reached: {error}"));
        }
        let endpoint = Endpoint::from_str(&format!("http://{address}"));
        let endpoint = endpoint.map_err(|error| format!("{address} is not an address: {error}"))?;
        let channel = endpoint.tcp_nodelay(true).connect().await;
        let channel = channel.map_err(|error| format!("{address} cannot be reached: {error}"))?;
        Ok(Self::Tonic(Grpc::new(channel)))
    }

    pub async fn put(&mut self, put: PutRequest) -> Result<PutResponse, Status> {
        self.call("/etcdserverpb.KV/Put", put).await
    }

    pub async fn range(&mut self, range: RangeRequest) -> Result<RangeResponse, Status> {
        self.call("/etcdserverpb.KV/Range", range).await
    }

    pub async fn leads(&mut self) -> Result<bool, Status> {
        let status: StatusResponse =
            self.call("/etcdserverpb.Maintenance/Status", StatusRequest {}).await?;
        Ok(status.header.is_some_and(|header| header.member_id == status.leader))
    }

    async fn call<Q, A>(&mut self, path: &'static str, message: Q) -> Result<A, Status>
    where
        Q: Message + Send + Sync + 'static,
        A: Message + Default + Send + Sync + 'static,
    {
        let client = match self {
            Self::Frames(client) => {
                let answer = client.call(path, &message).await;
                return answer
                    .ok_or_else(|| Status::unknown("no answer: --tonic shows the reason"));
            }
            Self::Tonic(client) => client,
        };
        let ready = client.ready().await;
        ready.map_err(|error| Status::unavailable(error.to_string()))?;
        let path = PathAndQuery::from_static(path);
        let codec = ProstCodec::<Q, A>::default();
        Ok(Box::pin(client.unary(Request::new(message), path, codec)).await?.into_inner())
    }
}
