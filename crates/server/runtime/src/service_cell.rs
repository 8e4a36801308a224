//! Publishes a member's [`Service`] in one atomic word, which every request reads.

use std::sync::atomic::{AtomicU32, Ordering};

use quoin_node::service::{Obstacle, Service};

/// A byte for each duty: 0 if the member performs it, and otherwise its obstacle's number from 1.
#[derive(Debug, Default)]
pub(crate) struct ServiceCell(AtomicU32);

impl ServiceCell {
    pub(crate) fn store(&self, Service { to_serving, to_voting, to_leading }: Service) {
        let encode = |obstacle: Option<Obstacle>| obstacle.map_or(0, |it| it as u8 + 1);
        let bytes = [to_serving, to_voting, to_leading, None].map(encode);
        self.0.store(u32::from_le_bytes(bytes), Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn load(&self) -> Service {
        let decode = |byte: u8| Obstacle::ALL.get(usize::from(byte.checked_sub(1)?)).copied();
        let bytes = self.0.load(Ordering::Relaxed).to_le_bytes();
        let [to_serving, to_voting, to_leading, _] = bytes.map(decode);
        Service { to_serving, to_voting, to_leading }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_obstacle_is_read_back() {
        let cell = ServiceCell::default();
        assert_eq!(cell.load(), Service::default());
        for pair in Obstacle::ALL.windows(2) {
            let service =
                Service { to_serving: Some(pair[0]), to_voting: None, to_leading: Some(pair[1]) };
            cell.store(service);
            assert_eq!(cell.load(), service);
        }
    }
}
