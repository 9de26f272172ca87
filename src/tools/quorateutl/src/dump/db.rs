//! `dump db`: prints the content of a database: the state, members, alarms, leases, users and roles, and all changes of
//! keys that were not compacted yet. `execute` in `lib.rs` runs the command.

use std::path::{Path, PathBuf};

use quorate_runtime::Rt;
use quorate_store::{Change, View};
use quorate_types::Revision;
use serde_json::{Value, json};

use super::{DumpLine, DumpPrinter, text_of};
use crate::directory::stopped::{ClaimedMember, Patience};
use crate::disks::overlay;
use crate::failure::Outcome;
use crate::output::{Format, Out};

/// Which records are printed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordFilter {
    pub from_revision: Option<u64>,
    pub to_revision: Option<u64>,
    /// The type of the records; empty for all types.
    pub kind: String,
    /// The beginning of the key.
    pub prefix: Vec<u8>,
}

impl RecordFilter {
    /// True if only changes of keys can match.
    fn is_about_keys(&self) -> bool {
        self.from_revision.is_some() || self.to_revision.is_some() || !self.prefix.is_empty()
    }

    fn has_kind(&self, kind: &str) -> bool {
        self.kind.is_empty() || self.kind == kind
    }

    fn matches(&self, change: &Change<'_>) -> bool {
        let revision = change.revision.0.cast_unsigned();
        self.from_revision.is_none_or(|from| from <= revision)
            && self.to_revision.is_none_or(|to| revision <= to)
            && change.key.starts_with(&self.prefix)
    }
}

/// Prints the database of a stopped member.
pub async fn run(
    rt: &Rt,
    data_dir: &Path,
    wal_dir: Option<PathBuf>,
    filter: &RecordFilter,
    patience: Patience,
    format: Format,
    out: Out<'_>,
) -> Outcome {
    let mut printer = DumpPrinter::new(format, out)?;
    let claimed = ClaimedMember::take(&overlay::read_only(rt), data_dir, wal_dir, patience).await?;
    let member = claimed.look(rt)?;
    let view = member.store.reader().view();
    if !filter.is_about_keys() {
        for line in small_records(&view).into_iter().filter(|line| filter.has_kind(line.kind)) {
            printer.print(line);
        }
    }
    if filter.has_kind("put") || filter.has_kind("delete") {
        view.visit_rows(Revision(i64::MAX), |change| {
            let kind = if change.is_deletion { "delete" } else { "put" };
            if filter.has_kind(kind) && filter.matches(&change) {
                printer.print(DumpLine { kind, values: values_of(&change) });
            }
        })?;
    }
    printer.finish()
}

fn values_of(change: &Change<'_>) -> Vec<(&'static str, Value)> {
    let mut values =
        vec![("revision", change.revision.0.into()), ("sub", change.sub.into()), ("key", text_of(change.key))];
    if !change.is_deletion {
        values.extend([
            ("value", text_of(change.value)),
            ("create_revision", change.create_revision.0.into()),
            ("version", change.version.into()),
            ("lease", json!(format!("{:x}", change.lease.0))),
        ]);
    }
    values
}

/// The lines for all records except the changes of keys.
fn small_records(view: &View) -> Vec<DumpLine> {
    let (index, term) = view.applied();
    let mut lines = vec![DumpLine {
        kind: "state",
        values: vec![
            ("index", index.0.into()),
            ("term", term.0.into()),
            ("revision", view.revision().0.into()),
            ("compact_revision", view.compact_revision().0.into()),
            ("keys", view.key_count().into()),
            ("cluster_version", view.cluster_version().into()),
            ("auth_enabled", view.auth().is_enabled().into()),
        ],
    }];
    lines.extend(view.members().iter().map(|member| DumpLine {
        kind: "member",
        values: vec![
            ("id", member.id.to_string().into()),
            ("name", member.name.as_str().into()),
            ("peer_urls", member.peer_urls.clone().into()),
            ("client_urls", member.client_urls.clone().into()),
            ("is_learner", member.is_learner.into()),
        ],
    }));
    lines.extend(
        view.removed().iter().map(|id| DumpLine { kind: "removed", values: vec![("id", id.to_string().into())] }),
    );
    lines.extend(view.alarms().iter().map(|alarm| DumpLine {
        kind: "alarm",
        values: vec![
            ("member", format!("{:x}", alarm.member_id).into()),
            ("alarm", alarm.alarm().as_str_name().into()),
        ],
    }));
    lines.extend(view.leases().into_iter().map(|(id, grant)| DumpLine {
        kind: "lease",
        values: vec![("id", format!("{:x}", id.0).into()), ("ttl", grant.ttl_secs.into())],
    }));
    lines.extend(view.auth().users().iter().map(|(name, user)| DumpLine {
        kind: "user",
        values: vec![("name", name.as_str().into()), ("roles", user.roles.clone().into())],
    }));
    lines.extend(view.auth().roles().iter().map(|(name, role)| {
        let permissions = role.key_permission.iter().map(|permission| {
            json!({
                "type": permission.perm_type().as_str_name(),
                "key": text_of(&permission.key),
                "range_end": text_of(&permission.range_end),
            })
        });
        DumpLine { kind: "role", values: vec![("name", name.as_str().into()), ("permissions", permissions.collect())] }
    }));
    lines
}
