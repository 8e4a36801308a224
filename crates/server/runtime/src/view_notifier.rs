//! View notifiers: how network threads learn that there is a new view.
//!
//! A notification costs the consensus thread next to nothing, and only where one is wanted.
//!
//! Not here: the view itself, which everybody loads from the member.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arc_swap::ArcSwap;
use quoin_store::View;
use tokio::sync::Notify;

/// Views right before compactions that are kept for a thread that is behind.
const PRE_COMPACTION_VIEWS_MAX: usize = 16;

/// The notifiers of a member.
#[derive(Debug, Default)]
pub struct ViewNotifiers {
    all: ArcSwap<Vec<Arc<ViewNotifier>>>,
}

/// Tells one thread of new views while it wants to know.
#[derive(Debug, Default)]
pub struct ViewNotifier {
    is_active: AtomicBool,
    notify: Notify,
    /// The oldest first. The newest view does not have all changes of these.
    pre_compaction_views: Mutex<VecDeque<View>>,
}

impl ViewNotifiers {
    /// Adds a notifier that is not active yet.
    pub fn add(&self) -> Arc<ViewNotifier> {
        let notifier = Arc::new(ViewNotifier::default());
        self.all.rcu(|all| {
            let mut all = Vec::clone(all);
            all.push(Arc::clone(&notifier));
            all
        });
        notifier
    }

    /// Keeps the views right before compactions for those who follow all changes.
    pub(crate) fn keep(&self, pre_compaction_views: &[View]) {
        if pre_compaction_views.is_empty() {
            return;
        }
        for notifier in self.all.load().iter().filter(|it| it.is_active.load(Ordering::Relaxed)) {
            let mut kept = notifier.pre_compaction_views();
            kept.extend(pre_compaction_views.iter().cloned());
            let excess = kept.len().saturating_sub(PRE_COMPACTION_VIEWS_MAX);
            kept.drain(..excess);
        }
    }

    /// Tells those who want to know. The view must have been published.
    pub(crate) fn notify(&self) {
        // With the fence in `set_active`: a thread that becomes active sees the view, or is seen
        // here.
        fence(Ordering::SeqCst);
        for notifier in self.all.load().iter() {
            if notifier.is_active.load(Ordering::Relaxed) {
                notifier.notify.notify_one();
            }
        }
    }
}

impl ViewNotifier {
    /// Says whether this thread wants to know. It is told of every view that it does not see after
    /// this.
    pub fn set_active(&self, is_active: bool) {
        self.is_active.store(is_active, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        if !is_active {
            self.pre_compaction_views().clear();
        }
    }

    /// Takes the views right before compactions since the last call.
    pub fn take_pre_compaction_views(&self) -> VecDeque<View> {
        std::mem::take(&mut *self.pre_compaction_views())
    }

    /// A list of views is whole whatever its last user did.
    fn pre_compaction_views(&self) -> MutexGuard<'_, VecDeque<View>> {
        self.pre_compaction_views.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until there was a view since the last call.
    pub async fn notified(&self) {
        self.notify.notified().await;
    }
}
