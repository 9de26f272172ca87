//! Starts a member: looks, asks `decide`, and does what it says, until the member may run Raft.

mod acting;
mod asking;

use std::sync::Arc;
use std::time::Duration;

use quorate_member::inner::{self, Finding, Plan, archiving, data_dir};
use quorate_member::{DataDirError, DesiredState, Lobby, MemberConfig, Restore, StartError};
use quorate_raft::transport::Carrier;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::disk::FileLock;
use quorate_runtime::{Rt, mark, witness};
use quorate_store::HashKv;
use quorate_types::{ClusterId, MemberId};

use crate::decide::{Action, Archive, Facts, Fault, Phase, Reason, Resident, decide, way_out};
use crate::look::disk::{self, Volume};
use crate::look::peers::Around;
use crate::look::{self, Own};
use crate::parts::Parts;
use crate::record::Record;
use crate::waiting::{PATIENCE, Rounds, Starter};
use crate::wire::{Refusal, Standing};
use crate::{restore, running, words};

/// A member of a cluster dials its peers several times within this many election timeouts.
const LISTENS_FOR: u32 = 2;

/// A member waits this many request timeouts for peers that start together with it.
const SURVIVOR_WAITS_FOR: u32 = 2;

/// The pause after the archive has prevented a bootstrap. Its requests may be billed.
const ARCHIVE_PAUSE: Duration = Duration::from_secs(5);

const HAS_CHANGED: &str = "the data directory has changed while this member waited; looking at it again";

/// Starts a member; see [`Reconciler::start`](crate::Reconciler::start).
pub async fn start(
    rt: &Rt,
    config: &MemberConfig,
    carrier: Option<Arc<dyn Carrier>>,
    lobby: &Lobby,
) -> Result<Arc<Parts>, StartError> {
    let (worker, mut failed) = (rt.worker("mend"), None);
    loop {
        let config = inner::fit_to_volumes(rt, config.clone(), &worker).await;
        let (starter, is_second) = (Starter { rt, config, lobby, worker: Arc::clone(&worker) }, failed.is_some());
        let prepared = Box::pin(prepare(&starter, failed.take())).await;
        lobby.show(None);
        let Some(ready) = prepared? else { continue };
        match Box::pin(launch(&starter, ready, carrier.clone())).await {
            Err(StartError::DataDir(DataDirError::Changed { .. })) => tracing::info!("{HAS_CHANGED}"),
            Err(error) if !is_second && disk::finding_of(&starter.config, &error).is_some() => failed = Some(error),
            started => return started,
        }
    }
}

/// How a member begins to run.
enum Ready {
    With(Plan),
    Forced,
    /// The plans of these two come from the flags and the peers, once the lobby is closed.
    Bootstrapping,
    Added,
}

/// Goes through the rounds for one volume. `None` if that volume has changed.
async fn prepare(starter: &Starter<'_>, failed: Option<StartError>) -> Result<Option<Ready>, StartError> {
    let desired = starter.desired().await.map_err(|what| starter.mismatch(what))?;
    let read = desired.clone();
    let mut volume = starter.on_disk(move |rt, config| disk::read(rt, config, read.as_ref(), failed)).await?;
    if volume.record.is_lost && make_up_for_record(starter, &mut volume, desired.as_ref()).await? {
        return Ok(None);
    }
    if volume.own(&starter.config, desired.as_ref()).renews_flag() {
        // Also if this start fails, because the operator may be about to give the flag again.
        volume.record =
            starter.change(|record| record.has_used_flag = false).await.map_err(|what| starter.mismatch(what))?;
    }
    // The peers may get a desired state with this member much later.
    let patience = Some(PATIENCE).filter(|_| volume.trouble.is_some() && desired.is_none());
    let mut starting = Starting {
        starter,
        is_told_to_force: look::asked(&starter.config, desired.as_ref(), &volume.record).is_told_to_force(),
        desired,
        desired_error: None,
        volume,
        around: None,
        at_own_address: Resident::Unknown,
        archive: None,
        hash: None,
        lock: None,
        waits_for: None,
        rounds: Rounds::new(starter.rt, patience),
        began_at: starter.rt.mono_now(),
        process: starter.rt.random_u64(),
    };
    loop {
        match Box::pin(starting.step()).await {
            Ok(Step::Decide) => {}
            Ok(Step::LookAgain) => return Ok(None),
            Ok(Step::Run(ready)) => return Ok(Some(ready)),
            Err(failure) => return Err(Box::pin(starting.give_up(failure)).await),
        }
    }
}

