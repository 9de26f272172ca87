//! The command `import`: compares an export with the cluster, asks the user, writes, and compares again.

use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use quorate_command_line::flag::Flag;
use quorate_command_line::terminal::{command, counted, shell_word, wrapped};
use quorate_runtime::select;
use quorate_types::{Error, HumanBytes, io_error_text};
use quorate_undelete::{
    Comparison, Difference, ExportFile, Import, Imported, Live, Obstacle, Raise, Rules, Sample, UndeleteError,
};
use serde_json::{Value, json};

use super::progress::Meter;
use super::room::{hides_quotas, lack_of_room};
use super::{DRY_RUN, Request, YES, cell};
use crate::cli::{self, Command, Invocation};
use crate::client::{GrpcClient, with_client};
use crate::failure::{Exit, Failure};
use crate::screen::{self, say};
use crate::signals::Interrupt;
use crate::text::quoted;

static DROP_LEASES: Flag<bool> =
    Flag::switch("drop-leases", "also import the keys whose lease had ended before the export, without a lease");
static KEEP_REVISION: Flag<bool> = Flag::switch(
    "keep-revision",
    "do not raise the cluster's revision to the file's; all clients of the keys must restart",
);
static LIST: Flag<bool> = Flag::switch("list", "show every key that differs");
static PREFIX: Flag<String> = Flag::text("prefix", "", "import under this prefix, in place of the exported one");
static REPLACE: Flag<bool> =
    Flag::switch("replace", "overwrite keys with other values, and remove the prefix's keys that the file lacks");
static TAKE_LEASED: Flag<bool> =
    Flag::switch("take-leased", "let --replace also take keys that clients hold with a lease, such as locks");

const RESTART_CLIENTS: &str = "restart all clients of these keys, or their watches miss changes. With Kubernetes, those are also \
                               the controllers and the kubelets";

/// `import`
pub static IMPORT: Command = Command {
    long: "Writes the keys of a file from export into the cluster, with their leases. With
--replace, the prefix has exactly the file's keys afterwards. Without it, the
command only adds keys, and changes nothing if a key has another value. If the
cluster's revision is below the file's, the command first raises it.

The command checks the file, shows its plan, and asks for confirmation. In the
end it compares the cluster with the file, and exits with 7 if they differ. If
it is interrupted, run it again.",
    examples: "  {program} import a.export --replace\n  {program} import a.export --prefix /tenants/copy/",
    flags: &[
        &DROP_LEASES.definition,
        &DRY_RUN.definition,
        &KEEP_REVISION.definition,
        &LIST.definition,
        &PREFIX.definition,
        &REPLACE.definition,
        &TAKE_LEASED.definition,
        &YES.definition,
    ],
    ..cli::command("import", "<file> [flags]", "Writes the keys of an exported file into the cluster", run)
};

/// An import with its plan.
struct ImportReport<'a> {
    request: &'a Request<'a>,
    file: &'a ExportFile,
    /// The file's name, as a word for a shell.
    name: &'a str,
    rules: Rules,
    plan: Comparison,
    /// The cluster's revision before the plan.
    revision: i64,
}

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let [path] = &invocation.arguments[..] else { return Err(Failure::arguments("import needs one file")) };
    let (name, path) = (shell_word(path), Path::new(OsStr::from_bytes(path)));
    let file = open(path, &name)?;
    let request = Request::about(invocation, "import", prefix(invocation, &file)?, true)?;
    // `…cme/x` would hide that a key is of `/tenants/acme`, and not of `/tenants/a`.
    let request = Request { shortens_keys: request.argument.ends_with(b"/"), ..request };
    if request.is_json && request.lists_all {
        return Err(Failure::arguments("--list prints text, so it cannot be used with --write-out json"));
    }
    let rules = Rules {
        overwrites: invocation.flag(&REPLACE),
        drops_leases: invocation.flag(&DROP_LEASES),
        takes_leased: invocation.flag(&TAKE_LEASED),
        keeps_revision: invocation.flag(&KEEP_REVISION),
    };
    with_client(&request.options, async |client| {
        let (cluster, meter) = (Live(client), Meter::new());
        let unread = |error| request.failure(&error, "read and write").map_text(|text| text + "; nothing was changed");
        let import = Import::new(&file, &cluster, &request.keys, rules, &meter).await.map_err(unread)?;
        // At once, because the list may not fit into memory.
        let list = |difference, key: &[u8]| {
            if request.lists_all {
                meter.clear();
                say!("{:9} {}", verb(difference, rules), cell(key, usize::MAX / 8));
            }
        };
        let plan = Box::pin(import.plan(&list)).await;
        meter.clear();
        let (plan, revision) = (plan.map_err(unread)?, import.revision);
        let report = ImportReport { request: &request, file: &file, name: &name, rules, plan, revision };
        Box::pin(carry_out(&report, &cluster, &import, &meter)).await
    })
}

