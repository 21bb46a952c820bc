//! Reads the audit log of another member, and turns what this node lacks into [`Patch`]es.
//!
//! That is the member's local events, with those that it has copied itself, and the records of the
//! entries in this node's gaps. A log can exceed the memory, so it is copied in parts, from its
//! end. Each part shortens the gaps only by the entries that it has brought, so a copy may fail
//! anywhere.

use std::ops::RangeInclusive;

use kv_proto::audit::{AuditFilter, AuditPage, AuditQuery, AuditRecord};
use raft_core::Time;

use super::local::is_local_action;
use super::{Patch, line};
use crate::clock::SharedClock;

/// The actions that can create the first user or role, with which a log begins.
const FIRST_ACTIONS: [&str; 4] = ["user-add", "role-add", "standby-attach", "standby-users"];

/// The size of the lines that gather before they are merged.
const PATCH_BYTES: usize = 4 << 20;

/// The number of records in the first page. A member that was just read has few new ones.
const FIRST_PAGE_RECORDS: u32 = 16;

/// The network and the disk, for a copy. Each call has a timeout.
pub trait CopyHost {
    /// Searches the audit log of a member, which may be this node.
    fn page(&mut self, member: u64, query: &AuditQuery) -> Result<AuditPage, String>;

    /// Merges a patch into the files of this node.
    fn merge(&mut self, patch: Patch) -> Result<(), String>;

    /// Returns whether a member responds. The connection stays open for later calls.
    fn is_reachable(&mut self, member: u64) -> bool;

    /// Returns whether a member has failed to respond for so long that calls no longer wait for it.
    fn is_silent(&self, member: u64) -> bool;
}

/// Limits a copy, because a faulty member can send pages without end.
#[derive(Debug)]
pub(super) struct Budget {
    pub(super) clock: SharedClock,
    pub(super) deadline: Time,
    /// The size of the lines that may still be taken.
    pub(super) bytes: u64,
}

impl Budget {
    pub(super) fn is_spent(&self) -> bool {
        self.bytes == 0 || self.clock.now() >= self.deadline
    }
}

/// Entries for which this node has no records.
#[derive(Clone, Debug)]
pub(super) struct Gap {
    time: String,
    missing: RangeInclusive<u64>,
}

/// The index and the text of the newest line that was copied from a member.
pub(super) type Bookmark = (u64, String);

pub(super) fn find_gaps(host: &mut impl CopyHost, own: u64) -> Result<Vec<Gap>, String> {
    // No user has this name, so only gaps match.
    let mut query = AuditQuery::new(records_of(Some(String::new())), u32::MAX);
    let mut gaps = Vec::new();
    loop {
        let page = host.page(own, &query)?;
        for record in page.lines.iter().flat_map(|text| serde_json::from_str(text)) {
            let missing = line::missing(&record);
            gaps.extend(missing.map(|missing| Gap { time: record.time.into(), missing }));
        }

        query.after = page.next;
        if query.after.is_none() {
            return Ok(gaps);
        }
    }
}

pub(super) const fn records_of(user: Option<String>) -> AuditFilter {
    AuditFilter::Records { keys: None, user, since_unix_millis: 0 }
}

/// One reading of a member's log, from its end to the bookmark of the last one.
pub(super) struct Pass<'a> {
    own: u64,
    gaps: &'a mut Vec<Gap>,
    /// The last index that the next patch covers. Lines beyond this node's own index would break
    /// the order of its files.
    last_index: u64,
    /// The gaps of the member.
    holes: Vec<RangeInclusive<u64>>,
    /// The lines for the next patch, newest first.
    lines: Vec<(u64, String)>,
    line_bytes: usize,
}

impl<'a> Pass<'a> {
    pub(super) const fn new(own: u64, recorded_index: u64, gaps: &'a mut Vec<Gap>) -> Self {
        let last_index = recorded_index;
        Self { own, gaps, last_index, holes: Vec::new(), lines: Vec::new(), line_bytes: 0 }
    }

