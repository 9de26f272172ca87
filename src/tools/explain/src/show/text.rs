//! The analysis as text for a terminal of 80 columns.

use textwrap::core::Word;
use textwrap::{Options, WordSplitter};

use crate::causes::{Finding, Incident};
use crate::cluster_logs::ClusterLogs;
use crate::member::Standing;
use crate::words::count;

const COLUMNS: usize = 80;

/// Without `--all`: the rows of the story, the lines of proof, and the entries of each list.
const ROWS: usize = 6;
const PROOFS: usize = 4;
const FINDINGS: usize = 2;
const MEMBERS: usize = 7;
const INCIDENTS: usize = 3;
const WARNINGS: usize = 3;
const ENDS: usize = 2;
const HARMS: usize = 4;

/// Text that is broken into lines.
#[derive(Default)]
struct Screen(String);

impl Screen {
    /// Adds a paragraph of at most `lines_max` lines. Its first line is indented by `first`, and the others by `rest`.
    fn add_at_most(&mut self, lines_max: usize, (first, rest): (usize, usize), text: &str) {
        let (first, rest) = (" ".repeat(first), " ".repeat(rest));
        let options = Options::new(COLUMNS).word_splitter(WordSplitter::NoHyphenation);
        let lines = textwrap::wrap(text.trim_end(), options.initial_indent(&first).subsequent_indent(&rest));
        for (at, line) in lines.iter().enumerate().take(lines_max) {
            match lines.get(at + 1).filter(|_| at + 1 == lines_max) {
                Some(next) => {
                    let long = format!("{line} {}", next.trim_start());
                    let fitting = Word::from(&long).break_apart(COLUMNS - "...".len()).next();
                    self.0.extend([fitting.map_or("", |start| start.word), "...\n"]);
                }
                None => self.0.extend([line, "\n"]),
            }
        }
    }

    fn add(&mut self, indents: (usize, usize), text: &str) {
        self.add_at_most(usize::MAX, indents, text);
    }

    fn gap(&mut self) {
        self.0.push('\n');
    }
}

impl ClusterLogs {
    /// The explanation. With `shows_all` nothing is left out to make it fit a screen.
    pub fn text(&self, shows_all: bool) -> String {
        let most = |usual: usize| if shows_all { usize::MAX } else { usual };
        let mut screen = Screen::default();
        screen.add((0, 2), &self.state().1);
        let (harms, others) = self.harm_rows(most(HARMS));
        for (time, sentence) in harms {
            screen.add((2, 12), format!("{time}  {sentence}").trim_start());
        }
        if others > 0 {
            screen.add((2, 2), &format!("({} of less harm; --all shows them)", count(others, "more interval")));
        }
        screen.gap();
        screen.add((0, 2), &self.overview());
        let members: Vec<_> = self.distinct_members().filter(|member| member.standing != Standing::Mixed).collect();
        let widest =
            members.iter().take(most(MEMBERS)).map(|member| member.name.chars().count()).max().unwrap_or(0).min(30);
        for member in members.iter().take(most(MEMBERS)) {
            let id = if member.id == 0 { "id unknown".to_owned() } else { format!("{:x}", member.id) };
            let more = match member.standing {
                Standing::Foreign => "of another cluster",
                Standing::Clone => "no member",
                _ if member.has_log() => member.program().unwrap_or_default(),
                _ if member.left.is_some() => "no log, removed",
                _ => "no log",
            };
            let id = if id == member.name { "" } else { &id };
            screen.add_at_most(1, (2, 4), &format!("{:widest$}  {id:16}  {more}", member.name));
        }
        if members.len() > most(MEMBERS) {
            screen.add((2, 2), &format!("and {} more", members.len() - MEMBERS));
        }
        screen.gap();
        self.add_incidents(&mut screen, shows_all);
        self.add_raw_lines(&mut screen, shows_all);
        self.add_story(&mut screen, most(ROWS));
        screen.gap();
        self.add_findings(&mut screen, "Not judged", &self.verdict.not_judged, 1, shows_all);
        self.add_findings(&mut screen, "Not the cause", &self.verdict.harmless, 1, shows_all);
        self.remarks.iter().take(most(3)).for_each(|remark| screen.add((0, 2), remark));
        screen.add((0, 2), &format!("Raft's safety rules: {}", self.rules()));
        let unknowns = self.unknowns();
        if !unknowns.is_empty() {
            screen.add(
                (0, 2),
                &format!("Cannot know: {}", unknowns.into_iter().take(most(4)).collect::<Vec<_>>().join(" ")),
            );
        }
        screen.add((0, 2), &self.reading());
        screen.0
    }

