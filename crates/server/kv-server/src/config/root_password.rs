//! [`RootPasswordVariable`]: a variable whose user wrongly expects authentication.
//!
//! The start script of Bitnami's image enables authentication if the variable is set. etcd itself
//! ignores the variable, and so does a node.

use std::ffi::OsString;

const NAMES: [&str; 2] = ["ETCD_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD_FILE"];

const REMEDY: &str = "remove the variable, and enable authentication with 'kv-cli user add root' \
    and 'kv-cli auth enable'";

/// The name of such a variable in the node's environment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RootPasswordVariable(&'static str);

impl RootPasswordVariable {
    pub(super) fn find(variables: &[(OsString, OsString)]) -> Option<Self> {
        let is_set =
            |name: &&str| variables.iter().any(|(it, value)| it == name && !value.is_empty());
        NAMES.into_iter().find(is_set).map(Self)
    }

    /// Returns why the node does not bootstrap a cluster.
    pub(crate) fn rejection(self) -> String {
        format!(
            "{} sets no password, so the new cluster would be open to everyone: {REMEDY} once the \
             cluster runs",
            self.0
        )
    }

    /// Returns the warning of a member whose cluster has no authentication.
    pub(crate) fn warning(self) -> String {
        format!("{} sets no password, and the cluster is open to everyone: {REMEDY}", self.0)
    }
}
