//! Prefixes at their limits, and members that do not have the rules that the operator has written.

use std::collections::BTreeSet;

use quorate_types::HumanBytes;

use super::log_of;
use crate::doctor::facts::Facts;
use crate::doctor::finding::Finding;
use crate::doctor::finding::Level::Warning;
use crate::doctor::look::Look;
use crate::layout::NextCommand;

const NEAR: f64 = 0.8;

pub fn judge(facts: &Facts, found: &mut Vec<Finding>) {
    // All members store the same, so one of them is enough.
    if let Some(near) = facts.responding().map(|(_, look)| near(look)).max_by_key(Vec::len)
        && let Some((prefix, bytes, limit)) = near.iter().max_by(|a, b| (a.1 / a.2).total_cmp(&(b.1 / b.2)))
    {
        let [bytes, limit] = [*bytes, *limit].map(|bytes| HumanBytes(bytes as u64));
        let others =
            if near.len() > 1 { format!(" {} prefixes have 80 % or more.", near.len()) } else { String::new() };
        let advice = match facts.responding().any(|(_, look)| look.compacts_when_full()) {
            true => "Old revisions count until the retention ends: delete keys and compact, or raise the limit.",
            false => {
                "Old revisions count too: set --auto-compaction-when-full, delete keys and compact, or raise the limit."
            }
        };
        let text = format!(
            "The prefix {prefix} has {bytes}, and its limit is {limit}.{others} At the limit, its puts are refused. {advice}"
        );
        found.push(Finding::new(Warning, "prefix-limit", Vec::new(), text).then(NextCommand::own("du")));
    }
    for (member, look) in facts.responding() {
        let mut add = |kind, text| {
            found.push(Finding::new(Warning, kind, vec![member.name()], text).then(log_of(facts, member)));
        };
        if member.looks.as_ref().is_ok_and(|[first, last]| too_fast(last) > too_fast(first)) {
            add("prefix-limit", format!("{} refuses puts that exceed the rate of a prefix.", member.name()));
        }
        if look.metrics.value("quorate_prefix_rules_invalid") > Some(0.0) {
            let name = member.name();
            add("prefix-rules", format!("{name} refuses its --prefix-limits-file, and would not start again with it."));
        }
    }
    let with_metrics = facts.responding().filter(|(_, look)| look.is_quorate().is_some());
    let digest = |look: &Look| look.metrics.value("quorate_prefix_rules_digest").map(f64::to_bits);
    if with_metrics.clone().map(|(_, look)| digest(look)).collect::<BTreeSet<_>>().len() > 1 {
        let text = "The members have different prefix limits, and each enforces only its own. Give all of them the same \
                    --prefix-limits-file.";
        let names = with_metrics.map(|(member, _)| member.name()).collect();
        found.push(Finding::new(Warning, "prefix-rules", names, text.to_owned()));
    }
}

/// Each prefix that is near its limit, with its bytes and that limit.
fn near(look: &Look) -> Vec<(&str, f64, f64)> {
    let both =
        look.metrics.series("quorate_prefix_bytes").iter().zip(look.metrics.series("quorate_prefix_limit_bytes"));
    both.filter(|(used, limit)| used.label("prefix") == limit.label("prefix") && used.value >= NEAR * limit.value)
        .filter_map(|(used, limit)| Some((used.label("prefix")?, used.value, limit.value)))
        .collect()
}

fn too_fast(look: &Look) -> f64 {
    let refusals = look.metrics.series("quorate_prefix_refused_total").iter();
    refusals.filter(|sample| sample.label("limit") == Some("puts-per-second")).map(|sample| sample.value).sum()
}
