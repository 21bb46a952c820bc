//! The workloads of `cargo xtask bench`, which its flags call shapes.

#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    pub(super) name: &'static str,
    pub(super) description: &'static str,
    pub(super) workload: Workload,
    pub(super) nodes: u16,
    pub(super) transport: Transport,
    pub(super) target: Target,
    pub(super) connections: u32,
    /// Number of pending requests on each connection.
    pub(super) in_flight: u32,
    pub(super) value_size: usize,
    pub(super) keys: u64,
    /// Number of requests, instead of a duration.
    pub(super) total: Option<u64>,
    /// Number of additional connections without requests.
    pub(super) idle: u32,
    /// Number of watchers of all keys, which also get the previous values.
    pub(super) watchers: u32,
    /// A second measurement on the same nodes. The first one then writes all keys before, and
    /// measures the load alone.
    pub(super) second_phase: Option<SecondPhase>,
}

/// The protection of client and peer connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transport {
    Plaintext,
    MutualTls,
}

/// The member that receives the requests. Kubernetes' writers and watchers start at this member,
/// and each further connection goes to the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Leader,
    Follower,
}

/// A second measurement on the same nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SecondPhase {
    /// The same load while snapshots are saved, one after the other.
    Snapshots,
    /// An open loop with half of the measured rate.
    Half,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Workload {
    Put,
    Get,
    GetStale,
    Update,
    Create,
    List,
    ListPaged,
}

impl Workload {
    /// Returns the name for `kv-cli bench --workload` and for the peers' load generator.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Get => "get",
            Self::GetStale => "get-stale",
            Self::Update => "update",
            Self::Create => "create",
            Self::List => "list",
            Self::ListPaged => "list-paged",
        }
    }

    /// Returns true for the requests of an API server, which exist only for etcd's API.
    pub(super) fn is_kubernetes(self) -> bool {
        !matches!(self, Self::Put | Self::Get | Self::GetStale)
    }
}

/// Three nodes, a hundred connections with ten requests in flight each, and 256 bytes for each of
/// ten thousand keys.
const DEFAULT: Shape = Shape {
    name: "put",
    description: "puts: 100 connections, 10 in flight each, 256 bytes, 3 nodes",
    workload: Workload::Put,
    nodes: 3,
    transport: Transport::Plaintext,
    target: Target::Leader,
    connections: 100,
    in_flight: 10,
    value_size: 256,
    keys: 10_000,
    total: None,
    idle: 0,
    watchers: 0,
    second_phase: None,
};

/// Three API servers, each with a member of its own. The load generator chooses the size of each
/// object.
const UPDATE: Shape = Shape {
    name: "k8s-update",
    description: "Kubernetes' updates of objects of 4 to 20 KB: 3 x 32 in flight, 3 watchers",
    workload: Workload::Update,
    connections: 3,
    in_flight: 32,
    keys: 2000,
    watchers: 3,
    ..DEFAULT
};

const LIST: Shape = Shape {
    name: "k8s-list",
    description: "lists of 10 000 such objects, 120 MB, in one response",
    workload: Workload::List,
    connections: 1,
    in_flight: 1,
    total: Some(10),
    ..DEFAULT
};

/// All workloads, in the order in which they run.
pub(super) const SHAPES: [Shape; 27] = [
    Shape {
        name: "put-1x1",
        description: "one client, one put at a time",
        connections: 1,
        in_flight: 1,
        ..DEFAULT
    },
    Shape {
        name: "put-100x1",
        description: "a hundred clients, one put at a time each",
        in_flight: 1,
        ..DEFAULT
    },
    DEFAULT,
    Shape {
        name: "put-follower",
        description: "the same through a follower",
        target: Target::Follower,
        ..DEFAULT
    },
    Shape {
        name: "put-1000x1",
        description: "a thousand clients, one put at a time each",
        connections: 1000,
        in_flight: 1,
        ..DEFAULT
    },
    Shape {
        name: "put-1m",
        description: "a million puts to a million keys",
        keys: 1_000_000,
        total: Some(1_000_000),
        ..DEFAULT
    },
    Shape { name: "put-16b", description: "values of 16 bytes", value_size: 16, ..DEFAULT },
    Shape { name: "put-4k", description: "values of 4 KiB", value_size: 4 << 10, ..DEFAULT },
    Shape {
        name: "put-64k",
        description: "values of 64 KiB over a thousand keys",
        value_size: 64 << 10,
        keys: 1000,
        ..DEFAULT
    },
    Shape { name: "put-1-node", description: "a single node", nodes: 1, ..DEFAULT },
    Shape { name: "put-5-nodes", description: "five nodes", nodes: 5, ..DEFAULT },
    Shape {
        name: "get-1x1",
        description: "one client, one linearizable get at a time",
        workload: Workload::Get,
        connections: 1,
        in_flight: 1,
        ..DEFAULT
    },
    Shape {
        name: "get-100x1",
        description: "a hundred clients, one linearizable get at a time each",
        workload: Workload::Get,
        in_flight: 1,
        ..DEFAULT
    },
    Shape { name: "get", description: "linearizable gets", workload: Workload::Get, ..DEFAULT },
    Shape {
        name: "get-stale",
        description: "stale gets, served locally",
        workload: Workload::GetStale,
        ..DEFAULT
    },
    Shape {
        name: "put-10-idle",
        description: "puts with ten idle connections",
        idle: 10,
        ..DEFAULT
    },
    Shape {
        name: "put-1000-idle",
        description: "puts with a thousand idle connections",
        idle: 1000,
        ..DEFAULT
    },
    Shape {
        name: "put-10000-idle",
        description: "puts with ten thousand idle connections",
        idle: 10_000,
        ..DEFAULT
    },
    Shape {
        name: "put-snapshot",
        description: "puts to a million keys, first without and then during snapshots",
        keys: 1_000_000,
        second_phase: Some(SecondPhase::Snapshots),
        ..DEFAULT
    },
    Shape {
        name: "put-half",
        description: "puts to a million keys, first at the maximum rate and then at half of it",
        keys: 1_000_000,
        second_phase: Some(SecondPhase::Half),
        ..DEFAULT
    },
    UPDATE,
    Shape {
        name: "k8s-create",
        description: "the same with new objects",
        workload: Workload::Create,
        ..UPDATE
    },
    Shape {
        name: "k8s-tls",
        description: "updates at all members, with mutual TLS on both ports",
        transport: Transport::MutualTls,
        ..UPDATE
    },
    Shape {
        name: "k8s-tls-1x1",
        description: "one such update at a time, at a follower with one watcher",
        transport: Transport::MutualTls,
        target: Target::Follower,
        connections: 1,
        in_flight: 1,
        keys: 100,
        watchers: 1,
        ..UPDATE
    },
    Shape {
        name: "k8s-fan-out",
        description: "updates with 100 watchers: 3 x 4 in flight",
        in_flight: 4,
        watchers: 100,
        ..UPDATE
    },
    LIST,
    Shape {
        name: "k8s-list-paged",
        description: "the same in pages of 500",
        workload: Workload::ListPaged,
        ..LIST
    },
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_shapes_have_the_same_name() {
        let mut names: Vec<&str> = SHAPES.iter().map(|shape| shape.name).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), SHAPES.len());
    }
}
