//! [`TicketMap`]: an ordered map for requests, which mostly complete in the order of their arrival.
//!
//! A `BTreeMap` moves about ten values whenever its first one is removed, which is kilobytes for
//! each request. Here, a removal leaves a vacant slot and usually moves no other value.

use std::collections::VecDeque;

use raft_core::Ticket;

/// A map with fewer values may keep as many slots as a map with this number.
const MIN_SLOTS: usize = 256;

#[derive(Debug)]
pub(super) struct TicketMap<T> {
    /// By ascending ticket. The first slot is never vacant.
    slots: VecDeque<(Ticket, Option<T>)>,
    len: usize,
    last_ticket: u64,
}

impl<T> TicketMap<T> {
    pub(super) fn new() -> Self {
        Self { slots: VecDeque::new(), len: 0, last_ticket: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Adds a value, and returns a ticket that was never used before.
    pub(super) fn push(&mut self, value: T) -> Ticket {
        self.last_ticket += 1;
        let ticket = Ticket::new(self.last_ticket);
        self.slots.push_back((ticket, Some(value)));
        self.len += 1;
        ticket
    }

    pub(super) fn get_mut(&mut self, ticket: Ticket) -> Option<&mut T> {
        self.slot(ticket)?.as_mut()
    }

    pub(super) fn remove(&mut self, ticket: Ticket) -> Option<T> {
        let value = self.slot(ticket)?.take()?;
        self.len -= 1;
        self.reclaim_slots();
        Some(value)
    }

    /// Removes the matching values, and returns them in order.
    pub(super) fn remove_if(&mut self, matches: impl Fn(&T) -> bool) -> Vec<T> {
        let slots = self.slots.iter_mut();
        let removed: Vec<_> =
            slots.filter_map(|(_, slot)| slot.take_if(|it| matches(it))).collect();
        self.len -= removed.len();
        self.reclaim_slots();
        removed
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        self.slots.iter().flat_map(|(_, slot)| slot)
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.slots.iter_mut().flat_map(|(_, slot)| slot)
    }

    fn slot(&mut self, ticket: Ticket) -> Option<&mut Option<T>> {
        let index = if self.slots.front()?.0 == ticket {
            0
        } else {
            self.slots.binary_search_by_key(&ticket, |(ticket, _)| *ticket).ok()?
        };
        Some(&mut self.slots[index].1)
    }

    /// Keeps the memory in proportion to the number of values, at a constant amortised cost.
    fn reclaim_slots(&mut self) {
        while self.slots.pop_front_if(|(_, slot)| slot.is_none()).is_some() {}

        // Vacant slots accumulate behind a request that waits for long.
        let max_slots = 2 * self.len.max(MIN_SLOTS);
        if self.slots.len() > max_slots {
            self.slots.retain(|(_, slot)| slot.is_some());
        }
        if self.slots.capacity() > 4 * max_slots {
            self.slots.shrink_to(max_slots);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn removals_in_any_order_agree_with_an_ordered_map() {
        for stride in [1, 7, 1499] {
            let mut map = TicketMap::new();
            let mut model: BTreeMap<_, _> = (0..1500).map(|it| (map.push(it), it)).collect();

            let is_expired = |value: &u64| value.is_multiple_of(9);
            let expired = model.extract_if(.., |_, value| is_expired(value));
            assert!(expired.map(|(_, value)| value).eq(map.remove_if(is_expired)));

            for step in 0..1500 {
                let ticket = Ticket::new(1 + step * stride % 1500);
                assert_eq!(map.get_mut(ticket), model.get_mut(&ticket));
                assert_eq!(map.remove(ticket), model.remove(&ticket));
                assert_eq!(map.len(), model.len());
                assert!(map.values().eq(model.values()));
            }
            assert_eq!(map.push(0), Ticket::new(1501));
        }
    }

    #[test]
    fn one_old_request_does_not_keep_the_memory_of_a_burst() {
        let mut map = TicketMap::new();
        let old = map.push(0);
        let burst: Vec<_> = (1..20_000).map(|value| map.push(value)).collect();

        for ticket in burst {
            map.remove(ticket);
        }

        assert!(map.slots.capacity() <= 8 * MIN_SLOTS);
        assert_eq!(map.remove(old), Some(0));
    }
}
