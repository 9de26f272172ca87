//! The table: the medians of all servers side by side, with their ratios, and the verdict on each goal.

use std::collections::BTreeMap;

use serde::Serialize;

use super::ServerKind::{self, Before, Etcd, Quorate};
use super::figure::{Figure, Goal, Other, Outcome};
use crate::report::{self, rounded};

/// One figure of all servers. A figure with several goals has a line for each.
#[derive(Clone, Debug, Serialize)]
pub struct Line {
    pub row: &'static str,
    pub title: &'static str,
    pub figure: String,
    /// A time that never came is infinite, which JSON shows as `null`.
    pub values: BTreeMap<ServerKind, f64>,
    pub ratio_to_etcd: Option<f64>,
    /// See [`Figure::spread_of_ratio`].
    pub spread_to_etcd: Option<[f64; 2]>,
    pub ratio_to_before: Option<f64>,
    pub goal: Option<Goal>,
    /// [`Verdict::measured`] of the goal.
    pub measured: Option<f64>,
    /// `None` without a goal, or if a figure is missing that it needs.
    pub falls_short: Option<bool>,
    /// True if the figure is worse than that of the second quorate, beyond the noise.
    pub is_worse: bool,
    pub notes: Vec<String>,
}

/// One goal, and how Quorate did.
#[derive(Clone, Debug, Serialize)]
pub struct Verdict {
    pub name: String,
    pub quorate: f64,
    /// The figure that the goal compares with.
    pub other: Option<f64>,
    /// The bound for `measured`.
    limit: f64,
    /// Quorate's figure, its ratio to the other figure, or their difference.
    measured: f64,
    pub passed: bool,
}

impl Verdict {
    /// Judges `quorate`. `other` is the figure that `goal` compares with, if it has one.
    pub fn new(name: &str, goal: Goal, quorate: f64, other: Option<f64>) -> Self {
        let limit = goal.limit().0;
        let (measured, bound) = match (goal, other) {
            (_, None) => (quorate, limit),
            (Goal::MoreAtMost(..), Some(other)) => (quorate - other, other + limit),
            (_, Some(other)) => (quorate / other, other * limit),
        };
        let passed = if goal.is_lower_bound() { quorate >= bound } else { quorate <= bound };
        Self { name: name.to_owned(), quorate, other, limit, measured, passed }
    }
}

/// Makes the lines of one row, without verdicts. The notes go to the first line.
pub fn lines(row: &'static str, title: &'static str, outcomes: &BTreeMap<ServerKind, Outcome>) -> Vec<Line> {
    let mut notes: Vec<String> = outcomes
        .iter()
        .flat_map(|(kind, outcome)| outcome.notes.iter().map(|note| format!("{}: {note}", kind.title())))
        .collect();
    let mut lines: Vec<Line> = Vec::new();
    for Figure { name, goals, .. } in outcomes.values().flat_map(|outcome| &outcome.figures) {
        let of = |kind| outcomes.get(&kind)?.figure(name);
        let values: BTreeMap<_, _> = outcomes.keys().filter_map(|kind| Some((*kind, of(*kind)?.median()?))).collect();
        // A figure that no server has reached needs no line.
        if lines.iter().any(|line| line.figure == *name) || values.is_empty() && goals.is_empty() {
            continue;
        }
        let ratio_to = |kind| {
            let other = values.get(&kind).filter(|other| other.is_finite())?;
            Some(values.get(&Quorate)? / other).filter(|ratio| ratio.is_finite())
        };
        lines.extend((0..goals.len().max(1)).map(|place| Line {
            row,
            title,
            figure: name.clone(),
            values: values.clone(),
            ratio_to_etcd: ratio_to(Etcd),
            spread_to_etcd: of(Quorate).zip(of(Etcd)).and_then(|(own, etcd)| own.spread_of_ratio(etcd)),
            ratio_to_before: ratio_to(Before),
            goal: goals.get(place).copied(),
            measured: None,
            falls_short: None,
            is_worse: of(Quorate).zip(of(Before)).is_some_and(|(own, before)| own.is_worse_than(before)),
            notes: std::mem::take(&mut notes),
        }));
    }
    lines
}

/// Judges each goal whose figures were measured, and notes the verdict in its line.
pub fn judge(lines: &mut [Line]) -> Vec<Verdict> {
    let is_comparable =
        |verdict: &Verdict| verdict.other.is_none_or(|other| other.is_finite() && verdict.measured.is_finite());
    let verdicts: Vec<_> = lines.iter().map(|line| verdict(line, lines).filter(is_comparable)).collect();
    for (line, verdict) in lines.iter_mut().zip(&verdicts) {
        (line.measured, line.falls_short) = verdict.as_ref().map(|verdict| (verdict.measured, !verdict.passed)).unzip();
    }
    verdicts.into_iter().flatten().collect()
}

/// Judges the goal of `line`. `None` without a goal, or if a figure is missing that it needs.
pub fn verdict(line: &Line, all: &[Line]) -> Option<Verdict> {
    let (goal, quorate) = (line.goal?, *line.values.get(&Quorate)?);
    let other = match goal.limit().1 {
        None => None,
        Some(Other::Server(kind)) => Some(*line.values.get(&kind)?),
        Some(Other::Own(figure)) => Some(*all.iter().find(|line| line.figure == figure)?.values.get(&Quorate)?),
    };
    Some(Verdict::new(&format!("{}: {} {}", line.row, line.figure, goal.text()), goal, quorate, other))
}