    /// Copies from `member`. Returns false if some of its events are too new for this node yet.
    pub(super) fn run(
        mut self,
        host: &mut impl CopyHost,
        member: u64,
        bookmark: &mut Option<Bookmark>,
        budget: &mut Budget,
    ) -> Result<bool, String> {
        let mut query = AuditQuery::new(records_of(None), FIRST_PAGE_RECORDS);
        let mut page = host.page(member, &query)?;
        self.last_index = self.last_index.min(page.recorded_index);

        let end = self.last_index;
        let mut newest = None;
        let mut has_all = true;
        let mut oldest_index = end;
        let mut is_at_beginning = false;

        let first_index = 'pages: loop {
            for text in &page.lines {
                let Ok(record) = serde_json::from_str::<AuditRecord<'_>>(text) else { continue };
                if record.node.is_some() && !is_local_action(&record.action) {
                    continue;
                }

                let hole = self.hole(&record);
                let is_event = record.node.is_some() && hole.is_none();
                if let Some(hole) = hole {
                    budget.bytes = budget.bytes.saturating_sub(text.len() as u64);
                    self.holes.push(hole);
                }

                if record.index > end {
                    has_all &= !is_event;
                    continue;
                }
                newest.get_or_insert_with(|| (record.index, text.clone()));
                if let Some((index, last)) = bookmark
                    && (record.index < *index || text == last)
                {
                    break 'pages *index + 1;
                }

                oldest_index = record.index;
                is_at_beginning =
                    record.dropped.is_some() || FIRST_ACTIONS.contains(&&*record.action);
                let is_wanted = match record.node {
                    Some(node) => is_event && node != self.own,
                    None => self.gaps.iter().any(|gap| gap.missing.contains(&record.index)),
                };
                if is_wanted {
                    budget.bytes = budget.bytes.saturating_sub(text.len() as u64);
                    if budget.bytes == 0 {
                        break;
                    }
                    self.line_bytes += text.len();
                    self.lines.push((record.index, text.clone()));
                }
            }

            if budget.bytes == 0 || page.next.is_some() && budget.is_spent() {
                self.merge(host, oldest_index + 1)?;
                return Err("the copy has reached its limit of time or size".into());
            }
            if page.next.is_none() {
                // No entry before the first user or role needs a record. Any other first line means
                // that an operator has deleted files.
                break if is_at_beginning { 1 } else { oldest_index + 1 };
            }
            if self.line_bytes >= PATCH_BYTES {
                self.merge(host, oldest_index + 1)?;
            }

            query.after = page.next;
            query.limit = u32::MAX;
            page = match host.page(member, &query) {
                Ok(page) => page,
                // The member may have exited for good, so keep what has arrived.
                Err(why) => return self.merge(host, oldest_index + 1).and(Err(why)),
            };
        };

        self.merge(host, first_index)?;
        if newest.is_some() {
            *bookmark = newest;
        }
        Ok(has_all)
    }

    /// Returns the entries for which a record shows that the member cannot fill this node's gaps.
    fn hole(&self, record: &AuditRecord<'_>) -> Option<RangeInclusive<u64>> {
        if record.dropped.is_none() {
            return line::missing(record);
        }

        // A count of dropped records covers the log from its start. It is copied only to a node
        // that has none of that part, because retention would add it to the node's own count.
        let lacks_all = |gap: &Gap| *gap.missing.start() <= 1 && record.index <= *gap.missing.end();
        (!self.gaps.iter().any(lacks_all)).then_some(0..=record.index)
    }

    /// Merges the gathered lines, which include all records of the entries from `first_index` on.
    fn merge(&mut self, host: &mut impl CopyHost, first_index: u64) -> Result<(), String> {
        // The next page may have more records of the oldest entry, which must be merged together.
        let is_due = |(index, text): &mut (u64, String)| *index >= first_index || is_event(text);
        let mut added: Vec<_> = self.lines.extract_if(.., is_due).collect();
        added.reverse();
        self.line_bytes = 0;

        let covered = subtract(first_index..=self.last_index, &self.holes);
        self.last_index = self.last_index.min(first_index - 1);

        let mut patch = Patch { added, closed: Vec::new() };
        let mut remaining = Vec::new();
        for Gap { time, missing } in &*self.gaps {
            let rest = subtract(missing.clone(), &covered);
            if rest != std::slice::from_ref(missing) {
                patch.closed.push(missing.clone());
                for part in &rest {
                    let gap = line::gap(time.clone().into(), self.own, part.clone());
                    patch.added.extend(serde_json::to_string(&gap).map(|text| (gap.index, text)));
                }
            }
            remaining.extend(rest.into_iter().map(|missing| Gap { time: time.clone(), missing }));
        }

        if !patch.is_empty() {
            host.merge(patch)?;
        }
        *self.gaps = remaining;
        Ok(())
    }
}

