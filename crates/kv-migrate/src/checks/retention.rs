//! Whether the standby keeps as much history as the source, and no more than it can store.
//!
//! etcd does not report how it compacts, only how far.

use std::time::Duration;

use etcd_messages::{RangeRequest, RangeResponse};
use kv_client::kv_proto::Setting;

use super::source::OLDEST_REVISION;
use super::{Check, Concern, SourceView, StandbyView};
use crate::Result;

/// Kubernetes' API servers compact the store themselves, and coordinate that in this key.
const KUBERNETES_KEY: &str = "compact_rev_key";

pub(super) fn compare(source: &mut SourceView, standby: &StandbyView) -> Result<Vec<Concern>> {
    // The check of the connections reports missing metrics.
    let Some(oldest) = source.oldest_revision() else { return Ok(Vec::new()) };
    let mut texts = Vec::new();

    if let Some(kept) = standby.metric(OLDEST_REVISION).max().filter(|kept| *kept > oldest) {
        texts.push(format!(
            "etcd's history begins at revision {oldest}, and the standby's at {kept}: a watch \
             whose last event is between those ends as compacted, so its client must list again"
        ));
    }

    let is_compacted = oldest > 1;
    let retention = own_retention(standby);
    if !is_compacted && let Some(retention) = &retention {
        texts.push(format!(
            "etcd keeps its whole history, but the standby keeps only {retention}, which can end \
             a quiet watch as compacted: start the nodes with --production, or see 'kv-cli config'"
        ));
    }

    let keeps_everything = retention.is_none() && is_unlimited(standby, Setting::KeepSize);
    if is_compacted && keeps_everything && !is_compacted_by_kubernetes(source)? {
        texts.push(
            "etcd is being compacted, but the standby will keep its whole history: give its nodes \
             etcd's --auto-compaction flags, unless an application compacts"
                .into(),
        );
    }

    Ok(texts.into_iter().map(|text| Check::Retention.warning(text)).collect())
}

/// Describes the limit by which the standby compacts even a small history.
fn own_retention(standby: &StandbyView) -> Option<String> {
    let time = Duration::from_millis(standby.limit(Setting::KeepTime));
    if !time.is_zero() && !is_unlimited(standby, Setting::KeepTime) {
        return Some(flags::duration_text(time));
    }

    let revisions = standby.limit(Setting::KeepRevisions);
    (!is_unlimited(standby, Setting::KeepRevisions)).then(|| format!("{revisions} revisions"))
}

fn is_unlimited(standby: &StandbyView, setting: Setting) -> bool {
    standby.limit(setting) == u64::MAX
}

fn is_compacted_by_kubernetes(source: &mut SourceView) -> Result<bool> {
    let request =
        RangeRequest { key: KUBERNETES_KEY.into(), count_only: true, ..Default::default() };
    let response: RangeResponse = source.etcd.ask("KV/Range", &request)?;
    Ok(response.count > 0)
}
