//! The network: decides for every message whether, when and how often it arrives.

use std::time::Duration;

use raft_core::{Body, Message, Time};

use super::conditions::Conditions;
use super::rng::Rng;

/// The maximum number of nodes in a simulated cluster.
pub const MAX_NODES: usize = 8;

/// The number of directed links, those from a node to itself included.
const LINKS: usize = MAX_NODES * MAX_NODES;

/// How many in a thousand undeliverable messages arrive later, if messages may be late.
const HELD_BACK_PER_MILLE: u64 = 300;

/// How many in a thousand requests first get the response to an earlier request.
const REPLAY_PER_MILLE: u64 = 300;

/// The size of a message without its entries, including the headers of TCP and IP.
const MESSAGE_OVERHEAD_BYTES: usize = 100;

/// Returns the index of a directed link in the per-link arrays, and its bit in [`Links`].
const fn link_index(from: usize, to: usize) -> usize {
    from * MAX_NODES + to
}

/// A set of directed links.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Links(u64);

impl Links {
    /// Returns the links from each node matching `from` to each other node matching `to`.
    pub fn between(from: impl Fn(usize) -> bool, to: impl Fn(usize) -> bool) -> Self {
        let mut links = 0;
        for a in (0..MAX_NODES).filter(|a| from(*a)) {
            for b in (0..MAX_NODES).filter(|b| *b != a && to(*b)) {
                links |= 1 << link_index(a, b);
            }
        }
        Self(links)
    }

    /// Picks random links: those from a node, those to it, both, or those between two halves of the
    /// cluster.
    pub fn around(node_index: usize, rng: &mut Rng) -> Self {
        let is_target = |node: usize| node == node_index;
        let from = Self::between(is_target, |_| true);
        let to = Self::between(|_| true, is_target);

        match rng.below(4) {
            0 => from,
            1 => to,
            2 => {
                let half = |node: usize| node % 2 == node_index % 2;
                let other_half = |node: usize| !half(node);
                Self::between(half, other_half).union(Self::between(other_half, half))
            }
            _ => from.union(to),
        }
    }

    /// Returns the union of both sets.
    #[must_use]
    pub const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    fn indexes(self) -> impl Iterator<Item = usize> {
        (0..LINKS).filter(move |link| self.0 >> link & 1 == 1)
    }

    /// Returns the links among the first `nodes` nodes, as pairs of sender and receiver.
    pub fn within(self, nodes: usize) -> impl Iterator<Item = (usize, usize)> {
        let ends = self.indexes().map(|link| (link / MAX_NODES, link % MAX_NODES));
        ends.filter(move |(from, to)| *from < nodes && *to < nodes)
    }
}

/// Temporary extra latency on the links of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lag {
    /// The node.
    pub node: usize,
    /// The extra latency of all inbound messages.
    pub inward: Duration,
    /// The extra latency of outbound messages, to all peers but one.
    pub outward: Duration,
    /// The extra latency of messages to that one peer.
    pub to_one: (usize, Duration),
}

/// How the network behaves.
#[derive(Clone, Copy, Debug)]
pub struct NetworkTraits {
    /// The minimum latency.
    pub delay_min: Duration,
    /// The maximum latency, except for late messages.
    pub delay_max: Duration,
    /// Lost messages, per thousand.
    pub loss_per_mille: u64,
    /// Duplicated messages, per thousand.
    pub duplication_per_mille: u64,
    /// Late messages, per thousand.
    pub late_per_mille: u64,
}

/// What can happen to a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The message does not arrive.
    Lost,
    /// The message arrives twice.
    Duplicated,
    /// The message takes much longer than others.
    Late,
    /// A message that was sent later arrives first.
    Overtaken,
    /// The message could not be delivered, and arrives later.
    HeldBack,
}

/// Counts what happens to messages.
pub trait Observer {
    /// Records what happened to a message.
    fn see(&mut self, fate: Fate);
}

/// Ignores what happens to messages.
impl Observer for () {
    fn see(&mut self, _: Fate) {}
}

/// The simulated network between the nodes.
#[derive(Debug)]
pub struct Network {
    rng: Rng,
    /// Decides which old messages are replayed, and when.
    replay_rng: Rng,

    loss_per_mille: u64,
    duplication_per_mille: u64,
    late_per_mille: u64,
    lateness: Duration,
    delay_min: Duration,
    delay_max: Duration,
    is_ordered: bool,

