//! Starts a member: looks, asks `decide`, and does what it says, until the member may run Raft.

use std::sync::Arc;
use std::time::Duration;

use quorate_member::Restore;
use quorate_member::inner::{self, Due, FoundingPlan, Plan, archiving, data_dir};
use quorate_member::{DataDirError, DesiredState, MemberConfig, StartError};
use quorate_raft::transport::Carrier;
use quorate_runtime::clock::MonoTime;
use quorate_runtime::disk::FileLock;
use quorate_runtime::{Rt, bug, mark, spawn, witness};
use quorate_store::HashKv;
use quorate_types::{ClusterId, MemberId, Revision};

use crate::decide::{Action, Archive, Disk, Facts, Fault, Files, Phase, Reason, Resident, decide, way_out};
use crate::lobby::Lobby;
use crate::look::disk::{self, Volume};
use crate::look::peers::{self, Around};
use crate::look::{self, Own, hashes};
use crate::parts::Parts;
use crate::record::{Continued, Record};
use crate::waiting::{Mender, PATIENCE, Rounds};
use crate::wire::{self, Intent, Refusal, Running, Standing, Waits};
use crate::{join, repair, restore, running, words};

/// A member of a cluster dials its peers several times within this many election timeouts.
const LISTENS_FOR: u32 = 2;

/// `continueFrom` waits this many request timeouts for pods that start together with the survivor.
const SURVIVOR_WAITS_FOR: u32 = 2;

/// The pause after the archive has prevented a bootstrap. Its requests may be billed.
const ARCHIVE_PAUSE: Duration = Duration::from_secs(5);

/// Starts a member; see [`Steward::start`](crate::Steward::start).
pub async fn start(
    rt: &Rt,
    config: &MemberConfig,
    carrier: Option<Arc<dyn Carrier>>,
    lobby: &Lobby,
) -> Result<Arc<Parts>, StartError> {
    let (worker, mut failed) = (rt.worker("mend"), None);
    loop {
        let config = inner::fit_to_volumes(rt, config.clone(), &worker).await;
        let (mender, is_second) = (Mender { rt, config, lobby, worker: Arc::clone(&worker) }, failed.is_some());
        let prepared = Box::pin(prepare(&mender, failed.take())).await;
        lobby.show(None);
        let Some(ready) = prepared? else { continue };
        match Box::pin(launch(&mender, ready, carrier.clone())).await {
            Err(error) if !is_second && disk::due_after(&mender.config, &error).is_some() => failed = Some(error),
            started => return started,
        }
    }
}

/// How a member begins to run.
struct Ready {
    plan: Plan,
    forces: bool,
}

