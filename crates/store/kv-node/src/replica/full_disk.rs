//! The commands that a cluster with full disks still accepts: those that lead out of that state.

use kv_proto::standby::Step;
use kv_proto::{ClusterCommand, Command, LeaseCommand, LogCommand, Write};
use raft_driver::CommandClass;

/// Returns how a log command is treated on a full disk.
pub(super) fn classify(command: &[u8]) -> CommandClass {
    match LogCommand::decode(command) {
        Ok(LogCommand::Write(write) | LogCommand::Identified(_, write)) => match write {
            Write::Command(Command::Compact(_)) => CommandClass::Maintenance,
            // Renewals add no data, but they never end, and would use up the space for deletions.
            // They need no entry once the leases are frozen.
            Write::Lease(LeaseCommand::Renew { .. }) => CommandClass::Ordinary,
            _ if write.may_grow() => CommandClass::Ordinary,
            _ => CommandClass::Deletion,
        },
        // A client must be able to learn the outcome of its deletion. A tick was proposed before
        // the disks were full, and deletions wait behind it.
        Ok(LogCommand::Outcome(_) | LogCommand::Cluster(ClusterCommand::Tick { .. })) => {
            CommandClass::Deletion
        }
        // A mirror never stops writing. But a switch must be able to finish or to thaw its source.
        Ok(LogCommand::Cluster(ClusterCommand::Standby(command))) => match command.step {
            Step::Cancel | Step::Open | Step::Promote { .. } => CommandClass::Maintenance,
            _ => CommandClass::Ordinary,
        },
        // An operator may have to change a setting, lock a client out, or add a larger member.
        Ok(LogCommand::Cluster(_)) => CommandClass::Maintenance,
        _ => CommandClass::Ordinary,
    }
}
