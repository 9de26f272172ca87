//! `convert`: turns the data directory of a stopped etcd into one of Quorate, in place, or back.
//!
//! 1. `from_etcd` or `to_etcd` examines the directory, and `peers` the other members. The plan is printed, with the members
//!    and the space that it needs.
//! 2. The new files are written beside the old ones, and synced. The member keeps its id, its cluster, its term and its
//!    vote. The new database holds the state after the same entry as the old one, and the new log has all entries after
//!    it, committed or not. Then both databases are compared: keys, members, leases, users and alarms.
//!    Keys of the v2 API, which etcd has only in its snapshots and its log, get into the database too (`v2_keys`), or
//!    become keys of the v3 API (`to_v3`).
//! 3. `swap` makes the new files the member. A crash leaves the old member, the new one, or a directory on which no member
//!    starts until the command has run again. The original is kept.

mod at_start;
mod copied_log;
mod from_etcd;
mod in_place;
mod peers;
mod platform;
mod swap;
#[cfg(test)]
mod tests;
mod to_etcd;
mod to_v3;
mod v2_keys;

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_member::MemberConfig;
use quorate_member::offline::{self, Identity};
use quorate_raft::wal::WalOptions;
use quorate_runtime::Rt;
use quorate_store::{HashKv, Member, Membership, View, difference};
use quorate_types::{HumanBytes, Quoted};

use crate::directory::ownership;
use crate::directory::stopped::{Owner, Patience};
use crate::failure::{Failure, Outcome};
use crate::migrate::Release;
use peers::Incompatible;
use swap::{NewFiles, Original, Swap};

pub use at_start::prepare_start;
pub(crate) use from_etcd::EtcdMember;
pub use platform::check_platform;
pub(crate) use to_v3::apply as apply_entry;

/// Space for small files.
const SMALL_FILES_BYTES: u64 = 1 << 20;

/// An examined directory, from which the new files can be written.
trait Source {
    fn identity(&self) -> Identity;

    /// The members after the last committed entry.
    fn members(&self) -> &[Member];

    /// What the other members must not run once this one is converted. `None` if any program will do.
    fn incompatible(&self) -> Option<Incompatible>;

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

    /// Writes the new files, and syncs their content.
    fn write(&self, rt: &Rt, new: &NewFiles, log: WalOptions) -> Outcome<DatabaseHashes>;
}

/// The hashes of both databases.
struct DatabaseHashes {
    /// `None` if there was no database.
    before: Option<HashKv>,
    after: HashKv,
}

/// True if a member that is about to start should call [`convert_for_start`]. Unless the operator `has_asked` for a
/// conversion, only a directory that etcd's tools have just restored is converted: no etcd has run on it.
pub(crate) fn needs_conversion(rt: &Rt, data_dir: &Path, wal_dir: Option<&Path>, has_asked: bool) -> bool {
    let is_interrupted = || matches!(Swap::interrupted(rt, data_dir, Owner::Quorate), Ok(Some(_)));
    let is_etcds = Owner::of(rt, data_dir, wal_dir) == Ok(Owner::Etcd);
    match has_asked {
        true => is_etcds || is_interrupted(),
        false => is_etcds && from_etcd::is_just_restored(rt, data_dir, wal_dir),
    }
}

/// Converts the data directory of a member that is about to start, if the directory belongs to etcd. Returns where
/// etcd's files are then. The text of an error says what to do. Nothing is printed; the log has the steps.
async fn convert_for_start(rt: &Rt, data_dir: &Path, wal_dir: Option<&Path>) -> Result<Option<Original>, String> {
    if !needs_conversion(rt, data_dir, wal_dir, true) {
        return Ok(None);
    }
    let options = ConvertOptions {
        wal_dir: wal_dir.map(Path::to_path_buf),
        // A script that restores knows nothing of earlier conversions.
        renames_older_originals: from_etcd::is_just_restored(rt, data_dir, wal_dir),
        ..ConvertOptions::new(data_dir, Owner::Quorate)
    };
    let converted = convert(&ownership::for_member_in(rt, data_dir), &options, &say_in_log).await;
    converted.map_err(|failure| failure.text(". "))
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
    /// Leave the keys of the v2 API out.
    pub drops_v2: bool,
    /// The version that the cluster gets, if it is lower than the present one.
    pub target: Option<Release>,
    pub asks_peers: bool,
    /// Rename the originals of earlier conversions if they are in the way. Otherwise they are an error.
    pub renames_older_originals: bool,
    /// Only print the plan.
    pub dry_run: bool,
}

impl ConvertOptions {
    /// The options of a command without further flags, which waits for no lock.
    pub fn new(data_dir: &Path, to: Owner) -> Self {
        Self {
            data_dir: data_dir.to_path_buf(),
            wal_dir: None,
            to,
            patience: Some(Duration::ZERO),
            to_v3: false,
            drops_v2: false,
            target: None,
            asks_peers: true,
            renames_older_originals: false,
            dry_run: false,
        }
    }
}

/// A function that reports one step to the operator.
pub type Say<'a> = &'a dyn Fn(String) -> Outcome;

/// Reports a step in the log.
pub fn say_in_log(line: String) -> Outcome {
    tracing::info!("{line}");
    Ok(())
}

