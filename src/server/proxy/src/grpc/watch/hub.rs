//! Finds a feed for each watch, and runs the feeds.
//!
//! A feed is one watch at a member. Usually there is one main feed for a subject (a user and a key range), and all
//! watches of that subject read it. A watch that needs older events than the main feed still has gets a feed of its
//! own. As soon as the extra feed has caught up, its watches move to the main feed.
//!
//! If a member stops or loses its leader, the feed continues at another member, from the first revision that it has not
//! received.
//!
//! The proxy has one hub.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_client::WatchStream;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use quorate_runtime::select;
use quorate_types::Error;
use tonic::{Code, Status};

use super::super::call::{Caller, Upstream};
use super::super::metrics::Metrics;
use super::super::namespace::Namespace;
use super::super::revision::NewestRevision;
use super::batch::{BatchEvents, FeedBatch, News};
use super::bell::Bell;
use super::feed::{Feed, FeedEnd, FeedPoll, FeedSubject};

/// The pause before a feed goes on at another member.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// How often a feed that is not the main one requests a progress notification, to learn whether it has caught up.
const CATCH_UP_INTERVAL: Duration = Duration::from_secs(1);

/// The watch id of a member's response about all watches of a stream.
const ALL_WATCHES: i64 = -1;

/// Replaces the key of a watch request whose key is empty.
const FIRST_KEY: &[u8] = &[0];

/// All feeds.
pub struct FeedHub {
    upstream: Upstream,
    namespace: Namespace,
    revision: Arc<NewestRevision>,
    metrics: Metrics,
    feeds: Mutex<BTreeMap<FeedSubject, Vec<Arc<Feed>>>>,
}

/// A watch's place at a feed. Dropping it leaves the feed.
pub struct FeedReader {
    hub: Arc<FeedHub>,
    feed: Arc<Feed>,
    number: u64,
}

impl FeedReader {
    /// Takes the watch's next batch, or tells why there is none.
    pub fn take(&self) -> FeedPoll {
        self.feed.take(self.number)
    }

    /// Requests a progress notification from the member. It arrives as a batch.
    pub fn ask_for_progress(&self) {
        self.feed.progress_wanted.notify_one();
    }
}

impl Drop for FeedReader {
    fn drop(&mut self) {
        let mut feeds = self.hub.feeds();
        if self.feed.leave(self.number) == 0 {
            remove(&mut feeds, &self.feed);
        } else {
            self.hub.metrics.watchers_coalescing.dec();
        }
    }
}

fn remove(feeds: &mut BTreeMap<FeedSubject, Vec<Arc<Feed>>>, feed: &Arc<Feed>) {
    let Some(of_subject) = feeds.get_mut(&feed.subject) else { return };
    of_subject.retain(|other| !Arc::ptr_eq(other, feed));
    match of_subject.first() {
        None => drop(feeds.remove(&feed.subject)),
        Some(next) if feed.is_main() => next.become_main(),
        Some(_) => {}
    }
}

impl FeedHub {
    /// Creates a hub without feeds.
    pub fn new(upstream: Upstream, namespace: Namespace, revision: Arc<NewestRevision>, metrics: Metrics) -> Arc<Self> {
        Arc::new(Self { upstream, namespace, revision, metrics, feeds: Mutex::default() })
    }

    /// Adds a watch to a feed that has all events of `subject` from `revision` on. If there is no such feed, starts one
    /// in the name of `caller`.
    pub fn join(
        self: &Arc<Self>,
        subject: &FeedSubject,
        caller: &Caller,
        revision: i64,
        watch_id: i64,
        bell: &Arc<Bell>,
    ) -> FeedReader {
        let mut feeds = self.feeds();
        let of_subject = feeds.entry(subject.clone()).or_default();
        let fitting = of_subject.iter().filter(|feed| feed.covers(revision));
        if let Some(feed) = fitting.max_by_key(|feed| feed.is_main()) {
            self.metrics.watchers_coalescing.inc();
            return self.place(feed, watch_id, bell);
        }
        let is_main = !of_subject.iter().any(|feed| feed.is_main());
        let feed = Arc::new(Feed::new(subject.clone(), caller.clone(), revision, is_main));
        of_subject.push(Arc::clone(&feed));
        let reader = self.place(&feed, watch_id, bell);
        drop(feeds);
        self.upstream.rt.spawn(Box::pin(Arc::clone(self).run(feed)));
        reader
    }

    fn place(self: &Arc<Self>, feed: &Arc<Feed>, watch_id: i64, bell: &Arc<Bell>) -> FeedReader {
        FeedReader { hub: Arc::clone(self), feed: Arc::clone(feed), number: feed.join(watch_id, bell) }
    }

    /// Moves `reader` to the main feed, if that feed has all events from `revision` on. `revision` is the next revision
    /// that the watch needs.
    pub fn change_to_main(self: &Arc<Self>, reader: &mut FeedReader, revision: i64, watch_id: i64, bell: &Arc<Bell>) {
        if reader.feed.is_main() {
            return;
        }
        let feeds = self.feeds();
        let mut of_subject = feeds.get(&reader.feed.subject).into_iter().flatten();
        let Some(main) = of_subject.find(|feed| feed.is_main() && feed.covers(revision)).cloned() else { return };
        let changed = self.place(&main, watch_id, bell);
        drop(feeds);
        self.metrics.watchers_coalescing.inc();
        *reader = changed;
    }

