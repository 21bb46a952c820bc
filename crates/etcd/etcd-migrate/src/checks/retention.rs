//! Whether the standby keeps as much history as the source, and no more than it can store.
//!
//! etcd does not report how it compacts, only how far.

use etcd_messages::{RangeRequest, RangeResponse};
use kv_client::kv_proto::Setting;

use super::{Check, Concern, SourceView, StandbyView};
use crate::Result;

/// Kubernetes' API servers compact the store themselves, and coordinate that in this key.
const KUBERNETES_KEY: &str = "compact_rev_key";

/// etcd compacts in steps, so the same retention by time leaves it up to twice the history, and
/// more after a busy period. By revisions, it leaves any amount more.
const STEP_FACTOR: u64 = 4;

pub(super) fn compare(source: &mut SourceView, standby: &StandbyView) -> Result<Vec<Concern>> {
    let Some(oldest) = source.oldest_revision() else { return Ok(Vec::new()) };
    let mut texts = Vec::new();

    let kept =
        standby.node_reports().map(|it| it.store.compacted_revision).max().unwrap_or_default();
    let gap = format!("etcd's history begins at revision {oldest}, and the standby's at {kept}");
    let length_from = |start| standby.state.source_revision.get().saturating_sub(start);
    if kept > oldest && kept <= standby.state.history_from.get() {
        texts.push(format!(
            "{gap}, where it was copied: a watch whose last event is between those ends as \
             compacted, so its client must list again"
        ));
    } else if length_from(oldest) / STEP_FACTOR > length_from(kept)
        && is_unlimited(standby, Setting::KeepRevisions)
    {
        texts.push(format!("{gap}: to keep more, see the keep- settings in 'kv-cli config'"));
    }

    let keep_time = standby.limit(Setting::KeepTime);
    let is_compacted = oldest > 1;
    let keeps_everything = (keep_time == 0 || is_unlimited(standby, Setting::KeepTime))
        && is_unlimited(standby, Setting::KeepRevisions)
        && is_unlimited(standby, Setting::KeepSize);
    if is_compacted && keeps_everything && !is_compacted_by_kubernetes(source)? {
        texts.push(
            "etcd is being compacted, but the standby will keep its whole history: give its nodes \
             etcd's --auto-compaction flags, unless an application compacts"
                .into(),
        );
    }

    Ok(texts.into_iter().map(|text| Check::Retention.warning(text)).collect())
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
