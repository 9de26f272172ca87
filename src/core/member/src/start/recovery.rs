//! Has a recovered cluster raise its revision (`raise`) before any member serves.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_archive::Highest;
use quorate_proto::etcdserverpb::AlarmType;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_runtime::{clock, invariant_in_tests, spawn, tunable};
use quorate_store::Member as StoredMember;
use quorate_types::{MemberId, Term};

use super::publish::Publisher;
use crate::archiving;
use crate::data::raise::{self, Cause, GUARD_TIME, Margin, Recovery, has_published, note};
use crate::peers::report::{self, Question, RecoveryReport};
use crate::services::parts::MemberParts;
use crate::shared::messages::RaftCommand;

/// Time between two looks of a member that waits for the raise.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);
/// The pause after the archive could not be read. Its requests may be billed.
const ARCHIVE_PAUSE: Duration = Duration::from_secs(5);
/// How often a follower asks for the lead, before it leaves it at guarding its watches.
const CLAIMS_MAX: u32 = 5;

/// Shows `recovery` to the peers that ask. It must be called before they can.
pub fn announce(parts: &MemberParts, recovery: &Recovery) {
    let (core, mut status) = (&parts.core, parts.core.status.recovery());
    status.is_open = recovery.cause.is_some() || core.config.archive.is_some();
    status.cause = recovery.cause;
    status.highest = recovery.highest;
    status.guards_until = Some(core.rt.mono_now() + recovery.guard_left);
}

/// Takes the member from its start to the moment at which it may serve.
pub async fn run(parts: &MemberParts, recovery: Recovery, publisher: Publisher) {
    let core = &parts.core;
    // A start does not depend on an archive that cannot be reached, and only a recovery is worth a long wait.
    let limit = if recovery.cause.is_some() { core.config.request_timeout() } else { core.config.election_timeout() };
    let archived = clock::timeout(&*core.rt, limit, Box::pin(archiving::highest_revisions(parts))).await;
    let archived = archived.ok().and_then(Result::ok);
    let is_recovery = settle(parts, &recovery, archived.unwrap_or_default()).await;
    if is_recovery {
        guard_for(parts, GUARD_TIME).await;
    } else if recovery.has_files && (recovery.cause.is_some() || recovery.guard_left.is_zero()) {
        guard_for(parts, recovery.guard_left).await;
    }
    core.status.recovery().is_open = false;
    if !publisher.publish().await {
        return;
    }
    // A member that has joined or was away learns of a recent recovery from its leader.
    if core.reader.view().raised_to().is_some()
        && core.status.recovery().guard_left(core.rt.mono_now()).is_zero()
        && let Some(RecoveryReport { guard_secs: secs @ 1.., .. }) = ask_leader(parts).await
    {
        guard_for(parts, Duration::from_secs(secs).min(GUARD_TIME)).await;
    }
    publisher.ready.send_replace(true);
    if archived.is_none() {
        Box::pin(settle_late(parts)).await;
    }
}

/// Waits until the archive can be read, and raises the revision then if it shows a rollback.
async fn settle_late(parts: &MemberParts) {
    let archived = loop {
        match Box::pin(archiving::highest_revisions(parts)).await {
            Ok(archived) => break archived,
            // The archiver says why.
            Err(_) => parts.core.rt.sleep(ARCHIVE_PAUSE).await,
        }
    };
    let margin = Margin::ForEntries(parts.core.reader.view().applied().0.0);
    if settle(parts, &Recovery { margin, ..Recovery::NONE }, archived).await {
        guard_for(parts, GUARD_TIME).await;
    }
}

