//! The command `history`: shows the changes of keys. Times and users come from an archive, because no member keeps them.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use quorate_archive::Point;
use quorate_archive::times::Utc;
use quorate_command_line::flag::Flag;
use quorate_command_line::terminal::{COLUMNS, command, counted, shell_word, wrapped};
use quorate_runtime::Rt;
use quorate_types::HumanBytes;
use quorate_undelete::{Change, Live, Origin, Past, Span};
use serde_json::json;

use super::{FROM, IDENTITY, PREFIX, Request, SERIES, SOURCE, cell, columns, revisions, whole_seconds};
use crate::cli::{self, Command, Invocation};
use crate::client::{GrpcClient, with_runtime};
use crate::failure::{Exit, Failure};
use crate::screen::say;

static LIMIT: Flag<u64> = Flag::uint("limit", "20", "maximum number of changes to show (0: all)");
static REV: Flag<i64> = Flag::int("rev", "0", "show changes up to this revision");

/// `history`
pub static HISTORY: Command = Command {
    long: "Shows the most recent changes of keys, back to the last compaction. With
--from, the command reads a snapshot file or an archive (a continuous backup)
instead of the cluster. An archive also records the time and the user of each
change.",
    flags: &[
        &FROM.definition,
        &IDENTITY.definition,
        &LIMIT.definition,
        &PREFIX.definition,
        &REV.definition,
        &SERIES.definition,
    ],
    ..cli::command("history", "<key> | --prefix <prefix> [flags]", "Shows the change history of keys", run)
};

/// The newest changes that were found.
#[derive(Default)]
struct Found {
    changes: BTreeMap<(i64, Bytes), Change>,
    limit: usize,
    /// Changes up to this revision are wanted.
    newest: i64,
    /// The oldest revision that was read.
    oldest: i64,
    /// Older changes were left out.
    has_more: bool,
    origins: BTreeMap<i64, Origin>,
    /// All that was read.
    spans: Vec<Span>,
    /// What an archive lacks, and where it or a snapshot ends.
    notes: Vec<String>,
    /// The changes are from a file without a checksum.
    is_unchecked: bool,
}

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let request = Request::read(invocation, "history")?;
    let limit = usize::try_from(invocation.flag(&LIMIT)).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
    let newest = match invocation.flag(&REV) {
        ..0 => return Err(Failure::arguments("--rev must not be negative")),
        0 => i64::MAX,
        revision => revision,
    };
    let mut found = Found { limit, newest, oldest: i64::MAX, ..Found::default() };
    with_runtime(async |rt| Box::pin(found.search(&rt, &request)).await)?;
    if found.newest < found.oldest {
        let compacted = quorate_undelete::UndeleteError::Compacted { wanted: found.newest, oldest: found.oldest };
        return Err(request.failure(&compacted, "read"));
    }
    if request.is_json {
        found.print_json()
    } else {
        found.print(&request)
    }
    if found.gaps().is_empty() && !found.is_unchecked { Ok(()) } else { Err(Failure::Printed(Exit::Incomplete as u8)) }
}

impl Found {
    async fn search(&mut self, rt: &Rt, request: &Request<'_>) -> Result<(), Failure> {
        let Request { from, options, .. } = request;
        if from.is_empty() {
            return self.add(&Live(GrpcClient::start(rt, options, &options.endpoints).await?), request).await;
        }
        if request.is_from_snapshot(rt) {
            let copy = request.snapshot(rt)?;
            self.notes.push(format!("The snapshot ends with revision {}.", copy.revisions().newest));
            self.notes.extend(copy.warning().map(str::to_owned));
            self.is_unchecked = copy.warning().is_some();
            return self.add(&copy, request).await;
        }
        let archive = request.archive(rt, Point::LastWhole, None).await?;
        let (windows, end) = (archive.windows(), archive.last_known_revision());
        self.notes = archive.notes();
        self.spans.push(Span { oldest: end, newest: end });
        for (at, window) in windows.iter().enumerate() {
            if window.base.revision > self.newest && at + 1 < windows.len() {
                continue;
            }
            self.add(&archive.history(*window).await.map_err(Failure::error)?, request).await?;
            if self.has_more || self.oldest <= 1 {
                break;
            }
        }
        archive.add_skipped(&mut self.spans).await.map_err(Failure::error)?;
        let revisions = self.changes.keys().map(|(revision, _)| *revision).collect();
        self.origins = archive.origins(&revisions).await.map_err(Failure::error)?;
        Ok(())
    }

