//! Whether the changes reach the archive. Only members with `--archive` have its metrics.

use quorate_cli::terminal::shell_word;

use super::log_of;
use crate::doctor::facts::{Facts, MemberFacts};
use crate::doctor::finding::Finding;
use crate::doctor::finding::Level::{Critical, Warning};
use crate::layout::{NextCommand, listed, span};

/// The archive is behind if no member knows it to be closer than this.
const LAG_SECS_MAX: f64 = 30.0;
/// A member that does not write looks at the archive only now and then.
const ONE_LAG_SECS_MAX: f64 = 120.0;

pub fn judge(facts: &Facts, found: &mut Vec<Finding>) {
    let metric = |member: &MemberFacts, name| member.look()?.metrics.value(name);
    let lag_of = |member| Some((member, metric(member, "quorate_archive_lag_seconds")?));
    let mut lags: Vec<_> = facts.members.iter().filter_map(lag_of).collect();
    // A member without a leader does not know of the newest changes.
    if lags.iter().any(|(member, _)| member.has_leader()) {
        lags.retain(|(member, _)| member.has_leader());
    }
    lags.sort_by(|(_, one), (_, other)| one.total_cmp(other));
    let is_behind = lags.first().is_some_and(|(_, secs)| *secs > LAG_SECS_MAX);
    lags.retain(|(_, secs)| is_behind || *secs > ONE_LAG_SECS_MAX);
    if let Some((first, secs)) = lags.first() {
        let mut names: Vec<String> = lags.iter().map(|(member, _)| member.name()).collect();
        names.sort();
        let (level, seen) = match is_behind {
            true => (Critical, format!("The archive is {} behind: a restore would lose these changes.", span(*secs))),
            false => {
                (Warning, format!("{} cannot use the archive, and could not take over writing it.", listed(&names)))
            }
        };
        let text = format!("{seen} The log has the reason, at \"cannot write to the archive\".");
        found.push(Finding::new(level, "archive-behind", names, text).then(log_of(facts, first)));
    }
    let has_losses = |member: &&MemberFacts| metric(member, "quorate_archive_losses_total") > Some(0.0);
    let names: Vec<String> = facts.members.iter().filter(has_losses).map(MemberFacts::name).collect();
    if !names.is_empty() {
        let text = format!(
            "Since the start of {}, the archive has lost objects or changes. Some earlier states may not be restorable.",
            listed(&names)
        );
        // The place may be a directory of that machine.
        let place =
            facts.answering().find(|(member, _)| has_losses(member)).and_then(|(_, look)| look.setting("archive"));
        let place = shell_word(place.unwrap_or("PLACE"));
        let verify = NextCommand::other("quorateutl archive verify --archive").word(place);
        let verify = verify.remark(format!("on {}; names the gaps", names[0]));
        found.push(Finding::new(Warning, "archive-gap", names, text).then(verify));
    }
}
