//! Makes a scenario from what the logs of a real cluster tell.
//!
//! `acts` turns each trouble into lines of a timeline, and what followed from it into expectations. The draft is then
//! played. A line that does not hold becomes a comment that says so, until the scenario passes on all seeds.

mod acts;
mod cast;

use std::fmt::Write as _;
use std::sync::Arc;

use quorate_explain::{Micros, Night, SECOND, count, span};

use self::acts::Step;
use self::cast::Cast;
use crate::run::{EXPECT, Options, Report, run};
use crate::scenario::{Scenario, parse};

/// A scenario that was made from logs.
pub struct Imported {
    /// The file, with its comments.
    pub text: String,
    /// The file, parsed.
    pub scenario: Scenario,
    /// What came up again in the simulation, and what did not.
    pub summary: String,
    /// A run in which a checker found something. That is a defect of Quorate, or of the import.
    pub failure: Option<Report>,
}

/// Makes the scenario of `night` for the file `path`, and checks it on `seeds` seeds. Calls `played` after each run.
pub fn import(night: &Night, path: &str, seeds: u64, played: &mut dyn FnMut()) -> Imported {
    let cast = Cast::of(night);
    let (mut steps, left_out) = acts::steps(night, &cast);
    loop {
        let (text, numbers) = write(night, &cast, &steps, &left_out);
        let scenario = parse(path, &text).unwrap_or_else(|error| panic!("{}", error.render(path, &text)));
        let shared = Arc::new(scenario.clone());
        let runs = (0..seeds).map(|seed| run(&Options::of_scenario(Arc::clone(&shared), seed)));
        let failure = runs.inspect(|_| played()).find(|report| !report.is_good());
        let unmet = failure.as_ref().and_then(|report| {
            let violation = report.violations.first().filter(|violation| violation.checker == EXPECT)?;
            let (number, rest) = violation.what.strip_prefix("line ")?.split_once(": ")?;
            let step = numbers.iter().position(|line| line.is_some_and(|line| line.to_string() == number))?;
            let why = rest.split_once(": ").map_or(rest, |(_, why)| why).lines().next().unwrap_or_default();
            Some((step, format!("seed {}: {why}", report.seed)))
        });
        match unmet {
            Some((step, why)) => steps[step].unmet = Some(why),
            None => return Imported { text, scenario, summary: summary(night, &cast, &steps, &left_out), failure },
        }
    }
}

fn cause(night: &Night, cast: &Cast) -> String {
    let Some(cause) = night.cause() else { return "The logs show no incident.".to_owned() };
    let whose = if cause.members.is_empty() { String::new() } else { format!(" ({})", cast.all(&cause.members)) };
    format!("Likely cause: {}{whose}.", cause.cause.title())
}

fn summary(night: &Night, cast: &Cast, steps: &[Step], left_out: &[String]) -> String {
    let mut lines = vec![cause(night, cast)];
    let renamed = night.members.iter().enumerate().filter_map(|(at, member)| {
        cast.machine(at)
            .filter(|machine| *machine != member.name)
            .map(|machine| format!("{machine} is {}", member.name))
    });
    let renamed = renamed.collect::<Vec<_>>().join(", ");
    lines.extend((!renamed.is_empty()).then(|| format!("In the scenario {renamed}.")));
    for step in steps {
        match (&step.outcome, &step.unmet) {
            (Some(outcome), None) => lines.push(format!("  came up again: {outcome}")),
            (Some(outcome), Some(_)) => lines.push(format!("  did not come up again: {outcome}")),
            (None, Some(_)) => lines.push(format!("  could not be played: {}", step.deed)),
            (None, None) => {}
        }
    }
    lines.extend(left_out.iter().map(|what| format!("  not played: {what}")));
    lines.dedup();
    lines.join("\n")
}

/// The text of the file, and the number of the line of each step that is played.
fn write(night: &Night, cast: &Cast, steps: &[Step], left_out: &[String]) -> (String, Vec<Option<usize>>) {
    let unplanned = night.elections.iter().filter(|election| !election.is_planned).count();
    let title = night.cause().map_or("no incident", |cause| cause.cause.title());
    let logs = count(night.members.iter().filter(|member| member.has_log()).count(), "member");
    let mut lines = vec![
        format!("title:   From the logs: {title}"),
        format!("source:  the logs of {logs}, imported"),
        format!("then:    {}", cause(night, cast)),
        format!(
            "         The logs have {}, and {} without a leader.",
            count(unplanned, "unplanned election"),
            span(night.leaderless())
        ),
    ];
    lines.extend(left_out.iter().map(|what| format!("         Not played: {what}.")));
    let spares = if cast.spares == 0 { String::new() } else { format!(" and {}", count(cast.spares, "spare machine")) };
    lines.push(format!("cluster: {}{spares}", count(cast.founders, "member")));
    lines.extend(acts::settings(night).into_iter().map(|setting| format!("option:  {setting}")));
    lines.extend(["load:    2 register at 20 calls a second padding 100".to_owned(), String::new()]);

    // Longer pauses change nothing, and would only cost time.
    let pause_max = (20 * SECOND).max(12 * night.election_timeout);
    // Times are relative, so that the events strike a working cluster with any election timeout.
    lines.push(format!("{:25} expect all serves within {}s", "then", 60 + 5 * night.election_timeout / SECOND));
    let (mut numbers, mut before) = (Vec::new(), None::<Micros>);
    for step in steps {
        let tenths = step.at.div_euclid(SECOND / 10);
        let pause = before.replace(tenths).map_or(20, |before| (tenths - before).min(pause_max / (SECOND / 10)));
        if let Some(proof) = step.proof {
            let mut comment = format!("# {}: ", cast.alias(proof.member));
            let _ = write!(comment, "{:.110}", night.anonymous_line(proof, &|member| cast.alias(member)));
            lines.push(comment);
        }
        let when = if pause == 0 { "then".to_owned() } else { format!("after {}s", pause as f64 / 10.0) };
        match (&step.outcome, &step.unmet) {
            (Some(outcome), None) => lines.push(format!("# Came up again: {outcome}.")),
            (Some(outcome), Some(why)) => lines.push(format!("# Did not come up again: {outcome} ({why}).")),
            (None, Some(why)) => lines.push(format!("# Could not be played ({why}).")),
            (None, None) => {}
        }
        if step.unmet.is_none() {
            lines.push(format!("{when:25} {}", step.deed));
        } else {
            lines.push(format!("# {:23} {}", "", step.deed));
            lines.extend((pause != 0).then(|| format!("{when:25} wait")));
        }
        numbers.push(step.unmet.is_none().then_some(lines.len()));
    }
    (lines.join("\n") + "\n", numbers)
}