/// The table in Markdown.
pub fn markdown(servers: &[ServerKind], lines: &[Line]) -> String {
    let is_compared = |kind| servers.contains(&Quorate) && servers.contains(&kind);
    let mut heading = vec!["load", "figure"];
    heading.extend(servers.iter().map(|kind| kind.title()));
    heading.extend(is_compared(Before).then_some("ratio to before"));
    heading.extend(is_compared(Etcd).then_some("ratio to etcd"));
    heading.extend(["goal", ""]);
    let mut rows = vec![heading.into_iter().map(String::from).collect()];
    let cell = |value: Option<f64>| match value {
        Some(value) if value.is_finite() => rounded(value),
        Some(_) => "never".to_owned(),
        None => "–".to_owned(),
    };
    for (place, line) in lines.iter().enumerate() {
        let is_first = place == 0 || lines[place - 1].row != line.row;
        let title = if is_first { format!("`{}`: {}", line.row, line.title) } else { String::new() };
        let mut row = vec![title, line.figure.clone()];
        row.extend(servers.iter().map(|kind| cell(line.values.get(kind).copied())));
        row.extend(is_compared(Before).then(|| cell(line.ratio_to_before)));
        let spread = line.spread_to_etcd.map(|[low, high]| format!(" ({} to {})", rounded(low), rounded(high)));
        row.extend(is_compared(Etcd).then(|| cell(line.ratio_to_etcd) + &spread.unwrap_or_default()));
        row.push(line.goal.map(Goal::text).unwrap_or_default());
        // These goals bound a number that no column shows.
        let measured = match line.goal.zip(line.measured) {
            Some((Goal::TimesAtMost(..), ratio)) => format!(": {} ×", rounded(ratio)),
            Some((Goal::MoreAtMost(..), difference)) => format!(": {difference:+.1}"),
            _ => String::new(),
        };
        let verdict =
            line.falls_short.map(|short| format!("{}{measured}", if short { "**falls short**" } else { "reached" }));
        let worse = line.is_worse.then(|| "**worse than before**".to_owned());
        row.push(verdict.into_iter().chain(worse).chain(line.notes.clone()).collect::<Vec<_>>().join("; "));
        rows.push(row);
    }
    report::markdown(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::figure::Better;

    #[test]
    fn a_figure_is_worse_only_beyond_the_spread_of_its_rounds() {
        let line = |own: &[f64], before: &[f64], better| {
            let rounds = |values: &[f64]| {
                let mut outcome = Outcome::default();
                values
                    .iter()
                    .for_each(|value| outcome.add_round(Outcome::default().with_figure("a", *value, better, [])));
                outcome
            };
            lines("r", "t", &[(Quorate, rounds(own)), (Before, rounds(before))].into()).remove(0)
        };
        assert_eq!(line(&[9.0, 1.0, 2.0], &[3.0, 5.0], Better::Lower).ratio_to_before, Some(0.5));
        assert!(line(&[13.0, 12.0], &[10.0, 11.0], Better::Lower).is_worse);
        assert!(!line(&[13.0, 12.0], &[10.0, 11.0], Better::Neither).is_worse);
        assert!(!line(&[20.0, 20.0, 10.0], &[10.0, 11.0], Better::Lower).is_worse);
        assert!(!line(&[10.2, 10.3], &[10.0, 10.1], Better::Lower).is_worse);
        assert!(!line(&[20.0], &[10.0], Better::Lower).is_worse);
        assert!(line(&[5.0, 6.0], &[10.0, 11.0], Better::Higher).is_worse);
    }

    #[test]
    fn a_figure_is_judged_only_if_all_that_its_goal_needs_was_measured() {
        let outcome = |value: f64| {
            let two_goals = [Goal::TimesAtMost(3.0, Other::Own("a")), Goal::MoreAtMost(1.0, Other::Server(Etcd))];
            Outcome::default()
                .with("a", value, Goal::RatioAtMost(0.5))
                .with("b", value, Goal::RatioAtLeast(2.0))
                .with("c", value, Goal::AtMost(1.0))
                .with("d", None, Goal::AtMost(1.0))
                .with_figure("e", 4.0 * value, Better::Lower, two_goals)
        };
        let verdicts = |lines: &mut [Line]| {
            judge(lines);
            lines.iter().map(|line| line.falls_short).collect::<Vec<_>>()
        };
        let mut both = lines("r", "t", &[(Quorate, outcome(2.0)), (Etcd, outcome(5.0))].into());
        assert_eq!(verdicts(&mut both), [Some(false), Some(true), Some(true), None, Some(true), Some(false)]);
        let mut alone = lines("r", "t", &[(Quorate, outcome(1.0))].into());
        assert_eq!(verdicts(&mut alone), [None, None, Some(false), None, Some(true), None]);
        let table = markdown(&[Quorate, Etcd], &both);
        assert!(table.contains("| `r`: t | a | 2.00 | 5.00 | 0.40 | ≤ 0.5 × etcd | reached |\n"), "{table}");
        assert!(table.contains("| ≤ 3 × “a” | **falls short**: 4.00 × |\n"), "{table}");
    }
}
