//! Names the clients of a run by what they do: `lock holder 2`.

use std::collections::BTreeMap;

use quorate_sim_oracle::history::shown::ShownCall;

use crate::run::Observed;

/// What the clients of each workload are called.
const ROLES: &[(&str, &str)] = &[
    ("alarms", "alarm raiser"),
    ("auth", "account user"),
    ("batches", "batch writer"),
    ("bursts", "burst writer"),
    ("compaction", "compactor"),
    ("elections", "campaigner"),
    ("import", "importer"),
    ("leases", "lease holder"),
    ("lists", "list appender"),
    ("locks", "lock holder"),
    ("maintenance", "maintainer"),
    ("monitor", "monitor"),
    ("operators", "operator"),
    ("quota", "quota filler"),
    ("ranges", "range reader"),
    ("reclaim", "reclaimer"),
    ("refusals", "rule breaker"),
    ("register", "writer"),
    ("tenants", "tenant"),
    ("txns", "transactor"),
    ("undelete", "undeleter"),
    ("v2", "v2 client"),
    ("watch", "watcher"),
];

/// The name of each client that has a workload or has made a call, by its number.
pub(super) struct ClientNames(BTreeMap<u64, String>);

impl ClientNames {
    /// A client without a workload, such as that of a scenario, is named after its first call.
    pub fn of(observed: &Observed) -> Self {
        let of_workload = |name: &str| ROLES.iter().find(|(workload, _)| *workload == name).map(|(_, role)| *role);
        let mut roles: BTreeMap<_, _> =
            observed.workloads.iter().map(|(&client, workload)| (client, of_workload(workload))).collect();
        for call in &observed.calls {
            let role = roles.entry(call.client).or_default();
            *role = role.or(call.role);
        }
        let mut counts = BTreeMap::<_, u64>::new();
        let named = roles.into_iter().map(|(client, role)| {
            let role = role.unwrap_or("visitor");
            (client, format!("{role} {}", counts.entry(role).and_modify(|count| *count += 1).or_insert(1)))
        });
        Self(named.collect())
    }

    pub fn name(&self, client: u64) -> String {
        self.0.get(&client).cloned().unwrap_or_else(|| format!("client {client}"))
    }

    /// `call` as a sentence, without a full stop.
    pub fn sentence(&self, call: &ShownCall) -> String {
        format!("{} {}", self.name(call.client), call.words)
    }

    /// A checker's `text` with a name in place of each `client 3`. What is quoted stays as it is.
    pub fn put_into(&self, text: &str) -> String {
        let (mut named, mut rest, mut is_quoted) = (String::new(), text, false);
        while let Some(letter) = rest.chars().next() {
            if let Some(after) = rest.strip_prefix("client ").filter(|_| !is_quoted) {
                let (digits, after) = after.split_at(after.bytes().take_while(u8::is_ascii_digit).count());
                if let Ok(client) = digits.parse() {
                    named += &self.name(client);
                    rest = after;
                    continue;
                }
            }
            is_quoted ^= letter == '"';
            let (taken, after) = rest.split_at(match letter {
                '\\' if rest[1..].starts_with(['"', '\\']) => 2,
                '“' => rest.find('”').unwrap_or(rest.len()),
                _ => letter.len_utf8(),
            });
            named += taken;
            rest = after;
        }
        named
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_workload_has_a_role() {
        for (name, _) in crate::workloads::ALL {
            assert!(ROLES.iter().any(|(workload, _)| workload == name), "add {name} to run/page/clients.rs");
        }
    }

    #[test]
    fn clients_are_counted_by_role_and_named_outside_quotes() {
        let workloads = BTreeMap::from([(0, "locks"), (1, "watch"), (12, "locks")]);
        let names = ClientNames::of(&Observed { workloads, ..Observed::default() });
        assert_eq!(
            names.put_into(r#"client 12 put "\" client 1", client 1 saw it, not “client 1” or client 7"#),
            r#"lock holder 2 put "\" client 1", watcher 1 saw it, not “client 1” or client 7"#
        );
    }
}
