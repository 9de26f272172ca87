//! Tells a Watch call which of its watches have news: a batch to take, the end of their feed, or the loss of the
//! leader.
//!
//! A `feed` rings the bell, and the Watch call (the parent module) waits for it. A watch is in the queue at most once.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_runtime::sync::Notify;

/// The watches of a call that have news.
#[derive(Default)]
pub struct Bell {
    waiting: Mutex<WatchQueue>,
    rung: Notify,
}

#[derive(Default)]
struct WatchQueue {
    /// The ids of the watches in the order in which they got news, so that all get their turn.
    order: VecDeque<i64>,
    known: BTreeSet<i64>,
}

impl Bell {
    /// Queues a watch that has news, and wakes the Watch call.
    pub fn ring(&self, watch_id: i64) {
        let mut waiting = self.waiting();
        if waiting.known.insert(watch_id) {
            waiting.order.push_back(watch_id);
            drop(waiting);
            self.rung.notify_one();
        }
    }

    /// The next watch with news.
    pub fn next(&self) -> Option<i64> {
        let mut waiting = self.waiting();
        let next = waiting.order.pop_front()?;
        waiting.known.remove(&next);
        Some(next)
    }

    /// Completes once a watch has been queued since this method last completed. `next` may have returned that watch
    /// already.
    pub async fn rung(&self) {
        self.rung.notified().await;
    }

    fn waiting(&self) -> MutexGuard<'_, WatchQueue> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
