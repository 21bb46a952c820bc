//! Whether the standby accepts the requests that the source accepts.
//!
//! etcd does not report its limits, so they are measured with reads that return nothing.

use etcd_messages::{RangeResponse, RequestOp, RequestOpRequest, TxnRequest, TxnResponse};
use kv_client::kv_proto::limits::{HIGHEST_REQUEST_BYTES, HIGHEST_TXN_OPS};
use kv_client::kv_proto::standby::Standby;
use kv_client::kv_proto::{ClusterSettings, Setting};
use prost::Message;

use super::{Check, Concern, SourceView, StandbyView};
use crate::etcd::probe_request;
use crate::grpc::Status;
use crate::{Etcd, Result, misfits};

/// Both kinds of servers let a gRPC message exceed `max-request-bytes` by this much.
const OVERHEAD_BYTES: u64 = 512 << 10;

/// A request limit, and how to measure it.
struct Scale {
    setting: Setting,
    /// The precision of the measurement. Each probe of the size is a large message.
    step: u64,
    /// The highest value of the setting.
    highest: u64,
    /// Sends a request that is just too large for this value of the setting.
    exceed: fn(&mut Etcd, u64) -> Result<(), Status>,
    /// How the error for such a request reads.
    rejection: &'static str,
    /// Returns the largest revision that the mirror has copied.
    seen: fn(&Standby) -> u64,
    unit: &'static str,
}

const SCALES: [Scale; 2] = [
    Scale {
        setting: Setting::MaxRequestBytes,
        step: 512 << 10,
        highest: HIGHEST_REQUEST_BYTES as u64,
        exceed: send_bytes,
        rejection: "larger than max",
        seen: |standby| standby.largest_write_bytes,
        unit: "bytes",
    },
    Scale {
        setting: Setting::MaxTxnOps,
        step: 1,
        highest: HIGHEST_TXN_OPS as u64,
        exceed: send_operations,
        rejection: "too many operations",
        seen: |standby| standby.most_puts,
        unit: "keys",
    },
];

/// Fails for each change that the mirror has seen, and that no setting allows.
pub(super) fn misfits(standby: &mut StandbyView) -> Result<Vec<Concern>> {
    let texts = misfits::seen(&mut standby.client)?;
    Ok(texts.into_iter().map(|text| Check::Limits.failure(text)).collect())
}

/// The mirror bypasses quotas by prefix, but the applications will not.
pub(super) fn full_prefixes(standby: &mut StandbyView) -> Result<Option<Concern>> {
    let prefixes = standby.client.quotas()?.reply.prefixes;
    let Some(full) = prefixes.iter().find(|usage| !usage.state.is_open()) else { return Ok(None) };

    Ok(Some(Check::Limits.warning(format!(
        "the standby's prefix \"{}\" has reached its quota, and will reject new keys: see 'kv-cli \
         quota list'",
        full.prefix.escape_ascii()
    ))))
}

/// Without the source, a large revision is only a risk: nested transactions can put more keys than
/// `max-txn-ops`.
pub(super) fn seen_requests(standby: &StandbyView) -> impl Iterator<Item = Concern> {
    SCALES.iter().filter_map(|scale| Some(Check::Limits.warning(scale.seen_excess(standby)?)))
}

/// A higher limit in the source is a failure only once an application has needed it.
pub(super) fn compare(source: &mut SourceView, standby: &StandbyView) -> Vec<Concern> {
    let mut concerns = Vec::new();
    for scale in &SCALES {
        let name = scale.setting.name();
        let limit = standby.limit(scale.setting);

        let text = match scale.value_above(limit, source) {
            Ok(None) => continue,
            Ok(Some(needed)) if needed > scale.highest => format!(
                "etcd's {name} exceeds {0}, which is the most that the standby can allow: run \
                 'kv-cli config set {name} {0}', and make sure that no application needs more",
                scale.highest
            ),
            Ok(Some(needed)) => format!(
                "etcd accepts requests above the standby's {name} of {limit}: run 'kv-cli config \
                 set {name} {needed}'"
            ),
            Err(error) => format!("cannot measure etcd's {name}: {error}"),
        };

        concerns.extend(scale.seen_excess(standby).map(|text| Check::Limits.failure(text)));
        concerns.push(Check::Limits.warning(text));
    }
    concerns
}

