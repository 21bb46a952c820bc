//! The state of a prefix that has a quota, in one word.

use kv_proto::quota::{Fullness, PrefixUsage};

/// Returns the state that `kv-cli quota list` and the console show.
pub fn prefix_state(usage: &PrefixUsage) -> &'static str {
    match usage.state.fullness {
        Fullness::Open if usage.state.has_max_keys => "full",
        Fullness::Open if usage.state.has_max_children => "too-many-children",
        Fullness::Open => "open",
        Fullness::Full => "full",
        Fullness::Overfull => "overfull",
        Fullness::Sealed => "sealed",
    }
}
