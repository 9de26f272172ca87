//! The command `snapshot save`: downloads a snapshot of a member. `quoratectl` runs it through the command table in
//! `commands`.
//!
//! A snapshot is written to `FILE.part`, and renamed when it is complete and its checksum is right. So a file with the
//! given name is always a whole snapshot.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use indicatif::{ProgressBar, ProgressStyle};
use quorate_archive::Recipients;
use quorate_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse, StatusResponse};
use quorate_runtime::clock::timeout;
use quorate_runtime::select;
use quorate_types::io_error_text;
use sha2::{Digest, Sha256};

use super::AVAILABLE;
use super::endpoint::status_of;
use crate::cli::flag::Flag;
use crate::cli::{Body, Command, Invocation, Section};
use crate::client::{GrpcClient, status_text, with_client};
use crate::doctor::look::Look;
use crate::failure::{Exit, Failure};
use crate::options::GlobalOptions;
use crate::screen::say;
use crate::signals::Interrupt;

static RECIPIENTS: Flag<String> =
    Flag::text("recipients", "", "encrypt the snapshot to these age public keys, or to the keys in these files");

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
    name: "save",
    usage: "<filename> [flags]",
    short: "Stores an etcd node backend snapshot to a given file",
    examples: EXAMPLES,
    flags: &[&RECIPIENTS.definition],
    body: Body::Run(save),
    ..Command::EMPTY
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
    let part = format!("{shown}.part");
    let version = with_client(&options, async |client| {
        // An empty value must not give a plain file: a script's variable may be unset.
        let read = || Recipients::read(client.rt(), &invocation.flag(&RECIPIENTS)).map_err(Failure::arguments);
        let recipients = invocation.flags.has(&RECIPIENTS.definition).then(read).transpose()?;
        let saved = select! {
            saved = download(&client, &options, Path::new(&part), recipients) => saved,
            () = interrupt.came() => Err(interrupted("interrupted")),
        };
        if saved.is_err() {
            let _ = fs::remove_file(&part);
        }
        saved
    })?;
    let renamed = fs::rename(&part, &*shown).and_then(|()| sync_directory(Path::new(&*shown)));
    renamed.map_err(|error| interrupted(format!("could not rename {part} to {shown} ({})", io_error_text(&error))))?;
    say!("Snapshot saved at {shown}");
    if !version.is_empty() {
        say!("Server version {version}");
    }
    Ok(())
}

/// Syncs the directory that contains `path`, so that a rename to `path` is durable.
fn sync_directory(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(parent)?.sync_all()
}

/// Writes a snapshot to `path`, encrypted if there are `recipients`, and returns the server's version.
pub async fn download(
    client: &GrpcClient,
    options: &GlobalOptions,
    path: &Path,
    recipients: Option<Recipients>,
) -> Result<String, Failure> {
    let failed = |what: &str, error: &io::Error| {
        interrupted(format!("could not {what} {0} ({what} {0}: {1})", path.display(), io_error_text(error)))
    };
    let mut open = OpenOptions::new();
    let file = open.write(true).create(true).truncate(true).mode(0o600).open(path);
    let file = file.map_err(|error| failed("open", &error))?;
    let encrypting = recipients.map(|recipients| recipients.encrypt(&file)).transpose();
    let mut encrypting = encrypting.map_err(|error| failed("write", &error))?;
    // This call checks within the time limit that the server answers. By default the download has no limit: a snapshot
    // takes as long as it needs.
    let status = status_of(client).await.map_err(|error| interrupted(error.text()))?;
    // No failure, because after the loss of a quorum this snapshot is the rescue.
    if let Some(why) = why_behind(status) {
        eprintln!("WARNING: this member {why}, so its snapshot may lack the newest changes.");
    }
    let receiving = async {
        let client = client.within(None);
        let opened = client.read(async |link| link.maintenance().snapshot(SnapshotRequest {}).await).await;
        let mut parts = opened.map_err(|error| interrupted(error.text()))?;
        let mut received = SnapshotDownload::default();
        while let Some(part) = parts.message().await.map_err(|status| interrupted(status_text(&status)))? {
            received.take(&part);
            let written = match &mut encrypting {
                Some(encrypting) => encrypting.write_all(&part.blob),
                None => (&file).write_all(&part.blob),
            };
            written.map_err(|error| failed("write", &error))?;
        }
        received.finish().map_err(interrupted)
    };
    let version = match options.has_command_timeout {
        false => receiving.await?,
        true => timeout(&**client.rt(), options.limits.command, receiving)
            .await
            .unwrap_or_else(|_| Err(interrupted("context deadline exceeded")))?,
    };
    encrypting.map(|encrypting| encrypting.finish()).transpose().map_err(|error| failed("write", &error))?;
    file.sync_all().map_err(|error| failed("fsync", &error))?;
    Ok(version)
}

/// Why a member may not have all that is committed.
fn why_behind(status: StatusResponse) -> Option<&'static str> {
    let look = Look { status: Some(status), ..Look::default() };
    let reasons = [
        (look.has_stepped_aside(), "has stepped aside"),
        (!look.has_leader(), "has no leader"),
        (look.is_learner(), "is a learner"),
    ];
    reasons.into_iter().find_map(|(holds, why)| holds.then_some(why))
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
    fn only_a_voter_with_a_leader_gives_a_snapshot_without_a_warning() {
        let sound = StatusResponse { leader: 1, ..StatusResponse::default() };
        assert_eq!(why_behind(sound.clone()), None);
        assert_eq!(why_behind(StatusResponse::default()), Some("has no leader"));
        assert_eq!(why_behind(StatusResponse { is_learner: true, ..sound.clone() }), Some("is a learner"));
        let errors = vec!["this member has stepped aside: full".to_owned()];
        assert_eq!(why_behind(StatusResponse { errors, ..sound }), Some("has stepped aside"));
    }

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
