//! Decides which old records stay when the audit log has reached its size.
//!
//! Records are not dropped by their age alone, or anyone who may write could erase all others. Old
//! ones are grouped by user and action, and each group keeps its newest, up to a fair share.
//! Administration has space of its own, because only root can cause it.
//!
//! There is one stream instead of a file for each user, so searches and gaps keep one order. The
//! cost is one pass over each file that is retired.

use std::borrow::Cow;
use std::collections::BTreeMap;

use kv_proto::audit::AuditRecord;
use serde::Deserialize;

use super::line;

/// Old administrative records take at most 1/8 of the audit log, and so do old ordinary ones.
const KEPT_PART: u64 = 8;

/// One group of ordinary records takes at most 1/64. More would be copied at every thinning.
const GROUP_PART: u64 = 64;

/// The actions that clients without the role root can cause, and those of the node itself.
const ORDINARY: [&str; 13] = [
    "put",
    "delete",
    "lease-grant",
    "lease-revoke",
    "passwd",
    "cert-renew",
    "backup",
    "read-log",
    "login",
    "login-failed",
    "denied",
    "stop",
    AuditRecord::GAP,
];

/// The fields of a record that matter here. Most of a line is skipped without a copy.
#[derive(Deserialize)]
struct Head<'a> {
    #[serde(borrow)]
    time: Cow<'a, str>,
    index: u64,
    #[serde(borrow, default)]
    user: Cow<'a, str>,
    #[serde(borrow)]
    action: Cow<'a, str>,
    dropped: Option<u64>,
}

impl Head<'_> {
    fn group(&self) -> (&str, &str) {
        (&self.user, &self.action)
    }
}

/// The records of one user that were dropped so far.
struct Dropped<'a> {
    count: u64,
    last: &'a Head<'a>,
}

/// Returns the `lines` that stay in an audit log of `max_bytes`, with a gap for each user that has
/// lost some, now or before.
pub fn thin_out(lines: &[u8], max_bytes: u64, node: u64) -> Vec<u8> {
    let lines = lines.split_inclusive(|byte| *byte == b'\n').filter(|it| it.ends_with(b"\n"));
    // A power failure may have torn a line.
    let records: Vec<(Head<'_>, &[u8])> =
        lines.filter_map(|text| Some((serde_json::from_slice(text).ok()?, text))).collect();

    // The records are in order, so each group loses its oldest until its excess is gone.
    let mut excess = excess_bytes(&records, max_bytes);
    let mut kept = Vec::new();
    let mut dropped = BTreeMap::<&str, Dropped<'_>>::new();
    for (head, text) in &records {
        let count = match (head.dropped, excess.get_mut(&head.group())) {
            // The gap of an earlier thinning is merged into the new one.
            (Some(count), _) => count,
            (None, Some(bytes @ 1..)) => {
                *bytes = bytes.saturating_sub(text.len() as u64);
                1
            }
            (None, _) => {
                kept.push((head.index, Cow::Borrowed(*text)));
                continue;
            }
        };
        let of_user = dropped.entry(&head.user).or_insert(Dropped { count: 0, last: head });
        of_user.count = of_user.count.saturating_add(count);
        of_user.last = head;
    }

    // The sort is stable, so a gap stays before the remaining records of its entry.
    kept.splice(..0, dropped.values().map(|it| (it.last.index, it.to_line(node).into())));
    kept.sort_by_key(|(index, _)| *index);
    kept.into_iter().map(|(_, text)| text).collect::<Vec<_>>().concat()
}

/// Returns by how much each group exceeds its share.
fn excess_bytes<'a>(
    records: &'a [(Head<'_>, &[u8])],
    max_bytes: u64,
) -> BTreeMap<(&'a str, &'a str), u64> {
    let mut groups = BTreeMap::<_, u64>::new();
    for (head, text) in records.iter().filter(|(head, _)| head.dropped.is_none()) {
        *groups.entry(head.group()).or_default() += text.len() as u64;
    }

    for (is_ordinary, group_part) in [(true, GROUP_PART), (false, KEPT_PART)] {
        let class =
            groups.iter_mut().filter(|((_, action), _)| ORDINARY.contains(action) == is_ordinary);
        let mut sizes: Vec<&mut u64> = class.map(|(_, bytes)| bytes).collect();

        // The small groups go first: what they leave of their shares goes to the others.
        sizes.sort();
        let mut left_bytes = max_bytes / KEPT_PART;
        for (waiting, bytes) in (1..=sizes.len() as u64).rev().zip(sizes) {
            let share = (left_bytes / waiting).min(max_bytes / group_part).min(*bytes);
            left_bytes -= share;
            *bytes -= share;
        }
    }
    groups
}