/// Waits until the revision is raised, or need not be. False if the start turns out to be no recovery.
async fn settle(parts: &MemberParts, recovery: &Recovery, archived: Highest) -> bool {
    let core = &parts.core;
    let highest = recovery.highest.max(archived.of_all);
    if recovery.cause.is_some() {
        core.status.recovery().highest = highest;
    }
    // The archive has only committed entries, so a member that has caught up lacks none of them.
    let is_rolled_back = || {
        let view = core.reader.view();
        archived.of_lineage > (view.revision().0, view.applied().0.0)
    };
    let is_alone = || core.reader.view().members().len() == 1;
    // That member has seen the raise, or was told to keep the revisions, or cannot raise them.
    let has_served = || has_published(&core.reader.view(), |id| recovery.members.iter().any(|member| member.id == id));
    let is_due = || match recovery.cause {
        Some(Cause::Restored) => !has_served(),
        Some(Cause::Copied) if core.reader.view().raised_to() == recovery.raised_to => true,
        Some(Cause::Forced) => true,
        Some(Cause::Copied) | None => is_rolled_back(),
    };
    let mut claims = 0;
    while is_due() {
        let term = core.status.leads_in();
        // The log may have what the database lacks: the cluster may have served before a crash.
        if (term.is_some() || recovery.cause != Some(Cause::Restored))
            && parts.linearizer.linearize().await.is_ok()
            && is_due()
        {
            match term {
                // A forced member is alone until it serves, so its note is a truncated one of an earlier recovery.
                Some(_) if recovery.cause == Some(Cause::Forced) && !is_alone() && !is_rolled_back() => return false,
                Some(term) => {
                    if let Some(is_recovery) = Box::pin(lead(parts, recovery, highest, is_rolled_back(), term)).await {
                        return is_recovery;
                    }
                }
                None if core.status.leads_in().is_none() && ask_leader(parts).await.is_none_or(|it| !it.is_open) => {
                    // The leader serves, and may lack this member's evidence. Only a leader can raise the revision.
                    let is_copy = recovery.cause == Some(Cause::Copied);
                    let are_copies = is_copy && Box::pin(Peers::ask(parts, &[])).await.are_copies();
                    let has_evidence = are_copies || is_rolled_back();
                    if parts.linearizer.linearize().await.is_ok() && is_due() {
                        if !has_evidence || claims == CLAIMS_MAX || core.status.raft().is_learner {
                            return has_evidence;
                        }
                        claims += 1;
                        let _ = parts.leadership.raft_commands.send(RaftCommand::TransferLeader(core.own));
                        core.rt.sleep(core.config.election_timeout()).await;
                    }
                }
                None => {}
            }
        }
        core.rt.sleep(tunable!("restored-look-interval", LOOK_INTERVAL, ms = 5..=200)).await;
    }
    recovery.cause == Some(Cause::Restored)
}

/// What the other members have told.
struct Peers {
    own: MemberId,
    voters: Vec<u64>,
    told: BTreeMap<MemberId, RecoveryReport>,
}

impl Peers {
    /// Asks the present members, and the `former` ones.
    async fn ask(parts: &MemberParts, former: &[StoredMember]) -> Self {
        let (own, view) = (parts.core.own, parts.core.reader.view());
        let peers = former.iter().chain(view.members()).filter(|member| member.id != own);
        let peers = BTreeMap::from_iter(peers.map(|peer| (peer.id, peer.clone())));
        let voters = view.conf_state().voters.clone();
        drop(view);
        let told = join_all(peers.values().map(async |peer| Some((peer.id, ask(parts, peer).await?)))).await;
        Self { own, voters, told: told.into_iter().flatten().collect() }
    }

    /// True if this member is a majority `with` others.
    fn are_majority(&self, with: impl Fn(MemberId) -> bool) -> bool {
        self.voters.iter().filter(|id| **id == self.own.0 || with(MemberId(**id))).count() * 2 > self.voters.len()
    }

    /// True if this member, which is a copy, is a majority with other copies. A minority has only moved, or is behind.
    fn are_copies(&self) -> bool {
        self.are_majority(|id| self.told.get(&id).is_some_and(|told| told.is_copy))
    }
}