    /// The number of overlapping cuts on each link.
    cuts: [u8; LINKS],
    /// What was sent on the link before this moment never arrives.
    broken_at: [Time; LINKS],
    /// How much longer than usual each link takes.
    lags: [Duration; LINKS],
    /// When the latest message on each link arrives.
    latest: [Time; LINKS],
    /// The bandwidth of each link, if that is limited.
    bytes_per_second: Option<u32>,
    /// When each link has transmitted all messages so far.
    busy_until: [Time; LINKS],
}

impl Network {
    /// Creates a network with these traits. An ordered network never reorders messages. A late
    /// message is delayed by about `lateness`.
    pub fn new(seed: u64, traits: NetworkTraits, is_ordered: bool, lateness: Duration) -> Self {
        Self {
            rng: Rng::new(seed, "network"),
            replay_rng: Rng::new(seed, "echoes"),
            loss_per_mille: traits.loss_per_mille,
            duplication_per_mille: traits.duplication_per_mille,
            late_per_mille: traits.late_per_mille,
            lateness,
            delay_min: traits.delay_min,
            delay_max: traits.delay_max,
            is_ordered,
            cuts: [0; LINKS],
            broken_at: [Time::ZERO; LINKS],
            lags: [Duration::ZERO; LINKS],
            latest: [Time::ZERO; LINKS],
            bytes_per_second: None,
            busy_until: [Time::ZERO; LINKS],
        }
    }

    /// Gives all links the round-trip time and the bandwidth of these conditions.
    pub fn slow_down(&mut self, conditions: Conditions) {
        self.delay_max = conditions.round_trip / 2;
        self.delay_min = self.delay_max * 9 / 10;
        self.bytes_per_second = Some(conditions.bytes_per_second);
    }

    /// Like [`send`](Self::send), but the message first waits for the link's bandwidth.
    pub fn transmit(
        &mut self,
        (from, to): (usize, usize),
        message: &Message,
        now: Time,
        observer: &mut impl Observer,
    ) -> [Option<Time>; 2] {
        let Some(bytes_per_second) = self.bytes_per_second else {
            return self.send((from, to), now, observer);
        };

        let entry_bytes = match &message.body {
            Body::Append { entries, .. } => entries.size_bytes(),
            _ => 0,
        };
        let bytes = (MESSAGE_OVERHEAD_BYTES + entry_bytes) as u64;
        let duration = Duration::from_secs(bytes) / bytes_per_second;

        let link = link_index(from, to);
        self.busy_until[link] = self.busy_until[link].max(now) + duration;
        self.send((from, to), self.busy_until[link], observer)
    }

    /// Returns the arrival times of a message sent now: none, one or two.
    pub fn send(
        &mut self,
        (from, to): (usize, usize),
        now: Time,
        observer: &mut impl Observer,
    ) -> [Option<Time>; 2] {
        let link = link_index(from, to);
        if self.cuts[link] > 0 {
            return [None, None];
        }
        if self.rng.chance(self.loss_per_mille) {
            observer.see(Fate::Lost);
            return [None, None];
        }
        let first = self.arrival(link, now, observer);
        if !self.rng.chance(self.duplication_per_mille) {
            return [Some(first), None];
        }
        observer.see(Fate::Duplicated);
        [Some(first), Some(self.arrival(link, now, observer))]
    }

    /// Draws the arrival time of a message that is sent now.
    fn arrival(&mut self, link: usize, now: Time, observer: &mut impl Observer) -> Time {
        let usual = self.rng.between(self.delay_min, self.delay_max);
        let mut at = now + usual + self.lags[link];
        if self.rng.chance(self.late_per_mille) {
            observer.see(Fate::Late);
            at = at + self.lateness / 4 + self.rng.between(Duration::ZERO, self.lateness);
        }

        let latest = &mut self.latest[link];
        if at < *latest {
            if self.is_ordered {
                return *latest;
            }
            observer.see(Fate::Overtaken);
        }
        *latest = at.max(*latest);
        at
    }

    /// Returns whether a message sent at that time is still delivered.
    pub fn delivers(&self, (from, to): (usize, usize), sent: Time) -> bool {
        let link = link_index(from, to);
        self.cuts[link] == 0 && sent >= self.broken_at[link]
    }

    /// Returns how much longer an undeliverable message stays in the network, or `None` if it is
    /// lost. This way, a restarted node receives late replies to its earlier requests.
    pub fn hold_back(&mut self, observer: &mut impl Observer) -> Option<Duration> {
        if self.late_per_mille == 0 || !self.rng.chance(HELD_BACK_PER_MILLE) {
            return None;
        }
        observer.see(Fate::HeldBack);
        Some(self.rng.between(Duration::ZERO, self.lateness))
    }

