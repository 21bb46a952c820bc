//! The steps and checks that the runs share, on the test kit's [`Cluster`].

use std::fs;
use std::panic::{self, AssertUnwindSafe};
use std::path::Path;

use kv_testkit::{Cluster, wait_for, wait_until};
use xtask::failure::{Context, Failure};

/// Runs a scenario on a cluster that has not started. A failure keeps the nodes' data and logs.
pub(super) fn run_scenario(
    cluster: Cluster,
    scenario: impl FnOnce(&mut Cluster) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let directory = tempfile::Builder::new().prefix("kv-torture-").tempdir();
    let directory = directory.context(|| "cannot create a temporary directory".into())?.keep();

    // The kit fails by panicking, and prints the logs of a cluster that is dropped by a panic.
    let outcome = panic::catch_unwind(AssertUnwindSafe(|| {
        let mut cluster = cluster.in_directory(&directory);
        if let Err(failure) = scenario(&mut cluster).and_then(|()| check_running(&mut cluster)) {
            panic!("{failure}");
        }
    }));

    let path = directory.display();
    if let Err(panic) = outcome {
        let reason = panic.downcast_ref::<String>().map_or("see above", String::as_str);
        return Err(Failure::new(format!("{reason}\nthe nodes' data and logs are kept in {path}")));
    }
    fs::remove_dir_all(&directory).context(|| format!("cannot remove {path}"))
}

/// Fails if a node has exited by itself. A later kill or restart would hide that.
pub(super) fn check_running(cluster: &mut Cluster) -> Result<(), Failure> {
    for node in cluster.numbers() {
        if cluster.is_started(node)
            && let Some(status) = cluster.exit_status(node)
        {
            return Err(Failure::new(format!("node {node} has exited by itself: {status}")));
        }
    }
    Ok(())
}

/// Shuts a node down if it runs, starts it with this `kv-server`, and waits until it has caught up.
pub(super) fn replace(cluster: &mut Cluster, node: usize, server: &Path) {
    if cluster.is_started(node) {
        cluster.stop(node);
    }

    cluster.set_program(node, server);
    cluster.restart(node);
    wait_until_caught_up(cluster, node);
}

/// Waits until a node has applied everything that was committed on any node before this call.
pub(super) fn wait_until_caught_up(cluster: &Cluster, node: usize) {
    let committed = wait_for("a node that responds", || {
        cluster.numbers().filter_map(|node| cluster.status(node)).map(|it| it.commit_index).max()
    });
    wait_until(&format!("node {node} to apply entry {committed}"), || {
        cluster.status(node).is_some_and(|status| status.applied_index >= committed)
    });
}

pub(super) fn transfer_leadership(cluster: &Cluster, node: usize) -> Result<(), Failure> {
    if cluster.leader() != node {
        let transfer = cluster.client().transfer_leadership(Some(node as u64));
        transfer.context(|| format!("cannot make n{node} the leader"))?;
    }

    wait_until("the new leader", || cluster.leader() == node);
    Ok(())
}

/// Waits until all nodes have applied the same entries, and compares their states. Unlike
/// [`Cluster::wait_until_equal`], this does not wait for a difference to go away.
pub(super) fn compare_states(cluster: &Cluster) -> Result<(), Failure> {
    let digests = wait_for("all nodes to apply the same entries", || {
        let states = cluster.numbers().map(|node| cluster.applied(node));
        let (indexes, digests): (Vec<_>, Vec<_>) = states.collect::<Option<_>>()?;
        are_equal(&indexes).then_some(digests)
    });
    compare_digests(&digests)
}

fn compare_digests(digests: &[u64]) -> Result<(), Failure> {
    if are_equal(digests) {
        return Ok(());
    }

    let shown = (1..).zip(digests).map(|(node, digest)| format!("n{node} {digest:016x}"));
    let shown = shown.collect::<Vec<_>>().join(", ");
    Err(Failure::new(format!("nodes applied the same entries and differ: {shown}")))
}

fn are_equal(numbers: &[u64]) -> bool {
    numbers.windows(2).all(|pair| pair[0] == pair[1])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_that_differ_are_shown() {
        assert_eq!(compare_digests(&[7, 7, 7]), Ok(()));
        let failure = compare_digests(&[7, 7, 8]).expect_err("one differs");
        assert!(failure.to_string().ends_with("n3 0000000000000008"), "{failure}");
    }

    #[test]
    fn a_node_that_exits_by_itself_fails_the_run_and_its_log_is_kept() {
        // `ls` rejects the flags of a server.
        let outcome = run_scenario(Cluster::unstarted(1).with_program("ls"), |cluster| {
            cluster.spawn(1);
            wait_for("the exit", || cluster.exit_status(1));
            Ok(())
        });

        let failure = outcome.expect_err("the node has exited").to_string();
        assert!(failure.starts_with("node 1 has exited by itself: exit status"), "{failure}");
        let (_, kept) = failure.split_once("kept in ").expect("a directory");
        assert!(Path::new(kept).join("n1.log").exists());
        fs::remove_dir_all(kept).expect("it can be removed");
    }
}
