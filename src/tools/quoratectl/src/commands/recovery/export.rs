//! The command `export`: writes a prefix at one revision to a file.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Read as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use bytes::Bytes;
use quorate_archive::Point;
use quorate_command_line::flag::Flag;
use quorate_command_line::terminal::{counted, shell_word, wrapped};
use quorate_command_line::time::parse_time;
use quorate_runtime::{Rt, select};
use quorate_types::{HumanBytes, io_error_text};
use quorate_undelete::{ExportFile, ExportHead, Exported, Live, Past, UndeleteError, export};
use serde_json::json;

use super::progress::Meter;
use super::{FROM, IDENTITY, Request, SERIES};
use crate::cli::{Command, Invocation, command};
use crate::client::{GrpcClient, with_runtime};
use crate::commands::snapshot::part_file::{PartFile, could_not};
use crate::failure::{Exit, Failure};
use crate::screen::say;
use crate::signals::Interrupt;
use crate::text::quoted;

static AT: Flag<String> = Flag::text("at", "", "export the keys as they were at this time (needs an archive)");
static REV: Flag<i64> = Flag::int("rev", "0", "export the keys as they were at this revision");
static PREFIX: Flag<String> = Flag::text("prefix", "", "export the keys that begin with this");

/// `export`
pub static EXPORT: Command = Command {
    long: "Writes the keys of a prefix, with their leases, to a file that import reads. All
keys are of one revision. They come from the cluster, or with --from from a
snapshot or an archive (a continuous backup).

Only the owner can read the file. It appears when it is whole, and replaces no
file but an earlier export.",
    examples: "  {program} export --prefix /tenants/a/ a.export\n  \
               {program} export --prefix /tenants/a/ --from /mnt/archive --at \"10m ago\" a.export",
    flags: &[
        &AT.definition,
        &FROM.definition,
        &IDENTITY.definition,
        &PREFIX.definition,
        &REV.definition,
        &SERIES.definition,
    ],
    ..command("export", "--prefix <prefix> <file> [flags]", "Writes the keys of a prefix to a file", run)
};

/// Where the keys are from.
struct Origin {
    place: &'static str,
    revision: i64,
    cluster_id: u64,
    notes: Vec<String>,
    /// The values are from a file without a checksum.
    is_unchecked: bool,
}

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let prefix = Bytes::copy_from_slice(invocation.flags.bytes(&PREFIX.definition));
    let path = match &invocation.arguments[..] {
        [path] if !path.is_empty() && !prefix.is_empty() => Path::new(OsStr::from_bytes(path)),
        _ => return Err(Failure::arguments("export needs --prefix with a prefix that is not empty, and one file")),
    };
    if path.as_os_str() == "-" {
        return Err(Failure::arguments("export cannot write to standard output: give the name of a file"));
    }
    let request = Request::about(invocation, "export", prefix, true)?;
    with_runtime(async |rt| {
        let point = match [&AT.definition, &REV.definition].map(|flag| invocation.flags.has(flag)) {
            [false, false] => Point::Latest,
            [true, false] => Point::Time(parse_time(&rt, &invocation.flag(&AT)).map_err(Failure::arguments)?),
            [false, true] if invocation.flag(&REV) > 0 => Point::Revision(invocation.flag(&REV)),
            _ => return Err(Failure::arguments("give either --at, or --rev with a revision from 1 on")),
        };
        request.check_point(&rt, point)?;
        check_name(path)?;
        let origin = |place, newest, cluster_id| {
            let revision = if let Point::Revision(revision) = point { revision } else { newest };
            Origin { place, revision, cluster_id, notes: Vec::new(), is_unchecked: false }
        };
        if request.from.is_empty() {
            let cluster = Live(GrpcClient::start(&rt, &request.options, &request.options.endpoints).await?);
            let header = cluster.header(&request.keys).await.map_err(|error| request.failure(&error, "read"))?;
            let origin = origin("the cluster", header.revision, header.cluster_id);
            return Box::pin(save(&rt, &request, &cluster, origin, path)).await;
        }
        let (copy, origin) = if request.is_from_snapshot(&rt) {
            let copy = request.snapshot(&rt)?;
            let notes = Vec::from_iter(copy.warning().map(str::to_owned));
            let origin = origin("the snapshot", copy.revisions().newest, 0);
            (copy, Origin { is_unchecked: !notes.is_empty(), notes, ..origin })
        } else {
            let archive = request.archive(&rt, point, None).await?;
            let copy = archive.at(point).await.map_err(Failure::error)?;
            let origin = origin("the archive", copy.revisions().newest, archive.cluster_id());
            (copy, Origin { notes: archive.notes(), ..origin })
        };
        Box::pin(save(&rt, &request, &copy, origin, path)).await
    })
}

