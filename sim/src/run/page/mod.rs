//! The page of a run: what went wrong in words, and a lane for each member and client.

mod clients;
mod finding;
mod lanes;
mod story;
mod times;
mod troubles;

use quorate_report::{Body, Clock, Page, Section, Timeline, Verdict};

use self::clients::ClientNames;
use self::finding::Finding;
pub use self::finding::headline;
use super::{Observed, Options, RunReport, run_observed};
use crate::bugs;

/// Plays a run and returns its page. A seed always gives the same run, so a run that has failed can be played again for
/// its page.
pub fn play(options: &Options) -> Page {
    let (report, observed) = run_observed(options);
    of(options, &report, &observed)
}

/// The page of a run that had these `options`.
pub fn of(options: &Options, report: &RunReport, observed: &Observed) -> Page {
    let names = ClientNames::of(observed);
    let finding = report.violations.first().map(|violation| Finding::of(violation, report, observed, &names));
    let lanes = lanes::all(report, observed, &names, finding.as_ref());
    let title = match &options.scenario {
        Some(scenario) => format!("{} (simulated, seed {})", scenario.title, report.seed),
        None => format!("Simulated run, seed {}", report.seed),
    };
    let mut page = match finding {
        Some(Finding { headline, words, moment, .. }) => Page {
            verdict: Verdict::Bad,
            headline: headline.to_owned(),
            summary: words,
            timeline: Timeline { clock: Clock::Run, moment, lanes },
            ..Page::default()
        },
        None => Page {
            verdict: Verdict::Good,
            headline: "The cluster kept all its promises.".to_owned(),
            summary: format!(
                "In {:.0} simulated seconds {} calls were served, {} were refused, and {} got no response. No checker found a violation.",
                report.seconds, report.acked, report.refused, report.unknown
            ),
            timeline: Timeline { clock: Clock::Run, moment: None, lanes },
            ..Page::default()
        },
    };
    page.title = title;
    if let Some(bug) = options.bug.and_then(bugs::named) {
        page.summary += &format!("\nA bug was switched on for this run ({}): {}.", bug.name, bug.what);
    }
    let mut section =
        |heading: &str, text| page.sections.push(Section { heading: heading.to_owned(), body: Body::Code(text) });
    if let Some(scenario) = &options.scenario {
        section(&format!("The scenario {}", scenario.path), scenario.to_string());
    }
    section("To play this run again", report.replay_command.clone());
    for violation in &report.violations {
        section(&format!("The whole report of the check “{}”", violation.checker), violation.what.clone());
    }
    if !report.panics.is_empty() {
        section("Panics", report.panics.join("\n"));
    }
    page
}
