//! `--auto-join` for a member without a usable log: it founds a cluster with all other founders, or a majority admits it
//! (`admit`).

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use quorate_runtime::{Rt, bug, mark, witness};
use quorate_types::history::History;
use quorate_types::{ClusterId, MemberId};

use super::record::{Continued, Record};
use super::restore::{self, backup_to_restore, names_a_backup};
use super::waiting::{Mender, PATIENCE, Rounds};
use super::wire::{self, Admission, JoinRequest, Refusal, Standing};
use super::{aside, holdings, trust};
use crate::bootstrap::{self, FoundingPlan, JoinPlan};
use crate::config::{ClusterState, MemberConfig};
use crate::start::data_dir;
use crate::stopping::Due;

/// A member of a cluster dials its peers several times within this many election timeouts.
const LISTENS_FOR: u32 = 2;

/// The pause after the archive has prevented a founding. Its requests may be billed.
const ARCHIVE_PAUSE: Duration = Duration::from_secs(5);

type Standings = [(String, Result<Standing, Refusal>)];

/// How the start goes on.
pub enum Next {
    /// Restart with the files, or found the cluster if there are none.
    Start,
    Join(JoinPlan),
    /// Another volume has appeared.
    LookAgain,
}

/// The number of the volume, and whether it has a log. Blocking.
fn volume_now(rt: &Rt, config: &MemberConfig) -> Option<(Option<u64>, bool)> {
    Some((Record::read(rt, config).ok()?.volume, data_dir::has_log(rt, &config.wal_path()).ok()?))
}

/// `trouble` is what is wrong with the files that the member has; `None` if it has none.
pub async fn join(mender: &Mender<'_>, trouble: Option<(Due, String)>) -> Result<Next, Refusal> {
    let (rt, config) = (mender.rt, &mender.config);
    let may_found = trouble.is_none() && config.initial_cluster_state == ClusterState::New;
    let founding = FoundingPlan::of(config).ok().filter(|_| may_found);
    // The peers may get a desired state with this member much later.
    let mut rounds = Rounds::new(rt, Some(PATIENCE).filter(|_| trouble.is_some() && config.desired.is_none()));
    let (mut trouble, mut record) = (trouble, with_a_volume(mender, false).await?);
    let had_log = trouble.is_some() && mender.on_disk(volume_now).await.is_some_and(|(_, has_log)| has_log);
    let held = if trouble.is_some() { mender.on_disk(holdings::read).await? } else { History::default() };
    if config.desired.is_some() && trouble.is_none() {
        mender.on_disk(restore::clear).await.map_err(|error| Refusal::Never(error.to_string()))?;
    }
    let (began_at, mut archive_looked) = (rt.mono_now(), None);
    loop {
        let volume = record.volume.expect("it was drawn");
        let has_changed = async || mender.on_disk(volume_now).await != Some((Some(volume), had_log));
        let desired = mender.desired().await.map_err(Refusal::Never)?.unwrap_or_default();
        // A member that is to restore does not count for one with an outdated desired state, which would begin empty.
        let founds = founding.as_ref().map(|plan| plan.cluster_id.0 ^ u64::from(names_a_backup(&desired)));
        mender.lobby.show(Some(Standing::Joining { volume, founds }));
        let standings = mender.ask_around(&record.peers).await;
        let last_call = mender.lobby.callers().into_values().fold(began_at, Ord::max);
        let is_uncalled = rt.mono_now() - last_call >= LISTENS_FOR * config.election_timeout();
        let founders = founds.and_then(|cluster| founders(config, cluster, volume, &standings, is_uncalled));
        // A new cluster has no earlier loss of a quorum to continue from.
        let continued = Continued {
            tokens: desired.continue_from.iter().map(|wish| wish.token.clone()).collect(),
            forced: Vec::new(),
        };
        let mut refusals = Vec::new();
        // A founder that runs has looked at the archive before, and may have written to it since.
        if founders.is_some() && !standings.iter().any(|(_, standing)| matches!(standing, Ok(Standing::Running(_)))) {
            archive_looked.take_if(|(at, _)| rt.mono_now() - *at >= ARCHIVE_PAUSE);
            if archive_looked.is_none() {
                let why = match Box::pin(backup_to_restore(mender, desired)).await {
                    Ok(Some(_)) if has_changed().await => return Ok(Next::LookAgain),
                    Ok(Some(from)) => {
                        let continued = continued.clone();
                        mender
                            .change(|record| (record.founders, record.continued) = (Vec::new(), continued))
                            .await
                            .map_err(Refusal::Never)?;
                        match Box::pin(restore::restore(mender, from, volume)).await {
                            Ok(()) => return Ok(Next::Start),
                            Err(why) => Some(format!("the restore has failed: {why}")),
                        }
                    }
                    other => other.err(),
                };
                archive_looked = why.map(|why| (rt.mono_now(), Refusal::NotNow(why)));
            }
            refusals.extend(archive_looked.iter().map(|(_, why)| ("--archive".to_owned(), why.clone())));
        }
        if has_changed().await {
            return Ok(Next::LookAgain);
        }
        if let Some((plan, founders)) = founding.as_ref().zip(founders).filter(|_| refusals.is_empty()) {
            mender
                .change(|record| (record.founders, record.continued) = (founders, continued))
                .await
                .map_err(Refusal::Never)?;
            witness::recovers(plan.own.0, 1, 0, 0);
            mark!("founded_with_all");
            tracing::info!(founders = config.initial_cluster.len(), "founding the cluster: no founder had any data");
            return Ok(Next::Start);
        }
        for (url, standing) in standings {
            let admitted = match standing {
                Ok(Standing::Running { .. }) => {
                    ask(mender, &url, volume, (&held, &record.continued), &mut trouble).await
                }
                Ok(_) => Err(Refusal::NotNow("it waits to join or for a repair itself".to_owned())),
                Err(why) => Err(why),
            };
            match admitted {
                Ok(Some(_)) if has_changed().await => return Ok(Next::LookAgain),
                Ok(Some(admission)) => return enter(mender, admission, trouble.map(|_| &held)).await.map(Next::Join),
                Ok(None) => return Err(Refusal::Removed),
                // The id of this volume is used up.
                Err(Refusal::Removed) => {
                    record = with_a_volume(mender, true).await?;
                    break;
                }
                Err(why) => refusals.push((url, why)),
            }
        }
        rounds.next(rt, &refusals).await.map_err(Refusal::Never)?;
    }
}

