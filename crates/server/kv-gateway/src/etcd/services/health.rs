//! The service `Health`, which gRPC itself defines for probes and load balancers.

use std::time::Duration;

use etcd_messages::{HealthCheckRequest, HealthCheckResponse, ServingStatus};

use crate::etcd::basics::schema::SCHEMA;
use crate::etcd::basics::status::{Code, Result, Status};
use crate::etcd::encoding::stream::{Requests, Responder};
use crate::etcd::state::server::Etcd;
use crate::node::Node;

/// The interval at which a watched health status is checked.
const HEALTH_INTERVAL: Duration = Duration::from_secs(1);

impl<N: Node> Etcd<N> {
    pub(crate) async fn health(&self, request: HealthCheckRequest) -> Result<HealthCheckResponse> {
        if !is_known(&request.service) {
            return Err(Status::new(Code::NotFound, "unknown service"));
        }

        // As in etcd, this is the check of `/livez`, and needs no quorum. A liveness probe would
        // otherwise restart the last member, which still serves serializable reads.
        let is_live = self.node.report().await.is_ok();
        let status = if is_live { ServingStatus::Serving } else { ServingStatus::NotServing };
        Ok(HealthCheckResponse { status: status as i32 })
    }

    /// Sends the health status, and then each change of it.
    pub(crate) async fn watch_health(
        &self,
        mut requests: Requests,
        responder: &Responder,
    ) -> Result<()> {
        let request: HealthCheckRequest = requests.only().await?;

        let mut last = None;
        loop {
            // Unlike `Check`, a watch of an unknown service does not fail.
            let unknown = HealthCheckResponse { status: ServingStatus::ServiceUnknown as i32 };
            let health = self.health(request.clone()).await.unwrap_or(unknown);
            if last.as_ref() != Some(&health) {
                responder.send(&health).await?;
                last = Some(health);
            }
            tokio::time::sleep(HEALTH_INTERVAL).await;
        }
    }
}

fn is_known(service: &str) -> bool {
    service.is_empty() || SCHEMA.methods.iter().any(|method| method.full_service() == service)
}
