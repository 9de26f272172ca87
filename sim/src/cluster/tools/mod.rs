//! Runs `quorateutl` on the files of a stopped member. A *chore* is a task of an operator that takes several commands.
//!
//! The next process of the machine does the chore before it starts the member (`cluster::process`), so a fuse can cut the
//! power inside any disk call of a command. The operator remembers the step that was interrupted, and repeats it.
//!
//! The data are compared with the original at the end, and after each interruption: a directory on which a member would
//! start must be whole. The checker `carried_over` judges these [`Comparison`]s.

mod aged;
mod chore;
mod holdings;

pub use chore::{Chore, Vintage};

use std::error::Error;
use std::path::{Path, PathBuf};

use futures_util::FutureExt as _;
use quorate_command_line::files::BackupRequest;
use quorate_member::{MemberConfig, offline};
use quorate_runtime::Rt;
use quorate_runtime::disk::{OpenMode, parent_dir, remove_all};
use quorate_sim_oracle::history::holdings::{Comparison, Holdings};
use quorate_sim_world::release::Minor;

use self::holdings::Parts;
use super::backup::KeptBackup;

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// The data directory that `backup` and `snapshot restore` write.
const NEW_DIR: &str = "/var/lib/new.etcd";
const SNAPSHOT: &str = "/operator.db";

/// The words with which a command says that the volume is too small.
pub const NO_ROOM: &str = "not enough room";

/// The words with which the first command of a chore may refuse. The member then starts on its old files. A simulated member
/// can be of a later release than the tools.
const REFUSALS: [&str; 5] = [
    NO_ROOM,
    "the log ends with an entry that etcd cannot read",
    "of the v2 API, which etcd would not have",
    "does not contain any entry yet",
    "the snapshot is of version 3.8",
];

#[derive(Clone, Copy)]
enum Step {
    Convert(&'static str),
    RemoveOriginals,
    Age(Vintage),
    CopyMember,
    RemoveDataDir,
    MoveCopy,
    SaveSnapshot,
    Restore,
    CopyAsNewCluster,
    RemoveSnapshot,
    RemoveNewDir,
}

impl Chore {
    fn steps(self) -> Vec<Step> {
        use Step::{Age, Convert, RemoveOriginals};
        match self {
            Self::Convert(vintage, _) => {
                vec![Convert("etcd"), RemoveOriginals, Age(vintage), Convert("quorate"), RemoveOriginals]
            }
            Self::ReplaceByCopy => vec![Step::CopyMember, Step::RemoveDataDir, Step::MoveCopy],
            Self::RehearseRestore => vec![Step::SaveSnapshot, Step::Restore, Step::RemoveSnapshot, Step::RemoveNewDir],
            Self::RehearseBackup => vec![Step::CopyAsNewCluster, Step::RemoveNewDir],
        }
    }
}

/// A chore, and how far the operator has come with it.
pub struct ChoreUnderWay {
    /// What is to be done.
    pub chore: Chore,
    /// What the member held before the first step.
    before: Option<Holdings>,
    done_steps: usize,
    /// The new directory has been compared, and may be removed in part.
    is_compared: bool,
}

impl ChoreUnderWay {
    /// A chore that has not begun.
    pub fn new(chore: Chore) -> Self {
        Self { chore, before: None, done_steps: 0, is_compared: false }
    }

    /// True once the member's files were read for the later comparisons.
    pub fn has_begun(&self) -> bool {
        self.before.is_some()
    }

