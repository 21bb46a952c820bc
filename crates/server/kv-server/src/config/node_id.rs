//! [`NodeIdFlag`]: the value of `--node-id`.

use std::str::FromStr;

/// The id of a node, as a number or taken from a host name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeIdFlag {
    pub id: u64,
    /// The ID comes from a host name. Only then does it count with `--join`, which has always
    /// ignored numbers.
    pub is_of_host: bool,
}

impl NodeIdFlag {
    /// Returns true if this host would take the id `other` after its removal.
    pub(crate) fn is_of_same_host(self, other: u64) -> bool {
        let distance = other.checked_sub(self.id);
        distance.is_some_and(|it| it.is_multiple_of(raft_lifecycle::HOST_GENERATION.into()))
    }
}

impl From<u64> for NodeIdFlag {
    fn from(id: u64) -> Self {
        Self { id, is_of_host: false }
    }
}

impl FromStr for NodeIdFlag {
    type Err = String;

    /// Parses a number, a host name such as `kv-0.kv.svc`, or the word `hostname`.
    fn from_str(text: &str) -> Result<Self, String> {
        if text == "hostname" {
            let name = platform::host_name();
            return of_host(&name).ok_or_else(|| {
                format!("the host name {name:?} does not end in a number, as kv-0 does")
            });
        }

        if let Some(flag) = of_host(text) {
            return Ok(flag);
        }

        let id = units::whole(1..=u64::MAX)(text);
        id.map(Self::from).map_err(|why| format!("{why}, or a host name such as kv-0"))
    }
}

/// Kubernetes numbers the pods of a StatefulSet from 0, and ids begin at 1.
fn of_host(name: &str) -> Option<NodeIdFlag> {
    let (stem, ordinal) = name.split('.').next()?.rsplit_once('-')?;
    let is_name = stem.contains(|c: char| c.is_ascii_alphabetic())
        && ordinal.bytes().all(|byte| byte.is_ascii_digit());
    let id = ordinal.parse::<u64>().ok().filter(|_| is_name)?.checked_add(1)?;
    Some(NodeIdFlag { id, is_of_host: true })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_id_is_a_number_or_follows_the_ordinal_of_a_host_name() {
        let parse = |text: &str| text.parse::<NodeIdFlag>().map(|it| (it.id, it.is_of_host)).ok();
        assert_eq!(parse("7"), Some((7, false)));
        assert_eq!(parse("kv-0"), Some((1, true)));
        assert_eq!(parse("my-kv-12.kv.ns-3.svc"), Some((13, true)));
        for wrong in ["0", "-1", "1-2", "kv", "kv-", "kv-+1", "kv.ns-3", ""] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
