//! After one failed read redb refuses all other calls. What the member does must depend on that first failure.

use std::sync::Arc;
use std::time::Duration;

use quorate_client::Connection;
use quorate_member::MemberConfig;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest, Request};
use quorate_runtime::disk::{OpenMode, read_file, remove_all};
use quorate_sim::cluster::settings::defaults;
use quorate_sim::cluster::{Cluster, Depth, Limits, MemberMachine, client_runtime};
use quorate_sim_world::clock::sleep;
use quorate_sim_world::disk::Death;
use quorate_sim_world::{World, in_world};

const PAUSE: Duration = Duration::from_secs(10);

async fn put(machine: &MemberMachine, number: u64) {
    let (path, val) = (format!("/1/{number}"), "x".repeat(1000));
    let request = Request { method: "PUT".into(), path, val, ..Request::default() };
    machine.member().unwrap().v2_do(request).await.unwrap();
}

async fn client(world: &Arc<World>, number: u64, machine: &MemberMachine) -> KvClient<Connection> {
    let connection = Connection::connect(&client_runtime(world, number), machine.client_address()).await.unwrap();
    KvClient::with_origin(connection.clone(), connection.origin())
}

fn can_read(machine: &MemberMachine) -> bool {
    machine.member().is_some_and(|member| member.v2_get("/1/50", false, false).is_ok())
}

/// A cluster whose first member has started twice, and has no value in memory. Most v3 reads bypass redb, v2 reads do not.
async fn cold_cluster(world: &Arc<World>, members: u64, scrub_interval: Option<Duration>) -> Arc<Cluster> {
    let settings = MemberConfig { cache_bytes: 0, scrub_interval, ..defaults() };
    let limits = Limits { depth: Depth::Full, reactors: 1, busy_percent: 0, has_tls: false, settings };
    let cluster = Cluster::new(world, members, 0, &limits);
    cluster.machines.iter().for_each(|machine| _ = cluster.start(machine));
    sleep(PAUSE).await;
    let mut kv = client(world, 0, &cluster.machines[0]).await;
    for number in 0..100 {
        let request =
            PutRequest { key: number.to_string().into(), value: vec![1; 20_000].into(), ..PutRequest::default() };
        kv.put(request).await.unwrap();
        put(&cluster.machines[0], number).await;
    }
    drop(kv);
    cluster.stop(&cluster.machines[0]).await;
    cluster.start(&cluster.machines[0]);
    sleep(PAUSE).await;
    cluster
}

#[test]
fn a_member_starts_again_after_a_failed_read_that_nobody_has_reported() {
    in_world(1, |world| async move {
        let cluster = cold_cluster(&world, 1, None).await;
        let machine = &cluster.machines[0];
        // The scrub reads the v2 keys like this, and only logs a failure.
        machine.disk.tune(|knobs| knobs.read_errors_per_million = 1_000_000);
        machine.member().unwrap().view().hash_beside_kv().unwrap_err();
        machine.disk.tune(|knobs| knobs.read_errors_per_million = 0);

        assert!(!can_read(machine));
        sleep(PAUSE).await;
        assert!(can_read(machine));
        assert_eq!((machine.starts(), cluster.complaints()), (3, Vec::new()));
        world.shut_down().await;
    });
}

#[test]
fn a_member_leaves_for_its_repair_if_a_commit_follows_a_read_that_has_found_damage() {
    in_world(1, |world| async move {
        let cluster = cold_cluster(&world, 3, None).await;
        let [damaged, healthy, down] = &cluster.machines[..] else { unreachable!() };
        // So the repair has to wait.
        cluster.stop(down).await;
        sleep(PAUSE).await;
        let file = damaged.server().unwrap().rt.open(&damaged.database_path(), OpenMode::ReadWrite).unwrap();
        file.set_len(8192).unwrap();
        drop(file);
        assert!(!can_read(damaged));

        let request = RangeRequest { key: "50".into(), serializable: true, ..RangeRequest::default() };
        let refused = client(&world, 1, damaged).await.range(request).await;
        let member = damaged.member().unwrap();
        put(healthy, 0).await;
        sleep(PAUSE).await;
        assert!(member.starts_again(), "{:?}", cluster.complaints());
        drop(member);
        // Only with this code does a client ask another member.
        assert_eq!(refused.unwrap_err().code(), tonic::Code::Unavailable);
        world.shut_down().await;
    });
}

