//! The store of a simulated archive. It is slow, fails, stalls and is away, for all machines or for one. A call that has
//! failed, or whose caller is dead, may still have its effect. Like a bucket with versions, it keeps a marker for each
//! removed object, which can leave a page of a listing empty.
//!
//! In half of the runs it is also faithless: it loses objects that it has accepted, hides them from listings for a while, and
//! stores them only seconds after its response.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use madsim::runtime::NodeHandle;
use quorate_archive::format::{self, Manifest};
use quorate_archive::names::{self, PieceName, SeriesName, Stamp};
use quorate_archive::{ObjectStore, Page};
use quorate_runtime::BoxFuture;
use quorate_runtime::sync::oneshot;

use crate::clock::{self, SimTime};
use crate::net::MachineId;
use crate::rng::Rng;
use crate::{World, lock};

const FAITHLESS_PERCENTS: [u64; 4] = [0, 0, 2, 5];

/// A process by its machine and its number there.
pub type ProcessId = (MachineId, u64);

/// The objects that all members of a run share.
pub struct SimBucket {
    node: NodeHandle,
    state: Mutex<State>,
}

/// What the store has at one moment.
pub struct StoreCopy {
    /// When it was made.
    pub at: SimTime,
    /// The objects by their paths.
    pub objects: BTreeMap<String, Bytes>,
    /// See [`SimBucket::restorable`].
    pub restorable: Vec<(String, RangeInclusive<Stamp>)>,
    /// The objects that it has accepted and lost, or not stored yet.
    lacking: BTreeSet<String>,
}

impl StoreCopy {
    /// True if the store has accepted an object of `series`, and does not have it.
    pub fn lacks_an_object_of(&self, series: &str) -> bool {
        self.lacking.iter().any(|path| path.contains(series))
    }
}

struct State {
    rng: Rng,
    objects: BTreeMap<String, Bytes>,
    /// The paths of all objects, and of the markers of removed ones.
    keys: BTreeSet<String>,
    /// Objects that listings leave out, each with the end of that.
    hidden: BTreeMap<String, SimTime>,
    /// Those of them that the last listing of a process has left out.
    withheld: BTreeSet<(ProcessId, String)>,
    /// The percentage of puts at which the store breaks its word.
    faithless_percent: u64,
    /// When it last lost or held back an object, and the series that have lost any; for an object outside them, its path.
    harmed_at: Option<SimTime>,
    harmed: BTreeSet<String>,
    /// The paths of those objects, until they are stored.
    lacking: BTreeSet<String>,
    /// The objects that it had and has lost, each with the time.
    lost: Vec<(SimTime, String, Bytes)>,
    /// The most keys that a response covers.
    page_names: usize,
    trouble: Trouble,
    /// The only machine that has the trouble; `None` for all.
    troubled: Option<MachineId>,
    /// When the next trouble is drawn.
    until: SimTime,
    /// For each series, the highest name that was removed from it.
    removed: BTreeMap<String, String>,
    /// The processes that have written pieces, each with the series and its last entry there.
    writers: BTreeMap<(ProcessId, String), u64>,
    /// For each process, the name of a new series that it has put without success.
    pending: BTreeMap<ProcessId, String>,
    /// Such names that were given up for another one, although no later series had begun.
    abandoned: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Trouble {
    None,
    Flaky,
    Away,
    Stalled,
}

impl SimBucket {
    /// An empty store.
    pub fn new(world: &World) -> Arc<Self> {
        let mut rng = world.rng("bucket");
        let page_names = *rng.pick(&[3, 1000]);
        let faithless_percent = *rng.pick(&FAITHLESS_PERCENTS);
        let state = State {
            rng,
            faithless_percent,
            keys: BTreeSet::new(),
            hidden: BTreeMap::new(),
            withheld: BTreeSet::new(),
            harmed_at: None,
            harmed: BTreeSet::new(),
            lacking: BTreeSet::new(),
            lost: Vec::new(),
            page_names,
            objects: BTreeMap::new(),
            trouble: Trouble::None,
            troubled: None,
            until: SimTime::default(),
            removed: BTreeMap::new(),
            writers: BTreeMap::new(),
            pending: BTreeMap::new(),
            abandoned: Vec::new(),
        };
        Arc::new(Self { node: world.new_node("bucket"), state: Mutex::new(state) })
    }

