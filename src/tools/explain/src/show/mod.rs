//! The forms in which an analysis is shown: text, JSON, a page, and lines without names.

mod anonymous;
mod evidence;
mod harm;
mod json;
mod page;
mod state;
mod story;
mod text;

use std::collections::BTreeSet;

use crate::causes::{Cause, Finding, Incident, Trouble};
use crate::cluster_logs::ClusterLogs;
use crate::event::{Calendar, Kind, Micros};
use crate::member::{Proof, Standing};
use crate::read::stamp::civil;
use crate::words::{count, list, span};

/// What shows more than logs without a cause do.
const TO_COLLECT: &str = "What to collect: the errors of the clients with their times, the logs of all members from some minutes \
    before, and the metrics grpc_server_handled_total and etcd_server_proposals_committed_total.";

impl ClusterLogs {
    /// The trouble that is the likely cause.
    pub fn cause(&self) -> Option<&Trouble> {
        self.verdict.cause.map(|finding| &self.troubles[finding.worst])
    }

    /// The date and the time, as far as the logs have them.
    fn date(&self, at: Micros) -> String {
        match self.calendar {
            Calendar::Full => civil(at).strftime("%Y-%m-%d %H:%M:%S").to_string(),
            Calendar::NoYear => civil(at).strftime("%b %d %H:%M:%S").to_string(),
            Calendar::NoTimes => String::new(),
        }
    }

    /// The time of day, with the day if the logs cover several.
    fn time(&self, at: Micros) -> String {
        match self.calendar {
            Calendar::NoTimes => String::new(),
            _ if self.end - self.begin < 12 * 3_600_000_000 => civil(at).strftime("%H:%M:%S").to_string(),
            _ => civil(at).strftime("%b %d %H:%M:%S").to_string(),
        }
    }

    /// The file and the number of a line. The file has only as many directories as tell it from the others.
    fn place(&self, proof: Proof) -> String {
        let event = self.event(proof);
        let path = &self.files[event.file as usize].name;
        let ends = path.rmatch_indices('/').map(|(slash, _)| &path[slash..]);
        let unique =
            ends.into_iter().find(|end| self.files.iter().filter(|file| file.name.ends_with(end)).count() == 1);
        format!("{}:{}", unique.map_or(path.as_str(), |end| &end[1..]), event.line)
    }

    /// At most `most` lines that prove a trouble, in the order of time.
    fn evidence(&self, trouble: &Trouble, most: usize) -> Vec<Proof> {
        let mut proofs: Vec<Proof> = trouble.proofs.iter().copied().take(most).collect();
        proofs.sort_by_key(|proof| (self.event(*proof).at, *proof));
        proofs
    }

    /// What a finding is, how often it happened, and what it did.
    fn sentence(&self, finding: Finding) -> String {
        let trouble = &self.troubles[finding.worst];
        let mut text = trouble.what.clone();
        if trouble.waited > 0 && !trouble.is_open() {
            text += &format!(" Requests waited for up to {}.", span(trouble.waited));
        }
        if finding.times > 1 {
            text += &format!(" This happened {} times.", finding.times);
        }
        if finding.elections > 0 && !matches!(trouble.cause, Cause::Unknown | Cause::LostMajority) {
            let elections = count(finding.elections, "election");
            text += &format!(" {} {elections}.", if trouble.is_open() { "That time saw" } else { "That cost" });
        }
        text
    }

    /// A sentence with the acts of operators that precede the likely cause.
    fn preceded_by(&self) -> Option<String> {
        let acts = self.acts_before().into_iter().map(|row| format!("{} {}", self.time(row.at), row.text));
        let acts = Vec::from_iter(acts.map(|act| act.trim_start().to_owned()));
        (!acts.is_empty()).then(|| format!("Just before: {}.", acts.join("; ")))
    }