/// Raises the revision as the leader of `term`, as far as the evidence of all members asks. Says whether this is a recovery;
/// `None` if that needs another try.
async fn lead(
    parts: &MemberParts,
    recovery: &Recovery,
    highest: i64,
    is_rolled_back: bool,
    term: Term,
) -> Option<bool> {
    let (core, peers) = (&parts.core, Peers::ask(parts, &recovery.members).await);
    if recovery.cause == Some(Cause::Copied) && !is_rolled_back && !peers.are_copies() {
        return peers.are_majority(|id| peers.told.contains_key(&id)).then_some(false);
    }
    if recovery.cause == Some(Cause::Restored) {
        take_back_alarms(parts, &recovery.members).await?;
    }
    let highest = peers.told.values().fold(highest, |highest, told| highest.max(told.highest));
    let (revision, v2_index) = {
        let view = core.reader.view();
        (view.revision().0, view.v2_index().cast_signed())
    };
    let by = recovery.margin.rise(revision, highest, core.rt.wall_now());
    invariant_in_tests!(by >= 0, "a recovery never lowers the revision");
    let to = match recovery.margin {
        Margin::Given(_) => 0,
        // A fixed target gives even members with different data one revision, so that their hashes can be compared.
        _ => revision.max(v2_index).saturating_add(by),
    };
    if by == 0 {
        return Some(true);
    }
    // Without a majority that reads it, the entry would keep all later ones from being committed.
    if !peers.are_majority(|id| parts.transport.reads_raises(id) == Some(true)) {
        // Members of etcd never will. A restored leader stops waiting when one of them serves.
        let may_come = peers.are_majority(|id| parts.transport.reads_raises(id) != Some(false));
        return (!may_come && recovery.cause != Some(Cause::Restored)).then_some(true);
    }
    parts.proposer.propose_in(term, raise::request(to, by)).await.ok().map(|_| true)
}

/// The members of a backup are gone, and cannot take their NOSPACE alarms back. One of `members` that lacks room raises its own.
async fn take_back_alarms(parts: &MemberParts, members: &[StoredMember]) -> Option<()> {
    let alarms = parts.core.reader.view().alarms().to_vec();
    let accused = alarms.iter().filter(|alarm| alarm.alarm() == AlarmType::Nospace).map(|it| MemberId(it.member_id));
    for id in accused.filter(|id| members.iter().all(|member| member.id != *id)) {
        tracing::info!(member_id = %id, "taking back the NOSPACE alarm of a member of the backup");
        parts.proposer.propose_alarm(AlarmAction::Deactivate, AlarmType::Nospace, id).await.ok()?;
    }
    Some(())
}

/// `None` if `peer` does not respond. etcd tells nothing, which is the default.
async fn ask(parts: &MemberParts, peer: &StoredMember) -> Option<RecoveryReport> {
    let core = &parts.core;
    let report = report::ask(&core.rt, &peer.peer_urls, &Question::Release, core.config.election_timeout()).await?;
    Some(report.recovery.unwrap_or_default())
}

async fn ask_leader(parts: &MemberParts) -> Option<RecoveryReport> {
    let id = parts.core.status.leader().filter(|id| *id != parts.core.own)?;
    let leader = parts.core.reader.view().members().iter().find(|member| member.id == id)?.clone();
    ask(parts, &leader).await
}

/// Guards watches for `time`, also after a restart, and notes that no raise is due any more.
async fn guard_for(parts: &MemberParts, time: Duration) {
    let (rt, config) = (parts.core.rt.clone(), parts.core.config.clone());
    {
        let mut status = parts.core.status.recovery();
        (status.cause, status.guards_until) = (None, Some(rt.mono_now() + time));
    }
    let until = (!time.is_zero()).then(|| rt.wall_now().unix_secs() + time.as_secs());
    if let Ok(Err(error)) = spawn::run_on(&*parts.hasher.worker, move || note::end(&rt, &config, until)).await {
        tracing::warn!(%error, "cannot write member/quorate.recovery");
    }
}
