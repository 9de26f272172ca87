//! The analysis as a page of `quorate-report`.

use std::collections::BTreeSet;

use quorate_report::{
    Band, Body, Clock, Event, Kind as Mark, Lane, Moment, Page, Role as Shown, Section, Span, Timeline, Verdict,
};

use crate::causes::{Cause, Finding};
use crate::cluster_logs::ClusterLogs;
use crate::event::{Calendar, Kind, Micros, Role};
use crate::member::{Proof, Standing};

/// A page has at most this many lines, those nearest to the cause.
const EVENTS_MAX: usize = 50_000;

/// A table has at most this many rows.
const ROWS_MAX: usize = 1000;

/// A page has so many ends of processes, and so many kinds of warnings.
const LISTED_MAX: usize = 20;

fn table<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>) -> Body {
    Body::Table([header.map(str::to_owned)].into_iter().chain(rows).map(Vec::from).collect())
}

impl ClusterLogs {
    /// The explanation as a page, with a lane for each member.
    pub fn page(&self) -> Page {
        let cause = self.cause();
        let moment = cause.map(|cause| Moment {
            from: cause.from.max(self.begin),
            to: cause.until,
            text: cause.words().1.to_owned(),
        });
        let advice = cause.map_or(super::TO_COLLECT.to_owned(), |cause| format!("What to do: {}", cause.advice(self)));
        let sentence = self.verdict.cause.map_or_else(|| self.why_not_judged(), |finding| self.sentence(finding));
        let summary = [
            Some(self.state().1),
            Some(sentence),
            self.preceded_by(),
            self.differences.clone(),
            Some(advice),
            Some(self.totals()),
        ];
        let mut sections = Vec::new();
        let mut add = |heading: &str, body| sections.push(Section { heading: heading.to_owned(), body });
        let quoted = |proofs: &[Proof]| Body::Code(proofs.iter().map(|proof| self.quoted(*proof) + "\n").collect());
        if !self.harms.is_empty() {
            add("Measured harm", table(["time", "harm"], self.harm_rows(ROWS_MAX).0.into_iter().map(Into::into)));
        }
        if let Some(cause) = cause {
            add("The lines that show it", quoted(&self.evidence(cause, usize::MAX)));
        }
        if self.incidents.len() > 1 {
            let rows = self.incidents.iter().take(ROWS_MAX).map(|incident| {
                let advice = self.troubles[incident.cause.worst].advice(self);
                [self.incident_heading(incident), self.sentence(incident.cause), advice]
            });
            add("All incidents, the newest first", table(["incident", "what happened", "what to do"], rows));
        }
        for end in self.ends().iter().take(LISTED_MAX) {
            add(self.end_heading(end).trim_end_matches(':'), quoted(&end.lines));
        }
        let commonest: String =
            self.commonest().iter().take(LISTED_MAX).map(|common| self.common_line(common) + "\n").collect();
        if !commonest.is_empty() {
            add("The most frequent warnings and errors", Body::Code(commonest));
        }
        let sentences =
            |findings: &[Finding]| findings.iter().map(|finding| self.sentence(*finding)).collect::<Vec<_>>();
        let about_logs = [self.overview() + ".", format!("Raft's safety rules: {}", self.rules()), self.reading()];
        for (heading, sentences) in [
            ("Also", sentences(&self.verdict.also)),
            ("Not judged", sentences(&self.verdict.not_judged)),
            ("Not the cause", sentences(&self.verdict.harmless)),
            ("What the logs cannot show", self.unknowns()),
            ("The logs", about_logs.into_iter().chain(self.remarks.iter().cloned()).collect()),
        ] {
            if !sentences.is_empty() {
                add(heading, Body::Words(sentences.join("\n")));
            }
        }
        let story = self.story();
        let begin = cause.map_or(story.len(), |cause| story.partition_point(|row| row.at < cause.from));
        let first = begin.saturating_sub(ROWS_MAX / 4).min(story.len().saturating_sub(ROWS_MAX));
        let rows = story.into_iter().skip(first).take(ROWS_MAX).map(|row| [self.time(row.at), row.text]);
        add("What happened", table(["time", "event"], rows));
        Page {
            title: self.overview(),
            verdict: match cause {
                Some(cause) if cause.cause != Cause::Unknown || cause.reason.is_some() => Verdict::Bad,
                _ => Verdict::Open,
            },
            headline: self.headline(),
            summary: summary.into_iter().flatten().collect::<Vec<_>>().join("\n"),
            timeline: Timeline {
                clock: if self.calendar == Calendar::NoTimes { Clock::Run } else { Clock::Utc },
                moment,
                lanes: self.lanes(),
            },
            sections,
        }
    }