    /// Returns the generator for duplicated messages, if this network duplicates any.
    pub fn repeats(&mut self) -> Option<&mut Rng> {
        (self.duplication_per_mille > 0).then_some(&mut self.replay_rng)
    }

    /// Returns whether a stale reply overtakes the reply to the current request.
    pub fn replays_now(&mut self) -> bool {
        self.replay_rng.chance(REPLAY_PER_MILLE)
    }

    /// Returns how long after a node's start an old message is replayed to it.
    pub fn replays_after(&mut self, longest: Duration) -> Duration {
        self.replay_rng.between(Duration::ZERO, longest)
    }

    /// Drops the messages in flight on this link.
    pub fn lose_under_way(&mut self, (from, to): (usize, usize), now: Time) {
        self.broken_at[link_index(from, to)] = now;
    }

    /// Cuts these links. Cuts nest: each must be healed separately.
    pub fn cut(&mut self, links: Links) {
        for link in links.indexes() {
            self.cuts[link] = self.cuts[link].saturating_add(1);
        }
    }

    /// Heals one cut of each of these links.
    pub fn heal(&mut self, links: Links) {
        for link in links.indexes() {
            self.cuts[link] = self.cuts[link].saturating_sub(1);
        }
    }

    /// Adds latency to this node's links, replacing any earlier lag.
    pub fn lag(&mut self, Lag { node, inward, outward, to_one }: Lag) {
        for other in 0..MAX_NODES {
            self.lags[link_index(other, node)] = inward;
            self.lags[link_index(node, other)] = if other == to_one.0 { to_one.1 } else { outward };
        }
    }

    /// Restores the normal latency of this node's links.
    pub fn catch_up(&mut self, node: usize) {
        let usual = Duration::ZERO;
        self.lag(Lag { node, inward: usual, outward: usual, to_one: (node, usual) });
    }

    /// Heals all cuts and lags, and stops all message faults except for a little loss.
    pub fn calm_down(&mut self) {
        self.cuts = [0; LINKS];
        self.lags = [Duration::ZERO; LINKS];
        self.latest = [Time::ZERO; LINKS];
        self.loss_per_mille = self.loss_per_mille.min(20);
        self.late_per_mille = 0;
    }

    /// Stops losing messages, except on cut links.
    pub fn lose_nothing(&mut self) {
        self.loss_per_mille = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn network() -> Network {
        let traits = NetworkTraits {
            delay_min: Duration::from_micros(50),
            delay_max: Duration::from_millis(20),
            loss_per_mille: 0,
            duplication_per_mille: 0,
            late_per_mille: 0,
        };
        Network::new(1, traits, true, Duration::from_secs(1))
    }

    #[test]
    fn a_lag_counts_for_the_links_of_one_node_until_it_has_caught_up() {
        let mut network = network();
        let second = Duration::from_secs(1);
        network.lag(Lag { node: 0, inward: second, outward: 2 * second, to_one: (2, 3 * second) });

        let mut seconds = |from, to| {
            let [arrival, _] = network.send((from, to), Time::ZERO, &mut ());
            arrival.map(|at| at.since(Time::ZERO).as_secs())
        };
        let links = [(1, 0), (2, 0), (0, 1), (0, 2), (1, 2)];
        assert_eq!(links.map(|(from, to)| seconds(from, to)), [1, 1, 2, 3, 0].map(Some));

        network.catch_up(0);
        let again = network.send((0, 3), Time::ZERO, &mut ());
        assert!(again[0].is_some_and(|at| at < Time::from_millis(1000)), "{again:?}");
    }

    #[test]
    fn cuts_overlap_and_end_one_by_one() {
        let mut network = network();
        let one_way = Links::between(|from| from == 0, |to| to == 1);
        let from_first = Links::between(|from| from == 0, |_| true);
        assert_eq!(one_way.within(3).collect::<Vec<_>>(), [(0, 1)]);
        assert_eq!(from_first.within(3).collect::<Vec<_>>(), [(0, 1), (0, 2)]);

        network.cut(one_way);
        network.cut(from_first);
        network.heal(one_way);
        assert!(!network.delivers((0, 1), Time::ZERO) && network.delivers((1, 0), Time::ZERO));

        network.heal(from_first);
        assert!(network.delivers((0, 1), Time::ZERO));

        network.lose_under_way((0, 1), Time::from_millis(5));
        assert!(!network.delivers((0, 1), Time::from_millis(4)));
        assert!(network.delivers((0, 1), Time::from_millis(5)));
    }
}
