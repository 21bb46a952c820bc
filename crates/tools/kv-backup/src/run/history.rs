//! [`History`]: decides whether a cluster continues what an archive has.
//!
//! Only a digest is a proof. A cluster that runs from copies of its disks has the same timeline,
//! and often the same term.
//!
//! The node may have forgotten the digest at the end of the series, and have had an election since.
//! The archiver then continues, but marks the segment, and reports no restorable moment until it
//! has a new full backup.

use kv_client::kv_proto::log_feed::{LogCall, LogReply};
use log::warn;

use super::cluster::Cluster;
use crate::archive::format::{LogEnd, SegmentHeader};
use crate::failure::Failure;

/// Whether the history of a node includes the end of an archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum History {
    Same,
    Different,
    /// The node has forgotten its digest there, as it does at a restart.
    Unknown,
}

impl History {
    /// Compares the `end` of an archive with a node's `reply` to a request for the later entries.
    pub(super) fn of(
        end: LogEnd,
        archived_revision: u64,
        reply: &LogReply,
        node_revision: u64,
    ) -> Self {
        let is_node_behind = reply.applied.index < end.index
            || reply.applied_term < end.term
            || node_revision < archived_revision;
        if is_node_behind {
            return Self::Different;
        }

        match end.check.zip(reply.digest_before.map(check_of)) {
            Some((archived, reported)) if archived == reported => Self::Same,
            Some(_) => Self::Different,
            None => Self::Unknown,
        }
    }
}

/// Asks the members whether their history includes the archive up to `tip`, until one knows.
pub(super) fn compare(cluster: &Cluster, tip: &SegmentHeader) -> Result<History, Failure> {
    let mut call = LogCall::default();
    call.after = Some(tip.end.index);

    let mut has_response = false;
    let known = cluster.first(|address| {
        let (header, reply) = cluster.read(address, &mut cluster.connect(address)?, call)?;
        has_response = true;

        match History::of(tip.end, tip.newest.revision, &reply, header.revision.get()) {
            History::Unknown => Err(Failure::unavailable("it has forgotten that digest")),
            known => Ok(known),
        }
    });

    if known.is_err() && has_response {
        return Ok(History::Unknown);
    }
    known
}

pub(super) fn warn_of_doubt() {
    warn!(
        "the members cannot prove that they have the archived history, so a full backup follows; \
         this is harmless unless the cluster was started from old or copied data directories"
    );
}

/// Returns the value of [`LogEnd::check`] for a digest.
pub(super) fn check_of(digest: u64) -> u32 {
    crc32c::crc32c(&digest.to_le_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_history_is_continued_by_its_digest_and_doubted_without_one() {
        let end = LogEnd { index: 10, term: 2, check: Some(check_of(77)) };
        let verdict = |index, term, digest_before| {
            let mut reply = LogReply::default();
            reply.applied.index = index;
            reply.applied_term = term;
            reply.digest_before = digest_before;
            History::of(end, 5, &reply, 5)
        };

        assert_eq!(verdict(20, 3, Some(77)), History::Same);
        assert_eq!(verdict(20, 2, None), History::Unknown);
        assert_eq!(verdict(20, 3, None), History::Unknown);
        for (index, term, digest) in [(20, 2, Some(78)), (9, 3, None), (20, 1, None)] {
            assert_eq!(verdict(index, term, digest), History::Different);
        }
    }
}
