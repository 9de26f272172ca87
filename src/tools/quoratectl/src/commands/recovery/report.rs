//! What `undelete` prints: its plan, its result, and the next commands. It also decides the exit status.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use quorate_archive::times::Utc;
use quorate_command_line::flag::Definition;
use quorate_command_line::terminal::{COLUMNS, command, counted, shell_word, wrapped};
use quorate_undelete::{Deletion, Fate, Plan, Planned, Written};
use serde_json::{Value, json};

use super::source::{Other, Source};
use super::undelete::{DROP_LEASES, OVERWRITE};
use super::{Request, SHOWN_DELETIONS, SOURCE, cell, revisions, whole_seconds};
use crate::failure::{Exit, Failure};
use crate::layout;
use crate::screen::say;
use crate::text::quoted;

/// The keys that are shown for each fate, unless all are.
const SHOWN_KEYS: usize = 5;

/// Each fate by its name in JSON, with its words.
const FATES: [(&str, &str); 8] = [
    ("restore", "to write back"),
    ("overwrite", "to write over a newer value"),
    ("unchanged", "already there"),
    ("newer", "with a newer value, left alone"),
    ("leaseEnded", "with a lease that has ended, left out"),
    ("terminating", "that Kubernetes was deleting already, left out"),
    ("changed", "that a client has changed since the plan was shown, left alone"),
    ("held", "that a client holds with another lease, left alone"),
];
/// JSON has the numbers of this many fates in `counts`, and the others beside it.
const COUNTED_FATES: usize = 5;

/// A plan with all that is said about it.
pub(super) struct UndeleteReport<'a> {
    pub request: &'a Request<'a>,
    pub source: &'a Source,
    pub plan: &'a Plan,
    /// The operator has not said which deletion is meant.
    pub is_guess: bool,
    /// The value for `--plan`.
    pub pin: String,
    /// The namespaces of Kubernetes that the plan's keys belong to, and that are missing.
    pub lost: Vec<String>,
}

/// What has come of a plan.
pub(super) struct Done {
    pub written: Written,
    pub deleted_again: Vec<Bytes>,
    /// Keys that are there, although a client has deleted them during the writing.
    pub revived: Vec<Bytes>,
}

fn position(fate: Fate) -> usize {
    match fate {
        Fate::Restore => 0,
        Fate::Overwrite(_) => 1,
        Fate::Unchanged => 2,
        Fate::Newer(_) => 3,
        Fate::LeaseEnded => 4,
        Fate::Terminating => 5,
        Fate::Changed => 6,
        Fate::Held => 7,
    }
}

