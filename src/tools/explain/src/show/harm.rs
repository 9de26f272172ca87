//! The timeline of measured harm, with which each answer begins.

use crate::causes::{Harm, Reach, Trouble};
use crate::cluster_logs::ClusterLogs;
use crate::event::{Micros, SECOND};
use crate::words::{count, list, span};

/// Intervals with one cause share a row if they follow each other within this time.
const GAP: Micros = 10 * SECOND;

impl ClusterLogs {
    /// What clients have suffered, as a word for programs.
    pub(super) fn harm_word(&self, harm: &Harm) -> &'static str {
        match harm.reach {
            Reach::Slowness => "slow-requests",
            Reach::Cluster if self.troubles[harm.trouble].is_alarm && harm.wait.is_none() && harm.elections == 0 => {
                "writes-refused"
            }
            Reach::Cluster if 2 * harm.leaderless >= harm.length() => "no-leader",
            Reach::Cluster | Reach::Member => "stall",
        }
    }

    /// The kind of a trouble, with its members.
    pub(super) fn title(&self, trouble: &Trouble) -> String {
        let names = list(trouble.members.iter().map(|&member| self.name(member)));
        format!("{} ({names})", trouble.words().1).replace(" ()", "")
    }

    /// The time and the sentence of at most `most` rows, the worst ones, and the number of the others.
    pub(super) fn harm_rows(&self, most: usize) -> (Vec<(String, String)>, usize) {
        let mut rows = Vec::<(Harm, Micros)>::new();
        for harm in &self.harms {
            let mut recent = rows.iter_mut().rev().take(16);
            let is_same = |row: &Harm| (row.trouble, row.reach, row.member) == (harm.trouble, harm.reach, harm.member);
            match recent.find(|(row, _)| is_same(row) && harm.from <= row.until + GAP) {
                Some((row, length)) => {
                    (row.until, row.elections) = (harm.until, row.elections + harm.elections);
                    (row.leaderless, *length) = (row.leaderless + harm.leaderless, *length + harm.length());
                }
                None => rows.push((*harm, harm.length())),
            }
        }
        rows.sort_by_key(|(row, length)| (row.reach, -length));
        let others = rows.drain(most.min(rows.len())..).count();
        rows.sort_by_key(|(row, _)| row.from);
        let sentence = |(row, length): (Harm, Micros)| {
            let trouble = &self.troubles[row.trouble];
            let what = self.harm_word(&Harm { until: row.from + length, ..row }).replace('-', " ");
            let place = row.member.map_or(String::new(), |member| format!(" at {}", self.name(member)));
            let time = if row.until < self.end { span(length) } else { format!("at least {}", span(length)) };
            let elections =
                if row.elections == 0 { String::new() } else { format!(", {}", count(row.elections, "election")) };
            let cause = if trouble.is_open() { "unexplained".to_owned() } else { self.title(trouble) };
            (self.time(row.from.max(self.begin)), format!("{what}{place} for {time}{elections}: {cause}"))
        };
        (rows.into_iter().map(sentence).collect(), others)
    }
}
