//! Collects the evidence about a run's archive. During the run it notes states of the members that write the archive.
//! Afterwards it copies the archive into a directory, and runs the real `quorateutl` on it.

use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use quorate_archive::names::{PieceName, Stamp};
use quorate_archive::{Archive, Catalog, Location, Point};
use quorate_member::MemberConfig;
use quorate_member::offline::StoppedMember;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_runtime::Rt;
use quorate_runtime::disk::remove_all;
use quorate_store::View;
use quorate_utl::ArchivedPast;

use super::by;
use crate::checkers::{ArchiveEvidence, ArchivedState, Restore};
use crate::world::bucket::{ProcessId, SimBucket};
use crate::world::clock::{self, MachineClock};
use crate::world::cluster::{Cluster, client_machine, machine_name};
use crate::world::disk::SimDisk;
use crate::world::reactors::Reactors;
use crate::world::runtime::SimRuntime;
use crate::world::tools::Layout;
use crate::world::trace::Trace;
use crate::world::{World, lock};

/// The longest time between two noted states.
const NOTE_EVERY_MS: u64 = 3000;
/// The healed cluster must have archived everything within this time.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(60);
/// The number of noted states that are restored, and of series that are verified.
const RESTORES: usize = 3;
/// The number of the machine on which the tools run. No client or operator has it.
const TOOL_MACHINE: u64 = 77;
const ARCHIVE: &str = "/archive";
const NEW_DIR: &str = "/restored.etcd";

/// Watches the archive of a run.
pub(super) struct ArchiveAuditor {
    world: Arc<World>,
    cluster: Arc<Cluster>,
    bucket: Arc<SimBucket>,
    /// States by their process and their last entry.
    noted: Mutex<Vec<(ProcessId, u64, ArchivedState)>>,
    lacking: OnceLock<i64>,
}

impl ArchiveAuditor {
    /// Begins to note states. `None` if the cluster has no archive.
    pub fn start(world: &Arc<World>, cluster: &Arc<Cluster>) -> Option<Arc<Self>> {
        let (bucket, cluster) = (cluster.bucket.clone()?, Arc::clone(cluster));
        let auditor = Arc::new(Self {
            world: Arc::clone(world),
            cluster,
            bucket,
            noted: Mutex::default(),
            lacking: OnceLock::new(),
        });
        let (noting, mut dice) = (Arc::clone(&auditor), world.dice("noted states"));
        world.new_node("auditor of the archive").spawn(async move {
            loop {
                clock::sleep(Duration::from_millis(dice.between(100, NOTE_EVERY_MS))).await;
                if let Some((process, view)) = noting.writers().max_by_key(|(_, view)| view.applied()) {
                    lock(&noting.noted).extend(state_of(&view).map(|state| (process, view.applied().0.0, state)));
                }
            }
        });
        Some(auditor)
    }

    /// The running members that have written pieces.
    fn writers(&self) -> impl Iterator<Item = (ProcessId, Arc<View>)> {
        self.cluster.members().into_iter().filter_map(|machine| {
            let process = (machine.machine, machine.starts());
            (!self.bucket.series_of(process).is_empty()).then(|| Some((process, machine.member()?.view())))?
        })
    }

    /// Waits until the present revision can be restored.
    pub async fn await_last_revision(&self) {
        let revisions =
            self.cluster.members().into_iter().filter_map(|machine| Some(machine.member()?.view().revision().0));
        let Some(revision) = revisions.min().filter(|_| self.cluster.complaints().is_empty()) else { return };
        let has_it = |series: String| {
            let objects = self.bucket.objects();
            let names = |folder: &str| {
                let prefix = format!("{series}/{folder}/");
                objects.keys().filter_map(move |path| path.strip_prefix(&prefix))
            };
            names("snapshots").any(|name| Stamp::parse(name).is_some())
                && names("changes").filter_map(PieceName::parse).any(|piece| piece.last.revision >= revision)
        };
        let waiting = async {
            while !self.writers().flat_map(|(process, _)| self.bucket.series_of(process)).any(has_it) {
                clock::sleep(Duration::from_millis(500)).await;
            }
        };
        if by(clock::now().plus(CATCH_UP_LIMIT), waiting).await.is_none() && self.cluster.complaints().is_empty() {
            self.lacking.get_or_init(|| revision);
        }
    }