    async fn add(&mut self, past: &impl Past, request: &Request<'_>) -> Result<(), Failure> {
        let span = past.span(&request.keys).await.map_err(|error| request.failure(&error, "read"))?;
        self.oldest = self.oldest.min(span.oldest);
        self.spans.push(span);
        let span = Span { newest: span.newest.min(self.newest), ..span };
        let mut keep = |change: Change| {
            self.changes.insert((change.pair.mod_revision, change.pair.key.clone()), change);
            if self.changes.len() > self.limit {
                self.changes.pop_first();
                self.has_more = true;
            }
        };
        past.changes(&request.keys, span, &mut keep).await.map_err(|error| request.failure(&error, "read"))
    }

    /// The revisions among and after the shown changes whose changes are unknown.
    fn gaps(&self) -> Vec<(i64, i64)> {
        let shown_from = self.changes.keys().next().filter(|_| self.has_more).map_or(0, |(revision, _)| *revision);
        let gaps = Span::gaps(&self.spans).into_iter();
        gaps.filter(|(first, last)| *last > shown_from && *first <= self.newest).collect()
    }

    fn print_json(&self) {
        let change = |change: &Change| {
            let (pair, origin) = (&change.pair, self.origins.get(&change.pair.mod_revision));
            json!({
                "revision": pair.mod_revision, "type": kind(change), "key": STANDARD.encode(&pair.key),
                "value": (!change.is_deletion).then(|| STANDARD.encode(&pair.value)), "version": pair.version, "lease": pair.lease,
                "time": origin.map(|origin| Utc(origin.time_ms).to_string()),
                "user": origin.map(|origin| &origin.user).filter(|user| !user.is_empty()),
            })
        };
        let changes: Vec<_> = self.changes.values().map(change).collect();
        let json = json!({
            "changes": changes, "more": self.has_more, "oldestRevision": self.oldest, "gaps": self.gaps(), "notes": self.notes,
            "newestRevision": self.spans.iter().map(|span| span.newest).max(),
        });
        say!("{json}");
    }

    fn print(&self, request: &Request<'_>) {
        let since = if self.oldest > 1 { format!(" since revision {}", self.oldest) } else { String::new() };
        let Some((first, _)) = self.changes.keys().next() else {
            say!("{}", wrapped(&format!("No change of {}{since}.", request.subject())));
            self.print_notes();
            return self.print_older(request);
        };
        self.print_table(request);
        self.print_notes();
        if self.has_more {
            say!("\nThese are the last {}. To see more:", counted(self.changes.len(), "change"));
            say!(
                "{}",
                request.command(
                    "history",
                    SOURCE,
                    &[format!("--rev {first}"), format!("--limit {}", self.limit.saturating_mul(5))]
                )
            );
        } else {
            self.print_older(request);
        }
        // A snapshot gives its last state by default, in which the deleted keys are missing.
        let deleted =
            || self.changes.values().filter(|change| change.is_deletion).map(|change| change.pair.mod_revision);
        let is_newest = self.newest == i64::MAX && self.gaps().is_empty();
        let (what, more) = match deleted().next().zip(deleted().next_back()) {
            Some(_) if is_newest && (request.from.is_empty() || !self.origins.is_empty()) => {
                ("undo the last deletion", Vec::new())
            }
            Some((first, last)) => ("undo the deletions above", vec![format!("--deleted {}", revisions(first, last))]),
            None => return self.print_way_back(request),
        };
        say!("\nTo {what}:\n{}", request.command("undelete", SOURCE, &more));
    }

    /// Advice for the key of the last update only. `undelete` cannot undo a creation, and with the prefix it would replace
    /// the later values of all other keys too.
    fn print_way_back(&self, request: &Request<'_>) {
        let Some(Change { pair, .. }) = self.changes.values().rfind(|change| change.pair.version > 1) else { return };
        if pair.mod_revision <= self.oldest {
            return;
        }
        let key = format!("{}{}", if pair.key.starts_with(b"-") { "-- " } else { "" }, shell_word(&pair.key));
        let more = vec![format!("--rev {}", pair.mod_revision - 1), "--overwrite".to_owned(), key];
        say!("\nTo give this one key its value from before revision {}:", pair.mod_revision);
        say!("{}", command(&[request.words("undelete", SOURCE), more].concat()));
    }

