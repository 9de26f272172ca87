//! The small files beside a member's data are damaged or removed. No old instruction may count again for that.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_runtime::Rt;
use quorate_runtime::disk::{OpenMode, read_file};
use quorate_sim::cluster::settings::{Setting, defaults};
use quorate_sim::cluster::{Cluster, Depth, Limits, MemberMachine};
use quorate_sim_world::clock::sleep;
use quorate_sim_world::disk::Death;
use quorate_sim_world::in_world;

const PAUSE: Duration = Duration::from_secs(10);
const RECORD: &str = "quorate.mending";
const LINEAGE: &str = "quorate.history";

type Mishap = fn(&Rt, &Path);

const MISHAPS: [Mishap; 4] = [
    |rt, path| {
        let flipped = [read_file(&**rt, path).unwrap()[0] ^ 1];
        rt.open(path, OpenMode::ReadWrite).unwrap().write_all_at(&flipped, 0).unwrap();
    },
    |rt, path| rt.open(path, OpenMode::ReadWrite).unwrap().set_len(40).unwrap(),
    |rt, path| rt.open(path, OpenMode::ReadWrite).unwrap().set_len(0).unwrap(),
    |rt, path| rt.remove_file(path).unwrap(),
];

async fn restart(cluster: &Arc<Cluster>, machine: &Arc<MemberMachine>, forces: bool) {
    cluster.kill(machine, Death::Kill);
    cluster.start_with(machine, Vec::from_iter(Setting::new("force-new-cluster", "true").filter(|_| forces)), false);
    sleep(PAUSE).await;
}

#[test]
fn a_used_force_flag_stays_used_whichever_files_are_lost() {
    for (number, mishap) in (0..).zip(MISHAPS) {
        for names in [&[RECORD][..], &[LINEAGE], &[RECORD, LINEAGE]] {
            in_world(number, move |world| async move {
                let limits =
                    Limits { depth: Depth::Full, reactors: 1, busy_percent: 0, has_tls: false, settings: defaults() };
                let cluster = Cluster::new(&world, 3, 0, &limits);
                cluster.machines.iter().for_each(|machine| _ = cluster.start(machine));
                sleep(PAUSE).await;
                let first = &cluster.machines[0];
                let members = || first.member().map(|member| member.view().members().len());
                // The quorum uses the flag up.
                restart(&cluster, first, true).await;
                cluster.machines[1..].iter().for_each(|machine| _ = cluster.kill(machine, Death::Kill));
                // The second round fails unless the start has replaced what was lost.
                for _ in 0..2 {
                    let rt = first.member().unwrap().runtime().clone();
                    names.iter().for_each(|name| mishap(&rt, &first.data_dir().join("member").join(name)));
                    drop(rt);
                    restart(&cluster, first, true).await;
                    assert_eq!(members(), Some(3), "mishap {number} of {names:?}");
                }
                restart(&cluster, first, false).await;
                restart(&cluster, first, true).await;
                assert_eq!((members(), cluster.complaints()), (Some(1), Vec::new()), "mishap {number} of {names:?}");
                world.shut_down().await;
            });
        }
    }
}