/// Replaces a lost record. True if the volume must be read again.
async fn make_up_for_record(
    starter: &Starter<'_>,
    volume: &mut Volume,
    desired: Option<&DesiredState>,
) -> Result<bool, StartError> {
    let (mut careful, members) = (volume.record.clone(), volume.members.as_ref().map(Vec::len));
    let disarms = careful.make_up(&starter.config, desired, members, volume.files.is_none());
    let advice = disarms.then_some(
        "the instruction to force a new cluster counts as used up. To go on alone, start once without \
         --force-new-cluster and then with it, or give continueFrom a new token",
    );
    tracing::warn!(advice, "member/quorate.mending and its copy are lost");
    volume.record = starter.change(|record| *record = careful).await.map_err(|what| starter.mismatch(what))?;
    Ok(disarms)
}

enum Step {
    Decide,
    LookAgain,
    Run(Ready),
}

enum Failure {
    /// The member cannot heal itself, or join.
    Refused(Refusal),
    Ended(StartError),
}

impl From<Refusal> for Failure {
    fn from(why: Refusal) -> Self {
        Self::Refused(why)
    }
}

/// What a starting member has seen so far.
struct Starting<'a> {
    starter: &'a Starter<'a>,
    desired: Option<DesiredState>,
    /// Why the file could not be read at the last look.
    desired_error: Option<String>,
    volume: Volume,
    /// As it was when the volume was read.
    is_told_to_force: bool,
    /// The responses of this round.
    around: Option<Around>,
    at_own_address: Resident,
    /// When the archive was asked, and what to restore or why nothing may be bootstrapped.
    archive: Option<(MonoTime, Result<Option<Restore>, String>)>,
    hash: Option<(ClusterId, HashKv)>,
    /// Held from the first change of a file, or the first wait.
    lock: Option<Box<dyn FileLock>>,
    waits_for: Option<Reason>,
    rounds: Rounds,
    began_at: MonoTime,
    /// Lets this process recognise its own response.
    process: u64,
}

