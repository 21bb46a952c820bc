//! The message of a suspended node: the facts, and then the operator's choices.
//!
//! No node can tell which of two histories its users need. The side with the majority may be the
//! one that was started on empty or outdated volumes. So no message recommends a side.

use std::io;
use std::path::Path;

use raft_driver::lifecycle::Superseded;
use raft_lifecycle::Reason;
use raft_storage::FileDisk;

use super::successor::Successor;

/// Explains a suspension by a recovery.
pub(super) fn explain_recovery(successor: &Successor, dir: &Path) -> String {
    let facts = format!("{}. {successor}", Reason::SupersededByRecovery);
    with_choices(&facts, &resolve(dir, "separate"), dir)
}

/// Explains a suspension by another cluster's claim, or by a contradicting leader. Reads the log.
pub(super) fn explain_conflict(dir: &Path) -> io::Result<String> {
    let (evidence, keep) = match Superseded::find(dir)?.and_then(|mark| mark.contact) {
        Some(address) => (
            format!(
                "The node at {address} belongs to a separately bootstrapped cluster, which knows \
                 this member with another data directory"
            ),
            resolve(dir, "separate"),
        ),
        // After `--separate`, that leader's next snapshot would replace the data.
        None => (
            "A leader has contradicted entries that this node has committed".to_owned(),
            "stop all nodes and run 'kv-server recover' here".to_owned(),
        ),
    };

    let disk = FileDisk::existing(dir).map_err(io::Error::other)?;
    let own_log = match raft_storage::verify(&disk) {
        Ok(log) => format!("This node's log ends at {} (term/index)", log.recovered.last),
        Err(error) => format!("This node's log cannot be read: {error}"),
    };

    let facts = format!("{}. {evidence}. {own_log}", Reason::Suspended);
    Ok(with_choices(&facts, &keep, dir))
}

fn with_choices(facts: &str, keep: &str, dir: &Path) -> String {
    format!(
        "this node is suspended: {facts}. Nothing was discarded. First back up both sides and \
         compare them: see docs/repair/runbooks.md#a-node-is-suspended. To keep this node's data \
         in service, {keep}. To use the other side's data instead, {}, which moves this node's \
         data to a subdirectory",
        resolve(dir, "rejoin")
    )
}

fn resolve(dir: &Path, flag: &str) -> String {
    format!("run 'kv-server resolve {} --{flag}'", flags::shell_path(dir))
}
