//! Asks every member for its members, leases, alarms and cluster version. The questions need no quorum. `run` asks at
//! the end of a run, and the checker `equal_tellings` compares the responses.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_member::Credentials;
use quorate_proto::etcdserverpb as pb;
use quorate_sim_oracle::checkers::Telling;
use quorate_sim_oracle::history::access::ROOT;
use quorate_sim_world::clock;
use quorate_types::LogIndex;
use tonic::Status;

use crate::cluster::{Cluster, MemberMachine};

/// The time between two attempts.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// As long as a response is missing, or a member does not list itself correctly, all members are asked again, up to
/// this many times. After that the responses count as they are.
const LOOKS_MAX: u64 = 100;

/// The responses of all members at a moment when all of them have applied the same entries, at least up to `at_least`.
/// Also returns that applied index. Waits without limit for a member that does not run.
pub async fn of_all(cluster: &Cluster, at_least: LogIndex) -> (LogIndex, Vec<Telling>) {
    let mut looks = 0;
    loop {
        if let Some(before) = applied_by_all(cluster).filter(|applied| *applied >= at_least) {
            looks += 1;
            let mut tellings = Vec::new();
            for machine in cluster.members() {
                tellings.extend(of(&machine).await.ok().flatten());
            }
            let is_quiet = applied_by_all(cluster) == Some(before);
            let is_whole = tellings.len() == cluster.members().len() && tellings.iter().all(Telling::is_true);
            if is_quiet && (is_whole || looks >= LOOKS_MAX) {
                return (before, tellings);
            }
        }
        clock::sleep(LOOK_INTERVAL).await;
    }
}

/// The applied index of all members. `None` if their applied indexes differ, or if a member does not run.
fn applied_by_all(cluster: &Cluster) -> Option<LogIndex> {
    let applied = cluster.members().into_iter().map(|machine| Some(machine.member()?.view().applied().0));
    let applied: Vec<_> = applied.collect::<Option<_>>()?;
    let first = *applied.first()?;
    applied.iter().all(|index| *index == first).then_some(first)
}

/// The responses of one member, or `None` if it serves no clients now.
async fn of(machine: &MemberMachine) -> Result<Option<Telling>, Status> {
    let (Some(member), Some(server)) = (machine.member(), machine.server()) else { return Ok(None) };
    // A login would need a quorum. The name in a client's certificate does not.
    let root = Credentials { common_name: Some(ROOT.to_owned()), ..Default::default() };
    let api = server.api.with_credentials(root);
    let api = || api.clone();
    let members = api().member_list(pb::MemberListRequest { linearizable: false }).await?.members;
    let mut leases = BTreeMap::new();
    for lease in api().lease_leases(pb::LeaseLeasesRequest {}).await?.leases {
        let told = api().lease_time_to_live(pb::LeaseTimeToLiveRequest { id: lease.id, keys: true }).await?;
        // A lease without remaining time is about to end.
        if told.ttl >= 0 {
            leases.insert(lease.id, (told.granted_ttl, told.keys));
        }
    }
    Ok(Some(Telling {
        by: machine.name.clone(),
        after_restart: false,
        id: member.id().0,
        client_urls: member.config().advertise_client_urls.clone(),
        members,
        // Listing alarms through the service would append to the log, so the member's state is read directly.
        alarms: member.view().alarms().to_vec(),
        cluster_version: member.view().cluster_version().map(str::to_owned),
        leases,
    }))
}

/// Starts all members after they were stopped, and returns their responses once they have applied all up to `had`.
pub async fn again(cluster: &Arc<Cluster>, had: LogIndex) -> Vec<Telling> {
    for machine in &cluster.machines {
        cluster.start(machine);
    }
    let (_, tellings) = of_all(cluster, had).await;
    tellings.into_iter().map(|telling| Telling { after_restart: true, ..telling }).collect()
}