fn open(path: &Path, name: &str) -> Result<ExportFile, Failure> {
    if path.metadata().is_ok_and(|found| !found.is_file()) {
        return Err(Failure::error(format!(
            "{name} is not a regular file: import needs a file that `export` has written"
        )));
    }
    let file =
        File::open(path).map_err(|error| Failure::error(format!("cannot open {name}: {}", io_error_text(&error))))?;
    ExportFile::open(file, name).map_err(|error| Failure::error(error.to_string()))
}

/// The prefix in the cluster. An unset variable or a forgotten slash must not reach the keys of other tenants.
fn prefix(invocation: &Invocation, file: &ExportFile) -> Result<Bytes, Failure> {
    let (old, new) = (&file.head.prefix, invocation.flags.bytes(&PREFIX.definition));
    if !invocation.flags.has(&PREFIX.definition) {
        return Ok(old.clone());
    }
    if new.is_empty() || new.ends_with(b"/") != old.ends_with(b"/") {
        let end = if old.ends_with(b"/") { "ends" } else { "is not empty, and does not end" };
        return Err(Failure::arguments(format!("--prefix needs a prefix that {end} with a slash, as {}", quoted(old))));
    }
    Ok(Bytes::copy_from_slice(new))
}

fn verb(difference: Difference, rules: Rules) -> &'static str {
    match (difference, rules.overwrites) {
        (Difference::Missing, _) => "write",
        (Difference::Different, true) => "overwrite",
        (Difference::Different, false) => "conflict",
        (Difference::Extra, true) => "remove",
        (Difference::Extra, false) => "keep",
    }
}

async fn carry_out(
    report: &ImportReport<'_>,
    cluster: &Live<GrpcClient>,
    import: &Import<'_, GrpcClient>,
    meter: &Meter,
) -> Result<(), Failure> {
    let ImportReport { request, plan, rules, .. } = report;
    let (changes, is_dry_run) = (plan.changes(*rules), request.invocation.flag(&DRY_RUN));
    let obstacle = match plan.obstacle(*rules) {
        Some(obstacle) => Some(report.refusal(&obstacle)),
        // The writes of a raise could fill the tenant's quota, and only root can compact them.
        None if plan.raise.is_some() && Box::pin(hides_quotas(&cluster.0)).await => Some(format!(
            "the cluster's revision must rise to the file's, and only root can see whether the quotas have room for that. \
             Import as root, or add --keep-revision, and {RESTART_CLIENTS}"
        )),
        None => {
            let lack = Box::pin(lack_of_room(&cluster.0, &request.argument, plan.bytes(*rules))).await;
            lack.map(|lack| report.without_room(&lack))
        }
    };
    let has_work = changes > 0 || plan.raise.is_some();
    let writes = has_work && !is_dry_run && obstacle.is_none();
    let asks = writes && !request.invocation.flag(&YES);
    match (request.is_json, asks, writes) {
        (false, ..) => say!("{}", report.text()),
        (true, true, _) => eprintln!("{}", report.text()),
        (true, _, false) => say!("{}", report.json(None)),
        (true, ..) => {}
    }
    if let Some(why) = obstacle {
        return Err(Failure::error(format!("nothing was changed: {why}")));
    }
    if !writes {
        match (request.is_json, has_work) {
            (true, _) => {}
            (false, false) => say!("\nThere is nothing to write: the cluster has the keys of the file."),
            (false, true) => say!("\nNothing was changed. To carry out this plan:\n{}", report.command(*rules)),
        }
        return Ok(());
    }
    if asks && !screen::has_keyboard() {
        return Err(Failure::error("nothing was changed: without a terminal, add --yes to carry out this plan"));
    }
    if asks {
        let question =
            if changes > 0 { format!("Change {}?", counted(changes, "key")) } else { "Raise it?".to_owned() };
        screen::confirm(cluster.0.rt(), &question).await?;
    }
    let interrupt = Interrupt::catch().map_err(|error| Failure::error(format!("cannot catch signals: {error}")))?;
    let done = Imported::default();
    let left = select! {
        biased;
        () = interrupt.came() => Err(UndeleteError::Other("interrupted".to_owned())),
        left = import.carry_out(plan, &done) => left,
    };
    meter.clear();
    report.finish(&done, &left.map_err(|error| report.unfinished(&error, &done))?)
}