    /// The store as one process reaches it.
    pub fn for_process(self: &Arc<Self>, process: ProcessId) -> Arc<dyn ObjectStore> {
        Arc::new(BucketClient { bucket: Arc::clone(self), process })
    }

    /// Ends all trouble.
    pub fn heal(&self) {
        let mut state = lock(&self.state);
        (state.trouble, state.until, state.faithless_percent) = (Trouble::None, SimTime::NEVER, 0);
        state.hidden.clear();
    }

    /// The time since the store last lost or held back an object.
    pub fn faithful_for(&self) -> Duration {
        lock(&self.state).harmed_at.map_or(Duration::MAX, |at| clock::now().since(at))
    }

    /// True if the store has lost an object of this series.
    pub fn has_harmed(&self, series: &str) -> bool {
        lock(&self.state).harmed.contains(series)
    }

    /// For each complete snapshot of an announced series: that series, and the snapshot up to the last entry to which pieces
    /// lead from it. This is worked out without the product's reader, which is under test.
    pub fn restorable(&self) -> Vec<(String, RangeInclusive<Stamp>)> {
        State::restorable(&lock(&self.state).objects)
    }

    /// The last entry that could be restored if the store had lost no object after `since`.
    pub fn restorable_without_losses(&self, since: SimTime) -> u64 {
        let state = lock(&self.state);
        let (mut objects, lost) = (state.objects.clone(), state.lost.iter().filter(|(at, ..)| *at > since));
        objects.extend(lost.map(|(_, path, object)| (path.clone(), object.clone())));
        State::restorable(&objects).iter().map(|(_, range)| range.end().index).max().unwrap_or(0)
    }

    /// The store as it is now.
    pub fn copy(&self) -> StoreCopy {
        let lacking = lock(&self.state).lacking.clone();
        StoreCopy { at: clock::now(), objects: self.objects(), restorable: self.restorable(), lacking }
    }

    /// True if the store lacks the name of `series`, or an object of its snapshot at `stamp`.
    pub fn has_lost_snapshot(&self, series: &str, stamp: &Stamp) -> bool {
        let is_needed = |path: &String| match split(path) {
            Some([of, "snapshots" | "parts", name]) => of == series && name.starts_with(&stamp.to_string()),
            _ => path.starts_with(&format!("{}/{series}-", names::SERIES)),
        };
        lock(&self.state).lacking.iter().any(is_needed)
    }

    /// All objects, by their paths.
    pub fn objects(&self) -> BTreeMap<String, Bytes> {
        lock(&self.state).objects.clone()
    }

    /// The names of series that members have given up without need. The store may have them, with no object.
    pub fn abandoned(&self) -> Vec<String> {
        lock(&self.state).abandoned.clone()
    }

    /// The series to which `process` has written pieces.
    pub fn series_of(&self, process: ProcessId) -> Vec<String> {
        lock(&self.state)
            .writers
            .keys()
            .filter(|(writer, _)| *writer == process)
            .map(|(_, series)| series.clone())
            .collect()
    }

    /// The last entry that `process` has written to `series`.
    pub fn last_written(&self, process: ProcessId, series: &str) -> Option<u64> {
        lock(&self.state).writers.get(&(process, series.to_owned())).copied()
    }
}

impl State {
    fn restorable(objects: &BTreeMap<String, Bytes>) -> Vec<(String, RangeInclusive<Stamp>)> {
        let mut all = Vec::new();
        let folder = |folder: String| {
            let prefix = folder + "/";
            objects.range(prefix.clone()..).map_while(move |(path, _)| path.strip_prefix(&prefix))
        };
        for SeriesName { id, .. } in folder(names::SERIES.to_owned()).filter_map(SeriesName::parse) {
            let pieces: Vec<_> = folder(id.changes()).filter_map(PieceName::parse).collect();
            for snapshot in folder(id.snapshots()).filter_map(Stamp::parse) {
                let path = format!("{}/{snapshot}", id.snapshots());
                let manifest =
                    format::open(&path, objects[&path].clone()).and_then(Manifest::decode).expect("unchanged");
                if (0..manifest.parts)
                    .all(|number| objects.contains_key(&format!("{}/{}", id.parts(), snapshot.part(number))))
                {
                    let mut end = snapshot;
                    for piece in &pieces {
                        if piece.first <= end.index + 1 && piece.last.index > end.index {
                            end = piece.last;
                        }
                    }
                    all.push((id.to_string(), snapshot..=end));
                }
            }
        }
        all
    }

