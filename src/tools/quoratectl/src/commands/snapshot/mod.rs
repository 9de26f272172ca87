//! The command `snapshot save`: downloads a snapshot of a member.
//!
//! Success means that the file is whole, and has every write that was acknowledged before the command began.

pub(super) mod part_file;

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use indicatif::{ProgressBar, ProgressStyle};
use quorate_archive::Recipients;
use quorate_command_line::flag::Flag;
use quorate_proto::etcdserverpb::{RangeRequest, SnapshotRequest, SnapshotResponse};
use quorate_runtime::clock::timeout;
use quorate_runtime::select;
use quorate_types::Error;
use sha2::{Digest, Sha256};
use tonic::metadata::MetadataValue;

use self::part_file::PartFile;
use super::endpoint::status_of;
use crate::cli::{AVAILABLE, Body, Command, Invocation, Section, command};
use crate::client::{GrpcClient, GrpcLink, status_text, with_client};
use crate::failure::{Exit, Failure};
use crate::options::GlobalOptions;
use crate::screen::say;
use crate::signals::Interrupt;

static RECIPIENTS: Flag<String> =
    Flag::text("recipients", "", "encrypt the snapshot to these age public keys, or to the keys in these files");
static RESCUE: Flag<bool> = Flag::switch(
    "rescue",
    "take what a member without a quorum has, which may lack acknowledged writes; replaces no file",
);
static KEEP_LAST: Flag<bool> = Flag::switch(
    "keep-last",
    "also link the file as last-LINEAGE.snapshot, so that a rotation leaves the last snapshot from before each bootstrap or restore",
);

/// The request says in this header which state it wants. A server that obeys responds with the id of its lineage.
const WANTED: &str = "quorate-snapshot";

const EXAMPLES: &str = "  # Save a snapshot to a file
  {program} snapshot save /backup/etcd-snapshot.db

  # Save a snapshot of a server with TLS
  {program} --endpoints=https://127.0.0.1:2379 --cacert=/etc/etcd/ca.crt --cert=/etc/etcd/etcd.crt --key=/etc/etcd/etcd.key snapshot save /backup/etcd-snapshot.db

  # Save a snapshot with its time in its name
  {program} snapshot save /backup/etcd-$(date +%Y%m%d_%H%M%S).db";

/// `snapshot`
pub static SNAPSHOT: Command = Command {
    name: "snapshot",
    short: "Manages etcd node snapshots",
    examples: EXAMPLES,
    body: Body::Group(&[Section { title: AVAILABLE, commands: &[&SAVE] }]),
    ..Command::EMPTY
};

static SAVE: Command = Command {
    examples: EXAMPLES,
    flags: &[&KEEP_LAST.definition, &RECIPIENTS.definition, &RESCUE.definition],
    ..command("save", "<filename> [flags]", "Stores an etcd node backend snapshot to a given file", save)
};

fn interrupted(text: impl Into<String>) -> Failure {
    Failure::Text(Exit::Interrupted, text.into())
}

