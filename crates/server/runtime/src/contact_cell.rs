//! Publishes whether the member is in touch with a quorum.

use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quoin_log as log;
use quoin_node::Contact;

use crate::polling::Changes;

/// The node's [`Contact`], which every request reads.
#[derive(Debug, Default)]
pub struct ContactCell {
    position: AtomicU8,
    changed_at: Mutex<Option<Instant>>,
    changes: Changes,
}

impl ContactCell {
    /// Returns the contact after the last turn.
    pub fn get(&self) -> Contact {
        const ALL: [Contact; 3] = [Contact::InTouch, Contact::OutOfTouch, Contact::Stranded];
        ALL[usize::from(self.position.load(Ordering::SeqCst))]
    }

    /// Waits until the contact is one that `is_awaited`.
    pub async fn until(&self, is_awaited: impl Fn(Contact) -> bool) {
        let mut seen = self.changes.count();
        while !is_awaited(self.get()) {
            self.changes.after(seen).await;
            seen = self.changes.count();
        }
    }

    /// Returns for how long the contact has been as it is.
    pub fn age(&self) -> Duration {
        self.changed_at.lock().map_or(Duration::MAX, |at| at.elapsed())
    }

    pub(crate) fn publish(&self, contact: Contact) {
        let before = self.get();
        if contact == before {
            return;
        }
        *self.changed_at.lock() = Some(Instant::now());
        self.position.store(contact as u8, Ordering::SeqCst);
        self.changes.record();

        if contact == Contact::Stranded {
            log::warn!("this member is out of touch with its cluster; it sends clients elsewhere");
        } else if before == Contact::Stranded {
            log::info!("this member is in touch with its cluster again");
        }
    }
}
