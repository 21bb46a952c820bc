//! Adds the cause of an alarm to the error of a write that the alarm has rejected.
//!
//! The error is a replicated result, so a node cannot add which limit was reached, or that a
//! migration may have frozen the cluster.

use kv_client::Client;
use kv_client::kv_proto::RpcError;
use kv_doctor::{Availability, Verdict};

use super::health;
use crate::failure::Failure;

/// Returns the failure unchanged if it has another reason, or if the cause cannot be found.
pub(crate) fn explain(failure: Failure, client: &mut Client) -> Failure {
    let Failure::Write(error) = &failure else { return failure };
    if !matches!(error.rpc_error(), Some(RpcError::Alarm(_))) {
        return failure;
    }

    let Ok(observation) = health::observe(client) else { return failure };
    let findings = Verdict::of(&observation).findings;
    let Some(cause) = findings.iter().find(|finding| finding.effect == Availability::RejectsWrites)
    else {
        return failure;
    };

    Failure::Alarm(Box::new(failure), format!("{}; {}", cause.problem, cause.remedy))
}
