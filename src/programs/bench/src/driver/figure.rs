//! What a row returns for one server: figures with their goals, and the values of all rounds.

use serde::Serialize;
use serde_json::Value;

use super::ServerKind;
use crate::report::{GENERATOR_IS_THE_LIMIT, RunResult, rounded};

/// Figures that differ by less than this factor count as equal.
const NOISE: f64 = 1.1;

/// What Quorate's figure should be.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Goal {
    /// At most this, in the figure's unit.
    AtMost(f64),
    /// At most this many times etcd's figure.
    RatioAtMost(f64),
    /// At least this many times etcd's figure.
    RatioAtLeast(f64),
    /// At most this many times the other figure.
    TimesAtMost(f64, Other),
    /// At most this much above the other figure.
    MoreAtMost(f64, Other),
}

/// The figure that a goal compares with.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Other {
    /// What this other server has measured for the figure that has the goal.
    Server(ServerKind),
    /// Quorate's figure with this name, in any row of the command.
    Own(&'static str),
}

impl Goal {
    /// The bound, and the figure that it refers to.
    pub fn limit(self) -> (f64, Option<Other>) {
        match self {
            Self::AtMost(limit) => (limit, None),
            Self::RatioAtMost(limit) | Self::RatioAtLeast(limit) => (limit, Some(Other::Server(ServerKind::Etcd))),
            Self::TimesAtMost(limit, other) | Self::MoreAtMost(limit, other) => (limit, Some(other)),
        }
    }

    pub fn is_lower_bound(self) -> bool {
        matches!(self, Self::RatioAtLeast(_))
    }

    /// The goal in words.
    pub fn text(self) -> String {
        let (limit, other) = self.limit();
        let sign = if self.is_lower_bound() { '≥' } else { '≤' };
        let other = match other {
            None => return format!("{sign} {limit}"),
            Some(Other::Server(kind)) => kind.name().to_owned(),
            Some(Other::Own(figure)) => format!("“{figure}”"),
        };
        if matches!(self, Self::MoreAtMost(..)) {
            format!("{sign} {other} + {limit}")
        } else {
            format!("{sign} {limit} × {other}")
        }
    }
}

/// The direction in which a figure improves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Better {
    Lower,
    Higher,
    /// The figure only describes the measurement.
    Neither,
}

/// One figure of one server.
#[derive(Clone, Debug)]
pub struct Figure {
    /// What was measured, with the unit. It is unique in its row.
    pub name: String,
    /// The value of each round in which it could be measured, in rising order.
    values: Vec<f64>,
    pub goals: Vec<Goal>,
    pub better: Better,
}

impl Figure {
    pub fn median(&self) -> Option<f64> {
        median(self.values.clone())
    }

    /// The lowest and the highest ratio of a round to any round of `other`. `None` with a single round.
    pub fn spread_of_ratio(&self, other: &Self) -> Option<[f64; 2]> {
        let spread = [self.values.first()? / other.values.last()?, self.values.last()? / other.values.first()?];
        Some(spread).filter(|spread| self.values.len() > 1 && spread.iter().all(|ratio| ratio.is_finite()))
    }

    /// True if each round is worse than each round of `before`, and the median by more than [`NOISE`].
    pub fn is_worse_than(&self, before: &Self) -> bool {
        let (low, high) = match self.better {
            Better::Lower => (before, self),
            Better::Higher => (self, before),
            Better::Neither => return false,
        };
        let has_rounds = low.values.len() > 1 && high.values.len() > 1;
        has_rounds && low.values.last() < high.values.first() && low.median().map(|low| low * NOISE) < high.median()
    }
}

/// The middle value, or the mean of the middle two. `None` without values.
pub fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    Some(f64::midpoint(values[values.len().checked_sub(1)? / 2], values[values.len() / 2]))
}

/// What one server showed in one row.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    pub figures: Vec<Figure>,
    /// The loads that the figures come from.
    pub runs: Vec<RunResult>,
    /// Objects for the command's own JSON. The driver adds the keys `server` and `round` to each.
    pub records: Vec<Value>,
    /// What a reader of the figures has to know.
    pub notes: Vec<String>,
    /// The error that ended a long row early. Its figures are shown all the same.
    pub failure: Option<String>,
}

impl Outcome {
    /// An outcome without figures of the load `run`.
    pub fn of(run: &RunResult) -> Self {
        Self::default().with_run(&run.workload, run)
    }

    /// Adds a load under the name `name`, with notes if it did not go as planned.
    pub fn with_run(mut self, name: &str, run: &RunResult) -> Self {
        let is_late = run.rate_hz.is_some_and(|rate_hz| run.per_second < 0.9 * rate_hz);
        let notes = [
            run.is_generator_the_limit.then(|| GENERATOR_IS_THE_LIMIT.to_owned()),
            is_late.then(|| format!("only {} a second", rounded(run.per_second))),
            (!run.refused.is_empty()).then(|| format!("{} calls are refused", run.refused.values().sum::<u64>())),
        ];
        self.notes.extend(notes.into_iter().flatten().map(|note| format!("{name}: {note}")));
        self.runs.push(RunResult { workload: name.to_owned(), ..run.clone() });
        self
    }

    /// Adds a figure. Lower values are better, unless the goal is a lower bound.
    pub fn with(self, name: impl Into<String>, value: impl Into<Option<f64>>, goal: impl Into<Option<Goal>>) -> Self {
        let goal = goal.into();
        let better = if goal.is_some_and(Goal::is_lower_bound) { Better::Higher } else { Better::Lower };
        self.with_figure(name, value, better, goal)
    }

    /// Adds a figure with any direction and any number of goals.
    pub fn with_figure(
        mut self,
        name: impl Into<String>,
        value: impl Into<Option<f64>>,
        better: Better,
        goals: impl IntoIterator<Item = Goal>,
    ) -> Self {
        let (name, values, goals) = (name.into(), Vec::from_iter(value.into()), Vec::from_iter(goals));
        self.figures.push(Figure { name, values, goals, better });
        self
    }

    pub fn figure(&self, name: &str) -> Option<&Figure> {
        self.figures.iter().find(|figure| figure.name == name)
    }

    /// Adds the values, the loads and the notes of another round.
    pub fn add_round(&mut self, round: Self) {
        for more in round.figures {
            if let Some(figure) = self.figures.iter_mut().find(|figure| figure.name == more.name) {
                figure.values.extend(more.values);
                figure.values.sort_by(f64::total_cmp);
            } else {
                self.figures.push(more);
            }
        }
        self.runs.extend(round.runs);
        let new_notes: Vec<_> = round.notes.into_iter().filter(|note| !self.notes.contains(note)).collect();
        self.notes.extend(new_notes);
    }
}
