//! The versions of one key.

use super::links::Chain;
use super::version::{LiveVersion, Version};

/// The retained versions of one key: the latest one, and the [links](super::links) to the older
/// ones. A history without a version belongs to no key.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    pub(crate) latest: Option<Version>,
    pub(crate) chain: Chain,
}

impl History {
    /// Returns the latest version if the key exists now.
    pub(crate) fn live(&self) -> Option<(&Version, &LiveVersion)> {
        self.latest.as_ref().and_then(Version::live)
    }
}
