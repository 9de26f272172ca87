//! Answers the questions of other members (`report`).

use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};
use quorate_types::ClusterId;

use super::report::{AGE, Question, Reply, Report};
use crate::Member;
use crate::maintenance::disk_room;

/// The headers with which a process answers `GET /version` at the peer port while it waits to join, or repairs itself.
pub fn report_without_data() -> HeaderMap {
    Report { reads_v2: true, reply: Reply::NoRoom, ..Report::default() }.headers()
}

impl Member {
    /// The headers with which the peer port answers a `GET /version` that has the headers `asked`.
    pub async fn report(&self, asked: &HeaderMap) -> HeaderMap {
        let report = match Question::of(asked) {
            None => return HeaderMap::new(),
            Some(Question::Release) => Report::default(),
            Some(question) => {
                let reply = Box::pin(disk_room::answer::to(&self.parts, question)).await;
                let fitness = Some(self.parts.core.status.health.findings().own);
                Report { reply, fitness, age: self.reported_age(), ..Report::default() }
            }
        };
        Report { reads_v2: true, ..report }.headers()
    }

    /// The header with which a client port answers a `GET /version` that has the headers `asked`. Anyone may ask there,
    /// so the question has no effect, and the answer has only the age.
    pub fn public_report(&self, asked: &HeaderMap) -> Option<(HeaderName, HeaderValue)> {
        Question::of(asked)?;
        Some((AGE, Report { age: self.reported_age(), ..Report::default() }.headers().remove(AGE)?))
    }

    fn reported_age(&self) -> Option<(ClusterId, Duration)> {
        let core = &self.parts.core;
        let waited = core.status.health.findings().watchers_waited(core.rt.mono_now());
        Some((core.cluster_id, self.read_age()?.max(waited)))
    }
}
