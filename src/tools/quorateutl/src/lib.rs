//! `quorateutl`: restores, converts, checks and prints the files of members that do not run.
//!
//! It has all commands of etcdutl, with the same flags, outputs and exit codes, and some more.
//!
//! | module | what it does |
//! |---|---|
//! | `cli` `failure` `output` | commands and flags; errors and exit codes; output formats |
//! | `snapshot` | shows a snapshot, and restores one into a new data directory |
//! | `archive` | lists, verifies and takes over an archive, and restores any of its states |
//! | `convert` | turns a directory of etcd into one of Quorate, and back |
//! | `check` `dump` `hashkv` | examine a member and change nothing |
//! | `backup` | copies a member, also while it runs; `quoratectl backup` uses it too |
//! | `for_ctl` `usage` | read files for `quoratectl`'s commands `du`, `history`, `undelete` and `backup` |
//! | `explain` | tells from logs what happened to a cluster |
//! | `defrag` `migrate` `about` | the other commands |
//! | `etcd_files` | etcd's Raft snapshots, and the log of etcd 2 |
//! | `directory` | lock a stopped member's directory; write a new one, so that a crash never leaves half of one; and keep its owner |
//! | `disks` | run a member's own code on files that must not change, or with a progress bar |
//!
//! The data are read and written by the same code as in a member: `quorate-store`, `quorate-raft` and `quorate-member`.
//! Only `ownership`, `explain` and decryption reach files past the runtime, so the simulator can run the other commands ([`run_on`]).

/// As the standard macro, which would panic if nobody reads any more, as in `2>&1 | head`.
macro_rules! eprintln {
    ($($text:tt)*) => { drop(std::io::Write::write_all(&mut std::io::stderr(), (format!($($text)*) + "\n").as_bytes())) };
}

mod about;
mod archive;
mod backup;
mod check;
mod cli;
mod convert;
mod defrag;
mod directory;
mod disks;
mod dump;
mod etcd_files;
#[cfg(feature = "explain")]
mod explain;
mod failure;
#[cfg(feature = "undelete")]
mod for_ctl;
mod hashkv;
mod migrate;
mod output;
mod snapshot;
#[cfg(test)]
mod testing;
#[cfg(feature = "undelete")]
mod usage;

use std::ffi::OsString;
use std::path::PathBuf;
use std::pin::Pin;
use std::process::ExitCode;

use cli::{CliAction, Values};
use convert::{ConvertOptions, Say};
use directory::stopped::Owner;
use dump::db::RecordFilter;
use dump::wal::EntryFilter;
use failure::{ExitStatus, Failure, Outcome};
use futures_util::future::LocalBoxFuture;
use migrate::Release;
use output::Out;
use quorate_command_line::files::BackupRequest;
use quorate_member::{MemberConfig, Restore};
use quorate_runtime::sync::oneshot;
use quorate_runtime::{BoxFuture, Rt};
use quorate_runtime_tokio::{RuntimeOptions, TokioRuntime};
use snapshot::encrypted::Decrypted;
use snapshot::restore::RestoreOptions;

#[cfg(feature = "undelete")]
pub use archive::past::{ArchiveHistory, PastCopy};
pub use convert::{check_platform, prepare_start};
pub use disks::overlay::read_only;
#[cfg(feature = "undelete")]
pub use for_ctl::FileReader;

/// Runs a command line. The first argument is the name under which the program was called; help texts use it.
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let (program, words) = quorate_command_line::program_and_words("quorateutl", arguments);
    let done = cli::parse(&program, words).and_then(|parsed| match parsed {
        CliAction::Print(text) => output::write_out(&text),
        CliAction::Command(names, values) => logged(|| {
            let options = RuntimeOptions { reactors: 1, ..RuntimeOptions::default() };
            TokioRuntime::try_run(options, |rt| async move { execute_for_member(&rt, &program, &names, &values).await })
                .map_err(|error| Failure::new(format!("cannot start the runtime: {error}")))?
        }),
    });
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}

/// Runs a command line, without the program's name, on a runtime of the caller. New files get no other owner, and the steps
/// of `convert` go to the log.
///
/// # Errors
/// The text says what is wrong, and what the operator can do.
pub fn run_on<'a>(rt: &'a Rt, words: &'a [&'a str]) -> LocalBoxFuture<'a, Result<(), String>> {
    Box::pin(async move { run_saying(rt, words, &convert::say_in_log, &output::write_out).await })
}

