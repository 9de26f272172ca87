//! Counts how many of the failures in `CATALOGUE.md` the scenarios beside it cover.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use super::Scenario;

/// The name of the catalogue in a directory of scenarios.
pub const FILE_NAME: &str = "CATALOGUE.md";

/// The documented failures, by their numbers. Each has whether all its scenarios were good, or `None` if none was played.
pub struct Coverage(BTreeMap<String, Option<bool>>);

impl Coverage {
    /// The failures of a catalogue. None is covered yet.
    pub fn of(catalogue: &str) -> Self {
        let headings = catalogue.lines().filter_map(|line| line.strip_prefix("### "));
        Self(headings.filter_map(|heading| heading.split(' ').next()).map(|number| (number.to_owned(), None)).collect())
    }

    /// Notes a scenario that was played. It `is_good` if it passed, and its bugs were caught. The name of its file
    /// begins with the number of its failure. A partial scenario covers nothing.
    pub fn note(&mut self, scenario: &Scenario, is_good: bool) {
        let name = Path::new(&scenario.path).file_name().unwrap_or_default().to_string_lossy();
        for (_, covered) in self.0.iter_mut().filter(|(number, _)| name.starts_with(&format!("{number}-"))) {
            *covered = Some(covered.unwrap_or(true) && is_good && !scenario.is_partial());
        }
    }

    /// The numbers of the failures that are not covered.
    pub fn missing(&self) -> Vec<&str> {
        self.0.iter().filter(|(_, covered)| **covered != Some(true)).map(|(number, _)| number.as_str()).collect()
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (all, missing) = (self.0.len(), self.missing());
        write!(f, "{} of {all} failures of the catalogue are covered", all - missing.len())?;
        if missing.is_empty() { Ok(()) } else { write!(f, "; not covered: {}", missing.join(", ")) }
    }
}