pub(super) fn raised_in(source: &mut SourceView) -> Result<Vec<(Setting, u64)>> {
    let mut raised = Vec::new();
    for scale in &SCALES {
        let default = ClusterSettings::default().limit(scale.setting);
        let needed = scale.value_above(default, source)?;
        raised.extend(needed.map(|value| (scale.setting, value.min(scale.highest))));
    }
    Ok(raised)
}

impl Scale {
    fn seen_excess(&self, standby: &StandbyView) -> Option<String> {
        let Self { setting, unit, .. } = self;
        let seen = (self.seen)(&standby.state);
        let limit = standby.limit(*setting);

        (seen > limit).then(|| {
            format!(
                "an application has written {seen} {unit} in one request, and the standby allows \
                 {limit}: raise the limit with 'kv-cli config set {}'",
                setting.name()
            )
        })
    }

    /// Returns the highest limit of any member, if that is above `limit`.
    fn value_above(&self, limit: u64, source: &mut SourceView) -> Result<Option<u64>> {
        // Behind a port mapping, only the given URLs lead to the source.
        let mut clients: Vec<_> = source.members.iter_mut().map(|it| &mut it.etcd).collect();
        if clients.is_empty() {
            clients.push(&mut source.etcd);
        }

        let mut needed = limit;
        for etcd in clients {
            needed = self.search(needed, |value| match (self.exceed)(etcd, value) {
                Ok(()) => Ok(true),
                Err(status) if status.message.contains(self.rejection) => Ok(false),
                Err(status) => Err(etcd.failed(&status)),
            })?;
        }
        Ok((needed > limit).then_some(needed))
    }

    /// Returns the lowest value from `lowest` on that the source does not exceed. The result is
    /// above `highest` if there is none.
    fn search(&self, lowest: u64, mut exceeds: impl FnMut(u64) -> Result<bool>) -> Result<u64> {
        // Most sources have the default limit, which costs one request.
        if lowest > self.highest || !exceeds(lowest)? {
            return Ok(lowest);
        }

        let mut exceeded_steps = lowest / self.step;
        let mut sufficient_steps = self.highest / self.step + 1;
        while sufficient_steps - exceeded_steps > 1 {
            let steps = exceeded_steps.midpoint(sufficient_steps);
            if exceeds(steps * self.step)? {
                exceeded_steps = steps;
            } else {
                sufficient_steps = steps;
            }
        }
        Ok(sufficient_steps * self.step)
    }
}

/// The reads are in the branch that does not run.
fn send_operations(etcd: &mut Etcd, limit: u64) -> Result<(), Status> {
    let read = RequestOp { request: Some(RequestOpRequest::RequestRange(probe_request(0))) };
    let failure = (0..=limit).map(|_| read.clone()).collect();
    etcd.call::<TxnResponse>("KV/Txn", &TxnRequest { failure, ..TxnRequest::default() }).map(drop)
}

/// A `RangeRequest` with a field that servers skip. etcd would log a long key if the read is slow.
#[derive(Message)]
struct PaddedRead {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "1000")]
    padding: Vec<u8>,
}

fn send_bytes(etcd: &mut Etcd, limit: u64) -> Result<(), Status> {
    let padding_bytes = usize::try_from(limit + OVERHEAD_BYTES).map_err(Status::broken)?;
    let request = PaddedRead { key: vec![0], padding: vec![0; padding_bytes] };
    etcd.call::<RangeResponse>("KV/Range", &request).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_finds_the_lowest_sufficient_value() {
        let [bytes, operations] = &SCALES;
        let measure = |scale: &Scale, lowest, actual: u64| {
            scale.search(lowest, |value| Ok(actual > value)).unwrap()
        };

        for actual in [128, 129, 1024, 16_384] {
            assert_eq!(measure(operations, 128, actual), actual);
        }
        assert_eq!(measure(operations, 128, 64), 128);
        assert_eq!(measure(operations, 128, 100_000), 16_385);

        assert_eq!(measure(bytes, 3 << 19, 2_000_000), 2 << 20);
        assert_eq!(measure(bytes, 2_000_000, 2_000_001), 2 << 20);
        assert_eq!(measure(bytes, 3 << 19, 10 << 20), 10 << 20);
    }
}
