//! The night as text for a terminal of 80 columns.

use crate::causes::Finding;
use crate::member::Standing;
use crate::night::Night;
use crate::words::count;

const COLUMNS: usize = 80;

/// Without `--all`: the rows of the story, the lines of proof, and the findings and members in a list.
const ROWS: usize = 10;
const PROOFS: usize = 4;
const FINDINGS: usize = 2;
const MEMBERS: usize = 7;

/// Text that is broken into lines.
#[derive(Default)]
struct Screen(String);

/// Most letters beyond these take two columns.
fn width(letter: char) -> usize {
    if letter < '\u{1100}' { 1 } else { 2 }
}

impl Screen {
    /// Adds a paragraph of at most `lines_max` lines. Its first line is indented by `first`, and the others by `rest`.
    fn add_at_most(&mut self, lines_max: usize, (first, rest): (usize, usize), text: &str) {
        let mut text = text.trim_end();
        for line in 1..=lines_max {
            let indent = if line == 1 { first } else { rest };
            let end_within = |columns: usize| {
                let mut used = indent;
                text.char_indices().find(|(_, letter)| {
                    used += width(*letter);
                    used > columns
                })
            };
            self.0 += &" ".repeat(indent);
            let Some((end, letter)) = end_within(COLUMNS) else {
                self.0.extend([text, "\n"]);
                return;
            };
            if line == lines_max {
                self.0.extend([&text[..end_within(COLUMNS - 3).map_or(end, |(end, _)| end)], "...\n"]);
                return;
            }
            let space = text[..end + letter.len_utf8()].rfind(' ').filter(|space| *space > end / 3);
            self.0.extend([text[..space.unwrap_or(end)].trim_end(), "\n"]);
            text = text[space.unwrap_or(end)..].trim_start();
        }
    }

    fn add(&mut self, indents: (usize, usize), text: &str) {
        self.add_at_most(usize::MAX, indents, text);
    }

    fn gap(&mut self) {
        self.0.push('\n');
    }
}

impl Night {
    /// The explanation. With `shows_all` nothing is left out to make it fit a screen.
    pub fn text(&self, shows_all: bool) -> String {
        let most = |usual: usize| if shows_all { usize::MAX } else { usual };
        let mut screen = Screen::default();
        screen.add((0, 2), &self.overview());
        let members: Vec<_> = self.members.iter().filter(|member| member.standing != Standing::Mixed).collect();
        let widest =
            members.iter().take(most(MEMBERS)).map(|member| member.name.chars().count()).max().unwrap_or(0).min(30);
        for member in members.iter().take(most(MEMBERS)) {
            let id = if member.id == 0 { "id unknown".to_owned() } else { format!("{:x}", member.id) };
            let more = match member.standing {
                Standing::Foreign => "of another cluster",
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
        screen.add((0, 2), &self.headline());
        if let Some(finding) = self.verdict.cause {
            screen.add((2, 2), &self.sentence(finding));
            self.add_evidence(&mut screen, finding, shows_all);
            screen.add((0, 2), &format!("What to do: {}", self.troubles[finding.worst].cause.advice()));
        }
        screen.gap();
        self.add_story(&mut screen, most(ROWS));
        screen.gap();
        for (heading, findings) in [("Also", &self.verdict.also), ("Not to blame", &self.verdict.harmless)] {
            for finding in findings.iter().take(most(FINDINGS)) {
                let time = self.time(self.troubles[finding.worst].from.max(self.begin));
                screen.add(
                    (0, 2),
                    &format!(
                        "{}: {}",
                        [heading, &time].join(", ").trim_end_matches([',', ' ']),
                        self.sentence(*finding)
                    ),
                );
                if shows_all {
                    self.add_evidence(&mut screen, *finding, true);
                }
            }
            if findings.len() > most(FINDINGS) {
                screen.add((2, 2), &format!("And {} more; --all shows them.", findings.len() - FINDINGS));
            }
        }
        self.remarks.iter().take(most(3)).for_each(|remark| screen.add((0, 2), remark));
        screen.add((0, 2), &format!("Raft's rules: {}", self.rules()));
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
            let event = self.event(proof);
            let line = format!("{} {} {}", self.place(proof), self.time(event.at), event.text);
            screen.add_at_most(if shows_all { usize::MAX } else { 3 }, (4, 6), &line);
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