/// Runs a command about an archive as [`run_on`] does, and returns what it prints, in one line.
///
/// # Errors
/// As [`run_on`], after what was printed.
pub fn output_on<'a>(rt: &'a Rt, words: &'a [&'a str]) -> LocalBoxFuture<'a, Result<String, String>> {
    Box::pin(async move { in_one_line(async |say| run_saying(rt, words, say, &output::write_out).await).await })
}

async fn in_one_line(work: impl AsyncFnOnce(Say<'_>) -> Result<(), String>) -> Result<String, String> {
    let said = std::cell::RefCell::new(String::new());
    let say = |line: String| {
        said.borrow_mut().extend(line.split_whitespace().flat_map(|word| [word, " "]));
        Ok(())
    };
    work(&say).await.map_err(|error| said.take() + &error).map(|()| said.take())
}

/// Writes the files of `member` from a backup, and returns the report in one line. A restore blocks its reactor, so it gets one
/// of its own, and the caller can go on responding to probes.
pub fn restore(rt: &Rt, member: MemberConfig, from: Restore) -> BoxFuture<'static, Result<String, String>> {
    let cluster =
        member.initial_cluster.iter().flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")));
    let own = RestoreOptions {
        initial_cluster: Vec::from_iter(cluster).join(","),
        initial_advertise_peer_urls: member.advertise_peer_urls.join(","),
        initial_cluster_token: member.initial_cluster_token,
        name: member.name,
        data_dir: member.data_dir,
        wal_dir: member.wal_dir,
        snapshot: from.snapshot.unwrap_or_default().into(),
        archive: from.archive,
        identity: from.identity.unwrap_or_default(),
        ..RestoreOptions::default()
    };
    let ((done, result), its_rt, flags) = (oneshot::channel(), rt.clone(), from.flags);
    let start = move || -> Pin<Box<dyn Future<Output = ()>>> {
        let restoring = async move |say: Say<'_>| {
            let values = cli::restore_flags(&flags).map_err(|failure| failure.text(". "))?;
            restore_with(&its_rt, &values, own, say).await.map_err(|failure| failure.text(". "))
        };
        Box::pin(async { _ = done.send(in_one_line(restoring).await) })
    };
    rt.spawn_apart("restore", Box::new(start));
    Box::pin(async { result.await.map_err(|_gone| "the process is stopping")? })
}

/// Runs `dump`, `hashkv` or `snapshot status` as [`run_on`] does, and returns what it prints.
///
/// # Errors
/// As [`run_on`].
pub fn stdout_on<'a>(rt: &'a Rt, words: &'a [&'a str]) -> LocalBoxFuture<'a, Result<String, String>> {
    Box::pin(async move {
        let output = std::cell::RefCell::new(String::new());
        let out = |text: &str| {
            output.borrow_mut().push_str(text);
            Ok(())
        };
        run_saying(rt, words, &convert::say_in_log, &out).await.map(|()| output.take())
    })
}

/// Examines a data directory as `check` does, on a runtime of the caller. Returns a text for each fault.
///
/// # Errors
/// The directory could not be examined.
pub fn check_on<'a>(rt: &'a Rt, data_dir: &'a std::path::Path) -> LocalBoxFuture<'a, Result<Vec<String>, String>> {
    Box::pin(async move {
        let report = check::examine(rt, data_dir, None, Some(std::time::Duration::ZERO)).await;
        report.map(|report| report.faults).map_err(|failure| failure.text(". "))
    })
}

async fn run_saying(rt: &Rt, words: &[&str], say: Say<'_>, out: Out<'_>) -> Result<(), String> {
    let program = "quorateutl";
    let executed = async {
        match cli::parse(program, words.iter().map(|word| word.as_bytes().to_vec().into()).collect())? {
            CliAction::Print(text) => output::write_out(&text),
            CliAction::Command(names, values) => execute(rt, program, &names, &values, say, out).await,
        }
    };
    executed.await.map_err(|failure| failure.text(". "))
}

/// Makes the copy of `quoratectl backup` on a runtime of the caller. New files get no other owner.
///
/// # Errors
/// As [`run_on`].
pub fn back_up_on(rt: &Rt, request: BackupRequest) -> LocalBoxFuture<'_, Result<(), String>> {
    Box::pin(async move {
        backup::copy_with_new_ids(rt, request, &|text| tracing::info!("{text}"))
            .await
            .map_err(|failure| failure.text(". "))
    })
}