    /// Receives the events of a feed until no watch reads it, or a member ends its watch for good.
    async fn run(self: Arc<Self>, feed: Arc<Feed>) {
        let mut without_leader = 0;
        while let Some((caller, revision)) = feed.position() {
            let Err(status) = self.follow(&feed, &caller, revision, &mut without_leader).await else { break };
            if status.message() == Error::NoLeader.message() {
                without_leader += 1;
                // Another member may still have a leader.
                feed.set_leader_lost(without_leader >= self.upstream.members.endpoints().len());
            }
            tracing::debug!(%status, "a watch goes on at another member");
            self.upstream.rt.sleep(RETRY_PAUSE).await;
        }
        remove(&mut self.feeds(), &feed);
    }

    /// Watches at one member.
    ///
    /// # Errors
    /// If the watch has failed at this member, but can continue at another member.
    async fn follow(
        &self,
        feed: &Feed,
        caller: &Caller,
        revision: i64,
        without_leader: &mut usize,
    ) -> Result<(), Status> {
        let connection = self.upstream.connection(caller).await?;
        let create = self.request(&feed.subject, revision);
        let mut watch = match WatchStream::with_watch(&connection, true, create).await {
            Err(status) if matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied) => {
                feed.end(FeedEnd::Refused {
                    header: Default::default(),
                    reason: refusal(&status),
                    caller: caller.clone(),
                });
                return Ok(());
            }
            opened => opened?,
        };
        let rt = &self.upstream.rt;
        let mut asked_at = rt.mono_now();
        loop {
            let catches_up = !feed.is_main();
            let response = select! {
                biased;
                response = watch.next() => response?.ok_or_else(|| Status::unavailable("the stream has ended"))?,
                () = feed.progress_wanted.notified() => {
                    watch.request_progress();
                    continue;
                }
                () = feed.abandoned() => return Ok(()),
                () = rt.sleep_until(asked_at + CATCH_UP_INTERVAL), if catches_up => {
                    watch.request_progress();
                    asked_at = rt.mono_now();
                    continue;
                }
            };
            if response.canceled {
                return match self.end_of(response, caller) {
                    Some(end) => {
                        feed.end(end);
                        Ok(())
                    }
                    None => Err(Status::unavailable("the member has cancelled the watch")),
                };
            }
            if response.created {
                *without_leader = 0;
                feed.set_leader_lost(false);
            } else if self.pass_on(feed, response).await == 0 {
                return Ok(());
            }
        }
    }

    /// The request for a member. As in etcd's proxy it asks for previous values, because some of the watches may want
    /// them.
    fn request(&self, subject: &FeedSubject, start_revision: i64) -> WatchCreateRequest {
        let (mut key, mut range_end) = (subject.key.clone(), subject.range_end.clone());
        if key.is_empty() {
            key = Bytes::from_static(FIRST_KEY);
        }
        self.namespace.wrap(&mut key);
        self.namespace.wrap_end(&mut range_end);
        WatchCreateRequest {
            key,
            range_end,
            start_revision,
            prev_kv: true,
            progress_notify: true,
            ..WatchCreateRequest::default()
        }
    }

    /// Gives a response to the readers, and returns how many there are.
    async fn pass_on(&self, feed: &Feed, response: WatchResponse) -> usize {
        let header = response.header.unwrap_or_default();
        let news = if response.events.is_empty() {
            News::Progress { is_asked: response.watch_id == ALL_WATCHES }
        } else {
            News::Events(Box::new(BatchEvents::new(response.events, &self.namespace)))
        };
        let batch = FeedBatch { header, news };
        // Watches that begin later must not get these events. So the batch's revision is recorded before the batch is
        // pushed to the feed.
        self.revision.see(batch.next_revision() - 1, self.upstream.rt.mono_now());
        let has_events = matches!(batch.news, News::Events(_));
        let readers = feed.push(batch).await;
        if has_events {
            self.metrics.events_coalescing.inc_by(readers.saturating_sub(1) as u64);
        }
        readers
    }

    /// Why a member has ended a watch. `None` if another member may go on with it.
    fn end_of(&self, response: WatchResponse, caller: &Caller) -> Option<FeedEnd> {
        let (header, revision) = (response.header.unwrap_or_default(), response.compact_revision);
        if revision > 0 {
            return Some(FeedEnd::Compacted { header, revision });
        }
        let reason = response.cancel_reason;
        (!reason.is_empty()).then(|| FeedEnd::Refused { header, reason, caller: caller.clone() })
    }

    fn feeds(&self) -> MutexGuard<'_, BTreeMap<FeedSubject, Vec<Arc<Feed>>>> {
        self.feeds.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The reason for a refused watch, as Go writes a gRPC error.
pub fn refusal(status: &Status) -> String {
    format!("rpc error: code = {:?} desc = {}", status.code(), status.message())
}
