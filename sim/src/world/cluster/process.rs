//! The life of one member process: it starts the real member and its real servers, and reports how they ended.
//! [`Cluster::start_with`] runs it for each start of a member.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_api::Api;
use quorate_archive::{ArchiveSettings, Location};
use quorate_member::{ClusterState, Member, StartError, StopReason};
use quorate_raft::transport::Carrier;
use quorate_runtime::Rt;
use quorate_runtime::net::{Address, ListenOptions, Listener};
use quorate_runtime::sync::watch;
use quorate_tls::{TlsListener, TlsServer};

use super::{Cluster, Depth, MachineRole, MemberMachine, MemberServices};
use crate::world::discovery::find_founders;
use crate::world::net::frames::FrameNet;
use crate::world::net::meter::MeteredListener;
use crate::world::release::Installed;
use crate::world::runtime::SimRuntime;
use crate::world::settings::Setting;
use crate::world::tls::MemberTls;
use crate::world::tools::NO_ROOM;
use crate::world::{clock, lock, restored};

/// Runs process `number` of `machine` until its member stops or fails to start.
pub(super) async fn live(
    cluster: Arc<Cluster>,
    machine: Arc<MemberMachine>,
    process: Arc<SimRuntime>,
    number: u64,
    flags: Vec<Setting>,
) {
    let mut settings = cluster.settings(&machine, &flags);
    cluster.was_forced.fetch_or(settings.force_new_cluster, Ordering::Relaxed);
    settings.archive = settings.archive.zip(cluster.bucket.as_ref()).map(|(archive, bucket)| ArchiveSettings {
        location: Location::Given(bucket.for_process((machine.machine, number))),
        ..archive
    });
    match cluster.do_chores(&machine, &process, &settings) {
        Err(error) if error.contains(NO_ROOM) => return cluster.ended(&machine, number, &error, true).await,
        Err(error) => return cluster.exited(&machine, number, format!("fails at a chore: {error}")).await,
        Ok(()) => {}
    }
    let rt: Rt = process;
    if let Some(url) = cluster.discovery_url.get()
        && let Err(error) = find_founders(&rt, url, &mut settings).await
    {
        return cluster.exited(&machine, number, format!("cannot find the founders: {error}")).await;
    }
    let backup = lock(&machine.state).backup.take();
    if let Some(Err(error)) = backup.map(|backup| backup.restore(&rt, &settings)) {
        return cluster.exited(&machine, number, format!("cannot use the backup: {error}")).await;
    }
    let is_restored = lock(&machine.state).is_restored;
    if is_restored
        && settings.initial_cluster_state == ClusterState::New
        && let Err(error) = restored::prepare(&rt, &settings)
    {
        return cluster.ended(&machine, number, &format!("cannot be restored: {error}"), true).await;
    }
    let tls = match machine.limits.has_tls.then(|| MemberTls::prepare(&rt)).transpose() {
        Ok(tls) => tls,
        Err(error) => return cluster.ended(&machine, number, &format!("cannot use TLS: {error}"), true).await,
    };
    let prepared = |listener: Box<dyn Listener>, server: fn(&MemberTls) -> &Arc<TlsServer>| {
        let listener: Box<dyn Listener> = match &tls {
            Some(tls) => Box::new(TlsListener::new(listener, Arc::clone(server(tls)))),
            None => listener,
        };
        Box::new(MeteredListener::new(&cluster.world.net, machine.machine, listener))
    };
    let frames = (machine.depth() == Depth::Core).then(|| FrameNet::open(&cluster.world.net, machine.machine));
    let carrier = frames.clone().map(|frames| frames as Arc<dyn Carrier>);
    let member = match Member::start_with_carrier(Rt::clone(&rt), settings, carrier).await {
        Ok(member) => member,
        // The member was killed before it learned of its removal.
        Err(error @ StartError::Removed { .. }) => {
            return cluster.removed(&machine, number, &format!("cannot start: {error}")).await;
        }
        // A joining member needs a running member that tells it the members and their versions. If none answers, the
        // supervisor tries again, as with etcd. The new member's list of members may also be outdated, because another
        // member was removed meanwhile and the answer to that removal was lost; the next start gets the new list. In
        // the end the member must join, because the operator waits until every added member serves.
        Err(error @ (StartError::NoClusterInfo(_) | StartError::Incompatible | StartError::MembersDiffer { .. })) => {
            return cluster.ended(&machine, number, &format!("cannot start: {error}"), true).await;
        }
        Err(error) => return cluster.exited(&machine, number, format!("cannot start: {error}")).await,
    };
    let (shutdown, asked) = watch::channel(false);
    let installed =
        Installed { at: clock::now(), machine: machine.machine, release: Some(member.config().server_version) };
    // A scenario may start a process that is allowed to fail, to play an operator's mistake. The release of such a
    // process is recorded only if it serves.
    let counts_when_ready = machine.may_refuse();
    {
        let mut state = lock(&machine.state);
        (state.last_member, state.has_run) = (Some(member.id()), true);
        // The release of a removed member that is started again does not count.
        if state.role != MachineRole::Spare && state.process.is_some() && !counts_when_ready {
            lock(&cluster.installed).push(installed);
        }
        if let Some(process) = &mut state.process {
            process.member = Some(member.clone());
            process.shutdown = Some(shutdown);
        }
    }
    if let Some(frames) = frames {
        rt.spawn(Box::pin(frames.deliver_to(Arc::clone(member.transport()))));
    }
    let handlers = Api::new(Rt::clone(&rt), member.clone(), quorate_api::ApiOptions::default());
    let api = quorate_api::ApiService::new(Arc::clone(&handlers));
    match rt.listen(Address::Tcp(machine.peer_address), ListenOptions::default()).await {
        Ok(listener) => {
            let listener = prepared(listener, |tls| &tls.peers);
            let peers = quorate_api::PeerPort::new(api.clone(), member.clone());
            let (grace, limits) = (quorate_api::ServerOptions::default().grace, member.config().peer_limits);
            rt.spawn(Box::pin(quorate_api::serve_peers(Rt::clone(&rt), listener, peers, asked.clone(), grace, limits)));
        }
        Err(error) => {
            member.stop();
            return cluster.exited(&machine, number, format!("cannot listen for peers: {error}")).await;
        }
    }
    member.ready().await;
    // A member that stops before it is ready serves no client, as in the daemon.
    if !member.is_stopping() {
        machine.on_ready(&member);
        if counts_when_ready {
            lock(&cluster.installed).push(installed);
        }
        match rt.listen(Address::Tcp(machine.address), ListenOptions::default()).await {
            Ok(listener) => {
                let listener = prepared(listener, |tls| &tls.clients);
                rt.spawn(Box::pin(quorate_api::serve(Rt::clone(&rt), listener, api, asked)));
                if let Some(process) = lock(&machine.state).process.as_mut() {
                    process.server = Some(MemberServices { rt: Rt::clone(&rt), api: handlers, process: number });
                }
            }
            Err(error) => {
                member.stop();
                return cluster.exited(&machine, number, format!("cannot listen: {error}")).await;
            }
        }
    }
    match member.stopped().await {
        StopReason::Failed(reason) => cluster.exited(&machine, number, format!("stopped by itself: {reason}")).await,
        StopReason::Removed => cluster.removed(&machine, number, "stopped: it was removed from the cluster").await,
        StopReason::Asked => {}
    }
}
