//! A queue of requests that are found by their IDs.
//!
//! IDs grow with time, and requests end nearly in the order in which they came. So they stand in a
//! row by their IDs, and the one that is looked for is mostly the first. A map would allocate, and
//! search, for each.
//!
//! Invariants:
//! - IDs ascend.
//! - The first place is taken.

use std::collections::VecDeque;

/// Places of requests that are gone, beyond as many as there are requests.
const VACANT_MAX: usize = 1024;

/// Values by request ID, the oldest first.
#[derive(Debug)]
pub(crate) struct ById<T> {
    places: VecDeque<(u64, Option<T>)>,
    /// How many places are taken.
    len: usize,
}

impl<T> ById<T> {
    pub(crate) fn new() -> Self {
        Self { places: VecDeque::new(), len: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Adds a value. Returns the one that had the ID before, if any.
    pub(crate) fn insert(&mut self, id: u64, value: T) -> Option<T> {
        let is_newest = self.places.back().is_none_or(|(last, _)| *last < id);
        let at = if is_newest { Err(self.places.len()) } else { self.find(id) };
        let old = match at {
            Ok(at) => self.places[at].1.replace(value),
            // Several threads make IDs, so one may come a little later than the next.
            Err(at) => {
                self.places.insert(at, (id, Some(value)));
                None
            }
        };
        self.len += usize::from(old.is_none());
        old
    }

    pub(crate) fn contains(&self, id: u64) -> bool {
        self.find(id).is_ok_and(|at| self.places[at].1.is_some())
    }

    /// Takes out the value with an ID.
    pub(crate) fn remove(&mut self, id: u64) -> Option<T> {
        let at = self.find(id).ok()?;
        let value = self.places[at].1.take()?;
        self.len -= 1;
        while self.places.front().is_some_and(|(_, value)| value.is_none()) {
            self.places.pop_front();
        }
        // A request that never ends would otherwise keep the places of all that came after it.
        if self.places.len() > 2 * self.len + VACANT_MAX {
            self.places.retain(|(_, value)| value.is_some());
            self.places.shrink_to(VACANT_MAX);
        }
        Some(value)
    }

    /// The oldest ID and its value.
    pub(crate) fn first(&self) -> Option<(u64, &T)> {
        let (id, value) = self.places.front()?;
        value.as_ref().map(|value| (*id, value))
    }

    /// The values, the oldest first.
    pub(crate) fn values(&self) -> impl Iterator<Item = &T> {
        self.places.iter().filter_map(|(_, value)| value.as_ref())
    }

    /// Takes out all values, the oldest first.
    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = T> + use<T> {
        std::mem::replace(self, Self::new()).places.into_iter().filter_map(|(_, value)| value)
    }

    /// Forgets all values.
    pub(crate) fn clear(&mut self) {
        self.places.clear();
        self.places.shrink_to(VACANT_MAX);
        self.len = 0;
    }

    fn find(&self, id: u64) -> Result<usize, usize> {
        match self.places.front() {
            Some((first, _)) if *first == id => Ok(0),
            _ => self.places.binary_search_by_key(&id, |(id, _)| *id),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Each step adds an ID near the newest one, or takes one out that is some way behind it.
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
    fn a_request_that_never_ends_keeps_no_room_for_others() {
        let mut queue = ById::new();
        queue.insert(1, ());
        for id in 2..100_000 {
            queue.insert(id, ());
            queue.remove(id);
            assert!(queue.places.len() <= VACANT_MAX + 3);
        }
        assert!(queue.contains(1));
    }
}
