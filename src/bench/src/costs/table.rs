//! The table of `costs`: the figures of all servers side by side, with their ratios and goals.

use std::collections::BTreeMap;

use serde::Serialize;

use super::trial::{Goal, Outcome};
use crate::report::{self, GENERATOR_IS_THE_LIMIT, rounded};

/// A column of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Column {
    Quorate,
    /// The second quorate.
    Before,
    Etcd,
}

impl Column {
    /// The name in the table.
    pub fn name(self) -> &'static str {
        match self {
            Self::Quorate => "Quorate",
            Self::Before => "before",
            Self::Etcd => "etcd",
        }
    }
}

/// One figure of all servers.
#[derive(Clone, Debug, Serialize)]
pub struct Line {
    pub row: &'static str,
    pub title: &'static str,
    pub figure: String,
    /// A time that never came is infinite, which JSON shows as `null`.
    pub values: BTreeMap<Column, f64>,
    pub ratio_to_etcd: Option<f64>,
    pub ratio_to_before: Option<f64>,
    pub goal: Option<Goal>,
    /// `None` without a goal, or if a figure is missing that it needs.
    pub falls_short: Option<bool>,
    /// True if the figure is worse than that of the second quorate, beyond the noise.
    pub is_worse: bool,
    pub notes: Vec<String>,
}

impl Line {
    /// Leaves the figure in the table, but does not judge it.
    pub fn drop_goal(&mut self) {
        (self.goal, self.falls_short) = (None, None);
    }
}

/// Makes a line of each figure. All outcomes have the same figures. Their notes go to the first line.
pub fn lines(row: &'static str, title: &'static str, outcomes: &BTreeMap<Column, Outcome>) -> Vec<Line> {
    let Some(first) = outcomes.values().next() else { return Vec::new() };
    let mut notes: Vec<String> = outcomes
        .iter()
        .flat_map(|(column, outcome)| notes(outcome).into_iter().map(|note| format!("{}: {note}", column.name())))
        .collect();
    let mut lines = Vec::new();
    for (place, figure) in first.figures.iter().enumerate() {
        let values: BTreeMap<Column, f64> =
            outcomes.iter().filter_map(|(column, outcome)| Some((*column, outcome.figures[place].median()?))).collect();
        let own = values.get(&Column::Quorate).copied();
        let ratio = |column| {
            let other = values.get(&column).filter(|other| other.is_finite())?;
            Some(own? / other).filter(|ratio| ratio.is_finite())
        };
        let (ratio_to_etcd, ratio_to_before) = (ratio(Column::Etcd), ratio(Column::Before));
        let falls_short = figure.goal.and_then(|goal| match goal {
            Goal::RatioAtMost(limit) => ratio_to_etcd.map(|ratio| ratio > limit),
            Goal::RatioAtLeast(limit) => ratio_to_etcd.map(|ratio| ratio < limit),
            Goal::AtMost(limit) => own.map(|own| own > limit),
        });
        let of = |column| outcomes.get(&column).map(|outcome| &outcome.figures[place]);
        let is_worse =
            of(Column::Quorate).zip(of(Column::Before)).is_some_and(|(own, before)| own.is_worse_than(before));
        let (goal, figure, notes) = (figure.goal, figure.name.clone(), std::mem::take(&mut notes));
        lines.push(Line {
            row,
            title,
            figure,
            values,
            ratio_to_etcd,
            ratio_to_before,
            goal,
            falls_short,
            is_worse,
            notes,
        });
    }
    lines
}

fn notes(outcome: &Outcome) -> Vec<String> {
    let mut notes = outcome.notes.clone();
    if let Some(run) = &outcome.run {
        if run.is_generator_the_limit {
            notes.push(GENERATOR_IS_THE_LIMIT.to_owned());
        }
        if run.rate_hz.is_some_and(|rate_hz| run.per_second < 0.9 * rate_hz) {
            notes.push(format!("only {} a second", rounded(run.per_second)));
        }
    }
    notes
}

/// The table in Markdown.
pub fn markdown(columns: &[Column], lines: &[Line]) -> String {
    let is_compared = |column| columns.contains(&Column::Quorate) && columns.contains(&column);
    let mut heading = vec!["load", "figure"];
    heading.extend(columns.iter().map(|column| column.name()));
    heading.extend(is_compared(Column::Before).then_some("ratio to before"));
    heading.extend(is_compared(Column::Etcd).then_some("ratio to etcd"));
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
        row.extend(columns.iter().map(|column| cell(line.values.get(column).copied())));
        row.extend(is_compared(Column::Before).then(|| cell(line.ratio_to_before)));
        row.extend(is_compared(Column::Etcd).then(|| cell(line.ratio_to_etcd)));
        row.push(match line.goal {
            Some(Goal::RatioAtMost(limit)) => format!("≤ {limit} × etcd"),
            Some(Goal::RatioAtLeast(limit)) => format!("≥ {limit} × etcd"),
            Some(Goal::AtMost(limit)) => format!("≤ {limit}"),
            None => String::new(),
        });
        let verdict = line.falls_short.map(|falls_short| if falls_short { "**falls short**" } else { "reached" });
        row.push(verdict.into_iter().chain(line.notes.iter().map(String::as_str)).collect::<Vec<_>>().join("; "));
        rows.push(row);
    }
    report::markdown(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_figure_is_worse_only_beyond_the_spread_of_its_rounds() {
        let line = |own: &[f64], before: &[f64], goal: Option<Goal>| {
            let rounds = |values: &[f64]| {
                let mut outcome = Outcome::default().with("a", None, goal);
                values.iter().for_each(|value| outcome.add_round(Outcome::default().with("a", *value, goal)));
                outcome
            };
            lines("r", "t", &[(Column::Quorate, rounds(own)), (Column::Before, rounds(before))].into()).remove(0)
        };
        assert_eq!(line(&[9.0, 1.0, 2.0], &[3.0, 5.0], None).ratio_to_before, Some(0.5));
        assert!(line(&[13.0, 12.0], &[10.0, 11.0], None).is_worse);
        assert!(!line(&[20.0, 20.0, 10.0], &[10.0, 11.0], None).is_worse);
        assert!(!line(&[10.2, 10.3], &[10.0, 10.1], None).is_worse);
        assert!(!line(&[20.0], &[10.0], None).is_worse);
        assert!(line(&[5.0, 6.0], &[10.0, 11.0], Some(Goal::RatioAtLeast(1.0))).is_worse);
    }

    #[test]
    fn a_figure_is_judged_only_if_all_that_its_goal_needs_was_measured() {
        let outcome = |value: f64| {
            Outcome::default()
                .with("a", value, Goal::RatioAtMost(0.5))
                .with("b", value, Goal::RatioAtLeast(2.0))
                .with("c", value, Goal::AtMost(1.0))
                .with("d", None, Goal::AtMost(1.0))
        };
        let verdicts = |lines: &[Line]| lines.iter().map(|line| line.falls_short).collect::<Vec<_>>();
        let both = lines("r", "t", &[(Column::Quorate, outcome(2.0)), (Column::Etcd, outcome(5.0))].into());
        assert_eq!(verdicts(&both), [Some(false), Some(true), Some(true), None]);
        let alone = lines("r", "t", &[(Column::Quorate, outcome(1.0))].into());
        assert_eq!(verdicts(&alone), [None, None, Some(false), None]);
        let table = markdown(&[Column::Quorate, Column::Etcd], &both);
        assert!(table.contains("| `r`: t | a | 2.00 | 5.00 | 0.40 | ≤ 0.5 × etcd | reached |\n"), "{table}");
    }
}
