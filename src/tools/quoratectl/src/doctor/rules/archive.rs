//! Whether the changes reach the archive. Only members with `--archive` have its metrics.

use quorate_command_line::terminal::shell_word;

use super::log_of;
use crate::doctor::facts::{Facts, MemberFacts};
use crate::doctor::finding::Finding;
use crate::doctor::finding::Level::{Critical, Warning};
use crate::doctor::look::Look;
use crate::layout::{NextCommand, listed, span};

/// The archive is behind if no member knows it to be closer than this.
const LAG_SECS_MAX: f64 = 30.0;
/// A member that does not write looks at the archive only now and then.
const ONE_LAG_SECS_MAX: f64 = 120.0;

const NEEDS_TAKEOVER: &str = "quorate_archive_needs_takeover";

pub fn judge(facts: &Facts, found: &mut Vec<Finding>) {
    found.extend(not_owned(facts));
    let metric = |member: &MemberFacts, name| member.look()?.metrics.value(name);
    let lag_of = |member| Some((member, metric(member, "quorate_archive_lag_seconds")?));
    let owning = facts.members.iter().filter(|member| metric(member, NEEDS_TAKEOVER) != Some(1.0));
    let mut lags: Vec<_> = owning.filter_map(lag_of).collect();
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
        let look = facts.responding().find(|(member, _)| has_losses(member)).map(|(_, look)| look);
        let verify = NextCommand::other("quorateutl archive verify --archive").word(place(look));
        let verify = verify.remark(format!("on {}; names the gaps", names[0]));
        found.push(Finding::new(Warning, "archive-gap", names, text).then(verify));
    }
}

fn place(look: Option<&Look>) -> String {
    shell_word(look.and_then(|look| look.setting("archive")).unwrap_or("PLACE"))
}

fn not_owned(facts: &Facts) -> Option<Finding> {
    let archiving =
        || facts.responding().filter_map(|(member, look)| Some((member, look, look.metrics.value(NEEDS_TAKEOVER)?)));
    let refused = || archiving().filter(|(.., needs)| *needs > 0.0);
    let (first, look, _) = refused().next()?;
    let names = Vec::from_iter(refused().map(|(member, ..)| member.name()));
    let text = format!(
        "Nothing is backed up by {}: the archive's volume is not mounted, or the archive belongs to another cluster. The log \
         says which, at \"cannot write to the archive\". Mount the volume, or give another --archive. A takeover ends the backup \
         of any other cluster there.",
        listed(&names)
    );
    let level = if names.len() == archiving().count() { Critical } else { Warning };
    let url = shell_word(look.metrics.label(NEEDS_TAKEOVER, "peer_url").unwrap_or("URL"));
    let take = NextCommand::other("quorateutl archive take-over --archive").word(place(Some(look)));
    let take = take.word("--peer-url".to_owned()).word(url).remark(format!("on {}", first.name()));
    Some(Finding::new(level, "archive-not-owned", names, text).then(log_of(facts, first)).then(take))
}

/// What to say of the archive before any other advice at a loss of the quorum, with true if the archive has entries after `index`.
pub fn beyond(facts: &Facts, index: u64) -> (String, bool) {
    let highest = |name| facts.responding().filter_map(|(_, look)| Some(look.metrics.value(name)? as u64)).max();
    let last = highest("quorate_archive_last_index").unwrap_or(0);
    let text = if last > index {
        format!(" The archive has newer data (index {last}), which a forced start would discard.")
    } else if last == 0 && highest("quorate_archive_lag_seconds").is_some() {
        " The archive may have newer data: see `quorateutl archive list`, and restore the archive in that case."
            .to_owned()
    } else {
        String::new()
    };
    (text, last > index)
}