/// Runs a command on the real disk, so that the member can open all files that it creates.
async fn execute_for_member(rt: &Rt, program: &str, names: &[&str], values: &Values) -> Outcome {
    // The directory of an archive belongs to the member too.
    let archive = || values.path("archive").or_else(|| values.words().pop());
    let data_dir = (names == ["archive", "take-over"]).then(archive).flatten().unwrap_or_else(|| data_dir(values));
    let say = |line: String| output::write_out(&(line + "\n"));
    execute(&directory::ownership::for_member_in(rt, &data_dir), program, names, values, &say, &output::write_out)
        .await?;
    if names == ["backup"] {
        directory::ownership::give_copy(&data_dir, &values.required_path("to")?);
    }
    Ok(())
}

fn data_dir(values: &Values) -> PathBuf {
    values.path("data-dir").unwrap_or_else(|| format!("{}.etcd", values.text("name")).into())
}

/// Runs `work`, and meanwhile sends the log lines of all crates to stderr, where etcdutl logs too.
fn logged<T>(work: impl FnOnce() -> T) -> T {
    let subscriber = tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        // Its report of a closed pipe would panic.
        .log_internal_errors(false)
        .with_ansi(false)
        .with_target(false)
        .with_max_level(tracing::Level::INFO)
        .finish();
    tracing::subscriber::with_default(subscriber, work)
}

async fn execute(rt: &Rt, program: &str, names: &[&str], values: &Values, say: Say<'_>, out: Out<'_>) -> Outcome {
    let wal_dir = values.path("wal-dir");
    let decrypted = |path: &std::path::Path| Decrypted::open(rt, path, &values.text("identity")).map_err(Failure::new);
    match names {
        ["snapshot", "status"] => {
            let words = values.words();
            let [file] = &words[..] else {
                let what = "snapshot status requires exactly one argument";
                return Err(Failure::with_status(ExitStatus::BadArguments, what));
            };
            let file = decrypted(file)?;
            snapshot::status::run(rt, &file.path, values.format()?, out).await.map_err(|failure| file.blame(failure))
        }
        ["archive", command] => {
            let location = match (values.is_given("archive"), &values.words()[..]) {
                (true, []) => values.text("archive"),
                (false, [word]) => word.to_string_lossy().into_owned(),
                _ => return Err(values.wrong("give one archive, as --archive DIR or --archive s3://…".to_owned())),
            };
            match *command {
                "list" => archive::list::run(rt, &location, values.format()?, say).await,
                "take-over" => archive::take_over::run(rt, &location, values, say).await,
                _ => Box::pin(archive::verify::run(rt, &location, values, say)).await,
            }
        }
        ["snapshot", "restore"] => Box::pin(restore_with(rt, values, RestoreOptions::default(), say)).await,
        ["hashkv"] => {
            let (path, revision) = (values.only_word()?, values.number("rev").unwrap_or(0));
            let file = decrypted(&path)?;
            let hashed =
                hashkv::run(rt, &file.path, wal_dir, revision.cast_signed(), values.patience(), values.format()?, out);
            hashed.await.map_err(|failure| file.blame(failure))
        }
        ["defrag"] => defrag::run(rt, &values.required_path("data-dir")?, values.patience()).await,
        ["migrate"] => {
            values.require(&["data-dir", "target-version"])?;
            let target = Release::parse(&values.text("target-version"))?;
            migrate::run(rt, &values.required_path("data-dir")?, wal_dir, target, values.patience()).await
        }
        ["convert"] => convert::convert(rt, &convert_options(values)?, say).await.map(drop),
        ["check"] => {
            let data_dir = values.required_path("data-dir")?;
            check::run(rt, &data_dir, wal_dir, values.patience(), values.format()?).await
        }
        ["dump", "wal"] => {
            let filter = EntryFilter {
                from_index: values.number("from-index"),
                to_index: values.number("to-index"),
                kind: values.text("type"),
                prefix: values.bytes("prefix"),
            };
            dump::wal::run(rt, &values.required_path("data-dir")?, wal_dir, &filter, values.format()?, out)
        }
        ["dump", "db"] => {
            let filter = RecordFilter {
                from_revision: values.number("from-rev"),
                to_revision: values.number("to-rev"),
                kind: values.text("type"),
                prefix: values.bytes("prefix"),
            };
            let data_dir = values.required_path("data-dir")?;
            dump::db::run(rt, &data_dir, wal_dir, &filter, values.patience(), values.format()?, out).await
        }
        ["backup"] => {
            values.require(&["data-dir", "to"])?;
            let (from, to) = (values.required_path("data-dir")?, values.required_path("to")?);
            backup::run(rt, &from, wal_dir, &to, values.patience()).await
        }
        #[cfg(feature = "explain")]
        ["explain"] => explain::run(values),
        #[cfg(not(feature = "explain"))]
        ["explain"] => Err(Failure::new(quorate_types::missing_feature("this command", "explain"))),
        ["version"] => about::version(program),
        _ => unreachable!("{program} has no command {names:?}"),
    }
}

