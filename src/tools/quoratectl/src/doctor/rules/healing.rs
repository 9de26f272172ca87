//! Damage that a member has found in its own files, and what it has done about it.

use quorate_types::GoDuration;

use super::log_of;
use crate::doctor::facts::Facts;
use crate::doctor::finding::Finding;
use crate::doctor::finding::Level::{Critical, Warning};
use crate::doctor::look::Look;
use crate::layout::{NextCommand, span};

const DAY_SECS: f64 = 86_400.0;

pub fn judge(facts: &Facts, found: &mut Vec<Finding>) {
    let refusing = facts.responding().filter(|(_, look)| look.metrics.value("quorate_history_conflict") > Some(0.0));
    if let all @ [first, ..] = &Vec::from_iter(refusing.map(|(member, _)| member))[..] {
        let text = "Members refuse each other, because their data are of different lineages: a volume is missing or was rolled \
                    back, or only some members were restored. The members that serve may have the wrong data. Remove no \
                    directory before you have read docs/data-safety.md.";
        let names = all.iter().map(|member| member.name()).collect();
        found.push(Finding::new(Critical, "two-histories", names, text.to_owned()).then(log_of(facts, first)));
    }
    let sound = facts.voters().filter(|voter| voter.has_leader() && voter.look().is_some_and(|it| !it.is_damaged()));
    let can_repair = sound.count() > facts.voters().count() / 2;
    for (member, look) in facts.responding() {
        let name = member.name();
        let mut add =
            |level, kind, text, next| found.push(Finding::new(level, kind, vec![name.clone()], text).then(next));
        let age = |metric| look.secs_since(metric, facts.now_secs());
        if look.is_damaged() {
            let (level, advice) = match can_repair {
                true => (Warning, "It repairs itself from the others. If it does not, see --auto-repair and its log."),
                false => (
                    Critical,
                    "No majority of sound voters is seen that could repair it. Start those that are down, or restore a \
                     backup.",
                ),
            };
            let text = format!("{name} has found damage in its database, so some reads may fail there. {advice}");
            add(level, "damaged", text, log_of(facts, member));
        } else if let Some(secs) =
            age("quorate_last_scrub_timestamp_seconds").filter(|secs| *secs > scrub_age_max(look))
        {
            let text = format!("{name} has not read all its files for {}, so damage may go unnoticed.", span(secs));
            add(Warning, "scrub-old", text, log_of(facts, member));
        }
        if let Some(secs) = age("quorate_last_mended_timestamp_seconds").filter(|secs| *secs < DAY_SECS) {
            let text = format!(
                "{name} replaced its damaged or outdated files {} ago. Look at its disk: after three times in a day it \
                 gives up.",
                span(secs)
            );
            add(
                Warning,
                "mended",
                text,
                NextCommand::other("journalctl --dmesg --priority=err").remark(format!("on {name}")),
            );
        }
    }
}

/// A day, or three intervals if that is longer.
fn scrub_age_max(look: &Look) -> f64 {
    let interval = look.setting("scrub-interval").and_then(|text| GoDuration::parse(text).ok()?.positive());
    interval.map_or(0.0, |interval| 3.0 * interval.as_secs_f64()).max(DAY_SECS)
}