const MARK: &[u8] = b"a value that rots";

/// Writes the marked value, and starts `spent` again with three repairs on its record.
async fn use_up_repairs(world: &Arc<World>, cluster: &Arc<Cluster>, spent: &Arc<MemberMachine>) {
    let request = PutRequest { key: "marked".into(), value: MARK.into(), ..PutRequest::default() };
    client(world, 1, spent).await.put(request).await.unwrap();
    let (rt, path) = (spent.server().unwrap().rt.clone(), spent.data_dir().join("member/quorate.mending"));
    let record = format!(r#"{{"mended_at":{:?}}}"#, [rt.wall_now().unix_secs(); 3]);
    remove_all(&*rt, &path).unwrap();
    rt.open(&path, OpenMode::CreateNew).unwrap().write_all_at(record.as_bytes(), 0).unwrap();
    drop(rt);
    sleep(PAUSE).await;
    cluster.stop(spent).await;
    cluster.start(spent);
    sleep(PAUSE).await;
}

fn rot_the_mark(machine: &MemberMachine) {
    let bytes = read_file(&*machine.server().unwrap().rt, &machine.database_path()).unwrap();
    for (offset, _) in (0..).zip(bytes.windows(MARK.len())).filter(|(_, window)| *window == MARK) {
        machine.disk.rot(&machine.database_path(), offset, 0).unwrap();
    }
}

#[test]
fn a_member_without_repairs_left_does_not_hold_up_the_repair_of_another() {
    // Either of the two has the lower id.
    for (spent, other) in [(0, 1), (1, 0)] {
        in_world(1, move |world| async move {
            let cluster = cold_cluster(&world, 3, Some(PAUSE / 2)).await;
            let (spent, other) = (&cluster.machines[spent], &cluster.machines[other]);
            use_up_repairs(&world, &cluster, spent).await;
            // The simulator knows nothing of this damage, so the test is the supervisor.
            cluster.stop(other).await;
            cluster.start_with(other, Vec::new(), true);
            rot_the_mark(spent);
            sleep(3 * PAUSE).await;
            let starts = spent.starts();
            rot_the_mark(other);
            sleep(3 * PAUSE).await;
            assert!(other.last_words().is_some(), "it has not left for its repair");
            cluster.kill(other, Death::Exit);
            cluster.start_with(other, Vec::new(), true);
            sleep(3 * PAUSE).await;

            let request = RangeRequest { key: "marked".into(), ..RangeRequest::default() };
            client(&world, 2, other).await.range(request).await.unwrap();
            assert_eq!((spent.starts(), spent.last_words()), (starts, None));
            world.shut_down().await;
        });
    }
}

#[test]
fn a_member_without_repairs_left_stops_at_a_damaged_read_only_when_the_quorum_can_spare_it() {
    in_world(1, |world| async move {
        let cluster = cold_cluster(&world, 3, Some(PAUSE / 2)).await;
        let [damaged, healthy, down] = &cluster.machines[..] else { unreachable!() };
        use_up_repairs(&world, &cluster, damaged).await;
        rot_the_mark(damaged);
        // The scrub finds the damage while all peers run.
        sleep(3 * PAUSE).await;
        cluster.stop(down).await;
        sleep(PAUSE).await;

        let starts = damaged.starts();
        let request = RangeRequest { key: "marked".into(), serializable: true, ..RangeRequest::default() };
        client(&world, 2, damaged).await.range(request).await.unwrap_err();
        sleep(PAUSE).await;
        put(healthy, 0).await;
        assert_eq!((damaged.starts(), damaged.last_words()), (starts, None));
        cluster.start(down);
        sleep(3 * PAUSE).await;
        assert!(damaged.last_words().is_some_and(|words| words.contains("damage")), "{:?}", damaged.last_words());
        world.shut_down().await;
    });
}
