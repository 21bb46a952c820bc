//! [`FairQueue`]: a queue in which senders take turns by bytes.

use std::collections::BTreeMap;

/// A queue in which each *flow*, such as a connection, gets an equal share of the bytes that leave.
/// The items of one flow keep their order, and a small item does not wait for the backlog of
/// others.
///
/// This is self-clocked fair queueing: an item's *turn* is the number of bytes that each busy flow
/// has been served when the item is complete. The clock stands in the middle of the item that left
/// last, so a new item of less than half that size leaves next. In return, a flow that is idle
/// between its items may get up to twice its share. The order is deterministic.
///
/// ```
/// let mut queue = pacing::FairQueue::default();
/// queue.push(1, 1000, "large");
/// queue.push(1, 10, "behind it");
/// queue.push(2, 10, "small");
/// let order: Vec<_> = std::iter::from_fn(|| queue.pop()).collect();
/// assert_eq!(order, ["small", "large", "behind it"]);
/// ```
#[derive(Debug)]
pub struct FairQueue<T> {
    items: BTreeMap<Position, Item<T>>,
    /// The flows that have items.
    flows: BTreeMap<u64, Flow>,
    /// The clock. It never goes back.
    turn: u64,
    /// How many items have ever been pushed.
    pushed: u64,
    bytes: usize,
}

/// The sort key of an item. Items with the same turn leave in the order in which they were pushed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    turn: u64,
    arrival: u64,
}

#[derive(Debug)]
struct Item<T> {
    flow: u64,
    bytes: usize,
    cost: usize,
    value: T,
}

#[derive(Debug, Default)]
struct Flow {
    items: usize,
    /// The turn of the flow's newest item.
    last_turn: u64,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self { items: BTreeMap::new(), flows: BTreeMap::new(), turn: 0, pushed: 0, bytes: 0 }
    }
}

impl<T> FairQueue<T> {
    /// Adds an item of this size behind the others of its flow.
    pub fn push(&mut self, flow: u64, bytes: usize, value: T) {
        self.push_with_cost(flow, bytes, bytes, value);
    }

    /// Like [`push`](Self::push), for an item that takes a turn as if its size were `cost`.
    pub fn push_with_cost(&mut self, flow: u64, bytes: usize, cost: usize, value: T) {
        // No two items of a flow may have the same turn.
        let cost = cost.max(1);

        let backlog = self.flows.entry(flow).or_default();
        backlog.items += 1;
        // A flow that was idle starts at the current turn, so idleness earns no credit.
        backlog.last_turn = backlog.last_turn.max(self.turn) + cost as u64;

        self.pushed += 1;
        self.bytes += bytes;

        let position = Position { turn: backlog.last_turn, arrival: self.pushed };
        self.items.insert(position, Item { flow, bytes, cost, value });
    }

    /// Removes the item whose turn it is.
    pub fn pop(&mut self) -> Option<T> {
        let (position, item) = self.items.pop_first()?;

        // The items of a burst on many flows have the same turn. If the clock moved to that turn, a
        // small item would wait for all of them.
        let middle = position.turn - item.cost as u64 / 2;
        self.turn = self.turn.max(middle);
        Some(self.release(position, item))
    }

    /// Removes the item that would leave last: the newest one of the flow with the largest backlog.
    pub fn pop_last(&mut self) -> Option<T> {
        let (position, item) = self.items.pop_last()?;
        Some(self.release(position, item))
    }

    /// Removes and returns the items for which `is_taken` returns true.
    pub fn take_if(&mut self, mut is_taken: impl FnMut(&T) -> bool) -> Vec<T> {
        let taken: Vec<_> = self.items.extract_if(.., |_, item| is_taken(&item.value)).collect();
        taken.into_iter().map(|(position, item)| self.release(position, item)).collect()
    }

    /// Returns true if this flow has an item.
    pub fn has_flow(&self, flow: u64) -> bool {
        self.flows.contains_key(&flow)
    }

    /// Returns the number of items.
    pub fn len(&self) -> usize {
        self.items.len()
    }

    /// Returns true if there is no item.
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Returns the total size of the items.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Updates the totals for an item that was removed from `items`, and returns its value.
    fn release(&mut self, position: Position, Item { flow, bytes, cost, value }: Item<T>) -> T {
        self.bytes -= bytes;

        match self.flows.get_mut(&flow) {
            Some(backlog) if backlog.items > 1 => {
                backlog.items -= 1;
                // A flow does not pay for an item that was dropped from its end.
                if backlog.last_turn == position.turn {
                    backlog.last_turn -= cost as u64;
                }
            }
            _ => {
                self.flows.remove(&flow);
            }
        }

        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cost_delays_an_item_and_takes_no_space() {
        let mut queue = FairQueue::default();
        queue.push_with_cost(1, 10, 1000, "costly");
        queue.push(2, 20, "plain");
        assert_eq!((queue.bytes(), queue.pop()), (30, Some("plain")));
    }

    #[test]
    fn a_small_item_passes_a_burst_of_large_ones_that_has_begun_to_leave() {
        let mut queue = FairQueue::default();
        (0..100).for_each(|flow| queue.push(flow, 1000, "large"));
        queue.pop();

        queue.push(100, 10, "small");
        assert_eq!(queue.pop(), Some("small"));
    }

    #[test]
    fn a_flow_that_is_idle_between_its_items_gets_at_most_twice_its_share() {
        let mut queue = FairQueue::default();
        queue.push(1, 1000, "large");

        let passed = (0..1000).position(|_| {
            queue.push(2, 10, "small");
            queue.pop() == Some("large")
        });
        assert!(passed.is_some_and(|count| count <= 200), "{passed:?}");
    }

    fn drain(queue: &mut FairQueue<u64>) -> Vec<u64> {
        std::iter::from_fn(|| queue.pop()).collect()
    }

    #[test]
    fn flows_get_equal_bytes_whatever_the_size_of_their_items() {
        let mut queue = FairQueue::default();
        (0..2).for_each(|_| queue.push(1, 300, 1));
        (0..6).for_each(|_| queue.push(2, 100, 2));

        assert_eq!(drain(&mut queue), [2, 2, 1, 2, 2, 2, 1, 2]);
        assert_eq!((queue.bytes(), queue.flows.len()), (0, 0));
    }

    #[test]
    fn a_flow_that_was_idle_has_no_credit_and_starves_nobody() {
        let mut queue = FairQueue::default();
        (0..12).for_each(|_| queue.push(1, 100, 1));
        (0..10).for_each(|_| _ = queue.pop());
        (0..3).for_each(|_| queue.push(2, 100, 2));

        assert_eq!(drain(&mut queue), [2, 1, 2, 1, 2]);
    }

    #[test]
    fn the_largest_backlog_loses_its_newest_items_and_does_not_pay_for_them() {
        let mut queue = FairQueue::default();
        (10..15).for_each(|value| queue.push(1, 100, value));
        (20..23).for_each(|value| queue.push(2, 90, value));

        assert_eq!([(); 3].map(|()| queue.pop_last()), [Some(14), Some(13), Some(12)]);
        queue.push(1, 10, 15);
        assert_eq!(queue.take_if(|value| *value == 20), [20]);
        assert_eq!(drain(&mut queue), [10, 21, 11, 15, 22]);
    }
}
