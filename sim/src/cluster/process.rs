//! The life of one member process: it runs the server of the product, and reports how that ended.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::FutureExt as _;
use quorate_archive::Location;
use quorate_lifecycle::discovery::Discovery;
use quorate_lifecycle::{Listening, ServerConfig, StartFailure};
use quorate_member::{ClusterState, MemberConfig, StartError, StopReason};
use quorate_raft::transport::Carrier;
use quorate_runtime::sync::oneshot;
use quorate_runtime::{Rt, witness};
use quorate_sim_world::disk::Death;
use quorate_sim_world::net::frames::FrameNet;
use quorate_sim_world::net::meter::MeteredListener;
use quorate_sim_world::process::runtime::SimRuntime;
use quorate_sim_world::release::{Installed, Minor};
use quorate_sim_world::{clock, lock};
use quorate_types::{GoDuration, Url};

use super::{Cluster, Depth, MachineRole, MemberMachine, MemberServices, REMOVED};
use crate::cluster::settings::{self, Setting};
use crate::cluster::tools::NO_ROOM;
use crate::cluster::{edits, restored, tls};
use crate::log_files::DAEMON;

/// Runs process `number` of `machine` until its member stops or fails to start.
pub(super) async fn live(
    cluster: Arc<Cluster>,
    machine: Arc<MemberMachine>,
    process: Arc<SimRuntime>,
    number: u64,
    flags: Vec<Setting>,
) {
    let mut settings = cluster.settings(&machine, &flags);
    if settings.force_new_cluster {
        cluster.forced_starts.fetch_add(1, Ordering::Relaxed);
        let others = cluster.machines.iter().filter(|other| other.machine != machine.machine);
        lock(&cluster.forced_out).extend(others.filter_map(|other| other.last_member()));
    }
    let must_not_force = !settings.force_new_cluster && lock(&machine.state).force_flag == Some(true);
    settings.force_new_cluster |= must_not_force;
    if let Some((archive, bucket)) = settings.archive.as_mut().zip(cluster.bucket.as_ref()) {
        archive.location = Location::Given(bucket.for_process((machine.machine, number)));
    }
    let (rt, backup): (Rt, _) = (process.clone(), lock(&machine.state).backup.take());
    if let Some(backup) = backup
        && let Err(error) = backup.restore(&rt, &settings)
    {
        let how = format!("cannot use the backup: {error}");
        if machine.is_excused() || how.contains(NO_ROOM) {
            lock(&machine.state).backup = Some(backup);
            return cluster.ended(&machine, number, &how, true).await;
        }
        return cluster.exited(&machine, number, how).await;
    }
    match cluster.do_chores(&machine, &process, &settings) {
        Err(error) if error.contains(NO_ROOM) => return cluster.ended(&machine, number, &error, true).await,
        Err(error) => return cluster.exited(&machine, number, format!("fails at a chore: {error}")).await,
        Ok(()) => {}
    }
    let is_restored = !machine.has_run() && lock(&machine.state).is_restored;
    if is_restored
        && settings.initial_cluster_state == ClusterState::New
        && let Err(error) = restored::prepare(&rt, &settings)
    {
        return cluster.ended(&machine, number, &format!("cannot be restored: {error}"), true).await;
    }
    let url = |address| Url::parse(&format!("{}://{address}", machine.limits.scheme())).expect("it is valid");
    let own = lock(&machine.state).own_config.clone();
    let mut config =
        own.unwrap_or_else(|| ServerConfig::new(settings, url(machine.peer_address), url(machine.address)));
    config.discovery = cluster.discovery_url.get().map(|url| Discovery::Url { url: url.clone(), proxy: String::new() });
    match machine.limits.has_tls.then(|| tls::of_member(&rt, cluster.world.has_client_certificates())) {
        Some(Ok(tls)) => {
            (config.tls, config.member.has_verified_peers) = (tls, true);
            rt.spawn(Box::pin(tls::keep_renewing(Rt::clone(&rt))));
        }
        Some(Err(error)) => return cluster.ended(&machine, number, &format!("cannot use TLS: {error}"), true).await,
        None => {}
    }
    log_start(&config.member);
    let net = &cluster.world.net;
    let frames = (machine.depth() == Depth::Core).then(|| FrameNet::open(net, machine.machine));
    let may_wait = config.member.auto_join || config.member.force_new_cluster;
    // A process tells its release also while it repairs its files.
    if !machine.mishaps().is_empty() && !machine.is_spare() {
        let release = Some(config.member.server_version);
        lock(&cluster.installed).push(Installed { at: clock::now(), machine: machine.machine, release });
    }
    // The repair of an earlier process is not this one's.
    machine.last_member().iter().for_each(|id| _ = witness::take_repair(id.0));
    net.set_starting(machine.machine, true);
    let started = async {
        let listening = Listening::open(&rt, config).await?;
        let metered = listening.layered(|listener| Box::new(MeteredListener::new(net, machine.machine, listener)));
        let carrier = frames.clone().map(|frames| frames as Arc<dyn Carrier>);
        metered.start(carrier, &|| net.free_descriptors(machine.machine)).await
    };
    let server = match Box::pin(started).await {
        Ok(server) => server,
        Err(failure) => return refused(&cluster, &machine, number, failure).await,
    };
    if must_not_force && server.member().config().force_new_cluster {
        cluster.complain(format!("a flag that was used up has made {} a cluster of its own", machine.name));
    }
    if machine.has_foreign_volume() {
        cluster.complain(format!("{} runs on the volume of another member", machine.name));
    }
    let holder = lock(&machine.state).holder.take();
    if let Some(holder) = holder {
        let (held, released) = oneshot::channel();
        _ = holder.send((server.member().id(), held));
        _ = released.await;
    }
    net.set_starting(machine.machine, false);
    let has_repaired = witness::take_repair(server.member().id().0);
    if may_wait || has_repaired {
        net.lobby_closed(machine.machine);
    }
    // A repair would otherwise hide that the product has damaged its own files.
    if has_repaired && !machine.is_harmed() && !machine.may_refuse() {
        cluster.complain(format!("{} has repaired its database, although nothing has harmed its files", machine.name));
    }
    let (member, api) = (server.member().clone(), Arc::clone(server.handlers()));
    settings::mark_varied(member.config());
    let ((signal, signalled), (tell_end, end)) = (oneshot::channel(), oneshot::channel());
    let installed =
        Installed { at: clock::now(), machine: machine.machine, release: Some(member.config().server_version) };
    // A scenario may start a process that is allowed to fail, to play an operator's mistake. The release of such a
    // process is recorded only if it serves.
    let counts_when_ready = machine.may_refuse();
    {
        let mut state = lock(&machine.state);
        state.started_as.push(member.id());
        state.has_run = true;
        // The release of a removed member that is started again does not count.
        if state.role != MachineRole::Spare && state.process.is_some() && !counts_when_ready {
            lock(&cluster.installed).push(installed);
        }
        if let Some(process) = &mut state.process {
            (process.member, process.signal, process.end) = (Some(member.clone()), Some(signal), Some(end.shared()));
        }
    }
    if let Some(frames) = frames {
        rt.spawn(Box::pin(frames.deliver_to(Arc::clone(member.transport()))));
    }
    let on_ready = || {
        machine.on_ready(&member);
        if counts_when_ready {
            lock(&cluster.installed).push(installed);
        }
        if let Some(process) = lock(&machine.state).process.as_mut() {
            process.server = Some(MemberServices { rt: Rt::clone(&rt), api, process: number, line: Arc::default() });
        }
    };
    let asked = async {
        drop(signalled.await);
        tracing::info!(target: DAEMON, signal = "terminated", "received signal; shutting down");
    };
    let reason = server.serve(Box::pin(asked), Box::new(on_ready)).await;
    match &reason {
        _ if member.starts_again() => {
            tracing::info!(target: DAEMON, "starting again, to repair or replace this member")
        }
        StopReason::Failed(error) => tracing::error!(target: DAEMON, error, "the member cannot go on"),
        StopReason::Removed => log_removal(),
        StopReason::Asked => {}
    }
    match &reason {
        _ if member.starts_again() && machine.is_harmed() => {
            cluster.ended(&machine, number, "starts again, for self-healing", true).await;
        }
        StopReason::Failed(reason) if reason.contains("invalid downgrade") && upgrades(&cluster, &machine) => {
            cluster.ended(&machine, number, reason, true).await;
        }
        StopReason::Failed(reason) => cluster.exited(&machine, number, format!("stopped by itself: {reason}")).await,
        StopReason::Removed => cluster.removed(&machine, number, REMOVED).await,
        StopReason::Asked => {}
    }
    _ = tell_end.send(reason);
}

