//! Makes a scenario from what the logs of a real cluster tell.
//!
//! `acts` turns each trouble into lines of a timeline. The draft is then played, and a line that cannot be played becomes
//! a comment that says so. What the incident cost is not expected again: the file gets a budget, which fails until the
//! settings are better. `cure` searches such settings.

mod acts;
mod cast;
pub mod cure;
mod logged;

use std::fmt::Write as _;
use std::time::Duration;

use quorate_explain::{ClusterLogs, Micros, SECOND, Trouble, count};
use quorate_sim::run::RunReport;
use quorate_sim::scenario::budget::{Harm, Impact};
use quorate_sim::scenario::{Scenario, parse};
use quorate_sim_oracle::checkers::EXPECT;

use self::acts::Step;
use self::cast::Cast;
use self::cure::{Search, Trial, Trials};
use self::logged::Logged;

/// The budget of an import, unless the incident keeps it.
const USUAL_BUDGET: [Harm; 4] = [
    Harm::Elections(0),
    Harm::WithoutService(Duration::from_secs(5)),
    Harm::LeasesLost(0, Duration::from_secs(10)),
    Harm::FailedCalls(0),
];

/// A scenario that was made from logs.
pub struct Imported {
    /// The file, with its comments.
    pub text: String,
    /// The file, parsed.
    pub scenario: Scenario,
    /// What the incident costs, and which settings help.
    pub summary: String,
    /// A run in which a checker found something. That is a defect of Quorate, or of the import.
    pub failure: Option<RunReport>,
}

/// A scenario that has not been played yet.
pub struct Draft<'a> {
    logs: &'a ClusterLogs,
    path: &'a str,
    cast: Cast,
    steps: Vec<Step>,
    left_out: Vec<String>,
    budget: Vec<Harm>,
}

impl<'a> Draft<'a> {
    /// The draft of `logs` for the file `path`.
    pub fn of(logs: &'a ClusterLogs, path: &'a str) -> Self {
        let cast = Cast::of(logs);
        let (steps, left_out) = acts::steps(logs, &cast);
        Self { logs, path, cast, steps, left_out, budget: USUAL_BUDGET.to_vec() }
    }

    /// The draft as it is now.
    pub fn scenario(&self) -> Scenario {
        self.parsed(&write(self, &[]).0)
    }

    /// The cost of the first run that is like the logs. It searches no cure.
    pub fn first_match(mut self, trials: &Trials<'_>) -> Option<Impact> {
        self.doubt().is_none().then_some(())?;
        trials.seeds.clone().find_map(|seed| {
            let mut trial = self.play(&Trials { world: trials.world.clone(), seeds: seed..seed + 1, ..*trials });
            (!self.compare(&trial).0.is_empty()).then(|| trial.impacts.remove(0).1)
        })
    }

    /// Plays the draft. Each step that cannot be played becomes a comment.
    fn play(&mut self, trials: &Trials<'_>) -> Trial {
        loop {
            let trial = trials.play(&self.scenario(), Vec::new());
            match trial.failure.as_ref().and_then(|report| self.unmet_step(report)) {
                Some((step, why)) => self.steps[step].unmet = Some(why),
                None => return trial,
            }
        }
    }

    fn parsed(&self, text: &str) -> Scenario {
        parse(self.path, text).unwrap_or_else(|error| panic!("{}", error.render(self.path, text)))
    }