impl UndeleteReport<'_> {
    /// The number of keys that the plan writes.
    pub fn writes(&self) -> usize {
        self.written_with(|_| true)
    }

    fn written_with(&self, holds: fn(&Planned) -> bool) -> usize {
        self.plan.keys.iter().filter(|planned| planned.is_written() && holds(planned)).count()
    }

    fn count(&self, fate: Fate) -> usize {
        self.plan.keys.iter().filter(|planned| position(planned.fate) == position(fate)).count()
    }

    /// The number of values to write that may have a mark of Kubernetes which cannot be seen.
    fn unseen(&self) -> usize {
        if self.source.is_before_teardown { 0 } else { self.written_with(Planned::may_be_terminating) }
    }

    /// The plan for people.
    pub fn text(&self) -> String {
        let mut parts = vec![wrapped(&self.sentence())];
        for (at, (_, words)) in FATES.iter().enumerate() {
            let keys = self.plan.keys.iter().filter(|planned| position(planned.fate) == at);
            parts.extend(self.keys(words, &Vec::from_iter(keys.map(|planned| &planned.pair.key))));
        }
        parts.extend(self.keys("created later, left alone", &Vec::from_iter(&self.plan.later)));
        let notes = [
            (self.written_with(|planned| planned.lease != 0), "Attached to a lease that still runs, as before"),
            (
                self.written_with(|planned| planned.lease != planned.pair.lease),
                "Written without the lease that has ended, so never to expire",
            ),
            (self.plan.unmarked, "Taken from before Kubernetes set a deletionTimestamp"),
            (
                self.unseen(),
                "WARNING: encrypted at rest or in an unknown format, so a deletionTimestamp cannot be seen. If a value has one, Kubernetes \
                 deletes it again, and you need an earlier moment",
            ),
        ];
        let notes = notes.into_iter().filter(|(count, _)| *count > 0);
        parts.extend(notes.map(|(count, words)| wrapped(&format!("{words}: {}.", counted(count, "key")))));
        parts.extend(self.resources().into_iter().chain(self.others()).chain(self.reach()));
        parts.join("\n\n")
    }

    /// A list of keys under a heading, if there are any.
    fn keys(&self, words: &str, keys: &[&Bytes]) -> Option<String> {
        self.request.key_list(words, keys.len(), keys.iter().copied().take(self.request.shown(SHOWN_KEYS)))
    }

    fn sentence(&self) -> String {
        let Source { place, revision, deletion, .. } = self.source;
        let Some(Deletion { keys, first, last, .. }) = deletion else {
            return match self.source.is_before_teardown {
                true => format!(
                    "In {place}, the deletion of {} began in revision {}{}. These are its objects just before{}.",
                    self.request.subject(),
                    revision + 1,
                    self.origin(revision + 1, ", at"),
                    if self.source.early.is_some() { ", and those that the chosen revisions deleted" } else { "" }
                ),
                false => {
                    format!("From {place}, at revision {revision}{}.", self.origin(*revision, ", which was made at"))
                }
            };
        };
        let when = if first == last { format!("revision {last}") } else { format!("the revisions {first} to {last}") };
        let which = if self.is_guess { "The last deletion" } else { "This deletion" };
        format!("{which} in {place} removed {} in {when}{}.", counted(keys.len(), "key"), self.origin(*last, ", at"))
    }

    /// The time and the user of a revision after `words`, as far as they are known.
    fn origin(&self, revision: i64, words: &str) -> String {
        let Some(origin) = self.source.origins.get(&revision) else { return String::new() };
        let user = (!origin.user.is_empty()).then(|| format!(", by {}", quoted(origin.user.as_bytes())));
        format!("{words} {}{}", Utc(origin.time_ms), user.unwrap_or_default())
    }

    /// How many objects of each resource a namespace gets.
    fn resources(&self) -> Option<String> {
        let (namespace, mut counts) = (self.request.namespace.as_ref()?, BTreeMap::new());
        for planned in self.plan.keys.iter().filter(|planned| planned.is_written()) {
            *counts.entry(namespace.resource(&planned.pair.key).unwrap_or_default()).or_insert(0) += 1;
        }
        let counts: Vec<_> =
            counts.iter().map(|(resource, count)| format!("{} {count}", cell(resource, COLUMNS))).collect();
        (!counts.is_empty()).then(|| wrapped(&format!("By resource: {}.", counts.join(", "))))
    }

    /// The table of the other deletions.
    fn others(&self) -> Option<String> {
        let Source { others, origins, .. } = self.source;
        let (hidden, shown) = others.split_at(others.len().saturating_sub(self.request.shown(SHOWN_DELETIONS)));
        let row = |Other { deletion, missing }: &Other| {
            vec![
                revisions(deletion.first, deletion.last),
                origins.get(&deletion.last).map_or("-".to_owned(), |origin| whole_seconds(origin.time_ms)),
                deletion.keys.len().to_string(),
                missing.len().to_string(),
                self.request.key_cell(&missing[0], COLUMNS),
            ]
        };
        let headings = ["REVISIONS", "TIME", "KEYS", "MISSING", "SUCH AS"].map(str::to_owned).to_vec();
        let table = layout::table("<<>><", 4, &Vec::from_iter([headings].into_iter().chain(shown.iter().map(row))));
        let more = (!hidden.is_empty()).then(|| {
            format!(
                "\nand {} before them, of which {} are missing; --list shows them",
                hidden.len(),
                missing_keys(hidden)
            )
        });
        let heading = "Other deletions, whose keys are still missing and not in this plan:";
        (!others.is_empty()).then(|| format!("{heading}\n{}{}", table.trim_end(), more.unwrap_or_default()))
    }

    /// Where the history ends, and what it lacks.
    fn reach(&self) -> Option<String> {
        let Source { place, searched, origins, notes, .. } = self.source;
        let searched = searched.filter(|span| span.oldest > 1 || !self.source.others.is_empty()).map(|span| {
            let older = if span.oldest > 1 { " Earlier deletions are not shown." } else { "" };
            let times = if origins.is_empty() { " Only an archive knows times." } else { "" };
            format!("Of {place}, the revisions {} to {} were read.{older}{times}", span.oldest, span.newest)
        });
        let when = if searched.is_some() { "before them" } else { "earlier" };
        let doubt = self.source.may_begin_earlier.then(|| format!("WARNING: this deletion may have begun {when}."));
        let sentences = Vec::from_iter(searched.into_iter().chain(doubt).chain(notes.iter().cloned()));
        (!sentences.is_empty()).then(|| wrapped(&sentences.join(" ")))
    }

    /// Why not everything is back, or may not be. Empty if it is.
    fn shortfalls(&self, done: Option<&Done>) -> Vec<String> {
        let Written { changed, lease_ended, .. } = done.map(|done| done.written).unwrap_or_default();
        // In a namespace these are old events, and objects that were deleted on purpose.
        let is_keys = usize::from(self.request.namespace.is_none());
        let counts = [
            (self.count(Fate::Newer(0)), "kept a newer value"),
            (self.count(Fate::Held), "held by a client, whose lease must end first"),
            (self.count(Fate::Changed) + changed, "changed by a client meanwhile"),
            (is_keys * (self.count(Fate::LeaseEnded) + lease_ended), "left out for an ended lease"),
            (is_keys * self.count(Fate::Terminating), "left out, which Kubernetes would delete again"),
            (done.map_or(0, |done| done.deleted_again.len()), "deleted again"),
            (done.map_or(0, |done| done.revived.len()), "written after a client's new deletion"),
            (
                if self.source.deletion.is_some() { self.unseen() } else { 0 },
                "unreadable, and perhaps marked for deletion",
            ),
            (usize::from(self.is_guess) * missing_keys(&self.source.others), "of other deletions still missing"),
        ];
        let counts = counts.into_iter().filter(|(count, _)| *count > 0);
        let mut reasons = Vec::from_iter(counts.map(|(count, words)| format!("{} {words}", counted(count, "key"))));
        reasons.extend(self.source.may_begin_earlier.then(|| "the deletion may have begun earlier".to_owned()));
        reasons.extend(self.source.is_unchecked.then(|| "the values were not checked".to_owned()));
        reasons.extend(
            self.lost.iter().map(|name| format!("the whole namespace {} was deleted", quoted(name.as_bytes()))),
        );
        reasons
    }

    /// Prints the end. `done` is `None` if nothing was to be written. A dry run claims nothing, so it does not fail.
    pub fn finish(&self, done: Option<&Done>, is_dry_run: bool) -> Result<(), Failure> {
        let shortfalls = self.shortfalls(done);
        let is_whole = shortfalls.is_empty() || is_dry_run;
        if self.request.is_json {
            say!("{}", self.json(done, &shortfalls));
        } else {
            match done {
                Some(Done { written, deleted_again, revived }) => {
                    say!("\nWrote {}. The cluster is at revision {}.", counted(written.keys, "key"), written.revision);
                    for (words, keys) in
                        [("deleted again since", deleted_again), ("that a client had deleted meanwhile", revived)]
                    {
                        self.keys(words, &Vec::from_iter(keys)).inspect(|keys| say!("{keys}"));
                    }
                }
                None if self.writes() == 0 && shortfalls.is_empty() => say!("\nThere is nothing to write."),
                None if self.writes() == 0 => say!("\nThis plan writes nothing."),
                None => say!("\nNothing was changed."),
            }
            if self.request.namespace.is_some() && done.is_some() {
                say!("Restart kube-controller-manager: it still takes the owners of these objects\nfor deleted.");
            }
            if !is_whole {
                say!("{}", wrapped(&format!("INCOMPLETE: {}.", shortfalls.join("; "))));
            }
            say!("{}", self.next(done).join("\n"));
        }
        if is_whole { Ok(()) } else { Err(Failure::Printed(Exit::Incomplete as u8)) }
    }

    /// A command for the same values, with the same permissions.
    fn again(&self, more: &[&str]) -> String {
        let is_asked = |flag: &&Definition| more.iter().any(|word| word.strip_prefix("--") == Some(flag.name));
        let kept = [&OVERWRITE.definition, &DROP_LEASES.definition].into_iter().filter(|flag| !is_asked(flag));
        let flags = Vec::from_iter(SOURCE.iter().copied().chain(kept));
        let more =
            Vec::from_iter([self.source.selection()].into_iter().chain(more.iter().map(|word| (*word).to_owned())));
        self.request.command("undelete", &flags, &more)
    }

    /// The command that writes what this plan shows, and nothing else.
    pub fn pinned(&self) -> String {
        format!("To carry out this plan:\n{}", self.again(&[&format!("--plan {}", self.pin), "--yes"]))
    }

    /// The commands that make room, and keep the history in `file` meanwhile. Each runs only if the one before has
    /// succeeded, and a second run does not replace the file by one without the history. `url` is a live member.
    pub fn rescue(&self, file: &str, url: &str) -> String {
        let (save, reclaim) = (self.request.snapshot_command(file, url), self.request.plain_command("reclaim --yes"));
        format!(
            "To keep the history in a file, make room, and go on:\n  test ! -e {file} &&\n{save} &&\n{reclaim} &&\n{}",
            self.again(&[&format!("--from {file}")])
        )
    }

    fn next(&self, done: Option<&Done>) -> Vec<String> {
        let (request, source, mut next) = (self.request, self.source, Vec::new());
        let Written { changed, lease_ended, .. } = done.map(|done| done.written).unwrap_or_default();
        let mut offer =
            |words: &str, command: String| next.push(format!("{}\n{command}", wrapped(&format!("To {words}:"))));
        if self.count(Fate::Newer(0)) + self.count(Fate::Changed) + changed > 0 {
            offer("replace the newer values too", self.again(&["--overwrite"]));
        }
        if !self.plan.later.is_empty() && request.is_prefix && !request.argument.is_empty() {
            let export = request.command("export", SOURCE, &[source.selection(), "earlier.export".into()]);
            let import = request.plain_command("import earlier.export --replace");
            offer("take the whole prefix back, and remove the later keys", format!("{export} &&\n{import}"));
        }
        if self.count(Fate::LeaseEnded) + lease_ended > 0 {
            offer("write the keys of ended leases, without a lease", self.again(&["--drop-leases"]));
        }
        if let Some((first, last)) = source.others.first().zip(source.others.last()) {
            let deletion = source.deletion.as_ref().unwrap_or(&last.deletion);
            // The dependents of a namespace's objects were deleted after them, and are not listed.
            let end = if source.is_before_teardown { source.revision + 1 } else { deletion.last };
            let all = revisions(first.deletion.first.min(deletion.first), last.deletion.last.max(end));
            let command = request.command("undelete", SOURCE, &[format!("--deleted {all}")]);
            offer("take all these deletions (other revisions take a part)", command);
        }
        if source.may_begin_earlier && source.searched.is_some() && request.from.is_empty() {
            offer(
                "read further back, in an archive or a snapshot",
                request.command("undelete", &[], &["--from PLACE".into()]),
            );
        }
        let is_marked = self.count(Fate::Terminating) + self.unseen() > 0 && request.namespace.is_none();
        if is_marked || done.is_some_and(|done| !done.deleted_again.is_empty()) {
            offer("find an earlier moment for --rev or --at", request.history_command());
        }
        for name in self.lost.iter().take(SHOWN_KEYS) {
            let words = request.words("undelete", SOURCE);
            offer(
                "bring back the whole namespace",
                command(&[words, vec![format!("--namespace {}", shell_word(name))]].concat()),
            );
        }
        match &request.namespace {
            _ if done.is_none() && self.writes() > 0 => next.push(self.pinned()),
            Some(namespace) => {
                offer("see what is there now", format!("  kubectl get all --namespace {}", shell_word(&namespace.name)))
            }
            None => {
                let keys_only = request.is_prefix.then(|| "--keys-only".to_owned());
                offer("see what is there now", request.command("get", &[], keys_only.as_slice()));
            }
        }
        next
    }

    fn json(&self, done: Option<&Done>, shortfalls: &[String]) -> Value {
        let source = self.source;
        let key = |planned: &Planned| {
            json!({
                "key": STANDARD.encode(&planned.pair.key), "action": FATES[position(planned.fate)].0,
                "revision": planned.pair.mod_revision, "lease": planned.lease,
            })
        };
        let deletion = |deletion: &Deletion| {
            let origin = source.origins.get(&deletion.last);
            let earlier = source.others.iter().map(|other| other.deletion.last).rfind(|last| *last < deletion.first);
            json!({
                "firstRevision": deletion.first, "lastRevision": deletion.last, "earlierRevision": earlier,
                "keys": deletion.keys.len(), "time": origin.map(|origin| Utc(origin.time_ms).to_string()),
                "user": origin.map(|origin| &origin.user).filter(|user| !user.is_empty()),
            })
        };
        let other = |other: &Other| {
            let mut json = deletion(&other.deletion);
            json["missing"] = json!(other.missing.len());
            json
        };
        let count = |at: usize| self.plan.keys.iter().filter(|planned| position(planned.fate) == at).count();
        let counts: BTreeMap<_, _> = (0..COUNTED_FATES).map(|at| (FATES[at].0, count(at))).collect();
        let written = done.map(|Done { written, deleted_again, revived }| {
            json!({
                "keys": written.keys, "changed": written.changed, "leaseEnded": written.lease_ended,
                "revision": written.revision, "deletedAgain": Vec::from_iter(deleted_again.iter().map(|key| STANDARD.encode(key))),
                "revived": Vec::from_iter(revived.iter().map(|key| STANDARD.encode(key))),
            })
        });
        json!({
            "revision": source.revision, "deletion": source.deletion.as_ref().map(deletion), "counts": counts,
            "terminating": self.count(Fate::Terminating), "changed": self.count(Fate::Changed), "held": self.count(Fate::Held),
            "encrypted": self.unseen(),
            "keys": Vec::from_iter(self.plan.keys.iter().map(key)), "otherDeletions": Vec::from_iter(source.others.iter().map(other)),
            "oldestRevision": source.searched.map(|span| span.oldest), "notes": source.notes, "plan": self.pin,
            "laterKeys": Vec::from_iter(self.plan.later.iter().map(|key| STANDARD.encode(key))),
            "incomplete": shortfalls, "written": written,
        })
    }
}

fn missing_keys(others: &[Other]) -> usize {
    others.iter().map(|other| other.missing.len()).sum()
}
