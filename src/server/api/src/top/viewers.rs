//! The viewers that are present, with their tallies on each reactor.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_runtime::Rt;
use quorate_runtime::net::Address;

use super::prefix::Grouping;
use super::tally::{Counts, KeyScope, Label, Tally};

/// Each viewer adds to the cost of every call, and has a tally on each reactor.
pub const VIEWERS_MAX: usize = 4;

/// Who has done what with which keys.
#[derive(Clone, Copy)]
pub struct Usage<'a> {
    pub operation: &'static str,
    /// The bytes with which all its keys begin. `None` if it concerns no keys.
    pub keys: Option<&'a [u8]>,
    /// `None` for a client of a unix socket.
    pub client: Option<SocketAddr>,
    /// Empty if the client has not logged in.
    pub user: &'a [u8],
}

/// The address of a client, for a [`Usage`].
pub fn client(remote: &Option<impl AsRef<Address>>) -> Option<SocketAddr> {
    match remote.as_ref()?.as_ref() {
        Address::Tcp(address) => Some(*address),
        Address::Unix(_) => None,
    }
}

/// The viewers of one member.
pub struct Viewers {
    rt: Rt,
    present: AtomicUsize,
    arrivals: AtomicU64,
    reactors: Box<[ReactorTallies]>,
}

/// The alignment keeps the locks of two reactors out of one cache line.
#[derive(Default)]
#[repr(align(128))]
struct ReactorTallies(Mutex<Vec<ViewerTally>>);

struct ViewerTally {
    viewer: u64,
    grouping: Grouping,
    tally: Tally,
}

impl Viewers {
    pub fn new(rt: &Rt) -> Self {
        let reactors = (0..rt.reactor_count()).map(|_| ReactorTallies::default()).collect();
        Self { rt: Rt::clone(rt), present: AtomicUsize::new(0), arrivals: AtomicU64::new(0), reactors }
    }

    /// True while a viewer is present. Otherwise there is no need to count.
    pub fn is_viewed(&self) -> bool {
        self.present.load(Ordering::Relaxed) > 0
    }

    /// Begins to count for a new viewer. `None` if there are [`VIEWERS_MAX`] already.
    pub fn arrive(&self, grouping: &Grouping) -> Option<Viewer<'_>> {
        let one_more = |present| (present < VIEWERS_MAX).then_some(present + 1);
        self.present.fetch_update(Ordering::Relaxed, Ordering::Relaxed, one_more).ok()?;
        let number = self.arrivals.fetch_add(1, Ordering::Relaxed);
        for reactor in &self.reactors {
            let tally = ViewerTally { viewer: number, grouping: grouping.clone(), tally: Tally::new() };
            reactor.lock().push(tally);
        }
        Some(Viewer { viewers: self, number })
    }

    /// Counts for all viewers.
    pub fn add(&self, usage: &Usage<'_>, counts: Counts) {
        self.here().iter_mut().for_each(|tally| tally.add(usage, counts));
    }

    fn here(&self) -> MutexGuard<'_, Vec<ViewerTally>> {
        self.reactors[self.rt.current_reactor()].lock()
    }
}

impl ReactorTallies {
    fn lock(&self) -> MutexGuard<'_, Vec<ViewerTally>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take(&self, viewer: u64) -> Option<Tally> {
        let mut tallies = self.lock();
        let at = tallies.iter().position(|tally| tally.viewer == viewer)?;
        Some(tallies.swap_remove(at).tally)
    }
}

impl ViewerTally {
    fn add(&mut self, usage: &Usage<'_>, counts: Counts) {
        let scope = match usage.keys.map(|keys| self.grouping.prefix_of(keys)) {
            Some(Some(prefix)) => KeyScope::Prefix(prefix),
            None if self.grouping.below.is_empty() => KeyScope::NoKey,
            _ => return,
        };
        self.tally.add(Label { scope, operation: usage.operation, client: usage.client, user: usage.user }, counts);
    }
}

/// A viewer that is present. Dropping it ends its counting.
pub struct Viewer<'a> {
    viewers: &'a Viewers,
    number: u64,
}

impl Viewer<'_> {
    /// Counts for this viewer only.
    pub fn add(&self, usage: &Usage<'_>, counts: Counts) {
        let mut tallies = self.viewers.here();
        tallies.iter_mut().filter(|tally| tally.viewer == self.number).for_each(|tally| tally.add(usage, counts));
    }

    /// Ends the counting, and returns the tally of each reactor.
    pub fn leave(self) -> Vec<Tally> {
        self.viewers.reactors.iter().filter_map(|reactor| reactor.take(self.number)).collect()
    }
}

impl Drop for Viewer<'_> {
    fn drop(&mut self) {
        self.viewers.reactors.iter().for_each(|reactor| drop(reactor.take(self.number)));
        self.viewers.present.fetch_sub(1, Ordering::Relaxed);
    }
}
