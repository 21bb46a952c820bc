//! Remembers the changes of a source that no cluster can store.
//!
//! A mirror skips such a change once the key is gone. But the application that has made it will
//! make it again after the switch, so the nodes keep its size in their [`Notes`].

use kv_client::Client;
use kv_client::kv_proto::Limits;
use kv_client::kv_proto::standby::Notes;

use crate::error::Result;
use crate::source::Pair;
use crate::writer::{self, Writer};
use crate::{nodes, survey};

/// Returns a sentence for each kind of oversized change that a mirror has reported to the standby.
/// Nodes that are down do not contribute.
pub fn seen(standby: &mut Client) -> Result<Vec<String>> {
    let notes = nodes::merged_notes(&nodes::ask(standby, Notes::default())?);
    let limits = Limits::highest();
    let sizes = [
        ("key", notes.oversized_key_bytes, limits.max_key_bytes),
        ("value", notes.oversized_value_bytes, limits.max_value_bytes),
    ];

    let oversized = sizes.into_iter().filter(|(_, bytes, limit)| bytes > limit);
    let sentences = oversized.map(|(part, bytes, limit)| {
        format!(
            "an application has written a {part} of {bytes} bytes, and no setting of the standby \
             allows more than {limit}: change the application; the mirror's log names the key. \
             To clear this afterwards, stop the mirror, restart every node, and start the mirror"
        )
    });
    Ok(sentences.collect())
}

/// What one follower has seen.
#[derive(Clone, Debug, Default)]
pub(crate) struct Misfits {
    pub(crate) notes: Notes,
    /// The notes that were last sent to the nodes, and the standby's term at that time.
    sent: (Notes, u64),
    /// Describes the last misfit, until the mirror logs it.
    pub(crate) unlogged: Option<String>,
}

impl Misfits {
    /// Returns whether a cluster can store the change, and remembers it otherwise.
    pub(crate) fn check(&mut self, change: &Pair) -> bool {
        let Some(why) = survey::misfit(change) else { return true };
        let key = survey::key_text(&change.key);
        self.unlogged = Some(format!("revision {} has {key}: {why}", change.modified));

        let limits = Limits::highest();
        let above = |bytes: &[u8], limit| {
            let bytes = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
            if bytes > limit { bytes } else { 0 }
        };
        let mut notes = Notes::default();
        notes.oversized_key_bytes = above(&change.key, limits.max_key_bytes);
        notes.oversized_value_bytes = above(&change.value, limits.max_value_bytes);
        self.notes.merge(notes);
        false
    }

    /// Tells the nodes of a new misfit, before the standby passes it and can look ready.
    ///
    /// A node forgets its notes in a restart, but one node with them is enough. The leader cannot
    /// restart without a new term, so they are sent again in each term.
    pub(crate) fn send(&mut self, standby: &Writer) -> Result<()> {
        let current = (self.notes, standby.term());
        if self.notes != Notes::default() && current != self.sent {
            nodes::ask(&mut writer::duplicate(standby.client())?, self.notes)?;
            self.sent = current;
        }
        Ok(())
    }
}
