//! Carries the remaining times of leases from a leader to its chosen successor. Otherwise each transfer would
//! give a dead holder's lock its whole time again.
//!
//! The successor begins as after any election, with the whole times. Then the old leader tells it what was left, at its
//! peer port. If that is lost, or the successor is an etcd, the whole times stay. No lease ends too early:
//!
//! - The old leader has ended its count before it tells it, so it renews nothing afterwards.
//! - It has applied all entries of its term by then, so an id that was granted again has its new time.
//! - The successor leads in the very next term, so no other leader has renewed anything.
//! - A lease that the successor has renewed keeps that time, and each lease keeps the first election timeout of the term.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode};
use prost::Message;
use quorate_runtime::{bug, mark, tunable};
use quorate_types::{LeaseId, Term};

use super::lessor::now;
use super::{LeaseHandler, LeaseRevoker};
use crate::peers::peer_http;

/// The path at which a leader is told the remaining times of leases.
pub const HAND_OVER_PATH: &str = "/leases/hand-over";

/// So many leases fit into the 64 KiB that the peer port reads of a request.
const LEASES_PER_REQUEST: usize = 3000;

/// The body of a request to [`HAND_OVER_PATH`].
#[derive(Message)]
struct HandedLeases {
    /// The term in which the sender has led.
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(sfixed64, repeated, tag = "2")]
    ids: Vec<i64>,
    /// For each id, rounded up.
    #[prost(uint64, repeated, tag = "3")]
    left_ms: Vec<u64>,
}

impl LeaseRevoker {
    /// Tells the new leader this member's count, if this member has transferred leadership to it. `None` if nothing was
    /// told, or not everything.
    pub(super) async fn hand_over(&self) -> Option<()> {
        let term = self.lessor.lock().term()?;
        if self.status.transfers_in.load(Ordering::Acquire) != term.0 || bug!("hand-over-forgets-lease-times") {
            return None;
        }
        self.linearizer.linearize().await.ok()?;
        let (view, leader) = (self.reader.view(), self.status.leader()?);
        let is_next_term = view.applied().1.0 == term.0 + 1;
        let urls = view.members().iter().find(|member| member.id == leader)?.peer_urls.clone();
        drop(view);
        let ends = self.lessor.lock_in(term).filter(|_| is_next_term)?.hand_over();
        self.lessor.news.send_modify(|count| *count += 1);
        'requests: for ends in ends.chunks(tunable!("leases-handed-at-once", LEASES_PER_REQUEST, 5..=100)) {
            let now = now(&self.rt);
            let left_ms = |at| u64::try_from((now.max(at) - now).as_millis() + 1).unwrap_or(u64::MAX);
            let (ids, left_ms) = ends.iter().map(|(id, at)| (id.0, left_ms(*at))).unzip();
            let body = Bytes::from(HandedLeases { term: term.0, ids, left_ms }.encode_to_vec());
            for url in &urls {
                let (headers, limit) = (HeaderMap::new(), self.proposer.config.request_timeout());
                let response =
                    peer_http::call(&self.rt, url, Method::POST, HAND_OVER_PATH, headers, body.clone(), limit);
                if let Ok((StatusCode::OK, ..)) = response.await {
                    continue 'requests;
                }
            }
            return None;
        }
        Some(())
    }
}

impl LeaseHandler {
    /// See [`Member::take_over_leases`](crate::Member::take_over_leases).
    pub(crate) async fn take_over(&self, body: Bytes) -> bool {
        let (Ok(handed), limit) = (HandedLeases::decode(body), self.config.request_timeout()) else { return false };
        let came_at = now(&self.rt);
        // The count begins with the first applied entry of the term.
        let has_begun =
            self.lessor.counts_in(&self.status).is_some() || self.confirm_lead(limit, || Some(limit)).await.is_ok();
        let mut count = self.lessor.lock();
        if !has_begun || count.term() != handed.term.checked_add(1).map(Term) {
            return false;
        }
        mark!("lease_times_taken_over");
        for (id, left_ms) in handed.ids.into_iter().zip(handed.left_ms) {
            let left = Duration::from_millis(left_ms);
            // A time beyond the lease's own cannot be added to the clock safely, and would change nothing.
            if count.left(LeaseId(id), came_at).is_some_and(|(_, own)| left < own) {
                count.take_over(LeaseId(id), came_at + left, came_at);
            }
        }
        true
    }
}