    fn lanes(&self) -> Vec<Lane> {
        let centre = self.cause().map_or(self.end, |cause| cause.from);
        let says_something = |event: &crate::event::Event| {
            !event.text.is_empty() && event.fact.kind != Kind::Alive && event.until >= self.begin
        };
        let told = self.lines().filter(|(_, event)| says_something(event));
        let mut distances = Vec::from_iter(told.map(|(_, event)| (event.at - centre).abs()));
        distances.sort_unstable();
        let reach = distances.get(EVENTS_MAX).copied().unwrap_or(Micros::MAX);
        let proofs: BTreeSet<Proof> = self.cause().into_iter().flat_map(|cause| cause.proofs.iter().copied()).collect();
        let mut lanes = Vec::new();
        for (at, member) in self.members.iter().enumerate() {
            let is_shown = |(proof, event): &(Proof, &crate::event::Event)| {
                proofs.contains(proof) || (says_something(event) && (event.at - centre).abs() < reach)
            };
            let events = self.lines_of(at).filter(is_shown).map(|(proof, event)| {
                let mark = match event.fact.kind {
                    _ if proofs.contains(&proof) => Mark::Proof,
                    Kind::Boot | Kind::Started(_) | Kind::Stopping | Kind::Transfer => Mark::Action,
                    Kind::Added | Kind::Promoted | Kind::Removed => Mark::Action,
                    Kind::QuorumLost | Kind::LostLeader => Mark::Warning,
                    kind if kind.is_warning() => Mark::Warning,
                    _ => Mark::Info,
                };
                let more = if event.count > 1 { format!(" (and {} like it)", event.count - 1) } else { String::new() };
                Event::at(event.at, mark, format!("{}{more} [{}]", event.text, self.place(proof)))
            });
            let own = self.troubles.iter().filter(|trouble| {
                trouble.members.contains(&at) && (trouble.matters() || trouble.cause == Cause::FrozenMember)
            });
            let spans =
                own.map(|trouble| Span { from: trouble.from, to: trouble.until, text: trouble.words().1.to_owned() });
            let detail = match (member.standing, member.has_log()) {
                (Standing::Foreign, _) => "another cluster".to_owned(),
                (_, false) => "no log".to_owned(),
                _ if member.id == 0 => String::new(),
                _ => format!("{:x}", member.id),
            };
            lanes.push(Lane {
                name: member.name.clone(),
                detail,
                bands: self.bands(at),
                spans: spans.collect(),
                events: events.collect(),
                ..Lane::default()
            });
        }
        let outages = self.outages.iter().map(|&(from, to)| Span { from, to, text: "no leader".to_owned() });
        lanes.push(Lane { name: "cluster".to_owned(), spans: outages.collect(), ..Lane::default() });
        lanes
    }

    fn bands(&self, member: usize) -> Vec<Band> {
        let own = &self.members[member];
        let mut changes: Vec<_> = own.downs.iter().map(|down| (down.from, Some(Shown::Down), None)).collect();
        for event in own.events.iter().filter(|event| own.down_near(event.at, 0, -1).is_none()) {
            let role = match event.fact.kind {
                Kind::Boot | Kind::Started(_) => Some(Shown::Starting),
                Kind::Became(Role::Leader) => Some(Shown::Leader),
                Kind::Leader if event.fact.peer == own.id => Some(Shown::Leader),
                Kind::Leader if own.learner_until.is_some_and(|until| event.at < until) => Some(Shown::Learner),
                Kind::Leader => Some(Shown::Follower),
                Kind::LostLeader | Kind::Became(Role::PreCandidate | Role::Candidate) => Some(Shown::Candidate),
                Kind::Hole => None,
                _ => continue,
            };
            changes.push((event.at, role, Some(event.fact.term).filter(|term| *term > 0)));
        }
        changes.sort_by_key(|(at, ..)| *at);
        changes.dedup_by_key(|(_, role, term)| (*role, *term));
        let ends = changes.iter().skip(1).map(|(at, ..)| *at).chain([self.end]);
        let bands = changes.iter().zip(ends).filter(|(_, to)| *to >= self.begin);
        bands.filter_map(|(it, to)| Some(Band { from: it.0.max(self.begin), to, role: it.1?, term: it.2 })).collect()
    }
}
