//! What `undelete` prints: its plan, its result, and the next commands.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_archive::times::Utc;
use quorate_undelete::{Deletion, Fate, Plan, Planned, Written};
use quorate_utl::Origin;
use quorate_utl::terminal::{COLUMNS, counted, wrapped};
use serde_json::{Value, json};

use super::undelete::{AT, DROP_LEASES, OVERWRITE, REV};
use super::{FROM, IDENTITY, Request, SERIES};
use crate::screen::say;
use crate::text::quoted;

/// The keys that are shown for each fate. JSON has all.
const SHOWN_KEYS: usize = 5;

/// Each fate by its name in JSON, with its words.
const FATES: [(&str, &str); 5] = [
    ("restore", "to write back"),
    ("overwrite", "to write over a newer value"),
    ("unchanged", "already there"),
    ("newer", "with a newer value, left alone"),
    ("leaseEnded", "with a lease that has ended, left out"),
];

/// Where the earlier values are from.
pub(super) struct Source {
    pub place: &'static str,
    pub revision: i64,
    pub deletion: Option<Deletion>,
    /// The origin of the deletion's last revision, or else of `revision`.
    pub origin: Option<Origin>,
}

/// The texts about a plan. They outlast it.
pub(super) struct Report<'a> {
    request: &'a Request<'a>,
    source: &'a Source,
    /// The plan for people.
    pub plan: String,
    /// The number of keys that the plan writes.
    pub writes: usize,
    counts: [usize; FATES.len()],
    json: Value,
}

fn position(fate: Fate) -> usize {
    match fate {
        Fate::Restore => 0,
        Fate::Overwrite(_) => 1,
        Fate::Unchanged => 2,
        Fate::Newer(_) => 3,
        Fate::LeaseEnded => 4,
    }
}

impl<'a> Report<'a> {
    pub fn new(request: &'a Request<'a>, source: &'a Source, plan: &Plan) -> Self {
        let (mut lines, mut counts) = (vec![wrapped(&source.sentence())], [0; FATES.len()]);
        for (at, (_, words)) in FATES.iter().enumerate() {
            let keys = || plan.keys.iter().filter(|planned| position(planned.fate) == at);
            counts[at] = keys().count();
            if counts[at] > 0 {
                lines.push(format!("\n{} {words}:", counted(counts[at], "key")));
                lines.extend(
                    keys()
                        .take(SHOWN_KEYS)
                        .map(|planned| format!("  {}", request.key_cell(&planned.pair.key, COLUMNS - 2))),
                );
                lines.extend((counts[at] > SHOWN_KEYS).then(|| format!("  and {} more", counts[at] - SHOWN_KEYS)));
            }
        }
        let written = |holds: fn(&Planned) -> bool| {
            plan.keys.iter().filter(|planned| planned.is_written() && holds(planned)).count()
        };
        let terminating = written(Planned::is_terminating);
        let notes = [
            (written(|planned| planned.lease != 0), "Attached to a lease that still runs, as before"),
            (
                written(|planned| planned.lease != planned.pair.lease),
                "Written without the lease that has ended, so never to expire",
            ),
            (plan.unmarked, "Taken from before Kubernetes set a deletionTimestamp"),
            (
                terminating,
                "WARNING: with a deletionTimestamp, so that Kubernetes deletes again unless you choose an earlier moment",
            ),
        ];
        let notes = notes.into_iter().filter(|(count, _)| *count > 0);
        lines.extend(
            notes.map(|(count, words)| format!("\n{}", wrapped(&format!("{words}: {}.", counted(count, "key"))))),
        );
        let json = if request.is_json { plan_json(source, plan, &counts, terminating) } else { Value::Null };
        Self { request, source, plan: lines.join("\n"), writes: counts[0] + counts[1], counts, json }
    }

