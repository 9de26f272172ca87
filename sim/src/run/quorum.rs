//! Judges before healing, as TigerBeetle's liveness mode does. Only a quorum is healed, the *core*. The faults of the other
//! members stay, except for a busy processor, and each gets one more. Each member of the core that the leader reaches must
//! then serve, and a lease that is not renewed must end. A watch at any member whose process runs must get the next write, or
//! end. A member that knows that it is cut off is asked for a snapshot.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_client::WatchStream;
use quorate_proto::etcdserverpb as pb;
use quorate_runtime::net::Address;
use quorate_sim_oracle::checkers::{QUORUM_SERVES, Violation, judges};
use quorate_sim_oracle::history::lease::{LeaseRequest, LeaseResponse};
use quorate_sim_oracle::history::{KvRequest, Outcome};
use quorate_sim_world::clock::{self, by};
use quorate_sim_world::net::MachineId;
use quorate_sim_world::rng::Rng;
use quorate_types::Error;

use super::ending;
use crate::actions::{Action, DiskErrorRates};
use crate::cluster::MemberMachine;
use crate::faults::{Stage, full_disk};
use crate::workloads::{SimClient, maintenance};

/// The core must serve within this time.
const LIMIT: Duration = Duration::from_secs(30);
/// The time in which the watches are opened, before the further faults strike.
const WATCHES_OPEN: Duration = Duration::from_secs(3);
const AGAIN: Duration = Duration::from_millis(300);
const KEY: Bytes = Bytes::from_static(b"quorum");

/// Draws a minority, which includes all members that are not sound. It is empty if the sound members can spare none.
pub(super) fn draw_minority(stage: &Stage) -> Vec<MachineId> {
    let ((mut core, mut minority), mut rng) = (stage.budget.divide(&stage.cluster), stage.world.rng("minority"));
    while core.len() > minority.len() + 2 {
        let leader = core.iter().position(|machine| Some(*machine) == stage.cluster.leader());
        let drawn = rng.below(core.len() as u64) as usize;
        minority.push(core.swap_remove(leader.filter(|_| rng.percent(50)).unwrap_or(drawn)));
    }
    if core.len() > minority.len() { minority } else { Vec::new() }
}

/// Call it when the faults have ended. `new_client` makes the client for a machine. With `has_quota`, puts may lack room.
pub(super) async fn judge(
    stage: &Arc<Stage>,
    has_quota: bool,
    new_client: impl Fn(MachineId) -> SimClient,
) -> Option<Violation> {
    let (cluster, minority) = (&stage.cluster, stage.minority());
    let mut core = cluster.members();
    core.retain(|machine| !minority.contains(&machine.machine) && stage.budget.is_sound(cluster, machine));
    if (cluster.members().len() < 3 && minority.is_empty())
        || !judges!("quorum_serves: runs", !minority.is_empty() && is_quorum(stage, &core))
    {
        return None;
    }
    let names = Vec::from_iter(core.iter().map(|machine| machine.name.as_str()));
    stage.world.tell(format!("only {} are healed", names.join(", ")));
    ending::heal_machines(&stage.world, cluster, &core);
    let healthy = Vec::from_iter(core.iter().map(|of| of.machine).chain(stage.client_machines.iter().copied()));
    healthy.iter().for_each(|from| healthy.iter().for_each(|to| stage.world.net.heal(*from, *to)));
    let (members, deadline) = (cluster.members(), clock::now().plus(WATCHES_OPEN + LIMIT));
    let served = join_all(members.iter().map(async |machine| {
        let (mut client, mut lacks) = (new_client(machine.machine), "");
        let serving = Box::pin(serves(stage, &mut client, machine, &core, has_quota, &mut lacks));
        let is_served = by(deadline, serving).await.is_some();
        if is_served && maintenance::is_cut_off(machine) {
            Box::pin(maintenance::save(&mut client, machine, 0)).await;
        }
        (!is_served).then(|| format!("a client of {} lacks {lacks} ({})", machine.name, client.last_error))
    }));
    let striking = async {
        clock::sleep(WATCHES_OPEN).await;
        let (mut rng, mut hangs) = (stage.world.rng("lasting faults"), false);
        for action in minority.iter().flat_map(|machine| lasting_fault(*machine, &core, &mut rng)) {
            if action.perform(&stage.world, cluster) && matches!(action, Action::DiskRoom(..)) {
                stage.strike(full_disk::NAME);
            }
            hangs |= matches!(action, Action::DatabaseHangs(..));
        }
        if hangs {
            // Healing cannot end a disk call that hangs already.
            clock::sleep(LIMIT).await;
        }
    };
    let failure = quorate_runtime::join!(served, striking).0.into_iter().flatten().next()?;
    let what = format!("{names:?} were healthy for {LIMIT:?}, and {failure}");
    // A change of the membership may have been under way.
    (is_quorum(stage, &core) && cluster.complaints().is_empty()).then_some(Violation { checker: QUORUM_SERVES, what })
}

