//! Cuts the power inside each disk call of each chore (`cluster::tools`), one after the other.

use std::sync::Arc;
use std::time::Duration;

use quorate_member::MemberConfig;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{
    AlarmRequest, AlarmType, AuthRoleAddRequest, AuthUserAddRequest, InternalRaftRequest, LeaseGrantRequest, PutRequest,
};
use quorate_sim::cluster::settings::defaults;
use quorate_sim::cluster::tools::{Chore, Vintage};
use quorate_sim::cluster::{Cluster, Depth, Limits, MemberMachine};
use quorate_sim_world::disk::{Death, Layout};
use quorate_sim_world::{clock, in_world};

/// Waits until the member serves, or a fuse has cut the power.
async fn settle(cluster: &Cluster, machine: &MemberMachine) {
    while machine.server().is_none() && !machine.disk.is_fuse_blown() {
        assert_eq!(cluster.complaints(), Vec::<String>::new());
        clock::sleep(Duration::from_millis(50)).await;
    }
}

/// Starts a member, and gives it a lease with a key, a role, a user and an alarm.
async fn with_data(cluster: &Arc<Cluster>, machine: &Arc<MemberMachine>) {
    cluster.start(machine);
    settle(cluster, machine).await;
    let (member, none) = (machine.member().unwrap(), InternalRaftRequest::default);
    let put = PutRequest { key: "key".into(), value: "value".into(), lease: 7, ..PutRequest::default() };
    let user = AuthUserAddRequest { name: "ann".into(), hashed_password: "aGFzaA==".into(), ..Default::default() };
    let alarm = AlarmRequest { action: AlarmAction::Activate as i32, member_id: 9, alarm: AlarmType::Nospace as i32 };
    for request in [
        InternalRaftRequest { lease_grant: Some(LeaseGrantRequest { id: 7, ttl: 100_000 }), ..none() },
        InternalRaftRequest { put: Some(put), ..none() },
        InternalRaftRequest { auth_role_add: Some(AuthRoleAddRequest { name: "readers".into() }), ..none() },
        InternalRaftRequest { auth_user_add: Some(user), ..none() },
        InternalRaftRequest { alarm: Some(AlarmRequest { member_id: member.id().0, ..alarm }), ..none() },
    ] {
        member.propose(Box::new(request)).await.unwrap();
    }
    cluster.stop(machine).await;
}

fn cut_at_every_call(chore: Chore) {
    in_world(1, move |world| async move {
        let settings = MemberConfig { wal_segment_bytes: 64 << 10, ..defaults() };
        let limits = Limits { depth: Depth::Core, reactors: 1, busy_percent: 0, has_tls: false, settings };
        let cluster = Cluster::new(&world, 1, 0, &limits);
        let machine = cluster.machine(1);
        Box::pin(with_data(&cluster, machine)).await;
        let mut calls = 0;
        loop {
            machine.add_chore(chore);
            cluster.start(machine);
            machine.disk.light_fuse(calls);
            settle(&cluster, machine).await;
            let was_interrupted = machine.has_chores();
            cluster.kill(machine, Death::PowerFailure);
            cluster.start(machine);
            settle(&cluster, machine).await;
            let view = machine.member().unwrap().view();
            let counts = (view.key_count(), view.leases().len(), view.auth().users().size(), view.members().len());
            assert_eq!((counts, machine.has_chores()), ((1, 1, 1, 1), false), "after {calls} calls");
            drop(view);
            cluster.kill(machine, Death::PowerFailure);
            if !was_interrupted {
                break;
            }
            calls += 1;
        }
        let (comparisons, story) = (cluster.comparisons(), world.story());
        assert!(calls > 20 && comparisons.len() as u64 > calls, "{calls} calls");
        assert!(!story.iter().any(|(_, sentence)| sentence.starts_with("not possible")));
        assert!(comparisons[0].before.0["alarms"].contains("Nospace"), "{:?}", comparisons[0]);
        comparisons.iter().for_each(|comparison| assert_eq!(comparison.before, comparison.after));
        world.shut_down().await;
    });
}

#[test]
fn a_conversion_survives_a_power_failure_at_every_call() {
    cut_at_every_call(Chore::Convert(Vintage::Etcd34, Layout::Usual));
}

#[test]
fn a_conversion_with_two_renames_survives_a_power_failure_at_every_call() {
    cut_at_every_call(Chore::Convert(Vintage::Present, Layout::TwoRenames));
}

#[test]
fn a_conversion_in_place_survives_a_power_failure_at_every_call() {
    cut_at_every_call(Chore::Convert(Vintage::Present, Layout::InPlace));
}

#[test]
fn backups_and_a_restore_survive_a_power_failure_at_every_call() {
    [Chore::ReplaceByCopy, Chore::RehearseBackup, Chore::RehearseRestore].into_iter().for_each(cut_at_every_call);
}
