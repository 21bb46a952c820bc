//! [`Application`]: a pod of `xtask/etcd/application`, which notices a lost write, event or lock.

use xtask::failure::Failure;

use super::node::Node;
use crate::machines::shell::Shell;

/// The pod is never restarted, so a check covers its whole life.
#[derive(Clone, Copy, Debug)]
pub(super) struct Application {
    pub(super) namespace: &'static str,
    pub(super) pod: &'static str,
}

impl Application {
    /// Waits until the application has made its first writes.
    pub(super) fn wait_for_start(self, node: &Node) -> Result<(), Failure> {
        // Any response ends the wait, so that a loss is reported immediately.
        node.wait_until(&self.request())?;
        self.check(node).map(drop)
    }

    /// Fails if the application has lost anything, or cannot write. Returns its longest pause and
    /// its failed calls since the last check.
    pub(super) fn check(self, node: &Node) -> Result<String, Failure> {
        node.run(&format!("{} --fail-with-body", self.request()))
    }

    fn request(self) -> String {
        let Self { namespace, pod } = self;
        format!(
            "address=$(kubectl -n {namespace} get pod/{pod} -o jsonpath={{.status.podIP}}) && \
             curl --silent --show-error http://$address:8080/check"
        )
    }
}