fn is_quorum(stage: &Stage, core: &[Arc<MemberMachine>]) -> bool {
    let listed = stage.cluster.newest_membership();
    let is_listed = |machine: &Arc<MemberMachine>| listed.as_ref().is_none_or(|listed| machine.is_among(listed));
    core.iter().all(is_listed) && 2 * core.len() > listed.map_or(0, |all| all.len()).max(stage.cluster.members().len())
}

fn lasting_fault(machine: MachineId, core: &[Arc<MemberMachine>], rng: &mut Rng) -> Vec<Action> {
    let links = core.iter().flat_map(|other| [(machine, other.machine), (other.machine, machine)]);
    match rng.below(12) {
        0 => vec![Action::Kill(machine)],
        1 => vec![Action::Crash(machine)],
        2 => vec![Action::Pause(machine)],
        3 => vec![Action::DatabaseHangs(machine, LIMIT)],
        4 => vec![Action::DiskSpeed(machine, 5000)],
        5 => vec![Action::DiskRoom(machine, Some(0))],
        6 => vec![Action::DiskErrors(machine, DiskErrorRates { reads: 0, writes: 100_000, syncs: 100_000 })],
        _ => links.filter(|_| rng.percent(50)).map(|(from, to)| Action::Cut { from, to }).collect(),
    }
}

/// The member of the core that must serve the client of `own`. As in etcd, one that is cut off from a leader which has a
/// quorum need not: Raft passes no messages on.
fn server_for(stage: &Stage, own: &MemberMachine, core: &[Arc<MemberMachine>]) -> Option<Address> {
    let leader = stage.cluster.leader();
    let linked = core.iter().filter(|of| leader.is_none_or(|leader| !stage.world.net.is_cut(leader, of.machine)));
    Some(linked.min_by_key(|of| of.machine != own.machine).unwrap_or(&core[0]).client_address())
}

/// Pins the client to the member that must serve it, and logs it in. That may be another member after each election.
async fn turn_to_the_core(stage: &Stage, client: &mut SimClient, own: &MemberMachine, core: &[Arc<MemberMachine>]) {
    loop {
        client.pin(server_for(stage, own, core));
        if client.is_linked().await && client.has_logged_in().await {
            return;
        }
        clock::sleep(AGAIN).await;
    }
}