async fn with_a_volume(mender: &Mender<'_>, is_new: bool) -> Result<Record, Refusal> {
    let drawn = mender.rt.random_u64();
    let draw = move |record: &mut Record| record.volume = record.volume.filter(|_| !is_new).or(Some(drawn));
    mender.change(draw).await.map_err(Refusal::Never)
}

/// The volumes of all founders, if this one may found the cluster: a founder has seen this very volume empty, or all
/// founders are empty and no member of a cluster calls.
fn founders(
    config: &MemberConfig,
    cluster: u64,
    volume: u64,
    standings: &Standings,
    is_uncalled: bool,
) -> Option<Vec<u64>> {
    let mut empty = BTreeSet::from([volume]);
    let mut is_any_used = false;
    for standing in standings.iter().filter_map(|(_, standing)| standing.as_ref().ok()) {
        match standing {
            Standing::Running(its) if its.founders.contains(&volume) => return Some(its.founders.clone()),
            Standing::Joining { volume, founds } if *founds == Some(cluster) => drop(empty.insert(*volume)),
            Standing::Joining { .. } => {}
            Standing::Running { .. } | Standing::Repairing { .. } => is_any_used = true,
        }
    }
    let are_all_here = empty.len() == config.initial_cluster.len() || bug!("second-cluster-founded");
    (are_all_here && is_uncalled && !is_any_used).then(|| empty.into_iter().collect())
}