    /// Takes the remaining steps. `config` are the member's settings. Returns false if the chore is not possible with these
    /// files. After an error, call it again.
    pub fn go_on(&mut self, rt: &Rt, config: &MemberConfig, comparisons: &mut Vec<Comparison>) -> Outcome<bool> {
        let before = match &self.before {
            Some(before) => before.clone(),
            None if !has_data(rt, config)? => return Ok(false),
            None if matches!(self.chore, Chore::Convert(..)) && is_later(rt, config)? => return Ok(false),
            None if matches!(self.chore, Chore::Convert(..)) && is_nameless(rt, config)? => return Ok(false),
            None => self.before.insert(holdings::read(rt, config)?).clone(),
        };
        let new = MemberConfig::single("", Path::new(NEW_DIR), "", "");
        let (chore, name) = (self.chore, config.name.as_str());
        let mut compare = |config: &MemberConfig, parts| -> Outcome {
            let after =
                if offline::has_member(rt, config)? { holdings::read(rt, config)? } else { Holdings::default() };
            if parts == Parts::Data && holdings::cluster(&after) == holdings::cluster(&before) {
                return Err("the new cluster has the id of the old one".into());
            }
            comparisons.push(holdings::compare(chore.of(name).to_string(), &before, &after, parts));
            Ok(())
        };
        let parts_of_new = if chore == Chore::ReplaceByCopy { Parts::All } else { Parts::Data };
        let steps = chore.steps();
        for &step in &steps[self.done_steps..] {
            match step {
                Step::Convert(_) if offline::has_member(rt, config).is_ok() => compare(config, Parts::All)?,
                // An interrupted command may have written everything. The operator cannot know that, and begins anew.
                Step::CopyMember | Step::Restore | Step::CopyAsNewCluster => {
                    if matches!(offline::has_member(rt, &new), Ok(true)) {
                        compare(&new, parts_of_new)?;
                        discard(rt, &new.data_dir)?;
                    }
                }
                Step::RemoveNewDir if !self.is_compared => {
                    compare(&new, parts_of_new)?;
                    self.is_compared = true;
                }
                _ => {}
            }
            if let Err(error) = take(rt, step, config) {
                let is_first = self.done_steps == 0 || matches!(step, Step::Restore);
                let is_refused = is_first && REFUSALS.iter().any(|words| error.to_string().contains(words));
                return if is_refused { compare(config, Parts::All).map(|()| false) } else { Err(error) };
            }
            self.done_steps += 1;
        }
        compare(config, Parts::All).map(|()| true)
    }
}

/// True if the directory has a member whose database holds an entry, and whose last start was not cut off halfway.
fn has_data(rt: &Rt, config: &MemberConfig) -> Outcome<bool> {
    let is_whole =
        offline::has_member(rt, config)? && !rt.exists(&config.member_dir().join(offline::FORCING_NEW_CLUSTER))?;
    Ok(is_whole && holdings::look(rt, config)?.store.durable_index().0 > 0)
}

/// True if the member or its data is of a later release than the tools, which would not convert it back from etcd.
fn is_later(rt: &Rt, config: &MemberConfig) -> Outcome<bool> {
    let member = holdings::look(rt, config)?;
    let view = member.store.reader().view();
    let newest = view.cluster_version().and_then(Minor::of).max(Minor::of(config.server_version));
    Ok(newest > Minor::of(quorate_member::SERVER_VERSION))
}

/// True if only its record of the bootstrap ties the member to its cluster. etcd's files lack it, so its peers would refuse it.
fn is_nameless(rt: &Rt, config: &MemberConfig) -> Outcome<bool> {
    Ok(config.auto_join && holdings::look(rt, config)?.store.applied().1.0 <= 1)
}

fn take(rt: &Rt, step: Step, config: &MemberConfig) -> Outcome {
    let (data_dir, new_dir) = (config.data_dir.as_path(), Path::new(NEW_DIR));
    let shown = data_dir.to_string_lossy();
    match step {
        Step::Convert(to) => match command(rt, &["convert", "--data-dir", &shown, "--to", to, "--skip-peer-check"]) {
            Err(error) if error.to_string().contains(&format!("belongs to {to} already")) => Ok(()),
            done => done,
        },
        Step::RemoveOriginals => {
            let stems = [data_dir.join("member"), config.snap_dir().join("snap"), config.wal_path().join("log")];
            let of_both = |stem: &PathBuf| ["etcd", "quorate"].map(|owner| stem.with_extension(owner));
            stems.iter().flat_map(of_both).try_for_each(|original| discard(rt, &original))
        }
        Step::Age(vintage) => aged::age(rt, &config.snap_dir().join("db"), vintage),
        Step::CopyMember => command(rt, &["backup", "--data-dir", &shown, "--to", NEW_DIR]),
        Step::RemoveDataDir => discard(rt, data_dir),
        Step::MoveCopy => {
            if rt.exists(new_dir)? {
                keep_revisions(rt, &MemberConfig::single("", new_dir, "", ""))?;
                rt.rename(new_dir, data_dir)?;
            }
            Ok(rt.sync_dir(&parent_dir(data_dir))?)
        }
        Step::SaveSnapshot => {
            let member = holdings::look(rt, config)?;
            let backup = KeptBackup::of(&member.store.reader().view()).ok_or("the database cannot be read")?;
            write(rt, Path::new(SNAPSHOT), &backup.snapshot)
        }
        Step::Restore => command(rt, &["snapshot", "restore", SNAPSHOT, "--data-dir", NEW_DIR, "--skip-hash-check"]),
        Step::CopyAsNewCluster => {
            let (data_dir, new_dir) = (data_dir.to_path_buf(), new_dir.to_path_buf());
            let request = BackupRequest { data_dir, wal_dir: None, new_dir, new_wal_dir: None, with_v3: true };
            Ok(quorate_utl::back_up_on(rt, request).now_or_never().expect(NEVER_WAITS)?)
        }
        Step::RemoveSnapshot => discard(rt, Path::new(SNAPSHOT)),
        Step::RemoveNewDir => discard(rt, new_dir),
    }
}

/// The original has not run since `copy` was made, so its only voter has nothing to skip. Other members must raise nothing
/// by themselves.
fn keep_revisions(rt: &Rt, copy: &MemberConfig) -> Outcome {
    let members = holdings::look(rt, copy)?.store.membership();
    if members.members().iter().filter(|member| !member.is_learner).count() == 1 {
        remove_all(&**rt, &offline::copy_marker(copy))?;
        rt.sync_dir(&copy.member_dir())?;
    }
    Ok(())
}

const NEVER_WAITS: &str = "a command waits only for locks and for other members";

/// Runs `quorateutl` with these arguments.
pub(super) fn command(rt: &Rt, words: &[&str]) -> Outcome {
    let done = quorate_utl::run_on(rt, words).now_or_never().expect(NEVER_WAITS);
    Ok(done.map_err(|why| format!("quorateutl {}: {why}", words.join(" ")))?)
}

/// Removes `path`, if it exists. After a crash it is whole or gone.
pub(super) fn discard(rt: &Rt, path: &Path) -> Outcome {
    let trash = path.with_added_extension("trash");
    remove_all(&**rt, &trash)?;
    if rt.exists(path)? {
        rt.rename(path, &trash)?;
        rt.sync_dir(&parent_dir(path))?;
    }
    Ok(remove_all(&**rt, &trash)?)
}

/// Replaces a file durably.
fn write(rt: &Rt, path: &Path, content: &[u8]) -> Outcome {
    let new = path.with_added_extension("operator");
    remove_all(&**rt, &new)?;
    let file = rt.open(&new, OpenMode::CreateNew)?;
    file.write_all_at(content, 0)?;
    file.sync_all()?;
    rt.rename(&new, path)?;
    Ok(rt.sync_dir(&parent_dir(path))?)
}
