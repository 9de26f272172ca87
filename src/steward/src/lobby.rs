//! What a starting member shows while it is mended, and what it learns from those who call meanwhile. The server answers
//! on its ports from this.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::sync::watch;
use quorate_types::Url;

use super::wire::{self, Standing};

/// No cluster has more members.
const CALLERS_MAX: usize = 32;

/// The state of a member that waits for a repair, or to join. It is *open* during that time.
#[derive(Debug, Default)]
pub struct Lobby {
    standing: watch::Sender<Option<Standing>>,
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
        match *self.standing.borrow() {
            Some(Standing::Repairing { .. }) => "repairing",
            Some(_) => "joining",
            None => "starting",
        }
    }

    /// The answer to [`STANDING_PATH`](crate::STANDING_PATH), while the lobby is open.
    pub fn standing(&self) -> Option<Bytes> {
        self.standing.borrow().as_ref().map(wire::encode)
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

    pub(crate) fn callers(&self) -> BTreeMap<String, MonoTime> {
        self.callers.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn was_called_as(&self, id: u64) -> bool {
        self.called_as.load(Ordering::Relaxed) == id
    }

    pub(crate) fn show(&self, standing: Option<Standing>) {
        self.standing.send_replace(standing);
    }
}