impl Starting<'_> {
    fn own(&self) -> Own<'_> {
        self.volume.own(&self.starter.config, self.desired.as_ref())
    }

    fn facts(&self) -> Facts<'_> {
        let (own, now) = (self.own(), self.starter.rt.mono_now());
        let asked = own.asked();
        let listens = LISTENS_FOR * own.config.election_timeout();
        let waits = if asked.forces { listens } else { SURVIVOR_WAITS_FOR * own.config.request_timeout() };
        let last_call = self.starter.lobby.callers().into_values().fold(self.began_at, Ord::max);
        Facts {
            asked,
            disk: own.disk(self.volume.files, self.volume.members.is_some(), self.at_own_address),
            peers: self.around.as_ref().map(|around| &around.peers[..]),
            archive: match &self.archive {
                None => Archive::Unknown,
                Some((_, Ok(None))) => Archive::Empty,
                Some((_, Ok(Some(_)))) => Archive::Restorable,
                Some((_, Err(_))) => Archive::Owned,
            },
            phase: Phase::Starting {
                has_waited: now - self.began_at >= waits,
                may_be_called: now - last_call < listens,
            },
        }
    }

    async fn step(&mut self) -> Result<Step, Failure> {
        let (action, starter) = (decide(&self.facts()), self.starter);
        let only_looks = matches!(action, Action::AskPeers | Action::AskArchive);
        // Without a wait or a question, the volume was read a moment ago.
        if !only_looks && (self.around.is_some() || self.archive.is_some()) && self.has_changed().await {
            tracing::info!("{HAS_CHANGED}");
            return Ok(Step::LookAgain);
        }
        let run = |ready| Ok(Step::Run(ready));
        match action {
            Action::AskPeers => Box::pin(self.ask_peers()).await.map(|()| Step::Decide),
            Action::AskArchive => {
                let found = match self.desired.clone() {
                    desired if starter.config.auto_join => {
                        Box::pin(restore::backup_to_restore(starter, desired.unwrap_or_default())).await
                    }
                    // As in etcd, a start does not depend on an archive that cannot be reached.
                    _ if archiving::has_data(starter.rt, &starter.config).await == Ok(true) => {
                        Err(archiving::HAS_DATA.to_owned())
                    }
                    _ => Ok(None),
                };
                self.archive = Some((starter.rt.mono_now(), found));
                Ok(Step::Decide)
            }
            Action::Serve => run(Ready::With(self.volume.opened.take().map_or(Plan::Restart, Plan::Resume))),
            Action::BootstrapAsListed | Action::JoinAsAdded => {
                // A standing flag is no instruction for the second start of a cluster of one.
                let uses_flag = starter.config.force_new_cluster && starter.config.initial_cluster.len() == 1;
                self.note(move |record| {
                    // They may be those of another lineage.
                    record.first_volumes.clear();
                    record.has_used_flag |= uses_flag;
                })
                .await?;
                run(if action == Action::JoinAsAdded { Ready::Added } else { Ready::Bootstrapping })
            }
            Action::Bootstrap => {
                assert!(self.lock.is_some(), "another process could show this volume's number");
                let around = self.around.as_ref().expect("they were asked");
                let first_volumes = around.first_volumes(self.volume.record.volume.expect("it was drawn"));
                self.begin_cluster(first_volumes).await?;
                witness::recovers(self.volume.id, 1, 0, 0);
                mark!("founded_with_all");
                tracing::info!(
                    founders = starter.config.initial_cluster.len(),
                    "bootstrapping the cluster: no initial member had any data"
                );
                run(Ready::Bootstrapping)
            }
            Action::Restore => {
                assert!(self.lock.is_some(), "a restore removes what it finds");
                let Some((_, Ok(Some(from)))) = self.archive.take() else { unreachable!("it is restorable") };
                self.begin_cluster(Vec::new()).await?;
                match Box::pin(restore::restore(starter, from, self.volume.record.volume.expect("it was drawn"))).await
                {
                    Ok(()) => return run(Ready::With(Plan::Restart)),
                    Err(why) => {
                        self.archive = Some((starter.rt.mono_now(), Err(format!("the restore has failed: {why}"))))
                    }
                }
                Ok(Step::Decide)
            }
            Action::Force => {
                let wish = self.desired.as_ref().and_then(|state| state.continue_from.clone());
                let token = wish.map(|wish| wish.token).filter(|_| !self.facts().asked.forces);
                self.note(|record| record.forces = token).await?;
                run(Ready::Forced)
            }
            Action::Repair => Box::pin(self.repair()).await,
            Action::Join(via) => Box::pin(self.join(&via)).await,
            Action::Wait(reason) => self.wait(reason, Vec::new()).await,
            Action::Stop(reason) => {
                self.note_peer_in_the_way(reason).await?;
                let text = self.words(reason);
                Err(match reason {
                    Reason::Incurable(Fault::Removed) => Refusal::Removed.into(),
                    Reason::Incurable(_) => Refusal::NotHere(text).into(),
                    Reason::ArchiveHasData => Failure::Ended(StartError::Archive(text)),
                    _ => Failure::Ended(starter.mismatch(text)),
                })
            }
        }
    }

    async fn has_changed(&self) -> bool {
        let (record, config) = (&self.volume.record, &self.starter.config);
        let look = |rt: &Rt, config: &MemberConfig| {
            Some((disk::mark(rt, config).ok()?, Record::read(rt, config).ok()?.volume))
        };
        self.starter.on_disk(look).await != Some((self.volume.mark.clone(), record.volume))
            || look::asked(config, self.desired.as_ref(), record).is_told_to_force() != self.is_told_to_force
    }

    async fn note(&mut self, change: impl FnOnce(&mut Record) + Send + 'static) -> Result<(), Refusal> {
        self.volume.record = self.starter.change(change).await.map_err(Refusal::Never)?;
        Ok(())
    }

    /// Closes the files, and keeps other processes away from them.
    async fn hold_directory(&mut self) -> Result<(), Failure> {
        if self.lock.is_none() {
            let opened = self.volume.opened.take();
            let lock = move |rt: &Rt, config: &MemberConfig| {
                drop(opened);
                rt.create_dir_all(&config.snap_dir())
                    .map_err(|source| DataDirError::Io { path: config.snap_dir(), source })?;
                let lock = data_dir::lock(rt, &config.data_dir)?;
                data_dir::sync_names(rt, config).map(|()| lock)
            };
            self.lock = Some(self.starter.on_disk(lock).await.map_err(|error| Failure::Ended(error.into()))?);
        }
        Ok(())
    }

    /// Pauses before the next round. `refusals` are the responses to requests to join.
    async fn wait(&mut self, reason: Reason, mut refusals: Vec<(String, Refusal)>) -> Result<Step, Failure> {
        self.hold_directory().await?;
        self.note_peer_in_the_way(reason).await?;
        self.waits_for = Some(reason);
        self.show();
        self.rounds.advice = self.words(reason);
        for (url, standing) in self.around.take().into_iter().flat_map(|around| around.responses) {
            let why = match standing {
                _ if refusals.iter().any(|(refused, _)| *refused == url) => continue,
                // That all peers are etcd ends only a wait for an ID.
                Err(why) if reason == Reason::NoCluster => why,
                Err(why) => Refusal::NotNow(why.to_string()),
                Ok(Standing::Running(_)) => Refusal::NotNow("it runs".to_owned()),
                Ok(_) => Refusal::NotNow("it waits to join or for a repair itself".to_owned()),
            };
            refusals.push((url, why));
        }
        let rt = self.starter.rt;
        self.rounds.next(rt, &refusals).await.map_err(Refusal::Never)?;
        self.archive.take_if(|(at, found)| found.is_ok() || rt.mono_now() - *at >= ARCHIVE_PAUSE);
        let read = self.starter.desired().await;
        crate::desired::tell(crate::desired::UNREADABLE, read.as_ref().err(), &mut self.desired_error);
        self.desired = read.unwrap_or(self.desired.take());
        Ok(Step::Decide)
    }

    async fn note_peer_in_the_way(&mut self, reason: Reason) -> Result<(), Refusal> {
        match self.around.as_ref().and_then(|around| around.in_the_way(reason)) {
            Some((url, lineage)) if !self.volume.record.yielded_to.contains_key(&url) => {
                self.note(|record| _ = record.yielded_to.insert(url, lineage)).await
            }
            _ => Ok(()),
        }
    }

    fn words(&self, reason: Reason) -> String {
        let (nobody, archive) = (Around::default(), self.archive.as_ref().and_then(|(_, found)| found.as_ref().err()));
        let (around, archive) = (self.around.as_ref().unwrap_or(&nobody), archive.map_or("", String::as_str));
        words::reason(self.own(), around, archive, reason, way_out(&self.facts()))
    }

    fn trouble(&self) -> &str {
        self.volume.trouble.as_ref().map_or("the cluster has continued without this member", |(reason, _)| reason)
    }

    /// The error with which the process ends.
    async fn give_up(&mut self, failure: Failure) -> StartError {
        let why = match failure {
            Failure::Ended(error) => return error,
            Failure::Refused(why) => why,
        };
        if let (Refusal::NotHere(_), Some(error)) =
            (&why, self.volume.trouble.as_mut().and_then(|(_, error)| error.take()))
        {
            return error;
        }
        // The next start may use a damaged database again, but never a log that has lost promises.
        let _ = self.note(|record| drop(record.finding.take_if(|(finding, _)| *finding != Finding::LostLog))).await;
        self.starter.mismatch(match why {
            Refusal::Removed => return StartError::Removed { id: MemberId(self.volume.id) },
            why if self.volume.files.is_none() => {
                format!("this member cannot join by itself: {why}. {}", words::BY_HAND)
            }
            why => {
                tracing::info!(reason = %why, "self-healing cannot repair or replace this member");
                format!(
                    "{}. Self-healing cannot repair or replace this member: {why}. {}",
                    self.trouble(),
                    words::BY_HAND
                )
            }
        })
    }
}