    fn store(&mut self, path: String, object: Bytes) {
        // Retentions are seconds here, so a member may finish a snapshot that another one has pruned already. The next
        // pruning would remove it.
        if let Some([series, "snapshots", name]) = split(&path)
            && self.removed.get(series).is_some_and(|removed| name <= removed.as_str())
        {
            return;
        }
        let old = self.objects.insert(path.clone(), object.clone());
        assert!(path.ends_with("/head") || old.is_none_or(|old| old == object), "{path} of the archive is changed");
        self.lacking.remove(&path);
        self.keys.insert(path);
    }

    /// Notes that `process` puts `path`. Returns true if that is the name of a series without pieces.
    fn note_new_name(&mut self, process: ProcessId, path: &str) -> bool {
        let name_of = |path: &str| SeriesName::parse(path.strip_prefix(names::SERIES)?.strip_prefix('/')?);
        let is_new = |name: SeriesName| self.writers.keys().all(|(_, series)| *series != name.id.to_string());
        if !name_of(path).is_some_and(is_new) {
            return false;
        }
        let earlier = self.pending.insert(process, path.to_owned()).filter(|earlier| earlier != path);
        let is_last = |earlier: &String| self.keys.iter().all(|key| name_of(key) <= name_of(earlier));
        self.abandoned.extend(earlier.filter(is_last));
        true
    }

    /// Perhaps breaks the store's word at a put. Returns after what time the object is stored; `None` for never.
    fn betray(&mut self, path: &str) -> Option<Duration> {
        if !self.rng.percent(self.faithless_percent) {
            return Some(Duration::ZERO);
        }
        let time = Duration::from_millis(self.rng.between(200, 5000));
        let kind = ["series/", "/snapshots/", "/parts/", "/changes/", "/changes/"][self.rng.below(5) as usize];
        // One of the last objects of a kind, because the last state needs those.
        let age = if kind == "/changes/" { self.rng.below(40) as usize } else { 0 };
        let earlier = self.objects.keys().rev().filter(|path| path.contains(kind)).nth(age).cloned();
        match (self.rng.below(5), earlier) {
            (0, Some(hidden)) => drop(self.hidden.insert(hidden, clock::now().plus(time))),
            (1 | 2, Some(lost)) => {
                self.lost.extend(self.objects.remove(&lost).map(|object| (clock::now(), lost.clone(), object)));
                self.harm(&lost, Duration::ZERO);
            }
            (3, _) => {
                self.harm(path, time);
                return Some(time);
            }
            _ => {
                self.harm(path, Duration::ZERO);
                return None;
            }
        }
        Some(Duration::ZERO)
    }

    fn harm(&mut self, path: &str, time: Duration) {
        self.harmed_at = self.harmed_at.max(Some(clock::now().plus(time)));
        self.lacking.insert(path.to_owned());
        self.harmed.insert(split(path).map_or(path, |[series, ..]| series).to_owned());
    }

    /// Draws how long a call takes, whether it has its effect, and whether its caller is told of success.
    fn fate(&mut self, machine: MachineId) -> (Duration, bool, bool) {
        let rng = &mut self.rng;
        if clock::now() >= self.until {
            use Trouble::{Away, Flaky, Stalled};
            self.trouble = *rng.pick(&[Trouble::None, Trouble::None, Trouble::None, Flaky, Flaky, Away, Stalled]);
            self.troubled = rng.percent(30).then(|| rng.between(1, 3));
            self.until = clock::now().plus(Duration::from_millis(rng.between(500, 20_000)));
        }
        let usual = Duration::from_millis(rng.magnitude(1, 100));
        match self.trouble {
            _ if self.troubled.is_some_and(|troubled| troubled != machine) => (usual, true, true),
            Trouble::Flaky if rng.percent(30) => (usual, rng.percent(50), false),
            Trouble::None | Trouble::Flaky => (usual, true, true),
            Trouble::Away => (usual, false, false),
            Trouble::Stalled => (usual + self.until.since(clock::now()), true, true),
        }
    }
}

struct BucketClient {
    bucket: Arc<SimBucket>,
    process: ProcessId,
}

impl fmt::Debug for BucketClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the simulated bucket")
    }
}

