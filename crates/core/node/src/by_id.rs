//! A queue of values, sorted by request ID.
//!
//! Request IDs increase over time and requests complete roughly in arrival order, so most lookups
//! hit the front of the queue. A map would allocate and search for every request.
//!
//! Invariants:
//! - IDs are in ascending order.
//! - The first slot is occupied.

use std::collections::VecDeque;

/// Number of vacant slots allowed in addition to one per stored value. Exceeding it compacts the
/// queue.
const VACANT_MAX: usize = 1024;

/// Values by request ID, oldest first.
#[derive(Debug)]
pub(crate) struct ById<T> {
    slots: VecDeque<(u64, Option<T>)>,
    /// Number of occupied slots.
    len: usize,
}

impl<T> ById<T> {
    pub(crate) fn new() -> Self {
        Self { slots: VecDeque::new(), len: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Inserts a value and returns the previous value for `id`, if any.
    pub(crate) fn insert(&mut self, id: u64, value: T) -> Option<T> {
        let is_newest = self.slots.back().is_none_or(|(last, _)| *last < id);
        let at = if is_newest { Err(self.slots.len()) } else { self.find(id) };
        let old = match at {
            Ok(at) => self.slots[at].1.replace(value),
            // Several threads generate IDs, so IDs can arrive slightly out of order.
            Err(at) => {
                self.slots.insert(at, (id, Some(value)));
                None
            }
        };

        if old.is_none() {
            self.len += 1;
        }
        old
    }

    pub(crate) fn contains(&self, id: u64) -> bool {
        self.get(id).is_some()
    }

    pub(crate) fn get(&self, id: u64) -> Option<&T> {
        let at = self.find(id).ok()?;
        self.slots[at].1.as_ref()
    }

    pub(crate) fn remove(&mut self, id: u64) -> Option<T> {
        let at = self.find(id).ok()?;
        let value = self.slots[at].1.take()?;
        self.len -= 1;

        while self.slots.front().is_some_and(|(_, value)| value.is_none()) {
            self.slots.pop_front();
        }
        // Otherwise a request that never completes would pin the slots of all later requests.
        if self.slots.len() > 2 * self.len + VACANT_MAX {
            self.slots.retain(|(_, value)| value.is_some());
            self.slots.shrink_to(VACANT_MAX);
        }
        Some(value)
    }

    /// Returns the oldest ID and its value.
    pub(crate) fn first(&self) -> Option<(u64, &T)> {
        let (id, value) = self.slots.front()?;
        debug_assert!(value.is_some(), "the first slot is occupied");
        value.as_ref().map(|value| (*id, value))
    }

    /// Iterates over the IDs, oldest first.
    pub(crate) fn ids(&self) -> impl Iterator<Item = u64> {
        self.slots.iter().filter(|(_, value)| value.is_some()).map(|(id, _)| *id)
    }

    /// Iterates over the values, oldest first.
    pub(crate) fn values(&self) -> impl Iterator<Item = &T> {
        self.slots.iter().filter_map(|(_, value)| value.as_ref())
    }

    /// Removes and returns all values, oldest first.
    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = T> + use<T> {
        std::mem::replace(self, Self::new()).slots.into_iter().filter_map(|(_, value)| value)
    }

    /// Removes and returns all IDs and values, oldest first. Keeps the allocation.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = (u64, T)> {
        debug_assert!(self.ids().is_sorted(), "IDs are in ascending order");
        self.len = 0;
        self.slots.shrink_to(VACANT_MAX);
        self.slots.drain(..).filter_map(|(id, value)| Some((id, value?)))
    }

    /// Returns the position of the slot for `id`, which may be vacant, or else where to insert it.
    /// Requests mostly complete in order, so the front is tried first.
    fn find(&self, id: u64) -> Result<usize, usize> {
        match self.slots.front() {
            Some((first, _)) if *first == id => Ok(0),
            _ => self.slots.binary_search_by_key(&id, |(id, _)| *id),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Each step inserts or removes an ID close to the newest ID, in both the queue and a
    /// `BTreeMap`.
    #[test]
    fn behaves_like_a_map() {
        let (mut queue, mut map) = (ById::new(), BTreeMap::new());
        for step in 20..20_000_u64 {
            let drawn = step.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
            let id = step - drawn / 2 % 20;
            if drawn % 2 == 0 {
                assert_eq!(queue.insert(id, step), map.insert(id, step), "step {step}");
            } else {
                assert_eq!(queue.remove(id), map.remove(&id), "step {step}");
            }
            assert_eq!(queue.contains(id), map.contains_key(&id));
            assert_eq!(queue.len(), map.len());
            assert_eq!(queue.first(), map.first_key_value().map(|(id, it)| (*id, it)));
            if step % 100 == 0 {
                assert!(queue.values().eq(map.values()), "step {step}");
            }
        }
        assert!(queue.take_all().eq(map.into_values()));
        assert_eq!(queue.len(), 0);
    }

    #[test]
    fn stuck_request_does_not_pin_vacant_slots() {
        let mut queue = ById::new();
        queue.insert(1, ());
        for id in 2..100_000 {
            queue.insert(id, ());
            queue.remove(id);
            assert!(queue.slots.len() <= VACANT_MAX + 3);
        }
        assert!(queue.contains(1));
    }
}
