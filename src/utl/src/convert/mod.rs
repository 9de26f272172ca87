//! `convert`: turns the data directory of a stopped etcd into one of Quorate, in place, or back.
//!
//! 1. `from_etcd` or `to_etcd` examines the directory. The plan is printed, with the space that it needs.
//! 2. The new files are written beside the old ones, and synced. The member keeps its id, its cluster, its term and its
//!    vote. The new database holds the state after the same entry as the old one, and the new log has all entries after
//!    it, committed or not. Then the hashes of both databases are compared.
//!    Keys of the v2 API, which etcd has only in its snapshots and its log, get into the database too (`v2_keys`), or
//!    become keys of the v3 API (`to_v3`).
//! 3. `swap` exchanges the two directories in one step. So a crash leaves the old member or the new one, both complete.
//!    The original is renamed and kept. If the log has a directory of its own, `log_dir` replaces it afterwards.
//!
//! `execute` in `lib.rs` calls `run` for the command. The server program calls `convert_for_start` before a member
//! starts.

mod copied_log;
mod from_etcd;
mod log_dir;
mod swap;
#[cfg(test)]
mod tests;
mod to_etcd;
mod to_v3;
mod v2_keys;

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_member::offline::Identity;
use quorate_runtime::Rt;
use quorate_store::HashKv;
use quorate_types::HumanBytes;

use crate::failure::{Failure, Outcome};
use crate::output;
use crate::ownership::give_to_owner_of;
use crate::stopped::{Owner, Patience};
use swap::Swap;

pub use swap::Original;

/// Space for the first segment of the new log, and for small files.
const LOG_BYTES: u64 = 65 << 20;

/// An examined directory, from which the new files can be written.
trait Source {
    fn identity(&self) -> Identity;

    /// The size of the database.
    fn database_bytes(&self) -> u64;

    /// The number of files and directories of the v2 API.
    fn v2_keys(&self) -> u64 {
        0
    }

    /// The number of keys of the v2 API that become keys of the v3 API.
    fn v3_keys(&self) -> u64 {
        0
    }

    /// The program that can use the new files.
    fn successor(&self) -> String;

    /// Writes the new files into `dir`, and the log into `wal`, synced.
    fn write(&self, rt: &Rt, dir: &Path, wal: &Path) -> Outcome<DatabaseHashes>;
}

/// The hashes of both databases.
struct DatabaseHashes {
    /// `None` if there was no database.
    before: Option<HashKv>,
    after: HashKv,
}

/// The result of [`convert_for_start`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conversion {
    /// The directory has no files of etcd, and was not changed.
    NotNeeded,
    /// The directory belongs to Quorate now.
    Done {
        /// Where etcd's files are.
        original: Original,
    },
}

/// Converts the data directory of a member that is about to start, if the directory belongs to etcd. The text of an
/// error says what to do. Nothing is printed; the log has the steps.
pub async fn convert_for_start(rt: &Rt, data_dir: &Path, wal_dir: Option<&Path>) -> Result<Conversion, String> {
    let text = |failure: Failure| match failure.advice {
        Some(advice) => format!("{}. {advice}", failure.what),
        None => failure.what,
    };
    let is_interrupted = Swap::new(data_dir, None, Owner::Quorate).is_interrupted();
    if !is_interrupted && !matches!(Owner::of_member(data_dir, wal_dir), Ok(Owner::Etcd)) {
        return Ok(Conversion::NotNeeded);
    }
    let say = |line: String| {
        tracing::info!("{line}");
        Ok(())
    };
    let options = ConvertOptions {
        data_dir: data_dir.to_path_buf(),
        wal_dir: wal_dir.map(Path::to_path_buf),
        to: Owner::Quorate,
        patience: Some(Duration::ZERO),
        to_v3: false,
        dry_run: false,
    };
    let original = convert(rt, &options, &say).await.map_err(text)?;
    Ok(original.map_or(Conversion::NotNeeded, |original| Conversion::Done { original }))
}

/// The flags of `convert`.
#[derive(Clone, Debug)]
pub struct ConvertOptions {
    pub data_dir: PathBuf,
    /// The log's own directory, if the member runs with `--wal-dir`.
    pub wal_dir: Option<PathBuf>,
    /// The program that will own the directory.
    pub to: Owner,
    pub patience: Patience,
    /// Turn keys of the v2 API into keys of the v3 API.
    pub to_v3: bool,
    /// Only print the plan.
    pub dry_run: bool,
}

/// Runs the command.
pub async fn run(rt: &Rt, options: &ConvertOptions) -> Outcome {
    let say = |line: String| output::write_out(&(line + "\n"));
    convert(rt, options, &say).await?;
    Ok(())
}

/// A function that reports one step to the operator.
type Say<'a> = &'a dyn Fn(String) -> Outcome;