    fn add_evidence(&self, screen: &mut Screen, finding: Finding, shows_all: bool) {
        for proof in self.evidence(&self.troubles[finding.worst], if shows_all { usize::MAX } else { PROOFS }) {
            screen.add_at_most(if shows_all { usize::MAX } else { 4 }, (4, 6), &self.quoted(proof));
        }
    }

    /// Adds the incidents, the newest first. Without `shows_all`, only the main one has its lines.
    fn add_incidents(&self, screen: &mut Screen, shows_all: bool) {
        let is_shown = |(at, incident): &(usize, &Incident)| shows_all || *at < INCIDENTS || self.is_main(incident);
        let shown: Vec<_> = self.incidents.iter().enumerate().filter(is_shown).collect();
        for (_, incident) in &shown {
            let (trouble, is_whole) = (&self.troubles[incident.cause.worst], shows_all || self.is_main(incident));
            screen.add((0, 2), &self.incident_heading(incident));
            screen.add((2, 2), &self.sentence(incident.cause));
            if is_whole {
                self.add_evidence(screen, incident.cause, shows_all);
            }
            if let Some(acts) = self.is_main(incident).then(|| self.preceded_by()).flatten() {
                screen.add((2, 2), &acts);
            }
            if let Some(differences) = self.differences.as_ref().filter(|_| self.is_main(incident)) {
                screen.add((2, 2), differences);
            }
            if is_whole || !trouble.is_over {
                screen.add((0, 2), &format!("What to do: {}", trouble.advice(self)));
            }
            self.add_findings(screen, "Also", &incident.also, FINDINGS, shows_all);
            screen.gap();
        }
        if shown.len() < self.incidents.len() {
            let more = count(self.incidents.len() - shown.len(), "earlier incident");
            screen.add((0, 2), &format!("And {more}; --all shows them, and --since and --until choose one."));
            screen.gap();
        } else if shown.is_empty() {
            screen.add((0, 2), &self.headline());
            screen.add((2, 2), &self.why_not_judged());
            self.differences.iter().for_each(|differences| screen.add((2, 2), differences));
            screen.add((0, 2), super::TO_COLLECT);
            screen.gap();
        }
    }

    fn add_findings(&self, screen: &mut Screen, heading: &str, findings: &[Finding], most: usize, shows_all: bool) {
        for finding in findings.iter().take(if shows_all { usize::MAX } else { most }) {
            let time = self.time(self.troubles[finding.worst].from.max(self.begin));
            let heading = [heading, &time].join(", ");
            screen.add((0, 2), &format!("{}: {}", heading.trim_end_matches([',', ' ']), self.sentence(*finding)));
            if shows_all {
                self.add_evidence(screen, *finding, true);
            }
        }
        if !shows_all && findings.len() > most {
            screen.add((2, 2), &format!("And {} more; --all shows them.", findings.len() - most));
        }
    }

    /// Adds the last lines of processes and the commonest warnings.
    fn add_raw_lines(&self, screen: &mut Screen, shows_all: bool) {
        let most = |usual: usize| if shows_all { usize::MAX } else { usual };
        let (ends, commonest) = (self.ends(), self.commonest());
        for end in ends.iter().take(most(ENDS)) {
            screen.add((0, 2), &self.end_heading(end));
            end.lines.iter().for_each(|proof| screen.add_at_most(most(2), (4, 6), &self.quoted(*proof)));
        }
        if ends.len() > most(ENDS) {
            screen.add((2, 2), &format!("And {}; --all shows them.", count(ends.len() - ENDS, "other exit")));
        }
        if !commonest.is_empty() {
            screen.add((0, 2), "The most frequent warnings and errors:");
        }
        for common in commonest.iter().take(if shows_all { 100 } else { WARNINGS }) {
            screen.add_at_most(most(3), (4, 6), &self.common_line(common));
        }
        if !ends.is_empty() || !commonest.is_empty() {
            screen.gap();
        }
    }

    /// Adds the rows around the beginning of the cause, or the last ones.
    fn add_story(&self, screen: &mut Screen, most: usize) {
        let rows = self.story();
        let begin = self.cause().map_or(rows.len(), |cause| rows.partition_point(|row| row.at < cause.from));
        let first = begin.saturating_sub(2).min(rows.len().saturating_sub(most));
        let shown = &rows[first..rows.len().min(first.saturating_add(most))];
        screen.add((0, 2), &format!("What happened: {}", self.totals()));
        for row in shown {
            screen.add((2, 12), format!("{}  {}", self.time(row.at), row.text).trim_start());
        }
        if shown.len() < rows.len() {
            let later = rows.len() - first - shown.len();
            screen.add((2, 2), &format!("({} before and {later} after; --all shows them)", count(first, "row")));
        }
    }
}