    fn print_notes(&self) {
        let gaps = self.gaps().into_iter().map(|(first, last)| {
            format!("INCOMPLETE: there is a gap, and the changes of the revisions {first} to {last} are unknown.")
        });
        let sentences = Vec::from_iter(gaps.chain(self.notes.iter().cloned()));
        if !sentences.is_empty() {
            say!("\n{}", wrapped(&sentences.join(" ")));
        }
    }

    fn print_older(&self, request: &Request<'_>) {
        if request.from.is_empty() && self.oldest > 1 {
            say!("\nChanges before revision {} are compacted. To read a snapshot or an archive:", self.oldest);
            say!("{}", request.command("history", &[], &["--from PLACE".to_owned()]));
        } else if self.oldest > 1 {
            say!("\nChanges before revision {} are not in it.", self.oldest);
        }
    }

    fn print_table(&self, request: &Request<'_>) {
        const USER_COLUMNS: usize = 10;
        let has_users = self.origins.values().any(|origin| !origin.user.is_empty());
        let fixed = |revision: String, time: String, user: String, change: &str| {
            let (time, user) = ((!self.origins.is_empty()).then_some(time), has_users.then_some(user));
            [Some(revision), time, user, Some(change.to_owned())].into_iter().flatten().collect::<Vec<_>>()
        };
        let mut rows = vec![fixed("REV".into(), "TIME".into(), "USER".into(), "CHANGE")];
        rows.extend(self.changes.values().map(|change| {
            let origin = self.origins.get(&change.pair.mod_revision);
            let time = origin.map_or("-".to_owned(), |origin| whole_seconds(origin.time_ms));
            let user = origin
                .filter(|origin| !origin.user.is_empty())
                .map_or("-".to_owned(), |origin| cell(origin.user.as_bytes(), USER_COLUMNS));
            fixed(change.pair.mod_revision.to_string(), time, user, kind(change))
        }));
        let widths: Vec<_> =
            (0..rows[0].len()).map(|at| rows.iter().map(|row| columns(&row[at])).max().unwrap_or(0) + 2).collect();
        let mut room = COLUMNS - widths.iter().sum::<usize>();
        let keys: Vec<_> = self.changes.values().map(|change| request.key_cell(&change.pair.key, room)).collect();
        let key_width =
            if request.is_prefix { keys.iter().map(|key| columns(key)).max().unwrap_or(0).max(3) + 2 } else { 0 };
        room = room.saturating_sub(key_width);
        let keys = ["KEY".to_owned()].into_iter().chain(keys);
        let values =
            ["VALUE".to_owned()].into_iter().chain(self.changes.values().map(|change| value_cell(change, room)));
        for ((row, key), value) in rows.iter().zip(keys).zip(values) {
            let cells = row.iter().zip(widths.iter().copied()).chain(request.is_prefix.then_some((&key, key_width)));
            let line: String =
                cells.map(|(text, width)| format!("{text}{}", " ".repeat(width - columns(text)))).collect();
            say!("{}", format!("{line}{}", if room >= SIZE_COLUMNS { value.as_str() } else { "" }).trim_end());
        }
    }
}

/// The width of `(999 kB)`.
const SIZE_COLUMNS: usize = 9;

/// The value if it fits. Otherwise its size, after its ends if there is room for them.
fn value_cell(change: &Change, room: usize) -> String {
    let value = &change.pair.value;
    let whole = cell(value, COLUMNS);
    if columns(&whole) <= room && value.len() <= room {
        return whole;
    }
    let size = format!("({})", HumanBytes(value.len() as u64));
    if room < 3 * SIZE_COLUMNS { size } else { format!("{} {size}", cell(value, room - size.len() - 1)) }
}

fn kind(change: &Change) -> &'static str {
    match change.pair.version {
        _ if change.is_deletion => "delete",
        1 => "create",
        _ => "update",
    }
}