impl ImportReport<'_> {
    /// The plan for people.
    fn text(&self) -> String {
        let Self { request, file, name, rules, plan, .. } = self;
        let (keys, old, revision) = (counted(file.keys as usize, "key"), &file.head.prefix, file.head.revision);
        let moved = (*old != request.argument).then(|| format!(" They go to {}.", quoted(&request.argument)));
        let moved = moved.unwrap_or_default();
        let mut parts =
            vec![wrapped(&format!("{name} has {keys} of {}, from revision {revision}.{moved}", quoted(old)))];
        let words = match rules.overwrites {
            true => ["to write", "to overwrite", "to REMOVE, which the file lacks"],
            false => ["to write", "with another value or lease", "that the file lacks, left alone"],
        };
        parts.extend(self.lists(plan, words));
        let held = request.key_list("of them held by a client, with a lease", plan.held.count, plan.held.first.iter());
        parts.extend(held.filter(|_| rules.overwrites));
        let counts = [
            (plan.unchanged, "Already there"),
            (plan.leased, "To write with a lease"),
            (plan.lease_ended, "Left out for a lease that had ended, unless you give --drop-leases"),
        ];
        let counts = counts.into_iter().filter(|(count, _)| *count > 0);
        parts.extend(counts.map(|(count, words)| wrapped(&format!("{words}: {}.", counted(count, "key")))));
        if let Some(raise @ Raise { key: Some(key), .. }) = &plan.raise {
            parts.push(wrapped(&format!(
                "The cluster's revision {} must rise to the file's, so that watches can resume. For that, {} is written {}, \
                 which takes {} until a compaction.",
                self.revision,
                quoted(key),
                counted(raise.revisions as usize, "time"),
                HumanBytes(raise.bytes())
            )));
        }
        parts.extend(self.warning().map(|warning| wrapped(&format!("WARNING: {warning}."))));
        parts.join("\n\n")
    }

    /// The missing, the different and the extra keys, each with its words.
    fn lists(&self, found: &Comparison, words: [&str; 3]) -> Vec<String> {
        let list = |(sample, words): (&Sample, &str)| match self.request.lists_all && std::ptr::eq(found, &self.plan) {
            true => (sample.count > 0).then(|| format!("{} {words}.", counted(sample.count, "key"))),
            false => self.request.key_list(words, sample.count, sample.first.iter()),
        };
        [&found.missing, &found.different, &found.extra].into_iter().zip(words).filter_map(list).collect()
    }

    fn warning(&self) -> Option<String> {
        let (present, exported) = (self.revision, self.file.head.revision);
        (present < exported && self.rules.keeps_revision)
            .then(|| format!("the cluster's revision {present} stays below the file's, so {RESTART_CLIENTS}"))
    }

    fn refusal(&self, obstacle: &Obstacle) -> String {
        match obstacle {
            Obstacle::OtherValues => format!(
                "the cluster has another value or lease for {}; add --replace, or choose another --prefix",
                counted(self.plan.different.count, "key")
            ),
            Obstacle::ApiServer(key) => format!(
                "{} shows a running kube-apiserver, whose controllers would act on a half-written state; stop it, and run \
                 this again when that key has expired, within 15 seconds",
                quoted(key)
            ),
            Obstacle::WiderPrefix => format!(
                "{} is wider than the exported prefix {}, so its keys may be those of other tenants; check --prefix, and if \
                 it is right, remove these keys with `del` first",
                quoted(&self.request.argument),
                quoted(&self.file.head.prefix)
            ),
            Obstacle::LongerName(key) => format!(
                "{} has no final slash, so --replace would remove {}, which may be of another tenant; export the prefix with \
                 a slash, or remove such keys with `del` first",
                quoted(&self.request.argument),
                quoted(key)
            ),
            Obstacle::TooLarge(key) => {
                format!("the cluster refuses {} as too large; raise the members' --max-request-bytes", quoted(key))
            }
            Obstacle::Held => format!(
                "clients hold {} with a lease, and the holder of a lock would not notice that another client gets it too; stop \
                 these clients, and then wait for their leases to end or add --take-leased",
                counted(self.plan.held.count, "key")
            ),
            Obstacle::LowRevision => format!(
                "the cluster's revision {} is too far below the file's to be raised by writes. Add --keep-revision, and \
                 {RESTART_CLIENTS}. Or, if nobody uses the cluster yet, restore it from its own snapshot with `quorateutl \
                 snapshot restore --bump-revision {} --mark-compacted`",
                self.revision, self.file.head.revision
            ),
        }
    }

    fn without_room(&self, lack: &str) -> String {
        let raise =
            self.plan.raise.as_ref().map(|raise| {
                format!(". --keep-revision saves {}, but then {RESTART_CLIENTS}", HumanBytes(raise.bytes()))
            });
        format!(
            "{lack}; raise it, or make room with `reclaim`. Removed and overwritten values count until a compaction{}",
            raise.unwrap_or_default()
        )
    }

    /// This import with `rules`, and without a question.
    fn command(&self, rules: Rules) -> String {
        let mut words = self
            .request
            .words("import", &[&DROP_LEASES.definition, &KEEP_REVISION.definition, &TAKE_LEASED.definition]);
        let is_moved = self.request.argument != self.file.head.prefix;
        words.extend(is_moved.then(|| format!("--prefix {}", shell_word(&self.request.argument))));
        words.extend(rules.overwrites.then(|| "--replace".to_owned()));
        let dashes = if self.request.invocation.arguments[0].starts_with(b"-") { "-- " } else { "" };
        words.extend(["--yes".to_owned(), format!("{dashes}{}", self.name)]);
        command(&words)
    }

    fn unfinished(&self, error: &UndeleteError, done: &Imported) -> Failure {
        let (count, all) = (done.removed.get().keys + done.written.get().keys, self.plan.changes(self.rules));
        let room = "make room by a compaction or by a higher limit, which `du` shows, and then ";
        let first = if error.is(Error::NoSpace) { room } else { "" };
        let back = self.plan.replaces(self.rules).then(|| {
            format!(". Until a compaction, `export --rev {}` saves the keys as they were before", self.revision)
        });
        self.request.failure(error, "read and write").map_text(|text| {
            let (all, back) = (counted(all, "change"), back.unwrap_or_default());
            format!("{text}; {count} of {all} are known to be made: {first}run this again{back}")
        })
    }

    /// Prints the result. `left` is the comparison after the writing.
    fn finish(&self, done: &Imported, left: &Comparison) -> Result<(), Failure> {
        let (removed, written, differences) = (done.removed.get(), done.written.get(), left.changes(self.rules));
        let outcome = if differences == 0 { Ok(()) } else { Err(Failure::Printed(Exit::Incomplete as u8)) };
        if self.request.is_json {
            say!("{}", self.json(Some((done, left))));
            return outcome;
        }
        say!("\nWrote {}, and removed {}.", counted(written.keys, "key"), removed.keys);
        if left.lease_ended > self.plan.lease_ended {
            say!("Expired with a lease meanwhile: {}.", counted(left.lease_ended - self.plan.lease_ended, "key"));
        }
        if differences == 0 {
            let others = if left.extra.count == 0 { ", and no other" } else { "" };
            let (prefix, keys) = (quoted(&self.request.argument), counted(left.unchanged, "key"));
            say!("{}", wrapped(&format!("Verified: {prefix} has {keys} of the file{others}.")));
            return outcome;
        }
        say!("{}", self.lists(left, ["missing", "with another value or lease", "that the file lacks"]).join("\n"));
        say!("INCOMPLETE: a client has changed {} meanwhile.", counted(differences, "key"));
        if self.rules.overwrites {
            say!("Stop the clients of this prefix, and then run:\n{}", self.command(self.rules));
        } else {
            say!("To see what differs now, run this again with --dry-run.");
        }
        outcome
    }

    fn json(&self, result: Option<(&Imported, &Comparison)>) -> Value {
        let sample = |sample: &Sample| json!({"count": sample.count, "first": Vec::from_iter(sample.first.iter().map(|key| STANDARD.encode(key)))});
        let comparison = |found: &Comparison| {
            json!({
                "missing": sample(&found.missing), "different": sample(&found.different), "extra": sample(&found.extra),
                "unchanged": found.unchanged, "leaseEnded": found.lease_ended,
            })
        };
        let result = result.map(|(done, left)| {
            json!({
                "written": done.written.get().keys, "removed": done.removed.get().keys, "after": comparison(left),
                "verified": left.changes(self.rules) == 0,
            })
        });
        json!({
            "prefix": STANDARD.encode(&self.request.argument), "revision": self.file.head.revision, "keys": self.file.keys,
            "plan": comparison(&self.plan), "held": sample(&self.plan.held),
            "raise": self.plan.raise.as_ref().map_or(0, |raise| raise.revisions), "warning": self.warning(), "result": result,
        })
    }
}