/// Fails before the long work if `path` cannot be written, or names something else than an export, such as a snapshot.
fn check_name(path: &Path) -> Result<(), Failure> {
    let is_export = || {
        let mut start = [0; 4];
        File::open(path).and_then(|mut file| file.read_exact(&mut start)).is_ok() && ExportFile::is_start(&start)
    };
    // `mktemp` leaves an empty file.
    if path.symlink_metadata().is_ok_and(|found| !found.is_file() || (found.len() > 0 && !is_export())) {
        let name = shell_word(path.as_os_str().as_bytes());
        return Err(Failure::error(format!("{name} exists, and is not a file of `export`: choose another name")));
    }
    PartFile::claim(path).map(drop).map_err(Failure::error)
}

async fn save(rt: &Rt, request: &Request<'_>, past: &impl Past, origin: Origin, path: &Path) -> Result<(), Failure> {
    let interrupt = Interrupt::catch().map_err(|error| Failure::error(format!("cannot catch signals: {error}")))?;
    let (part, meter) = (PartFile::claim(path).map_err(Failure::error)?, Meter::new());
    let Origin { place, revision, cluster_id, .. } = origin;
    let (head, mut file) = (ExportHead { prefix: request.argument.clone(), revision, cluster_id }, &part.file);
    let exported = select! {
        biased;
        () = interrupt.came() => Err(UndeleteError::Other("interrupted".to_owned())),
        exported = export(rt, past, &request.keys, &head, &mut file, &meter) => exported,
    };
    meter.clear();
    let name = shell_word(path.as_os_str().as_bytes());
    let exported = exported.map_err(|error| {
        let failure = match error {
            UndeleteError::Compacted { .. }
                if request.from.is_empty() && !request.invocation.flags.has(&REV.definition) =>
            {
                Failure::error("the cluster was compacted during the export: try again, or export --from a snapshot")
            }
            error => request.failure(&error, "read"),
        };
        failure.map_text(|text| format!("{text}; {name} was not written"))
    })?;
    if exported.keys == 0 {
        let subject = request.subject();
        return Err(Failure::error(format!("at revision {revision}, {place} has no {subject}: check the spelling")));
    }
    part.file.sync_all().map_err(|error| Failure::error(could_not("fsync", &part.path, &error)))?;
    let bytes = part.file.metadata().map_err(|error| Failure::error(io_error_text(&error)))?.len();
    part.finish(path).map_err(Failure::error)?;
    report(request, &origin, exported, &name, bytes);
    if origin.is_unchecked { Err(Failure::Printed(Exit::Incomplete as u8)) } else { Ok(()) }
}

fn report(request: &Request<'_>, origin: &Origin, exported: Exported, name: &str, bytes: u64) {
    let (Origin { place, revision, notes, is_unchecked, .. }, Exported { keys, leased, lease_ended }) =
        (origin, exported);
    if request.is_json {
        let json = json!({
            "revision": revision, "keys": keys, "leased": leased, "leaseEnded": lease_ended, "bytes": bytes, "notes": notes,
        });
        return say!("{json}");
    }
    let (prefix, size) = (quoted(&request.argument), HumanBytes(bytes));
    let mut sentences = vec![format!(
        "Exported {} of {prefix} from {place}, at revision {revision}, to {name} ({size}).",
        counted(keys, "key")
    )];
    sentences.extend((leased > 0).then(|| format!("With a lease: {}.", counted(leased, "key"))));
    sentences
        .extend((lease_ended > 0).then(|| format!("With a lease that has ended: {}.", counted(lease_ended, "key"))));
    if !request.argument.ends_with(b"/") {
        sentences
            .push("The prefix does not end with a slash, so the file also has the keys of longer names.".to_owned());
    }
    sentences.extend(notes.iter().cloned());
    say!("{}", wrapped(&sentences.join(" ")));
    if *is_unchecked {
        say!("INCOMPLETE: the values were not checked.");
    }
}