impl Dropped<'_> {
    fn to_line(&self, node: u64) -> Vec<u8> {
        let Self { count, last: Head { time, index, user, .. } } = *self;
        let detail = format!("{count} records up to here were dropped to stay within audit-size");
        // Without a count of entries, no reader expects another node to fill this gap. None could
        // have this node's logins and denials.
        let record = AuditRecord {
            time: time.clone(),
            index: *index,
            node: Some(node),
            user: (!user.is_empty()).then(|| user.clone()),
            action: AuditRecord::GAP.into(),
            dropped: Some(count),
            detail: Some(detail.into()),
            ..AuditRecord::default()
        };

        let mut text = Vec::new();
        line::write(&record, &mut text);
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_BYTES: u64 = 1 << 20;

    fn lines(records: impl IntoIterator<Item = (u64, String, &'static str)>) -> Vec<u8> {
        let mut text = Vec::new();
        for (index, user, action) in records {
            let user = Some(user.into());
            let action = action.into();
            line::write(&AuditRecord { index, user, action, ..AuditRecord::default() }, &mut text);
        }
        text
    }

    fn parse(text: &[u8]) -> Vec<AuditRecord<'_>> {
        serde_json::Deserializer::from_slice(text).into_iter().map(Result::unwrap).collect()
    }

    #[test]
    fn a_flood_displaces_only_its_own_kind_and_leaves_one_gap_that_counts_all_of_it() {
        let early = [("root", "user-add"), ("root", "put"), ("bob", "put"), ("eve", "login")];
        let early = lines((1..).zip(early).map(|(at, (user, action))| (at, user.into(), action)));
        let mut kept = early.clone();
        for round in 0..3 {
            let flood = (10 + 5000 * round..).take(5000).map(|index| (index, "eve".into(), "put"));
            kept = thin_out(&[kept, lines(flood), b"{\"time".to_vec()].concat(), MAX_BYTES, 1);
        }

        assert!(kept.starts_with(&early) && (kept.len() as u64) < MAX_BYTES / 32);
        let records = parse(&kept);
        let (gap, rest) = records[4..].split_first().unwrap();
        assert_eq!((&*gap.action, gap.user.as_deref()), ("gap", Some("eve")));
        assert_eq!(gap.dropped, Some(15_000 - rest.len() as u64));
        assert_eq!((gap.count, gap.index + 1), (None, rest[0].index));
        assert!(rest.iter().all(|it| it.action == "put") && rest.last().unwrap().index == 15_009);
    }

    #[test]
    fn many_users_together_leave_administration_its_space() {
        let administration = lines((0..2000).map(|index| (index, "root".into(), "user-add")));
        let flood = lines((2000..22_000).map(|index| (index, (index % 50).to_string(), "put")));
        let kept = thin_out(&[&administration[..], &flood].concat(), MAX_BYTES, 1);
        assert!(kept.starts_with(&administration) && (kept.len() as u64) < MAX_BYTES / 4);
        assert_eq!(parse(&kept).iter().filter(|it| it.dropped.is_some()).count(), 50);
    }
}