fn is_event(text: &str) -> bool {
    serde_json::from_str::<AuditRecord<'_>>(text).is_ok_and(|record| record.node.is_some())
}

/// Returns the parts of `range` that are in none of `others`.
fn subtract(
    range: RangeInclusive<u64>,
    others: &[RangeInclusive<u64>],
) -> Vec<RangeInclusive<u64>> {
    let mut parts = vec![range];
    for other in others {
        let around = |part: RangeInclusive<u64>| {
            let (first, last) = part.into_inner();
            let before = first..=last.min(other.start().saturating_sub(1));
            let after = first.max(other.end().saturating_add(1))..=last;
            [before, after]
        };
        parts = parts.into_iter().flat_map(around).filter(|part| !part.is_empty()).collect();
    }
    parts.retain(|part| !part.is_empty());
    parts
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use kv_proto::audit::AuditCursor;

    use super::*;
    use crate::clock::Clock;

    #[derive(Debug)]
    struct StoppedClock;

    impl Clock for StoppedClock {
        fn now(&self) -> Time {
            Time::ZERO
        }

        fn unix_millis(&self) -> u64 {
            0
        }
    }

    /// The logs of nodes 0 and 1, in pages of two lines. Node 0 copies.
    struct Logs {
        lines: [Vec<String>; 2],
        pages_until_failure: usize,
        budget: (Duration, u64),
    }

    impl CopyHost for Logs {
        fn page(&mut self, member: u64, query: &AuditQuery) -> Result<AuditPage, String> {
            if member == 1 {
                self.pages_until_failure = self.pages_until_failure.checked_sub(1).ok_or("gone")?;
            }
            let lines = &self.lines[usize::from(member == 1)];
            let end = query.after.map_or(lines.len(), |it| it.1.try_into().unwrap());
            let start = end.saturating_sub(2);

            let mut page = AuditPage::default();
            page.lines = lines[start..end].iter().rev().cloned().collect();
            page.recorded_index = 20;
            page.next = (start > 0).then_some(AuditCursor(0, start as u64));
            Ok(page)
        }

        fn merge(&mut self, patch: Patch) -> Result<(), String> {
            if let Some(parts) = patch.apply(self.lines[0].join("\n").as_bytes(), 100) {
                let text = String::from_utf8(parts.concat()).unwrap();
                self.lines[0] = text.lines().map(Into::into).collect();
            }
            Ok(())
        }

        fn is_reachable(&mut self, _: u64) -> bool {
            true
        }

        fn is_silent(&self, _: u64) -> bool {
            false
        }
    }

    impl Logs {
        fn new(own: &str, other: &str) -> Self {
            let lines = [lines(own, 0), lines(other, 1)];
            Self {
                lines,
                pages_until_failure: usize::MAX,
                budget: (Duration::from_secs(1), u64::MAX),
            }
        }

        fn copy(&mut self, index: u64, bookmark: &mut Option<Bookmark>) -> Result<bool, String> {
            let mut gaps = find_gaps(self, 0)?;
            let (time, bytes) = self.budget;
            let mut budget =
                Budget { clock: Arc::new(StoppedClock), deadline: Time::ZERO + time, bytes };
            Pass::new(0, index, &mut gaps).run(self, 1, bookmark, &mut budget)
        }
    }

    /// Returns the log of `node` for words such as `put:3`, `gap:4:6`, and `login:3:1` on node 1.
    fn lines(words: &str, node: u64) -> Vec<String> {
        let record = |word: &str| {
            let (action, numbers) = word.split_once(':').unwrap();
            let numbers: Vec<u64> = numbers.split(':').map(|it| it.parse().unwrap()).collect();
            if action == AuditRecord::GAP {
                return line::gap("".into(), node, numbers[0]..=numbers[1]);
            }
            let dropped = (action == "dropped").then_some(100);
            let action = dropped.map_or(action, |_| AuditRecord::GAP).to_owned().into();
            let node = numbers.get(1).copied();
            AuditRecord { index: numbers[0], node, action, dropped, ..AuditRecord::default() }
        };
        words.split(' ').map(|word| serde_json::to_string(&record(word)).unwrap()).collect()
    }

    #[test]
    fn a_copy_fills_what_the_member_has_and_a_second_one_adds_nothing() {
        let other = "user-add:3 put:4 put:4 login:4:7 gap:5:6 put:7 put:9 denied:9:1 denied:9:1";
        let mut logs = Logs::new("gap:1:8 put:9 login:9:0", other);

        let merged = "user-add:3 put:4 put:4 login:4:7 gap:5:6 put:7 put:9 login:9:0 denied:9:1 \
                      denied:9:1";
        for _ in 0..2 {
            assert_eq!(logs.copy(9, &mut None), Ok(true));
            assert_eq!(logs.lines[0], lines(merged, 0));
        }
    }

    #[test]
    fn an_interrupted_copy_keeps_whole_entries_and_marks_the_rest() {
        let other = "user-add:3 put:4 delete:4 put:6";
        let mut logs = Logs::new("gap:1:8", other);
        logs.pages_until_failure = 1;
        assert!(logs.copy(8, &mut None).is_err());
        assert_eq!(logs.lines[0], lines("gap:1:4 put:6", 0));

        logs.pages_until_failure = usize::MAX;
        assert_eq!(logs.copy(8, &mut None), Ok(true));
        assert_eq!(logs.lines[0], lines(other, 0));
    }

    #[test]
    fn deleted_files_fill_no_gap() {
        for first in ["put:5", "join-token:5", "member-add:5"] {
            let mut logs = Logs::new("gap:1:8", &format!("{first} put:6"));
            assert_eq!(logs.copy(8, &mut None), Ok(true));
            assert_eq!(logs.lines[0], lines("gap:1:5 put:6", 0));
        }
    }

    #[test]
    fn a_change_is_not_copied_as_a_local_event() {
        let mut logs = Logs::new("user-add:1", "user-add:1 delete:1:7 login:1:7");
        assert_eq!(logs.copy(1, &mut None), Ok(true));
        assert_eq!(logs.lines[0], lines("user-add:1 login:1:7", 0));
    }

    #[test]
    fn a_copy_stops_at_its_deadline_and_at_its_size() {
        let other = "login:1:1 login:2:1 login:3:1 login:4:1";
        let line_bytes = lines(other, 1)[0].len() as u64;
        for budget in [(Duration::ZERO, u64::MAX), (Duration::from_secs(1), 2 * line_bytes + 1)] {
            let mut logs = Logs { budget, ..Logs::new("user-add:1", other) };
            assert!(logs.copy(4, &mut None).is_err());
            assert_eq!(logs.lines[0], lines("user-add:1 login:3:1 login:4:1", 0));
        }
    }

    #[test]
    fn a_count_of_dropped_records_is_copied_once_and_only_to_a_node_without_its_own() {
        let mut new = Logs::new("gap:1:8", "user-add:1 dropped:5:1 put:6");
        assert_eq!(new.copy(8, &mut None), Ok(true));
        new.lines[1] = lines("user-add:1 dropped:4:2 put:5 put:6", 1);
        assert_eq!(new.copy(8, &mut None), Ok(true));
        assert_eq!(new.lines[0], lines("user-add:1 dropped:5:1 put:6", 0));

        // What the member has dropped fills no gap either.
        let own = "user-add:1 dropped:2:0 gap:4:5 put:6";
        let mut staying = Logs::new(own, "user-add:1 dropped:5:1 put:6");
        assert_eq!(staying.copy(8, &mut None), Ok(true));
        assert_eq!(staying.lines[0], lines(own, 0));
    }

    #[test]
    fn an_event_ahead_of_this_node_is_copied_later_without_a_reading_of_the_whole_log() {
        let other = "user-add:1 put:2 put:3 login:3:1 login:5:1";
        let mut logs = Logs::new("user-add:1 put:2 put:3", other);
        let mut bookmark = None;
        assert_eq!(logs.copy(3, &mut bookmark), Ok(false));
        assert_eq!(logs.lines[0], lines(other, 0)[..4]);

        logs.pages_until_failure = 1;
        assert_eq!(logs.copy(5, &mut bookmark), Ok(true));
        assert_eq!(logs.lines[0], lines(other, 0));
    }
}
