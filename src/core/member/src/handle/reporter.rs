//! Responds to the questions of other members (`report`).

use http::{HeaderMap, HeaderName, HeaderValue};
use quorate_types::MemberId;

use crate::Member;
use crate::data::raise::Cause;
use crate::peers::report::{AGE, Age, MemberReport, Office, Question, RecoveryReport, Reply};
use crate::services::maintenance::disk_room;

/// The headers with which a process responds to `GET /version` at the peer port while it waits to join, or is repaired.
pub fn report_without_data() -> HeaderMap {
    MemberReport { reads_v2: true, reply: Reply::NoRoom, ..MemberReport::default() }.headers()
}

impl Member {
    /// The headers with which the peer port responds to a `GET /version` that has the headers `asked`.
    pub async fn report(&self, asked: &HeaderMap) -> HeaderMap {
        let report = match Question::of(asked) {
            None => return HeaderMap::new(),
            Some(Question::Release) => MemberReport { recovery: Some(self.recovery()), ..MemberReport::default() },
            Some(question) => {
                if let Question::PriorityOf(id, priority) = question
                    && self.view().members().iter().any(|member| member.id == id)
                {
                    self.parts.core.status.health.findings().priorities.insert(id, priority);
                }
                let reply = Box::pin(disk_room::respond::to(
                    &self.parts.core,
                    &self.parts.readers,
                    &self.parts.transport,
                    question,
                ))
                .await;
                let fitness = Some(self.parts.core.status.health.findings().own);
                MemberReport {
                    reply,
                    fitness,
                    age: self.reported_age(),
                    office: Some(self.office()),
                    ..MemberReport::default()
                }
            }
        };
        MemberReport { reads_v2: true, ..report }.headers()
    }

    /// The header with which a client port responds to a `GET /version` that has the headers `asked`. Anyone may ask
    /// there, so the question has no effect, and the response has only the age.
    pub fn public_report(&self, asked: &HeaderMap) -> Option<(HeaderName, HeaderValue)> {
        Question::of(asked)?;
        Some((AGE, MemberReport { age: self.reported_age(), ..MemberReport::default() }.headers().remove(AGE)?))
    }

    fn recovery(&self) -> RecoveryReport {
        let status = *self.parts.core.status.recovery();
        // The revision of a backup is no news to the members that were restored from it too.
        let own = if status.cause == Some(Cause::Restored) { 0 } else { self.view().revision().0 };
        let guard_secs = status.guard_left(self.parts.core.rt.mono_now()).as_secs();
        let is_copy = status.cause == Some(Cause::Copied);
        RecoveryReport { is_open: status.is_open, is_copy, highest: status.highest.max(own), guard_secs }
    }

    fn office(&self) -> Office {
        let (core, mut reaches) = (&self.parts.core, self.view().conf_state().voters.clone());
        reaches.retain(|id| self.parts.transport.active_since(MemberId(*id)).is_some());
        let (priority, is_standby) = (core.config.leader_priority, core.config.is_standby);
        Office { id: core.own.0, priority, is_standby, is_pausing: core.status.health.findings().is_pausing, reaches }
    }

    fn reported_age(&self) -> Option<Age> {
        let core = &self.parts.core;
        let waited = core.status.health.findings().watchers_waited(core.rt.mono_now());
        let (age, compacted) = (self.read_age()?.max(waited), self.view().compact_revision());
        Some(Age { cluster: core.cluster_id, age, compacted })
    }
}
