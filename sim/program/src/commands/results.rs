//! The results of many runs for a CI system: JUnit XML, and a directory with a summary and the pages of failures.

use std::fmt::Write as _;
use std::path::Path;

use clap::{ArgMatches, Command};
use quorate_report::{Body, Page, Section, Verdict, escaped};
use quorate_sim::run::{RunReport, page};

use super::output::{self, path, path_of};

/// The page that has the summary, and links to the others.
const INDEX: &str = "index.html";

/// Adds the options of [`Results::write`].
pub fn with_results(command: Command) -> Command {
    command.arg(path("junit", "FILE", "Write the results as JUnit XML")).arg(path(
        "reports",
        "DIR",
        "Write a summary to DIR/index.html, and an HTML report of each failure beside it",
    ))
}

/// Creates the directories of the results, so that a wrong path is noticed before the runs and not after them.
pub fn prepare(matches: &ArgMatches) -> Result<(), String> {
    let directories = [path_of(matches, "junit").and_then(Path::parent), path_of(matches, "reports")];
    directories.into_iter().flatten().try_for_each(output::create_directory)
}

/// What a command has tested.
pub struct Results {
    /// What was played, in a few words.
    pub title: String,
    /// The tests.
    pub cases: Vec<Case>,
    /// Figures for the summary. The first row has the names of the columns.
    pub figures: Vec<Vec<String>>,
}

/// One test: a seed, the search for a bug, or a demand.
pub struct Case {
    /// The file of its scenario, or `soak`.
    pub group: String,
    /// Its name in the group.
    pub name: String,
    /// The real time that it took, or zero if that is not known.
    pub seconds: f64,
    /// `None` if it has passed.
    pub failure: Option<Failure>,
}

/// Why a test has failed.
pub struct Failure {
    /// One sentence.
    pub headline: String,
    /// The details.
    pub text: String,
    /// The name of its page in the directory of reports, if it has one.
    pub page: Option<String>,
}

impl Case {
    /// The test of one run.
    pub fn of_run(group: &str, report: &RunReport) -> Self {
        let failure = report.violations.first().map(|first| {
            let found: String =
                report.violations.iter().map(|found| format!("{}: {}\n", found.checker, found.what)).collect();
            let text = format!("{found}replay: {}", report.replay_command);
            Failure { headline: page::headline(first.checker).to_owned(), text, page: None }
        });
        Self {
            group: group.to_owned(),
            name: format!("seed {}", report.seed),
            seconds: report.took.as_secs_f64(),
            failure,
        }
    }

    /// A test that has failed if there are `complaints`.
    pub fn of_complaints(group: &str, name: &str, complaints: &[String]) -> Self {
        let failure = complaints.first().map(|first| Failure {
            headline: first.clone(),
            text: complaints.join("\n"),
            page: None,
        });
        Self { group: group.to_owned(), name: name.to_owned(), seconds: 0.0, failure }
    }

    /// Gives the failure a page.
    pub fn link(&mut self, file: String) {
        if let Some(failure) = &mut self.failure {
            failure.page = Some(file);
        }
    }
}

impl Results {
    /// True if no test has failed.
    pub fn is_good(&self) -> bool {
        self.failures().next().is_none()
    }

    /// Fails if there is no test, as with `--seeds 0 --bug-seeds 1` for a scenario that names no bug.
    pub fn check_not_empty(&self) -> Result<(), String> {
        if self.cases.is_empty() { Err("no seed was run, so this is no pass".to_owned()) } else { Ok(()) }
    }

    fn failures(&self) -> impl Iterator<Item = (&Case, &Failure)> {
        self.cases.iter().filter_map(|case| Some((case, case.failure.as_ref()?)))
    }

    /// Writes the files that the options of [`with_results`] ask for.
    pub fn write(&self, matches: &ArgMatches) -> Result<(), String> {
        self.write_junit(matches)?;
        path_of(matches, "reports").map_or(Ok(()), |directory| output::write_page(&directory.join(INDEX), &self.page()))
    }

    /// Writes only the file of `--junit`.
    pub fn write_junit(&self, matches: &ArgMatches) -> Result<(), String> {
        path_of(matches, "junit").map_or(Ok(()), |file| output::write(file, self.junit()))
    }

    fn junit(&self) -> String {
        let counts = format!("tests=\"{}\" failures=\"{}\" errors=\"0\"", self.cases.len(), self.failures().count());
        let seconds: f64 = self.cases.iter().map(|case| case.seconds).sum();
        let mut xml = format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites {counts}>\n<testsuite name=\"{}\" {counts} time=\"{:.3}\">\n",
            escaped(&self.title),
            seconds.abs()
        );
        // Writing to a string cannot fail.
        for Case { group, name, seconds, failure } in &self.cases {
            let _ = write!(
                xml,
                "<testcase classname=\"{}\" name=\"{}\" time=\"{seconds:.3}\">",
                escaped(group),
                escaped(name)
            );
            if let Some(Failure { headline, text, page }) = failure {
                let page = page.as_ref().map_or_else(String::new, |page| format!("\nreport: {page}"));
                let _ = write!(
                    xml,
                    "<failure message=\"{}\">{}{}</failure>",
                    escaped(headline),
                    escaped(text),
                    escaped(&page)
                );
            }
            xml += "</testcase>\n";
        }
        xml + "</testsuite>\n</testsuites>\n"
    }

    fn page(&self) -> Page {
        let (tests, failed) = (self.cases.len(), self.failures().count());
        let label = |case: &Case, failure: &Failure| format!("{}, {}: {}", case.group, case.name, failure.headline);
        let links = self.failures().filter_map(|(case, failure)| Some((failure.page.clone()?, label(case, failure))));
        let links: Vec<_> = links.collect();
        let mut sections = Vec::new();
        if !links.is_empty() {
            sections.push(Section { heading: "Reports of failures".to_owned(), body: Body::Links(links) });
        }
        let others = self.failures().filter(|(_, failure)| failure.page.is_none());
        sections.extend(
            others.map(|(case, failure)| Section {
                heading: label(case, failure),
                body: Body::Code(failure.text.clone()),
            }),
        );
        sections.push(Section { heading: "Figures".to_owned(), body: Body::Table(self.figures.clone()) });
        let (verdict, headline) = match failed {
            0 => (Verdict::Good, format!("{tests} of {tests} tests passed.")),
            _ => (Verdict::Bad, format!("{failed} of {tests} tests failed.")),
        };
        Page { title: self.title.clone(), verdict, headline, sections, ..Page::default() }
    }
}