/// Asks the member at `url` for admission. `None` if this member was removed, and has no successor at its URLs.
async fn ask(
    mender: &Mender<'_>,
    url: &str,
    volume: u64,
    (held, continued): (&History, &Continued),
    trouble: &mut Option<(Due, String)>,
) -> Result<Option<Admission>, Refusal> {
    let (rt, config) = (mender.rt, &mender.config);
    let (name, peer_urls) = (config.name.clone(), config.advertise_peer_urls.clone());
    let cluster_token = config.initial_cluster_token.clone();
    let desired = mender.desired().await.map_err(Refusal::Never)?.unwrap_or_default();
    let (wants_vote, proof) = (config.auto_promote, trust::proof_of_starting(config, Some(&desired), url));
    let trial = JoinRequest { name, peer_urls, cluster_token, volume, is_trial: true, wants_vote, proof };
    let limit: Duration = 2 * config.request_timeout();
    let is_here = |urls: &[String]| urls.iter().any(|url| trial.peer_urls.contains(url));
    let prove = |admission: &Admission| {
        let theirs = History::decode(&admission.history).unwrap_or_default();
        let is_given_up = admission.continued.supersedes(continued, &desired) && !theirs.is_unrelated_to(held);
        if is_given_up { Ok(()) } else { holdings::prove(held, &theirs) }
    };
    let offer = wire::join(rt, url, &trial, limit).await?;
    let is_known_here = offer.members.iter().any(|member| is_here(&member.peer_urls));
    if let Some((due, reason)) = trouble {
        if *due == Due::AskIfRemoved && !is_known_here {
            return Ok(None);
        }
        // The files of a clone name the peers of its original.
        let is_in_flags = |url: &String| config.initial_cluster.iter().any(|(_, urls)| urls.contains(url));
        if !is_known_here
            && !offer.members.iter().flat_map(|member| &member.peer_urls).any(is_in_flags)
            && !bug!("clone-taken-for-its-original")
        {
            return Err(Refusal::NotHere("its cluster is not the one in --initial-cluster".to_owned()));
        }
        prove(&offer)?;
        // From here on the old member may be gone, and its files may be moved in part.
        *due = Due::Rejoin;
        let due = Some((Due::Rejoin, reason.clone()));
        mender.change(|record| record.due = due).await.map_err(Refusal::Never)?;
    }
    let asked: Vec<_> =
        offer.members.into_iter().filter(|member| member.peer_urls.iter().any(|of| of == url)).collect();
    if !asked.is_empty() && !bootstrap::is_compatible(rt, config, &asked, None).await {
        return Err(Refusal::NotNow("the cluster has no version yet, or one that this program does not speak".into()));
    }
    let admission = wire::join(rt, url, &JoinRequest { is_trial: false, ..trial }, limit).await?;
    prove(&admission).map(|()| Some(admission))
}

/// Makes the directory empty for the new member.
async fn enter(mender: &Mender<'_>, admission: Admission, held: Option<&History>) -> Result<JoinPlan, Refusal> {
    let Admission { cluster, id, mut members, history, continued } = admission;
    if let Some(held) = held {
        let is_proven = History::decode(&history).unwrap_or_default().contains(held);
        let cleared = mender.on_disk(move |rt, config| clear(rt, config, is_proven)).await;
        cleared.map_err(|error| Refusal::Never(format!("the old files cannot be moved aside: {error}")))?;
        let now_secs = mender.rt.wall_now().unix_secs();
        mender.change(move |record| record.finish(now_secs)).await.map_err(Refusal::Never)?;
    }
    mender.change(|record| record.continued = continued).await.map_err(Refusal::Never)?;
    witness::recovers(id, 0, 0, 0);
    tracing::info!(local_member_id = %MemberId(id), "joining the cluster as a learner with a new id");
    members.retain(|member| member.id.0 != id);
    let history = History::decode(&history).filter(|history| history.id() != 0).unwrap_or_default().up_to(0);
    Ok(JoinPlan { own: MemberId(id), cluster_id: ClusterId(cluster), others: members, history })
}

fn clear(rt: &Rt, config: &MemberConfig, is_proven: bool) -> io::Result<()> {
    // A snapshot and the new database will be about this large, if the values are not compressed.
    let old_bytes = rt.metadata(&config.database_path()).map_or(0, |file| file.len_bytes);
    aside::move_member(rt, config)?;
    if is_proven { aside::make_room(rt, config, 2 * old_bytes) } else { Ok(()) }
}
