//! The properties of a node that peers learn in the handshake.

use std::hash::{BuildHasher, RandomState};

use serde::{Deserialize, Serialize};

use crate::compression;

/// The properties of a node that its peers learn, besides its id, cluster and data directory.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Introduction {
    /// The features that the node supports, as a number whose meaning the application defines.
    pub feature_level: u32,
    /// The history that the node follows, if known. Clusters restored from the same backup have the
    /// same members and cluster id; only their timelines differ.
    pub timeline: Option<u64>,
}

impl Introduction {
    /// Creates the introduction of a node that does not know its timeline yet.
    pub const fn new(feature_level: u32) -> Self {
        Self { feature_level, timeline: None }
    }

    /// Returns the same introduction with this timeline.
    #[must_use]
    pub const fn with_timeline(self, id: u64) -> Self {
        Self { timeline: Some(id), ..self }
    }
}

/// An introduction on the wire. Later releases may append fields, so a reader ignores the bytes
/// after the fields that it knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Profile {
    pub(crate) feature_level: u32,
    pub(crate) timeline: Option<u64>,
    /// A random number for this run of the process.
    pub(crate) run: u64,
    /// How many kinds of packets the node reads. Their numbers are below this.
    packet_kinds: u32,
}

impl Profile {
    /// Creates the profile of a starting network.
    pub(crate) fn of_new_run(introduction: Introduction) -> Self {
        let Introduction { feature_level, timeline } = introduction;
        // The keys of the hasher are random: the standard library has no other source.
        let run = RandomState::new().hash_one(feature_level);
        Self { feature_level, timeline, run, packet_kinds: compression::KIND + 1 }
    }

    /// Returns whether the node reads compressed packets.
    pub(crate) fn reads_compressed(&self) -> bool {
        self.packet_kinds > compression::KIND
    }

    pub(crate) fn introduction(&self) -> Introduction {
        Introduction { feature_level: self.feature_level, timeline: self.timeline }
    }
}
