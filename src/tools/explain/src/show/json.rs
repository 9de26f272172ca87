//! The analysis as JSON, for programs. docs/incidents.md lists the fields.

use serde_json::{Value, json};

use super::story::Row;
use crate::causes::Finding;
use crate::cluster_logs::ClusterLogs;
use crate::event::{Calendar, Id, Micros};
use crate::member::{Proof, Standing};
use crate::read::stamp::civil;

fn seconds(time: Micros) -> f64 {
    time as f64 / 1e6
}

fn hex(id: Id) -> Option<String> {
    (id != 0).then(|| format!("{id:x}"))
}

impl ClusterLogs {
    /// The explanation as one JSON object.
    pub fn json(&self) -> String {
        let members = self.distinct_members().filter(|member| member.standing != Standing::Mixed).map(|member| {
            json!({
                "name": member.name,
                "id": hex(member.id),
                "program": member.program(),
                "has_log": member.has_log(),
                "is_foreign": member.standing == Standing::Foreign,
                "clock_offset_seconds": seconds(member.clock_offset),
            })
        });
        let elections = self.own_elections().iter().map(|election| {
            let leader = self.name(election.leader);
            json!({"time": self.stamp(election.at), "term": election.term, "leader": leader, "planned": election.is_planned})
        });
        let outages = self
            .outages
            .iter()
            .map(|(from, until)| json!({"from": self.stamp(*from), "seconds": seconds(until - from)}));
        let stalls = self.stalls.iter().map(|stall| {
            let (member, length) = (self.name(stall.proof.member), seconds(stall.until - stall.from));
            json!({"member": member, "from": self.stamp(stall.from), "seconds": length})
        });
        let harms = self.harms.iter().map(|harm| {
            let (trouble, member) = (&self.troubles[harm.trouble], harm.member.map(|member| self.name(member)));
            let members = Vec::from_iter(trouble.members.iter().map(|&member| self.name(member)));
            let cause = (!trouble.is_open()).then(|| json!({"kind": trouble.words().0, "members": members}));
            let (from, until) = (self.stamp(harm.from), self.stamp(harm.until));
            json!({"kind": self.harm_word(harm), "member": member, "from": from, "until": until, "elections": harm.elections, "cause": cause})
        });
        let rows = |rows: Vec<Row>| array(rows.iter().map(|row| json!({"time": self.stamp(row.at), "text": row.text})));
        let files = self.files.iter().map(
            |file| json!({"name": file.name, "lines": file.lines, "unplaced": file.unplaced, "error": file.error}),
        );
        let findings = |findings: &[Finding]| array(findings.iter().map(|finding| self.finding(*finding)));
        let (state, state_text) = self.state();
        let incidents = self.incidents.iter().map(|incident| {
            let also = Vec::from_iter(incident.also.iter().map(|finding| self.finding(*finding)));
            json!({"from": self.stamp(incident.from), "until": self.stamp(incident.until), "cause": self.finding(incident.cause), "also": also})
        });
        let commonest = self.commonest().into_iter().take(100).map(|common| {
            let members = Vec::from_iter(common.members.iter().map(|&member| self.name(member)));
            json!({"count": common.count, "members": members, "example": self.line(common.example)})
        });
        let exits = self.ends().into_iter().map(|end| {
            let lines = Vec::from_iter(end.lines.iter().map(|proof| self.line(*proof)));
            json!({"member": self.name(end.member), "time": self.stamp(end.at), "times": end.times, "lines": lines})
        });
        // Written field by field: a tree of a long story would take many times the memory of its text.
        let fields = [
            ("state", json!({"cluster": format!("{state:?}").to_lowercase(), "text": state_text}).to_string()),
            ("verdict", json!(self.verdict_word()).to_string()),
            ("harm", array(harms)),
            ("cause", json!(self.verdict.cause.map(|finding| self.finding(finding))).to_string()),
            ("also", findings(&self.verdict.also)),
            ("not_to_blame", findings(&self.verdict.harmless)),
            ("not_judged", findings(&self.verdict.not_judged)),
            ("violations", findings(&Vec::from_iter(self.violations()))),
            ("incidents", array(incidents)),
            ("commonest", array(commonest)),
            ("exits", array(exits)),
            ("cannot_know", json!(self.unknowns()).to_string()),
            ("remarks", json!(Vec::from_iter(self.differences.iter().chain(&self.remarks))).to_string()),
            ("cluster", json!(self.cluster.and_then(hex)).to_string()),
            ("from", self.stamp(self.begin).to_string()),
            ("until", self.stamp(self.end).to_string()),
            ("members", array(members)),
            ("elections", array(elections)),
            ("seconds_without_leader", json!(seconds(self.leaderless())).to_string()),
            ("without_leader", array(outages)),
            ("stalls", array(stalls)),
            ("acts_before", rows(self.acts_before())),
            ("story", rows(self.story())),
            ("files", array(files)),
        ];
        format!("{{{}}}\n", fields.map(|(name, value)| format!("\"{name}\":{value}")).join(","))
    }

    /// A time of ISO 8601. It lacks the zone or the year if the logs do.
    fn stamp(&self, at: Micros) -> Value {
        let zone = if self.members.iter().any(|member| member.lacks_zone) { "" } else { "Z" };
        match self.calendar {
            Calendar::Full => json!(format!("{}{zone}", civil(at).strftime("%Y-%m-%dT%H:%M:%S%.3f"))),
            Calendar::NoYear => json!(civil(at).strftime("--%m-%dT%H:%M:%S%.3f").to_string()),
            Calendar::NoTimes => Value::Null,
        }
    }

    fn line(&self, proof: Proof) -> Value {
        let event = self.event(proof);
        let file = &self.files[event.file as usize].name;
        json!({"file": file, "line": event.line, "member": self.name(proof.member), "time": self.stamp(event.at), "text": event.text})
    }

    fn finding(&self, finding: Finding) -> Value {
        let trouble = &self.troubles[finding.worst];
        let evidence = self.evidence(trouble, usize::MAX).into_iter().map(|proof| self.line(proof));
        json!({
            "kind": trouble.words().0,
            "members": Vec::from_iter(trouble.members.iter().map(|&member| self.name(member))),
            "text": self.sentence(finding),
            "advice": trouble.advice(self),
            "is_symptom": trouble.is_symptom(),
            "from": self.stamp(trouble.from),
            "until": if trouble.is_over { self.stamp(trouble.until) } else { Value::Null },
            "times": finding.times,
            "elections": finding.elections,
            "evidence": Vec::from_iter(evidence),
        })
    }
}

fn array(values: impl Iterator<Item = Value>) -> String {
    format!("[{}]", values.map(|value| value.to_string()).collect::<Vec<_>>().join(","))
}