    /// The verdict for programs. No log proves that clients were served, so there is no good verdict.
    fn verdict_word(&self) -> &'static str {
        match self.cause() {
            Some(trouble) if trouble.is_symptom() => "cause-unknown",
            Some(_) => "cause-found",
            None => "not-judged",
        }
    }

    /// The verdict and the kind of the cause, in one line.
    pub fn headline(&self) -> String {
        let is_warning = |proof: &Proof| self.event(*proof).fact.kind == Kind::Warning;
        match self.cause() {
            Some(trouble) if !trouble.is_symptom() => format!("Likely cause: {}", trouble.words().1),
            Some(trouble) if trouble.cause == Cause::Unknown && trouble.proofs.first().is_some_and(is_warning) => {
                "Cause unknown: the logs show a warning that may name it".to_owned()
            }
            Some(trouble) => format!("Cause unknown: the logs show {}", trouble.words().1),
            None => "Not judged: no fault was found".to_owned(),
        }
    }

    /// For logs without a cause: what they measure, and what they cannot show.
    fn why_not_judged(&self) -> String {
        let waits = self.lines().map(|(_, event)| event).filter(|event| event.until >= self.begin);
        let waits = waits.filter(|event| matches!(event.fact.kind, Kind::SlowRequest | Kind::TimedOut));
        let slowest = match waits.map(|event| event.fact.value).max() {
            Some(longest @ 1..) => format!("The slowest logged request took {}.", span(longest)),
            Some(_) => "Requests timed out.".to_owned(),
            None => "No slow request is logged.".to_owned(),
        };
        let leader = match self.leader_at(self.end) {
            None => "No line shows that the cluster had a leader.".to_owned(),
            Some(_) if self.outages.is_empty() => "No line shows a time without a leader.".to_owned(),
            Some(_) => format!("There was no leader for {}.", span(self.leaderless())),
        };
        format!(
            "{leader} {slowest} That does not prove that clients were served: a member logs neither requests that do \
             not reach it, nor most requests that it refuses."
        )
    }

    fn is_main(&self, incident: &Incident) -> bool {
        self.verdict.cause.is_some_and(|cause| cause.worst == incident.cause.worst)
    }

    /// When an incident was, and what.
    fn incident_heading(&self, incident: &Incident) -> String {
        let trouble = &self.troubles[incident.cause.worst];
        let is_own = incident.cause.times == 1 || (trouble.cause == Cause::LostMajority && !trouble.is_over);
        let from = self.time(if is_own { trouble.from } else { incident.from }.max(self.begin));
        let time = match self.time(if is_own { trouble.until } else { incident.until }) {
            _ if from.is_empty() => from,
            _ if !trouble.is_over => format!(" (since {from})"),
            until if until == from => format!(" ({from})"),
            until => format!(" ({from} to {until})"),
        };
        let title = trouble.words().1;
        match self.cause() {
            _ if self.is_main(incident) => self.headline() + &time,
            Some(main) if main.from < trouble.from => format!("Later: {title}{time}"),
            _ => format!("Earlier: {title}{time}"),
        }
    }

    /// The elections in the time that is explained.
    fn own_elections(&self) -> &[crate::Election] {
        &self.elections[self.elections.partition_point(|election| election.at < self.begin)..]
    }

    /// The cluster, the programs and the time that the logs cover.
    fn overview(&self) -> String {
        let cluster = self.cluster.map_or_else(|| "A cluster".to_owned(), |id| format!("Cluster {id:x}"));
        let has_zones = self.members.iter().all(|member| !member.lacks_zone);
        let time = match self.calendar {
            Calendar::NoTimes => "in lines without times".to_owned(),
            _ if self.begin == self.end => format!("at {}", self.date(self.begin)),
            _ => format!(
                "for {} from {}{}",
                span(self.end - self.begin),
                self.date(self.begin),
                if has_zones { " UTC" } else { "" }
            ),
        };
        format!("{cluster}, {time}")
    }

    /// The elections, and the time without a leader if the timeline of harm may lack a part of it.
    fn totals(&self) -> String {
        let unplanned = self.own_elections().iter().filter(|election| !election.is_planned).count();
        let elections = format!("{}, {unplanned} unplanned.", count(self.own_elections().len(), "election"));
        let unseen: Micros = self.outages.iter().filter_map(|(from, _)| Some(from - self.earliest(*from)?)).sum();
        match unseen {
            0 => elections,
            _ => format!(
                "{elections} No leader for something between {} and {}: no line shows when the members exited.",
                span(self.leaderless()),
                span(self.leaderless() + unseen)
            ),
        }
    }

    /// The findings that are violations of Raft's rules.
    fn violations(&self) -> impl Iterator<Item = Finding> {
        let is_violation =
            |finding: &Finding| matches!(self.troubles[finding.worst].cause, Cause::TwoLeaders | Cause::LostWrites);
        self.verdict.cause.into_iter().chain(self.verdict.also.iter().copied()).filter(is_violation)
    }

    fn rules(&self) -> String {
        let broken: BTreeSet<_> = self.violations().map(|finding| self.troubles[finding.worst].cause.title()).collect();
        let restarts = self.members.iter().flat_map(|member| &member.downs).filter(|down| down.until.is_some()).count();
        let is_reset = |trouble: &Trouble| trouble.cause == Cause::ForcedNewCluster;
        match (broken.is_empty(), self.elections.len()) {
            (true, _) if self.troubles.iter().any(is_reset) => {
                "they do not hold across a restore or a forced start.".to_owned()
            }
            (false, _) => format!("VIOLATED: {}.", list(broken)),
            (true, 0) => "not checked; the logs have no election.".to_owned(),
            (true, terms) => {
                format!("no line shows a violation, in {} and {}.", count(terms, "term"), count(restarts, "restart"))
            }
        }
    }

    /// What the logs cannot show.
    fn unknowns(&self) -> Vec<String> {
        let mut all = Vec::from_iter(self.cause().and_then(|trouble| trouble.doubt.clone()));
        let is_missing = |member: &&crate::member::Member| !member.has_log() && member.left != Some(Micros::MIN);
        let missing: Vec<&str> =
            self.distinct_members().filter(is_missing).map(|member| member.name.as_str()).collect();
        if !missing.is_empty() && !all.iter().any(|doubt| doubt.contains("missing")) {
            all.push(format!("What {} saw: no log is given.", list(missing)));
        } else if self.members.len() == 1
            && !self.members[0].events.iter().any(|event| matches!(event.fact.kind, Kind::Added | Kind::Started(_)))
        {
            all.push("Whether the cluster has other members, and what they saw.".to_owned());
        }
        let unsure = self.members.iter().filter(|member| member.may_be_among(&self.members));
        let unsure = list(unsure.map(|member| &member.name));
        if !unsure.is_empty() {
            all.push(format!("Whether a log without an id is that of {unsure}."));
        }
        if self.members.iter().any(|member| member.standing == Standing::Mixed) {
            all.push(
                "Whom some lines are about: they have no id, and their file or host is not that of one member."
                    .to_owned(),
            );
        }
        if self.calendar == Calendar::NoTimes {
            all.push("How long anything took: the lines have no times.".to_owned());
        }
        let broken =
            self.files.iter().filter_map(|file| Some(format!("The rest of {}: {}.", file.name, file.error.as_ref()?)));
        all.extend(self.doubts.iter().cloned().chain(broken.take(3)));
        all
    }

    /// How many lines were read.
    fn reading(&self) -> String {
        let (lines, unplaced) = self.files.iter().fold((0, 0), |sum, file| (sum.0 + file.lines, sum.1 + file.unplaced));
        let read = format!("Read {} in {}", count(lines, "line"), count(self.files.len(), "file"));
        if unplaced == 0 { read + "." } else { format!("{read}; {unplaced} not recognised (--unplaced lists them).") }
    }
}