impl BucketClient {
    fn call<T: Send + 'static>(
        &self,
        effect: impl FnOnce(&mut State) -> io::Result<T> + Send + 'static,
    ) -> BoxFuture<'_, io::Result<T>> {
        let (bucket, (response, responded)) = (Arc::clone(&self.bucket), oneshot::channel());
        let (time, has_effect, succeeds) = lock(&bucket.state).fate(self.process.0);
        self.bucket.node.spawn(async move {
            clock::sleep(time).await;
            if let Some(result) = has_effect.then(|| effect(&mut lock(&bucket.state))).filter(|_| succeeds) {
                // The caller may have given up.
                let _ = response.send(result);
            }
        });
        Box::pin(async { responded.await.unwrap_or_else(|_| Err(io::Error::other("injected failure of the store"))) })
    }
}

/// The series, the folder and the name of an object that belongs to a series.
fn split(path: &str) -> Option<[&str; 3]> {
    path.split('/').collect::<Vec<_>>().try_into().ok()
}

impl ObjectStore for BucketClient {
    fn put(&self, path: String, object: Bytes) -> BoxFuture<'_, io::Result<()>> {
        let (process, bucket) = (self.process, Arc::clone(&self.bucket));
        let is_new_name = lock(&bucket.state).note_new_name(process, &path);
        let response = self.call(move |state| {
            if let Some([series, "changes", name]) = split(&path) {
                let last = state.writers.entry((process, series.to_owned())).or_default();
                *last = PieceName::parse(name).map_or(0, |piece| piece.last.index).max(*last);
            }
            match state.betray(&path) {
                Some(Duration::ZERO) => state.store(path, object),
                Some(delay) => drop(bucket.node.clone().spawn(async move {
                    clock::sleep(delay).await;
                    lock(&bucket.state).store(path, object);
                })),
                None => {}
            }
            Ok(())
        });
        Box::pin(async move {
            response.await?;
            if is_new_name {
                lock(&self.bucket.state).pending.remove(&process);
            }
            Ok(())
        })
    }

    fn get(&self, path: String) -> BoxFuture<'_, io::Result<Bytes>> {
        self.call(move |state| state.objects.get(&path).cloned().ok_or_else(|| io::ErrorKind::NotFound.into()))
    }

    fn page(&self, folder: String, after: String, token: Option<String>) -> BoxFuture<'_, io::Result<Page>> {
        let process = self.process;
        self.call(move |state| {
            let prefix = folder + "/";
            let start = token.unwrap_or_else(|| format!("{prefix}{after}\0"));
            let mut keys = state.keys.range(start..).take_while(|path| path.starts_with(&prefix));
            let is_listed = |path: &&String| {
                let is_hidden = state.hidden.get(*path).is_some_and(|until| *until > clock::now());
                match is_hidden {
                    true => state.withheld.insert((process, (*path).clone())),
                    false => state.withheld.remove(&(process, (*path).clone())),
                };
                state.objects.contains_key(*path) && !is_hidden
            };
            let names = keys.by_ref().take(state.page_names).filter(is_listed);
            Ok(Page { names: names.map(|path| path[prefix.len()..].to_owned()).collect(), next: keys.next().cloned() })
        })
    }

    fn folders(&self, _: Option<String>) -> BoxFuture<'_, io::Result<Page>> {
        self.call(|state| {
            let folders: BTreeSet<_> = state.objects.keys().filter_map(|path| path.split('/').next()).collect();
            Ok(Page { names: folders.into_iter().map(str::to_owned).collect(), next: None })
        })
    }

    fn delete(&self, path: String) -> BoxFuture<'_, io::Result<()>> {
        let own = self.process;
        lock(&self.bucket.state).pending.retain(|process, name| (*process, &*name) != (own, &path));
        self.call(move |state| {
            if let Some([series, _, name]) = split(&path) {
                let removed = state.removed.entry(series.to_owned()).or_default();
                *removed = name.max(removed.as_str()).to_owned();
            }
            // A member removes a snapshot's manifest before its parts, unless the store has kept that from its listing.
            let manifest = path.rsplit_once('-').map(|(stamp, _)| stamp.replace("/parts/", "/snapshots/"));
            let is_withheld =
                |manifest| state.objects.contains_key(&manifest) && state.withheld.contains(&(own, manifest));
            if path.contains("/parts/") && manifest.is_some_and(is_withheld) {
                state.lacking.insert(path.clone());
            }
            state.objects.remove(&path);
            Ok(())
        })
    }
}