    /// Prints the end. `written` is `None` if nothing was to be written.
    pub fn finish(mut self, written: Option<Written>) {
        let request = self.request;
        if request.is_json {
            self.json["written"] = json!(written.map(|written| json!({
                "keys": written.keys, "changed": written.changed, "leaseEnded": written.lease_ended, "revision": written.revision,
            })));
            return say!("{}", self.json);
        }
        let place = [&FROM.definition, &IDENTITY.definition, &SERIES.definition];
        // The revision stands for a time, because `10m ago` would be another moment in the next command.
        let has_moment = [&AT.definition, &REV.definition].iter().any(|flag| request.invocation.flags.has(flag));
        let again = |more: &str| {
            let moment = has_moment.then(|| format!("--rev {}", self.source.revision));
            let more: Vec<_> = moment.into_iter().chain([more.to_owned()]).collect();
            request.command(
                "undelete",
                &[&place[..], &[&OVERWRITE.definition, &DROP_LEASES.definition]].concat(),
                &more,
            )
        };
        let Written { changed, lease_ended, .. } = written.unwrap_or_default();
        match written {
            Some(written) => {
                say!("\nWrote {}. The cluster is at revision {}.", counted(written.keys, "key"), written.revision)
            }
            None if self.writes == 0 => say!("\nThere is nothing to write."),
            None => say!("\nNothing was changed."),
        }
        for (count, why) in [(changed, "a client has changed them"), (lease_ended, "their lease has ended")] {
            if count > 0 {
                say!("Left out, because {why} meanwhile: {}.", counted(count, "key"));
            }
        }
        if self.counts[position(Fate::Newer(0))] + changed > 0 {
            say!("To replace the newer values too:\n{}", again("--overwrite"));
        }
        if self.counts[position(Fate::LeaseEnded)] + lease_ended > 0 {
            say!("To write the keys of ended leases, without a lease:\n{}", again("--drop-leases"));
        }
        if let Some(earlier) = self.source.deletion.as_ref().and_then(|deletion| deletion.earlier) {
            let command = request.command("undelete", &place, &[format!("--rev {}", earlier - 1)]);
            say!("Revision {earlier} has deleted other keys. To go back to before it:\n{command}");
        }
        if written.is_none() && self.writes > 0 {
            say!("To carry out this plan:\n{}", again("--yes"));
        } else {
            let keys_only = request.is_prefix.then(|| "--keys-only".to_owned());
            say!("To see what is there now:\n{}", request.command("get", &[], keys_only.as_slice()));
        }
    }
}

impl Source {
    fn sentence(&self) -> String {
        let Self { place, revision, deletion, origin } = self;
        let Some(Deletion { keys, first, last, .. }) = deletion else {
            let time = origin.as_ref().map(|origin| format!(", which was made at {}", Utc(origin.time_ms)));
            return format!("From {place}, at revision {revision}{}.", time.unwrap_or_default());
        };
        let revisions =
            if first == last { format!("revision {last}") } else { format!("the revisions {first} to {last}") };
        let time = origin.as_ref().map(|origin| format!(", at {}", Utc(origin.time_ms)));
        let user = origin
            .as_ref()
            .filter(|origin| !origin.user.is_empty())
            .map(|origin| format!(", by {}", quoted(origin.user.as_bytes())));
        let origin = time.unwrap_or_default() + &user.unwrap_or_default();
        format!("The last deletion in {place} removed {} in {revisions}{origin}.", counted(keys.len(), "key"))
    }
}

fn plan_json(source: &Source, plan: &Plan, counts: &[usize], terminating: usize) -> Value {
    let key = |planned: &Planned| {
        json!({
            "key": STANDARD.encode(&planned.pair.key), "action": FATES[position(planned.fate)].0,
            "revision": planned.pair.mod_revision, "lease": planned.lease,
        })
    };
    let deletion = |deletion: &Deletion| {
        json!({
            "firstRevision": deletion.first, "lastRevision": deletion.last, "earlierRevision": deletion.earlier,
            "time": source.origin.as_ref().map(|origin| Utc(origin.time_ms).to_string()),
            "user": source.origin.as_ref().map(|origin| &origin.user).filter(|user| !user.is_empty()),
        })
    };
    let counts: serde_json::Map<_, _> =
        FATES.iter().zip(counts).map(|((name, _), count)| ((*name).to_owned(), json!(count))).collect();
    json!({
        "revision": source.revision, "deletion": source.deletion.as_ref().map(deletion), "counts": counts,
        "terminating": terminating, "keys": plan.keys.iter().map(key).collect::<Vec<_>>(),
    })
}