    /// Plays the draft, gives it a budget that it breaks, and searches a cure.
    pub fn finish(mut self, trials: &Trials<'_>) -> Imported {
        let as_written = self.play(trials);
        // An incident that keeps the usual budget gets half of its stalls as a further limit.
        let shortest = as_written.impacts.iter().map(|(_, impact)| impact.stalled()).min();
        if let Some(time) = shortest.filter(|it| it.as_secs() >= 1 && as_written.breaking(&self.budget).is_empty()) {
            self.budget.push(Harm::Stalled(Duration::from_millis(time.as_millis() as u64 / 200 * 100)));
        }
        let (breaking, (matching, verdict)) = (as_written.breaking(&self.budget), self.compare(&as_written));
        // What helps against another incident would only make CI green.
        let mut search =
            (!matching.is_empty() && !breaking.is_empty()).then(|| trials.search(&self.scenario(), &as_written));
        let stall = acts::stall_of_etcd(self.logs);
        let etcd_would_wait = Harm::WithoutService(Duration::from_micros(stall as u64)) > self.budget[1];
        if let Some(search) = search.as_mut().filter(|_| trials.world.is_none() && etcd_would_wait) {
            let waits = |cure: &mut Trial| cure.changes.iter().any(|change| change.name == "election-timeout");
            search.in_vain.extend(search.cure.take_if(waits));
        }
        // The file begins with a run that shows the incident.
        let first = breaking.iter().find(|seed| matching.contains(seed)).or(breaking.first());
        let mut remarks = Vec::from_iter(first.filter(|seed| **seed > 0).map(|seed| format!("seed:    {seed}")));
        remarks.extend(verdict.lines().map(|line| format!("# {}", line.trim())));
        remarks.extend(search.iter().flat_map(|search| self.remarks(&as_written, search)));
        let (text, _) = write(&self, &remarks);
        let mut summary = summary(&self);
        if as_written.failure.is_none() {
            let budget = Vec::from_iter(self.budget.iter().map(Harm::to_string)).join(", ");
            let cure = cure::verdict(&self.budget, &as_written, search.as_ref());
            let _ = write!(summary, "\n{verdict}\nBudget: at most {budget}.\n{cure}");
        }
        Imported { scenario: self.parsed(&text), text, summary, failure: as_written.failure }
    }

    /// Why no replay can be compared with the logs.
    fn doubt(&self) -> Option<&'static str> {
        Some(match self.logs.cause() {
            None => "no cause was found in the logs",
            Some(cause) if cause.is_open() => {
                "the logs do not show what did most of the harm, so the file does not test this incident"
            }
            _ if !acts::plays_cause(self.logs, &self.cast) => {
                "the likely cause cannot be replayed, so the file does not test this incident"
            }
            _ if self.steps.iter().any(|step| step.unmet.is_some() && step.outcome.is_none()) => {
                "a step of the incident could not be played"
            }
            _ if self.logs.outages.iter().any(|(from, _)| self.logs.earliest(*from).is_some()) => {
                "the members died together, so no log shows when the outage began"
            }
            _ if !Logged::of(self.logs, &self.steps).has_harm() => {
                "the logs show no election and no outage to compare the replay with"
            }
            _ => return None,
        })
    }

    /// The seeds on which the replay has cost what the logs show, and a verdict on whether it is their incident.
    fn compare(&self, replay: &Trial) -> (Vec<u64>, String) {
        if let Some(why) = replay.failure.as_ref().map(|_| "the replay has failed a check").or(self.doubt()) {
            return (Vec::new(), format!("Not judged: {why}."));
        }
        let logged = Logged::of(self.logs, &self.steps);
        let matching =
            Vec::from_iter(replay.impacts.iter().filter(|(_, it)| logged.resembles(it)).map(|(seed, _)| *seed));
        let shown = replay.impacts.iter().find(|(seed, _)| matching.first().is_none_or(|first| first == seed));
        let kinds = [Harm::Elections(0), Harm::Stalled(Duration::ZERO)];
        let cost = shown.map(|(_, impact)| kinds.map(|kind| kind.in_impact(impact).to_string()).join(" and "));
        let word = if matching.is_empty() { "Not reproduced" } else { "This is the incident" };
        let (cost, seeds, matches) = (cost.unwrap_or_default(), count(replay.impacts.len(), "seed"), matching.len());
        (
            matching,
            format!("{word}: the logs have {logged}.\n  The replay has {cost}, and matches on {matches} of {seeds}."),
        )
    }

    /// The step whose line has failed in this run, and why.
    fn unmet_step(&self, report: &RunReport) -> Option<(usize, String)> {
        let violation = report.violations.first().filter(|violation| violation.checker == EXPECT)?;
        let (number, rest) = violation.what.strip_prefix("line ")?.split_once(": ")?;
        let step = write(self, &[]).1.iter().position(|line| line.is_some_and(|line| line.to_string() == number))?;
        let why = rest.split_once(": ").map_or(rest, |(_, why)| why).lines().next().unwrap_or_default();
        Some((step, format!("seed {}: {why}", report.seed)))
    }

    /// The last lines of the header: what the runs have shown.
    fn remarks(&self, as_written: &Trial, search: &Search) -> Vec<String> {
        let excess = as_written.excess(&self.budget);
        let mut lines = vec![format!("# With the settings of the logs this file fails: {excess}.")];
        match &search.cure {
            Some(cure) => {
                lines.push("# It passes with this change. Remove the # once your members have it.".to_owned());
                lines.extend(cure.changes.iter().map(|change| format!("#option:  {change}")));
            }
            None => lines.push("# The search found no setting to propose.".to_owned()),
        }
        lines
    }
}