/// The daemon's first line, with the fields that `explain` reads.
fn log_start(config: &MemberConfig) {
    tracing::info!(
        target: DAEMON,
        quorate_version = env!("CARGO_PKG_VERSION"),
        name = config.name,
        force_new_cluster = config.force_new_cluster,
        heartbeat_interval = %GoDuration::from_millis(config.heartbeat_ms),
        election_timeout = %GoDuration::from_millis(config.election_ms),
        initial_cluster = Vec::from_iter(config.initial_cluster.iter().map(|(name, urls)| format!("{name}={}", urls.concat()))).join(","),
        pre_vote = config.pre_vote,
        fast_failover = config.fast_failover,
        "starting an etcd server"
    );
}

fn log_removal() {
    tracing::warn!(target: DAEMON, "data-dir used by this member must be removed");
}

/// Reports a start that has failed.
async fn refused(cluster: &Arc<Cluster>, machine: &Arc<MemberMachine>, number: u64, failure: StartFailure) {
    let how = format!("cannot start: {failure}");
    match &failure {
        StartFailure::Member(StartError::Removed { .. }) => log_removal(),
        _ => tracing::error!(target: DAEMON, error = %failure, "{}", failure.heading()),
    }
    let is_too_old =
        matches!(failure, StartFailure::Member(StartError::Incompatible)) || how.contains("invalid downgrade");
    if is_too_old {
        upgrades(cluster, machine);
    }
    match failure {
        // The member was killed before it learned of its removal.
        StartFailure::Member(StartError::Removed { .. }) => cluster.removed(machine, number, &how).await,
        // A joining member needs a running member that tells it the members and their versions. If none responds, the
        // supervisor tries again, as with etcd. The new member's list of members may also be outdated, because another
        // member was removed meanwhile and the response to that removal was lost; the next start gets the new list. In
        // the end the member must join, because the operator waits until every added member serves.
        StartFailure::Member(
            StartError::NoClusterInfo(_) | StartError::Incompatible | StartError::MembersDiffer { .. },
        ) => cluster.ended(machine, number, &how, true).await,
        // The same holds for a standby, which must say that it is one.
        StartFailure::Member(StartError::TooManyLearners)
            if cluster.members().iter().any(|other| other.is_standby()) =>
        {
            cluster.ended(machine, number, &how, true).await;
        }
        // After its start, a member that is asked may still list any removed member that ran on this machine before.
        StartFailure::Member(StartError::AlreadyBootstrapped { id })
            if !machine.has_run() && !machine.may_refuse() && lock(&machine.state).started_as.contains(&id) =>
        {
            cluster.ended(machine, number, &how, true).await;
        }
        // No majority has helped in time. In the end the member must be sound: see `faults::lost_data`.
        StartFailure::Member(_) if machine.is_healing() && !machine.may_refuse() => {
            cluster.ended(machine, number, &how, true).await;
        }
        // An initial member that is late finds data in the archive, and no member that tells it whose they are.
        StartFailure::Member(StartError::Archive(_)) if !machine.has_run() => {
            cluster.ended(machine, number, &how, true).await
        }
        _ if how.contains(edits::MISTAKE) => cluster.ended(machine, number, &how, true).await,
        _ => cluster.exited(machine, number, how).await,
    }
}

/// The cluster's version may rise while a member that has lost its volume is no member. Then its operator installs the
/// cluster's release. False for a member that has no such excuse.
fn upgrades(cluster: &Cluster, machine: &MemberMachine) -> bool {
    let was_away = machine.log_losses().iter().any(|loss| loss.to == clock::SimTime::NEVER);
    if was_away {
        machine.install(cluster.release_for_a_newcomer(machine));
    }
    was_away
}

impl Cluster {
    /// With `--auto-join` a process that is too old for its cluster does not end, but keeps trying. Its operator replaces it.
    pub(crate) fn replace_outdated(self: &Arc<Self>) {
        let members = self.members();
        let spoken = members.iter().filter_map(|of| Minor::of(of.member()?.view().cluster_version()?)).max();
        for machine in members.iter().filter(|of| of.member().is_none() && Minor::of(of.release()) < spoken) {
            if upgrades(self, machine) && self.kill(machine, Death::Kill) {
                self.start(machine);
            }
        }
    }
}
