//! The operator's machine, on which the real `quorateutl` reads a copy of the archive.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_archive::{Archive, Location, Owner};
use quorate_member::offline::StoppedMember;
use quorate_member::{Member, MemberConfig};
use quorate_runtime::Rt;
use quorate_runtime::disk::remove_all;
use quorate_sim_world::World;
use quorate_sim_world::bucket::SimBucket;
use quorate_sim_world::clock::MachineClock;
use quorate_sim_world::disk::{Layout, SimDisk};
use quorate_sim_world::net::{client_machine, machine_name};
use quorate_sim_world::process::runtime::SimRuntime;
use quorate_sim_world::trace::Trace;

/// The number of the machine on which the tools run. No client or operator has it.
pub const TOOL_MACHINE: u64 = 77;
/// The directory with the copy of the archive.
pub const ARCHIVE: &str = "/archive";
/// The data directory that a restore makes.
pub const NEW_DIR: &str = "/restored.etcd";

/// Makes the machine, with an empty disk.
pub fn runtime(world: &Arc<World>) -> Rt {
    // The trace would have the name of the directory for temporary files, which the environment decides.
    let (machine, trace) = (client_machine(TOOL_MACHINE), Trace::default());
    if !world.net.has_machine(machine) {
        world.net.add_machine(machine, &machine_name(machine), [10, 0, 1, TOOL_MACHINE as u8].into());
    }
    let disk = SimDisk::new(machine, world.rng("disk of the tools"), trace.clone());
    let process = SimRuntime::new(world, machine, "tools for the archive", &disk);
    Arc::new(SimRuntime { disk: process.disk.for_tools(Layout::Usual), trace, ..process })
}

/// The true time, in milliseconds since 1970.
pub fn now_ms() -> u64 {
    MachineClock::new(Duration::ZERO).wall_now().unix_millis()
}

/// Makes [`ARCHIVE`] a directory with exactly these objects.
pub async fn copy(rt: &Rt, objects: &BTreeMap<String, Bytes>) -> Archive {
    remove_all(&**rt, Path::new(ARCHIVE)).expect("a healthy disk");
    let archive = Archive::open(rt, &Location::Dir(ARCHIVE.into())).expect("a directory needs no keys");
    for (path, object) in objects {
        archive.put(path, object.clone()).await.expect("a healthy disk");
    }
    archive
}

/// True if the metrics of `member` ask for a takeover of the archive.
pub fn needs_takeover(member: &Member) -> bool {
    let families = member.metrics().registry().gather();
    let named = families.iter().find(|family| family.name() == "quorate_archive_needs_takeover");
    named.is_some_and(|family| family.get_metric()[0].get_gauge().get_value() > 0.0)
}

/// The archive in `bucket`, as the operator reaches it.
pub fn open(rt: &Rt, bucket: &Arc<SimBucket>) -> Archive {
    Archive::open(rt, &Location::Given(bucket.for_process((client_machine(TOOL_MACHINE), 0))))
        .expect("it needs no keys")
}

/// Gives the archive to the cluster of `member`, as `archive take-over` does. The store must be healed.
pub async fn take_over(world: &Arc<World>, bucket: &Arc<SimBucket>, member: &Member) {
    let (archive, url) = (open(&runtime(world), bucket), member.config().advertise_peer_urls[0].clone());
    world.tell(format!("the operator gives the archive to {url}"));
    let owner = Owner::read(&archive).await.expect("a healed store").unwrap_or_default();
    owner.offered_to(url).write(&archive).await.expect("a healed store");
}

/// Restores the state that `flags` name, with its revision unless they raise it, and opens the result.
pub async fn restore(rt: &Rt, flags: &[&str]) -> Result<StoppedMember, String> {
    remove_all(&**rt, Path::new(NEW_DIR)).expect("a healthy disk");
    let words = ["snapshot", "restore", "--archive", ARCHIVE, "--data-dir", NEW_DIR];
    let bump: &[_] = if flags.contains(&"--mark-compacted") { &[] } else { &["--bump-revision=0"] };
    quorate_utl::output_on(rt, &[&words, bump, flags].concat()).await?;
    StoppedMember::open(rt, &MemberConfig::single("", Path::new(NEW_DIR), "", "")).map_err(|error| error.to_string())
}
