//! What a starting member shows while it heals itself, and what it learns from those who call meanwhile. The server
//! responds on its ports from this.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::sync::watch;
use quorate_types::Url;

/// No cluster has more members.
const CALLERS_MAX: usize = 32;

/// The state of a member that waits for a repair, or to join. It is *open* during that time.
#[derive(Debug, Default)]
pub struct Lobby {
    /// The step, and the encoded standing.
    standing: watch::Sender<Option<(&'static str, Bytes)>>,
    /// The peer URLs of members that have tried to connect, each with the last time.
    callers: Mutex<BTreeMap<String, MonoTime>>,
    /// The ID of the member that the last of them has expected here.
    called_as: AtomicU64,
}

impl Lobby {
    /// Waits until the lobby is open, or until it is closed.
    pub async fn until_open_is(&self, is_open: bool) {
        // The sender lives in `self`, so waiting cannot fail.
        let _ = self.standing.subscribe().wait_for(|standing| standing.is_some() == is_open).await;
    }

    /// What the member is doing, in one word.
    pub fn step(&self) -> &'static str {
        self.standing.borrow().as_ref().map_or("starting", |(step, _)| step)
    }

    /// The response to [`STANDING_PATH`](crate::STANDING_PATH), while the lobby is open.
    pub fn standing(&self) -> Option<Bytes> {
        self.standing.borrow().as_ref().map(|(_, standing)| standing.clone())
    }

    /// Notes that a member with these peer URLs, separated by commas, takes this process for one of its cluster, and for
    /// the member `to` if it says so.
    pub fn note_caller(&self, urls: &str, to: Option<&str>, now: MonoTime) {
        if let Some(id) = to.and_then(|id| u64::from_str_radix(id, 16).ok()) {
            self.called_as.store(id, Ordering::Relaxed);
        }
        let mut callers = self.callers.lock().unwrap_or_else(PoisonError::into_inner);
        for url in urls.split(',').filter(|url| Url::parse(url).is_ok()) {
            if callers.len() < CALLERS_MAX || callers.contains_key(url) {
                callers.insert(url.to_owned(), now);
            }
        }
    }

    /// The peer URLs that have called, each with the last time.
    pub fn callers(&self) -> BTreeMap<String, MonoTime> {
        self.callers.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// True if the last caller has expected the member `id` here.
    pub fn was_called_as(&self, id: u64) -> bool {
        self.called_as.load(Ordering::Relaxed) == id
    }

    /// Opens the lobby with a step and a standing, or closes it.
    pub fn show(&self, standing: Option<(&'static str, Bytes)>) {
        self.standing.send_replace(standing);
    }
}