fn convert_options(values: &Values) -> Outcome<ConvertOptions> {
    let to = match values.text("to").as_str() {
        "quorate" => Owner::Quorate,
        "etcd" => Owner::Etcd,
        other => return Err(values.wrong(format!("invalid argument {other:?} for \"--to\" flag: quorate or etcd"))),
    };
    let (to_v3, drops_v2, target) = (values.switch("to-v3"), values.switch("drop-v2"), values.text("target-version"));
    if to_v3 && to == Owner::Etcd {
        return Err(values.wrong("--to-v3 is only possible with --to quorate".to_owned()));
    }
    if (drops_v2 || !target.is_empty()) && to == Owner::Quorate {
        return Err(values.wrong("--drop-v2 and --target-version are only possible with --to etcd".to_owned()));
    }
    let invalid = || values.wrong(format!("invalid argument {target:?} for \"--target-version\" flag: 3.4 or later"));
    let target = match Release::of(&target) {
        None if target.is_empty() => None,
        parsed => Some(parsed.filter(|target| *target >= Release(3, 4)).ok_or_else(invalid)?),
    };
    Ok(ConvertOptions {
        wal_dir: values.path("wal-dir"),
        patience: values.patience(),
        to_v3,
        drops_v2,
        target,
        asks_peers: !values.switch("skip-peer-check"),
        dry_run: values.switch("dry-run"),
        ..ConvertOptions::new(&values.required_path("data-dir")?, to)
    })
}

/// Restores as `values` say. `own` has what the caller sets in the place of the flags' defaults.
async fn restore_with(rt: &Rt, values: &Values, own: RestoreOptions, say: Say<'_>) -> Outcome {
    let revision_bump = values.number("bump-revision");
    let mark_compacted = values.switch("mark-compacted");
    let skip_hash_check = values.switch("skip-hash-check");
    let bad = |what| Err(Failure::with_status(ExitStatus::BadArguments, what));
    let is_set = |path: &PathBuf| !path.as_os_str().is_empty();
    let words = Vec::from_iter(Some(own.snapshot).filter(is_set).into_iter().chain(values.words()));
    let archive = values.is_given("archive").then(|| values.text("archive")).or(own.archive);
    let has_archive = archive.is_some();
    if !has_archive && archive::restore::FLAGS.iter().any(|flag| values.is_given(flag)) {
        return bad("--to-time, --to-revision, --to-index and --series need --archive: a snapshot has only one state");
    }
    let snapshot = match &words[..] {
        [] if has_archive => &PathBuf::new(),
        _ if has_archive => return bad("give either a snapshot or --archive"),
        [snapshot] => snapshot,
        _ => return bad("snapshot restore requires exactly one argument"),
    };
    if (revision_bump > Some(0)) != mark_compacted && !has_archive {
        return bad("--mark-compacted required if --revision-bump > 0");
    }
    let text = |flag: &str, own: String| if own.is_empty() || values.is_given(flag) { values.text(flag) } else { own };
    let options = RestoreOptions {
        snapshot: snapshot.clone(),
        archive,
        data_dir: Some(own.data_dir).filter(is_set).unwrap_or_else(|| data_dir(values)),
        wal_dir: own.wal_dir.or_else(|| values.path("wal-dir")),
        initial_cluster: text("initial-cluster", own.initial_cluster),
        initial_cluster_token: text("initial-cluster-token", own.initial_cluster_token),
        initial_advertise_peer_urls: text("initial-advertise-peer-urls", own.initial_advertise_peer_urls),
        skip_hash_check,
        identity: text("identity", own.identity),
        revision_bump,
        name: text("name", own.name),
    };
    match has_archive {
        true => Box::pin(archive::restore::run(rt, values, &options, say)).await,
        false => snapshot::restore::run(rt, &options).await,
    }
}