    /// Verifies series, and restores noted states.
    pub async fn examine(&self) -> ArchiveEvidence {
        let rt = self.tool_runtime();
        let archive = Archive::open(&rt, &Location::Dir(ARCHIVE.into())).expect("a directory needs no keys");
        for (path, object) in self.bucket.objects() {
            archive.put(&path, object).await.expect("a healthy disk");
        }
        let catalog = Catalog::read(&archive).await.expect("a healthy disk");
        let (mut dice, mut faults) = (self.world.dice("restores"), Vec::new());
        for series in catalog.series.iter().rev().filter(|series| series.span().is_some()).take(RESTORES) {
            let verify = ["archive", "verify", ARCHIVE, "--series", &series.id.to_string()];
            faults.extend(quorate_utl::output_on(&rt, &verify).await.err());
        }
        let noted = std::mem::take(&mut *lock(&self.noted));
        let mut restorable = Vec::new();
        for (process, index, state) in &noted {
            let written = self.bucket.series_of(*process);
            let has_entry = |series: &&quorate_archive::Series| {
                series.span().is_some_and(|(start, end)| (start.index..=end.index).contains(index))
            };
            let series = catalog.series.iter().filter(has_entry).map(|series| series.id.to_string());
            restorable.extend(series.filter(|id| written.contains(id)).map(|id| (id, *index, state)));
        }
        let mut restores = Vec::new();
        while restores.len() < RESTORES && !restorable.is_empty() {
            let (series, index, expected) = restorable.swap_remove(dice.below(restorable.len() as u64) as usize);
            let is_exact = restores.len() % 2 == 1;
            let (point, flag) = match is_exact {
                true => (Point::Index(index), format!("--to-index={index}")),
                false => (Point::Revision(expected.revision), format!("--to-revision={}", expected.revision)),
            };
            let found = match Box::pin(restore(&rt, &series, &flag)).await {
                // Simulated members may claim a newer release than the tools have. Then only the new directory is refused.
                Err(error) if error.contains("Restore it with a newer release") => {
                    Box::pin(replay(&rt, &series, point)).await
                }
                found => found,
            };
            restores.push(Restore {
                what: format!("{flag} of series {series}"),
                is_exact,
                expected: expected.clone(),
                found,
            });
        }
        ArchiveEvidence {
            lacking: self.lacking.get().copied(),
            faults,
            restores,
            was_forced: self.cluster.was_forced(),
        }
    }

    fn tool_runtime(&self) -> Rt {
        // The trace would have the name of the directory for temporary files, which the environment decides.
        let (world, machine, trace) = (&self.world, client_machine(TOOL_MACHINE), Trace::default());
        world.net.add_machine(machine, &machine_name(machine), [10, 0, 1, TOOL_MACHINE as u8].into());
        let disk = SimDisk::new(machine, world.dice("disk of the tools"), trace.clone());
        Arc::new(SimRuntime {
            machine,
            node: world.new_node("tools for the archive"),
            clock: Arc::new(MachineClock::new(Duration::from_secs(1))),
            disk: disk.begin_process().for_tools(Layout::Usual),
            net: Arc::clone(&world.net),
            tls: OnceLock::new(),
            secures_all: false,
            wakes: Arc::clone(&world.wakes),
            dice: Arc::new(Mutex::new(world.dice("tools for the archive"))),
            trace,
            reactors: Reactors::new(1),
            busy_percent: 0,
        })
    }
}

async fn restore(rt: &Rt, series: &str, point: &str) -> Result<ArchivedState, String> {
    remove_all(&**rt, Path::new(NEW_DIR)).expect("a healthy disk");
    let words = [
        "snapshot",
        "restore",
        "--archive",
        ARCHIVE,
        "--series",
        series,
        point,
        "--bump-revision=0",
        "--data-dir",
        NEW_DIR,
    ];
    quorate_utl::output_on(rt, &words).await?;
    let member = StoppedMember::open(rt, &MemberConfig::single("", Path::new(NEW_DIR), "", ""))
        .map_err(|error| error.to_string())?;
    state_of(&member.store.reader().view()).ok_or_else(|| "the restored database cannot be read".to_owned())
}

/// The state that `undelete --from` reads.
async fn replay(rt: &Rt, series: &str, point: Point) -> Result<ArchivedState, String> {
    let copy = ArchivedPast::open(rt, ARCHIVE, point, series, None).await?.at(point).await?;
    state_of(copy.view()).ok_or_else(|| "the replayed database cannot be read".to_owned())
}

/// `None` if a read fails.
fn state_of(view: &View) -> Option<ArchivedState> {
    let everything = RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..RangeRequest::default() };
    let pairs = view.range(&everything).ok()?.kvs;
    let (hash, auth) = (view.hash_kv(view.revision()).ok()?, view.auth());
    let users = (auth.is_enabled(), auth.revision(), auth.users(), auth.roles());
    Some(ArchivedState {
        revision: view.revision().0,
        keys: pairs.iter().fold(0, |sum, pair| crc32c::crc32c_append(sum, pair)),
        compact_revision: view.compact_revision().0,
        // At the revision of a compaction, a member that has applied it answers with the hash of that compaction.
        hash: (view.compact_revision() < view.revision()).then_some(hash.hash),
        rest: format!("{:?}", (view.leases(), users, view.alarms(), view.v2_key_count())),
    })
}
