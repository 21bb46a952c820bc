//! [`SlowWrites`]: finds out where a write spends its time if it takes long.
//!
//! To follow every write would slow all of them down. So the leader begins to follow the oldest
//! entry that is not committed only when a write has already waited for a while. Of the stages that
//! lie behind it by then, only that bound is known: they are not the slow ones.

use std::fmt;
use std::time::Duration;

use raft_core::{Index, RoleKind, Status, Time};

use super::trace::{StageEvent, WriteStage, note_stages};

/// The shortest time between two reports.
const PAUSE: Duration = Duration::from_secs(10);

/// A write is followed after this part of the time that makes it slow.
const FOLLOWED_AFTER_PART: u32 = 4;

/// A slow write. It displays as a log message.
#[derive(Clone, Debug)]
pub struct SlowWrite {
    index: Index,
    begun: Time,
    /// How long it had waited when the leader began to follow it.
    followed_after: Duration,
    stages: Vec<WriteStage>,
}

/// Follows one write at a time.
#[derive(Debug)]
pub(super) struct SlowWrites {
    /// A write that takes this long is slow.
    limit: Duration,
    followed: Option<SlowWrite>,
    quiet_until: Time,
}

impl SlowWrites {
    pub(super) fn new(limit: Duration) -> Self {
        Self { limit, followed: None, quiet_until: Time::ZERO }
    }

    pub(super) fn is_following(&self) -> bool {
        self.followed.is_some()
    }

    /// Begins to follow the oldest write, which has waited since `begun`, if it may become slow.
    pub(super) fn consider(&mut self, now: Time, begun: Time, status: impl FnOnce() -> Status) {
        let waited = now.since(begun);
        if waited < self.limit / FOLLOWED_AFTER_PART
            || now < self.quiet_until
            || self.is_following()
        {
            return;
        }

        let status = status();
        let index = status.commit.next();
        let mut stages = Vec::new();
        note_stages(&mut stages, index, waited, &status);
        self.followed = Some(SlowWrite { index, begun, followed_after: waited, stages });
    }

    /// Notes the new stages of the write. Returns it if it is over and was slow.
    #[cold]
    pub(super) fn observe(&mut self, now: Time, status: &Status) -> Option<SlowWrite> {
        let write = self.followed.as_mut()?;
        let waited = now.since(write.begun);

        // On a follower, the index may belong to an entry of another leader.
        if status.role == RoleKind::Leader {
            note_stages(&mut write.stages, write.index, waited, status);
            if !write.is_applied() {
                return None;
            }
        }

        let write = self.followed.take().filter(|_| waited >= self.limit)?;
        self.quiet_until = now + PAUSE;
        Some(write)
    }
}

impl SlowWrite {
    fn is_applied(&self) -> bool {
        self.stages.iter().any(|stage| stage.event == StageEvent::Applied)
    }
}

impl fmt::Display for SlowWrite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "has a slow write at index {}: proposed", self.index)?;
        for WriteStage { event, after } in &self.stages {
            match event {
                StageEvent::Durable(node) => write!(f, ", on the disk of {node}")?,
                StageEvent::Committed => f.write_str(", committed")?,
                StageEvent::Applied => f.write_str(", applied")?,
            }
            let bound = if *after <= self.followed_after { "within" } else { "after" };
            write!(f, " {bound} {} ms", after.as_millis())?;
        }
        if self.is_applied() { Ok(()) } else { f.write_str(", and then leadership was lost") }
    }
}