fn save(invocation: &Invocation) -> Result<(), Failure> {
    let [path] = &invocation.arguments[..] else {
        return Err(Failure::arguments("snapshot save expects one argument <filename>"));
    };
    let shown = String::from_utf8_lossy(path);
    let options = GlobalOptions::read(invocation)?;
    if options.endpoints.len() != 1 {
        let endpoints = options.endpoints.join(" ");
        let text = format!("snapshot must be requested to one selected node, not multiple [{endpoints}]");
        return Err(interrupted(text));
    }
    let interrupt = Interrupt::catch().map_err(|error| interrupted(error.to_string()))?;
    let (path, is_rescue) = (Path::new(&*shown), invocation.flag(&RESCUE));
    if is_rescue && invocation.flag(&KEEP_LAST) {
        return Err(Failure::arguments("--rescue replaces no file, so it cannot be used with --keep-last"));
    }
    if is_rescue && path.exists() {
        return Err(interrupted(format!(
            "{shown} exists, and may have newer data than a rescue copy: choose another name"
        )));
    }
    let (part, Received { version, lineage }) = with_client(&options, async |client| {
        // An empty value must not give a plain file: a script's variable may be unset.
        let read = || Recipients::read(client.rt(), &invocation.flag(&RECIPIENTS)).map_err(Failure::arguments);
        let recipients = invocation.flags.has(&RECIPIENTS.definition).then(read).transpose()?;
        let part = PartFile::claim(path).map_err(interrupted)?;
        let received = select! {
            received = fetch(&client, &options, &part, recipients, is_rescue) => received?,
            () = interrupt.came() => return Err(interrupted("interrupted")),
        };
        Ok((part, received))
    })?;
    part.finish(path).map_err(interrupted)?;
    if invocation.flag(&KEEP_LAST) {
        // Without an id, the link of another cluster would be replaced.
        let Some(lineage) = lineage.filter(|id| id != "0") else {
            return Err(interrupted(format!(
                "{shown} is saved, but --keep-last has made no link: the member does not name its lineage, as etcd does \
                 not. Use a member of Quorate, or leave out the flag"
            )));
        };
        let last = path.with_file_name(format!("last-{lineage}.snapshot"));
        part_file::link(path, &last).map_err(|why| interrupted(format!("{shown} is saved, but {why}")))?;
    }
    match is_rescue {
        true => say!("Rescue copy saved at {shown}. It lacks the writes that have not reached this member"),
        false => say!("Snapshot saved at {shown}"),
    }
    if !version.is_empty() {
        say!("Server version {version}");
    }
    Ok(())
}

/// What a server tells with its snapshot.
pub struct Received {
    version: String,
    /// The id of its lineage. Only a server that has sent the wanted state names it.
    lineage: Option<String>,
}

/// Downloads a snapshot with all acknowledged writes, unless it `is_rescue`.
async fn fetch(
    client: &GrpcClient,
    options: &GlobalOptions,
    part: &PartFile,
    recipients: Option<Recipients>,
    is_rescue: bool,
) -> Result<Received, Failure> {
    let unconfirmed = |why: &str| {
        interrupted(format!(
            "the member cannot confirm that it has all acknowledged writes: {why}. Use another member. If the quorum is lost, \
             add --rescue to take what this one has"
        ))
    };
    // This call checks within the time limit that the server responds.
    status_of(client).await.map_err(|error| interrupted(error.text()))?;
    let mut is_learner = false;
    if !is_rescue {
        // etcd sends what it has. A linearizable read makes it catch up.
        let request = RangeRequest { key: "\0".into(), count_only: true, ..RangeRequest::default() };
        match client.read(async |link| link.kv().range(request.clone()).await).await.map_err(|error| error.text()) {
            Err(why) if why.contains(Error::NotSupportedForLearner.message()) => is_learner = true,
            // The request for the snapshot gets the same refusal.
            Err(why) if [Error::PermissionDenied, Error::UserEmpty].iter().any(|it| why.contains(it.message())) => {}
            read => drop(read.map_err(|why| unconfirmed(&why))?),
        }
    }
    let wanted = if is_rescue { "rescue" } else { "current" };
    let received = download(client, options, (&part.file, &part.path), recipients, wanted).await?;
    match received.lineage {
        None if is_learner => Err(unconfirmed("it is a learner of etcd")),
        _ => Ok(received),
    }
}

