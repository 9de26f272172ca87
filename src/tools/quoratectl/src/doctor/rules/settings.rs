//! Versions and settings that differ between members, or that are dangerous.

use std::collections::BTreeMap;

use crate::doctor::facts::Facts;
use crate::doctor::finding::Finding;
use crate::doctor::finding::Level::Warning;
use crate::doctor::look::Look;
use crate::layout::listed;

/// The names of the members, by a value that they have.
type Groups = BTreeMap<String, Vec<String>>;

fn groups(facts: &Facts, value: impl Fn(&Look) -> Option<String>) -> Groups {
    let mut groups = Groups::new();
    for (member, look) in facts.responding() {
        if let Some(value) = value(look) {
            groups.entry(value).or_default().push(member.name());
        }
    }
    groups
}

/// Who has which value, and the members outside the largest group. `None` if all have the same.
fn difference(groups: Groups) -> Option<(String, Vec<String>)> {
    let mut groups: Vec<_> = groups.into_iter().collect();
    groups.sort_by_key(|(_, names)| names.len());
    let text: Vec<String> = groups.iter().map(|(value, names)| format!("{value} on {}", listed(names))).collect();
    groups.pop();
    (!groups.is_empty()).then(|| (text.join("; "), groups.into_iter().flat_map(|(_, names)| names).collect()))
}

pub fn judge(facts: &Facts, found: &mut Vec<Finding>) {
    // Quorate beside etcd is a move, and no unfinished upgrade.
    for is_quorate in [true, false] {
        let programs = groups(facts, |look| (look.is_quorate() == Some(is_quorate)).then(|| look.program()));
        if let Some((who, few)) = difference(programs) {
            let text = format!("The members run different versions: {who}. Finish the upgrade.");
            found.push(Finding::new(Warning, "versions", few, text));
        }
    }
    let is_bad = |look: &Look| ([3, 5, 0]..=[3, 5, 2]).contains(&look.release());
    for (program, names) in groups(facts, |look| is_bad(look).then(|| look.program())) {
        let text = format!("{program} on {} can lose writes when it crashes under load. Upgrade it.", listed(&names));
        found.push(Finding::new(Warning, "bad-release", names, text));
    }
    let mut names: Vec<&str> = facts.responding().flat_map(|(_, look)| look.settings().into_keys()).collect();
    names.sort_unstable();
    names.dedup();
    for name in names {
        let mut values = groups(facts, |look| look.settings().remove(name));
        if name == "unsafe-no-fsync" {
            found.extend(values.remove("true").map(|names| {
                let text = format!("With --{name} on {}, a power failure loses acknowledged writes.", listed(&names));
                Finding::new(Warning, "no-fsync", names, text)
            }));
        } else if let Some((who, few)) = difference(values) {
            let text = format!("--{name} differs: {who}. {} Make it equal, and restart.", effect(name));
            found.push(Finding::new(Warning, "settings-differ", few, text));
        }
    }
}

fn effect(setting: &str) -> &'static str {
    match setting {
        "quota-backend-bytes" => "The smallest quota stops the writes of all.",
        "max-request-bytes" | "max-txn-ops" => "Some members refuse requests that others accept.",
        "auto-compaction-mode" | "auto-compaction-retention" => "The history depends on which member leads.",
        _ => "That causes needless elections.",
    }
}
