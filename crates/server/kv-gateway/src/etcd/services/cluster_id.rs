//! The cluster id in the headers of responses.
//!
//! Two clusters that were bootstrapped with the same flags have the same native cluster id, but
//! clients of etcd have only this number to tell clusters apart. So the id includes the timeline of
//! a cluster that was bootstrapped with one. Clients never see the id change: no call begins before
//! the node knows how its cluster was bootstrapped.

use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_node::known_timeline::BootstrapKind;
use tokio::time::sleep;

use crate::etcd::basics::status::Result;
use crate::etcd::state::server::Etcd;
use crate::node::Node;

/// The interval at which a waiting call checks whether the cluster id is final.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The interval at which a waiting call checks whether the cluster still has a leader.
const LEADER_INTERVAL: Duration = Duration::from_secs(2);

impl<N: Node> Etcd<N> {
    /// Returns the cluster id as clients of etcd see it.
    pub(crate) fn visible_cluster_id(&self) -> u64 {
        match self.calls.node().bootstrap() {
            // Clients take 0 for a missing id.
            Some(BootstrapKind::WithTimeline(timeline)) => {
                (self.shared.settings.cluster_id ^ timeline).max(1)
            }
            Some(BootstrapKind::WithoutTimeline) | None => self.shared.settings.cluster_id,
        }
    }

    /// Returns true if a call of this method must [wait](Self::await_cluster_id) first.
    pub(crate) fn needs_cluster_id(&self, path: &str) -> bool {
        // The services of gRPC itself have no headers.
        !self.shared.has_final_cluster_id.load(Ordering::Relaxed) && !path.starts_with("/grpc.")
    }

    /// Waits until the cluster id is final. Fails like a read if the cluster has no leader.
    pub(crate) async fn await_cluster_id(&self) -> Result<()> {
        let known = async {
            while self.calls.node().bootstrap().is_none() {
                sleep(POLL_INTERVAL).await;
            }
        };

        let leaderless = async {
            loop {
                if let Err(error) = self.calls.confirm().await {
                    return error;
                }
                sleep(LEADER_INTERVAL).await;
            }
        };

        tokio::select! {
            biased;
            () = known => {}
            error = leaderless => return Err(error.into()),
        }
        self.shared.has_final_cluster_id.store(true, Ordering::Relaxed);
        Ok(())
    }
}
