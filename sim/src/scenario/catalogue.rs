//! Finds the scenarios of a directory, and counts how many of the failures in its `CATALOGUE.md` they cover.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fmt, io};

use super::Scenario;

/// The name of the catalogue in a directory of scenarios.
pub const FILE_NAME: &str = "CATALOGUE.md";

/// The folder of a catalogue whose scenarios test a user's program. They are played only if they are named.
const FOR_PROGRAMS: &str = "programs";

/// The scenario files of a directory, in the order of their names. Its folders count only if it has a catalogue.
#[expect(clippy::disallowed_methods, reason = "outside the simulated world")]
pub fn files_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let has_catalogue = directory.join(FILE_NAME).is_file();
    let (mut files, mut left) = (Vec::new(), vec![directory.to_path_buf()]);
    while let Some(folder) = left.pop() {
        for entry in std::fs::read_dir(folder)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "scenario") {
                files.push(path);
            } else if has_catalogue && path.is_dir() && !path.ends_with(FOR_PROGRAMS) {
                left.push(path);
            }
        }
    }
    files.sort_by(|a, b| (a.file_name(), a).cmp(&(b.file_name(), b)));
    Ok(files)
}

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