/// Opens or creates the member's files, and runs it.
async fn launch(
    starter: &Starter<'_>,
    ready: Ready,
    carrier: Option<Arc<dyn Carrier>>,
) -> Result<Arc<Parts>, StartError> {
    let (forces, has_flag) = (matches!(ready, Ready::Forced), starter.config.force_new_cluster);
    let plan = match ready {
        Ready::With(plan) => plan,
        Ready::Forced => Plan::Restart,
        Ready::Bootstrapping => Plan::Bootstrap(Box::pin(inner::plan_bootstrap(starter.rt, &starter.config)).await?),
        Ready::Added => Plan::Join(Box::pin(inner::plan_joining(starter.rt, &starter.config)).await?),
    };
    let is_new = matches!(plan, Plan::Join(_));
    let change = async |change: Box<dyn FnOnce(&mut Record) + Send>| {
        starter.change(change).await.map_err(|what| starter.mismatch(what))
    };
    let first_volumes = change(Box::new(move |record| record.first_volumes.retain(|_| !is_new))).await?.first_volumes;
    let config = Arc::new(MemberConfig { force_new_cluster: forces, ..MemberConfig::clone(&starter.config) });
    let opened = inner::open(starter.rt.clone(), config, plan, first_volumes).await?;
    // The log may make promises from now on, so no initial member may take this volume for an empty one any more.
    let record = change(Box::new(move |record| record.begin_to_run(has_flag, forces))).await?;
    let started = inner::run(opened, carrier).await?;
    Ok(running::spawn(started, record, has_flag))
}