fn cause(logs: &ClusterLogs, cast: &Cast) -> String {
    let members = logs.cause().map(|cause| cast.all(&cause.members)).filter(|members| !members.is_empty());
    format!("{}{}.", logs.headline(), members.map_or(String::new(), |members| format!(" ({members})")))
}

fn summary(Draft { logs, cast, steps, left_out, .. }: &Draft<'_>) -> String {
    let mut lines = vec![cause(logs, cast)];
    let renamed = logs.members.iter().enumerate().filter_map(|(at, member)| {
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
fn write(draft: &Draft<'_>, remarks: &[String]) -> (String, Vec<Option<usize>>) {
    let Draft { logs, cast, steps, left_out, budget, .. } = draft;
    let title = logs.cause().map_or("no cause found", |cause| cause.cause.title());
    let members = count(logs.members.iter().filter(|member| member.has_log()).count(), "member");
    let mut lines = vec![
        format!("title:   From the logs: {title}"),
        format!("source:  the logs of {members}, imported"),
        format!("then:    {}", cause(logs, cast)),
        format!("         The logs have {}.", Logged::of(logs, steps)),
    ];
    lines.extend(left_out.iter().map(|what| format!("         Not played: {what}.")));
    let spares = if cast.spares == 0 { String::new() } else { format!(" and {}", count(cast.spares, "spare machine")) };
    lines.push(format!("cluster: {}{spares}", count(cast.initial, "member")));
    lines.extend(acts::settings(logs).into_iter().map(|setting| format!("option:  {setting}")));
    let values = if logs.troubles.iter().any(Trouble::is_of_large_packets) { "pods" } else { "padding 100" };
    lines.push(format!("load:    2 register at 20 calls a second {values}"));
    lines.extend(budget.iter().map(|limit| format!("budget:  at most {limit}")));
    lines.extend(remarks.iter().cloned().chain([String::new()]));

    // Times are relative, so that the events strike a working cluster with any election timeout.
    lines.push(format!("{:25} expect all serves within {}s", "then", acts::SERVES_WITHIN_SECS));
    let (mut numbers, mut before) = (Vec::new(), None::<Micros>);
    for step in steps {
        let tenths = step.at.div_euclid(SECOND / 10);
        let pause =
            before.replace(tenths).map_or(20, |before| (tenths - before).min(acts::pause_max(logs) / (SECOND / 10)));
        if let Some(proof) = step.proof {
            let mut comment = format!("# {}: ", cast.alias(proof.member));
            let _ = write!(comment, "{:.110}", logs.anonymous_line(proof, &|member| cast.alias(member)));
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