/// Watches at `watched`, and writes and reads in the core. `lacks` tells what it waits for.
async fn serves(
    stage: &Stage,
    client: &mut SimClient,
    watched: &MemberMachine,
    core: &[Arc<MemberMachine>],
    has_quota: bool,
    lacks: &mut &str,
) {
    let process = watched.starts();
    client.pin(Some(watched.client_address()));
    let opened_by = clock::now().plus(WATCHES_OPEN);
    let stream = by(opened_by, Box::pin(open_a_watch(client))).await;
    clock::sleep_until(opened_by.plus(AGAIN)).await;
    *lacks = "a response to a write";
    let written = loop {
        turn_to_the_core(stage, client, watched, core).await;
        // A padded value could fill a small quota for good.
        let put = pb::PutRequest { key: KEY, value: format!("{}/0/", client.mark()).into(), ..Default::default() };
        match client.call(KvRequest::Put(put)).await {
            Outcome::Served(response) => break Some(response.revision()),
            // A full quota stops puts until each member has made room, but no deletion.
            _ if has_quota && client.last_error == Error::NoSpace.message() => {
                let delete = KvRequest::Delete(pb::DeleteRangeRequest { key: KEY, ..Default::default() });
                if matches!(client.call(delete).await, Outcome::Served(_)) {
                    break None;
                }
            }
            _ => {}
        }
        clock::sleep(AGAIN).await;
    };
    *lacks = "a response to a linearizable read";
    loop {
        turn_to_the_core(stage, client, watched, core).await;
        if matches!(client.read(KEY, Bytes::new()).await, Outcome::Served(_)) {
            break;
        }
        clock::sleep(AGAIN).await;
    }
    // A full quota refuses a grant.
    if watched.machine == core[0].machine && !has_quota {
        *lacks = "the end of a lease that nobody renews";
        Box::pin(outlives_a_lease(stage, client, watched, core)).await;
    }
    *lacks = "an event on its open watch, or the end of that";
    // With `--fast-failover=false` a member that is cut off or behind keeps its clients, as in etcd.
    let must_tell = stage.cluster.settings(watched, &[]).fast_failover
        || server_for(stage, watched, core) == Some(watched.client_address());
    let must_tell = must_tell && !only_hears_the_leader(stage, watched, core);
    let is_judged = judges!("quorum_serves: watches", must_tell && stream.is_some() && written.is_some());
    let Some((mut stream, revision)) = stream.zip(written).filter(|_| is_judged) else { return };
    // A frozen process or a machine without power can end nothing.
    while watched.is_running() && !watched.is_paused() && watched.starts() == process {
        match by(clock::now().plus(AGAIN), stream.next()).await {
            Some(Ok(Some(told))) if !told.canceled && told.header.is_none_or(|header| header.revision < revision) => {}
            Some(_) => return,
            None => {}
        }
    }
}

/// Gets a lease with the shortest time to live, and waits until the leader has dropped it.
async fn outlives_a_lease(stage: &Stage, client: &mut SimClient, own: &MemberMachine, core: &[Arc<MemberMachine>]) {
    let id = loop {
        turn_to_the_core(stage, client, own, core).await;
        let grant = LeaseRequest::Grant(pb::LeaseGrantRequest { ttl: 1, id: 0 });
        if let Outcome::Served(LeaseResponse::Grant(granted)) = client.lease(grant).await {
            break granted.id;
        }
        clock::sleep(AGAIN).await;
    };
    let leader = || stage.cluster.machine(stage.cluster.leader()?).member();
    while leader().is_none_or(|leader| leader.leases().iter().any(|lease| lease.0 == id)) {
        clock::sleep(AGAIN).await;
    }
}

/// Such a member has a leader, and can ask no peer for the proof that it is behind. So it keeps its streams, as in etcd.
fn only_hears_the_leader(stage: &Stage, member: &MemberMachine, core: &[Arc<MemberMachine>]) -> bool {
    let net = &stage.world.net;
    let mut peers = core.iter().map(|peer| peer.machine);
    stage.cluster.leader().is_some_and(|leader| net.carries(leader, member.machine))
        && peers.all(|peer| net.is_cut(member.machine, peer))
}

/// Tries without limit to open a watch that requires a leader.
async fn open_a_watch(client: &mut SimClient) -> WatchStream {
    loop {
        // A refused call makes the client log in.
        client.call(KvRequest::Range(pb::RangeRequest { key: KEY, serializable: true, ..Default::default() })).await;
        if let Some(mut stream) = client.watch_stream(true).await {
            stream.create(pb::WatchCreateRequest { key: KEY, ..Default::default() });
            if stream.next().await.is_ok_and(|created| created.is_some_and(|created| !created.canceled)) {
                return stream;
            }
        }
        clock::sleep(AGAIN).await;
    }
}