/// Converts the directory, or finishes an interrupted conversion. Returns where the original files are, or `None` after
/// a dry run.
async fn convert(rt: &Rt, options: &ConvertOptions, say: Say<'_>) -> Outcome<Option<Original>> {
    let (data_dir, to) = (options.data_dir.as_path(), options.to);
    let swaps = [to, other(to)].map(|done| Swap::new(data_dir, None, done));
    for interrupted in swaps.iter().filter(|swap| swap.is_interrupted()) {
        if options.dry_run {
            say("An earlier conversion was interrupted. The next one finishes it.".to_owned())?;
            return Ok(None);
        }
        let original = interrupted.finish(rt)?;
        let owner = name(interrupted.to());
        say(format!("Finished an interrupted conversion for {owner}. The original files are in {original}."))?;
        if interrupted.to() == to {
            return Ok(Some(original));
        }
    }
    if Owner::of_member(data_dir, options.wal_dir.as_deref())? == to {
        return Err(Failure::new(format!("{} belongs to {} already", data_dir.display(), name(to)))
            .advise(format!("There is nothing to convert. `--to {}` converts it back", name(other(to)))));
    }
    let wal_dir = log_dir::outside(data_dir, options.wal_dir.as_deref())?;
    let swap = Swap::new(data_dir, wal_dir, to);
    swap.check_free()?;
    let source: Box<dyn Source> = match to {
        Owner::Quorate => {
            Box::new(from_etcd::EtcdMember::open(rt, data_dir, wal_dir, options.patience, options.to_v3).await?)
        }
        Owner::Etcd => Box::new(to_etcd::QuorateMember::open(rt, data_dir, wal_dir, options.patience).await?),
    };
    plan(rt, data_dir, &swap, &*source, say)?;
    if options.dry_run {
        return Ok(None);
    }
    let hashes = match write(rt, data_dir, &swap, &*source) {
        Ok(hashes) => hashes,
        Err(failure) => {
            swap.discard()?;
            return Err(failure);
        }
    };
    swap.exchange(rt)?;
    let original = swap.finish(rt)?;
    let HashKv { hash, hash_revision, .. } = hashes.after;
    let result = match hashes.before {
        Some(_) => format!("both databases have HashKV {hash} at revision {hash_revision}"),
        None => "the new database has all keys".to_owned(),
    };
    let successor = source.successor();
    say(format!("Done: {result}. Start the member with {successor}, and remove {original} when it works."))?;
    Ok(Some(original))
}

/// Says what will be done. Returns an error if there is not enough room for it.
fn plan(rt: &Rt, data_dir: &Path, swap: &Swap, source: &dyn Source, say: Say<'_>) -> Outcome {
    let Identity { member, cluster, applied, applied_term, last } = source.identity();
    say(format!(
        "Member {member} of cluster {cluster}: its database has the state after entry {applied} of term {applied_term}, and \
         its log ends with entry {last}."
    ))?;
    if source.v2_keys() > 0 {
        say(format!("It also has {} files and directories of the v2 API.", source.v2_keys()))?;
    }
    if source.v3_keys() > 0 {
        say(format!("Its {} files of the v2 API become keys of the v3 API.", source.v3_keys()))?;
    }
    let (owner, original) = (name(swap.to()), swap.original());
    let needed_bytes = source.database_bytes() * 3 / 2 + LOG_BYTES;
    let free = HumanBytes(free_bytes(rt, data_dir)?);
    say(format!(
        "The files for {owner} take up to {}, and {free} are free. The present files stay in {original}.",
        HumanBytes(needed_bytes)
    ))?;
    check_room(rt, data_dir, needed_bytes)?;
    swap.log().map_or(Ok(()), |log| check_room(rt, log.dir(), LOG_BYTES))
}

fn free_bytes(rt: &Rt, dir: &Path) -> Outcome<u64> {
    rt.free_space_bytes(dir).map_err(Failure::io("statfs", dir))
}

fn check_room(rt: &Rt, dir: &Path, needed_bytes: u64) -> Outcome {
    let free_bytes = free_bytes(rt, dir)?;
    if free_bytes >= needed_bytes {
        return Ok(());
    }
    let (needed, free, volume) = (HumanBytes(needed_bytes), HumanBytes(free_bytes), dir.display());
    Err(Failure::new(format!(
        "not enough room: {free} are free on the volume of {volume}, and up to {needed} are needed"
    ))
    .advise("Make room first. Nothing was changed"))
}

/// Writes the new files, and compares the databases. Returns the hashes, which are equal.
fn write(rt: &Rt, data_dir: &Path, swap: &Swap, source: &dyn Source) -> Outcome<DatabaseHashes> {
    let dir = swap.begin(rt)?;
    let hashes = source.write(rt, dir, &swap.new_log())?;
    if let DatabaseHashes { before: Some(before), after } = &hashes
        && before != after
    {
        return Err(Failure::new(format!(
            "the new database differs from the old one: HashKV {} at revision {}, and it was {} at revision {}",
            after.hash, after.hash_revision, before.hash, before.hash_revision
        ))
        .advise("Nothing was changed. Examine the directory with `quorateutl check` or `etcdutl`"));
    }
    give_to_owner_of(&data_dir.join("member"), dir)?;
    Ok(hashes)
}

/// The program that uses the files.
fn name(owner: Owner) -> &'static str {
    match owner {
        Owner::Quorate => "quorate",
        Owner::Etcd => "etcd",
    }
}

fn other(owner: Owner) -> Owner {
    match owner {
        Owner::Quorate => Owner::Etcd,
        Owner::Etcd => Owner::Quorate,
    }
}
