//! The operator's machine, on which the real `quorateutl` reads a copy of the archive.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_archive::{Archive, Location};
use quorate_member::MemberConfig;
use quorate_member::offline::StoppedMember;
use quorate_runtime::Rt;
use quorate_runtime::disk::remove_all;

use crate::world::World;
use crate::world::clock::MachineClock;
use crate::world::cluster::{client_machine, machine_name};
use crate::world::disk::SimDisk;
use crate::world::runtime::SimRuntime;
use crate::world::tools::Layout;
use crate::world::trace::Trace;

/// The number of the machine on which the tools run. No client or operator has it.
pub const TOOL_MACHINE: u64 = 77;
pub const ARCHIVE: &str = "/archive";
pub const NEW_DIR: &str = "/restored.etcd";

/// Makes the machine, with an empty disk.
pub fn runtime(world: &Arc<World>) -> Rt {
    // The trace would have the name of the directory for temporary files, which the environment decides.
    let (machine, trace) = (client_machine(TOOL_MACHINE), Trace::default());
    if !world.net.has_machine(machine) {
        world.net.add_machine(machine, &machine_name(machine), [10, 0, 1, TOOL_MACHINE as u8].into());
    }
    let disk = SimDisk::new(machine, world.dice("disk of the tools"), trace.clone());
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

/// Restores the state that `flags` name, with its revision unless they raise it, and opens the result.
pub async fn restore(rt: &Rt, flags: &[&str]) -> Result<StoppedMember, String> {
    remove_all(&**rt, Path::new(NEW_DIR)).expect("a healthy disk");
    let words = ["snapshot", "restore", "--archive", ARCHIVE, "--data-dir", NEW_DIR];
    let bump: &[_] = if flags.contains(&"--mark-compacted") { &[] } else { &["--bump-revision=0"] };
    quorate_utl::output_on(rt, &[&words, bump, flags].concat()).await?;
    StoppedMember::open(rt, &MemberConfig::single("", Path::new(NEW_DIR), "", "")).map_err(|error| error.to_string())
}
