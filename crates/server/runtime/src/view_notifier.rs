//! Wakes network threads when the consensus thread publishes a new view.
//!
//! Only active notifiers are woken, which keeps publishing cheap. A woken thread loads the view
//! itself from the member.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use quoin_store::View;
use tokio::sync::Notify;

/// Maximum number of pre-compaction views kept for a thread that lags.
const PRE_COMPACTION_VIEWS_MAX: usize = 16;

/// All view notifiers of a member.
#[derive(Debug, Default)]
pub struct ViewNotifiers {
    all: ArcSwap<Vec<Arc<ViewNotifier>>>,
}

/// Notifies one thread of new views while it is active.
#[derive(Debug, Default)]
pub struct ViewNotifier {
    is_active: AtomicBool,
    notify: Notify,
    /// Views from just before each compaction, oldest first. They hold events that the latest view
    /// lacks.
    pre_compaction_views: Mutex<VecDeque<View>>,
}

impl ViewNotifiers {
    /// Registers a new notifier, initially inactive.
    pub fn add(&self) -> Arc<ViewNotifier> {
        let notifier = Arc::new(ViewNotifier::default());
        self.all.rcu(|all| {
            let mut all = Vec::clone(all);
            all.push(Arc::clone(&notifier));
            all
        });
        notifier
    }

    /// Queues pre-compaction views on every active notifier, so that watchers miss no events.
    pub(crate) fn keep(&self, pre_compaction_views: &[View]) {
        if pre_compaction_views.is_empty() {
            return;
        }

        for notifier in self.all.load().iter().filter(|it| it.is_active.load(Ordering::Relaxed)) {
            let mut kept = notifier.pre_compaction_views.lock();
            kept.extend(pre_compaction_views.iter().cloned());
            let excess = kept.len().saturating_sub(PRE_COMPACTION_VIEWS_MAX);
            kept.drain(..excess);
        }
    }

    /// Wakes every active notifier. Must be called after the view is published.
    pub(crate) fn notify(&self) {
        // Pairs with the fence in `set_active`: a thread that becomes active either sees the new
        // view or is seen as active here.
        fence(Ordering::SeqCst);
        for notifier in self.all.load().iter() {
            if notifier.is_active.load(Ordering::Relaxed) {
                notifier.notify.notify_one();
            }
        }
    }
}

impl ViewNotifier {
    /// Enables or disables notifications. After enabling, load the view: any view that this load
    /// misses triggers a notification.
    pub fn set_active(&self, is_active: bool) {
        // The fence pairs with the one in `ViewNotifiers::notify`.
        self.is_active.store(is_active, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        if !is_active {
            self.pre_compaction_views.lock().clear();
        }
    }

    /// Removes and returns the pre-compaction views queued since the last call.
    pub fn take_pre_compaction_views(&self) -> VecDeque<View> {
        std::mem::take(&mut *self.pre_compaction_views.lock())
    }

    /// Waits for a new view. Returns immediately if one was published since the last call.
    pub async fn notified(&self) {
        self.notify.notified().await;
    }
}