/// Goes through the rounds for one volume. `None` if that volume has changed.
async fn prepare(mender: &Mender<'_>, failed: Option<StartError>) -> Result<Option<Ready>, StartError> {
    let desired = mender.desired().await.map_err(|what| mender.mismatch(what))?;
    let read = desired.clone();
    let volume = mender.on_disk(move |rt, config| disk::read(rt, config, read.as_ref(), failed)).await?;
    // The peers may get a desired state with this member much later.
    let patience = Some(PATIENCE).filter(|_| volume.trouble.is_some() && desired.is_none());
    let mut starting = Starting {
        mender,
        is_told_to_force: disk::is_told_to_force(&mender.config, desired.as_ref(), &volume.record),
        desired,
        volume,
        around: None,
        at_own_address: Resident::Unknown,
        archive: None,
        hash: None,
        lock: None,
        waits_for: None,
        rounds: Rounds::new(mender.rt, patience),
        began_at: mender.rt.mono_now(),
        process: mender.rt.random_u64(),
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

enum Step {
    Decide,
    LookAgain,
    Run(Ready),
}

enum Failure {
    /// The member cannot mend itself, or join.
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
    mender: &'a Mender<'a>,
    desired: Option<DesiredState>,
    volume: Volume,
    /// As it was when the volume was read.
    is_told_to_force: bool,
    /// The answers of this round.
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
    /// Lets this process recognise its own answer.
    process: u64,
}

impl Starting<'_> {
    fn own(&self) -> Own<'_> {
        let Volume { record, id, history, members, removed, .. } = &self.volume;
        let (config, desired) = (&self.mender.config, self.desired.as_ref());
        Own { config, desired, record, id: *id, history, members: members.as_deref().unwrap_or_default(), removed }
    }

    fn facts(&self) -> Facts<'_> {
        let (own, now) = (self.own(), self.mender.rt.mono_now());
        let asked = look::asked(own.config, own.desired, own.record);
        let listens = LISTENS_FOR * own.config.election_timeout();
        let waits = if asked.forces { listens } else { SURVIVOR_WAITS_FOR * own.config.request_timeout() };
        let last_call = self.mender.lobby.callers().into_values().fold(self.began_at, Ord::max);
        let cluster = self.volume.members.as_ref().map(|_| own.cluster(self.at_own_address));
        Facts {
            asked,
            disk: self.volume.files.map_or(Disk::Empty { has_vanished: own.record.has_vanished }, |files| {
                Disk::Member(Files { cluster, has_yielded: !own.record.yielded_to.is_empty(), ..files })
            }),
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
        let (action, mender) = (decide(&self.facts()), self.mender);
        let only_looks = matches!(action, Action::AskPeers | Action::AskArchive);
        // Without a wait or a question, the volume was read a moment ago.
        if !only_looks && (self.around.is_some() || self.archive.is_some()) && self.has_changed().await {
            tracing::info!("the data directory has changed while this member waited; looking at it again");
            return Ok(Step::LookAgain);
        }
        let run = |plan, forces| Ok(Step::Run(Ready { plan, forces }));
        match action {
            Action::AskPeers => Box::pin(self.ask_peers()).await.map(|()| Step::Decide),
            Action::AskArchive => {
                let found = match self.desired.clone() {
                    desired if mender.config.auto_join => {
                        Box::pin(restore::backup_to_restore(mender, desired.unwrap_or_default())).await
                    }
                    // As in etcd, a start does not depend on an archive that cannot be reached.
                    _ if archiving::has_data(mender.rt, &mender.config).await == Ok(true) => {
                        Err(archiving::HAS_DATA.to_owned())
                    }
                    _ => Ok(None),
                };
                self.archive = Some((mender.rt.mono_now(), found));
                Ok(Step::Decide)
            }
            Action::Serve => {
                if self.volume.files.is_none() {
                    // The founders that the record names may be those of another history.
                    self.note(|record| record.founders.clear()).await?;
                }
                run(self.volume.opened.take().map_or(Plan::ByFlags, Plan::Resume), false)
            }
            Action::Bootstrap => {
                let founders = self.founders();
                self.begin_cluster(founders).await?;
                witness::recovers(self.volume.id, 1, 0, 0);
                mark!("founded_with_all");
                tracing::info!(
                    founders = mender.config.initial_cluster.len(),
                    "founding the cluster: no founder had any data"
                );
                run(Plan::ByFlags, false)
            }
            Action::Restore => {
                let Some((_, Ok(Some(from)))) = self.archive.take() else { unreachable!("it is restorable") };
                self.begin_cluster(Vec::new()).await?;
                match Box::pin(restore::restore(mender, from, self.volume.record.volume.expect("it was drawn"))).await {
                    Ok(()) => return run(Plan::ByFlags, false),
                    Err(why) => {
                        self.archive = Some((mender.rt.mono_now(), Err(format!("the restore has failed: {why}"))))
                    }
                }
                Ok(Step::Decide)
            }
            Action::Force => {
                let wish = self.desired.as_ref().and_then(|state| state.continue_from.clone());
                let token = wish.map(|wish| wish.token).filter(|_| !self.facts().asked.forces);
                self.note(|record| record.forces = token).await?;
                run(Plan::ByFlags, true)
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
                    _ => Failure::Ended(mender.mismatch(text)),
                })
            }
        }
    }

    async fn has_changed(&self) -> bool {
        let (record, config) = (&self.volume.record, &self.mender.config);
        let look = |rt: &Rt, config: &MemberConfig| {
            Some((disk::mark(rt, config).ok()?, Record::read(rt, config).ok()?.volume))
        };
        self.mender.on_disk(look).await != Some((self.volume.mark.clone(), record.volume))
            || disk::is_told_to_force(config, self.desired.as_ref(), record) != self.is_told_to_force
    }

    async fn note(&mut self, change: impl FnOnce(&mut Record) + Send + 'static) -> Result<(), Refusal> {
        self.volume.record = self.mender.change(change).await.map_err(Refusal::Never)?;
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
            self.lock = Some(self.mender.on_disk(lock).await.map_err(|error| Failure::Ended(error.into()))?);
        }
        Ok(())
    }

    /// Gives the volume a number, unless it has got one at this address. A copy of the volume would have that number too.
    async fn draw_number(&mut self, is_used_up: bool) -> Result<(), Failure> {
        self.hold_directory().await?;
        let (drawn, urls) = (self.mender.rt.random_u64(), self.mender.config.advertise_peer_urls.clone());
        if is_used_up || self.volume.record.volume.is_none() || self.volume.record.volume_at != urls {
            self.note(move |record| (record.volume, record.volume_at) = (Some(drawn), urls)).await?;
        }
        Ok(())
    }

    /// The cluster that this member would bootstrap.
    fn founds(&self) -> Option<u64> {
        let (own, desired) = (self.own(), self.desired.clone().unwrap_or_default());
        let would = self.facts().asked.may_bootstrap && (!own.record.has_vanished || desired.restore.is_some());
        // A member that is to restore does not count for one with an outdated desired state, which would begin empty.
        let plan = FoundingPlan::of(own.config).ok().filter(|_| would && self.volume.files.is_none())?;
        Some(plan.cluster_id.0 ^ u64::from(restore::names_a_backup(&desired)))
    }

    /// Answers on the member's ports from now on.
    fn show(&self) {
        let (own, fault) = (self.own(), self.volume.files.map(|files| files.fault));
        let waits = fault.map(|fault| Waits {
            process: self.process,
            would_vote: fault.is_none() && self.waits_for.is_none_or(Reason::would_vote),
            forces: self.facts().asked.forces,
            with: Running {
                intent: Intent { continued: own.record.continued.clone(), ..Intent::default() },
                ..Running::of(own.config, own.id, own.history, own.members)
            },
        });
        let (volume, waits) = (own.record.volume.unwrap_or_default(), waits.map(Box::new));
        self.mender.lobby.show(Some(Standing::Joining { volume, founds: self.founds(), waits }));
    }

    async fn ask_peers(&mut self) -> Result<(), Failure> {
        let (mender, rt, config) = (self.mender, self.mender.rt, &self.mender.config);
        if self.volume.files.is_none() && config.auto_join {
            if self.lock.is_none() && self.desired.is_some() {
                self.hold_directory().await?;
                mender.on_disk(restore::clear).await.map_err(|error| Refusal::Never(error.to_string()))?;
                self.volume.mark = mender.on_disk(disk::mark).await.map_err(|error| Failure::Ended(error.into()))?;
            }
            self.draw_number(false).await?;
        }
        let is_in_doubt = self.facts().asked.forces || self.own().cluster(Resident::Unknown).is_listed_elsewhere;
        if is_in_doubt || self.lock.is_some() {
            self.show();
        }
        // Members that restart together do not answer each other yet, so their wait is short.
        let is_in_a_hurry = self.volume.opened.is_some() && self.desired.is_none();
        let limit = if is_in_a_hurry { config.election_timeout() / 2 } else { config.peer_dial_timeout() };
        let callers = Vec::from_iter(mender.lobby.callers().into_keys());
        let mut around = peers::ask(rt, self.own(), &callers, self.founds(), limit).await;
        if let Some(listing) = self.own().listing().filter(|_| is_in_doubt) {
            self.at_own_address = match wire::standing_at(rt, &listing.peer_urls, limit).await.1 {
                Ok(Standing::Joining { waits: Some(its), .. }) if its.process == self.process => Resident::This,
                Ok(Standing::Running(its)) if its.id == self.volume.id => Resident::Original,
                Err(Refusal::NotHere(_)) => Resident::Original,
                _ if mender.lobby.was_called_as(self.volume.id) || bug!("clone-taken-for-its-original") => {
                    Resident::This
                }
                _ => Resident::Unknown,
            };
        }
        if self.volume.files.is_some_and(|files| files.lacks_history) {
            self.compare_data(&mut around).await;
        }
        let log_end = self.volume.log_end.filter(|_| config.auto_join && self.volume.trouble.is_none());
        if let Some((is_certain, reason)) = log_end.and_then(|end| around.broken_promise(self.own(), end)) {
            mark!("rollback_noticed_at_the_start");
            let peers = Vec::from_iter(around.answers.iter().map(|(url, _)| url.clone()));
            let found = Some((Due::Rejoin, reason.clone()));
            if is_certain {
                self.note(|record| (record.due, record.peers) = (found, peers)).await?;
            }
            self.volume.files.get_or_insert_default().fault = Some(Fault::Log);
            self.volume.trouble = Some((reason, None));
            self.rounds = Rounds::new(rt, Some(PATIENCE).filter(|_| self.desired.is_none()));
        }
        self.around = Some(around);
        Ok(())
    }

    async fn compare_data(&mut self, around: &mut Around) {
        if let Some(opened) = self.volume.opened.as_ref().filter(|_| !hashes::in_doubt(self.own(), around).is_empty()) {
            let view = opened.stopped.store.reader().view();
            // Damage is left to the repair.
            let hash = spawn::run_on(&*self.mender.worker, move || view.hash_kv(Revision(0)).ok()).await.ok().flatten();
            self.hash = hash.map(|hash| (opened.stopped.cluster_id, hash));
        }
        if let Some(hash) = self.hash {
            hashes::compare(self.mender.rt, self.own(), hash, around).await;
        }
    }

    /// The numbers of the volumes with which the cluster is bootstrapped.
    fn founders(&self) -> Vec<u64> {
        let (own, around) =
            (self.volume.record.volume.expect("it was drawn"), self.around.as_ref().expect("they were asked"));
        let mut empty = vec![own];
        for (peer, (_, standing)) in around.peers.iter().zip(&around.answers) {
            match standing {
                Ok(Standing::Running(its)) if its.founders.contains(&own) => return its.founders.clone(),
                Ok(Standing::Joining { volume, .. }) if peer.is_in_flags => empty.push(*volume),
                _ => {}
            }
        }
        empty.sort_unstable();
        empty
    }

    async fn begin_cluster(&mut self, founders: Vec<u64>) -> Result<(), Refusal> {
        // A new cluster has no earlier loss of a quorum to continue from.
        let tokens = self.desired.iter().flat_map(|state| &state.continue_from).map(|wish| wish.token.clone());
        let continued = Continued { tokens: tokens.collect(), forced: Vec::new() };
        self.note(|record| (record.founders, record.continued) = (founders, continued)).await
    }

    /// Checks that the files may be replaced at all.
    async fn begin_mending(&mut self) -> Result<(), Failure> {
        self.hold_directory().await?;
        let now_secs = self.mender.rt.wall_now().unix_secs();
        self.volume.record.check_count(&self.mender.config, now_secs).map_err(Refusal::Never)?;
        self.volume.unreadable.clone().map_or(Ok(()), |why| Err(why.into()))
    }

    async fn repair(&mut self) -> Result<Step, Failure> {
        self.begin_mending().await?;
        let (reason, log) = (self.trouble(), self.volume.whole_log.expect("the log is whole"));
        tracing::warn!(reason, "the database is damaged or missing; this member repairs it from a majority");
        match repair::repair(self.mender, log, &self.volume.record.peers).await {
            Err(Refusal::Removed) => {
                self.volume.files.get_or_insert_default().fault = Some(Fault::Removed);
                self.around = None;
                Ok(Step::Decide)
            }
            Err(why) => Err(why.into()),
            Ok(()) => {
                let now_secs = self.mender.rt.wall_now().unix_secs();
                self.note(move |record| record.finish(now_secs)).await?;
                Ok(Step::Run(Ready { plan: Plan::ByFlags, forces: false }))
            }
        }
    }

    async fn join(&mut self, via: &[usize]) -> Result<Step, Failure> {
        let (config, record) = (&self.mender.config, &self.volume.record);
        let is_wanted = match &self.desired {
            Some(state) => state.members.contains(&config.name),
            None => ![&record.instance, ""].contains(&&*config.auto_join_instance),
        };
        let is_unwanted = !is_wanted && self.volume.files.is_some_and(|files| files.fault == Some(Fault::Removed));
        if self.volume.files.is_some() {
            if !is_unwanted {
                self.begin_mending().await?;
            }
            if self.waits_for != Some(Reason::NoCluster) && !is_unwanted {
                tracing::warn!(
                    reason = self.trouble(),
                    "the log is lost or has gone back; this member asks to be replaced"
                );
            }
            self.draw_number(false).await?;
            self.waits_for = Some(Reason::NoCluster);
            self.show();
        }
        let mut refusals = Vec::new();
        for index in via {
            let url = self.around.as_ref().expect("they were asked").answers[*index].0.clone();
            match Box::pin(join::ask(self.mender, self.own(), &url, self.volume.files.is_some(), is_unwanted)).await {
                Ok(Some(_)) if self.has_changed().await => return Ok(Step::LookAgain),
                Ok(Some(admission)) => {
                    let plan =
                        join::enter(self.mender, admission, self.volume.files.map(|_| &self.volume.history)).await?;
                    return Ok(Step::Run(Ready { plan: Plan::Join(plan), forces: false }));
                }
                Ok(None) => return Err(Refusal::Removed.into()),
                Err(Refusal::Removed) => {
                    self.draw_number(true).await?;
                    break;
                }
                Err(why) => refusals.push((url, why)),
            }
        }
        self.wait(Reason::NoCluster, refusals).await
    }

    /// Pauses before the next round. `refusals` are the answers to requests to join.
    async fn wait(&mut self, reason: Reason, mut refusals: Vec<(String, Refusal)>) -> Result<Step, Failure> {
        self.hold_directory().await?;
        self.note_peer_in_the_way(reason).await?;
        self.waits_for = Some(reason);
        self.show();
        self.rounds.advice = self.words(reason);
        for (url, standing) in self.around.take().into_iter().flat_map(|around| around.answers) {
            let why = match standing {
                _ if refusals.iter().any(|(refused, _)| *refused == url) => continue,
                // That all peers are etcd ends only a wait for admission.
                Err(why) if reason == Reason::NoCluster => why,
                Err(why) => Refusal::NotNow(why.to_string()),
                Ok(Standing::Running(_)) => Refusal::NotNow("it runs".to_owned()),
                Ok(_) => Refusal::NotNow("it waits to join or for a repair itself".to_owned()),
            };
            refusals.push((url, why));
        }
        let rt = self.mender.rt;
        self.rounds.next(rt, &refusals).await.map_err(Refusal::Never)?;
        self.archive.take_if(|(at, found)| found.is_ok() || rt.mono_now() - *at >= ARCHIVE_PAUSE);
        self.desired = self.mender.desired().await.map_err(Refusal::Never)?;
        Ok(Step::Decide)
    }

    async fn note_peer_in_the_way(&mut self, reason: Reason) -> Result<(), Refusal> {
        match self.around.as_ref().and_then(|around| running::in_the_way(around, reason)) {
            Some((url, history)) if !self.volume.record.yielded_to.contains_key(&url) => {
                self.note(|record| _ = record.yielded_to.insert(url, history)).await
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
        let _ = self.note(|record| drop(record.due.take_if(|(due, _)| *due != Due::Rejoin))).await;
        self.mender.mismatch(match why {
            Refusal::Removed => return StartError::Removed { id: MemberId(self.volume.id) },
            why if self.volume.files.is_none() => {
                format!("this member cannot join by itself: {why}. {}", words::BY_HAND)
            }
            why => {
                tracing::info!(reason = %why, "this member cannot mend itself");
                format!("{}. This member cannot mend itself: {why}. {}", self.trouble(), words::BY_HAND)
            }
        })
    }
}

/// Opens or creates the member's files, and runs it.
async fn launch(
    mender: &Mender<'_>,
    ready: Ready,
    carrier: Option<Arc<dyn Carrier>>,
) -> Result<Arc<Parts>, StartError> {
    let (Ready { plan, forces }, has_flag) = (ready, mender.config.force_new_cluster);
    let is_new = matches!(plan, Plan::Join(_));
    let change = async |change: Box<dyn FnOnce(&mut Record) + Send>| {
        mender.change(change).await.map_err(|what| mender.mismatch(what))
    };
    let founders = change(Box::new(move |record| record.founders.retain(|_| !is_new))).await?.founders;
    let config = Arc::new(MemberConfig { force_new_cluster: forces, ..MemberConfig::clone(&mender.config) });
    let opened = Box::pin(inner::open(mender.rt.clone(), config, plan, founders)).await?;
    // The log may make promises from now on, so no founder may take this volume for an empty one any more.
    let record = change(Box::new(move |record| record.begin_to_run(has_flag, forces))).await?;
    let started = Box::pin(inner::run(opened, carrier)).await?;
    Ok(running::spawn(started, record, has_flag))
}
