//! The mixture of requests that the simulated clients send.

use kv_proto::{Compact, Consistency, LeaseChange, LeaseId, Revision};

use super::plan::Workload;
use super::read::{Read, Selection};
use super::request::{Change, ClientRequest, LEASES};
use crate::rng::Rng;

impl Workload {
    /// Draws a request to a cluster whose revision is `current`.
    pub(super) fn request(&self, rng: &mut Rng, current: Revision) -> ClientRequest {
        let key = self.key(rng);
        let seen = revision_near(rng, current);
        if rng.chance(self.read_per_mille) {
            return read(rng, key, seen);
        }

        let lease = LeaseId::new(1 + rng.below(LEASES));
        ClientRequest::Write(match rng.below(100) {
            // Beyond the `until` of every write so far, or beyond the ten minutes after that.
            0 if self.skips_time => {
                return ClientRequest::SkipTime { millis: rng.pick(&[130_000, 730_000]) };
            }
            1 => return ClientRequest::Compact(Compact::Keep(rng.below(100))),
            2..4 => return ClientRequest::Compact(Compact::Revision(seen)),
            4..12 => return ClientRequest::Renew(lease),
            12..17 => Change::Grant(lease),
            17 => Change::Revoke(lease),
            18..26 => Change::Delete { key: Some(key) },
            26..28 => Change::Delete { key: None },
            28..36 => Change::CompareAndSwap { key, seen },
            36..39 => Change::GuardedDelete { seen },
            39..45 => Change::Nested { key, seen },
            other => {
                let lease = match other {
                    45..55 => LeaseChange::Attach(lease),
                    55..60 => LeaseChange::Keep,
                    _ => LeaseChange::Detach,
                };
                let longest = self.value_bytes;
                let length = if rng.chance(150) { longest } else { rng.below(longest / 8 + 1) };
                Change::Put { key, value_bytes: usize::try_from(length).unwrap_or(0), lease }
            }
        })
    }

    pub(super) fn key(&self, rng: &mut Rng) -> u8 {
        u8::try_from(rng.below(u64::from(self.keys))).unwrap_or(0)
    }
}

fn read(rng: &mut Rng, key: u8, seen: Revision) -> ClientRequest {
    let consistency = match rng.below(5) {
        0 => Consistency::Stale,
        1 => Consistency::Lease,
        _ => Consistency::Linearizable,
    };

    match rng.below(20) {
        0 => ClientRequest::Status,
        1 => ClientRequest::Digests,
        2 => ClientRequest::Leases,
        3..5 => ClientRequest::GuardedRead { key, seen },
        _ => {
            let all = Selection::All;
            let page = Selection::Page(0);
            let one = Selection::Key(key);
            let selection = rng.pick(&[all, all, Selection::Sorted, page, page, one, one, one]);
            ClientRequest::Read(Read {
                selection,
                revision: rng.chance(300).then_some(seen),
                consistency,
            })
        }
    }
}

/// Draws a revision that is mostly recent, and sometimes compacted or still to come.
pub(super) fn revision_near(rng: &mut Rng, current: Revision) -> Revision {
    let revision = current.get().saturating_add_signed(rng.pick(&[3, 0, 0, 0, -1, -2, -8, -40]));
    Revision::new(revision).max(Revision::FRESH)
}
