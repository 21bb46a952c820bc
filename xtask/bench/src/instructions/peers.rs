//! Compares the instructions of raft-core with those of raft-rs.

use std::path::Path;

use xtask::failure::Failure;

use super::callgrind::Callgrind;
use crate::core;

/// A measurement with three nodes and commands of 16 bytes.
#[derive(Clone, Copy, Debug)]
struct Case {
    /// Number of commands that are proposed together.
    depth: u32,
    /// Number of batches for warming up. The same number again is counted, when all queues have
    /// reached their size.
    batches: u32,
}

const CASES: [Case; 3] = [
    Case { depth: 1, batches: 10_000 },
    Case { depth: 16, batches: 2_000 },
    Case { depth: 256, batches: 200 },
];

/// Counts every case and prints the table.
pub(super) fn run(callgrind: &Callgrind) -> Result<(), Failure> {
    let program = core::build()?.join("work");

    println!("Instructions a command, three nodes, 16 bytes\n");
    println!("{:>8} {:>12} {:>12}", "depth", "raft-core", "raft-rs");
    for case in CASES {
        let ours = count(callgrind, &program, "raft-core", case)?;
        let peer = count(callgrind, &program, "raft-rs", case)?;
        println!("{:>8} {ours:>12} {peer:>12}", case.depth);
    }
    Ok(())
}

/// Returns the instructions per command after the queues and caches have warmed up.
fn count(
    callgrind: &Callgrind,
    program: &Path,
    library: &str,
    Case { depth, batches }: Case,
) -> Result<u64, Failure> {
    let collected = |batches: u32| {
        callgrind.count(program, &[library, &depth.to_string(), &batches.to_string()], None)
    };

    let warm_up = collected(batches)?;
    let total = collected(2 * batches)?;
    Ok(total.saturating_sub(warm_up) / u64::from(batches * depth))
}
