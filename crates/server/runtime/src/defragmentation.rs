//! Passes a `Defragment` request to the task that performs it, and the results back.

use parking_lot::Mutex;
use quoin_api::error::Error;
use tokio::sync::{Notify, oneshot, watch};

/// The result of a defragmentation. An error is a message for the client.
pub type Defragmented = Result<(), &'static str>;

/// The `Defragment` requests of a member.
#[derive(Debug, Default)]
pub struct Defragmentations {
    waiting: Mutex<Vec<oneshot::Sender<Defragmented>>>,
    requested: Notify,
    /// Changes at the end of each erasure, to whether that is complete.
    pub erased: watch::Sender<bool>,
}

impl Defragmentations {
    /// Waits for a defragmentation that starts after this call. It continues without the caller.
    ///
    /// # Errors
    /// Fails if a file may still hold a compacted value.
    pub async fn request(&self) -> Defragmented {
        let (sender, result) = oneshot::channel();
        {
            // The limit of open RPCs bounds those that still wait.
            let mut waiting = self.waiting.lock();
            waiting.retain(|earlier| !earlier.is_closed());
            waiting.push(sender);
        }
        self.requested.notify_one();
        result.await.unwrap_or(Err(Error::Stopped.message()))
    }

    /// Waits for requests, and returns all that the next defragmentation serves.
    pub async fn next(&self) -> Vec<oneshot::Sender<Defragmented>> {
        loop {
            let waiting = std::mem::take(&mut *self.waiting.lock());
            if !waiting.is_empty() {
                return waiting;
            }
            self.requested.notified().await;
        }
    }
}