/// Writes a snapshot to `file`, encrypted if there are `recipients`. `wanted` is `current` or `rescue`. By default there is
/// no time limit: a snapshot takes as long as it needs.
pub async fn download(
    client: &GrpcClient,
    options: &GlobalOptions,
    (mut file, path): (&File, &Path),
    recipients: Option<Recipients>,
    wanted: &'static str,
) -> Result<Received, Failure> {
    let failed = |what: &str, error: &io::Error| interrupted(part_file::could_not(what, path, error));
    let encrypting = recipients.map(|recipients| recipients.encrypt(file)).transpose();
    let mut encrypting = encrypting.map_err(|error| failed("write", &error))?;
    let receiving = async {
        let open = async |link: GrpcLink| {
            let mut request = tonic::Request::new(SnapshotRequest {});
            request.metadata_mut().insert(WANTED, MetadataValue::from_static(wanted));
            let response = link.maintenance().snapshot(request).await?;
            // It becomes a part of a file name.
            let lineage =
                response.metadata().get(WANTED).and_then(|id| u64::from_str_radix(id.to_str().ok()?, 16).ok());
            Ok(response.map(|parts| (parts, lineage.map(|id| format!("{id:x}")))))
        };
        let (mut parts, lineage) = client.within(None).read(open).await.map_err(|error| interrupted(error.text()))?;
        let mut received = SnapshotDownload::default();
        while let Some(part) = parts.message().await.map_err(|status| interrupted(status_text(&status)))? {
            received.take(&part);
            let written = match &mut encrypting {
                Some(encrypting) => encrypting.write_all(&part.blob),
                None => file.write_all(&part.blob),
            };
            written.map_err(|error| failed("write", &error))?;
        }
        Ok(Received { version: received.finish().map_err(interrupted)?, lineage })
    };
    let received = match options.has_command_timeout {
        false => receiving.await?,
        true => timeout(&**client.rt(), options.limits.command, receiving)
            .await
            .unwrap_or_else(|_| Err(interrupted("context deadline exceeded")))?,
    };
    encrypting.map(|encrypting| encrypting.finish()).transpose().map_err(|error| failed("write", &error))?;
    file.sync_all().map_err(|error| failed("fsync", &error))?;
    Ok(received)
}

/// The checksum and the progress of a snapshot that is being received. The last 32 bytes of a snapshot are the SHA-256
/// of all bytes before them.
#[derive(Default)]
struct SnapshotDownload {
    version: String,
    hasher: Sha256,
    /// The last bytes so far, which may be the checksum.
    last: Vec<u8>,
    progress: Option<ProgressBar>,
}

const CHECKSUM_BYTES: usize = 32;

impl SnapshotDownload {
    fn take(&mut self, part: &SnapshotResponse) {
        if !part.version.is_empty() {
            part.version.clone_into(&mut self.version);
        }
        self.last.extend(&part.blob);
        let certain = self.last.len().saturating_sub(CHECKSUM_BYTES);
        self.hasher.update(&self.last[..certain]);
        self.last.drain(..certain);
        let bytes = part.blob.len() as u64;
        let progress = self.progress.get_or_insert_with(|| bar(bytes + part.remaining_bytes));
        progress.inc(bytes);
    }

    /// Checks the checksum, and returns the server's version.
    fn finish(self) -> Result<String, String> {
        if let Some(progress) = self.progress {
            progress.finish_and_clear();
        }
        if self.hasher.finalize()[..] != self.last[..] {
            return Err("the snapshot is damaged or incomplete: its SHA-256 does not match; try again".into());
        }
        Ok(self.version)
    }
}

/// A progress bar on standard error. It is hidden if standard error is not a terminal.
fn bar(bytes: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{bar:40} {bytes}/{total_bytes}, {bytes_per_sec}, {eta} left");
    ProgressBar::new(bytes).with_style(style.expect("the template is valid"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_bytes_are_the_checksum_of_the_others() {
        let data = vec![7; 100];
        let whole = [&data[..], &Sha256::digest(&data)].concat();
        for part_bytes in [1, 31, 32, 33, 132] {
            let mut received = SnapshotDownload::default();
            for blob in whole.chunks(part_bytes) {
                let blob = blob.to_vec().into();
                received.take(&SnapshotResponse { blob, version: "3.7.0".into(), ..SnapshotResponse::default() });
            }
            assert_eq!(received.finish(), Ok("3.7.0".into()));
        }
        let mut cut = SnapshotDownload::default();
        cut.take(&SnapshotResponse { blob: whole[..131].to_vec().into(), ..SnapshotResponse::default() });
        assert!(cut.finish().unwrap_err().contains("its SHA-256 does not match"));
    }
}