/// Converts the directory, or finishes an interrupted conversion. Returns where the original files are, or `None` after
/// a dry run.
pub async fn convert(rt: &Rt, options: &ConvertOptions, say: Say<'_>) -> Outcome<Option<Original>> {
    let (data_dir, wal_dir, to) = (options.data_dir.as_path(), options.wal_dir.as_deref(), options.to);
    if to == Owner::Quorate {
        check_platform(rt, data_dir).map_err(Failure::new)?;
    }
    for done in [to, other(to)] {
        let Some(interrupted) = Swap::interrupted(rt, data_dir, done)? else { continue };
        if options.dry_run {
            say("An earlier conversion was interrupted. The next one finishes it.".to_owned())?;
            return Ok(None);
        }
        let original = interrupted.finish(rt)?;
        say(format!("Finished an interrupted conversion for {}. The original files are in {original}.", name(done)))?;
        if done == to {
            return Ok(Some(original));
        }
    }
    if Owner::of(rt, data_dir, wal_dir)? == to {
        // A conversion may have been killed before its last sync. Without the right to sync, there was none.
        let _ = [data_dir, &data_dir.join("member")].map(|dir| rt.sync_dir(dir));
        return Err(Failure::new(format!("{} belongs to {} already", data_dir.display(), name(to)))
            .advise(format!("There is nothing to convert. `--to {}` converts it back", name(other(to)))));
    }
    let swap = Swap::for_layout(rt, data_dir, wal_dir, to)?;
    let older_originals = swap.in_the_way(rt);
    if let Some(path) = older_originals.first().filter(|_| !options.renames_older_originals) {
        return Err(swap::left_by_a_conversion(path));
    }
    let source: Box<dyn Source> = match to {
        Owner::Quorate => Box::new(from_etcd::EtcdMember::open(rt, options).await?),
        Owner::Etcd => Box::new(to_etcd::QuorateMember::open(rt, options).await?),
    };
    if let Some(incompatible) = source.incompatible().filter(|_| options.asks_peers) {
        peers::check(rt, source.identity().member, source.members(), &incompatible).await?;
    }
    let config = MemberConfig { wal_dir: options.wal_dir.clone(), ..MemberConfig::single("", data_dir, "", "") };
    let log = WalOptions { segment_bytes: offline::fit(rt, config).wal_segment_bytes, ..WalOptions::default() };
    plan(rt, &swap, &*source, log.segment_bytes, say)?;
    if options.dry_run {
        return Ok(None);
    }
    swap.rename_older_originals(rt)?;
    let (new, hashes) = write(rt, &swap, &*source, log).inspect_err(|_| drop(swap.discard(rt)))?;
    swap.commit(rt, &new)?;
    let original = swap.finish(rt)?;
    let HashKv { hash, hash_revision, .. } = hashes.after;
    let result = match hashes.before {
        Some(_) => format!(
            "both databases have HashKV {hash} at revision {hash_revision}, and the same leases, users and alarms"
        ),
        None => "the new database has all keys".to_owned(),
    };
    let successor = source.successor();
    say(format!("Done: {result}. Start the member with {successor}, and remove {original} when it works."))?;
    Ok(Some(original))
}

/// Says what will be done. Returns an error if there is not enough room for it.
fn plan(rt: &Rt, swap: &Swap, source: &dyn Source, segment_bytes: u64, say: Say<'_>) -> Outcome {
    let Identity { member, cluster, applied, applied_term, last } = source.identity();
    say(format!(
        "Member {member} of cluster {cluster}: its database has the state after entry {applied} of term {applied_term}, and \
         its log ends with entry {last}."
    ))?;
    for Member { id, peer_urls, is_learner, name, .. } in source.members() {
        let role = if *is_learner { "learner" } else { "voter" };
        say(format!("  {role} {id} {} at {}", Quoted(name), peer_urls.join(",").escape_debug()))?;
    }
    if source.v2_keys() > 0 {
        say(format!("It also has {} files and directories of the v2 API.", source.v2_keys()))?;
    }
    if source.v3_keys() > 0 {
        say(format!("Its {} files of the v2 API become keys of the v3 API.", source.v3_keys()))?;
    }
    let (owner, original, volume) = (name(swap.to()), swap.original(), swap.database_volume());
    let log_bytes = segment_bytes + SMALL_FILES_BYTES;
    let needed_bytes = source.database_bytes() * 3 / 2 + log_bytes;
    let free = HumanBytes(free_bytes(rt, volume)?);
    say(format!(
        "The files for {owner} take up to {} in {}, and {free} are free. The present files stay in {original}.",
        HumanBytes(needed_bytes),
        volume.display()
    ))?;
    check_room(rt, volume, needed_bytes)?;
    swap.log_dir().map_or(Ok(()), |dir| check_room(rt, dir, log_bytes))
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
fn write(rt: &Rt, swap: &Swap, source: &dyn Source, log: WalOptions) -> Outcome<(NewFiles, DatabaseHashes)> {
    let new = swap.begin(rt)?;
    let hashes = source.write(rt, &new, log)?;
    match &hashes {
        DatabaseHashes { before: Some(before), after } if before != after => Err(differs(&format!(
            "HashKV {} at revision {}, and it was {} at revision {}",
            after.hash, after.hash_revision, before.hash, before.hash_revision
        ))),
        _ => Ok((new, hashes)),
    }
}

/// Compares everything but the keys in etcd's database with Quorate's; see [`difference`].
fn compare(rt: &Rt, etcds: &Path, in_v2_store: Option<&Membership>, view: &View) -> Outcome {
    difference(rt, etcds, in_v2_store, view)?.map_or(Ok(()), |part| Err(differs(&format!("it has other {part}"))))
}

fn differs(how: &str) -> Failure {
    Failure::new(format!("the new database differs from the old one: {how}"))
        .advise("Nothing was changed. Examine the directory with `quorateutl check` or `etcdutl`")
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
